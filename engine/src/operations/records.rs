//! What stands where in a partition, and the deletion of its first records.
//!
//! Any shard can be asked about any partitions that this broker leads; those that own them answer.

use std::rc::Rc;

use millrace_model::{
    ErrorCode, LeaderEpoch, LogId, Offset, ProducerId, ShardId, Timestamp, TopicSettings,
};
use millrace_replication::Refusal;
use millrace_replication::cluster::{Operation, ResourceType};
use millrace_security::rules::Resource;
use millrace_storage::ReadError;
use serde::{Deserialize, Serialize};

use super::owners::{ask_owner, ask_owners_unless};
use super::readers::Isolation;
use super::{Caller, as_text, names};
use crate::partition::{Partition, end_unknown};
use crate::planted::{Planted, is_planted};
use crate::shard::{Shard, longest_batch};

/// Bytes read at a time where the largest timestamp is looked for.
const SEARCH_READ_LEN: usize = 256 << 10;

/// Partitions, each with a question; or why there is none, which is the answer then.
pub(crate) type Questions<Q> = Vec<Result<(LogId, Q), Refusal>>;

/// Which offset is looked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Position {
    /// Where the log starts.
    Earliest,
    /// Behind the last record that is committed.
    Latest,
    /// This one.
    At(#[serde(with = "as_text")] Offset),
    /// That of the first record whose timestamp is this or later.
    Since(#[serde(with = "as_text")] Timestamp),
    /// That of the first record with the largest timestamp.
    LargestTimestamp,
}

/// An offset that was looked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FoundOffset {
    pub(crate) offset: Offset,
    /// That of its record, if it was found by timestamp; else [`Timestamp::NONE`].
    pub(crate) timestamp: Timestamp,
    /// The epoch of its record; behind the last one that of the leader, who will append there.
    pub(crate) leader_epoch: LeaderEpoch,
}

/// Finds offsets, for a caller that believes in the leader epoch beside each, if in any. `None` where no record is what is
/// looked for.
///
/// # Errors
/// Of each partition: this broker does not lead it, another epoch is current, or its new leader does not know yet what is committed.
pub(crate) async fn find_offsets(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    isolation: Isolation,
    questions: Questions<(Position, Option<LeaderEpoch>)>,
) -> Vec<Result<Option<FoundOffset>, Refusal>> {
    let questions = allowed(shard, caller, Operation::Describe, questions);
    let find = move |shard: Rc<Shard>, log, (position, epoch)| async move {
        let partition = led(&shard, log, epoch).await?;
        let found = locate(&partition, position, isolation).await?;
        Ok(found.map(|(offset, timestamp)| FoundOffset {
            offset,
            timestamp,
            leader_epoch: epoch_at(&partition, offset),
        }))
    };
    ask_owners_unless(shard, questions, find).await
}

/// Finds, for each partition, the last epoch with records that is not above the one asked for, and where its records end. For a caller
/// that believes in the second epoch, if in any. `None` where the epoch asked for is yet to come.
///
/// # Errors
/// As [`find_offsets`].
pub(crate) async fn find_ends_of_epochs(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    questions: Questions<(LeaderEpoch, Option<LeaderEpoch>)>,
) -> Vec<Result<Option<(LeaderEpoch, Offset)>, Refusal>> {
    let questions = match caller.can(Operation::ClusterAction, Resource::CLUSTER) {
        true => questions,
        false => allowed(shard, caller, Operation::Describe, questions),
    };
    let find = |shard: Rc<Shard>, log, (asked, epoch): (LeaderEpoch, _)| async move {
        let partition = led(&shard, log, epoch).await?;
        let current = partition.leader_epoch();
        Ok(match asked.cmp(&current) {
            std::cmp::Ordering::Greater => None,
            // It is this broker's, whether it has written yet or not.
            std::cmp::Ordering::Equal => Some((current, partition.log().accepted_end())),
            std::cmp::Ordering::Less => Some(partition.log().end_offset_for_epoch(asked)),
        })
    };
    ask_owners_unless(shard, questions, find).await
}

