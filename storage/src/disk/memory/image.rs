//! The state of one file: its readable content, its durable content, and the pending changes
//! between them.
//!
//! # Crash model
//! - A write that is not durable leaves any subset of its 512-byte sectors. A sector is never torn.
//! - Length changes are metadata and become durable in order, as in a journaled file system. A
//!   crash keeps a prefix of them, chosen independently of the sectors. Bytes beyond the surviving
//!   length are lost, and a length that survives without its bytes reads as zeros.
//! - A durable write also makes the length that it needs durable, with all earlier length changes,
//!   but no other write.

use super::content::Content;
use crate::disk::Page;
use crate::disk::SECTOR_LEN;

/// Orders the changes of one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stamp(u64);

/// The readable and durable content of one file, with its pending changes.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    readable: Content,
    durable: Content,
    changes: Vec<Change>,
    /// Bytes reserved by `allocate`.
    reserved: u64,
    next_stamp: u64,
    /// A byte whose block cannot be read until it is overwritten or truncated.
    pub(super) unreadable: Option<u64>,
}

#[derive(Clone, Debug)]
struct Change {
    stamp: Stamp,
    kind: ChangeKind,
}

#[derive(Clone, Debug)]
enum ChangeKind {
    Write {
        pos: usize,
        bytes: Content,
        /// For each sector, whether it may still survive a crash. False once a later durable change
        /// has replaced it.
        pending: Vec<bool>,
        /// For each sector, whether it was readable before the write ended.
        early: Vec<bool>,
        in_flight: bool,
    },
    Length(usize),
}

impl Image {
    /// Returns the file's currently readable content.
    pub(super) fn readable(&self) -> &Content {
        &self.readable
    }

    /// Returns the space that the file uses on the device, in bytes.
    pub(super) fn allocated(&self) -> u64 {
        self.reserved.max(self.readable.len() as u64)
    }

    pub(super) fn reserve(&mut self, len: u64) {
        self.reserved = self.reserved.max(len);
    }

    /// Whether a write in flight overlaps `pos..pos + len`.
    pub(super) fn overlaps_write_in_flight(&self, pos: usize, len: usize) -> bool {
        self.changes.iter().any(|change| match &change.kind {
            ChangeKind::Write {
                pos: at,
                bytes,
                in_flight: true,
                ..
            } => *at < pos.saturating_add(len) && pos < *at + bytes.len(),
            _ => false,
        })
    }

    /// Starts a write. Each sector for which `early` returns true is readable immediately, and a
    /// crash may keep any subset of the sectors.
    pub(super) fn begin_write(
        &mut self,
        pos: usize,
        page: &Page,
        mut early: impl FnMut() -> bool,
    ) -> Stamp {
        let bytes = Content::from_bytes(page.as_ref());
        let end = pos + bytes.len();
        let sectors = (pos..end).step_by(SECTOR_LEN);
        let is_visible = |at| at + SECTOR_LEN <= self.readable.len() && early();
        let visible: Vec<bool> = sectors.map(is_visible).collect();
        self.readable.put_sectors(pos, &bytes, &visible);
        let stamp = self.push(ChangeKind::Write {
            pos,
            bytes,
            pending: vec![true; visible.len()],
            early: visible,
            in_flight: true,
        });
        if end > self.pending_len() {
            self.push(ChangeKind::Length(end));
        }
        stamp
    }

    /// Completes a write successfully. It becomes durable immediately if `durable` is set.
    pub(super) fn end_write(&mut self, stamp: Stamp, durable: bool) {
        let (pos, bytes) = self.end_in_flight(stamp);
        let end = pos + bytes.len();
        self.readable.put(pos, &bytes);
        if durable {
            self.commit_lengths_for(end);
            self.durable.put(pos, &bytes);
            self.supersede(stamp, pos, end);
            self.forget_durable();
        }
    }

    /// Fails a write. Only the sectors for which `is_written` returns true, or that were already
    /// readable, are in the file. None is durable.
    pub(super) fn fail_write(&mut self, stamp: Stamp, mut is_written: impl FnMut(usize) -> bool) {
        let (pos, bytes) = self.end_in_flight(stamp);
        let early = self.early(stamp);
        let written_sectors: Vec<bool> = early
            .into_iter()
            .enumerate()
            .map(|(index, early)| is_written(index) || early)
            .collect();
        let len = self.readable.len();
        self.readable.put_sectors(pos, &bytes, &written_sectors);
        // The write's length change, if any, has the next stamp.
        let own_length = Stamp(stamp.0 + 1);
        self.changes
            .retain(|change| !(change.stamp == own_length && change.is_length()));
        if self.readable.len() > len {
            self.push(ChangeKind::Length(self.readable.len()));
        }
        let change = self.changes.iter_mut().find(|change| change.stamp == stamp);
        if let Some(ChangeKind::Write { pending, .. }) = change.map(|change| &mut change.kind) {
            *pending = written_sectors;
        }
        self.forget_durable();
    }

