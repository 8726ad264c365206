//! `GET transactions`: open transactions, and the partitions in which they block `read_committed`
//! consumers.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_lite::future::or;
use millrace_console::health::LongTransactions;
use millrace_console::record::Long;
use millrace_console::responses::Missing;
use millrace_latency::{HeldBackDocument, HeldBackEntry};
use millrace_model::{BrokerId, sort};
use millrace_operations::cluster_queries::{ClusterQuery, FailedBroker};
use millrace_operations::operations::open_transactions::{self, OpenTransactions};
use millrace_replication::cluster::Operation;
use millrace_runtime::sleep;
use millrace_security::rules::Resource;
use millrace_shard::shard::pace::offload;
use millrace_shard::{clock, join};
use serde::Serialize;

use super::{ApiResult, Request, cluster, json};

/// The page on which a broker lists its longest blocked partitions. Earlier releases have it too.
const BLOCKED_PARTITIONS_PATH: &str = "/held-back?format=json&limit=500";

/// Timeout for finding open transactions, which may read from a slow disk.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum brokers queried concurrently.
const MAX_CONCURRENCY: usize = 32;

#[derive(Serialize)]
struct Transactions {
    #[serde(flatten)]
    open: OpenTransactions,
    blocked: Vec<BlockedPartition>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing: Vec<Missing>,
}

#[derive(Serialize)]
struct BlockedPartition {
    topic: String,
    partition: u32,
    transactional_id: Option<String>,
    producer_id: String,
    since_ms: i64,
    is_late: bool,
    last_stable_offset: Long,
    high_watermark: Long,
}

pub(super) async fn respond(request: &Request<'_>) -> ApiResult {
    request
        .caller()
        .authorize(Operation::Describe, Resource::CLUSTER)?;
    let limit = request.limit()?;
    let BlockedPartitions {
        mut entries,
        mut failed_brokers,
        ..
    } = blocked_partitions(request).await;
    entries.truncate(limit);
    let ids = ids_of(request, entries.iter().map(|it| it.producer_id).collect()).await;
    let (mut open, failed) = list_open(request, Vec::new()).await;
    failed_brokers.extend(failed);
    let oldest = offload(open.transactions.len(), move || {
        sort::by_key(&mut open.transactions, |it| it.started_ms);
        open.transactions.truncate(limit);
        open
    });
    let blocked = entries.into_iter().map(|entry| BlockedPartition {
        transactional_id: ids.get(&entry.producer_id).cloned(),
        producer_id: entry.producer_id.to_string(),
        topic: entry.topic,
        partition: entry.partition,
        since_ms: entry.since_ms,
        is_late: entry.is_late,
        last_stable_offset: Long(entry.last_stable_offset),
        high_watermark: Long(entry.high_watermark),
    });
    Ok(json(&Transactions {
        open: oldest.await,
        blocked: blocked.collect(),
        missing: cluster::missing(request.shard, &failed_brokers),
    }))
}

pub(super) struct BlockedPartitions {
    pub(super) entries: Vec<HeldBackEntry>,
    pub(super) failed_brokers: Vec<FailedBroker>,
    /// Whether a broker has more blocked partitions than it listed.
    pub(super) is_truncated: bool,
}

/// Returns the blocked partitions of the topics that the caller may describe, oldest first.
pub(super) async fn blocked_partitions(request: &Request<'_>) -> BlockedPartitions {
    let (shard, caller) = (request.shard, request.caller());
    let mut brokers = request.console.cluster_queries.other_brokers();
    brokers.push(shard.broker());
    let calls = brokers.into_iter().map(|broker| async move {
        blocked_partitions_on(request, broker)
            .await
            .map_err(|reason| failed(broker, reason))
    });
    let visible = |entry: HeldBackEntry| {
        caller
            .can(Operation::Describe, Resource::topic(&entry.topic))
            .then_some(entry)
    };
    let (mut entries, mut failed_brokers, mut pace) = (Vec::new(), Vec::new(), shard.pace());
    let mut is_truncated = false;
    for result in join::all(calls, MAX_CONCURRENCY).await {
        match result {
            Ok(page) => {
                is_truncated |= page.total > page.partitions.len() as u64;
                entries.extend(pace.filter_map(page.partitions, visible).await);
            }
            Err(failure) => failed_brokers.push(failure),
        }
    }
    let sorted = offload(entries.len(), move || {
        sort::by_key(&mut entries, |entry| entry.since_ms);
        entries
    });
    BlockedPartitions {
        entries: sorted.await,
        failed_brokers,
        is_truncated,
    }
}

/// Returns the partitions that the overview reports as blocked by a long transaction. It also
/// reports a timeout, after which there are none here.
pub(super) async fn long_blocked_partitions(request: &Request<'_>) -> Vec<HeldBackEntry> {
    let selected = async {
        let entries = blocked_partitions(request).await.entries;
        LongTransactions::select(entries, clock::timestamp().0)
    };
    let timeout = async {
        sleep(TIMEOUT).await;
        None
    };
    let selected = or(selected, timeout).await;
    selected.map_or_else(Vec::new, LongTransactions::into_partitions)
}

async fn blocked_partitions_on(
    request: &Request<'_>,
    broker: BrokerId,
) -> Result<HeldBackDocument, String> {
    let text = if broker == request.shard.broker() {
        let page = request
            .console
            .cluster_queries
            .page(BLOCKED_PARTITIONS_PATH, &|_| true)
            .await;
        page.map_err(|error| error.to_string())?.text
    } else {
        let page = request
            .console
            .cluster_queries
            .read_status(broker, BLOCKED_PARTITIONS_PATH);
        page.await.map_err(|rejection| rejection.message)?
    };
    serde_json::from_str(&text).map_err(|error| error.to_string())
}

/// Returns the transactional IDs of producers, where they are known and the caller may describe them.
pub(super) async fn ids_of(request: &Request<'_>, producers: Vec<i64>) -> BTreeMap<i64, String> {
    if producers.is_empty() {
        return BTreeMap::new();
    }
    let transactions = list_open(request, producers)
        .await
        .0
        .transactions
        .into_iter();
    transactions
        .map(|it| (it.producer_id, it.transactional_id))
        .collect()
}

async fn list_open(
    request: &Request<'_>,
    producers: Vec<i64>,
) -> (OpenTransactions, Vec<FailedBroker>) {
    let (queries, caller) = (&request.console.cluster_queries, request.caller());
    let local = open_transactions::list(request.shard, &caller, &producers).await;
    let query = ClusterQuery::Transactions(producers);
    let pending = queries.call_all::<OpenTransactions>(&caller, queries.other_brokers(), &query);
    let (responses, mut failed_brokers) = pending.await;
    let mut merged = local.unwrap_or_else(|rejection| {
        failed_brokers.push(failed(request.shard.broker(), rejection.message));
        OpenTransactions::default()
    });
    for (_, remote) in responses {
        merged.total += remote.total;
        merged.transactions.extend(remote.transactions);
    }
    (merged, failed_brokers)
}

const fn failed(broker: BrokerId, reason: String) -> FailedBroker {
    FailedBroker {
        broker,
        reason,
        is_unavailable: false,
    }
}
