//! `millctl storage move`: moves replicas to another data directory of their broker.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use millrace_client::Client;
use millrace_latency::storage::{PATH, PlacementEntry};
use millrace_model::BrokerId;
use serde::Serialize;

use crate::cli::connect::failure;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Output;
use crate::cli::topic::{find, log_of};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(in crate::cli) struct Move {
    /// The topic.
    topic: String,
    /// The target: an absolute path from the broker's log.dirs. The current directory cancels a move.
    #[arg(long, value_name = "DIRECTORY")]
    to: String,
    /// The partition. The default is all of the topic's replicas on the broker.
    #[arg(long)]
    partition: Option<u32>,
    /// The ID of the broker. It is required if the cluster has several.
    #[arg(long, value_name = "ID")]
    on: Option<u32>,
    /// Wait until the replicas have moved.
    #[arg(long)]
    wait: bool,
}

#[derive(Serialize)]
struct MoveReport<'a> {
    topic: &'a str,
    partitions: Vec<u32>,
    broker: u32,
    directory: &'a str,
    done: bool,
}

pub(super) async fn run(client: &Client, options: &Move, output: &Output) -> Result<(), Failure> {
    let topic = find(client, &options.topic).await?;
    let broker = broker(client, options).await?;
    let replicas = placements(client, broker, options).await?;
    for replica in &replicas {
        let result = client.move_replica(broker, log_of(&topic, replica.partition)?, &options.to);
        result.await.map_err(|error| failure(&error))?;
    }
    let done = loop {
        let done = are_moves_complete(&placements(client, broker, options).await?, options)?;
        if done || !options.wait {
            break done;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let report = MoveReport {
        topic: &options.topic,
        partitions: replicas.iter().map(|it| it.partition).collect(),
        broker: broker.0,
        directory: &options.to,
        done,
    };
    output.result(&report, |it| {
        let state = if done { "is in" } else { "is moving to" };
        let line = |partition| {
            format!(
                "{}-{partition} on broker {broker} {state} {}\n",
                it.topic, it.directory
            )
        };
        it.partitions.iter().map(line).collect()
    })
}

async fn broker(client: &Client, options: &Move) -> Result<BrokerId, Failure> {
    let metadata = client.metadata(Some(&[])).await;
    let brokers = metadata.map_err(|error| failure(&error))?.brokers;
    match (options.on, brokers.as_slice()) {
        (Some(id), _) => Ok(BrokerId(id)),
        (None, [broker]) => Ok(broker.id),
        (None, _) => Err(Failure::new(
            Exit::Usage,
            "the cluster has several brokers: choose one with --on ID",
        )),
    }
}

/// Returns the selected replicas. Fails if there are none.
async fn placements(
    client: &Client,
    broker: BrokerId,
    options: &Move,
) -> Result<Vec<PlacementEntry>, Failure> {
    let page = client.observe_at(broker, format!("{PATH}?topic={}", options.topic));
    let page = page.await.map_err(|error| failure(&error))?;
    let mut replicas: Vec<PlacementEntry> = serde_json::from_str(&page)
        .map_err(|error| Failure::new(Exit::Other, format!("invalid report: {error}")))?;
    replicas.retain(|it| {
        options
            .partition
            .is_none_or(|partition| partition == it.partition)
    });
    if replicas.is_empty() {
        let suffix = options
            .partition
            .map(|it| format!("-{it}"))
            .unwrap_or_default();
        let message = format!(
            "broker {broker} has no replica of {}{suffix}",
            options.topic
        );
        return Err(Failure::new(Exit::Other, message));
    }
    Ok(replicas)
}

/// Fails if a move has ended elsewhere than in the target.
fn are_moves_complete(replicas: &[PlacementEntry], options: &Move) -> Result<bool, Failure> {
    let is_target = |path: &String| Path::new(path) == Path::new(&options.to);
    let mut idle = replicas.iter().filter(|it| it.moving_to.is_none());
    if let Some(it) = idle.find(|it| !it.directory.as_ref().is_some_and(is_target)) {
        let reason = it
            .failure
            .as_deref()
            .unwrap_or("the move was cancelled, or the broker restarted");
        let message = format!("{}-{} did not move: {reason}", options.topic, it.partition);
        return Err(Failure::new(Exit::Other, message));
    }
    Ok(replicas.iter().all(|it| it.moving_to.is_none()))
}
