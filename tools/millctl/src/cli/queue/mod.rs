//! `millctl queue`: share groups and their dead letters.

mod consume;
mod dead_letters;
mod describe;

use clap::{Args, Subcommand};
use millrace_client::{Client, OffsetSpec};
use serde_json::json;

use super::connect::failure;
use super::exit::Failure;
use super::group::scope::{Scope, parse_scope};
use super::group::{self, table_with_headings};
use super::output::{Output, note};
use super::position::parse_from;
use super::topic::{self, parse_setting};

/// The type of a share group.
pub(super) const SHARE: &str = "share";

#[derive(Debug, Subcommand)]
pub(super) enum QueueCommand {
    /// List share groups with their waiting, in-flight, retried and dead records.
    List,
    /// Show a share group's settings and its records in each partition.
    Describe {
        /// The share group.
        group: String,
    },
    /// Change the settings of a share group, which need not exist yet.
    Alter(Alter),
    /// Print records as a member of a share group, and acknowledge them.
    Consume(consume::Consume),
    /// Set the start offsets of an empty or new share group.
    #[command(alias = "reset-offsets")]
    Reset(Reset),
    /// List the dead letters that have not been sent back.
    DeadLetters(dead_letters::List),
    /// Send dead letters back to their original partitions. A later run does not repeat them.
    Redrive(dead_letters::Redrive),
    /// Delete an empty share group.
    Delete {
        /// The share group.
        group: String,
    },
}

#[derive(Debug, Args)]
pub(super) struct Alter {
    /// The share group.
    group: String,
    /// A setting, such as share.retry.backoff.ms=1000. Repeatable.
    #[arg(long = "config", value_name = "NAME=VALUE", value_parser = parse_setting)]
    #[arg(required_unless_present = "resets")]
    configs: Vec<(String, String)>,
    /// A setting to reset to the broker's default. Repeatable.
    #[arg(long = "reset", value_name = "NAME")]
    resets: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct Reset {
    /// The share group.
    group: String,
    /// A topic, or some of its partitions as in jobs:0,3.
    #[arg(long, value_name = "TOPIC[:P,..]", value_parser = parse_scope)]
    topic: Scope,
    /// The new start: earliest, latest, an offset, or a time such as '2 hours ago'. All records from
    /// there on are delivered again.
    #[arg(long, value_name = "WHERE", value_parser = parse_from)]
    to: OffsetSpec,
    /// Apply the reset. Without this flag, only show the new offsets.
    #[arg(long)]
    execute: bool,
}

pub(super) async fn run(
    client: &Client,
    command: QueueCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        QueueCommand::List => describe::list(client, output).await,
        QueueCommand::Describe { group } => describe::describe(client, &group, output).await,
        QueueCommand::Alter(alter) => run_alter(client, &alter, output).await,
        QueueCommand::Consume(consume) => consume::run(client, consume, output).await,
        QueueCommand::Reset(reset) => run_reset(client, reset, output).await,
        QueueCommand::DeadLetters(list) => dead_letters::list(client, &list, output).await,
        QueueCommand::Redrive(redrive) => dead_letters::redrive(client, &redrive, output).await,
        QueueCommand::Delete { group } => {
            describe::share_group(client, &group).await?;
            group::run_delete(client, group, output).await
        }
    }
}

async fn run_alter(client: &Client, alter: &Alter, output: &Output) -> Result<(), Failure> {
    let set = alter
        .configs
        .iter()
        .map(|(name, value)| (name.as_str(), Some(value.as_str())));
    let configs: Vec<_> = set
        .chain(alter.resets.iter().map(|name| (name.as_str(), None)))
        .collect();
    client
        .alter_queue(&alter.group, &configs)
        .await
        .map_err(|error| failure(&error))?;
    output.result(&json!({ "group": alter.group }), |_| {
        format!("altered group {}", alter.group)
    })
}

async fn run_reset(client: &Client, reset: Reset, output: &Output) -> Result<(), Failure> {
    #[derive(serde::Serialize)]
    struct Row<'a> {
        topic: &'a str,
        partition: u32,
        start: u64,
    }

    let topic = topic::find(client, &reset.topic.topic).await?;
    let (mut rows, mut starts) = (Vec::new(), Vec::new());
    for partition in reset
        .topic
        .partitions
        .unwrap_or_else(|| (0..topic.partitions()).collect())
    {
        let found = client
            .list_offset(topic::log_of(&topic, partition)?, reset.to)
            .await;
        let start = found.map_err(|error| failure(&error))?.offset;
        if let OffsetSpec::At(_) = reset.to {
            let end = client
                .list_offset(topic::log_of(&topic, partition)?, OffsetSpec::Latest)
                .await;
            let end = end.map_err(|error| failure(&error))?.offset;
            if start > end {
                return Err(Failure::usage(format!(
                    "partition {partition} ends at offset {end}"
                )));
            }
        }
        rows.push(Row {
            topic: &topic.name,
            partition,
            start: start.0,
        });
        starts.push((partition, OffsetSpec::At(start)));
    }
    if reset.execute {
        client
            .reset_queue(&reset.group, &topic.name, starts)
            .await
            .map_err(|error| failure(&error))?;
    } else {
        note("nothing was changed; add --execute to apply these offsets");
    }
    output.result(&rows, |rows| {
        let rows = rows.iter().map(|it| {
            vec![
                it.topic.to_owned(),
                it.partition.to_string(),
                it.start.to_string(),
            ]
        });
        table_with_headings(&["TOPIC", "PARTITION", "NEW START"], rows)
    })
}

/// Escapes the control characters in text from other clients.
fn printable(text: &str) -> String {
    let escape = |c: char| match c {
        '"' | '\'' => c.to_string(),
        _ => c.escape_debug().to_string(),
    };
    text.chars().map(escape).collect()
}
