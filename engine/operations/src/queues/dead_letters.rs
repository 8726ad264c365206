//! Writes dead letters (KIP-1191), one for each dead record.
//!
//! A record stays in the Archiving state until its letter is committed, however long that takes.
//! The rest of the partition is delivered meanwhile, and a new leader resumes the work.
//!
//! **Invariant:** a batch is sent only after the records of the previous one are committed as
//! finished. Only the last batch can therefore hold letters that are still pending, and
//! [`super::letter_log`] returns it to a writer that has missed its outcome.

use std::rc::Rc;
use std::time::Duration;

use millrace_controller::random_topic_id;
use millrace_model::{
    ErrorCode, LogId, Offset, PartitionId, ProducerId, Sequence, ShardCount, ShardId,
};
use millrace_queues::DeadRange;
use millrace_replication::Rejection;
use millrace_replication::cluster::ClusterRequest;
use millrace_shard::budget::MemoryBudget;
use millrace_shard::clock;
use millrace_shard::metrics::Counter;
use millrace_shard::peers::unexpected_response;
use millrace_shard::planted::{Planted, is_planted};
use millrace_shard::shard::{Shard, default_replication, partition_count};
use millrace_wire::{LastLetters, LetterBatch, MAX_MESSAGE_LEN, Request, Response};

use super::batches::Batch;
use super::letter::{Letters, Omission, Origin};
use super::letter_log::{ENABLE, append_letters, check_enabled};
use super::queue::Group;
use super::{Backoff, BatchLimit, Queue, Queues, with_timeout};
use crate::log_io::read_frame;

/// Maximum letters in a batch.
const MAX_LETTERS: usize = 512;

/// Maximum size of a batch of letters, which must fit in a message between brokers.
const MAX_BATCH_LEN: usize = MAX_MESSAGE_LEN - 1024;

/// Maximum batches of letters that a shard builds or sends at a time.
const MAX_WRITERS: usize = 16;

/// How long an attempt waits for its batch to be committed.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// Admits [`MAX_WRITERS`] attempts at a time.
pub(super) struct Writers(MemoryBudget);

impl Default for Writers {
    fn default() -> Self {
        Self(MemoryBudget::new(MAX_WRITERS, usize::MAX))
    }
}

/// Writes a group's letters until none is pending.
pub(super) async fn write_all(shard: &Rc<Shard>, queue: &Queue, group: &Group) {
    let mut retry = Backoff::default();
    while let Some(pending) = queue.apply(shard, group, |it, _| {
        it.archiving().take(MAX_LETTERS).collect::<Vec<_>>()
    }) && !pending.is_empty()
    {
        match write(shard, queue, group, &pending).await {
            Ok(()) => {
                queue.finish_update(shard, group);
                retry = Backoff::default();
                group.letter_failure.take();
            }
            Err(rejection) => {
                shard.metrics().count(Counter::ShareDeadLetterFailures);
                let since = group
                    .letter_failure
                    .get()
                    .map_or_else(clock::timestamp, |(since, _)| since);
                group.letter_failure.set(Some((since, rejection.code)));
                if retry.is_first() {
                    let partition = queue.partition().name();
                    millrace_log::warn!(partition, group = ?group.name, refusal = %rejection, "dead letters cannot be written and will be retried");
                }
                retry.pause().await;
            }
        }
    }
    group.letter_failure.take();
}

/// Writes one batch, and finishes the records that have a letter.
async fn write(
    shard: &Rc<Shard>,
    queue: &Queue,
    group: &Group,
    pending: &[DeadRange],
) -> Result<(), Rejection> {
    let finish_below = |end: Offset| {
        queue.apply(shard, group, |state, _| {
            for DeadRange { offsets, .. } in pending {
                state.mark_archived(offsets.start..offsets.end.min(end));
            }
        });
    };
    // Otherwise a new leader could deliver a record that already has a letter.
    queue.log.committed(queue.log.barrier()).await?;
    let (settings, source) = (group.settings(shard), queue.partition().id());
    let Some(topic) = &settings.dead_letter_topic else {
        // Dead letters have been turned off.
        finish_below(Offset(u64::MAX));
        return Ok(());
    };
    if settings.dead_letter_auto_create && shard.metadata().cluster().topic_by_name(topic).is_none()
    {
        create(shard, topic).await?;
    }
    let target = target(shard, topic, source)?;
    let limit = check_enabled(shard, target).map(|it| BatchLimit {
        max_len: BatchLimit::max_len_of(shard, &it).min(MAX_BATCH_LEN),
        compression: it.compression_type,
    })?;
    let _permit = shard.service::<Queues>().letter_writers.0.acquire(1).await;
    let origin = Origin {
        topic: shard.metadata().name(source.topic),
        partition: source.partition,
        group: group.name.clone(),
    };
    let mut letters = Letters::new(origin, pending, MAX_LETTERS, limit, clock::timestamp());
    match settings.dead_letter_copy_record {
        true => letters = copy_records(shard, queue, letters).await?,
        false => letters.add_without_records(Offset(u64::MAX), None),
    }
    let (count, end) = (letters.count(), letters.end());
    let sequence = group.letter_sequence.get();
    let letters = LetterBatch {
        log: target,
        producer: producer_id(source, group),
        sequence: sequence.0,
        batch: letters.build(),
    };
    match with_timeout(TIMEOUT, send(shard, letters)).await? {
        Some(last) => resume_after(shard, queue, group, last).await?,
        None => {
            group.letter_sequence.set(sequence.plus(count));
            shard.metrics().add(Counter::ShareDeadLetters, count.into());
            finish_below(end);
        }
    }
    Ok(())
}

