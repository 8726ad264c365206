//! `/workload` and `/batches`: the shape of the traffic, for `millrace-bench capture`. Neither page
//! contains a key or a value.
//!
//! Partitions count their records anyway, and batches are sampled from the log on request. Only
//! the [`RequestRecorder`] adds work to requests, and only during a capture.

mod batches;
mod requests;

use std::collections::BTreeMap;
use std::rc::Rc;

use millrace_model::{Companion, LogId, Offset, PartitionId, ShardId, TopicId};
use millrace_security::rules::Resource;
use millrace_services::TieredPartition;
use millrace_services::remote::Access;
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;
use serde::{Deserialize, Serialize};

pub use batches::BatchSample;
pub use requests::{RequestCounts, RequestRecorder, TopicRequests};

use super::{Page, PageError, Query, json};
use crate::operations::Caller;
use crate::operations::names::Operation;

/// Maximum partitions of a shard's document, which must fit a native response.
const MAX_PARTITIONS: usize = 20_000;

/// A sample has at least one batch, and otherwise at most this many bytes.
const SAMPLE_BYTES: usize = 64 << 10;

/// The traffic of one shard. Counters are cumulative, and topics are identified by their IDs.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ShardTraffic {
    /// The broker epoch, which changes with each restart.
    pub epoch: u64,
    /// The open partitions that have had traffic.
    pub partitions: BTreeMap<String, Vec<PartitionTraffic>>,
    /// The number of such partitions that exceed the size of the document.
    pub omitted_partitions: u64,
    pub requests: RequestCounts,
}

/// The traffic of a replica since it was opened.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionTraffic {
    pub partition: u32,
    /// The high watermark.
    pub end: u64,
    pub records: u64,
    pub bytes: u64,
    /// Bytes sent to consumers.
    pub consumed: u64,
}

/// Renders the traffic of one shard, and starts or extends the recording of its requests.
///
/// # Errors
/// The query is invalid, or the shard does not respond.
pub async fn traffic(
    shard: &Rc<Shard>,
    query: &str,
    caller: &Caller<'_>,
) -> Result<Page, PageError> {
    let may_describe = |topic: &str| caller.can(Operation::Describe, Resource::topic(topic));
    let query = Query::parse(query, &["shard"])?;
    let selected: ShardId = super::shards(shard, Some(query.value("shard").unwrap_or("0")))?[0];
    let collect = async |shard: Rc<Shard>| {
        let requests = shard.service::<RequestRecorder>().read(&shard).await;
        (partitions(&shard).await, requests)
    };
    let (partitions, (mut requests, topics)) = shard.on(selected, collect).await?;
    let (cluster, mut pace) = (shard.metadata().cluster().clone(), shard.pace());
    let is_visible = |id: TopicId| cluster.topic(id).is_some_and(|it| may_describe(&it.name));
    requests
        .commits
        .retain(|group, _| caller.can(Operation::Describe, Resource::group(group)));
    for (topic, counts) in topics {
        if is_visible(topic) {
            requests.topics.insert(topic.to_string(), counts);
        }
        pace.step().await;
    }
    let mut document = ShardTraffic {
        epoch: shard.broker_epoch()?.0,
        omitted_partitions: partitions.len().saturating_sub(MAX_PARTITIONS) as u64,
        requests,
        ..ShardTraffic::default()
    };
    let items = partitions.len() + 8 * document.requests.topics.len();
    for (topic, traffic) in partitions.into_iter().take(MAX_PARTITIONS) {
        if is_visible(topic) {
            let listed = document.partitions.entry(topic.to_string());
            listed.or_default().push(traffic);
        }
        pace.step().await;
    }
    Ok(offload(items, move || json(&document)).await)
}

async fn partitions(shard: &Shard) -> Vec<(TopicId, PartitionTraffic)> {
    let mut pace = shard.pace();
    let listed = pace.filter_map(shard.open_partitions(), |partition| {
        let log = partition.id();
        if log.companion_kind().is_some() {
            return None;
        }
        let waiting = shard.open_partition(log.companion(Companion::Waiting));
        let produced = waiting.as_ref().unwrap_or(&partition).produced_totals();
        let traffic = PartitionTraffic {
            partition: log.partition.0,
            end: partition.readable_end().0,
            records: produced.records,
            bytes: produced.bytes,
            consumed: partition.consumed_bytes(),
        };
        (traffic.records > 0 || traffic.consumed > 0).then_some((log.topic, traffic))
    });
    listed.await
}

/// Renders the statistics of the batches at an offset. They are empty unless the disk has it.
///
/// # Errors
/// The query is invalid, or the caller may not read such a partition.
pub async fn batches(
    shard: &Rc<Shard>,
    query: &str,
    caller: &Caller<'_>,
) -> Result<Page, PageError> {
    let query = Query::parse(query, &["topic", "partition", "offset"])?;
    let (name, partition, offset) = (|| {
        let partition: u32 = query.value("partition")?.parse().ok()?;
        let offset = Offset(query.value("offset")?.parse().ok()?);
        Some((query.value("topic")?, partition, offset))
    })()
    .ok_or_else(|| PageError::Query("/batches needs a topic, partition and offset".to_owned()))?;
    let topic = shard
        .metadata()
        .cluster()
        .topic_by_name(name)
        .and_then(|it| {
            let exists = (partition as usize) < it.partitions.len();
            exists.then_some(it.id)
        });
    caller.authorize(Operation::Read, Resource::topic(name))?;
    let log = LogId {
        topic: topic.ok_or_else(|| PageError::Missing("there is no such partition".to_owned()))?,
        partition: PartitionId(partition),
    };
    let _memory = shard.responses().reserve(SAMPLE_BYTES).await;
    let copy = async move |shard: Rc<Shard>| copy_batches(&shard, log, offset).await;
    let bytes = shard.on(shard.owner(log), copy).await?.unwrap_or_default();
    // Decompression can take long, so another thread is always used.
    Ok(offload(usize::MAX, move || json(&BatchSample::of(&bytes))).await)
}

async fn copy_batches(shard: &Shard, log: LogId, offset: Offset) -> Option<Vec<u8>> {
    let partition = shard.open_partition(log)?;
    let range = offset..partition.readable_end();
    if range.is_empty() || partition.reads_remotely(offset) {
        return None;
    }
    let read = partition.read(range, SAMPLE_BYTES, Access::Random);
    let mut bytes = Vec::new();
    for run in read.await.ok()?.runs {
        for batch in run.batches() {
            bytes.extend_from_slice(&run.as_bytes()[batch]);
        }
    }
    Some(bytes)
}
