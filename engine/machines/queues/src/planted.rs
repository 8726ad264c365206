//! Deliberate faults that tests enable to prove that the simulator detects them.

millrace_model::planted_faults! {
    /// An acknowledgement is confirmed before its write is committed.
    ConfirmBeforeCommit,
    /// A member may acknowledge another member's records.
    HolderNotCompared,
    /// The end of a session releases the locks of the member's other sessions.
    SessionNotCompared,
    /// A renewal does not extend the lock.
    RenewalIgnored,
    /// Records that were never sent count as delivered.
    UnsentCounts,
    /// Acquired records are stored as finished.
    AcquiredStoredAsFinished,
    /// Records that await their dead letter are stored as finished.
    ArchivingNotStored,
    /// The end of a backoff is not stored.
    BackoffNotStored,
    /// A checkpoint ends after its first part.
    CheckpointCutShort,
    /// A new leader compares only the log end offset, and not the leader epochs.
    EpochsNotCompared,
    /// A repeated initialization resets the state.
    RepeatResets,
}
