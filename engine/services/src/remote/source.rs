//! The offsets of a read-only partition, which follow the head in another cluster's store.
//!
//! The local log stays empty, and each replica polls for itself. A poll ends by waking the waiting
//! readers, which start the next one, so a partition without readers causes no requests.
//!
//! **Invariant:** the offsets never fall.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Instant;

use millrace_macros::boxed;
use millrace_model::{Offset, Timestamp, TopicSettings};
use millrace_runtime::{elapsed, now, sleep};
use millrace_storage::ReadError;
use millrace_tier::{Head, Priority, TierError, keys};

use super::demand::{ABANDON_TIMEOUT, Failure, Failures};
use super::{RemoteLog, RemoteReader, unavailable};
use crate::tasks;

#[derive(Default)]
pub(in crate::partition) struct Source {
    cached: Cell<Option<Summary>>,
    state: Cell<PollState>,
    /// The end of the last poll's request.
    polled_at: Cell<Option<Instant>>,
    failures: Failures,
}

#[derive(Clone, Copy, Default)]
struct Summary {
    start: Offset,
    end: Offset,
    max_timestamp: Timestamp,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum PollState {
    #[default]
    Idle,
    Requesting,
    Pausing,
}

impl Source {
    pub(in crate::partition) fn of(
        log: millrace_model::LogId,
        settings: &TopicSettings,
    ) -> Option<Box<Self>> {
        (settings.remote_storage_source.is_some() && log.companion_kind().is_none())
            .then(Box::default)
    }

    pub(super) fn apply_head(&self, head: &Head) -> Result<(), TierError> {
        if head.is_purged {
            return Err(TierError::Deleted);
        }
        let previous = self.summary();
        self.cached.set(Some(Summary {
            start: previous.start.max(head.log_start),
            end: previous.end.max(head.tiered_end),
            max_timestamp: head.max_timestamp(),
        }));
        Ok(())
    }

    pub(in crate::partition) fn start(&self) -> Offset {
        self.summary().start
    }

    pub(in crate::partition) fn end(&self) -> Option<Offset> {
        self.cached.get().map(|it| it.end)
    }

    pub(super) fn max_timestamp(&self) -> Timestamp {
        self.summary().max_timestamp
    }

    pub(super) fn current_failure(&self) -> Option<Failure> {
        self.failures
            .get()
            .filter(|_| self.state.get() != PollState::Idle)
    }

    fn summary(&self) -> Summary {
        self.cached.get().unwrap_or_default()
    }
}

impl RemoteReader<'_> {
    /// Returns whether the offsets are known, which they are unless a read-only partition still
    /// waits for its first head.
    ///
    /// # Errors
    /// That head cannot be read.
    pub fn knows_offsets(self) -> Result<bool, ReadError> {
        match &self.partition.source {
            Some(source) if source.end().is_none() => source.failures.check().map(|()| false),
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
        while let Some(source) = &self.partition.source {
            self.poll_source();
            let is_awaited =
                source.state.get() == PollState::Requesting && source.failures.get().is_none();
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
        if let Some(source) = self
            .partition
            .source
            .as_ref()
            .filter(|it| it.state.get() == PollState::Idle)
        {
            self.start_poll(source);
        }
    }

    fn start_poll(self, source: &Source) {
        source.state.set(PollState::Requesting);
        if source
            .polled_at
            .get()
            .is_some_and(|it| elapsed(it) >= ABANDON_TIMEOUT)
        {
            source.failures.clear();
        }
        tasks::catch_up_detached(Rc::clone(self.state()).poll());
    }
}

impl RemoteLog {
    async fn poll(self: Rc<Self>) {
        let (started_at, mut pause) = (now(), self.shard.stores().poll_interval());
        let result = self.reload_head().await;
        self.update_source(|source| {
            match result {
                Ok(()) => {
                    source.cached.set(Some(source.summary()));
                    source.failures.clear();
                }
                Err(error) => pause = source.failures.add(&self, error, started_at),
            }
            source.polled_at.set(Some(now()));
            source.state.set(PollState::Pausing);
        });
        sleep(pause).await;
        self.update_source(|source| source.state.set(PollState::Idle));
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
            && let Some(source) = &partition.source
        {
            change(source);
            self.wake();
        }
    }
}
