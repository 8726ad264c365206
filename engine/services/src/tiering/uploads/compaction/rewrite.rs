//! Builds the replacements of compacted objects, and merges small ones. Does no I/O.

use std::collections::VecDeque;

use millrace_model::{LogId, Offset};
use millrace_storage::{AbortedTransaction, RangeCleaner};
use millrace_tier::{AbortedRange, DataObject, Head, ObjectBuilder};

/// An unchanged object is merged with others only if this many of its size fit in one.
const MERGE_FACTOR: usize = 4;

/// The second phase of a pass.
pub(super) struct Rewrite {
    log: LogId,
    tiered_end: Offset,
    cleaner: RangeCleaner,
    object_bytes: usize,
    group: Option<Group>,
    /// The replacements to upload, oldest first.
    pub(super) ready: VecDeque<DataObject>,
    pub(super) totals: Totals,
}

/// The effect of a pass on the frames that it read.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub(super) bytes_before: u64,
    pub(super) bytes_after: u64,
    pub(super) records_removed: u64,
}

/// Consecutive objects that become one.
struct Group {
    builder: ObjectBuilder,
    aborted: Vec<AbortedTransaction>,
    /// False while the group is a single unchanged object.
    needs_upload: bool,
}

impl Rewrite {
    pub(super) fn new(head: &Head, cleaner: RangeCleaner, object_bytes: usize) -> Self {
        Self {
            log: head.log,
            tiered_end: head.tiered_end,
            cleaner,
            object_bytes,
            group: None,
            ready: VecDeque::new(),
            totals: Totals::default(),
        }
    }

    /// Compacts the next object. Objects that have expired in the meantime may be skipped.
    pub(super) fn add(&mut self, base: Offset, frames: &[u8], aborted: Vec<AbortedTransaction>) {
        let mut cleaned = self.cleaner.clean(frames, aborted.clone());
        // A leader that restarts from the bucket appends the markers that it lacks.
        cleaned
            .aborted
            .extend(aborted.iter().filter(|it| it.marker >= self.tiered_end));
        let len = cleaned.frames.len();
        self.totals.bytes_before += frames.len() as u64;
        self.totals.bytes_after += len as u64;
        self.totals.records_removed += cleaned.removed;
        let is_changed = cleaned.frames != frames || cleaned.aborted.len() != aborted.len();
        if !is_changed && len * MERGE_FACTOR > self.object_bytes {
            return self.end_group();
        }
        let joins = self.group.as_ref().is_some_and(|group| {
            group.builder.offsets().end == base && group.builder.len() + len <= self.object_bytes
        });
        if !joins {
            self.end_group();
        }
        let group = self.group.get_or_insert_with(|| Group {
            builder: ObjectBuilder::new(self.log, base),
            aborted: Vec::new(),
            needs_upload: false,
        });
        group.needs_upload = is_changed || joins;
        group.aborted.extend(cleaned.aborted);
        let pushed = group.builder.push(&cleaned.frames, usize::MAX);
        pushed.expect("compaction keeps the offsets of frames");
    }

    pub(super) fn end_group(&mut self) {
        if let Some(group) = self.group.take().filter(|group| group.needs_upload) {
            let aborted = group.aborted.iter().map(|aborted| AbortedRange {
                producer: aborted.producer,
                first: aborted.first,
                marker: aborted.marker,
            });
            self.ready.push_back(group.builder.finish(aborted));
        }
    }
}
