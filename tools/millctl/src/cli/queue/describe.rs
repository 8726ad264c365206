//! `millctl queue list` and `describe`.

use std::collections::BTreeMap;

use millrace_client::{Client, DescribedGroup, ErrorCode, QueueCounts, QueuePartition};
use serde::Serialize;

use super::{SHARE, printable};
use crate::cli::connect::failure;
use crate::cli::exit::Failure;
use crate::cli::group::{number_or_dash, table_with_headings};
use crate::cli::output::{Output, note};
use crate::cli::partial;

const COUNT_HEADINGS: [&str; 5] = ["WAITING", "IN FLIGHT", "RETRIED", "DEAD", "EXPIRED"];

#[derive(Serialize)]
struct Summary {
    group: String,
    state: String,
    /// `None` if the state of a partition is unavailable.
    records: Option<Counts>,
}

#[derive(Serialize)]
struct Description {
    #[serde(flatten)]
    summary: Summary,
    members: usize,
    /// `None` if the user may not see them.
    configs: Option<BTreeMap<String, String>>,
    partitions: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    topic: String,
    partition: u32,
    start: Option<u64>,
    end: Option<u64>,
    records: Option<Counts>,
    error: Option<String>,
}

#[derive(Clone, Copy, Serialize)]
struct Counts {
    waiting: u64,
    in_flight: u64,
    retried: u64,
    dead: u64,
    pending_dead_letters: u64,
    expired: u64,
}

impl From<QueueCounts> for Counts {
    fn from(counts: QueueCounts) -> Self {
        let QueueCounts {
            waiting,
            in_flight,
            retried,
            dead,
            pending_dead_letters,
            expired,
        } = counts;
        Self {
            waiting,
            in_flight,
            retried,
            dead,
            pending_dead_letters,
            expired,
        }
    }
}

pub(super) async fn list(client: &Client, output: &Output) -> Result<(), Failure> {
    let groups = client
        .list_groups()
        .await
        .map_err(|error| failure(&error))?;
    let mut queues = Vec::new();
    for group in groups.into_iter().filter(|it| it.group_type == SHARE) {
        let records = match client.describe_queue(&group.group).await {
            // DESCRIBE on the cluster is enough to list a group.
            Err(error) if error.code() == ErrorCode::GroupAuthorizationFailed => None,
            partitions => total(&partitions.map_err(|error| failure(&error))?),
        };
        queues.push(Summary {
            group: group.group,
            state: group.state,
            records,
        });
    }
    output.result(&queues, |queues| {
        let rows = queues
            .iter()
            .map(|it| (vec![printable(&it.group), it.state.clone()], it.records));
        with_counts(&["GROUP", "STATE"], rows)
    })?;
    partial::hint(client, queues.is_empty()).await;
    Ok(())
}

pub(super) async fn describe(client: &Client, name: &str, output: &Output) -> Result<(), Failure> {
    let configs = match client.queue_configs(name).await {
        Err(error) if error.code() == ErrorCode::GroupAuthorizationFailed => None,
        configs => Some(configs.map_err(|error| failure(&error))?),
    };
    let group = share_group(client, name).await?;
    let partitions = client
        .describe_queue(name)
        .await
        .map_err(|error| failure(&error))?;
    let row = |it: QueuePartition| {
        let error = it.offsets.as_ref().err().map(|it| it.message.clone());
        let offsets = it.offsets.ok();
        Row {
            topic: it.topic,
            partition: it.partition,
            start: offsets.map(|it| it.start.0),
            end: offsets.map(|it| it.end.0),
            records: offsets.map(|_| it.counts.into()),
            error,
        }
    };
    let description = Description {
        summary: Summary {
            group: group.group,
            state: group.state,
            records: total(&partitions),
        },
        members: group.members.len(),
        configs: configs.map(|entries| entries.into_iter().map(|it| (it.name, it.value)).collect()),
        partitions: partitions.into_iter().map(row).collect(),
    };
    output.result(&description, text)
}

/// Describes a group, which must be a share group.
pub(super) async fn share_group(client: &Client, name: &str) -> Result<DescribedGroup, Failure> {
    let group = client
        .describe_group(name)
        .await
        .map_err(|error| failure(&error))?;
    if group.group_type != SHARE {
        return Err(Failure::not_found(format!(
            "'{name}' is not a share group; use `millctl group`"
        )));
    }
    Ok(group)
}

/// Adds up the partitions, or warns about one that is unavailable.
fn total(partitions: &[QueuePartition]) -> Option<Counts> {
    for QueuePartition {
        topic,
        partition,
        offsets,
        ..
    } in partitions
    {
        if let Err(error) = offsets {
            note(&format!("warning: {topic}-{partition}: {}", error.message));
            return None;
        }
    }
    Some(QueueCounts::total(partitions).into())
}

fn text(queue: &Description) -> String {
    let Summary {
        group,
        state,
        records,
    } = &queue.summary;
    let rows = queue.partitions.iter().map(|it| {
        (
            vec![
                it.topic.clone(),
                it.partition.to_string(),
                number_or_dash(it.start),
                number_or_dash(it.end),
            ],
            it.records,
        )
    });
    let mut parts = vec![
        format!(
            "group    {}\nstate    {state}\nmembers  {}\n",
            printable(group),
            queue.members
        ),
        with_counts(&["TOPIC", "PARTITION", "START", "END"], rows),
    ];
    if let Some(pending @ 1..) = records.map(|it| it.pending_dead_letters) {
        parts.push(format!("dead letters not written yet: {pending}\n"));
    }
    if let Some(configs) = queue.configs.as_ref().filter(|it| !it.is_empty()) {
        let rows = configs
            .iter()
            .map(|(name, value)| vec![name.clone(), printable(value)]);
        parts.push(table_with_headings(&["SETTING", "VALUE"], rows));
    }
    parts.join("\n")
}

fn with_counts(
    headings: &[&str],
    rows: impl Iterator<Item = (Vec<String>, Option<Counts>)>,
) -> String {
    let rows = rows.map(|(mut cells, counts)| {
        let counts =
            counts.map(|it| [it.waiting, it.in_flight, it.retried, it.dead, it.expired].map(Some));
        cells.extend(counts.unwrap_or_default().map(number_or_dash));
        cells
    });
    table_with_headings(&[headings, &COUNT_HEADINGS].concat(), rows)
}
