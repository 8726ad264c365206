//! `millctl storage status`: the data directories, moves, stores and upload backlogs of all brokers.

use std::cmp::Reverse;
use std::time::Duration;

use millrace_client::Client;
use millrace_doctor::MissingBroker;
use millrace_latency::display::{age, size, visible};
use millrace_latency::storage::{
    BacklogEntry, DirectoryEntry, MoveEntry, PATH, StorageDocument, StoreEntry,
};
use serde::Serialize;

use crate::cli::connect::failure;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::{Output, table};
use crate::cli::reports::collect;

/// A broker lists the files of each closed log for its report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum backlogs in the text output.
const MAX_BACKLOGS: usize = 10;

/// Maximum characters of a text from a broker.
const MAX_TEXT: usize = 600;

#[derive(Default, Serialize)]
struct Status {
    brokers: Vec<StorageDocument>,
    problems: Vec<String>,
    missing: Vec<MissingBroker>,
}

pub(super) async fn run(client: &Client, output: &Output) -> Result<(), Failure> {
    let metadata = client.metadata(Some(&[])).await;
    let brokers = metadata.map_err(|error| failure(&error))?.brokers;
    let mut status = Status::default();
    for (broker, report) in
        collect::<StorageDocument>(client, &brokers, PATH, REPORT_TIMEOUT).await?
    {
        match report {
            Ok(report) => {
                let problems = report.problems().into_iter();
                status
                    .problems
                    .extend(problems.map(|it| format!("broker {broker}: {it}")));
                status.brokers.push(report);
            }
            Err(reason) => status.missing.push(MissingBroker {
                broker,
                why: reason,
            }),
        }
    }
    output.result(&status, Status::text)?;
    match status.missing.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(
            Exit::Connection,
            "not all brokers reported their storage",
        )),
    }
}

impl Status {
    fn text(&self) -> String {
        let mut backlogs = self.all(|it| &it.backlogs);
        backlogs.sort_by_key(|(_, it)| Reverse((it.stalled, it.age_ms)));
        backlogs.truncate(MAX_BACKLOGS);
        let missing = self.missing.iter();
        let missing = missing.map(|it| format!("broker {} is missing: {}", it.broker, it.why));
        let problems = self.problems.iter().cloned().chain(missing);
        let mut sections = vec![
            section(&self.all(|it| &it.directories), directory),
            section(&self.all(|it| &it.moves), replica_move),
            section(&self.all(|it| &it.stores), store),
            section(&backlogs, backlog),
            self.totals(),
            problems.map(|it| visible(&it, MAX_TEXT) + "\n").collect(),
        ];
        sections.retain(|section| !section.is_empty());
        sections.join("\n")
    }

    fn totals(&self) -> String {
        if self.all(|it| &it.stores).is_empty() {
            return String::new();
        }
        let directories = self.all(|it| &it.directories);
        let totals = || self.brokers.iter().map(|it| &it.tiering);
        format!(
            "{} local in all replicas, {} remote, {} not uploaded\n",
            bytes(directories.iter().map(|(_, it)| it.log_bytes).sum()),
            bytes(totals().map(|it| it.remote_bytes).sum()),
            bytes(totals().map(|it| it.backlog_bytes).sum()),
        )
    }

    /// Returns the entries of one list of all brokers, each with its broker ID.
    fn all<T>(&self, list: fn(&StorageDocument) -> &Vec<T>) -> Vec<(u32, &T)> {
        let brokers = self.brokers.iter();
        brokers
            .flat_map(|it| list(it).iter().map(|entry| (it.broker, entry)))
            .collect()
    }
}

/// The cells of a row, each with its heading.
type Cells = Vec<(&'static str, String)>;

fn section<T>(entries: &[(u32, &T)], cells: fn(&T) -> Cells) -> String {
    let mut rows = Vec::new();
    for (broker, entry) in entries {
        let cells = [vec![("BROKER", broker.to_string())], cells(entry)].concat();
        if rows.is_empty() {
            rows.push(
                cells
                    .iter()
                    .map(|(heading, _)| (*heading).to_owned())
                    .collect(),
            );
        }
        rows.push(
            cells
                .iter()
                .map(|(_, cell)| visible(cell, MAX_TEXT))
                .collect(),
        );
    }
    table(&rows)
}

fn directory(it: &DirectoryEntry) -> Cells {
    let cordoned = if it.cordoned { ", cordoned" } else { "" };
    vec![
        ("DIRECTORY", it.path.clone()),
        ("STATE", format!("{}{cordoned}", it.state)),
        ("REPLICAS", it.replicas.to_string()),
        (
            "LOGS",
            format_optional(it.failure.is_none().then_some(it.log_bytes)),
        ),
        ("FREE", format_optional(it.usable_bytes)),
        ("CAPACITY", format_optional(it.total_bytes)),
    ]
}

fn replica_move(it: &MoveEntry) -> Cells {
    let state = match (&it.failure, it.remaining_bytes) {
        (Some(reason), _) => format!("failed: {reason}"),
        (None, Some(_)) => "copying".to_owned(),
        (None, None) => "queued".to_owned(),
    };
    vec![
        ("MOVING", format!("{}-{}", it.topic, it.partition)),
        ("TO", it.to.clone()),
        ("COPIED", bytes(it.copied_bytes)),
        ("REMAINING", format_optional(it.remaining_bytes)),
        ("STATE", state),
    ]
}

fn store(it: &StoreEntry) -> Cells {
    vec![
        ("STORE", it.url.clone()),
        ("PUT", it.puts.to_string()),
        ("GET", it.gets.to_string()),
        ("LIST", it.lists.to_string()),
        ("DELETE", it.deletes.to_string()),
        ("ERRORS", it.errors.to_string()),
        ("WRITTEN", bytes(it.written_bytes)),
        ("READ", bytes(it.read_bytes)),
    ]
}

fn backlog(it: &BacklogEntry) -> Cells {
    vec![
        ("NOT UPLOADED", format!("{}-{}", it.topic, it.partition)),
        ("SIZE", bytes(it.bytes)),
        ("AGE", age(it.age_ms as f64 / 1e3)),
        ("CAUSE", it.cause.clone()),
    ]
}

fn bytes(count: u64) -> String {
    size(count as f64)
}

fn format_optional(count: Option<u64>) -> String {
    count.map_or_else(|| "-".to_owned(), bytes)
}
