//! `millctl doctor`: samples all brokers twice and reports the cluster's bottlenecks.

use std::time::Duration;

use clap::{Args, value_parser};
use millrace_client::Client;
use millrace_doctor::{MAX_SECONDS, diagnose};
use millrace_latency::sample::PATH;
use tokio::time::sleep;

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
    let diagnosis = diagnose(&before, &sample_all().await?);
    output.result(&diagnosis, ToString::to_string)?;
    match diagnosis.missing.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(
            Exit::Connection,
            "not all brokers could be observed",
        )),
    }
}