/// Finishes the pending records of the last batch, and continues its sequence.
async fn resume_after(
    shard: &Shard,
    queue: &Queue,
    group: &Group,
    mut last: LastLetters,
) -> Result<(), Rejection> {
    if is_planted(Planted::DuplicateDeadLetters) || is_outdated(shard, queue, &last).await? {
        last.offsets.clear();
    }
    group.letter_sequence.set(Sequence(last.next_sequence));
    queue.apply(shard, group, |state, _| {
        let offsets = last.offsets.into_iter();
        let finished = offsets.map(|it| state.mark_archived(it..it.plus(1))).sum();
        shard.metrics().add(Counter::ShareDeadLetters, finished);
        // A replaced leader must not use the sequence of its successor. It cannot commit this write.
        state.rewrite_archiving();
    });
    Ok(())
}

/// Returns whether the offsets of a batch may belong to other records since the log was truncated.
async fn is_outdated(shard: &Shard, queue: &Queue, last: &LastLetters) -> Result<bool, Rejection> {
    let partition = queue.partition();
    let Some(&offset) = last.offsets.last() else {
        return Ok(false);
    };
    if offset < partition.log_start() || partition.reads_remotely(offset) {
        return Ok(false);
    }
    if offset >= partition.log_end() {
        return Ok(true);
    }
    let runs = read_frame(shard, partition, offset).await;
    let batch = Batch::all(&runs.map_err(unreadable)?).next();
    let appended = batch.and_then(|it| it.append_time(partition.id()));
    Ok(appended.is_none_or(|it| it > last.timestamp))
}

fn unreadable(code: ErrorCode) -> Rejection {
    Rejection::new(code, "the original record cannot be read")
}

async fn copy_records(
    shard: &Shard,
    queue: &Queue,
    mut letters: Letters,
) -> Result<Letters, Rejection> {
    let (partition, mut time_slice) = (queue.partition(), millrace_net::TimeSlice::default());
    while let Some(from) = letters.next_offset() {
        if from < partition.log_start() {
            letters.add_without_records(partition.log_start(), Some(Omission::Deleted));
            continue;
        }
        let read_result = read_frame(shard, partition, from).await;
        let batch = Batch::all(&read_result.map_err(unreadable)?).next();
        let batch = batch.ok_or_else(|| unreadable(ErrorCode::OffsetNotAvailable))?;
        let end = batch.offsets().end;
        letters = batch
            .decode(move |bytes| letters.with_copies(bytes, end))
            .await;
        time_slice.proceed().await;
    }
    Ok(letters)
}

async fn create(shard: &Shard, name: &str) -> Result<(), Rejection> {
    let id = random_topic_id();
    let request = ClusterRequest::CreateTopic {
        name: name.to_owned(),
        id: id.map_err(|error| Rejection::new(ErrorCode::UnknownServerError, error.to_string()))?,
        partitions: shard.config().num_partitions.get(),
        replication: default_replication(shard),
        overrides: vec![(ENABLE.to_owned(), "true".to_owned())],
        internal: false,
    };
    match shard.controller().request(request).await {
        Ok(_) => millrace_log::info!(topic = name, "dead-letter topic created"),
        Err(rejection) if rejection.code == ErrorCode::TopicAlreadyExists => {}
        Err(rejection) => return Err(rejection),
    }
    Ok(())
}

fn target(shard: &Shard, name: &str, source: LogId) -> Result<LogId, Rejection> {
    let problem = match shard.metadata().cluster().topic_by_name(name) {
        Some(topic) if topic.id != source.topic => {
            let partition = PartitionId(source.partition.0 % partition_count(topic));
            return Ok(LogId {
                topic: topic.id,
                partition,
            });
        }
        Some(_) => "is consumed by its own group",
        None => "does not exist",
    };
    let message = format!("the dead-letter topic `{name}` {problem}");
    Err(Rejection::new(ErrorCode::InvalidConfig, message))
}

/// Returns the last batch instead of appending if the sequence is not the next one.
async fn send(shard: &Rc<Shard>, letters: LetterBatch) -> Result<Option<LastLetters>, Rejection> {
    let log = letters.log;
    let leader = shard.metadata().partition(log)?.leader;
    let Some((leader, peers)) = leader.filter(|it| *it != shard.broker()).zip(shard.peers()) else {
        return append_letters(shard, letters).await;
    };
    let shards = shard
        .metadata()
        .cluster()
        .broker(leader)
        .map(|it| it.shards);
    let owner = shards
        .and_then(ShardCount::new)
        .map_or(ShardId(0), |it| log.shard(it));
    let request = Request::AppendLetters(Box::new(letters));
    let response = match (peers.call(leader, owner, &request).await, request) {
        // The leader runs an earlier release.
        (Err(rejection), Request::AppendLetters(letters))
            if rejection.code == ErrorCode::InvalidRequest =>
        {
            let request = Request::DeadLetters(Box::new((log, letters.batch)));
            peers.call(leader, owner, &request).await
        }
        (response, _) => response,
    };
    match response? {
        Response::Done => Ok(None),
        Response::LastLetters(last) => Ok(Some(*last)),
        _ => Err(unexpected_response(
            leader,
            "unexpected response to dead letters",
        )),
    }
}

/// Returns the producer ID that every leader of a share-partition uses until the group is reset.
/// It is an FNV-1a hash, placed above the IDs that the controller allocates.
fn producer_id(source: LogId, group: &Group) -> ProducerId {
    let fields: [&[u8]; 4] = [
        &source.topic.0,
        &source.partition.0.to_be_bytes(),
        &group.epoch.0.to_be_bytes(),
        group.name.as_bytes(),
    ];
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in fields.into_iter().flatten() {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    }
    ProducerId(((hash >> 2) | (1 << 62)).cast_signed())
}
