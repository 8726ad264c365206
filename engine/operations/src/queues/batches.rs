//! Separates the records of a read from the offsets that have nothing to deliver, and assembles the
//! batches of a response.

use std::ops::Range;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use millrace_groups::share::ShareSettings;
use millrace_model::batch::BatchSlice;
use millrace_model::{
    BatchHeader, Compression, Decompressor, ErrorCode, FRAME_HEADER_LEN, FrameHeader, LogId,
    Offset, RecordBatch, Timestamp, TopicSettings,
};
use millrace_shard::pages::local_page::share;
use millrace_shard::pages::{Frames, Run};
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;

use super::REDRIVE_EPOCH;
use crate::log_io::{Source, aborted_in, headers, is_aborted, may_stall, try_read};

/// Smaller batches are copied, which is cheaper than a reference and an entry in a vectored write.
const COPY_THRESHOLD: usize = 2 << 10;

/// An uncompressed batch of this size is cut down to the acquired records if they are at most half
/// of it. Otherwise each of its consumers would receive all of it.
const SLICE_THRESHOLD: usize = 32 << 10;

/// A batch in a page of the log.
pub(super) struct Batch {
    frame: Run,
    header: BatchHeader,
}

impl Batch {
    /// Splits runs into their batches.
    pub(super) fn all(runs: &[Run]) -> impl Iterator<Item = Self> {
        runs.iter().flat_map(|run| {
            let mut headers = headers(run).peekable();
            let frame_at = |at: usize| run.range.start + at - FRAME_HEADER_LEN;
            std::iter::from_fn(move || {
                let (at, header) = headers.next()?;
                let end = headers
                    .peek()
                    .map_or(run.range.end, |next| frame_at(next.0));
                let frame = Run {
                    page: run.page.clone(),
                    range: frame_at(at)..end,
                    base: header.base_offset,
                    next: header
                        .base_offset
                        .plus(u64::from(header.last_offset_delta) + 1),
                };
                Some(Self { frame, header })
            })
        })
    }

    pub(super) fn offsets(&self) -> Range<Offset> {
        self.frame.base..self.frame.next
    }

    pub(super) fn len(&self) -> usize {
        self.header.len
    }

    pub(super) fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// Returns when the leader of `log` stored this batch.
    pub(super) fn append_time(&self, log: LogId) -> Option<Timestamp> {
        let header = FrameHeader::parse(self.frame.as_bytes(), log.checksum_seed());
        header.ok().map(|it| it.append_timestamp)
    }

    /// Returns whether the broker chose the size of this batch, which no client can then limit.
    pub(super) fn is_built_by_broker(&self, topic: &TopicSettings) -> bool {
        topic.delays()
            || topic.dead_letter_group_enable
            || self.header.producer_epoch == REDRIVE_EPOCH
    }

    /// Runs `work` on a copy of the batch, on another thread if decoding it may take long.
    pub(super) async fn decode<T: Send + 'static>(
        &self,
        work: impl FnOnce(&[u8]) -> T + Send + 'static,
    ) -> T {
        let items = match self.header.compression {
            Compression::None => self.len() / 64,
            _ => usize::MAX,
        };
        let bytes = self.bytes().to_vec();
        Box::pin(offload(items, move || work(&bytes))).await
    }

    fn bytes(&self) -> &[u8] {
        &self.frame.as_bytes()[FRAME_HEADER_LEN..][..self.len()]
    }
}

/// The result of one read.
pub(super) struct Portion {
    pub(super) batches: Vec<Batch>,
    /// Compacted offsets, transaction markers and aborted batches. Clients allocate memory for
    /// each acquired offset, so these are never acquired.
    pub(super) holes: Vec<Range<Offset>>,
    pub(super) end: Offset,
    /// The bytes that were read.
    pub(super) len: usize,
}

impl Portion {
    /// Like [`Self::read`], but fails instead of waiting for a stalled disk, because the request may
    /// also have partitions on healthy ones.
    pub(super) async fn read_unless_stalled(
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        range: Range<Offset>,
        limit: usize,
        settings: &Rc<ShareSettings>,
    ) -> Result<Option<Self>, ErrorCode> {
        if !may_stall(shard, partition, range.start) {
            return Self::read(shard, partition, range, limit, settings).await;
        }
        let (owner, owned, settings) =
            (Rc::clone(shard), Rc::clone(partition), Rc::clone(settings));
        let reading =
            Box::pin(async move { Self::read(&owner, &owned, range, limit, &settings).await });
        let read = shard.directories().unless_stalled(partition, reading).await;
        read.unwrap_or(Err(ErrorCode::KafkaStorageError))
    }

