//! Deliberate defects in the log that tests enable to prove that the simulators' checkers detect
//! them.

millrace_model::planted_faults! {
    /// Appends are acknowledged before they are durable.
    AckBeforeDurable,
    /// Bytes read from a segment are served unchecked.
    SkippedCrc,
    /// Recovery truncates the last valid write along with a torn tail.
    WrongTruncation,
    /// A log forgets its oldest producer when it has 10,000.
    EvictedProducers,
    /// Compaction treats keys with the same first byte as equal.
    ConfusedKeys,
    /// Compaction removes a tombstone in the first pass that sees it.
    TombstoneRemovedEarly,
    /// Compaction removes the old segments before the new one is renamed.
    RemovedFirst,
    /// Records that were acknowledged from memory cannot be deleted.
    CachedNotDeleted,
    /// The last stable offset passes a marker that may still be truncated.
    StableOffsetBeforeCommit,
    /// A transaction that is open at a segment's end is forgotten after a restart.
    ForgottenTransaction,
    /// A segment's index omits its last aborted transaction.
    ShortAbortedList,
    /// Compaction removes markers while their transactions still have records.
    MarkersRemovedEarly,
    /// A marker ends any open transaction of its producer, even one with a later epoch.
    MarkerForAnyEpoch,
    /// The tail of a journal write ignores earlier writes that are still queued.
    JournalForgetsQueued,
    /// A truncation does not invalidate the log's journal runs.
    JournalOutlivesTruncation,
    /// A log's write headers confirm data that is durable only in the journal.
    JournaledInHeaders,
    /// Frames handed to the journal are rolled back, and their offsets are reused.
    JournaledFramesRolledBack,
    /// A log releases its journal runs once they are written, before they are synced.
    JournalReleasedUnsynced,
    /// Recovery accepts the first runs of a torn journal write.
    JournalTakesTorn,
    /// Not all journals are found after a change of the number of cores.
    JournalLeftOut,
    /// The log start offset moves above the data in the log's own files.
    StartAboveLog,
    /// A move removes the source before the placement is recorded.
    MoveRemovesSourceFirst,
    /// A re-created log gets the same generation as its predecessor.
    JournalGenerationRepeats,
    /// Records of open transactions are uploaded.
    UploadAboveStable,
    /// Records are uploaded before they are durable.
    UploadAboveDurable,
    /// Eviction removes the leader epochs of the evicted records.
    EpochsCutAtLocalStart,
    /// Recovery takes the first remaining segment for the start of the log.
    StartInferredFromFiles,
    /// A tiered log is compacted locally.
    TieredCompactedLocally,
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
