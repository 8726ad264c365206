//! Offset lookups and record deletion.
//!
//! These functions can be called on any shard for any partitions that this broker leads; the work
//! runs on the owning shards.

use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::FutureExt as _;
use futures_lite::future::or;
use millrace_macros::boxed;
use millrace_model::{
    ErrorCode, LeaderEpoch, LogId, Offset, ProducerId, ShardId, Timestamp, TopicSettings,
};
use millrace_replication::Rejection;
use millrace_replication::cluster::{Operation, ResourceType};
use millrace_runtime::Sleep;
use millrace_security::rules::Resource;
use millrace_services::ShardServices;
use millrace_services::TieredPartition;
use millrace_services::mirror::end_offset_for_client_epoch;
use millrace_services::remote::Access;
use millrace_shard::audit::ChangeKind;
use millrace_shard::partition::{Partition, high_watermark_unknown};
use millrace_shard::planted::{Planted, is_planted};
use millrace_shard::shard::{Shard, max_batch_len};
use millrace_storage::ReadError;
use serde::{Deserialize, Serialize};

use super::owners::{call_owner, call_owners_unless_failed};
use super::readers::Isolation;
use super::{Caller, as_text, names};
use crate::log_io::refresh_offsets;

/// Bytes read at a time while searching for the largest timestamp.
const SEARCH_READ_LEN: usize = 256 << 10;

/// Per-partition queries. An entry that is already an error becomes that partition's result.
pub type Queries<Q> = Vec<Result<(LogId, Q), Rejection>>;

/// The position to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Position {
    /// The log start offset.
    Earliest,
    /// The offset after the last committed record.
    Latest,
    /// The given offset.
    At(#[serde(with = "as_text")] Offset),
    /// The first record with this timestamp or a later one.
    Since(#[serde(with = "as_text")] Timestamp),
    /// The first record with the largest timestamp.
    LargestTimestamp,
    /// The first offset on the disk.
    EarliestLocal,
    /// The last offset in the object store.
    LatestTiered,
    /// The first offset that is not in the object store yet.
    EarliestPendingUpload,
}

/// The result of an offset lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundOffset {
    pub offset: Offset,
    /// The record's timestamp if it was found by timestamp; otherwise [`Timestamp::NONE`].
    pub timestamp: Timestamp,
    /// The record's leader epoch, or the current one at the end of the log.
    pub leader_epoch: LeaderEpoch,
}

/// Looks up offsets. Each query may carry the caller's current leader epoch. A result is `None` if
/// no record matches.
///
/// # Errors
/// Per partition: this broker is not the leader, the leader epoch does not match, or a new leader
/// does not know the high watermark yet.
#[boxed]
pub async fn find_offsets(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    isolation: Isolation,
    queries: Queries<(Position, Option<LeaderEpoch>)>,
) -> Vec<Result<Option<FoundOffset>, Rejection>> {
    find_offsets_within(shard, caller, isolation, queries, None).await
}

/// Like [`find_offsets`], with a `timeout` for the object store that overrides the broker's.
///
/// # Errors
/// Those of [`find_offsets`], or `REQUEST_TIMED_OUT`.
#[boxed]
pub async fn find_offsets_within(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    isolation: Isolation,
    queries: Queries<(Position, Option<LeaderEpoch>)>,
    timeout: Option<Duration>,
) -> Vec<Result<Option<FoundOffset>, Rejection>> {
    let deadline = millrace_runtime::now()
        + timeout.unwrap_or_else(|| shard.tiering().settings().list_offsets_timeout);
    let queries = authorize_queries(shard, caller, Operation::Describe, queries);
    let find = move |shard: Rc<Shard>, log, (position, epoch)| async move {
        let partition = leader_partition(&shard, log, epoch).await?;
        let found = within_deadline(
            &partition,
            deadline,
            locate_unless_stalled(&shard, &partition, position, isolation).boxed_local(),
        )
        .await?;
        Ok(found.map(|(offset, timestamp)| FoundOffset {
            offset,
            timestamp,
            leader_epoch: epoch_at(&partition, offset),
        }))
    };
    call_owners_unless_failed(shard, queries, find).await
}

/// Like [`locate`], but fails instead of waiting for a stalled disk, because the request may also
/// have partitions on healthy ones.
async fn locate_unless_stalled(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    position: Position,
    isolation: Isolation,
) -> Result<Option<(Offset, Timestamp)>, Rejection> {
    let owned = Rc::clone(partition);
    let lookup = async move { locate(&owned, position, isolation).await };
    if !matches!(position, Position::Since(_) | Position::LargestTimestamp) {
        return lookup.await;
    }
    let found = shard
        .directories()
        .unless_stalled(partition, lookup.boxed_local())
        .await;
    found.unwrap_or_else(|| Err(partition.directory().rejection("does not respond")))
}

