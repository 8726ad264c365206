//! A write-ahead journal shared by many logs. Their small batches become durable through one
//! sequence of writes to a single file, and reach the logs' own files later, in larger writes.
//!
//! | file | purpose |
//! | --- | --- |
//! | `codec` | the on-disk format |
//! | `reader` | recovers the contents after a crash |
//! | `ring` | places the next write and decides when old writes may be overwritten |
//! | `held` | tracks which runs are still needed |
//! | `queue` | the writes that are placed and not yet durable |
//! | `commit` | decides which shard writes, and wakes the others |
//! | `handle` | a shard's handle on the journal |
//! | `submit` | moves a shard's frames into the queue |
//! | `file` | creates and opens the file |
//! | `carry` | rewrites runs that would block a chunk indefinitely |
//! | `writer` | performs the writes |
//! | `shared` | the journal methods of `Storage` |
//!
//! The first six do no I/O. The log's side is in `log/journal.rs` and `log/replay.rs`.
//! `storage/FORMAT.md` specifies
//! the format and explains why each crash point is safe.

mod carry;
mod codec;
mod commit;
mod file;
mod handle;
mod held;
mod queue;
mod reader;
mod ring;
mod shared;
mod submit;
mod writer;

#[cfg(test)]
mod tests;

use crate::disk::BLOCK_LEN;
pub(crate) use codec::JournalRun;
use codec::{HEADER_LEN, JournalWrite, LABEL_BLOCKS, Label, Shape};
pub(crate) use file::visit_runs;
pub use file::{JournalGrowth, JournalPlan, JournaledLog};
pub(crate) use handle::Journal;
pub use handle::{JournalReport, SharedJournal};
pub(crate) use held::LogProgress;
use reader::{Blocks, RecoveredJournal};
pub use shared::{JournalDrainReport, JournalStats};
use std::cell::Cell;
use std::convert::Infallible;
use std::ops::Range;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

/// An in-memory journal file.
struct Image<'a> {
    file: &'a [u8],
    /// The number of blocks read so far.
    blocks_read: Cell<usize>,
}

impl Blocks for Image<'_> {
    type Error = Infallible;

    async fn read(&self, blocks: Range<u32>) -> Result<Vec<u8>, Infallible> {
        let at = |block: u32| (block as usize * BLOCK_LEN).min(self.file.len());
        self.blocks_read.set(self.blocks_read.get() + blocks.len());
        Ok(self.file[at(blocks.start)..at(blocks.end)].to_vec())
    }
}

/// Reads an in-memory journal. Returns `None` if its label is invalid.
fn read_image(file: &[u8]) -> Option<(Label, RecoveredJournal)> {
    read_counting(file).map(|(label, recovered, _)| (label, recovered))
}

/// Like `read_image`, but also returns the number of blocks read.
fn read_counting(file: &[u8]) -> Option<(Label, RecoveredJournal, usize)> {
    let label = Label::decode(&file[..file.len().min(LABEL_BLOCKS as usize * BLOCK_LEN)]).ok()?;
    let image = Image {
        file,
        blocks_read: Cell::new(0),
    };
    let reading = pin!(reader::read(&image, label.shape, label.seed()));
    match reading.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok(recovered)) => Some((label, recovered, image.blocks_read.get())),
        Poll::Pending => unreachable!("in-memory reads never wait"),
    }
}

/// The body of a fuzz target. The input describes journal blocks and selects which of them get
/// valid headers, so that the code behind the checksums is reached.
pub(crate) fn fuzz(bytes: &[u8]) {
    let shape = Shape::new(4, 3).expect("a small journal");
    let label = Label { shape, id: 1 };
    let mut file = label.encode();
    file.resize(shape.bytes() as usize, 0);
    for (block, input) in (LABEL_BLOCKS..shape.blocks()).zip(bytes.chunks(24)) {
        let at = block as usize * BLOCK_LEN;
        let field = |n: usize| input.get(n).copied().unwrap_or(0);
        file[at..at + input.len()].copy_from_slice(input);
        if field(0) % 4 == 0 {
            continue;
        }
        let serial = u64::from(field(1) % 16) + 1;
        let tail = (u64::from(field(2) % 16), u32::from(field(3) % 16));
        let now = millrace_model::Timestamp(0);
        let header = JournalWrite {
            is_closing: field(8) % 8 == 1,
            ..JournalWrite::new(serial, tail, u32::from(field(4) % 4), now)
        };
        let len = usize::from(field(5) % 3) * BLOCK_LEN + HEADER_LEN + usize::from(field(6));
        let end = (at + len).min(file.len());
        let runs: &[usize] = match field(7) % 2 == 0 && end - at >= 2 * HEADER_LEN {
            true => &[HEADER_LEN],
            false => &[],
        };
        header.seal(&mut file[at..end], runs.iter().copied(), label.seed());
    }
    let (_, recovered) = read_image(&file).expect("the label was just created");
    for write in &recovered.writes {
        let blocks = &write.blocks;
        assert!(blocks.start < blocks.end && blocks.end <= shape.blocks());
        assert!(
            write.serial < recovered.serial,
            "the next write has the next serial"
        );
    }
}
