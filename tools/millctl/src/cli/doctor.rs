//! `millctl doctor`: samples all brokers twice and reports the cluster's bottlenecks.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, value_parser};
use millrace_client::Client;
use millrace_doctor::{MAX_SECONDS, blocking_producers, diagnose_with_ids};
use millrace_latency::sample::PATH;
use tokio::time::{sleep, timeout};

use super::connect::failure;
use super::exit::{Exit, Failure};
use super::output::{Output, note};
use super::reports::collect;

/// The time after which a broker is reported as missing.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(super) struct Doctor {
    /// How long to observe the cluster.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..=MAX_SECONDS))]
    seconds: u64,
}

pub(super) async fn run(client: &Client, doctor: &Doctor, output: &Output) -> Result<(), Failure> {
    let metadata = client.metadata(Some(&[])).await;
    let brokers = metadata.map_err(|error| failure(&error))?.brokers;
    let sample_all = || collect(client, &brokers, PATH, SAMPLE_TIMEOUT);
    let before = sample_all().await?;
    if !output.is_json() {
        note(&format!("observing the cluster for {} s", doctor.seconds));
    }
    sleep(Duration::from_secs(doctor.seconds)).await;
    let after = sample_all().await?;
    let ids = transactional_ids(client, &blocking_producers(&after)).await;
    let diagnosis = diagnose_with_ids(&before, &after, &ids);
    output.result(&diagnosis, ToString::to_string)?;
    match diagnosis.missing.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(
            Exit::Connection,
            "not all brokers could be observed",
        )),
    }
}

/// Returns those IDs that can be found. The diagnosis names the other producers by their number.
async fn transactional_ids(client: &Client, producers: &[i64]) -> BTreeMap<i64, String> {
    if producers.is_empty() {
        return BTreeMap::new();
    }
    let listed = timeout(SAMPLE_TIMEOUT, client.list_transactions()).await;
    let listed = listed.into_iter().flatten().flatten();
    let ids = listed.map(|it| (it.producer.id.0, it.id));
    ids.filter(|(id, _)| producers.contains(id)).collect()
}