/// Ends `work` at the deadline if the partition has remote records.
pub(super) async fn within_deadline<T>(
    partition: &Partition,
    deadline: Instant,
    work: impl Future<Output = Result<T, Rejection>>,
) -> Result<T, Rejection> {
    let timed_out = async {
        match partition.reads_remotely(partition.log_start()) {
            true => Sleep::until(deadline).await,
            false => std::future::pending().await,
        }
        let message = format!(
            "{}: remote storage did not respond in time",
            partition.name()
        );
        Err(Rejection::new(ErrorCode::RequestTimedOut, message))
    };
    or(work, timed_out).await
}

/// For each partition, finds the largest epoch with records that does not exceed the requested one,
/// and its end offset. The optional second epoch is the caller's current leader epoch. A result is
/// `None` if the requested epoch is in the future.
///
/// # Errors
/// The same as [`find_offsets`].
#[boxed]
pub async fn find_epoch_end_offsets(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    queries: Queries<(LeaderEpoch, Option<LeaderEpoch>)>,
) -> Vec<Result<Option<(LeaderEpoch, Offset)>, Rejection>> {
    let queries = match caller.can(Operation::ClusterAction, Resource::CLUSTER) {
        true => queries,
        false => authorize_queries(shard, caller, Operation::Describe, queries),
    };
    let find = |shard: Rc<Shard>, log, (requested, epoch): (LeaderEpoch, _)| async move {
        let partition = leader_partition(&shard, log, epoch).await?;
        let current = partition.leader_epoch();
        Ok(match requested.cmp(&current) {
            std::cmp::Ordering::Greater => None,
            // Uploaded records are never truncated, and this replica's head may lag behind the client's.
            _ if partition.is_read_only() => Some((requested, Offset(u64::MAX))),
            // The current epoch ends at the log end, even if it has no records yet.
            std::cmp::Ordering::Equal => Some((current, partition.log().accepted_end())),
            std::cmp::Ordering::Less => Some(end_offset_for_client_epoch(&partition, requested)),
        })
    };
    call_owners_unless_failed(shard, queries, find).await
}

/// Deletes the records before an offset, or all committed records. Returns the new log start
/// offsets.
///
/// # Errors
/// Per partition: the topic is internal or only compacted, this broker is not the leader, or the
/// offset is above the high watermark.
#[boxed]
pub async fn delete_before(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    queries: Queries<Option<Offset>>,
) -> Vec<Result<FoundOffset, Rejection>> {
    let queries = authorize_queries(shard, caller, Operation::Delete, queries);
    let queries = queries.into_iter().map(|query| {
        let (log, before) = query?;
        shard.metadata().check_writable(log)?;
        Ok((log, before))
    });
    let queries: Queries<_> = queries.collect();
    // A deletion that times out may still take effect, so the request is recorded.
    audit_deletions(shard, caller, &queries);
    let delete = |shard: Rc<Shard>, log, before| async move {
        let partition = shard.partition(log).await?;
        let log_start = partition.delete_before(before).await?;
        Ok(FoundOffset {
            offset: log_start,
            timestamp: Timestamp::NONE,
            leader_epoch: epoch_at(&partition, log_start),
        })
    };
    call_owners_unless_failed(shard, queries, delete).await
}

/// Records a DeleteRecords request as a routine change, because Kafka Streams sends one every 30
/// seconds.
fn audit_deletions(shard: &Shard, caller: &Caller<'_>, queries: &Queries<Option<Offset>>) {
    const PARTITIONS_PER_EVENT: usize = 16;
    let kind = ChangeKind {
        message: "record deletion requested",
        operation: Operation::Delete.name(),
        resource: "partition",
    };
    let accepted: Vec<_> = queries.iter().flatten().collect();
    let topics = accepted.chunk_by(|a, b| a.0.topic == b.0.topic);
    let events = topics.flat_map(|it| it.chunks(PARTITIONS_PER_EVENT));
    let descriptions = events.map(|deletions| {
        let topic = shard.metadata().name(deletions[0].0.topic);
        let parts = deletions.iter().map(|(log, before)| {
            let partition = log.partition;
            let end = before.map_or_else(|| "the high watermark".to_owned(), |it| it.to_string());
            format!("{topic}-{partition}: request for records before {end}")
        });
        Vec::from_iter(parts).join("; ")
    });
    caller
        .audit
        .record_routine_changes(&caller.origin(), kind, descriptions);
}

/// Replaces the queries that the caller is not authorized for with errors.
pub(super) fn authorize_queries<Q>(
    shard: &Shard,
    caller: &Caller<'_>,
    operation: Operation,
    queries: Queries<Q>,
) -> Queries<Q> {
    let query = |query: Result<(LogId, Q), Rejection>| {
        let (log, query) = query?;
        names::authorize_log(shard, caller, operation, log)?;
        Ok((log, query))
    };
    queries.into_iter().map(query).collect()
}

