//! Exports metrics and the slowest batches to the OpenTelemetry collector at `otlp.endpoint`, if
//! set.
//!
//! Every `otlp.interval.ms`, shard 0 collects the data of `/metrics`, `/slow` and `/clients`.
//! Conversion and sending run on a separate thread, one export at a time. An unavailable collector
//! only misses data: neither a request nor a shutdown waits for it, and nothing is buffered.

mod headers;
mod metrics;
mod sender;
mod spans;

use std::rc::Rc;
use std::time::SystemTime;

use millrace_config::config::Config;
use millrace_latency::SlowDocument;
use millrace_operations::cluster_queries::ClusterQueries;
use millrace_operations::observe;
use millrace_runtime::sleep;
use millrace_services::tls_client::detached;
use millrace_shard::metrics::Exposition;
use millrace_shard::shard::Shard;

use sender::Sender;

/// The query for the slow batches considered in each export.
const SLOW_BATCHES: &str = "/slow?format=json&limit=100";

/// Checks the file of headers, if there is one. This blocks.
///
/// # Errors
/// The file cannot be read or is invalid.
pub fn check(config: &Config) -> Result<(), String> {
    let path = config.otlp_headers.0.as_deref();
    path.map_or(Ok(()), |path| headers::read(path).map(drop))
}

/// Starts the export task, if a collector is configured. It runs until the shard stops.
pub fn run(shard: &Rc<Shard>) {
    let config = shard.config();
    let Some(endpoint) = config.otlp_endpoint.0.clone() else {
        return;
    };
    let interval = config.otlp_interval.0;
    let headers = config.otlp_headers.0.clone();
    let mut sender = Sender::new(&endpoint, headers, shard.broker(), SystemTime::now());
    let task_shard = Rc::clone(shard);
    shard.spawn_background(async move {
        loop {
            sleep(interval).await;
            let Ok(data) = gather(&task_shard).await else {
                // A shard has stopped, so the broker is shutting down.
                return;
            };
            // The original is kept in case the export panics.
            let mut copy = sender.clone();
            let export = move || {
                copy.send(&data);
                copy
            };
            match detached(export).await {
                Ok(copy) => sender = copy,
                Err(error) => sender.record_abort(error.to_string()),
            }
        }
    });
}

/// The data for one export.
struct ExportData {
    cluster_id: String,
    /// The metrics in Prometheus text format.
    metrics: String,
    slow: SlowDocument,
    clients: Vec<millrace_latency::ClientEntry>,
}

async fn gather(shard: &Rc<Shard>) -> Result<ExportData, ()> {
    let metrics = observe::metrics(shard, Exposition::Prometheus).await;
    let queries = ClusterQueries::new(shard);
    let slow = queries.page(SLOW_BATCHES, &|_| true).await.map_err(drop)?;
    let clients = observe::pushed_client_metrics(shard).await;
    Ok(ExportData {
        cluster_id: shard.cluster_id().to_owned(),
        metrics: metrics.map_err(drop)?,
        slow: serde_json::from_str(&slow.text).map_err(drop)?,
        clients: clients.map_err(drop)?,
    })
}
