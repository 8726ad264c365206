//! The faults and operator actions in a history, and their counts.

use std::collections::BTreeMap;
use std::fmt;

/// A fault or operator action that the cluster must tolerate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A broker's process is killed. Written data stays in the OS cache.
    Kill,
    /// A broker loses power. Non-durable data may be lost and the last write torn.
    PowerLoss,
    /// A broker is killed, and a file cannot be opened at the next start.
    FailingOpen,
    /// A broker shuts down cleanly.
    Stop,
    /// A broker shuts down cleanly and restarts immediately.
    Restart,
    /// A broker's process is paused.
    Pause,
    /// Two brokers cannot reach each other.
    Cut,
    /// Traffic from one broker to another is lost, in one direction only.
    CutOneWay,
    /// A broker is cut off from all the others.
    CutOff,
    /// Clients cannot reach a broker.
    ClientsCut,
    /// The network delays and drops packets.
    Storm,
    /// A disk is slow.
    SlowDisk,
    /// No write to a disk completes.
    HungDisk,
    /// A disk is full.
    FullDisk,
    /// Other processes constantly fill and free a disk. A small write may find space, and a large
    /// one never does.
    CrowdedDisk,
    /// Some tasks of a broker run late.
    Overload,
    /// An ISR change, or its response, is delayed.
    LateProposal,
    /// A disk operation fails, and the broker is restarted.
    FailingDisk,
    /// A machine loses power, and a bit in a log flips.
    BitRot,
    /// Files of a stopped broker are corrupt, unreadable, shortened, missing or older.
    DamagedFiles,
    /// A wall clock jumps.
    ClockStep,
    /// A broker joins the cluster.
    AddedBroker,
    /// A partition is reassigned.
    Reassignment,
    /// Leadership moves to the preferred leaders.
    MovedLeaders,
    /// An operator adds a broker to the quorum's voters.
    AddedVoter,
    /// An operator removes a broker from the quorum's voters.
    RemovedVoter,
    /// A broker is decommissioned, and other brokers take over its replicas.
    Decommission,
    /// A broker without replicas is unregistered and returns as a new broker.
    Unregistered,
    /// Records are deleted at the start of a log.
    Deletion,
    /// A group member disappears without leaving the group.
    LostMember,
    /// Nothing is written for longer than `replica.lag.time.max.ms`.
    QuietPeriod,
    /// A replica of a compacted topic is away for longer than `delete.retention.ms`.
    LongAbsence,
    /// Writes to one companion log fail on one replica.
    FailingCompanion,
    /// Requests to the bucket are slow, fail, take effect late or return damaged data.
    FaultyBucket,
    /// The bucket is unreachable.
    BucketOutage,
}

/// The number of occurrences of each fault.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults(BTreeMap<Fault, u64>);

impl Faults {
    pub(super) fn add(&mut self, fault: Fault) {
        *self.0.entry(fault).or_default() += 1;
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (fault, count) in &other.0 {
            *self.0.entry(*fault).or_default() += count;
        }
    }

    /// Returns how often `fault` occurred.
    #[must_use]
    pub fn count(&self, fault: Fault) -> u64 {
        self.0.get(&fault).copied().unwrap_or(0)
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (fault, count)) in self.0.iter().enumerate() {
            let separator = if at == 0 { "" } else { ", " };
            write!(f, "{separator}{fault:?} {count}")?;
        }
        Ok(())
    }
}