/// The settings and limits that apply to a partition's producers.
pub struct ProduceSettings {
    /// The log to append to, which is the waiting log on a topic with delayed delivery.
    pub log: LogId,
    pub settings: Rc<TopicSettings>,
    /// Maximum batch size in bytes.
    pub max_batch_len: usize,
}

/// Checks that the caller may produce to a partition. Works on any shard.
///
/// # Errors
/// The caller is not authorized, the partition does not exist, or the topic is internal.
pub fn admit_producer(
    shard: &Shard,
    caller: &Caller<'_>,
    log: LogId,
) -> Result<ProduceSettings, Rejection> {
    names::authorize_log(shard, caller, Operation::Write, log)?;
    let settings = shard.metadata().settings_for_producers(log)?;
    Ok(ProduceSettings {
        log: match settings.delays() {
            true => shard.metadata().log_for_producers(log),
            false => log,
        },
        max_batch_len: max_batch_len(shard, &settings),
        settings,
    })
}

/// Checks a batch of `len` bytes against the partition's limit ([`ProduceSettings::max_batch_len`]).
///
/// # Errors
/// `MESSAGE_TOO_LARGE` if the batch exceeds the limit.
pub fn check_batch_len(len: usize, max_len: usize) -> Result<(), Rejection> {
    if len <= max_len {
        return Ok(());
    }
    let message = format!("the batch has {len} bytes, max.message.bytes allows {max_len}");
    Err(Rejection::new(ErrorCode::MessageTooLarge, message))
}

/// Allocates a new, unique id for an idempotent producer.
///
/// # Errors
/// The caller may not write to any topic, or the cluster cannot allocate ids now.
#[boxed]
pub async fn new_producer(shard: &Shard, caller: &Caller<'_>) -> Result<ProducerId, Rejection> {
    // Write permission on any topic implies idempotent writes (KIP-679).
    if !caller.can_access_any(Operation::Write, ResourceType::Topic) {
        caller.authorize(Operation::IdempotentWrite, Resource::CLUSTER)?;
    }
    shard.producer_id().await
}

/// The state of a partition's log.
#[derive(Clone, Copy, Debug)]
pub struct PartitionStatus {
    /// The shard that owns it.
    pub shard: ShardId,
    pub log_start: Offset,
    pub high_watermark: Offset,
    pub log_end: Offset,
    pub leader_epoch: LeaderEpoch,
    pub segments: usize,
    /// Size on disk.
    pub bytes: u64,
}

/// Returns the state of a partition's log.
///
/// # Errors
/// This broker is not the leader.
#[boxed]
pub async fn describe(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    log: LogId,
) -> Result<PartitionStatus, Rejection> {
    names::authorize_log(shard, caller, Operation::Describe, log)?;
    let describe = move |shard: Rc<Shard>| async move {
        let partition = shard.partition(log).await?;
        refresh_offsets(&partition).await?;
        let stats = partition.log().stats();
        Ok(PartitionStatus {
            shard: shard.id(),
            log_start: partition.log_start(),
            high_watermark: partition.high_watermark(),
            log_end: partition.log_end(),
            leader_epoch: partition.leader_epoch(),
            segments: stats.segments,
            bytes: shard.disk_usage().open_disk_bytes(partition.id()),
        })
    };
    call_owner(shard, log, describe).await
}

/// Returns a partition of this shard after checking leadership and the caller's leader epoch.
async fn leader_partition(
    shard: &Rc<Shard>,
    log: LogId,
    epoch: Option<LeaderEpoch>,
) -> Result<Rc<Partition>, Rejection> {
    let partition = shard.partition(log).await?;
    // The metadata may name this broker as leader before its log is ready.
    if !is_planted(Planted::FollowerReportsEndOffset) {
        partition.check_leader()?;
    }
    check_epoch(&partition, epoch)
        .map_err(|code| Rejection::new(code, "the leader epoch is not the current one"))?;
    Ok(partition)
}

/// Checks the caller's leader epoch against the partition's.
pub(super) fn check_epoch(
    partition: &Partition,
    claimed: Option<LeaderEpoch>,
) -> Result<(), ErrorCode> {
    let current = partition.leader_epoch();
    match claimed {
        Some(claimed) if claimed < current => Err(ErrorCode::FencedLeaderEpoch),
        Some(claimed) if claimed > current => Err(ErrorCode::UnknownLeaderEpoch),
        _ => Ok(()),
    }
}