/// Deletes the records of partitions before an offset, or all that are committed. Returns where each log starts then.
///
/// # Errors
/// Of each partition: it is the broker's own, this broker does not lead it, the offset is not committed, or the topic is only compacted.
pub(crate) async fn delete_before(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    questions: Questions<Option<Offset>>,
) -> Vec<Result<FoundOffset, Refusal>> {
    let questions = allowed(shard, caller, Operation::Delete, questions);
    let questions = questions.into_iter().map(|question| {
        let (log, before) = question?;
        shard.metadata().refuse_internal(log)?;
        Ok((log, before))
    });
    let delete = |shard: Rc<Shard>, log, before| async move {
        let partition = shard.partition(log).await?;
        let log_start = partition.delete_before(before).await?;
        Ok(FoundOffset {
            offset: log_start,
            timestamp: Timestamp::NONE,
            leader_epoch: epoch_at(&partition, log_start),
        })
    };
    ask_owners_unless(shard, questions.collect(), delete).await
}

/// The questions, refused where the caller may not ask them.
pub(super) fn allowed<Q>(
    shard: &Shard,
    caller: &Caller<'_>,
    operation: Operation,
    questions: Questions<Q>,
) -> Questions<Q> {
    let question = |question: Result<(LogId, Q), Refusal>| {
        let (log, question) = question?;
        names::may_use(shard, caller, operation, log.topic)?;
        Ok((log, question))
    };
    questions.into_iter().map(question).collect()
}

/// What a partition takes of its producers.
pub(crate) struct Takes {
    pub(crate) settings: Rc<TopicSettings>,
    /// Bytes of the longest batch.
    pub(crate) longest_batch: usize,
}

/// Admits a producer to a partition, on whichever shard.
///
/// # Errors
/// The caller may not write to it, there is no such partition, or only the broker writes to it.
pub(crate) fn admit_producer(
    shard: &Shard,
    caller: &Caller<'_>,
    log: LogId,
) -> Result<Takes, Refusal> {
    names::may_use(shard, caller, Operation::Write, log.topic)?;
    let settings = shard.metadata().settings_for_producers(log)?;
    Ok(Takes {
        longest_batch: longest_batch(shard, &settings),
        settings,
    })
}

/// Refuses a batch of `len` bytes that is longer than its partition takes ([`Takes::longest_batch`]).
///
/// # Errors
/// It is.
pub(crate) fn check_batch_len(len: usize, longest: usize) -> Result<(), Refusal> {
    if len <= longest {
        return Ok(());
    }
    let message = format!("the batch has {len} bytes, max.message.bytes allows {longest}");
    Err(Refusal::new(ErrorCode::MessageTooLarge, message))
}

/// An identity for an idempotent producer, which nobody had before.
///
/// # Errors
/// The caller may write to no topic, or the cluster cannot give out any now.
pub(crate) async fn new_producer(
    shard: &Shard,
    caller: &Caller<'_>,
) -> Result<ProducerId, Refusal> {
    // Whoever may write to a topic may do so idempotently (KIP-679).
    if !caller.can_with_any(Operation::Write, ResourceType::Topic) {
        caller.may(Operation::IdempotentWrite, Resource::CLUSTER)?;
    }
    shard.producer_id().await
}

/// How the log of a partition stands.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartitionStatus {
    /// The shard that owns it.
    pub(crate) shard: ShardId,
    pub(crate) log_start: Offset,
    pub(crate) high_watermark: Offset,
    pub(crate) log_end: Offset,
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) segments: usize,
    /// On the disk.
    pub(crate) bytes: u64,
}

/// Tells how the log of a partition stands.
///
/// # Errors
/// This broker does not lead it.
pub(crate) async fn describe(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    log: LogId,
) -> Result<PartitionStatus, Refusal> {
    names::may_use(shard, caller, Operation::Describe, log.topic)?;
    let describe = move |shard: Rc<Shard>| async move {
        let partition = shard.partition(log).await?;
        let (log, stats) = (partition.log(), partition.log().stats());
        Ok(PartitionStatus {
            shard: shard.id(),
            log_start: log.log_start(),
            high_watermark: partition.high_watermark(),
            log_end: log.accepted_end(),
            leader_epoch: partition.leader_epoch(),
            segments: stats.segments,
            bytes: stats.disk_bytes,
        })
    };
    ask_owner(shard, log, describe).await
}

