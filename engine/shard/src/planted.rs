//! Deliberate faults that tests enable in the broker to prove that the simulator's checkers detect
//! them.

millrace_model::planted_faults! {
    /// Followers draw on the same memory budget that producers hold until replication completes.
    SharedMemory,
    /// Requests that wait for replication are not notified when the partition is removed.
    UnnotifiedWaiters,
    /// A batch rolled back after a full disk counts as stored once its offsets are assigned again.
    RolledBackCountsAsStored,
    /// Opening a replica's log is not retried after a failure.
    FailedOpeningForgotten,
    /// A coordinator whose load has failed is not loaded again.
    FailedLoadForgotten,
    /// A repair gives up on records after one temporary error.
    RepairNotRetried,
    /// The response to a proposal from an earlier leadership is applied to the current one.
    LateResponseApplied,
    /// A leader reports its log end offset before it is ready to lead.
    FollowerReportsEndOffset,
    /// An `acks=all` batch is acknowledged as soon as the leader has it.
    AckOfLeaderAlone,
    /// A transaction marker is reported as written when only the partition's leader has it.
    MarkerAckBeforeCommit,
    /// A broker with outdated metadata keeps its clients.
    OutdatedBrokerServes,
    /// Requests about transactions wait for a direct link.
    NoRelay,
    /// Dead letters are written again although the last stored batch contains them.
    DuplicateDeadLetters,
    /// A follower joins the ISR when it has caught up in any one log of a partition.
    JoinWithOneLog,
    /// Only one log of a partition waits for a follower that is joining the ISR.
    JoinCountedInOneLog,
    /// A replica that starts after the records in the bucket receives no producer state.
    NewReplicaForgetsProducers,
    /// The winner of an unclean election serves without comparing its log with the bucket.
    UncleanLeaderSkipsClaim,
    /// Replicas outside the ISR use the live stream.
    CatchUpOnLiveStream,
    /// A failed read from the object store is reported as an offset out of range.
    StoreErrorOutOfRange,
    /// A restarted replica leads without comparing its log with another.
    LogsNotCompared,
    /// A damaged log is truncated or skipped although other replicas have the damaged range.
    DamageNotRebuilt,
    /// A follower removes records without checking that its leader can read them.
    LeaderCopyNotChecked,
    /// A log is removed because the metadata does not list it.
    UnknownLogsRemoved,
    /// Data expires by the wall clock, whatever is known against it.
    ExpiryByWallClock,
    /// A Fetch reads further partitions after its response is full.
    FetchReadsPastBudget,
    /// Each shard reads a whole response for a Fetch.
    FetchBudgetPerShard,
}
