//! `millctl cluster verify`: has every broker validate, repair and compare its stored records.

use std::time::{Duration, Instant};

use millrace_client::Client;
use millrace_model::BrokerId;
use millrace_wire::{BrokerMode, ScrubProgress};
use serde::Serialize;

use super::super::connect::{failure, listed_broker_failure, retry_while_unreachable};
use super::super::exit::{Exit, Failure};
use super::super::output::{Output, note};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Serialize)]
struct BrokerReport {
    broker: u32,
    logs: u64,
    bytes: u64,
    repaired: u64,
    damaged: u64,
}

pub(super) async fn run(client: &Client, output: &Output) -> Result<(), Failure> {
    let brokers = async || {
        let cluster = client.describe_cluster().await.map_err(|it| failure(&it))?;
        let brokers = cluster.brokers.iter();
        Ok::<Vec<_>, Failure>(
            brokers
                .map(|it| (it.info.id, it.epoch, it.mode != BrokerMode::Fenced))
                .collect(),
        )
    };
    let scrub_running = async || {
        let before = brokers().await?;
        let running: Vec<_> = before
            .iter()
            .filter_map(|&(id, _, is_up)| is_up.then_some(id))
            .collect();
        let reports = scrub(client, &running).await?;
        Ok((before, running, reports))
    };
    let (before, running, reports) = retry_while_unreachable(client, scrub_running).await?;
    output.result(&reports, |reports| {
        let line = |it: &BrokerReport| {
            format!(
                "broker {}: {} bytes in {} logs verified, {} repaired, {} damaged",
                it.broker, it.bytes, it.logs, it.repaired, it.damaged
            )
        };
        reports.iter().map(line).collect::<Vec<_>>().join("\n")
    })?;
    if reports.iter().any(|it| it.damaged > 0) {
        return Err(Failure::new(
            Exit::Damage,
            "some logs are damaged, have lost records or differ between replicas; see `millctl cluster health` and the brokers' logs",
        ));
    }
    let after = brokers().await?;
    match before
        .iter()
        .find(|it| !running.contains(&it.0) || !after.contains(it))
    {
        Some((id, ..)) => Err(Failure::new(
            Exit::Other,
            format!("broker {id} was not verified, because it is down or has restarted"),
        )),
        None => Ok(()),
    }
}

/// Starts a pass on each broker, and waits until all have ended.
async fn scrub(client: &Client, brokers: &[BrokerId]) -> Result<Vec<BrokerReport>, Failure> {
    let (mut start, mut printed_at) = (true, Instant::now());
    loop {
        let mut statuses = Vec::new();
        for &broker in brokers {
            statuses.push(
                client
                    .scrub_at(broker, start)
                    .await
                    .map_err(|it| listed_broker_failure(broker, &it))?,
            );
        }
        if !statuses.iter().any(|it| it.is_running) {
            let report = |(broker, it): (&BrokerId, ScrubProgress)| BrokerReport {
                broker: broker.0,
                logs: it.finished,
                bytes: it.bytes,
                repaired: it.repaired,
                damaged: it.damaged,
            };
            return Ok(brokers.iter().zip(statuses).map(report).collect());
        }
        if printed_at.elapsed() >= PROGRESS_INTERVAL {
            let sum = |field: fn(&ScrubProgress) -> u64| statuses.iter().map(field).sum::<u64>();
            note(&format!(
                "{} of {} logs, {} MiB",
                sum(|it| it.finished),
                sum(|it| it.logs),
                sum(|it| it.bytes) >> 20
            ));
            printed_at = Instant::now();
        }
        start = false;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
