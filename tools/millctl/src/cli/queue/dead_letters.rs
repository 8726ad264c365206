//! `millctl queue dead-letters` and `redrive`.

use clap::Args;
use millrace_client::{Client, ErrorCode};
use serde_json::json;

use super::printable;
use crate::cli::connect::failure;
use crate::cli::exit::Failure;
use crate::cli::group::table_with_headings;
use crate::cli::output::{Output, note};
use crate::cli::time::utc;

/// Characters of a value that the table shows.
const VALUE_CHARS: usize = 40;

#[derive(Debug, Args)]
pub(in crate::cli) struct List {
    /// The share group.
    group: String,
    /// List at most this many letters.
    #[arg(long, value_name = "N", default_value_t = 100)]
    count: usize,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Redrive {
    /// The share group. Other groups that read its topics receive the records again, too.
    group: String,
    /// Skip letters that cannot be sent back, for example because their record was deleted.
    #[arg(long)]
    skip_unusable: bool,
}

pub(super) async fn list(client: &Client, list: &List, output: &Output) -> Result<(), Failure> {
    let (mut letters, mut from) = (Vec::new(), None);
    let topic = loop {
        let page = client
            .dead_letters(&list.group, from)
            .await
            .map_err(|error| failure(&error))?;
        letters.extend(page.letters);
        from = page.next;
        if from.is_none() || letters.len() > list.count {
            break page.topic;
        }
    };
    if letters.len() > list.count {
        letters.truncate(list.count);
        note("there are more dead letters; raise --count to list them");
    }
    let rows = letters.iter().map(|letter| {
        json!({
            "topic": topic,
            "partition": letter.partition,
            "offset": letter.offset.0,
            "timestamp": letter.timestamp.0,
            "source_topic": letter.source_topic,
            "source_partition": letter.source_partition,
            "source_offset": letter.source_offset.0,
            "delivery_count": letter.delivery_count,
            "reason": letter.reason,
            "preview": letter.preview,
        })
    });
    output.result(&Vec::from_iter(rows), |_| {
        let rows = letters.iter().map(|letter| {
            let value = letter
                .preview
                .as_deref()
                .unwrap_or("-")
                .chars()
                .take(VALUE_CHARS);
            vec![
                utc(letter.timestamp.0),
                printable(&letter.source_topic),
                letter.source_partition.to_string(),
                letter.source_offset.to_string(),
                letter.delivery_count.to_string(),
                printable(&letter.reason),
                printable(&String::from_iter(value)),
            ]
        });
        table_with_headings(
            &[
                "FAILED AT",
                "TOPIC",
                "PARTITION",
                "OFFSET",
                "DELIVERIES",
                "REASON",
                "VALUE",
            ],
            rows,
        )
    })
}

pub(super) async fn redrive(
    client: &Client,
    redrive: &Redrive,
    output: &Output,
) -> Result<(), Failure> {
    let result = client
        .redrive(&redrive.group, redrive.skip_unusable)
        .await
        .map_err(|error| {
            let hint = match error.code() {
                ErrorCode::InvalidRecord => "; add --skip-unusable to continue without it",
                _ if error.is_retriable() => "; run the command again to continue",
                _ => "",
            };
            let failure = failure(&error);
            Failure::new(failure.exit, failure.message + hint)
        })?;
    let (sent, skipped) = (result.sent, result.skipped);
    output.result(
        &json!({ "group": redrive.group, "sent": sent, "skipped": skipped }),
        |_| format!("dead letters: {sent} sent back, {skipped} skipped"),
    )
}
