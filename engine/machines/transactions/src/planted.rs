//! Deliberate coordinator faults that tests enable to prove that the model test's checkers detect
//! them.

millrace_model::planted_faults! {
    /// Responses are sent before their records are durable.
    ResponseBeforeWrite,
    /// A marker that the leader rejected counts as written.
    RejectedMarkerNotRetried,
    /// Markers are sent before the transaction's outcome is durable.
    MarkerBeforeWritten,
    /// A new coordinator does not complete decided transactions.
    EndNotResumed,
    /// EndTxn in TV1 does not validate the producer id and epoch.
    EpochNotCompared,
    /// A timeout does not bump the epoch, so the producer is not fenced.
    TimeoutDoesNotFence,
    /// Partitions added after the first request get no marker.
    LaterPartitionForgotten,
}
