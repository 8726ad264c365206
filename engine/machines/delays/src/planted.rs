//! Deliberate faults that tests enable to prove that the simulator's checker detects them.

millrace_model::planted_faults! {
    /// The cursor keeps only its latest bound.
    SingleBound,
    /// A relative delay counts from the producer's timestamp.
    DelayFromCreateTime,
    /// A checkpoint ignores the records that are only in memory.
    CheckpointSkipsMemory,
    /// A spill also removes the records that arrived while it was written.
    SpillDropsNewRecords,
    /// The records of a run are not compared with the cursor.
    RunIgnoresCursor,
}