    /// Sets the length. Truncated bytes read as zero if the file grows again.
    pub(super) fn set_len(&mut self, len: usize) {
        self.readable.resize(len);
        self.reserved = self.reserved.min(len as u64);
        self.push(ChangeKind::Length(len));
    }

    /// Returns the stamp for a sync that starts now. The sync covers all earlier changes.
    pub(super) fn sync_point(&self) -> Stamp {
        Stamp(self.next_stamp)
    }

    /// Makes every change before `point` durable, except writes that are in flight.
    pub(super) fn sync(&mut self, point: Stamp) {
        let mut still_pending = Vec::new();
        for change in std::mem::take(&mut self.changes) {
            let is_durable = change.stamp < point && !change.in_flight();
            if is_durable {
                self.make_durable(&change, |_| true);
            } else {
                still_pending.push(change);
            }
        }
        self.changes = still_pending;
    }

    /// Returns the file as it would be after a crash now.
    pub(super) fn crash(&self, rng: &mut fastrand::Rng) -> Self {
        let mut after = Self {
            durable: self.durable.clone(),
            unreadable: self.unreadable,
            ..Self::default()
        };
        let lengths = self
            .changes
            .iter()
            .filter(|change| change.is_length())
            .count();
        let mut surviving_lengths = rng.usize(..=lengths);
        let mut len = self.durable.len();
        for change in &self.changes {
            match &change.kind {
                ChangeKind::Length(to) if surviving_lengths > 0 => {
                    surviving_lengths -= 1;
                    len = *to;
                    after.durable.truncate(len);
                }
                ChangeKind::Length(_) => {}
                ChangeKind::Write { .. } => after.make_durable(change, |_| rng.bool()),
            }
        }
        after.durable.resize(len);
        after.unreadable.take_if(|it| *it >= len as u64);
        after.readable.clone_from(&after.durable);
        after
    }

    /// Ends all writes in flight, each with any subset of its sectors, and often with all.
    pub(super) fn interrupt(&mut self, rng: &mut fastrand::Rng) {
        let in_flight = self.changes.iter().filter(|change| change.in_flight());
        for stamp in in_flight.map(|change| change.stamp).collect::<Vec<_>>() {
            let is_complete = rng.bool();
            self.fail_write(stamp, |_| is_complete || rng.bool());
        }
    }

    /// Flips one bit, if the byte exists. Completed writes that are not durable are damaged too,
    /// because otherwise a sync or a crash would repair the bit.
    pub(super) fn flip(&mut self, byte: usize, bit: u8) {
        self.readable.flip(byte, bit);
        self.durable.flip(byte, bit);
        for change in self.changes.iter_mut().filter(|change| !change.in_flight()) {
            if let ChangeKind::Write { pos, bytes, .. } = &mut change.kind
                && let Some(relative_pos) = byte.checked_sub(*pos)
            {
                bytes.flip(relative_pos, bit);
            }
        }
    }

    fn push(&mut self, kind: ChangeKind) -> Stamp {
        let stamp = Stamp(self.next_stamp);
        self.next_stamp += 1;
        self.changes.push(Change { stamp, kind });
        stamp
    }

    /// Returns the length that the file will have once all pending changes complete.
    fn pending_len(&self) -> usize {
        let last = self
            .changes
            .iter()
            .rev()
            .find_map(|change| match change.kind {
                ChangeKind::Length(len) => Some(len),
                ChangeKind::Write { .. } => None,
            });
        last.unwrap_or(self.readable.len()).max(self.readable.len())
    }

    fn end_in_flight(&mut self, stamp: Stamp) -> (usize, Content) {
        let change = self.changes.iter_mut().find(|change| change.stamp == stamp);
        match change.map(|change| &mut change.kind) {
            Some(ChangeKind::Write {
                pos,
                bytes,
                in_flight,
                ..
            }) => {
                *in_flight = false;
                (*pos, bytes.clone())
            }
            _ => unreachable!("a completed write was started earlier"),
        }
    }

