//! Replays and writes the companion log that holds a partition's share state.
//!
//! A failed write is repeated until it succeeds or the leadership ends. Meanwhile nothing is
//! acquired or acknowledged, because it could not be confirmed.

use std::cell::{Ref, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use millrace_model::{
    BatchBuilder, BatchSpec, Companion, Decompressor, ErrorCode, LeaderEpoch, LogId, Offset,
    RecordBatch, TopicId,
};
use millrace_net::TimeSlice;
use millrace_queues::{LogView, ShareState, WriteId, WriteLimits};
use millrace_replication::Rejection;
use millrace_shard::clock;
use millrace_shard::metrics::Counter;
use millrace_shard::notice::Notify;
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;
use millrace_storage::IoClass;

use super::{Backoff, Queue, not_leader};
use crate::log_io::{advance_log_start, append, refresh_offsets, wait_until_committed};

/// Bytes read at a time, and the size at which a batch is closed.
const CHUNK_LEN: usize = 256 << 10;

/// The share state of a partition, and the log that stores it.
pub(super) struct ShareLog {
    companion: Rc<Partition>,
    epoch: LeaderEpoch,
    state: RefCell<ShareState>,
    /// The error of the write in flight, while it is being repeated.
    failure: RefCell<Option<Rejection>>,
    write_needed: Notify,
    write_ended: Notify,
}

/// Returns whether a topic's partitions have share logs.
pub(super) fn exists(shard: &Shard, topic: TopicId) -> bool {
    let cluster = shard.metadata().cluster();
    cluster
        .topic(topic)
        .is_some_and(|it| it.has_companion(Companion::ShareState))
}

/// Loads the share state of a partition that this broker leads in `epoch`.
pub(super) async fn load(
    shard: Rc<Shard>,
    id: LogId,
    epoch: LeaderEpoch,
) -> Result<Rc<Queue>, Rejection> {
    let partition = shard.partition(id).await?;
    let companion = shard.partition(id.companion(Companion::ShareState)).await?;
    partition.leadership().await;
    companion.leadership().await;
    refresh_offsets(&partition).await?;
    wait_until_committed(&companion).await?;
    let mut state = replay(&companion).await?;
    if partition.leading_epoch() != Some(epoch) || companion.leading_epoch() != Some(epoch) {
        return Err(not_leader());
    }
    if partition.is_damaged() {
        // The log end offset is unknown until the log is repaired.
        return Err(unreadable(&partition, "it is damaged"));
    }
    let truncated = state.become_leader(&LogView {
        epochs: &partition.log().leader_epochs(),
        leader_epoch: epoch,
        // A read-only partition has no epochs to compare, and never loses records.
        start: if partition.is_read_only() {
            partition.log_end()
        } else {
            partition.log_start()
        },
        end: partition.log_end(),
    });
    if let Some(Offset(offset)) = truncated {
        millrace_log::warn!(
            partition = partition.name(),
            offset,
            "the log has lost records; share groups resume at this offset"
        );
    }
    let log = ShareLog {
        companion,
        epoch,
        state: RefCell::new(state),
        failure: RefCell::default(),
        write_needed: Notify::default(),
        write_ended: Notify::default(),
    };
    Ok(Queue::new(partition, epoch, log))
}

async fn replay(companion: &Partition) -> Result<ShareState, Rejection> {
    if companion.is_damaged() {
        return Err(unreadable(companion, "it is damaged"));
    }
    let (log, mut state) = (companion.log(), ShareState::new(write_limits()));
    let (mut next, end) = (log.log_start(), log.accepted_end());
    let (mut scratch, mut time_slice) = (Decompressor::new(), TimeSlice::default());
    while next < end {
        let read = IoClass::Urgent.for_reads(log.read(next, CHUNK_LEN, end));
        let runs = read.await.map_err(|error| {
            companion.read_failed(&error);
            unreadable(companion, error)
        })?;
        next = runs.last().ok_or_else(not_leader)?.next;
        for run in &runs {
            for at in run.batches() {
                let replayed = replay_batch(&run.as_bytes()[at], &mut state, &mut scratch);
                replayed.map_err(|error| unreadable(companion, error))?;
                time_slice.proceed().await;
            }
        }
    }
    Ok(state)
}

fn replay_batch(
    batch: &[u8],
    state: &mut ShareState,
    scratch: &mut Decompressor,
) -> Result<(), Box<dyn std::error::Error>> {
    for record in RecordBatch::check(batch)?.records(scratch, batch.len())? {
        state.replay(record?.value.unwrap_or_default())?;
    }
    Ok(())
}

fn unreadable(partition: &Partition, reason: impl std::fmt::Display) -> Rejection {
    let message = format!("the log {} cannot be read: {reason}", partition.name());
    Rejection::new(ErrorCode::KafkaStorageError, message)
}

fn write_limits() -> WriteLimits {
    // Simulated runs are short, but must exercise checkpoints too.
    #[cfg(feature = "simulated")]
    if millrace_runtime::simulated::is_in_simulation() {
        return WriteLimits {
            ranges: 4,
            log_bytes: 1 << 10,
        };
    }
    WriteLimits::default()
}

impl ShareLog {
    /// Changes the state, and schedules a write if necessary.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut ShareState) -> T) -> T {
        let mut state = self.state.borrow_mut();
        let result = change(&mut state);
        if state.needs_write() {
            self.write_needed.notify();
        }
        result
    }

    /// Waits until a write is committed.
    pub(super) async fn committed(&self, write: WriteId) -> Result<(), Rejection> {
        while !self.state().is_committed(write) {
            self.check_writable()?;
            self.write_ended.notified().await;
        }
        Ok(())
    }

    /// Fails everything that waits for a write.
    pub(super) fn fail(&self, reason: Rejection) {
        self.failure.replace(Some(reason));
        self.write_ended.notify();
    }

    /// Writes changes until the leadership ends.
    pub(super) async fn write_all(&self, shard: &Shard) {
        loop {
            let write = self
                .state
                .borrow_mut()
                .take_write(self.companion.log().accepted_end());
            let Some(write) = write else {
                self.write_needed.notified().await;
                continue;
            };
            let mut entries = write.entries.iter();
            while let Some(batch) = next_batch(&mut entries) {
                if !self.commit(shard, &batch).await {
                    return;
                }
            }
            self.state.borrow_mut().write_committed();
            self.write_ended.notify();
            if let Some(start) = write.log_start {
                shard.metrics().count(Counter::ShareCheckpoints);
                shard.spawn(advance_log_start(Rc::clone(&self.companion), start));
            }
        }
    }

    pub(super) fn state(&self) -> Ref<'_, ShareState> {
        self.state.borrow()
    }

    /// Returns the write that covers all changes so far.
    pub(super) fn barrier(&self) -> WriteId {
        self.state().barrier()
    }

    pub(super) fn companion(&self) -> &Partition {
        &self.companion
    }

    pub(super) fn check_writable(&self) -> Result<(), Rejection> {
        self.failure.borrow().clone().map_or(Ok(()), Err)
    }

    /// Appends a batch until it is committed. Returns `false` if the leadership ends first.
    async fn commit(&self, shard: &Shard, batch: &Bytes) -> bool {
        let mut retry = Backoff::default();
        while self.companion.leading_epoch() == Some(self.epoch) {
            let Err(rejection) = append(&self.companion, batch, None).await else {
                self.failure.take();
                return true;
            };
            if rejection.code != ErrorCode::NotLeaderOrFollower {
                shard.metrics().count(Counter::ShareWriteFailures);
                if retry.is_first() {
                    millrace_log::warn!(partition = self.companion.name(), refusal = %rejection, "share state cannot be written; delivery is paused");
                }
            }
            self.fail(rejection);
            retry.pause().await;
        }
        false
    }
}

fn next_batch<'a>(entries: &mut impl Iterator<Item = &'a Vec<u8>>) -> Option<Bytes> {
    let mut builder = BatchBuilder::new();
    while builder.len() < CHUNK_LEN
        && let Some(entry) = entries.next()
    {
        let appended = builder.append(None, Some(entry), [], clock::timestamp());
        appended.expect("an entry fits in a batch");
    }
    let batch = (!builder.is_empty()).then(|| builder.build(&BatchSpec::default()))?;
    Some(batch.expect("a batch with a record is valid").into())
}
