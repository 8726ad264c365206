//! Reads the frames of a sealed segment sequentially, using large reads.

use super::compact::EarlyExit;
use crate::IoClass;
use crate::disk::{Disk, File};
use crate::position::Position;
use crate::scan::{Item, Scanner, Step, Stop};
use crate::segment::Segment;
use crate::storage::Shared;
use millrace_model::{FRAME_HEADER_LEN, Frame, Offset};
use std::rc::Rc;

/// The read size, large enough for full device throughput.
const READ_LEN: u64 = 1 << 20;

/// A cursor over a segment's frames, for compaction.
pub(super) struct SegmentCursor<D: Disk> {
    storage: Rc<Shared<D>>,
    file: Rc<D::File>,
    seed: u32,
    base: Offset,
    scanner: Scanner,
    data_end: Position,
    window: Vec<u8>,
    /// The number of bytes of the window that have been consumed.
    consumed: usize,
    read_to: u64,
}

impl<D: Disk> SegmentCursor<D> {
    /// Creates a cursor at the start of the segment.
    pub(super) fn new(
        storage: Rc<Shared<D>>,
        file: Rc<D::File>,
        seed: u32,
        segment: &Segment,
    ) -> Self {
        Self {
            storage,
            file,
            seed,
            base: segment.base,
            scanner: Scanner::new(seed, segment.base),
            data_end: segment.data_end,
            window: Vec::new(),
            consumed: 0,
            read_to: 0,
        }
    }

    /// Returns the next validated frame, or `None` after the last one.
    pub(super) async fn next(&mut self) -> Result<Option<Frame<'_>>, EarlyExit> {
        let from = loop {
            if self.scanner.position() >= self.data_end {
                return Ok(None);
            }
            let (from, at_end) = (self.consumed, self.read_to >= self.data_end.0);
            match self.scanner.step(&self.window[from..], at_end) {
                Step::Item(_, Item::Write(_)) => self.consumed += FRAME_HEADER_LEN,
                Step::Item(_, Item::Frame(frame)) => {
                    self.consumed += frame.len;
                    break from;
                }
                Step::NeedBytes(_) => self.read().await?,
                Step::Stop(stop) => return Err(self.damage_error(&stop)),
            }
        };
        match Frame::check_stored(&self.window[from..self.consumed], self.seed) {
            Ok(frame) => Ok(Some(frame)),
            Err(error) => Err(self.damage_error(&Stop::Invalid(error))),
        }
    }

    async fn read(&mut self) -> Result<(), EarlyExit> {
        let remaining = self.data_end.block_ceil().0 - self.read_to;
        let len = remaining.min(READ_LEN) as usize;
        let permit = self.storage.scheduler.admit(IoClass::Compaction, len).await;
        let page = self.file.read_at(self.read_to, len).await?;
        drop(permit);
        self.window.drain(..self.consumed);
        self.consumed = 0;
        self.window.extend_from_slice(page.as_ref());
        // If the file is too short, the next step reports it.
        self.read_to += remaining.min(READ_LEN);
        Ok(())
    }

    fn damage_error(&self, stop: &Stop) -> EarlyExit {
        EarlyExit::Corrupt(self.base, self.scanner.position(), stop.to_string())
    }
}
