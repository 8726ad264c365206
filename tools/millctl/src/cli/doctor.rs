//! `millctl doctor`: samples all brokers twice and reports the cluster's bottlenecks.

use std::time::Duration;

use clap::{Args, value_parser};
use millrace_client::{Client, ClientError};
use millrace_doctor::{MAX_SECONDS, Samples, diagnose};
use millrace_latency::sample::PATH;
use millrace_model::ErrorCode;
use millrace_wire::BrokerInfo;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::connect::{failure, is_about_rights};
use super::exit::{Exit, Failure};
use super::output::{Output, note};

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
    let before = sample_all(client, &brokers).await?;
    if !output.is_json() {
        note(&format!("observing the cluster for {} s", doctor.seconds));
    }
    sleep(Duration::from_secs(doctor.seconds)).await;
    let diagnosis = diagnose(&before, &sample_all(client, &brokers).await?);
    output.result(&diagnosis, ToString::to_string)?;
    match diagnosis.missing.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(
            Exit::Connection,
            "not all brokers could be observed",
        )),
    }
}

/// Fails only if the user lacks permission. Other errors are part of the samples.
async fn sample_all(client: &Client, brokers: &[BrokerInfo]) -> Result<Samples, Failure> {
    let mut requests = JoinSet::new();
    for broker in brokers {
        let (client, id) = (client.clone(), broker.id);
        requests.spawn(async move {
            (
                id,
                timeout(SAMPLE_TIMEOUT, client.observe_at(id, PATH)).await,
            )
        });
    }
    let mut samples = Samples::new();
    for (id, response) in requests.join_all().await {
        let sample = match response {
            Ok(Ok(text)) => {
                serde_json::from_str(&text).map_err(|error| format!("invalid sample: {error}"))
            }
            Ok(Err(error)) => Err(reason(&error)?),
            Err(_) => Err(format!("it did not answer within {SAMPLE_TIMEOUT:?}")),
        };
        samples.insert(id.0, sample);
    }
    Ok(samples)
}

fn reason(error: &ClientError) -> Result<String, Failure> {
    let (ClientError::Broker { code, .. } | ClientError::Refused { code, .. }) = error else {
        return Ok(error.to_string());
    };
    match *code {
        code if is_about_rights(code) => Err(failure(error)),
        ErrorCode::InvalidRequest => Ok("it runs an older release".to_owned()),
        ErrorCode::BrokerIdNotRegistered => Ok("it is stopped or fenced".to_owned()),
        _ => Ok(error.to_string()),
    }
}
