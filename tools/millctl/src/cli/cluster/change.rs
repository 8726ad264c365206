//! Commands that change the cluster: draining and unregistering brokers, and reassigning replicas.

use std::time::{Duration, Instant};

use clap::Args;
use millrace_client::Client;
use millrace_model::BrokerId;
use millrace_wire::ClusterDescription;
use serde::Serialize;

use super::super::connect::failure;
use super::super::exit::{Exit, Failure};
use super::super::output::{Output, note};
use super::super::topic::{find, log_of};

/// Polling interval while replicas are moving.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(in crate::cli) struct Decommission {
    /// The broker's id.
    #[arg(value_name = "BROKER")]
    id: u32,
    /// Return immediately. The replicas keep moving in the background.
    #[arg(long)]
    no_wait: bool,
    /// Time to wait for the broker to be drained, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
    timeout: u64,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Reassign {
    /// The topic.
    topic: String,
    /// The partition.
    #[arg(long)]
    partition: u32,
    /// The target brokers, preferred leader first, such as 1,2,3.
    #[arg(long, value_delimiter = ',', required_unless_present = "cancel")]
    replicas: Vec<u32>,
    /// Cancel a reassignment in progress.
    #[arg(long, conflicts_with = "replicas")]
    cancel: bool,
}

#[derive(Serialize)]
struct DrainStatus {
    broker: u32,
    replicas: u32,
}

pub(super) async fn decommission(
    client: &Client,
    options: Decommission,
    output: &Output,
) -> Result<(), Failure> {
    let broker = BrokerId(options.id);
    let result = client.cordon_broker(broker, true).await;
    result.map_err(|error| failure(&error))?;
    let deadline = Instant::now() + Duration::from_secs(options.timeout);
    let mut remaining = replica_count(client, broker).await?;
    while remaining > 0 && !options.no_wait {
        if Instant::now() >= deadline {
            let message = format!(
                "broker {broker} still holds {remaining} partitions; their reassignment continues"
            );
            return Err(Failure::new(Exit::Other, message));
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
        remaining = replica_count(client, broker).await?;
    }
    let status = DrainStatus {
        broker: broker.0,
        replicas: remaining,
    };
    output.result(&status, |e| match e.replicas {
        0 => format!(
            "broker {} holds no partitions: it can be stopped and unregistered",
            e.broker
        ),
        remaining => format!(
            "broker {} is being drained: {remaining} partitions are left",
            e.broker
        ),
    })
}

async fn replica_count(client: &Client, broker: BrokerId) -> Result<u32, Failure> {
    let cluster: ClusterDescription = client
        .describe_cluster()
        .await
        .map_err(|error| failure(&error))?;
    let mut brokers = cluster.brokers.iter();
    let status = brokers.find(|status| status.info.id == broker);
    Ok(status.map_or(0, |status| status.replicas))
}

#[derive(Serialize)]
struct BrokerChange {
    broker: u32,
}

pub(super) async fn recommission(
    client: &Client,
    broker: BrokerId,
    output: &Output,
) -> Result<(), Failure> {
    let result = client.cordon_broker(broker, false).await;
    result.map_err(|error| failure(&error))?;
    output.result(&BrokerChange { broker: broker.0 }, |c| {
        format!("broker {} can be assigned replicas again", c.broker)
    })
}

pub(super) async fn unregister(
    client: &Client,
    broker: BrokerId,
    output: &Output,
) -> Result<(), Failure> {
    let result = client.unregister_broker(broker).await;
    result.map_err(|error| failure(&error))?;
    output.result(&BrokerChange { broker: broker.0 }, |c| {
        format!("broker {} is unregistered", c.broker)
    })
}

#[derive(Serialize)]
struct ReassignmentResult {
    topic: String,
    partition: u32,
    replicas: Vec<u32>,
}

pub(super) async fn reassign(
    client: &Client,
    options: Reassign,
    output: &Output,
) -> Result<(), Failure> {
    let topic = find(client, &options.topic).await?;
    let log = log_of(&topic, options.partition)?;
    let replicas: Vec<BrokerId> = options.replicas.iter().copied().map(BrokerId).collect();
    let requested = (!options.cancel).then_some(replicas);
    let result = client.reassign(log, requested).await;
    result.map_err(|error| failure(&error))?;
    // The broker pins the topic by itself only if the number of replicas stays the same.
    if !options.cancel
        && let Err(error) = client.pin_topic(log.topic, true).await
    {
        note(&format!("warning: the topic may not be pinned: {error}"));
    }
    let reassigned = ReassignmentResult {
        topic: options.topic,
        partition: options.partition,
        replicas: options.replicas,
    };
    output.result(&reassigned, |r| match r.replicas.is_empty() {
        true => format!("{}-{} keeps its previous replicas", r.topic, r.partition),
        false => format!(
            "{}-{} moves to {}",
            r.topic,
            r.partition,
            super::format_ids(&r.replicas)
        ),
    })
}

#[derive(Serialize)]
struct ElectionResult {
    topic: String,
}

pub(super) async fn elect_preferred(
    client: &Client,
    topic: String,
    output: &Output,
) -> Result<(), Failure> {
    let metadata = find(client, &topic).await?;
    let logs: Result<Vec<_>, _> = (0..metadata.partitions())
        .map(|partition| log_of(&metadata, partition))
        .collect();
    let result = client.elect_preferred(logs?).await;
    result.map_err(|error| failure(&error))?;
    output.result(&ElectionResult { topic }, |e| {
        format!(
            "the partitions of {} are led by their preferred leaders",
            e.topic
        )
    })
}
