//! Polls the head of a read-only partition in another cluster's store.
//!
//! The local log stays empty, and each replica polls for itself. A poll ends by waking the waiting
//! readers, which start the next one, so a partition without readers causes no requests.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Instant;

use millrace_macros::boxed;
use millrace_model::Offset;
use millrace_runtime::{elapsed, now, sleep};
use millrace_shard::partition::{Source, SourceOffsets};
use millrace_shard::tasks;
use millrace_storage::ReadError;
use millrace_tier::{Head, Priority, TierError, keys};

use super::demand::{ABANDON_TIMEOUT, Failure, Failures};
use super::{RemoteLog, RemoteReader, unavailable};

#[derive(Default)]
pub(super) struct SourcePoll {
    state: Cell<PollState>,
    /// The end of the last poll's request.
    polled_at: Cell<Option<Instant>>,
    failures: Failures,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum PollState {
    #[default]
    Idle,
    Requesting,
    Pausing,
}

impl SourcePoll {
    pub(super) fn current_failure(&self) -> Option<Failure> {
        self.failures
            .get()
            .filter(|_| self.state.get() != PollState::Idle)
    }
}

impl RemoteReader<'_> {
    /// Returns whether the offsets are known, which they are unless a read-only partition still
    /// waits for its first head.
    ///
    /// # Errors
    /// That head cannot be read.
    pub fn knows_offsets(self) -> Result<bool, ReadError> {
        match self.partition.source() {
            Some(source) if source.end().is_none() => self
                .existing_state()
                .map_or(Ok(()), |it| it.source_poll.failures.check())
                .map(|()| false),
            _ => Ok(true),
        }
    }

    /// Waits until the offsets of a read-only partition are at most one poll interval old. If the
    /// store fails, older ones are used.
    ///
    /// # Errors
    /// The first head cannot be read.
    #[boxed]
    pub async fn refresh_offsets(&self) -> Result<(), ReadError> {
        while self.partition.is_read_only() {
            self.poll_source();
            let is_awaited = self.existing_state().is_some_and(|it| {
                let poll = &it.source_poll;
                poll.state.get() == PollState::Requesting && poll.failures.get().is_none()
            });
            if !is_awaited && self.knows_offsets()? {
                break;
            }
            Box::pin(self.changed()).await?;
        }
        Ok(())
    }

    /// Starts a poll if the partition is read-only and one is due.
    #[inline]
    pub fn poll_source(self) {
        let is_idle = |it: &Rc<RemoteLog>| it.source_poll.state.get() == PollState::Idle;
        if self.partition.is_read_only() && self.existing_state().is_none_or(is_idle) {
            self.start_poll();
        }
    }

    fn start_poll(self) {
        let remote = self.state();
        let poll = &remote.source_poll;
        poll.state.set(PollState::Requesting);
        if poll
            .polled_at
            .get()
            .is_some_and(|it| elapsed(it) >= ABANDON_TIMEOUT)
        {
            poll.failures.clear();
        }
        tasks::catch_up_detached(Rc::clone(remote).poll());
    }
}

impl RemoteLog {
    async fn poll(self: Rc<Self>) {
        let (started_at, mut pause) = (now(), self.shard.poll_interval());
        let (result, poll) = (self.reload_head().await, &self.source_poll);
        self.update_source(|source| {
            match result {
                Ok(()) => {
                    source.advance(source.offsets());
                    poll.failures.clear();
                }
                Err(error) => pause = poll.failures.add(&self, error, started_at),
            }
            poll.polled_at.set(Some(now()));
            poll.state.set(PollState::Pausing);
        });
        sleep(pause).await;
        self.update_source(|_| poll.state.set(PollState::Idle));
    }

    async fn reload_head(&self) -> Result<(), TierError> {
        self.catalog.forget_head();
        if self.any_head().await?.is_some() {
            return Ok(());
        }
        let known_end = self.partition()?.visible_end();
        match known_end {
            Some(Offset::ZERO) => Ok(()),
            Some(_) => Err(unavailable(format!("{} is missing", keys::head(self.id)))),
            // The owner has uploaded nothing yet, provided that this store has the topic at all.
            None => {
                self.bucket()?
                    .get(&keys::topic(self.id.topic), None, Priority::Read)
                    .await?;
                Ok(())
            }
        }
    }

    fn update_source(&self, change: impl FnOnce(&Source)) {
        if let Ok(partition) = self.partition()
            && let Some(source) = partition.source()
        {
            change(source);
            self.wake();
        }
    }
}

pub(super) fn apply_head(source: &Source, head: &Head) -> Result<(), TierError> {
    if head.is_purged {
        return Err(TierError::Deleted);
    }
    source.advance(SourceOffsets {
        start: head.log_start,
        end: head.tiered_end,
        max_timestamp: head.max_timestamp(),
    });
    Ok(())
}
