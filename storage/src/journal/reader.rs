//! Recovers a journal after a crash by finding every complete write from the tail on. Does no I/O;
//! the caller supplies the blocks.
//!
//! Only one write is in flight at a time, so each write proves that its predecessor was durable.
//! The chain of serials therefore normally ends at the last write; a torn write there was never
//! acknowledged and is dropped entirely. If a later write exists anyway, the missing data was
//! acknowledged and the journal is damaged.

use super::codec::{JournalRun, JournalWrite, Shape};
use crate::disk::BLOCK_LEN;
use std::ops::Range;

/// A source of journal blocks.
#[allow(
    async_fn_in_trait,
    reason = "a shard is one thread; no future here is Send"
)]
pub(crate) trait Blocks {
    type Error;

    /// Reads a range of blocks. Returns fewer only at the end of the file.
    async fn read(&self, blocks: Range<u32>) -> Result<Vec<u8>, Self::Error>;
}

/// A complete run and the location of its frames in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LocatedRun {
    pub(crate) run: JournalRun,
    pub(crate) frames: Range<u64>,
}

impl LocatedRun {
    /// Returns the size of its frames in bytes.
    pub(crate) const fn len(&self) -> usize {
        (self.frames.end - self.frames.start) as usize
    }
}

/// A complete write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RecoveredWrite {
    pub(crate) serial: u64,
    pub(crate) blocks: Range<u32>,
    pub(crate) runs: Vec<LocatedRun>,
}

/// The recovered contents of a journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RecoveredJournal {
    /// The writes from the tail on, oldest first.
    pub(crate) writes: Vec<RecoveredWrite>,
    /// Serial of the next write.
    pub(crate) serial: u64,
    /// The block for the next write: after the last write, or at the start of the next chunk.
    pub(crate) head: u32,
    /// Serial of the oldest needed write, according to the last valid header.
    pub(crate) tail: u64,
    /// The latest start epoch.
    pub(crate) epoch: u32,
    /// Whether acknowledged data is missing.
    pub(crate) is_damaged: bool,
}

/// A valid write header and its block number.
#[derive(Clone, Copy, Debug)]
struct Header {
    write: JournalWrite,
    block: u32,
}

impl Header {
    /// Parses the header at the start of `bytes`, which were read from `block`.
    fn parse(bytes: &[u8], block: u32, shape: Shape, seed: u32) -> Option<Self> {
        let write = JournalWrite::parse(bytes, seed).ok()?;
        let is_in_file = (shape.first_of(0)..shape.blocks()).contains(&write.tail.1);
        is_in_file.then_some(Self { write, block })
    }
}

struct Reader<'a, B> {
    blocks: &'a B,
    shape: Shape,
    seed: u32,
    /// The most recently read chunk, cached because consecutive reads usually hit the same one.
    chunk: Option<(u32, Vec<u8>)>,
}

/// Reads a journal, given the shape and checksum seed from its label.
pub(crate) async fn read<B: Blocks>(
    blocks: &B,
    shape: Shape,
    seed: u32,
) -> Result<RecoveredJournal, B::Error> {
    let mut reader = Reader {
        blocks,
        shape,
        seed,
        chunk: None,
    };
    let mut heads = Vec::new();
    for chunk in 0..shape.chunks {
        heads.extend(reader.head_of(chunk).await?);
    }
    let newest = heads
        .iter()
        .max_by_key(|head| (head.write.epoch, head.write.serial));
    if let Some(Header { write, block }) = newest.filter(|newest| newest.write.is_closing) {
        // The journal is empty, because any later write would have overwritten this one.
        return Ok(RecoveredJournal {
            writes: Vec::new(),
            serial: write.serial,
            head: *block,
            tail: write.serial,
            epoch: write.epoch,
            is_damaged: false,
        });
    }
    let mut recovered = RecoveredJournal {
        writes: Vec::new(),
        serial: 1,
        head: shape.first_of(0),
        tail: 1,
        epoch: 0,
        is_damaged: false,
    };
    let mut latest = 0;
    if let Some(newest) = newest {
        let last = reader.last_of_chunk(*newest).await?;
        (recovered.serial, recovered.head) = last.write.tail;
        (recovered.tail, latest) = (recovered.serial, last.write.epoch);
    }
    loop {
        while let Some((epoch, write)) = reader.next_write(&recovered, &heads).await? {
            recovered.epoch = recovered.epoch.max(epoch);
            recovered.serial += 1;
            recovered.head = write.blocks.end;
            recovered.writes.push(write);
        }
        let Some(later_write) = reader.find_later_write(&recovered, &heads).await? else {
            // If a torn write starts the next chunk, the next write must overwrite it. Otherwise
            // its header would still appear to be the newest.
            let next =
                shape.first_of(shape.next_chunk(shape.chunk_of(recovered.head.saturating_sub(1))));
            let is_torn =
                |head: &Header| head.block == next && head.write.serial == recovered.serial;
            if heads.iter().any(is_torn) {
                recovered.head = next;
            }
            recovered.epoch = recovered.epoch.max(latest);
            return Ok(recovered);
        };
        recovered.is_damaged = true;
        (recovered.serial, recovered.head) = (later_write.write.serial, later_write.block);
    }
}

