//! What goes wrong in a history, what people ask of the cluster meanwhile, and how often it has happened.

use std::collections::BTreeMap;
use std::fmt;

/// Something that a cluster has to bear.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A broker's process is killed; what was written stays in the system's cache.
    Kill,
    /// A broker loses its power: what was not durable may be gone, the last write torn.
    PowerLoss,
    /// Killed, and some file cannot be opened at the next start.
    FailingOpen,
    /// A broker stops in good order.
    Stop,
    /// A broker stops in good order, and starts again at once.
    Restart,
    /// A broker stands still.
    Pause,
    /// Two brokers do not reach each other.
    Cut,
    /// What one broker sends to another gets lost, not the other way round.
    CutOneWay,
    /// A broker is cut off from all the others.
    CutOff,
    /// Clients do not reach a broker.
    ClientsCut,
    /// What is sent comes late.
    Storm,
    /// A disk takes its time.
    SlowDisk,
    /// No write to a disk completes.
    HungDisk,
    /// A disk takes no more.
    FullDisk,
    /// Others fill a disk and free it all the time: a write finds space or none, and a long one never.
    CrowdedDisk,
    /// Some tasks of a broker run late.
    Overload,
    /// A change of an in-sync set, or its answer, is held up.
    LateProposal,
    /// An operation of a disk fails, and the broker is started anew.
    FailingDisk,
    /// A machine loses its power, and a bit of a log turns.
    BitRot,
    /// A wall clock is set.
    ClockStep,
    /// A broker joins the cluster.
    AddedBroker,
    /// A partition is to have other replicas.
    Reassignment,
    /// Partitions are given to their preferred leaders.
    MovedLeaders,
    /// Somebody asks that a broker votes in the quorum, and it does.
    AddedVoter,
    /// Somebody asks that a broker votes no more, and it does not.
    RemovedVoter,
    /// A broker is decommissioned: others take over what it holds.
    Decommission,
    /// A broker that holds nothing is struck off, and comes back as a new one.
    StruckOff,
    /// Records are deleted at the start of a log.
    Deletion,
    /// A member of a group goes without a word.
    LostMember,
    /// Nothing is written for longer than `replica.lag.time.max.ms`.
    QuietPeriod,
    /// A replica of a compacted topic is away for longer than `delete.retention.ms`.
    LongAbsence,
}

/// How often each happened.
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

    /// How often this happened.
    #[must_use]
    pub fn count(&self, fault: Fault) -> u64 {
        self.0.get(&fault).copied().unwrap_or(0)
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (fault, count)) in self.0.iter().enumerate() {
            let comma = if at == 0 { "" } else { ", " };
            write!(f, "{comma}{fault:?} {count}")?;
        }
        Ok(())
    }
}