    /// Reads up to `limit` bytes, or one larger batch. Returns `None` if the records are in the
    /// object store and not loaded yet.
    pub(super) async fn read(
        shard: &Shard,
        partition: &Rc<Partition>,
        range: Range<Offset>,
        limit: usize,
        settings: &ShareSettings,
    ) -> Result<Option<Self>, ErrorCode> {
        let Some((read, _)) = try_read(shard, partition, range, limit, Source::Memory).await?
        else {
            return Ok(None);
        };
        let runs = &read.runs;
        let end = runs.last().ok_or(ErrorCode::OffsetNotAvailable)?.next;
        let mut batches: Vec<_> = Batch::all(runs).collect();
        let is_transactional = |it: &Batch| it.header.attributes.is_transactional();
        let aborted = match settings.read_committed && batches.iter().any(is_transactional) {
            true => aborted_in(partition, &read).await?,
            false => Some(Vec::new()),
        };
        let Some(aborted) = aborted else {
            return Ok(None);
        };
        let undeliverable = batches.extract_if(.., |Batch { header, .. }| {
            header.record_count == 0
                || header.attributes.is_control()
                || is_aborted(header, &aborted)
        });
        let mut holes: Vec<_> = undeliverable.map(|it| it.offsets()).collect();
        for batch in &batches {
            if batch.header.record_count <= batch.header.last_offset_delta {
                let offsets = batch.offsets();
                // The consumer rejects a batch that cannot be decoded.
                let batch_holes = batch.decode(move |bytes| holes_in(bytes, offsets)).await;
                holes.extend(batch_holes.unwrap_or_default());
            }
        }
        Ok(Some(Self {
            batches,
            holes,
            end,
            len: runs.iter().map(|run| run.range.len()).sum(),
        }))
    }

    /// Estimates the size of the next `records` records.
    pub(super) fn estimate_len(&self, records: u64) -> usize {
        self.batches.last().map_or(usize::MAX, |last| {
            let len = last.frame.range.len() as u64 * records / u64::from(last.header.record_count);
            usize::try_from(len).unwrap_or(usize::MAX)
        })
    }
}

/// Returns the offsets that compaction has removed from a batch.
fn holes_in(batch: &[u8], mut rest: Range<Offset>) -> Option<Vec<Range<Offset>>> {
    let (mut holes, mut scratch) = (Vec::new(), Decompressor::new());
    let read = RecordBatch::check(batch)
        .ok()?
        .visit_records(&mut scratch, |records| {
            for record in records {
                let offset = record?.offset;
                if offset > rest.start {
                    holes.push(rest.start..offset);
                }
                rest.start = offset.plus(1);
            }
            Ok(())
        });
    read.ok()?;
    holes.push(rest);
    Some(holes)
}

/// The batches of a response.
#[derive(Default)]
pub(super) struct Chunks {
    chunks: Vec<Bytes>,
    /// Copied bytes that follow the chunks.
    copied: BytesMut,
}

impl Chunks {
    /// Adds a batch of which the consumer needs `offsets`. Returns the bytes added.
    pub(super) fn push(
        &mut self,
        partition: &Partition,
        batch: &Batch,
        offsets: Range<Offset>,
    ) -> usize {
        let is_small_part =
            2 * (offsets.end.0 - offsets.start.0) <= u64::from(batch.header.record_count);
        let is_last_part = offsets.end == batch.frame.next;
        let slice = (is_small_part && batch.len() >= SLICE_THRESHOLD)
            .then(|| BatchSlice::of(batch.bytes(), offsets))
            .flatten();
        if slice.is_none() || is_last_part {
            partition.count_consumed(&batch.frame);
        }
        let (header, part) = match &slice {
            Some(slice) => (&slice.header[..], slice.records.clone()),
            None => (&[][..], 0..batch.len()),
        };
        let len = header.len() + part.len();
        self.copied.extend_from_slice(header);
        if len < COPY_THRESHOLD {
            self.copied.extend_from_slice(&batch.bytes()[part]);
        } else {
            self.flush();
            let page = share(Frames(batch.frame.clone()));
            self.chunks
                .push(page.slice(FRAME_HEADER_LEN + part.start..FRAME_HEADER_LEN + part.end));
        }
        len
    }

    pub(super) fn finish(mut self) -> Vec<Bytes> {
        self.flush();
        self.chunks
    }

    fn flush(&mut self) {
        if !self.copied.is_empty() {
            self.chunks.push(self.copied.split().freeze());
        }
    }
}
