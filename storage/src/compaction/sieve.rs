//! What is left of a frame. Pure, and without a reference to anything else: for a large compressed batch that is work for
//! another thread.

use super::{Aborted, Judge, Unfinished};
use millrace_model::batch::Filtered;
use millrace_model::{Frame, FrameFilter, Timestamp};
use std::sync::Arc;

/// What is left of a frame.
#[derive(Debug)]
pub(crate) enum Left {
    /// All of it; perhaps it has another delete horizon from now on.
    Whole { delete_horizon: Timestamp },
    /// Another frame, without so many records.
    Part { frame: Vec<u8>, removed: u32 },
    /// None of its records, of which there were so many.
    Nothing { removed: u32 },
}

/// Takes out of each frame what does not stay, keeping its buffers.
pub(crate) struct Sieve {
    pub(crate) judge: Judge,
    pub(crate) filter: FrameFilter,
    pub(crate) seed: u32,
    pub(crate) aborted: Arc<Aborted>,
    pub(crate) unfinished: Unfinished,
}

impl Sieve {
    /// What is left of the frame that follows. Frames come in the order of the log, from its start on.
    pub(crate) fn pass(&mut self, frame: &Frame<'_>) -> Left {
        let batch = frame.batch();
        let attributes = batch.header().attributes;
        if attributes.is_control() {
            return self.pass_marker(frame);
        }
        if !attributes.is_transactional() {
            return self.pass_records(frame);
        }
        let left = match self.aborted.has(frame) {
            true => Left::Nothing {
                removed: frame.header().record_count,
            },
            false => self.pass_records(frame),
        };
        if !matches!(left, Left::Nothing { .. }) {
            self.unfinished.stays(batch.header().producer_id);
        }
        left
    }

    /// A control record has a type for its key, and is none of its topic's keys.
    fn pass_marker(&mut self, frame: &Frame<'_>) -> Left {
        let (header, batch) = (frame.header(), frame.batch());
        if self.unfinished.ends(batch.header().producer_id) {
            let delete_horizon = Timestamp::default();
            return Left::Whole { delete_horizon };
        }
        let is_copied = header.next_offset() <= self.judge.tombstones_from;
        match is_copied && self.judge.is_over(header.delete_horizon) {
            true => Left::Nothing {
                removed: header.record_count,
            },
            false => Left::Whole {
                delete_horizon: self
                    .judge
                    .delete_horizon(header.delete_horizon, header.next_offset()),
            },
        }
    }

    fn pass_records(&mut self, frame: &Frame<'_>) -> Left {
        let header = frame.header();
        let (known, mut has_deletion) = (header.delete_horizon, false);
        let filtered = self.filter.filter(frame, |records, stays| {
            has_deletion = self.judge.judge(records, known, stays)?;
            Ok(())
        });
        let delete_horizon = match has_deletion {
            true => self.judge.delete_horizon(known, header.next_offset()),
            false => Timestamp::default(),
        };
        match filtered {
            // Whatever it is, its readers have to make something of it.
            Err(_) => Left::Whole {
                delete_horizon: known,
            },
            Ok(Filtered { kept: 0, removed }) => Left::Nothing { removed },
            Ok(Filtered { removed: 0, .. }) => Left::Whole { delete_horizon },
            Ok(Filtered { removed, .. }) => {
                let mut left = Vec::new();
                match self
                    .filter
                    .write(frame, delete_horizon, self.seed, &mut left)
                {
                    Ok(()) => Left::Part {
                        frame: left,
                        removed,
                    },
                    Err(_) => Left::Whole { delete_horizon },
                }
            }
        }
    }
}
