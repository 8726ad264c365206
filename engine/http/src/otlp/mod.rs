//! Exports metrics and the slowest batches to the OpenTelemetry collector at `otlp.endpoint`, if
//! set.
//!
//! Every `otlp.interval.ms`, shard 0 collects the data of `/metrics`, `/slow` and `/clients`.
//! Conversion and sending run on a blocking thread. An unavailable collector only misses data: no
//! request waits for it, and nothing is buffered.

mod metrics;
mod sender;
mod spans;

use std::rc::Rc;
use std::time::SystemTime;

use millrace_latency::SlowDocument;
use millrace_operations::observe;
use millrace_runtime::{blocking, sleep};
use millrace_shard::metrics::Exposition;
use millrace_shard::shard::Shard;

use sender::Sender;

/// The query for the slow batches considered in each export.
const SLOW_BATCHES: &str = "/slow?format=json&limit=100";

/// Starts the export task, if a collector is configured. It runs until the shard stops.
pub fn run(shard: &Rc<Shard>) {
    let config = shard.config();
    let Some(endpoint) = config.otlp_endpoint.0.clone() else {
        return;
    };
    let interval = config.otlp_interval.0;
    let sending = Rc::clone(shard);
    shard.spawn_background(async move {
        let mut sender = Sender::new(&endpoint, sending.broker(), SystemTime::now());
        loop {
            sleep(interval).await;
            let Ok(gathered) = gather(&sending).await else {
                // A shard has stopped, so the broker is shutting down.
                return;
            };
            sender = blocking(move || {
                sender.send(&gathered);
                sender
            })
            .await;
        }
    });
}

/// The data for one export.
struct Gathered {
    /// The metrics in Prometheus text format.
    metrics: String,
    slow: SlowDocument,
    clients: Vec<millrace_latency::ClientEntry>,
}

async fn gather(shard: &Rc<Shard>) -> Result<Gathered, ()> {
    let metrics = observe::metrics(shard, Exposition::Prometheus).await;
    let slow = observe::answer(shard, SLOW_BATCHES).await.map_err(drop)?;
    let clients = observe::told_by_clients(shard).await;
    Ok(Gathered {
        metrics: metrics.map_err(drop)?,
        slow: serde_json::from_str(&slow.text).map_err(drop)?,
        clients: clients.map_err(drop)?,
    })
}
