//! The progress of this broker's registration, heartbeats and shutdown.

use millrace_model::{BrokerEpoch, ErrorCode, Timestamp};
use millrace_replication::cluster::DiskFault;

use super::add_ms;

/// Shutdown timeout while the quorum has no leader. An election takes a fraction of this; when the
/// whole cluster stops, the last brokers have no successor.
const LEADERLESS_SHUTDOWN_TIMEOUT_MS: u64 = 2_000;

/// A change that the controller requests on its own behalf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OwnProposal {
    /// This broker's registration.
    Register,
    /// A decision of the quorum leader, which proposes it again if it is still needed.
    LeaderDecision,
    /// A report of this broker's disk state.
    ReportDisk(Option<DiskFault>),
}

/// State of this broker's registration, heartbeats and shutdown.
#[derive(Debug)]
pub(crate) struct Lifecycle {
    pub(crate) register_at: Timestamp,
    pub(crate) registering: bool,
    pub(crate) heartbeat_at: Timestamp,
    /// Call ID of the outstanding heartbeat.
    pub(crate) heartbeat_call: Option<u64>,
    pub(crate) shutdown: Option<PendingShutdown>,
    /// A broker epoch that the leader reported as unregistered. An unregistered broker is no longer
    /// a quorum member, so its own metadata may never show this.
    pub(crate) unregistered: Option<BrokerEpoch>,
    /// Number of successful registrations that have not appeared in this broker's metadata.
    pub(crate) unseen_registrations: u32,
    /// How many of the latest of those happened while the quorum leader was reaching this broker.
    pub(crate) unseen_in_contact: u32,
    /// The last registration error that was logged, to avoid repeating it.
    pub(crate) last_error: Option<ErrorCode>,
    /// Number of consecutive rejected registrations.
    pub(crate) rejections: u32,
}

#[derive(Debug)]
pub(crate) struct PendingShutdown {
    pub(crate) until: Timestamp,
    pub(crate) waiting: Vec<flume::Sender<()>>,
    pub(crate) is_allowed: bool,
    /// The time since which the quorum has had no leader.
    pub(crate) leaderless_since: Option<Timestamp>,
}

impl PendingShutdown {
    /// Returns the time at which the shutdown proceeds unconditionally.
    pub(crate) fn deadline(&self) -> Timestamp {
        match self.leaderless_since {
            Some(since) => self
                .until
                .min(add_ms(since, LEADERLESS_SHUTDOWN_TIMEOUT_MS)),
            None => self.until,
        }
    }
}

impl Lifecycle {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self {
            register_at: now,
            registering: false,
            heartbeat_at: now,
            heartbeat_call: None,
            shutdown: None,
            unregistered: None,
            unseen_registrations: 0,
            unseen_in_contact: 0,
            last_error: None,
            rejections: 0,
        }
    }
}
