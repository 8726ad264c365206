//! `/readyz` and `/troubles`: the broker's readiness and its unhealthy partitions.
//!
//! **A broker is not ready** before it has joined its cluster, while it is fenced, while its disk
//! is hung or its metadata is outdated, and during shutdown. It serves no clients then, so a load
//! balancer should choose another broker. Other problems are reported but do not affect readiness.
//! One damaged partition does not justify taking the others offline, and a broker with a full disk
//! can still serve consumers, which may help to free space.

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_latency::{CertificateExpiry, ProblemEntry, ProblemsDocument, RepairCounts, VERSION};
use millrace_macros::boxed;
use millrace_model::sort;
use millrace_net::TimeSlice;
use millrace_replication::Rejection;
use millrace_replication::cluster::{BrokerState, DiskFault};
use millrace_runtime::sleep;
use millrace_services::recovery;
use millrace_shard::clock;
use millrace_shard::metrics::Counter;
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::{BlockedClients, UnavailablePartition};
use serde::{Deserialize, Serialize};

use super::{Page, PageError, Query, TopicFilter, json, limits, text};
use crate::operations::storage_status;

pub(super) const KEYS: &[&str] = &["format", "limit", "topic", "partition"];

/// The output format of `/troubles`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Text,
    Json,
    /// Only the message of each problem.
    Message,
}

/// The kind of problem that stops only share groups, delayed records or a mirror.
const BLOCKED: &str = "blocked";

/// Maximum number of partitions listed by `/readyz`, whose response should stay short.
const MAX_LISTED: usize = 10;

/// Default number of partitions listed by `/troubles`.
const DEFAULT_LIMIT: usize = 1000;

/// Timeout for collecting partition problems, because probes commonly wait only a second. After it
/// the list is omitted; detecting a stuck shard is the job of `/healthz`.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the reason the broker is not ready, if any.
pub(crate) fn not_ready(shard: &Shard) -> Option<&'static str> {
    if shard.draining().raised().is_some() {
        return Some("the broker is shutting down");
    }
    let condition = shard.condition();
    if condition.disk == Some(DiskFault::Hung) {
        return Some("the disk is hung: a write has not completed");
    }
    if let Some(outdated) = condition.outdated {
        return Some(outdated.reason());
    }
    if condition.awaits_voters {
        return Some(
            "the broker has not joined its cluster yet: it waits up to 30 s for a voter that may have later metadata, which its log names",
        );
    }
    if shard.check_joined().is_err() {
        return Some("the broker has not joined its cluster yet");
    }
    if let Some(reason) = crate::operations::missing_security(shard) {
        return Some(reason);
    }
    // A standalone broker cannot be fenced.
    shard.peers()?;
    let cluster = shard.metadata().cluster();
    let state = cluster.broker(shard.broker()).map(|broker| broker.state);
    match state {
        Some(BrokerState::Fenced) => Some(
            "the cluster has fenced this broker: no heartbeat was received within broker.session.timeout.ms",
        ),
        _ => None,
    }
}

/// Returns the content of `/readyz`: the readiness, followed by the unhealthy partitions.
#[boxed]
pub async fn readiness(shard: &Rc<Shard>, is_verbose: bool) -> ProblemsDocument {
    let limit = match is_verbose {
        true => DEFAULT_LIMIT,
        false => MAX_LISTED,
    };
    let timed_out = async {
        sleep(RESPONSE_TIMEOUT).await;
        Ok(Vec::new())
    };
    let found_problems = or(problems(shard), timed_out).await;
    with_partitions(condition(shard), found_problems.unwrap_or_default(), limit)
}

/// Returns a message if this broker has replicas that must catch up before the next broker may be
/// restarted. Replicas being added by a reassignment are ignored, because the partition does not
/// depend on them yet.
#[boxed]
pub async fn not_in_sync(shard: &Shard) -> Option<String> {
    // The clone is cheap because it shares its contents with the original.
    let cluster = shard.metadata().cluster().clone();
    let local_id = shard.broker();
    let (mut missing, mut time_slice) = (0_u32, TimeSlice::default());
    for topic in cluster.topics() {
        for (_, partition) in topic.logs() {
            let is_replica =
                partition.replicas.contains(&local_id) && !partition.adding.contains(&local_id);
            missing += u32::from(is_replica && !partition.in_sync.contains(&local_id));
            time_slice.proceed().await;
        }
    }
    (missing > 0).then(|| format!("{missing} of this broker's replicas are not in sync yet"))
}

pub(super) async fn respond(
    shard: &Rc<Shard>,
    query: &Query<'_>,
    may_describe: TopicFilter<'_>,
) -> Result<Page, PageError> {
    let formats = [
        ("text", Format::Text),
        ("json", Format::Json),
        ("message", Format::Message),
    ];
    let format = query.one_of("format", &formats)?;
    let limit = query.limit(DEFAULT_LIMIT)?;
    let (topic, partition) = (query.value("topic"), query.value("partition"));
    let visible = |entry: ProblemEntry| may_describe(&entry.topic).then_some(entry);
    let found_problems = problems(shard).await?;
    let mut found_problems = shard.pace().filter_map(found_problems, visible).await;
    found_problems.retain(|problem| {
        topic.is_none_or(|topic| topic == problem.topic)
            && partition.is_none_or(|partition| partition.parse() == Ok(problem.partition))
    });
    let broker = match format {
        Format::Text | Format::Json => ProblemsDocument {
            set_aside: SetAside::collect(shard, may_describe)
                .await?
                .messages(may_describe),
            ..broker_health(shard).await?
        },
        Format::Message => condition(shard),
    };
    let document = with_partitions(broker, found_problems, limit);
    Ok(match format {
        Format::Text => text(document.to_string()),
        Format::Json => json(&document),
        Format::Message => {
            // Clients show these as the cause of a storage error.
            let messages = document.troubles.iter().filter(|it| it.trouble != BLOCKED);
            text(messages.map(|it| it.message.clone() + "\n").collect())
        }
    })
}

