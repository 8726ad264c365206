//! Filters one frame at a time. Does no I/O and holds no borrowed state, so that a large compressed
//! batch can be processed on another thread.

use super::{AbortedTransactions, OpenTransactions, RecordFilter};
use millrace_model::batch::Filtered;
use millrace_model::{Frame, FrameFilter, Timestamp};
use std::sync::Arc;

/// The retained part of a frame.
#[derive(Debug)]
pub(crate) enum FilteredFrame {
    /// The whole frame, possibly with a new delete horizon.
    Whole { delete_horizon: Timestamp },
    /// A rewritten frame without the `removed` records.
    Partial { frame: Vec<u8>, removed: u32 },
    /// No records; all `removed` records were dropped.
    Empty { removed: u32 },
}

/// Removes obsolete records from frames, reusing its buffers between them.
pub(crate) struct FrameCleaner {
    pub(crate) record_filter: RecordFilter,
    pub(crate) filter: FrameFilter,
    pub(crate) seed: u32,
    pub(crate) aborted: Arc<AbortedTransactions>,
    pub(crate) open_transactions: OpenTransactions,
}

impl FrameCleaner {
    /// Filters the next frame. Frames must be passed in log order, from the start of the log.
    pub(crate) fn filter_frame(&mut self, frame: &Frame<'_>) -> FilteredFrame {
        let batch = frame.batch();
        let attributes = batch.header().attributes;
        if attributes.is_control() {
            return self.filter_marker(frame);
        }
        if !attributes.is_transactional() {
            return self.filter_records(frame);
        }
        let filtered = match self.aborted.contains(frame) {
            true => FilteredFrame::Empty {
                removed: frame.header().record_count,
            },
            false => self.filter_records(frame),
        };
        if !matches!(filtered, FilteredFrame::Empty { .. }) {
            self.open_transactions
                .mark_retained(batch.header().producer_id);
        }
        filtered
    }

    /// Handles a control batch. Its key is a record type, not one of the topic's keys.
    fn filter_marker(&mut self, frame: &Frame<'_>) -> FilteredFrame {
        let (header, batch) = (frame.header(), frame.batch());
        if self
            .open_transactions
            .handle_marker(batch.header().producer_id)
        {
            let delete_horizon = Timestamp::default();
            return FilteredFrame::Whole { delete_horizon };
        }
        let is_copied = header.next_offset() <= self.record_filter.tombstones_from;
        match is_copied && self.record_filter.is_expired(header.delete_horizon) {
            true => FilteredFrame::Empty {
                removed: header.record_count,
            },
            false => FilteredFrame::Whole {
                delete_horizon: self
                    .record_filter
                    .delete_horizon(header.delete_horizon, header.next_offset()),
            },
        }
    }

    fn filter_records(&mut self, frame: &Frame<'_>) -> FilteredFrame {
        let header = frame.header();
        let (current_horizon, mut has_tombstone) = (header.delete_horizon, false);
        let filtered = self.filter.filter(frame, |records, retain_flags| {
            has_tombstone |=
                self.record_filter
                    .select_records(records, current_horizon, retain_flags)?;
            Ok(())
        });
        let delete_horizon = match has_tombstone {
            true => self
                .record_filter
                .delete_horizon(current_horizon, header.next_offset()),
            false => Timestamp::default(),
        };
        match filtered {
            // Keep an unreadable batch unchanged and leave it to consumers.
            Err(_) => FilteredFrame::Whole {
                delete_horizon: current_horizon,
            },
            Ok(Filtered { kept: 0, removed }) => FilteredFrame::Empty { removed },
            Ok(Filtered { removed: 0, .. }) => FilteredFrame::Whole { delete_horizon },
            Ok(Filtered { removed, .. }) => {
                let mut retained = Vec::new();
                match self
                    .filter
                    .write(frame, delete_horizon, self.seed, &mut retained)
                {
                    Ok(()) => FilteredFrame::Partial {
                        frame: retained,
                        removed,
                    },
                    Err(_) => FilteredFrame::Whole { delete_horizon },
                }
            }
        }
    }
}
