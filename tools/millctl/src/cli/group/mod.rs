//! `millctl group`: inspects consumer groups and changes their committed offsets.

mod describe;
mod offsets;
mod reset;
pub(super) mod scope;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use millrace_client::Client;
use millrace_model::ErrorCode;
use millrace_wire::{ListedGroup, TopicPartitions};
use serde::Serialize;

use self::describe::Describe;
use self::reset::Reset;
use self::scope::{Scope, parse_scope};
use super::connect::failure;
use super::exit::{Exit, Failure};
use super::output::{Output, table};
use super::partial;

#[derive(Debug, Subcommand)]
pub(super) enum GroupCommand {
    /// List all groups.
    List(List),
    /// Show a group's committed offsets, lag and members.
    Describe(Describe),
    /// Reset the offsets of an empty group. This is a dry run unless --execute is given.
    ResetOffsets(Reset),
    /// Delete an empty group and its committed offsets.
    Delete {
        /// The group.
        group: String,
    },
    /// Delete a group's committed offsets for topics that its members do not subscribe to.
    DeleteOffsets(DeleteOffsets),
}

#[derive(Debug, Args)]
pub(super) struct List {
    /// Show only groups in this state, such as Stable or Empty. Repeatable.
    #[arg(long = "state", value_name = "STATE")]
    states: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct DeleteOffsets {
    /// The group.
    group: String,
    /// A topic, or some of its partitions as in orders:0,3. Repeatable.
    #[arg(long = "topic", value_name = "TOPIC[:P,..]", required = true, value_parser = parse_scope)]
    topics: Vec<Scope>,
}

pub(super) async fn run(
    client: &Client,
    command: GroupCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        GroupCommand::List(list) => run_list(client, &list, output).await,
        GroupCommand::Describe(describe) => describe::run(client, &describe, output).await,
        GroupCommand::ResetOffsets(reset) => reset::run(client, &reset, output).await,
        GroupCommand::Delete { group } => run_delete(client, group, output).await,
        GroupCommand::DeleteOffsets(delete) => run_delete_offsets(client, delete, output).await,
    }
}

async fn run_list(client: &Client, list: &List, output: &Output) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct GroupRow {
        group: String,
        state: String,
        r#type: String,
        protocol: String,
    }

    let matches_filter = |group: &ListedGroup| {
        let mut states = list.states.iter();
        list.states.is_empty() || states.any(|state| state.eq_ignore_ascii_case(&group.state))
    };
    let listed = client.list_groups().await;
    let groups: Vec<GroupRow> = listed
        .map_err(|error| failure(&error))?
        .into_iter()
        .filter(matches_filter)
        .map(|group| GroupRow {
            group: group.group,
            state: group.state,
            r#type: group.group_type,
            protocol: group.protocol_type,
        })
        .collect();
    output.result(&groups, |groups| {
        let heading = ["GROUP", "STATE", "TYPE", "PROTOCOL"];
        let rows = groups.iter().map(|g| {
            let cells = [&g.group, &g.state, &g.r#type, or_dash(&g.protocol)];
            cells.map(String::from).to_vec()
        });
        table_with_headings(&heading, rows)
    })?;
    partial::hint(client, groups.is_empty() && list.states.is_empty()).await;
    Ok(())
}

pub(super) async fn run_delete(
    client: &Client,
    group: String,
    output: &Output,
) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct DeletedGroup {
        group: String,
    }

    let deleted = client.delete_group(&group).await;
    deleted.map_err(|error| failure(&error))?;
    output.result(&DeletedGroup { group }, |d| {
        format!("deleted group {}", d.group)
    })
}

async fn run_delete_offsets(
    client: &Client,
    delete: DeleteOffsets,
    output: &Output,
) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct DeletedOffset {
        topic: String,
        partition: u32,
    }

    let group = &delete.group;
    let committed = offsets::committed(client, group).await?;
    let mut requested: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    for (topic, partition) in committed.keys() {
        if delete
            .topics
            .iter()
            .any(|scope| scope.includes(topic, *partition))
        {
            requested.entry(topic.clone()).or_default().push(*partition);
        }
    }
    let untouched = delete
        .topics
        .iter()
        .find(|scope| !requested.contains_key(&scope.topic));
    if let Some(scope) = untouched {
        return Err(Failure::not_found(format!(
            "group '{group}' has no committed offsets for {scope}; `millctl group describe \
             {group}` shows its offsets"
        )));
    }
    let rows: Vec<DeletedOffset> = requested
        .iter()
        .flat_map(|(topic, partitions)| {
            let of_topic = partitions.iter();
            of_topic.map(|&partition| DeletedOffset {
                topic: topic.clone(),
                partition,
            })
        })
        .collect();
    let partitions = requested
        .into_iter()
        .map(|(topic, partitions)| TopicPartitions { topic, partitions })
        .collect();
    let codes = client.delete_group_offsets(group, partitions).await;
    let codes = codes.map_err(|error| failure(&error))?;
    let rejected = rows
        .iter()
        .zip(&codes)
        .filter(|(_, code)| **code != ErrorCode::None);
    ensure_no_rejections(
        rejected.map(|(row, code)| (row.topic.as_str(), row.partition, *code)),
        "forgotten",
    )?;
    output.result(&rows, |rows| {
        let plural = if rows.len() == 1 { "" } else { "s" };
        format!("deleted the offsets of {} partition{plural}", rows.len())
    })
}

/// Fails with a list of the rejected partitions, if there are any.
fn ensure_no_rejections<'a>(
    rejected: impl Iterator<Item = (&'a str, u32, ErrorCode)>,
    action: &str,
) -> Result<(), Failure> {
    let lines: Vec<_> = rejected
        .map(|(topic, partition, code)| format!("partition {partition} of {topic}: {code}"))
        .collect();
    if lines.is_empty() {
        return Ok(());
    }
    let message = format!("not all offsets were {action}: {}", lines.join(", "));
    Err(Failure::new(Exit::Rejected, message))
}

/// Formats a table with these headings.
pub(super) fn table_with_headings(
    heading: &[&str],
    rows: impl Iterator<Item = Vec<String>>,
) -> String {
    let heading = heading.iter().map(ToString::to_string).collect();
    table(&std::iter::once(heading).chain(rows).collect::<Vec<_>>())
}

/// Replaces an empty cell with a dash, so that a numeric column stays numeric.
fn or_dash(cell: &str) -> &str {
    if cell.is_empty() { "-" } else { cell }
}

/// Formats a number, or a dash for `None`.
pub(super) fn number_or_dash<T: ToString>(number: Option<T>) -> String {
    number.map_or_else(|| "-".to_owned(), |number| number.to_string())
}
