//! Decides whether a partition takes a produced batch, and passes it to the log.
//!
//! A partition that leads accepts every batch, unless its directory is slow or it has
//! [`Restrictions`]. The rules of those cases are off the write path.

use std::cell::Cell;

use millrace_model::{ErrorCode, TopicSettings};
use millrace_replication::Rejection;
use millrace_replication::partition::Acks;
use millrace_storage::{AppendError, Appended};

use super::{Admission, BatchInput, Partition};
use crate::clock;

/// The reason why a batch was not appended.
#[derive(Debug)]
pub enum AppendFailure {
    /// The log has too many unwritten bytes. The caller may retry after [`Partition::room`], or pass
    /// this error to its client.
    NoRoom(Rejection),
    Rejected(Rejection),
}

impl AppendFailure {
    /// Returns the error for the client.
    pub fn into_rejection(self) -> Rejection {
        let (Self::NoRoom(rejection) | Self::Rejected(rejection)) = self;
        rejection
    }

    pub(super) fn code(&self) -> ErrorCode {
        let (Self::NoRoom(rejection) | Self::Rejected(rejection)) = self;
        rejection.code
    }
}

impl From<Rejection> for AppendFailure {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

/// Decides whether a topic with special rules accepts a batch. It must not change the partition.
pub type TopicRules = fn(&Partition, BatchInput<'_>) -> Result<(), Rejection>;

/// The features that limit which batches a partition accepts, as a set that one comparison tests.
pub(super) struct Restrictions(Cell<u8>);

#[derive(Clone, Copy)]
#[repr(u8)]
pub(super) enum Restriction {
    /// Uploads have fallen behind on a full disk, or the log differs from the store.
    Tiering = 1,
    /// The [`TopicRules`] apply: the topic is or has been a mirror, or the log delays records.
    Topic = 2,
}

impl Restrictions {
    pub(super) fn new(settings: &TopicSettings, has_delays: bool) -> Self {
        let restrictions = Self(Cell::new(0));
        restrictions.configure(settings, has_delays);
        restrictions
    }

    pub(super) fn configure(&self, settings: &TopicSettings, has_delays: bool) {
        self.set(Restriction::Topic, settings.mirror.is_some() || has_delays);
    }

    /// Adds or removes a restriction, and returns whether it applied before.
    pub(super) fn set(&self, restriction: Restriction, applies: bool) -> bool {
        let (bit, before) = (restriction as u8, self.contains(restriction));
        self.0
            .update(|bits| if applies { bits | bit } else { bits & !bit });
        before
    }

    pub(super) fn contains(&self, restriction: Restriction) -> bool {
        self.0.get() & restriction as u8 != 0
    }

    fn is_empty(&self) -> bool {
        self.0.get() == 0
    }
}

impl Partition {
    pub(super) fn admit_and_append(
        &self,
        sent: BatchInput<'_>,
        acks: Acks,
    ) -> Result<Appended, AppendFailure> {
        self.fail_rolled_back();
        self.sequences()
            .check_order(|| sent.stamp())
            .map_err(|code| Rejection::new(code, "an earlier batch was rejected"))?;
        let result = match self.admit_batch(sent, acks) {
            Ok(()) => self.append_to_log(sent),
            Err(rejection) => Err(rejection.into()),
        };
        result.inspect_err(|failure| {
            // A Kafka batch that finds no room is kept by the caller and retried. A rejected frame
            // goes back to its producer.
            let stays_queued = matches!(sent, BatchInput::Batch(_) | BatchInput::InTransaction(..))
                && matches!(failure, AppendFailure::NoRoom(_));
            if !stays_queued {
                self.sequences()
                    .record_rejected(|| sent.stamp(), failure.code());
            }
        })
    }

    fn admit_batch(&self, sent: BatchInput<'_>, acks: Acks) -> Result<(), Rejection> {
        self.admit(acks)
            .map_err(|code| Rejection::new(code, admission_error_message(code)))?;
        if self.restrictions.is_empty() && self.directory.borrow().admission() == Admission::Open {
            return Ok(());
        }
        self.admit_restricted(sent)
    }

    #[cold]
    fn admit_restricted(&self, sent: BatchInput<'_>) -> Result<(), Rejection> {
        let directory = self.directory.borrow();
        if !directory.accepts_produced(&self.log) {
            return Err(directory.rejection("is not keeping up with its writes"));
        }
        if self.restrictions.contains(Restriction::Tiering) {
            self.tier().admit_with_backlog(sent)?;
        }
        if self.restrictions.contains(Restriction::Topic) {
            let rules = self.context.topic_rules.get();
            rules.expect("the shard sets its rules before it opens a partition")(self, sent)?;
        }
        Ok(())
    }

    fn append_to_log(&self, sent: BatchInput<'_>) -> Result<Appended, AppendFailure> {
        let now = clock::timestamp();
        let check = |keys: Result<(), ErrorCode>| {
            let message = "the topic is compacted, and a record has no key";
            keys.map_err(|code| Rejection::new(code, message))
        };
        let appended = match sent {
            BatchInput::Frame(chunks, keys) => {
                check(keys)?;
                self.log.append(now, chunks)
            }
            BatchInput::FrameInTransaction(chunks, keys, guard) => {
                check(keys)?;
                self.log.append_transactional(now, chunks, guard)
            }
            BatchInput::Batch(batch) => self.log.append_batch(now, std::slice::from_ref(batch)),
            BatchInput::InTransaction(batch, guard) => {
                let batch = std::slice::from_ref(batch);
                self.log.append_transactional_batch(now, batch, guard)
            }
            BatchInput::Marker(marker, flow) => self.log.append_marker(now, marker, flow),
            BatchInput::Mirrored(batch, time) => self.log.append_mirrored(now, *batch, time),
        };
        match appended {
            // The producer state still remembers the lost batch.
            Ok(known) if known.duplicate && self.is_lost_at(known.base_offset) => {
                let reason = "the batch was stored but has been lost to corruption";
                Err(self
                    .rejection(ErrorCode::OutOfOrderSequenceNumber, reason)
                    .into())
            }
            Ok(appended) => Ok(appended),
            Err(error) => {
                self.sequences().count_rejected_producer(&error);
                let rejection = self.rejection(error.code(), &error);
                Err(match error {
                    AppendError::Overloaded(_) => AppendFailure::NoRoom(rejection),
                    _ => AppendFailure::Rejected(rejection),
                })
            }
        }
    }
}

/// Returns the error message for a frame that is not admitted.
pub(super) fn admission_error_message(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::NotLeaderOrFollower => "this broker does not lead the partition",
        ErrorCode::KafkaStorageError => "the log has failed, and no other replica can lead",
        ErrorCode::NotEnoughReplicas => "fewer replicas are in sync than min.insync.replicas",
        _ => "the partition is gone",
    }
}
