//! The timers and flags of the quorum leader.

use millrace_model::Timestamp;
use millrace_replication::quorum::{Index, Term};

/// The leader's state for one term.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderState {
    pub(crate) term: Term,
    /// Whether all entries of earlier terms are applied.
    pub(crate) is_ready: bool,
    pub(crate) leader_balance_at: Timestamp,
    /// Time of the next replica balance check.
    pub(crate) replica_balance_at: Timestamp,
    /// Time of the next check of the voters.
    pub(crate) voters_at: Timestamp,
    /// Time of the last lease check.
    pub(crate) checked_at: Timestamp,
    /// Earliest time of the next search for handovers. `handed_over` is the applied index at which
    /// the last search found none.
    pub(crate) handover_at: Timestamp,
    pub(crate) handed_over: Index,
    pub(crate) founding_proposed: bool,
    /// Whether this broker's topic defaults have been proposed as the cluster's defaults.
    pub(crate) defaults_proposed: bool,
}

impl LeaderState {
    pub(crate) fn new(term: Term) -> Self {
        Self {
            term,
            is_ready: false,
            leader_balance_at: Timestamp(i64::MAX),
            replica_balance_at: Timestamp(i64::MAX),
            voters_at: Timestamp(i64::MAX),
            checked_at: Timestamp(i64::MAX),
            handover_at: Timestamp(i64::MIN),
            handed_over: Index::ZERO,
            founding_proposed: false,
            defaults_proposed: false,
        }
    }
}
