//! Deliberate faults that tests enable in the broker to prove that the simulator's checkers detect
//! them.

millrace_model::planted_faults! {
    /// A coordinator whose load has failed is not loaded again.
    FailedLoadForgotten,
    /// A leader reports its log end offset before it is ready to lead.
    FollowerReportsEndOffset,
    /// A transaction marker is reported as written when only the partition's leader has it.
    MarkerAckBeforeCommit,
    /// A broker with outdated metadata keeps its clients.
    OutdatedBrokerServes,
    /// Dead letters are written again although the last stored batch contains them.
    DuplicateDeadLetters,
    /// Replicas outside the ISR use the live stream.
    CatchUpOnLiveStream,
    /// A failed read from the object store is reported as an offset out of range.
    StoreErrorOutOfRange,
    /// A restarted replica leads without comparing its log with another.
    LogsNotCompared,
    /// A Fetch reads further partitions after its response is full.
    FetchReadsPastBudget,
    /// Each shard reads a whole response for a Fetch.
    FetchBudgetPerShard,
}
