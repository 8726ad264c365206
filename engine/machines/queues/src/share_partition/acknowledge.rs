//! Validates and applies a consumer's acknowledgements.

use std::ops::Range;

use millrace_model::{ErrorCode, Offset};

use super::SharePartition;
use crate::planted::{Planted, is_planted};
use crate::ranges::{Phase, RecordState, width};
use crate::{Cause, Context};

/// How a consumer acknowledges records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcknowledgeType {
    /// The offsets have no records.
    Gap,
    /// The records were processed.
    Accept,
    /// The records should be delivered again.
    Release,
    /// The records cannot be processed.
    Reject,
    /// The consumer needs more time (KIP-1222).
    Renew,
}

/// An acknowledgement of consecutive records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acknowledgement {
    /// Their offsets.
    pub offsets: Range<Offset>,
    /// The acknowledgement type.
    pub kind: AcknowledgeType,
}

/// The reason why acknowledgements are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AcknowledgeError {
    /// The ranges are malformed.
    #[error("acknowledged ranges must be non-empty, ascending and disjoint")]
    Malformed,
    /// The offset is above all acquired records.
    #[error("offset {0} has never been acquired")]
    NeverAcquired(Offset),
    /// The member holds no lock on the offset.
    #[error("offset {0} is not acquired by this member; its lock may have expired")]
    NotHeld(Offset),
    /// Nothing has been acquired since the state was loaded or reset.
    #[error("the locks were lost, because the share-partition was reset or has a new leader")]
    StateReplaced,
    /// The group does not allow renewal.
    #[error("locks cannot be renewed, because share.renew.acknowledge.enable is false")]
    RenewalDisabled,
}

impl AcknowledgeError {
    /// Returns the error code for the consumer.
    pub fn code(self) -> ErrorCode {
        match self {
            Self::Malformed | Self::NeverAcquired(_) => ErrorCode::InvalidRequest,
            Self::StateReplaced => ErrorCode::NotLeaderOrFollower,
            Self::NotHeld(_) | Self::RenewalDisabled => ErrorCode::InvalidRecordState,
        }
    }
}

impl SharePartition {
    /// Applies all acknowledgements or none. Offsets below the start offset or the log start offset
    /// are ignored unless the member holds them.
    ///
    /// # Errors
    /// See [`AcknowledgeError`].
    pub fn acknowledge(
        &mut self,
        member: &str,
        acknowledgements: &[Acknowledgement],
        context: &Context,
    ) -> Result<(), AcknowledgeError> {
        if acknowledgements.iter().any(|it| it.offsets.is_empty())
            || !acknowledgements.is_sorted_by(|a, b| a.offsets.end <= b.offsets.start)
        {
            return Err(AcknowledgeError::Malformed);
        }
        let start = self.ranges.start().max(self.log_start);
        let mut locked = Vec::new();
        for Acknowledgement { offsets, kind } in acknowledgements {
            if *kind == AcknowledgeType::Renew && !context.settings.allows_renewal {
                return Err(AcknowledgeError::RenewalDisabled);
            }
            let deleted = self.ranges.within(offsets.start..offsets.end.min(start));
            let deleted = deleted.filter(|(_, state)| is_locked_by(state, member));
            locked.extend(deleted.map(|(part, state)| (part, state.clone(), *kind)));
            let mut next = offsets.start.max(start);
            for (part, state) in self.ranges.within(next..offsets.end) {
                if part.start > next || !is_locked_by(state, member) {
                    break;
                }
                next = part.end;
                locked.push((part, state.clone(), *kind));
            }
            if next < offsets.end {
                return Err(match next >= self.ranges.end() {
                    _ if !self.has_acquired => AcknowledgeError::StateReplaced,
                    true => AcknowledgeError::NeverAcquired(next),
                    false => AcknowledgeError::NotHeld(next),
                });
            }
        }
        for (offsets, state, kind) in locked {
            self.apply(offsets, state, kind, context);
        }
        Ok(())
    }

    fn apply(
        &mut self,
        offsets: Range<Offset>,
        mut state: RecordState,
        kind: AcknowledgeType,
        context: &Context,
    ) {
        match kind {
            AcknowledgeType::Gap => self.change(offsets, None),
            AcknowledgeType::Accept => {
                self.activity.accepted += width(&offsets);
                self.change(offsets, None);
            }
            AcknowledgeType::Release => self.retry(offsets, state.count, context),
            AcknowledgeType::Reject => self.archive(offsets, state.count, Cause::Rejected, context),
            AcknowledgeType::Renew => {
                if let Phase::Acquired(lock) = &mut state.phase
                    && !is_planted(Planted::RenewalIgnored)
                {
                    lock.deadline = context.lock_deadline();
                }
                self.ranges.set(offsets, Some(state));
            }
        }
    }
}

fn is_locked_by(state: &RecordState, member: &str) -> bool {
    matches!(&state.phase, Phase::Acquired(lock)
        if *lock.holder.member == *member || is_planted(Planted::HolderNotCompared))
}
