//! A log's membership in the shard's journal, and its [generation](crate::log::generation).

use crate::journal::LogProgress;
use millrace_model::Offset;
use std::sync::Arc;

pub(crate) struct JournalMembership {
    generation: u32,
    /// Whether the generation is unknown because the log-start file is damaged.
    has_lost_generation: bool,
    /// Reports the log's progress to the journal, so that it can release runs.
    progress: Option<Arc<LogProgress>>,
}

impl JournalMembership {
    pub(super) const fn new(generation: u32, has_lost_generation: bool) -> Self {
        Self {
            generation,
            has_lost_generation,
            progress: None,
        }
    }

    /// Adopts the generation that recovery has found.
    pub(crate) const fn reload(&mut self, generation: u32) {
        (self.generation, self.has_lost_generation) = (generation, false);
    }

    /// Makes the log's further runs belong to `generation`.
    pub(crate) fn enter(&mut self, generation: u32, progress: Option<Arc<LogProgress>>) {
        self.generation = generation;
        self.progress = progress;
    }

    pub(crate) fn on_replayed(&mut self, progress: Arc<LogProgress>) {
        self.progress = Some(progress);
    }

    /// Reports that everything below `end` is durable in the log's files.
    pub(super) fn mark_flushed(&self, end: Offset) {
        if let Some(progress) = &self.progress {
            progress.mark_flushed(end);
        }
    }

    /// Reports that the log will not write its runs to its files.
    pub(crate) fn mark_stuck(&self) {
        if let Some(progress) = &self.progress {
            progress.mark_stuck();
        }
    }

    /// Returns 0 if the log has not used the journal.
    pub(crate) const fn generation(&self) -> u32 {
        self.generation
    }

    pub(crate) const fn has_lost_generation(&self) -> bool {
        self.has_lost_generation
    }

    pub(crate) const fn is_member(&self) -> bool {
        self.progress.is_some() && self.generation != 0
    }

    pub(crate) fn progress(&self) -> Arc<LogProgress> {
        self.progress.clone().expect("the log uses the journal")
    }
}
