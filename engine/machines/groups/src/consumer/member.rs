//! A consumer-protocol member: its metadata and its current assignment.

use super::{LEAVE_STATIC_EPOCH, Partitions};
use crate::Client;
use crate::record::{ConsumerMemberValue, CurrentMemberValue, MemberState};

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's metadata. **Invariant:** topic names are sorted and unique, and the regex is
    /// not empty.
    pub details: ConsumerMemberValue,
    /// The member's current assignment.
    pub current: Current,
}

/// A member's current assignment and reconciliation state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Current {
    /// The member epoch: that of the last target it reached, or an intermediate one.
    pub epoch: i32,
    /// The previous epoch. A member that sends it has missed a response.
    pub previous_epoch: i32,
    /// The reconciliation state.
    pub state: MemberState,
    /// The assigned partitions.
    pub assigned: Partitions,
    /// Partitions that the member must revoke. It owns them until it confirms the revocation.
    pub pending_revocation: Partitions,
}

impl Member {
    /// Returns whether the member uses the classic protocol.
    #[must_use]
    pub const fn is_classic(&self) -> bool {
        self.details.classic.is_some()
    }

    /// Returns whether this is a static member that has left temporarily.
    #[must_use]
    pub const fn has_left_temporarily(&self) -> bool {
        self.current.epoch == LEAVE_STATIC_EPOCH
    }
}

impl Default for Member {
    /// Returns a member with no metadata or assignment.
    fn default() -> Self {
        Self {
            details: empty_metadata(),
            current: Current::default(),
        }
    }
}

/// Returns empty member metadata.
pub(super) fn empty_metadata() -> ConsumerMemberValue {
    ConsumerMemberValue {
        instance: None,
        rack: None,
        client: Client::default(),
        subscribed_topics: Vec::new(),
        subscribed_regex: None,
        rebalance_timeout_ms: -1,
        assignor: None,
        classic: None,
    }
}

impl Current {
    /// Returns whether the assignment equals the target of `epoch`.
    #[must_use]
    pub fn is_reconciled_to(&self, epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == epoch
    }

    /// Converts from a record value.
    pub(super) fn from_value(value: &CurrentMemberValue) -> Self {
        Self {
            epoch: value.epoch,
            previous_epoch: value.previous_epoch,
            state: value.state,
            assigned: Partitions::from_list(&value.assigned),
            pending_revocation: Partitions::from_list(&value.pending_revocation),
        }
    }

    /// Converts to a record value.
    pub(super) fn to_value(&self) -> CurrentMemberValue {
        CurrentMemberValue {
            epoch: self.epoch,
            previous_epoch: self.previous_epoch,
            state: self.state,
            assigned: self.assigned.to_list(),
            pending_revocation: self.pending_revocation.to_list(),
        }
    }
}

impl Default for Current {
    /// Returns an empty assignment at epoch 0.
    fn default() -> Self {
        Self {
            epoch: 0,
            previous_epoch: 0,
            state: MemberState::Stable,
            assigned: Partitions::new(),
            pending_revocation: Partitions::new(),
        }
    }
}
