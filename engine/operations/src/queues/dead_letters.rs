//! Writes dead letters (KIP-1191), at least once.
//!
//! A record stays in the Archiving state until its letter is committed, however long that takes.
//! The rest of the partition is delivered meanwhile, and a new leader resumes the work.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use millrace_controller::random_topic_id;
use millrace_model::{ErrorCode, LogId, Offset, PartitionId, ShardCount, ShardId, TopicSettings};
use millrace_queues::DeadRange;
use millrace_replication::Refusal;
use millrace_replication::cluster::ClusterRequest;
use millrace_shard::budget::MemoryBudget;
use millrace_shard::clock;
use millrace_shard::metrics::Counter;
use millrace_shard::partition::ValidationLevel;
use millrace_shard::peers::unexpected_response;
use millrace_shard::shard::{Shard, default_replication, partition_count};
use millrace_wire::{MAX_MESSAGE_LEN, Request, Response};

use super::batches::Batch;
use super::letter::{Letters, Omission, Origin};
use super::queue::Group;
use super::{BatchLimit, Queue, Queues, Retry, within};
use crate::log_io::{append, read_frame};

/// Maximum letters in a batch.
const MAX_LETTERS: usize = 512;

/// Maximum size of a batch of letters, which must fit in a message between brokers.
const MAX_BATCH_LEN: usize = MAX_MESSAGE_LEN - 1024;

/// Maximum batches of letters that a shard builds or sends at a time.
const MAX_WRITERS: usize = 16;

/// How long an attempt waits for its batch to be committed.
const TIMEOUT: Duration = Duration::from_secs(10);

const ENABLE: &str = "errors.deadletterqueue.group.enable";

/// Admits [`MAX_WRITERS`] attempts at a time.
pub(super) struct Writers(MemoryBudget);

impl Default for Writers {
    fn default() -> Self {
        Self(MemoryBudget::new(MAX_WRITERS, usize::MAX))
    }
}

/// Writes a group's letters until none is pending.
pub(super) async fn write_all(shard: &Rc<Shard>, queue: &Queue, group: &Group) {
    let mut retry = Retry::default();
    while let Some(pending) = queue.apply(shard, group, |it, _| {
        it.archiving().take(MAX_LETTERS).collect::<Vec<_>>()
    }) && !pending.is_empty()
    {
        match write(shard, queue, group, &pending).await {
            Ok(end) => {
                queue.apply(shard, group, |state, _| {
                    for DeadRange { offsets, .. } in pending {
                        state.archived(offsets.start..offsets.end.min(end));
                    }
                });
                queue.follow_up(shard, group);
                retry = Retry::default();
                group.letter_failure.take();
            }
            Err(refusal) => {
                shard.metrics().count(Counter::ShareDeadLetterFailures);
                let since = group
                    .letter_failure
                    .get()
                    .map_or_else(clock::timestamp, |(since, _)| since);
                group.letter_failure.set(Some((since, refusal.code)));
                if retry.is_first() {
                    let partition = queue.partition().name();
                    millrace_log::warn!(partition, group = ?group.name, %refusal, "dead letters cannot be written and will be retried");
                }
                retry.pause().await;
            }
        }
    }
    group.letter_failure.take();
}

/// Writes one batch. Returns the offset below which `pending` is done.
async fn write(
    shard: &Rc<Shard>,
    queue: &Queue,
    group: &Group,
    pending: &[DeadRange],
) -> Result<Offset, Refusal> {
    // Otherwise a new leader could deliver a record that already has a letter.
    queue.log.committed(queue.log.barrier()).await?;
    let (settings, source) = (group.settings(shard), queue.partition().id());
    let Some(topic) = &settings.dead_letter_topic else {
        // Dead letters have been turned off.
        return Ok(Offset(u64::MAX));
    };
    if settings.dead_letter_auto_create && shard.metadata().cluster().topic_named(topic).is_none() {
        create(shard, topic).await?;
    }
    let target = target(shard, topic, source)?;
    let limit = check_enabled(shard, target).map(|it| BatchLimit {
        max_len: BatchLimit::max_len_of(shard, &it).min(MAX_BATCH_LEN),
        compression: it.compression_type,
    })?;
    let _turn = shard.service::<Queues>().letter_writers.0.acquire(1).await;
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
    within(TIMEOUT, send(shard, target, letters.build())).await?;
    shard.metrics().add(Counter::ShareDeadLetters, count.into());
    Ok(end)
}

