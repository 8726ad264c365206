//! Reconstructs the producer state and the transactions of sealed segments from footers and frames.

use super::Log;
use crate::ReadError;
use crate::aborted::SegmentTransactions;
use crate::disk::{Disk, DiskError, File};
use crate::footer::Footer;
use crate::producers::{self, Producers};
use crate::scan::Item;
use crate::segment::Segment;
use millrace_model::Offset;

/// Reads the producer state at earlier offsets.
pub(super) struct ProducerHistory<'a, D: Disk> {
    log: &'a Log<D>,
}

impl<'a, D: Disk> ProducerHistory<'a, D> {
    pub(super) const fn new(log: &'a Log<D>) -> Self {
        Self { log }
    }

    /// Rebuilds a sealed segment's transaction index from its frames because its footer is damaged.
    /// Returns `None` if the log's segments have changed.
    pub(super) async fn scan_transactions(
        &self,
        segment: &Segment,
    ) -> Result<Option<SegmentTransactions>, ReadError> {
        let Some(mut producers) = self.producers_before(segment.base).await? else {
            return Ok(None);
        };
        Ok(self.apply_segment(segment, &mut producers).await?)
    }

    /// Rebuilds the producer state at the start of a segment from the last valid footer before it
    /// and the frames in between.
    pub(super) async fn producers_before(
        &self,
        base: Offset,
    ) -> Result<Option<Producers>, DiskError> {
        let (mut at, mut intermediate) = (base, Vec::new());
        let mut producers = loop {
            let Some(segment) = self.segment_before(at) else {
                break self.deleted_producers(at);
            };
            if let Some(producers) = self.producers_after(&segment).await? {
                break producers;
            }
            at = segment.base;
            intermediate.push(segment);
        };
        for segment in intermediate.iter().rev() {
            if self.apply_segment(segment, &mut producers).await?.is_none() {
                return Ok(None);
            }
        }
        Ok(Some(producers))
    }

    fn segment_before(&self, base: Offset) -> Option<Segment> {
        let state = self.log.state();
        state
            .segments
            .containing(Offset(base.0.checked_sub(1)?))
            .cloned()
    }

    fn deleted_producers(&self, end: Offset) -> Producers {
        let state = self.log.state();
        let deleted = state.deleted.as_ref().filter(|deleted| deleted.end == end);
        let producers = deleted.and_then(|deleted| producers::decode(&deleted.producers).ok());
        producers.unwrap_or_default()
    }

    /// Reads the producer state at the end of a segment from its footer, if that is valid.
    async fn producers_after(&self, segment: &Segment) -> Result<Option<Producers>, DiskError> {
        let Some((footer_at, footer_len)) = segment.footer() else {
            return Ok(None);
        };
        let Some(file) = self.log.open_version(self.log.key_of(segment)).await? else {
            return Ok(None);
        };
        let page = file.read_at(footer_at.0, footer_len as usize).await?;
        let seed = self.log.id().checksum_seed();
        let footer = Footer::decode(page.as_ref(), seed, segment.base, segment.end);
        Ok(footer.and_then(|footer| footer.producers()).ok())
    }

    /// Applies a segment's frames to `producers`, and returns the segment's transaction index.
    async fn apply_segment(
        &self,
        segment: &Segment,
        producers: &mut Producers,
    ) -> Result<Option<SegmentTransactions>, DiskError> {
        let Some(file) = self.log.open_version(self.log.key_of(segment)).await? else {
            return Ok(None);
        };
        let (seed, base, end) = (self.log.id().checksum_seed(), segment.base, segment.end);
        let mut transactions = SegmentTransactions::default();
        let storage = self.log.storage();
        let scanned = storage.scan(&file, seed, base, Some(end), |_, item| {
            if let Item::Frame(frame) = item {
                if let Some(aborted) = producers.apply_frame(frame) {
                    transactions.push(aborted);
                }
                producers.confirm_below(frame.next);
            }
        });
        scanned.await?;
        transactions.close(producers.first_open());
        Ok(Some(transactions))
    }
}