/// A partition of this shard, for a caller that believes in this leader epoch.
async fn led(
    shard: &Rc<Shard>,
    log: LogId,
    epoch: Option<LeaderEpoch>,
) -> Result<Rc<Partition>, Refusal> {
    let partition = shard.partition(log).await?;
    // The image may name this broker before its log is ready to be led.
    if !is_planted(Planted::EndOfFollowerTold) {
        partition.check_leads()?;
    }
    check_epoch(&partition, epoch)
        .map_err(|code| Refusal::new(code, "another leader epoch is current"))?;
    Ok(partition)
}

/// The code for a caller that believes in another leader epoch than the partition's.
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

/// The epoch of the record at an offset.
fn epoch_at(partition: &Partition, offset: Offset) -> LeaderEpoch {
    let log = partition.log();
    let epochs = log.leader_epochs();
    let begun = epochs.starts().iter();
    let last = begun.take_while(|begun| begun.start <= offset).last();
    match last.filter(|_| offset < log.accepted_end()) {
        Some(found) => found.epoch,
        None => partition.leader_epoch(),
    }
}

/// Offset and timestamp of what a position stands for, in a partition of this shard that is led here.
pub(crate) async fn locate(
    partition: &Partition,
    position: Position,
    isolation: Isolation,
) -> Result<Option<(Offset, Timestamp)>, Refusal> {
    let log = partition.log();
    let refuse = |error: ReadError| Refusal::new(error.code(), error.to_string());
    match position {
        Position::Earliest => Ok(Some((log.log_start(), Timestamp::NONE))),
        Position::Latest => {
            let end = partition.visible_end().ok_or_else(end_unknown)?;
            let end = match isolation {
                Isolation::Uncommitted => end,
                Isolation::Committed => log.last_stable_offset(end),
            };
            Ok(Some((end, Timestamp::NONE)))
        }
        Position::At(offset) => Ok(Some((offset, Timestamp::NONE))),
        Position::Since(timestamp) => {
            let found = log.find_timestamp(timestamp).await;
            visible(partition, found.map_err(refuse)?, isolation)
        }
        Position::LargestTimestamp => find_largest_timestamp(partition, isolation).await,
    }
}

/// What was found, if the caller may read it. While a new leader does not know that, nobody is told that there is nothing: a consumer would
/// begin behind the records it wants.
fn visible(
    partition: &Partition,
    found: Option<(Offset, Timestamp)>,
    isolation: Isolation,
) -> Result<Option<(Offset, Timestamp)>, Refusal> {
    let end = match isolation {
        Isolation::Uncommitted => partition.high_watermark(),
        Isolation::Committed => partition.stable_end(),
    };
    match found.filter(|(offset, _)| *offset < end) {
        Some(found) => Ok(Some(found)),
        None => match partition.visible_end() {
            Some(_) => Ok(None),
            None => Err(end_unknown()),
        },
    }
}

/// The first record with the largest timestamp.
async fn find_largest_timestamp(
    partition: &Partition,
    isolation: Isolation,
) -> Result<Option<(Offset, Timestamp)>, Refusal> {
    let refuse = |error: ReadError| Refusal::new(error.code(), error.to_string());
    let log = partition.log();
    let largest = log.max_timestamp();
    let found = log.find_timestamp(largest).await.map_err(refuse)?;
    let found = visible(partition, found, isolation)?;
    if largest == Timestamp::NONE || found.is_some() {
        return Ok(found);
    }
    // The log knows a larger one than its readers do: of a record that is on its way to the device,
    // or was deleted from the middle of a segment.
    let (mut from, end) = (log.log_start(), isolation.end(partition));
    let mut largest = Timestamp::NONE;
    while from < end {
        let runs = log.read(from, SEARCH_READ_LEN, end).await.map_err(refuse)?;
        let Some(last) = runs.last() else { break };
        from = last.next;
        largest = runs
            .iter()
            .map(|run| run.max_timestamp())
            .fold(largest, Timestamp::max);
    }
    let found = log.find_timestamp(largest).await.map_err(refuse)?;
    visible(partition, found, isolation)
}