async fn copy_records(
    shard: &Shard,
    queue: &Queue,
    mut letters: Letters,
) -> Result<Letters, Refusal> {
    let (partition, mut time_slice) = (queue.partition(), millrace_net::TimeSlice::default());
    let unreadable = |code| Refusal::new(code, "the original record cannot be read");
    while let Some(from) = letters.next_offset() {
        if from < partition.log_start() {
            letters.add_without_records(partition.log_start(), Some(Omission::Deleted));
            continue;
        }
        let found = read_frame(shard, partition, from).await;
        let batch = Batch::all(&found.map_err(unreadable)?).next();
        let batch = batch.ok_or_else(|| unreadable(ErrorCode::OffsetNotAvailable))?;
        let end = batch.offsets().end;
        letters = batch
            .decode(move |bytes| letters.with_copies(bytes, end))
            .await;
        time_slice.go_on().await;
    }
    Ok(letters)
}

async fn create(shard: &Shard, name: &str) -> Result<(), Refusal> {
    let id = random_topic_id();
    let request = ClusterRequest::CreateTopic {
        name: name.to_owned(),
        id: id.map_err(|error| Refusal::new(ErrorCode::UnknownServerError, error.to_string()))?,
        partitions: shard.config().num_partitions.get(),
        replication: default_replication(shard),
        overrides: vec![(ENABLE.to_owned(), "true".to_owned())],
        internal: false,
    };
    match shard.controller().request(request).await {
        Ok(_) => millrace_log::info!(topic = name, "dead-letter topic created"),
        Err(refusal) if refusal.code == ErrorCode::TopicAlreadyExists => {}
        Err(refusal) => return Err(refusal),
    }
    Ok(())
}

fn target(shard: &Shard, name: &str, source: LogId) -> Result<LogId, Refusal> {
    let problem = match shard.metadata().cluster().topic_named(name) {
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
    Err(Refusal::new(ErrorCode::InvalidConfig, message))
}

fn check_enabled(shard: &Shard, log: LogId) -> Result<Rc<TopicSettings>, Refusal> {
    let settings = shard.metadata().settings_for_producers(log)?;
    // Compaction would reject letters without a key and remove letters with the same key.
    if !settings.dead_letter_group_enable || settings.cleanup_policy.compacts() {
        let name = shard.metadata().name(log.topic);
        let message =
            format!("the dead-letter topic `{name}` needs {ENABLE}=true and cleanup.policy=delete");
        return Err(Refusal::new(ErrorCode::InvalidConfig, message));
    }
    Ok(settings)
}

async fn send(shard: &Rc<Shard>, log: LogId, batch: Vec<u8>) -> Result<(), Refusal> {
    let leader = shard.metadata().partition(log)?.leader;
    let Some((leader, peers)) = leader.filter(|it| *it != shard.broker()).zip(shard.peers()) else {
        return append_dead_letters(shard, log, batch).await;
    };
    let shards = shard
        .metadata()
        .cluster()
        .broker(leader)
        .map(|it| it.shards);
    let owner = shards
        .and_then(ShardCount::new)
        .map_or(ShardId(0), |it| log.shard(it));
    match peers
        .call(leader, owner, &Request::DeadLetters(Box::new((log, batch))))
        .await?
    {
        Response::Done => Ok(()),
        _ => Err(unexpected_response(
            leader,
            "unexpected response to dead letters",
        )),
    }
}

/// Appends a batch of letters to a partition that this broker leads, and waits for its commit.
///
/// # Errors
/// The topic does not accept dead letters or this batch, or the partition is unavailable.
pub async fn append_dead_letters(
    shard: &Rc<Shard>,
    log: LogId,
    batch: Vec<u8>,
) -> Result<(), Refusal> {
    check_enabled(shard, log)?;
    let work = async move |shard: Rc<Shard>| {
        let log = shard.metadata().log_for_producers(log);
        let (partition, mut batch) = (shard.partition(log).await?, Bytes::from(batch));
        let checked = partition.check_records(&mut batch, ValidationLevel::Header, shard.budget());
        let growth = checked.await.map_err(|refused| refused.refusal)?;
        within(TIMEOUT, append(&partition, &batch, growth))
            .await
            .map(drop)
    };
    shard.on(shard.owner(log), work).await?
}
