//! Deliberate coordinator faults that tests enable to prove that the simulator's checkers detect
//! them.

millrace_model::planted_faults! {
    /// Committed offsets are skipped during replay.
    OffsetsNotReplayed,
    /// Responses are sent before their records are durable.
    ResponseBeforeWrite,
    /// A checkpoint omits pending transactional offsets.
    PendingNotInSnapshot,
    /// A transaction's offsets overwrite offsets that were committed later.
    MarkerOverridesCommit,
    /// The offsets of an aborted transaction are committed.
    AbortedOffsetsCommitted,
}
