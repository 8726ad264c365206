//! Expansion of an in-sync set that a partition shares with its companion logs.
//!
//! Each log has its own leader state and high watermark. Any of them may shrink the set, because
//! the others keep waiting for the removed follower until they see the new partition epoch. An
//! expansion needs all of them: the caller intersects their [`Expansion`]s and passes the result to
//! each, with no other input in between. Each then proposes the same set, and the compare-and-set
//! applies one of the copies.
//!
//! **Invariant:** a follower that may be in the committed set counts towards the high watermark of
//! every log of the partition.

use millrace_model::{BrokerId, PartitionEpoch};

/// One or more followers that may join the in-sync set of a partition epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expansion {
    partition_epoch: PartitionEpoch,
    joining: Vec<BrokerId>,
}

impl Expansion {
    pub(super) fn new(partition_epoch: PartitionEpoch, joining: Vec<BrokerId>) -> Option<Self> {
        (!joining.is_empty()).then_some(Self {
            partition_epoch,
            joining,
        })
    }

    /// Returns the expansion that both logs allow, if there is one.
    #[must_use]
    pub fn intersect(mut self, other: &Self) -> Option<Self> {
        if self.partition_epoch != other.partition_epoch {
            return None;
        }
        self.joining.retain(|follower| other.includes(*follower));
        Self::new(self.partition_epoch, self.joining)
    }

    pub(super) fn includes(&self, follower: BrokerId) -> bool {
        self.joining.contains(&follower)
    }
}
