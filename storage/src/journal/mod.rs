//! A journal that many logs share: small batches of all of them become durable by one write at a time to one file, and reach
//! their own logs later, in larger writes.
//!
//! | file | what it does |
//! | --- | --- |
//! | `codec` | the bytes |
//! | `reader` | finds what a crash has left |
//! | `ring` | where the next write goes, and when old ones may be written over |
//! | `held` | what is needed of it |
//! | `file` | makes and finds its file |
//! | `carry` | writes again what would keep a chunk for ever |
//! | `writer` | carries it out on a disk |
//! | `shared` | what the owner of a storage does with it |
//!
//! The first four are pure. What a log has to do with it is in `log/journal.rs`. `storage/FORMAT.md` has the bytes, and why each crash point is safe.

mod carry;
mod codec;
mod file;
mod held;
mod reader;
mod ring;
mod shared;
mod writer;

#[cfg(test)]
mod tests;

use crate::disk::BLOCK_LEN;
pub(crate) use codec::JournalRun;
use codec::{HEADER_LEN, JournalWrite, LABEL_BLOCKS, Label, Shape};
pub use file::JournalPlan;
pub(crate) use held::Mark;
use reader::{Blocks, Found};
pub use shared::{JournalDrained, JournalStats};
use std::cell::Cell;
use std::convert::Infallible;
use std::ops::Range;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
pub(crate) use writer::Journal;
pub use writer::JournalReport;

/// A journal that is in memory.
struct Image<'a> {
    file: &'a [u8],
    /// Blocks that were read so far.
    read: Cell<usize>,
}

impl Blocks for Image<'_> {
    type Error = Infallible;

    async fn read(&self, blocks: Range<u32>) -> Result<Vec<u8>, Infallible> {
        let at = |block: u32| (block as usize * BLOCK_LEN).min(self.file.len());
        self.read.set(self.read.get() + blocks.len());
        Ok(self.file[at(blocks.start)..at(blocks.end)].to_vec())
    }
}

/// Reads a journal that is in memory. `None` when its label does not hold.
fn read_image(file: &[u8]) -> Option<(Label, Found)> {
    read_counting(file).map(|(label, found, _)| (label, found))
}

/// The same, and how many blocks were read for it.
fn read_counting(file: &[u8]) -> Option<(Label, Found, usize)> {
    let label = Label::decode(&file[..file.len().min(LABEL_BLOCKS as usize * BLOCK_LEN)]).ok()?;
    let image = Image {
        file,
        read: Cell::new(0),
    };
    let reading = pin!(reader::read(&image, label.shape, label.seed()));
    match reading.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok(found)) => Some((label, found, image.read.get())),
        Poll::Pending => unreachable!("memory lets nobody wait"),
    }
}

/// The body of a fuzz target: blocks of a journal, each of which gets headers that hold if it asks for it, so that what lies
/// behind the checksums is reached.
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
            closes: field(8) % 8 == 1,
            ..JournalWrite::new(serial, tail, u32::from(field(4) % 4), now)
        };
        let len = usize::from(field(5) % 3) * BLOCK_LEN + HEADER_LEN + usize::from(field(6));
        let end = (at + len).min(file.len());
        let runs: &[usize] = match field(7) % 2 == 0 && end - at >= 2 * HEADER_LEN {
            true => &[HEADER_LEN],
            false => &[],
        };
        header.seal(&mut file[at..end], runs, label.seed());
    }
    let (_, found) = read_image(&file).expect("the label was just made");
    for write in &found.writes {
        let blocks = &write.blocks;
        assert!(blocks.start < blocks.end && blocks.end <= shape.blocks());
        assert!(
            write.serial < found.serial,
            "the next write has the next serial"
        );
    }
}