    fn early(&self, stamp: Stamp) -> Vec<bool> {
        let change = self.changes.iter().find(|change| change.stamp == stamp);
        match change.map(|change| &change.kind) {
            Some(ChangeKind::Write { early, .. }) => early.clone(),
            _ => Vec::new(),
        }
    }

    /// Makes all length changes durable if a durable write up to `end` needs one of them.
    fn commit_lengths_for(&mut self, end: usize) {
        let needed = self.durable.len() < end
            || self
                .changes
                .iter()
                .any(|change| matches!(change.kind, ChangeKind::Length(len) if len < end));
        if !needed {
            return;
        }
        let mut len = self.durable.len();
        for index in 0..self.changes.len() {
            if let ChangeKind::Length(to) = self.changes[index].kind {
                len = to;
                self.durable.truncate(to);
                self.discard_pending_beyond(index, to);
            }
        }
        self.durable.resize(len.max(end));
        self.changes.retain(|change| !change.is_length());
    }

    /// Discards the pending sectors beyond `len` in the changes before `index`.
    fn discard_pending_beyond(&mut self, index: usize, len: usize) {
        for change in &mut self.changes[..index] {
            if let ChangeKind::Write { pos, pending, .. } = &mut change.kind {
                let first = len
                    .saturating_sub(*pos)
                    .div_ceil(SECTOR_LEN)
                    .min(pending.len());
                pending[first..].fill(false);
            }
        }
    }

    /// Discards earlier pending sectors in `pos..end`, which a durable write has replaced.
    fn supersede(&mut self, stamp: Stamp, pos: usize, end: usize) {
        for change in self
            .changes
            .iter_mut()
            .filter(|change| change.stamp <= stamp)
        {
            if let ChangeKind::Write {
                pos: at, pending, ..
            } = &mut change.kind
            {
                let index = |position: usize| {
                    (position.saturating_sub(*at) / SECTOR_LEN).min(pending.len())
                };
                let overwritten = index(pos)..index(end);
                pending[overwritten].fill(false);
            }
        }
    }

    fn forget_durable(&mut self) {
        self.changes.retain(|change| match &change.kind {
            ChangeKind::Write {
                pending, in_flight, ..
            } => *in_flight || pending.iter().any(|pending| *pending),
            ChangeKind::Length(_) => true,
        });
    }

    fn make_durable(&mut self, change: &Change, mut survives: impl FnMut(usize) -> bool) {
        match &change.kind {
            ChangeKind::Length(len) => self.durable.resize(*len),
            ChangeKind::Write {
                pos,
                bytes,
                pending,
                ..
            } => {
                let sectors = pending.iter().enumerate();
                let survives = sectors.map(|(index, pending)| *pending && survives(index));
                let survives: Vec<bool> = survives.collect();
                self.durable.put_sectors(*pos, bytes, &survives);
            }
        }
    }
}

impl Change {
    fn is_length(&self) -> bool {
        matches!(self.kind, ChangeKind::Length(_))
    }

