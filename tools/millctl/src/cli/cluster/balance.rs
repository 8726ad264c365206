//! `millctl cluster balance`, `pin` and `unpin`: the balancer's plan, and the topics that it skips.

use std::time::{Duration, Instant};

use millrace_client::Client;
use millrace_latency::balance::{BalanceDocument, DirectoryMoveEntry, PlanDocument};
use millrace_latency::display::size;
use serde::Serialize;

use super::super::connect::failure;
use super::super::exit::{Exit, Failure};
use super::super::output::{Output, table};
use super::super::reports::collect;
use super::super::topic::find;
use super::format_ids;

/// A new controller makes its first plan after five seconds.
const PLAN_TIMEOUT: Duration = Duration::from_secs(20);

const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Serialize)]
struct Preview {
    #[serde(flatten)]
    plan: PlanDocument,
    directory_moves: Vec<DirectoryMoveEntry>,
}

#[derive(Serialize)]
struct Pin {
    topic: String,
    pinned: bool,
}

pub(super) async fn preview(client: &Client, output: &Output) -> Result<(), Failure> {
    let start = Instant::now();
    loop {
        let cluster = client
            .describe_cluster()
            .await
            .map_err(|error| failure(&error))?;
        let brokers: Vec<_> = cluster.brokers.into_iter().map(|it| it.info).collect();
        let (mut plan, mut directory_moves, mut notes) = (None, Vec::new(), Vec::new());
        for (id, report) in
            collect::<BalanceDocument>(client, &brokers, "/balance", REPORT_TIMEOUT).await?
        {
            match report {
                Ok(report) => {
                    plan = plan.or(report.plan);
                    directory_moves.extend(report.directory_move);
                }
                Err(reason) => notes.push(format!("broker {id} is not included: {reason}")),
            }
        }
        if let Some(mut plan) = plan {
            plan.notes.extend(notes);
            return output.result(
                &Preview {
                    plan,
                    directory_moves,
                },
                text,
            );
        }
        if start.elapsed() >= PLAN_TIMEOUT {
            notes.insert(0, "no controller has provided a plan".to_owned());
            return Err(Failure::new(Exit::Other, notes.join("; ")));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

pub(super) async fn pin(
    client: &Client,
    topic: String,
    pinned: bool,
    output: &Output,
) -> Result<(), Failure> {
    let id = find(client, &topic).await?.id;
    client
        .pin_topic(id, pinned)
        .await
        .map_err(|error| failure(&error))?;
    output.result(&Pin { topic, pinned }, |it| match it.pinned {
        true => format!("the balancer leaves {} in place", it.topic),
        false => format!("the balancer may move {}", it.topic),
    })
}

fn text(
    Preview {
        plan,
        directory_moves,
    }: &Preview,
) -> String {
    let bytes = |count: u64| size(count as f64);
    let brokers = plan.brokers.iter().map(|it| {
        vec![
            it.id.to_string(),
            it.replicas.to_string(),
            it.leaders.to_string(),
            it.disk_percent
                .map_or("-".to_owned(), |it| format!("{it}%")),
            bytes(it.client_bytes_per_second),
            bytes(it.write_bytes_per_second),
        ]
    });
    let moves = plan.moves.iter().map(|it| {
        vec![
            format!("{}-{}", it.topic, it.partition),
            format_ids(&it.from),
            format_ids(&it.to),
            bytes(it.bytes),
            it.reason.clone(),
        ]
    });
    let local = directory_moves.iter().map(|it| {
        vec![
            format!("{}-{}", it.topic, it.partition),
            it.broker.to_string(),
            it.to.clone(),
            bytes(it.bytes),
            "directory".to_owned(),
        ]
    });
    let mut lines = Vec::from_iter(section(
        "BROKER REPLICAS LEADERS DISK CLIENTS/S WRITES/S",
        brokers,
    ));
    lines.extend(section(
        "PARTITION FROM TO BYTES REASON",
        moves.chain(local),
    ));
    lines.push(format!(
        "moves between brokers: {} planned, {} to copy, {} in progress",
        plan.total_moves,
        bytes(plan.total_bytes),
        plan.in_progress
    ));
    if !plan.pinned_topics.is_empty() {
        lines.push(format!("pinned topics: {}", plan.pinned_topics.join(", ")));
    }
    lines.extend(plan.notes.iter().map(|it| format!("note: {it}")));
    lines.join("\n")
}

/// Returns a table that ends with a newline, unless it has no rows.
fn section(header: &str, rows: impl Iterator<Item = Vec<String>>) -> Option<String> {
    let mut table_rows = vec![header.split(' ').map(str::to_owned).collect()];
    table_rows.extend(rows);
    (table_rows.len() > 1).then(|| format!("{}\n", table(&table_rows).trim_end()))
}
