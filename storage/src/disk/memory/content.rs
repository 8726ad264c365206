//! File contents stored in copy-on-write blocks. All-zero blocks take no memory.
//!
//! Written data is therefore stored once, although each file has both a current and a durable
//! version, and a crash copies no data.

use std::rc::Rc;

use crate::disk::{BLOCK_LEN, SECTOR_LEN};

const SECTORS_PER_BLOCK: usize = BLOCK_LEN / SECTOR_LEN;

static ZEROS: [u8; BLOCK_LEN] = [0; BLOCK_LEN];

/// A file's bytes, in copy-on-write blocks.
///
/// **Invariant:** the bytes of the last block beyond the file's end are zero.
#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    blocks: Vec<Block>,
    len: usize,
}

#[derive(Clone, Debug, Default)]
struct Block(Option<Rc<[u8]>>);

impl Content {
    /// Copies `bytes`, which must be whole blocks.
    pub(super) fn from_bytes(bytes: &[u8]) -> Self {
        assert!(bytes.len().is_multiple_of(BLOCK_LEN), "blocks are whole");
        let block = |bytes: &[u8]| Block((bytes != ZEROS).then(|| bytes.into()));
        Self {
            blocks: bytes.chunks(BLOCK_LEN).map(block).collect(),
            len: bytes.len(),
        }
    }

    /// Sets the length. Truncated bytes read as zero if the file grows again.
    pub(super) fn resize(&mut self, len: usize) {
        self.blocks
            .resize(len.div_ceil(BLOCK_LEN), Block::default());
        let in_last = len % BLOCK_LEN;
        if len < self.len && in_last > 0 {
            self.blocks[len / BLOCK_LEN].bytes_mut()[in_last..].fill(0);
        }
        self.len = len;
    }

    pub(super) fn truncate(&mut self, len: usize) {
        self.resize(len.min(self.len));
    }

    /// Writes all of `from` at the block-aligned position `pos`, extending the file with zeros if
    /// necessary.
    pub(super) fn put(&mut self, pos: usize, from: &Self) {
        self.resize(self.len.max(pos + from.len));
        self.blocks[pos / BLOCK_LEN..][..from.blocks.len()].clone_from_slice(&from.blocks);
    }

    /// Like `put`, but writes only the sectors selected by `mask`.
    pub(super) fn put_sectors(&mut self, pos: usize, from: &Self, mask: &[bool]) {
        let Some(last) = mask.iter().rposition(|mask| *mask) else {
            return;
        };
        self.resize(self.len.max(pos + (last + 1) * SECTOR_LEN));
        let targets = self.blocks[pos / BLOCK_LEN..].iter_mut();
        for ((targets, new), mask) in targets
            .zip(&from.blocks)
            .zip(mask.chunks(SECTORS_PER_BLOCK))
        {
            targets.copy_sectors(new, mask);
        }
    }

    /// Flips one bit, if the byte exists.
    pub(super) fn flip(&mut self, byte: usize, bit: u8) {
        if byte < self.len {
            self.blocks[byte / BLOCK_LEN].bytes_mut()[byte % BLOCK_LEN] ^= 1 << bit;
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Reads from the block-aligned position `pos` and returns the number of bytes read.
    pub(super) fn read(&self, pos: usize, out: &mut [u8]) -> usize {
        let len = out.len().min(self.len.saturating_sub(pos));
        let blocks = self.blocks.iter().skip(pos / BLOCK_LEN);
        for (out, block) in out[..len].chunks_mut(BLOCK_LEN).zip(blocks) {
            out.copy_from_slice(&block.bytes()[..out.len()]);
        }
        len
    }

    pub(super) fn to_vec(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.len];
        self.read(0, &mut bytes);
        bytes
    }
}

impl Block {
    fn bytes(&self) -> &[u8] {
        self.0.as_deref().unwrap_or(&ZEROS)
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        Rc::make_mut(self.0.get_or_insert_with(|| ZEROS[..].into()))
    }

    fn copy_sectors(&mut self, new: &Self, mask: &[bool]) {
        if !mask.contains(&false) || self.0.is_none() && new.0.is_none() {
            return self.clone_from(new);
        }
        for index in (0..SECTORS_PER_BLOCK).filter(|index| mask[*index]) {
            let sector = index * SECTOR_LEN..(index + 1) * SECTOR_LEN;
            self.bytes_mut()[sector.clone()].copy_from_slice(&new.bytes()[sector]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_matches_a_byte_vector_and_clones_are_isolated() {
        let mut rng = fastrand::Rng::with_seed(1);
        let (mut content, mut plain) = (Content::default(), Vec::new());
        for _ in 0..2_000 {
            let before = (content.clone(), plain.clone());
            let pos = rng.usize(..4) * BLOCK_LEN;
            let new = vec![rng.u8(..3); rng.usize(1..3) * BLOCK_LEN];
            let mut mask = vec![true; new.len() / SECTOR_LEN];
            match rng.u8(..3) {
                0 => content.put(pos, &Content::from_bytes(&new)),
                1 => {
                    mask.fill_with(|| rng.bool());
                    content.put_sectors(pos, &Content::from_bytes(&new), &mask);
                }
                _ => {
                    mask.clear();
                    plain.resize(rng.usize(..5 * BLOCK_LEN), 0);
                    content.resize(plain.len());
                }
            }
            for index in (0..mask.len()).filter(|index| mask[*index]) {
                let end = pos + (index + 1) * SECTOR_LEN;
                plain.resize(plain.len().max(end), 0);
                plain[end - SECTOR_LEN..end].fill(new[0]);
            }
            assert!(content.to_vec() == plain && before.0.to_vec() == before.1);
        }
    }
}