    fn in_flight(&self) -> bool {
        matches!(
            self.kind,
            ChangeKind::Write {
                in_flight: true,
                ..
            }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{BLOCK_LEN, Disk, memory::MemoryDisk};

    fn page(fill: u8, blocks: usize) -> Page {
        let disk = MemoryDisk::new(0);
        let mut buf = disk.buffer(blocks * BLOCK_LEN);
        buf.as_mut().fill(fill);
        disk.freeze(buf, blocks * BLOCK_LEN)
    }

    fn write(image: &mut Image, pos: usize, fill: u8, durable: bool) {
        let stamp = image.begin_write(pos, &page(fill, 1), || false);
        image.end_write(stamp, durable);
    }

    /// Returns the distinct outcomes of many crashes, each as one byte per sector.
    fn crashes(image: &Image) -> Vec<Vec<u8>> {
        let mut rng = fastrand::Rng::with_seed(7);
        let mut outcomes: Vec<_> = (0..200)
            .map(|_| {
                let after = image.crash(&mut rng).readable().to_vec();
                let sectors = after.chunks(SECTOR_LEN);
                sectors
                    .map(|sector| {
                        assert!(
                            sector.iter().all(|byte| *byte == sector[0]),
                            "a torn sector"
                        );
                        sector[0]
                    })
                    .collect()
            })
            .collect();
        outcomes.sort();
        outcomes.dedup();
        outcomes
    }

    #[test]
    fn a_durable_write_survives_every_crash() {
        let mut image = Image::default();
        write(&mut image, 0, 1, true);
        assert_eq!(crashes(&image), [[1; 8]]);
    }

    #[test]
    fn a_crash_may_lose_sectors_and_length_of_an_unsynced_write() {
        let mut image = Image::default();
        write(&mut image, 0, 1, false);
        let outcomes = crashes(&image);
        assert!(outcomes.contains(&vec![]), "the length may be lost");
        let mixed = |sectors: &&Vec<u8>| sectors.contains(&0) && sectors.contains(&1);
        assert!(
            outcomes.iter().filter(mixed).count() > 20,
            "sectors are kept one by one"
        );
    }

    #[test]
    fn a_durable_write_permanently_replaces_an_earlier_one() {
        let mut image = Image::default();
        write(&mut image, 0, 1, false);
        write(&mut image, 0, 2, true);
        assert_eq!(crashes(&image), [[2; 8]]);
        write(&mut image, 0, 3, false);
        assert!(
            crashes(&image)
                .iter()
                .flatten()
                .all(|byte| [2, 3].contains(byte))
        );
    }

    #[test]
    fn an_in_flight_write_may_be_torn() {
        let mut image = Image::default();
        write(&mut image, 0, 1, true);
        image.begin_write(0, &page(2, 1), || false);
        let outcomes = crashes(&image);
        assert!(
            outcomes
                .iter()
                .any(|sectors| sectors.contains(&1) && sectors.contains(&2))
        );
        assert!(
            image.overlaps_write_in_flight(0, 1) && !image.overlaps_write_in_flight(BLOCK_LEN, 1)
        );
    }

    #[test]
    fn a_truncation_is_durable_only_after_a_sync() {
        let mut image = Image::default();
        write(&mut image, 0, 1, true);
        image.set_len(SECTOR_LEN);
        assert_eq!(crashes(&image), [vec![1], vec![1; 8]]);
        image.set_len(2 * SECTOR_LEN);
        assert_eq!(image.readable().to_vec()[SECTOR_LEN..], [0; SECTOR_LEN]);
        image.sync(image.sync_point());
        assert_eq!(crashes(&image), [[1, 0]]);
    }

    #[test]
    fn a_durable_write_past_the_end_persists_an_earlier_truncation() {
        let mut image = Image::default();
        write(&mut image, 0, 1, true);
        image.set_len(SECTOR_LEN);
        write(&mut image, BLOCK_LEN, 2, true);
        let expected = [&[1][..], &[0; 7], &[2; 8]].concat();
        assert_eq!(crashes(&image), [expected]);
    }

    #[test]
    fn a_failed_write_may_be_partially_applied() {
        let mut image = Image::default();
        let stamp = image.begin_write(0, &page(1, 1), || false);
        image.fail_write(stamp, |index| index == 1);
        assert_eq!(image.readable().len(), 2 * SECTOR_LEN);
        write(&mut image, 0, 2, true);
        assert_eq!(crashes(&image), [[2; 8]]);
    }

    #[test]
    fn the_readable_part_of_a_failed_write_remains_and_can_be_synced() {
        let mut image = Image::default();
        write(&mut image, 0, 1, true);
        let mut index = 0;
        let early = || {
            index += 1;
            index <= 3
        };
        let stamp = image.begin_write(0, &page(2, 1), early);
        image.fail_write(stamp, |_| false);
        assert_eq!(
            image.readable().to_vec()[..3 * SECTOR_LEN],
            [2; 3 * SECTOR_LEN]
        );
        image.sync(image.sync_point());
        assert_eq!(crashes(&image), [[2, 2, 2, 1, 1, 1, 1, 1]]);
    }

    #[test]
    fn a_crash_after_a_sync_does_not_repair_a_flipped_bit() {
        let mut image = Image::default();
        write(&mut image, BLOCK_LEN, 1, false);
        image.flip(BLOCK_LEN + 5, 3);
        image.sync(image.sync_point());
        let after = image.crash(&mut fastrand::Rng::with_seed(7));
        assert_eq!(after.readable().to_vec(), image.readable().to_vec());
    }

    #[test]
    fn a_sync_does_not_cover_an_in_flight_write() {
        let mut image = Image::default();
        write(&mut image, 0, 1, false);
        image.begin_write(BLOCK_LEN, &page(2, 1), || false);
        image.sync(image.sync_point());
        let outcomes = crashes(&image);
        assert!(outcomes.len() > 1 && outcomes.iter().all(|sectors| sectors[..8] == [1; 8]));
    }
}
