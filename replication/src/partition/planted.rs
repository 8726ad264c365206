//! Faults that tests deliberately plant in a replica to prove that the simulations' checkers detect
//! them.

millrace_model::planted_faults! {
    /// `acks=all` is acknowledged when the leader has the record.
    AckBeforeHighWatermark,
    /// A new follower truncates to its high watermark.
    TruncateToHighWatermark,
    /// The leader treats any follower's log as a prefix of its own.
    SkippedDivergence,
    /// The leader accepts messages of any leader epoch.
    SkippedFencing,
    /// The follower reports its accepted end instead of its durable end.
    ReportAccepted,
    /// A leaving member stops counting before the change is committed.
    ShrinkBeforeCommit,
    /// A joining member does not count until the change is committed.
    JoinUncounted,
    /// A member counts with an end offset that it has not reported in this epoch.
    CountUnfetched,
    /// A replica joins below the start of the leader's epoch.
    JoinBelowEpochStart,
    /// The high watermark follows the lowest end offset, even downwards.
    FallingHighWatermark,
    /// Consumers see a high watermark below the start of the leader's epoch.
    ExposedBeforeEpochStart,
    /// The high watermark advances with fewer members than `min.insync.replicas`.
    TooFewMembers,
    /// A proposal with an unknown outcome is forgotten.
    ForgottenProposal,
    /// The backoff after a rejected proposal remains a deadline after it has expired.
    ExpiredBackoffKept,
    /// A follower's lag counts from its last report, even if nothing was written since.
    IdleTimeCountsAsLag,
    /// A follower without a session stays in sync for `replica.lag.time.max.ms`.
    DisconnectedStays,
    /// A follower continues its log although compaction has removed tombstones that it lacks.
    MissedTombstones,
}

/// Whether to check invariants: only in debug builds, and not while one of these faults is planted,
/// because the simulators' own checkers must detect it.
pub(crate) fn checks_invariants() -> bool {
    #[cfg(debug_assertions)]
    let checks = PLANTED.get().is_none();
    #[cfg(not(debug_assertions))]
    let checks = false;
    checks
}
