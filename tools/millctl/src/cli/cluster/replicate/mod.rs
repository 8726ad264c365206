//! `millctl cluster replicate`: changes the replication factor of topics.
//!
//! The command has no state of its own. It reads the replicas, starts a reassignment for each
//! partition that differs from the goal, and repeats this until none does. It can therefore be
//! interrupted and run again, and it corrects a reassignment that the controller's balancing has
//! replaced in the meantime.

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use clap::Args;
use millrace_client::{Client, ClientError};
use millrace_latency::{ReplicasDocument, TopicReplicas};
use millrace_model::{BrokerId, ErrorCode, LogId, PartitionId, TopicId, is_internal_topic};
use millrace_wire::BrokerMode;
use serde::Serialize;
use tokio::task::JoinSet;

use super::super::connect::{failure, unknown_topic};
use super::super::exit::{Exit, Failure};
use super::super::output::{Output, note, table};
use super::format_ids;
use plan::{Broker, Goal, Reassignment};

/// Maximum requests in flight: enough to share writes to the metadata log, without starving other
/// clients.
const REQUESTS_IN_FLIGHT: usize = 64;

/// Minimum pause between two checks of the progress.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The pause is at least this multiple of the time that reading the replicas took, so that polling
/// does not slow down a large cluster.
const PAUSE_PER_READ: u32 = 4;

/// Interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(in crate::cli) struct Replicate {
    /// The topics.
    #[arg(value_name = "TOPIC", required_unless_present = "all")]
    topics: Vec<String>,
    /// Change all topics, including the internal ones.
    #[arg(long, conflicts_with = "topics")]
    all: bool,
    /// The number of replicas that each partition should have.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    replication_factor: u8,
    /// Remove replicas from partitions that have more. Internal topics are never reduced.
    #[arg(long)]
    allow_decrease: bool,
    /// Print the reassignments without starting them.
    #[arg(long)]
    dry_run: bool,
    /// Return once the reassignments have started. They continue in the background.
    #[arg(long)]
    no_wait: bool,
    /// Fail if the new replicas are not in sync after this many seconds. Unlimited by default.
    #[arg(long, value_name = "SECONDS", conflicts_with = "no_wait")]
    max_wait: Option<u64>,
}

#[derive(Serialize)]
struct Report {
    replication_factor: usize,
    dry_run: bool,
    /// Whether all selected partitions have the replicas.
    complete: bool,
    /// The number of selected partitions.
    partitions: usize,
    /// The number of selected partitions that do not have the replicas yet.
    pending: usize,
    reassignments: Vec<Reassignment>,
}

/// The brokers and replicas of the cluster.
struct Layout {
    brokers: Vec<Broker>,
    topics: Vec<TopicReplicas>,
    /// The number of topics that the user may not describe.
    hidden_topics: u64,
}

pub(super) async fn run(
    client: &Client,
    options: &Replicate,
    output: &Output,
) -> Result<(), Failure> {
    let goal = Goal {
        topics: (!options.all).then(|| options.topics.iter().cloned().collect()),
        factor: usize::from(options.replication_factor),
        allows_decrease: options.allow_decrease,
    };
    let layout = read_layout(client).await?;
    check(&goal, &layout)?;
    let reassignments = plan_for(&goal, &layout)?;
    warn_about_min_in_sync(&layout, &reassignments);
    let selected = layout.topics.iter().filter(|topic| goal.selects(topic));
    let mut report = Report {
        replication_factor: goal.factor,
        dry_run: options.dry_run,
        complete: false,
        partitions: selected.map(|topic| topic.partitions.len()).sum(),
        pending: goal.pending(&layout.topics),
        reassignments,
    };
    if !options.dry_run {
        start(client, &report.reassignments).await?;
        if !options.no_wait {
            let limit = options.max_wait.map(Duration::from_secs);
            wait(client, &goal, limit, &mut report).await?;
        }
    }
    report.complete = report.pending == 0;
    output.result(&report, text)?;
    match report.complete || options.dry_run || options.no_wait {
        true => Ok(()),
        false => Err(Failure::new(
            Exit::Other,
            "the new replicas are not in sync yet; run the command again to keep waiting, and \
             `millctl cluster health` to check the brokers",
        )),
    }
}