fn with_partitions(
    broker: ProblemsDocument,
    mut problems: Vec<ProblemEntry>,
    limit: usize,
) -> ProblemsDocument {
    sort::by(&mut problems, |a, b| {
        (&a.topic, a.partition).cmp(&(&b.topic, b.partition))
    });
    let total = problems.len() as u64;
    problems.truncate(limit);
    ProblemsDocument {
        total,
        troubles: problems,
        ..broker
    }
}

/// Returns what this shard knows without the others.
fn condition(shard: &Shard) -> ProblemsDocument {
    ProblemsDocument {
        version: VERSION,
        not_ready: not_ready(shard).map(str::to_owned),
        disk: storage_status::disk_fault_name(shard.condition().disk).map(str::to_owned),
        is_cpu_throttled: shard.is_cpu_throttled(),
        certificates: shard.certificates().load_errors(),
        ..ProblemsDocument::default()
    }
}

/// Returns the part of `/troubles` that names no topic.
pub(crate) async fn broker_health(shard: &Rc<Shard>) -> Result<ProblemsDocument, Rejection> {
    let storage = storage_status::summary(shard).await?;
    let counts = async |shard: Rc<Shard>| {
        [Counter::ScrubFindings, Counter::LogRepairs].map(|it| shard.metrics().counter(it))
    };
    let mut repairs = RepairCounts::default();
    for shard_counts in shard.on_all(counts).await {
        let [found, repaired] = shard_counts?;
        repairs.scrub_findings += found;
        repairs.log_repairs += repaired;
    }
    let (expiries, now) = (shard.certificates().expiries(), clock::timestamp().0 / 1000);
    let expiring = expiries
        .into_iter()
        .filter_map(|(name, end)| CertificateExpiry::new(name, end - now));
    Ok(ProblemsDocument {
        storage: storage.problems(),
        filling: storage.nearly_full_directories(),
        mirrors: crate::mirror::health(shard).await?,
        open_files: limits::open_files_failure(),
        limits: limits::warnings(shard).await?,
        clock: shard.clock().with(|clock| clock.problems()),
        expiring: expiring.collect(),
        repairs: (repairs != RepairCounts::default()).then_some(repairs),
        delegation_key: shard
            .config()
            .delegation_key
            .as_ref()
            .map(|key| key.fingerprint()),
        ..condition(shard)
    })
}

/// Collects the partitions of all shards that are damaged, offline or out of space.
#[boxed]
pub async fn problems(shard: &Rc<Shard>) -> Result<Vec<ProblemEntry>, Rejection> {
    let mut problems = Vec::new();
    let collect_local = async |shard: Rc<Shard>| local_problems(&shard);
    for shard_problems in shard.on_all(collect_local).await {
        problems.extend(shard_problems?);
    }
    Ok(problems)
}

/// The records that a broker keeps without serving them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SetAside {
    /// The topics and descriptions of the first logs or ranges.
    named: Vec<(String, String)>,
    total: usize,
}

impl SetAside {
    pub(crate) async fn collect(
        shard: &Rc<Shard>,
        may_describe: TopicFilter<'_>,
    ) -> Result<Self, Rejection> {
        let mut listed = Vec::new();
        for shard_entries in shard
            .on_all(async |it: Rc<Shard>| recovery::set_aside(&it))
            .await
        {
            let entries = shard_entries?
                .into_iter()
                .map(|(log, message)| (shard.metadata().name(log.topic).to_string(), message));
            listed.extend(entries.filter(|(topic, _)| may_describe(topic)));
        }
        let total = listed.len();
        listed.truncate(MAX_LISTED);
        Ok(Self {
            named: listed,
            total,
        })
    }

    /// Describes the first of them, and counts the rest.
    pub(crate) fn messages(&self, may_describe: TopicFilter<'_>) -> Vec<String> {
        let visible = self.named.iter().filter(|(topic, _)| may_describe(topic));
        let mut messages: Vec<_> = visible.map(|(_, message)| message.clone()).collect();
        let omitted = self.total.saturating_sub(messages.len());
        messages
            .extend((omitted > 0).then(|| format!("{omitted} more logs or ranges are not served")));
        messages
    }
}

fn local_problems(shard: &Shard) -> Vec<ProblemEntry> {
    let reported = shard
        .faults()
        .problems()
        .into_iter()
        .map(|problem| ProblemEntry {
            topic: problem.topic.to_string(),
            partition: problem.partition.0,
            trouble: problem.kind.name().to_owned(),
            since_ms: problem.since.0,
            message: problem.description.to_string(),
        });
    let offline = shard.faults().offline().into_iter();
    let offline = offline.map(|(log, rejection, since)| UnavailablePartition {
        log,
        clients: BlockedClients::All,
        since,
        message: rejection.message,
    });
    let blocked = offline
        .chain(shard.faults().blocked())
        .map(|it| ProblemEntry {
            topic: shard.metadata().name(it.log.topic).to_string(),
            partition: it.log.parent().partition.0,
            trouble: match it.clients {
                BlockedClients::All => "offline".to_owned(),
                BlockedClients::Queues | BlockedClients::Mirror => BLOCKED.to_owned(),
            },
            since_ms: it.since.0,
            message: it.message,
        });
    reported.chain(blocked).collect()
}