/// Returns the leader epoch of the record at an offset.
fn epoch_at(partition: &Partition, offset: Offset) -> LeaderEpoch {
    let log = partition.log();
    let epochs = log.leader_epochs();
    let starts = epochs.starts().iter();
    let last = starts.take_while(|starts| starts.start <= offset).last();
    match last.filter(|_| offset < log.accepted_end()) {
        Some(found) => found.epoch,
        None => partition.leader_epoch(),
    }
}

/// Resolves a position to an offset and timestamp, in a partition that this shard owns and leads.
#[boxed]
pub async fn locate(
    partition: &Partition,
    position: Position,
    isolation: Isolation,
) -> Result<Option<(Offset, Timestamp)>, Rejection> {
    let log = partition.log();
    let reject = |error: ReadError| Rejection::new(error.code(), error.to_string());
    refresh_offsets(partition).await?;
    let at = |offset| (offset, Timestamp::NONE);
    let start = partition.log_start();
    match position {
        Position::Earliest => Ok(Some(at(start))),
        Position::EarliestLocal => Ok(Some(at(partition.local_start()))),
        Position::LatestTiered => Ok(tiered_end(partition)
            .filter(|end| *end > start)
            .map(|end| at(Offset(end.0 - 1)))),
        Position::EarliestPendingUpload => Ok(tiered_end(partition).map(|end| at(end.max(start)))),
        Position::Latest => {
            let end = partition.visible_end().ok_or_else(high_watermark_unknown)?;
            let end = match isolation {
                Isolation::Uncommitted => end,
                Isolation::Committed => log.last_stable_offset(end),
            };
            Ok(Some((end, Timestamp::NONE)))
        }
        Position::At(offset) => Ok(Some((offset, Timestamp::NONE))),
        Position::Since(timestamp) => {
            let found = partition.find_timestamp(timestamp).await;
            visible(partition, found.map_err(reject)?, isolation)
        }
        Position::LargestTimestamp => find_largest_timestamp(partition, isolation).await,
    }
}

/// Returns the end of the uploaded records, or `None` if the partition is not tiered or has no
/// known head.
fn tiered_end(partition: &Partition) -> Option<Offset> {
    if partition.is_read_only() {
        return partition.visible_end();
    }
    let (log, tier) = (partition.log(), partition.log().tier());
    (log.settings().tiers() && tier.serial > 0).then_some(tier.end)
}

/// Returns the found record if it is visible at this isolation level. A new leader that does not
/// know the high watermark yet returns an error rather than "not found", which would make a
/// consumer skip the records it wants.
fn visible(
    partition: &Partition,
    found: Option<(Offset, Timestamp)>,
    isolation: Isolation,
) -> Result<Option<(Offset, Timestamp)>, Rejection> {
    let end = match isolation {
        Isolation::Uncommitted => partition.high_watermark(),
        Isolation::Committed => partition.stable_end(),
    };
    match found.filter(|(offset, _)| *offset < end) {
        Some(found) => Ok(Some(found)),
        None => match partition.visible_end() {
            Some(_) => Ok(None),
            None => Err(high_watermark_unknown()),
        },
    }
}

/// Finds the first record with the largest timestamp.
async fn find_largest_timestamp(
    partition: &Partition,
    isolation: Isolation,
) -> Result<Option<(Offset, Timestamp)>, Rejection> {
    let reject = |error: ReadError| Rejection::new(error.code(), error.to_string());
    let largest = partition.max_timestamp();
    let found = partition.find_timestamp(largest).await.map_err(reject)?;
    let found = visible(partition, found, isolation)?;
    if largest == Timestamp::NONE || found.is_some() {
        return Ok(found);
    }
    // The log's largest timestamp is not visible to readers: its record is not durable yet, or was
    // deleted from the middle of a segment. Scan the visible records instead.
    let (mut from, end) = (partition.local_start(), isolation.end(partition));
    let mut largest = Box::pin(partition.remote().largest_timestamp())
        .await
        .map_err(reject)?;
    while from < end {
        let runs = partition
            .read(from..end, SEARCH_READ_LEN, Access::Random)
            .await
            .map_err(reject)?
            .runs;
        let Some(last) = runs.last() else { break };
        from = last.next;
        largest = runs
            .iter()
            .map(|run| run.max_timestamp())
            .fold(largest, Timestamp::max);
    }
    // The first batch may owe its timestamp to a deleted record. A bisection then finds the rest.
    let (mut best, mut range, mut time) = (None, 0..=largest.0, largest.0);
    loop {
        let found = partition
            .find_timestamp(Timestamp(time))
            .await
            .map_err(reject)?;
        range = match visible(partition, found, isolation)? {
            Some(found) if found.1.0 >= *range.end() => return Ok(Some(found)),
            Some(found) => best.insert(found).1.0 + 1..=*range.end(),
            None => *range.start()..=time - 1,
        };
        if range.is_empty() {
            return Ok(best);
        }
        time = range.start().midpoint(*range.end());
    }
}
