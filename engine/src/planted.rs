//! Faults that a test plants in the broker on purpose, to prove that the checkers of the simulator notice.

millrace_model::planted_faults! {
    /// What followers hold is taken from the memory that producers hold until followers have it.
    SharedMemory,
    /// Who waits for the replicas of a partition that is taken away is not told.
    UntoldWaiters,
    /// What a full disk has taken back counts as soon as its offsets are given again.
    TakenBackCounts,
    /// A replica whose log could not be opened is not tried again.
    FailedOpeningForgotten,
    /// The answer to a proposal of an earlier leadership counts for the present one.
    LateAnswerCounts,
    /// A leader tells the end of its log before it is ready to lead.
    EndOfFollowerTold,
    /// A producer that waits for all in-sync replicas is told when the leader has its batch.
    AckOfLeaderAlone,
    /// A coordinator is told that a marker is written when only the partition's leader has it.
    HastyMarker,
    /// A broker with outdated metadata keeps its clients.
    OutdatedBrokerServes,
    /// Requests about transactions wait for a direct link.
    NoRelay,
}