impl<B: Blocks> Reader<'_, B> {
    /// Reads only the header at the start of a chunk.
    async fn head_of(&self, chunk: u32) -> Result<Option<Header>, B::Error> {
        let block = self.shape.first_of(chunk);
        let bytes = self.blocks.read(block..block + 1).await?;
        Ok(Header::parse(&bytes, block, self.shape, self.seed))
    }

    /// Follows the chain from a chunk's first header and returns the last header in it.
    async fn last_of_chunk(&mut self, first: Header) -> Result<Header, B::Error> {
        let mut last = first;
        loop {
            let at = u64::from(last.block) + u64::from(last.write.blocks());
            let next = match u32::try_from(at) {
                Ok(at) if self.is_in_chunk_of(first.block, at) => self.header(at).await?,
                _ => None,
            };
            let follows = |next: &Header| {
                next.write.serial == last.write.serial + 1 && next.write.epoch >= last.write.epoch
            };
            match next.filter(follows) {
                Some(next) => last = next,
                None => return Ok(last),
            }
        }
    }

    /// Returns the next write in the chain and its epoch, if it is complete.
    async fn next_write(
        &mut self,
        recovered: &RecoveredJournal,
        heads: &[Header],
    ) -> Result<Option<(u32, RecoveredWrite)>, B::Error> {
        // The write follows its predecessor or starts the next chunk, whose first header is already
        // known.
        let last = self.shape.chunk_of(recovered.head.saturating_sub(1));
        let adjacent = match recovered.head < self.shape.end_of(last) {
            true => self.header(recovered.head).await?,
            false => None,
        };
        let start = self.shape.first_of(self.shape.next_chunk(last));
        let at_start = heads.iter().find(|head| head.block == start).copied();
        let mut next: Option<(u32, RecoveredWrite)> = None;
        for header in adjacent.into_iter().chain(at_start) {
            let is_next =
                header.write.serial == recovered.serial && header.write.epoch >= recovered.epoch;
            // A write after a restart may not have fitted where an earlier torn write is, so both
            // places may have this serial.
            let is_newer = next.as_ref().is_none_or(|next| header.write.epoch > next.0);
            if is_next
                && is_newer
                && let Some(write) = self.read_complete_write(header).await?
            {
                next = Some((header.write.epoch, write));
            }
        }
        Ok(next)
    }

    async fn read_complete_write(
        &mut self,
        header: Header,
    ) -> Result<Option<RecoveredWrite>, B::Error> {
        let Header { write, block } = header;
        let seed = self.seed;
        let Some(end) = block.checked_add(write.blocks()) else {
            return Ok(None);
        };
        let bytes = self.bytes_from(block).await?;
        let Ok(runs) = write.runs(bytes, seed) else {
            return Ok(None);
        };
        let start = u64::from(block) * BLOCK_LEN as u64;
        let runs = runs.into_iter().map(|(run, frames)| LocatedRun {
            run,
            frames: start + frames.start as u64..start + frames.end as u64,
        });
        Ok(Some(RecoveredWrite {
            serial: write.serial,
            blocks: block..end,
            runs: runs.collect(),
        }))
    }

    /// Returns the earliest write beyond the end of the chain. One exists only if the journal is
    /// damaged.
    async fn find_later_write(
        &mut self,
        recovered: &RecoveredJournal,
        heads: &[Header],
    ) -> Result<Option<Header>, B::Error> {
        let last = self.shape.chunk_of(recovered.head.saturating_sub(1));
        let next = self.shape.next_chunk(last);
        let mut candidates: Vec<Header> = heads.to_vec();
        for blocks in [
            recovered.head..self.shape.end_of(last),
            self.shape.first_of(next)..self.shape.end_of(next),
        ] {
            for block in blocks {
                candidates.extend(self.header(block).await?);
            }
        }
        candidates.retain(|header| header.write.serial > recovered.serial);
        Ok(candidates
            .into_iter()
            .min_by_key(|header| header.write.serial))
    }

    async fn header(&mut self, block: u32) -> Result<Option<Header>, B::Error> {
        let (shape, seed) = (self.shape, self.seed);
        let bytes = self.bytes_from(block).await?;
        Ok(Header::parse(bytes, block, shape, seed))
    }

    /// Returns the bytes from `block` to the end of its chunk.
    async fn bytes_from(&mut self, block: u32) -> Result<&[u8], B::Error> {
        let chunk = self.shape.chunk_of(block);
        let start = chunk * self.shape.chunk_blocks;
        if self
            .chunk
            .as_ref()
            .is_none_or(|(cached_chunk, _)| *cached_chunk != chunk)
        {
            let bytes = self.blocks.read(start..self.shape.end_of(chunk)).await?;
            self.chunk = Some((chunk, bytes));
        }
        let (_, bytes) = self.chunk.as_ref().expect("the data was just read");
        Ok(bytes
            .get((block - start) as usize * BLOCK_LEN..)
            .unwrap_or_default())
    }

    fn is_in_chunk_of(&self, block: u32, other: u32) -> bool {
        other < self.shape.end_of(self.shape.chunk_of(block))
    }
}