/// Rejects a goal that would silently leave some of the requested topics unchanged.
fn check(goal: &Goal, layout: &Layout) -> Result<(), Failure> {
    let Some(names) = &goal.topics else {
        return match layout.hidden_topics {
            0 => Ok(()),
            hidden => Err(Failure::new(
                Exit::Rejected,
                format!(
                    "--all requires the permission to describe every topic, but {hidden} are \
                     hidden from this user; name the topics instead"
                ),
            )),
        };
    };
    let by_name: BTreeMap<_, _> = layout.topics.iter().map(|it| (&it.name, it)).collect();
    for name in names {
        let topic = by_name.get(name).ok_or_else(|| unknown_topic(name))?;
        let mut partitions = topic.partitions.iter();
        let has_more = partitions.any(|it| it.replicas.len() > goal.factor);
        if has_more && is_internal_topic(name) {
            return Err(Failure::usage(format!(
                "{name} is an internal topic, whose replication factor cannot be reduced"
            )));
        }
        if has_more && !goal.allows_decrease {
            return Err(Failure::usage(format!(
                "{name} has partitions with more replicas than {}; add --allow-decrease to \
                 remove replicas",
                goal.factor
            )));
        }
    }
    Ok(())
}

fn plan_for(goal: &Goal, layout: &Layout) -> Result<Vec<Reassignment>, Failure> {
    plan::plan(goal, &layout.brokers, &layout.topics).ok_or_else(|| {
        let available = layout.brokers.iter().filter(|it| it.is_available).count();
        let message = format!(
            "a replication factor of {} needs as many brokers, but the number of brokers that are \
             running and not decommissioned is {available}",
            goal.factor
        );
        Failure::new(Exit::Rejected, message)
    })
}

/// `min.insync.replicas` is capped at the number of replicas, so adding replicas can raise its
/// effective value before they are in sync.
fn warn_about_min_in_sync(layout: &Layout, reassignments: &[Reassignment]) {
    let topics = layout.topics.iter();
    let required: BTreeMap<_, _> = topics.map(|it| (&it.name, it.min_in_sync)).collect();
    let blocks = |it: &&Reassignment| it.from.len() < required[&it.topic].min(it.to.len());
    let blocked = reassignments.iter().filter(blocks);
    let blocked: BTreeSet<&String> = blocked.map(|it| &it.topic).collect();
    if let Some(first) = blocked.first() {
        note(&format!(
            "warning: {} of the topics, such as {first}, have fewer replicas than \
             min.insync.replicas; they reject writes with acks=all until the new replicas are in sync",
            blocked.len()
        ));
    }
}

/// Waits until the goal is reached or the time is up, and updates the report.
async fn wait(
    client: &Client,
    goal: &Goal,
    limit: Option<Duration>,
    report: &mut Report,
) -> Result<(), Failure> {
    let started_at = Instant::now();
    let mut reported_at = started_at;
    loop {
        let read_started_at = Instant::now();
        let layout = read_layout(client).await?;
        let pause = POLL_INTERVAL.max(read_started_at.elapsed() * PAUSE_PER_READ);
        report.pending = goal.pending(&layout.topics);
        if report.pending == 0 || limit.is_some_and(|limit| started_at.elapsed() >= limit) {
            return Ok(());
        }
        let corrections = plan_for(goal, &layout)?;
        start(client, &corrections).await?;
        report.reassignments.extend(corrections);
        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            reported_at = Instant::now();
            note(&format!("partitions left to copy: {}", report.pending));
        }
        tokio::time::sleep(pause).await;
    }
}

