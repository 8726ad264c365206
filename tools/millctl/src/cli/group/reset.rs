//! `millctl group reset-offsets`: resets the offsets of an empty group.

use std::collections::{BTreeMap, HashMap};

use clap::Args;
use millrace_client::{Client, CommitOffset, CommittedOffset};
use millrace_model::{ErrorCode, Offset, Timestamp};
use millrace_wire::{OffsetSpec, PartitionState, Topic};
use serde::Serialize;

use super::offsets::{self, TopicPartition};
use super::scope::{Scope, parse_scope};
use super::{ensure_no_rejections, number_or_dash, table_with_headings};
use crate::cli::connect::{failure, unknown_topic};
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{Output, note};
use crate::cli::time::{now_ms, parse_duration_ms, parse_timestamp};

/// The state of a group that exists and has no members.
const EMPTY: &str = "Empty";

#[derive(Debug, Args)]
pub(in crate::cli) struct Reset {
    /// The group.
    group: String,
    #[command(flatten)]
    which: TopicSelection,
    #[command(flatten)]
    to: ResetTarget,
    /// Apply the reset. Without this flag, only show the new offsets.
    #[arg(long)]
    execute: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct TopicSelection {
    /// A topic, or some of its partitions as in orders:0,3. Repeatable.
    #[arg(long = "topic", value_name = "TOPIC[:P,..]", value_parser = parse_scope)]
    topics: Vec<Scope>,
    /// Reset every partition for which the group has a committed offset.
    #[arg(long)]
    all_topics: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct ResetTarget {
    /// Reset to the earliest offset.
    #[arg(long)]
    to_earliest: bool,
    /// Reset to the latest offset.
    #[arg(long)]
    to_latest: bool,
    /// Reset to this offset.
    #[arg(long, value_name = "OFFSET")]
    to_offset: Option<u64>,
    /// Reset to the first record at or after this time, such as 2026-11-22T13:29:15Z, '2 hours ago'
    /// or Unix milliseconds.
    #[arg(long, value_name = "TIME", value_parser = parse_timestamp)]
    to_datetime: Option<Timestamp>,
    /// Shift the offsets forward by N, or backward if N is negative.
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    shift_by: Option<i64>,
    /// Reset to the first record that is at most this old, such as 90s, 15m, 2h, 1d12h or PT1H30M.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_ms)]
    by_duration: Option<i64>,
}

#[derive(Serialize)]
struct Row {
    topic: String,
    partition: u32,
    committed: Option<u64>,
    new: u64,
}

pub(super) async fn run(client: &Client, reset: &Reset, output: &Output) -> Result<(), Failure> {
    reject_active(client, &reset.group).await?;
    let committed = offsets::committed(client, &reset.group).await?;
    let partitions = selected_partitions(client, reset, &committed).await?;
    let mut rows = Vec::with_capacity(partitions.0.len());
    for partition in partitions.0 {
        let bounds = offsets::bounds(client, &partitions.1, &partition).await?;
        let Some(bounds) = bounds else {
            return Err(unknown_topic(&partition.0));
        };
        let old = committed.get(&partition).copied();
        let new = target(
            client,
            &reset.to,
            &partitions.1[&partition.0],
            bounds,
            old,
            &partition,
        )
        .await?;
        rows.push(Row {
            topic: partition.0,
            partition: partition.1,
            committed: old.map(|offset| offset.0),
            new: new.0,
        });
    }
    if reset.execute {
        commit(client, &reset.group, &rows).await?;
    }
    output.result(&rows, |rows| {
        let heading = ["TOPIC", "PARTITION", "COMMITTED", "NEW"];
        let cells = rows.iter().map(|row| {
            vec![
                row.topic.clone(),
                row.partition.to_string(),
                number_or_dash(row.committed),
                row.new.to_string(),
            ]
        });
        table_with_headings(&heading, cells)
    })?;
    if !reset.execute {
        note("nothing is changed yet; add --execute to apply the reset");
    }
    Ok(())
}

/// Fails if the group has members. A nonexistent group is accepted, and the commit creates it.
async fn reject_active(client: &Client, group: &str) -> Result<(), Failure> {
    match client.describe_group(group).await {
        Ok(described) if described.state == EMPTY => Ok(()),
        Ok(described) => Err(Failure::new(
            Exit::Rejected,
            format!(
                "group '{group}' is {} with {} members; stop them first (`millctl group describe \
                 {group} --members` lists them)",
                described.state,
                described.members.len()
            ),
        )),
        Err(error) if error.code() == ErrorCode::GroupIdNotFound => Ok(()),
        Err(error) => Err(failure(&error)),
    }
}

/// Returns the selected partitions and their topics.
async fn selected_partitions(
    client: &Client,
    reset: &Reset,
    committed: &BTreeMap<TopicPartition, Offset>,
) -> Result<(Vec<TopicPartition>, HashMap<String, Topic>), Failure> {
    if reset.which.all_topics {
        if committed.is_empty() {
            let message = format!("group '{}' has no committed offsets", reset.group);
            return Err(Failure::not_found(message));
        }
        let names = committed.keys().map(|(topic, _)| topic.as_str());
        let topics = offsets::topics(client, names).await?;
        // Skip the offsets of deleted topics.
        let exists = |(topic, partition): &&TopicPartition| {
            let topic = topics.get(topic);
            topic.is_some_and(|topic| *partition < topic.partitions())
        };
        let partitions = committed.keys().filter(exists).cloned().collect();
        return Ok((partitions, topics));
    }
    let names = reset.which.topics.iter().map(|scope| scope.topic.as_str());
    let topics = offsets::topics(client, names).await?;
    let mut partitions = Vec::new();
    for scope in &reset.which.topics {
        let topic = topics.get(&scope.topic);
        let topic = topic.ok_or_else(|| unknown_topic(&scope.topic))?;
        let all_partitions = || (0..topic.partitions()).collect();
        for partition in scope.partitions.clone().unwrap_or_else(all_partitions) {
            crate::cli::topic::log_of(topic, partition)?;
            partitions.push((scope.topic.clone(), partition));
        }
    }
    partitions.sort_unstable();
    partitions.dedup();
    Ok((partitions, topics))
}

/// Returns a partition's new offset, clamped to its log start offset and high watermark.
async fn target(
    client: &Client,
    to: &ResetTarget,
    topic: &Topic,
    bounds: PartitionState,
    committed: Option<Offset>,
    (name, partition): &TopicPartition,
) -> Result<Offset, Failure> {
    let clamp = |offset: u64| Offset(offset.clamp(bounds.log_start.0, bounds.high_watermark.0));
    if to.to_earliest {
        return Ok(bounds.log_start);
    }
    if let Some(offset) = to.to_offset {
        return Ok(clamp(offset));
    }
    if let Some(shift) = to.shift_by {
        let Some(from) = committed else {
            return Err(Failure::not_found(format!(
                "partition {partition} of {name} has no committed offset to shift"
            )));
        };
        return Ok(clamp(from.0.saturating_add_signed(shift)));
    }
    let since = match (to.to_datetime, to.by_duration) {
        (Some(time), _) => time,
        (None, Some(ago)) => Timestamp(now_ms().saturating_sub(ago).max(0)),
        // The only remaining option is `--to-latest`.
        (None, None) => return Ok(bounds.high_watermark),
    };
    let log = offsets::log_of(topic, *partition);
    let found = client.list_offset(log, OffsetSpec::Timestamp(since)).await;
    Ok(clamp(found.map_err(|error| failure(&error))?.offset.0))
}

async fn commit(client: &Client, group: &str, rows: &[Row]) -> Result<(), Failure> {
    let offset = |row: &Row| CommitOffset {
        topic: row.topic.clone(),
        partition: row.partition,
        committed: CommittedOffset {
            offset: Offset(row.new),
            leader_epoch: None,
            metadata: String::new(),
        },
    };
    let offsets = rows.iter().map(offset).collect();
    let codes = client.reset_group_offsets(group, offsets).await;
    let codes = codes.map_err(|error| failure(&error))?;
    let rejected = rows
        .iter()
        .zip(&codes)
        .filter(|(_, code)| **code != ErrorCode::None);
    ensure_no_rejections(
        rejected.map(|(row, code)| (row.topic.as_str(), row.partition, *code)),
        "reset",
    )
}