async fn start(client: &Client, reassignments: &[Reassignment]) -> Result<(), Failure> {
    let (mut waiting, mut requests) = (reassignments.iter(), JoinSet::new());
    loop {
        for next in waiting.by_ref().take(REQUESTS_IN_FLIGHT - requests.len()) {
            let log = LogId {
                topic: TopicId(next.topic_id),
                partition: PartitionId(next.partition),
            };
            let replicas = next.to.iter().copied().map(BrokerId).collect();
            let client = client.clone();
            requests.spawn(async move { client.reassign(log, Some(replicas)).await });
        }
        let Some(result) = requests.join_next().await else {
            return Ok(());
        };
        match result.expect("a request neither panics nor is cancelled") {
            // The topic may have been deleted in the meantime.
            Ok(())
            | Err(ClientError::Broker {
                code: ErrorCode::UnknownTopicOrPartition,
                ..
            }) => {}
            Err(error) => return Err(failure(&error)),
        }
    }
}

async fn read_layout(client: &Client) -> Result<Layout, Failure> {
    let cluster = client.describe_cluster().await;
    let cluster = cluster.map_err(|error| failure(&error))?;
    let is_current = |it: &millrace_wire::BrokerStanding| {
        it.info.id == cluster.broker && it.mode != BrokerMode::Fenced
    };
    if !cluster.brokers.iter().any(is_current) {
        let message = format!(
            "broker {} has not joined its cluster, so its metadata may be out of date; use \
             another broker, or try again later",
            cluster.broker
        );
        return Err(Failure::new(Exit::Other, message));
    }
    let brokers = cluster.brokers.into_iter().map(|broker| Broker {
        id: broker.info.id.0,
        rack: broker.info.rack,
        cores: u64::from(broker.info.shards.max(1)),
        is_available: broker.mode == BrokerMode::Active && !broker.cordoned,
    });
    let mut layout = Layout {
        brokers: brokers.collect(),
        topics: Vec::new(),
        hidden_topics: 0,
    };
    let mut next = Some(String::new());
    while let Some(query) = next {
        let page = read_page(client, &query).await?;
        for topic in page.topics {
            match layout.topics.last_mut().filter(|last| last.id == topic.id) {
                Some(last) => last.partitions.extend(topic.partitions),
                None => layout.topics.push(topic),
            }
        }
        layout.hidden_topics += page.hidden_topics;
        next = page.next;
    }
    Ok(layout)
}

async fn read_page(client: &Client, query: &str) -> Result<ReplicasDocument, Failure> {
    let page = client.observe(format!("/replicas?{query}")).await;
    let page = page.map_err(|error| match error {
        ClientError::Broker {
            code: ErrorCode::InvalidRequest,
            ..
        } => Failure::new(
            Exit::Rejected,
            "this broker's release does not support the command; upgrade it, or use `millctl \
             cluster reassign`",
        ),
        error => failure(&error),
    })?;
    serde_json::from_str(&page).map_err(|error| {
        let message = format!("the broker's list of replicas is invalid: {error}");
        Failure::new(Exit::Other, message)
    })
}

fn text(report: &Report) -> String {
    let (factor, changed) = (report.replication_factor, report.reassignments.len());
    let counts = format!("{changed} of {} partitions", report.partitions);
    if report.dry_run {
        let heading = ["TOPIC", "PARTITION", "REPLICAS", "NEW REPLICAS"].map(String::from);
        let rows = report.reassignments.iter().map(|it| {
            let partition = it.partition.to_string();
            vec![
                it.topic.clone(),
                partition,
                format_ids(&it.from),
                format_ids(&it.to),
            ]
        });
        let rows: Vec<_> = std::iter::once(heading.to_vec()).chain(rows).collect();
        return format!("{}{counts} would be reassigned", table(&rows));
    }
    match report.pending {
        0 => format!("reassigned {counts}; all have a replication factor of at least {factor}"),
        pending => format!("reassigned {counts}; partitions left to copy: {pending}"),
    }
}
