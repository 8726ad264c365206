//! Decides when and how to preallocate space ahead of a segment's writes. Does no I/O.
//!
//! A durable write into previously written blocks costs half as much as one that makes the file
//! system allocate or convert extents. The policy therefore depends on the write pattern:
//! - A segment with many small writes is zeroed ahead.
//! - A segment with large writes is only extended and has its extents reserved, because zeroing
//!   would cost as much as it saves.
//! - A segment with a few small writes is also only extended. The kernel hands a write beyond the
//!   end of a file to one of the ring's few worker threads, and a thousand new logs would queue for
//!   them.
//! - A segment that is written only once or twice gets nothing.
//! - Nothing is zeroed for writes of journaled or cached data, because no client waits for them.
//!
//! Zeros are written in small steps as the log's writes consume them. A device flush waits for all
//! earlier writes, so zeroing 4 MiB at once would delay the next acknowledgements by several
//! milliseconds.
//!
//! Preparation runs concurrently with the writes. **Invariant:** only unwritten space is prepared,
//! and no write starts in a range that is being prepared. Each write's range is
//! [claimed](Space::claim) before it starts, and a write that would overlap a preparation waits
//! ([`Space::is_preparing`]).

use crate::position::Position;
use std::ops::RangeInclusive;

/// The number of writes to a segment before anything is prepared, so that a rarely written segment
/// stays as small as its data.
const RESERVE_AFTER_WRITES: u32 = 2;

/// Writes to a segment before zeros are written ahead.
const ZERO_AFTER_WRITES: u32 = 8;

/// Writes below this length are small.
const SMALL_WRITE: usize = 64 << 10;

/// The size of one zeroing write. It is small because it shares the device with writes that clients
/// wait for.
pub(crate) const ZERO_WRITE: usize = 64 << 10;

/// Each step zeroes enough space for this many writes of the recent size.
const ZERO_WRITES: usize = 8;

/// The bounds on the space to zero ahead. Within them it is half of the segment's size, so that a
/// segment with little data stays small.
const ZERO_AHEAD: RangeInclusive<u64> = 256 << 10..=4 << 20;

/// A log with less zeroed space than its target divided by this does not wait for other logs to
/// finish zeroing.
const LOW_SPACE_DIVISOR: u64 = 4;

/// More space is reserved when less than the last reservation divided by this remains.
const REFILL_DIVISOR: u64 = 2;

/// The maximum size of one reservation. Below it, a reservation equals the segment's size, so that
/// many small logs do not fill the device.
const ALLOCATE_STEP_MAX: u64 = 16 << 20;

/// The minimum reservation, as a multiple of the recent write size.
const ALLOCATE_WRITES: usize = 4;

/// The minimum reservation in bytes for large writes. Without it, a thousand new logs would spend a
/// sixth of the device's time on reservations.
const ALLOCATE_LARGE: usize = 1 << 20;

/// The next write is expected to be at most this many times the recent ones.
const HEADROOM: usize = 2;

/// A preparation step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Preparation {
    /// Zero the block-aligned range `from..to` in whole [`ZERO_WRITE`]s. If `length` is set, first
    /// extend the file to it and reserve the space.
    Zero {
        from: Position,
        to: Position,
        length: Option<Position>,
    },
    /// Extend the file from `from` to `to` and reserve the space.
    Allocate { from: Position, to: Position },
}

/// The preallocation state of the active segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Space {
    /// Blocks below this position are written, about to be written, or fully prepared.
    ready: Position,
    /// Blocks below this position are at least reserved.
    reserved: Position,
    /// The start of the range that is being prepared.
    preparing: Option<Position>,
    /// The size of the last reservation.
    step: u64,
    /// The block-aligned end of the last write.
    written: Position,
    writes: u32,
    /// Moving average of the lengths of writes.
    average_write_len: usize,
    /// The number of awaited writes until zeroing resumes. A journaled log also has a few of them.
    until_zeroing: u32,
    /// Whether preparation has stopped for lack of space. The writes report a full disk themselves.
    paused: bool,
}

impl Space {
    /// Returns the state of a file whose `len` bytes have all been written before.
    pub(crate) fn of_file(len: u64) -> Self {
        Self {
            ready: Position(len),
            reserved: Position(len),
            ..Self::default()
        }
    }

    /// Claims the range for a write of `len` bytes at `at`. Returns whether its blocks are already
    /// reserved.
    pub(crate) fn claim(&mut self, at: Position, len: usize) -> bool {
        assert!(
            !self.is_preparing(at, len),
            "a write must not start in a range that is being preallocated"
        );
        let end = at.plus(len);
        let is_reserved = end <= self.reserved;
        self.extend(end);
        is_reserved
    }

    /// Whether a write of `len` bytes at `at` must wait for the current preparation.
    pub(crate) fn is_preparing(&self, at: Position, len: usize) -> bool {
        self.preparing.is_some_and(|from| at.plus(len) > from)
    }

    /// Records a completed write of `len` bytes at `at`.
    pub(crate) fn record_write(&mut self, at: Position, len: usize) {
        self.written = at.plus(len);
        self.extend(self.written);
        self.average_write_len = if self.writes == 0 {
            len
        } else {
            (self.average_write_len * 7 + len) / 8
        };
        self.writes = self.writes.saturating_add(1);
    }

    /// Records whether the last write contained data that was already acknowledged.
    pub(crate) const fn set_background(&mut self, is_background: bool) {
        self.until_zeroing = match is_background {
            true => ZERO_AFTER_WRITES,
            false => self.until_zeroing.saturating_sub(1),
        };
    }

    fn extend(&mut self, end: Position) {
        self.ready = self.ready.max(end);
        self.reserved = self.reserved.max(end);
    }

    /// Returns the preparation that is due, if any, for a segment of at most `segment_bytes`.
    pub(crate) fn plan(&self, segment_bytes: u64) -> Option<Preparation> {
        let is_busy = self.writes >= RESERVE_AFTER_WRITES;
        if self.paused || !is_busy || self.ready.0 >= segment_bytes {
            return None;
        }
        match self.average_write_len < SMALL_WRITE
            && self.writes >= ZERO_AFTER_WRITES
            && self.until_zeroing == 0
        {
            true => self.zeros(),
            false => self.reservation(segment_bytes),
        }
    }

    /// Returns the target amount of zeroed space ahead.
    fn zero_ahead_target(&self) -> u64 {
        (self.written.0 / 2).clamp(*ZERO_AHEAD.start(), *ZERO_AHEAD.end())
    }

    /// Whether so little zeroed space remains that the log cannot wait for other logs to finish
    /// zeroing.
    pub(crate) fn is_low(&self) -> bool {
        (self.ready.since(self.written) as u64) < self.zero_ahead_target() / LOW_SPACE_DIVISOR
    }

    fn zeros(&self) -> Option<Preparation> {
        let target = self.zero_ahead_target();
        if self.ready.since(self.written) as u64 >= target {
            return None;
        }
        let from = self.ready;
        let to = from.plus((self.average_write_len * ZERO_WRITES).next_multiple_of(ZERO_WRITE));
        let length = (to > self.reserved).then(|| to.max(Position(from.0 + target)).block_ceil());
        Some(Preparation::Zero { from, to, length })
    }

    fn reservation(&self, segment_bytes: u64) -> Option<Preparation> {
        let remaining = self.reserved.since(self.written);
        let threshold = (self.step / REFILL_DIVISOR) as usize;
        if remaining >= threshold.max(self.average_write_len * HEADROOM)
            || self.reserved.0 >= segment_bytes
        {
            return None;
        }
        let from = self.reserved;
        let min = match self.average_write_len < SMALL_WRITE {
            true => self.average_write_len * ALLOCATE_WRITES,
            false => (self.average_write_len * ALLOCATE_WRITES).max(ALLOCATE_LARGE),
        } as u64;
        let step = self.written.0.max(min).min(ALLOCATE_STEP_MAX);
        let to = Position((from.0 + step).min(segment_bytes)).block_ceil();
        Some(Preparation::Allocate { from, to })
    }

    /// Records the start of a preparation.
    pub(crate) fn begin(&mut self, preparation: Preparation) {
        let (Preparation::Zero { from, .. } | Preparation::Allocate { from, .. }) = preparation;
        self.preparing = Some(from);
    }

    /// Records the completion of a preparation.
    pub(crate) fn complete(&mut self, preparation: Preparation) {
        self.preparing = None;
        match preparation {
            Preparation::Zero { to, length, .. } => {
                self.reserved = self.reserved.max(length.unwrap_or(to));
                self.extend(to);
            }
            Preparation::Allocate { from, to } => {
                self.step = to.0 - from.0;
                self.extend(to);
            }
        }
    }

    /// Suspends preparation for an idle or closed log until it is busy again.
    pub(crate) fn suspend(&mut self) {
        self.writes = 0;
    }

    /// Stops preparing after a failure for lack of space.
    pub(crate) fn pause(&mut self) {
        self.preparing = None;
        self.paused = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: u64 = 64 << 20;

    fn space_after(writes: u32, len: usize) -> Space {
        let mut space = Space::default();
        for n in 0..writes {
            space.record_write(Position(u64::from(n) * len as u64), len);
        }
        space
    }

    #[test]
    fn a_single_write_triggers_no_preallocation() {
        assert_eq!(space_after(0, 4096).plan(SEGMENT), None);
        assert_eq!(space_after(1, 4096).plan(SEGMENT), None);
    }

    #[test]
    fn a_few_small_writes_double_the_allocated_space() {
        let from = Position(6 * 4096);
        let to = from.plus(6 * 4096);
        let plan = space_after(6, 4096).plan(SEGMENT);
        assert_eq!(plan, Some(Preparation::Allocate { from, to }));
    }

    #[test]
    fn small_writes_zero_ahead_up_to_the_target() {
        let mut space = space_after(8, 4096);
        let plan = space.plan(SEGMENT).unwrap();
        let from = Position(8 * 4096);
        let to = from.plus(ZERO_WRITE);
        let length = Some(Position(from.0 + ZERO_AHEAD.start()));
        assert_eq!(plan, Preparation::Zero { from, to, length });
        let mut plans = 0;
        while let Some(plan) = space.plan(SEGMENT) {
            space.begin(plan);
            space.complete(plan);
            plans += 1;
        }
        assert_eq!(plans, 4, "preallocation continues up to its target");
        space.record_write(Position(8 * 4096), 4096);
        assert!(space.plan(SEGMENT).is_some() && !space.is_low());
        for n in 9..64 {
            space.record_write(Position(n * 4096), 4096);
        }
        assert!(space.is_low());
    }

    #[test]
    fn zeroing_is_incremental_and_scales_with_the_segment() {
        let (mut space, mut ahead, mut reserved) = (Space::default(), Vec::new(), 0);
        for n in 0..8192 {
            let at = Position(n * 4096);
            space.claim(at, 4096);
            space.record_write(at, 4096);
            if let Some(plan @ Preparation::Zero { from, to, length }) = space.plan(SEGMENT) {
                assert_eq!(to.0 - from.0, ZERO_WRITE as u64);
                space.begin(plan);
                space.complete(plan);
                reserved += u32::from(length.is_some());
                ahead.push(space.ready.since(space.written) as u64);
            }
        }
        let max_ahead = ZERO_AHEAD.end();
        assert!(
            ahead
                .iter()
                .all(|ahead| *ahead <= max_ahead + ZERO_WRITE as u64)
        );
        assert!(ahead.last().is_some_and(|ahead| ahead >= max_ahead));
        assert!(reserved < 30, "{reserved} times");
    }

    #[test]
    fn reserved_space_is_never_revoked() {
        let (mut space, mut length, mut at) = (Space::default(), 0, Position(0));
        for n in 0..4096 {
            let len = if n / 64 % 2 == 0 { 4096 } else { 96 << 10 };
            let is_reserved = space.claim(at, len);
            assert_eq!(is_reserved, at.plus(len).0 <= length, "write {n}");
            space.record_write(at, len);
            at = at.plus(len);
            length = length.max(at.0);
            if let Some(plan) = space.plan(u64::MAX) {
                let longer = match plan {
                    Preparation::Zero { length, .. } => length,
                    Preparation::Allocate { to, .. } => Some(to),
                };
                if let Some(longer) = longer {
                    assert!(longer.0 > length, "the file would be truncated");
                    length = longer.0;
                }
                space.begin(plan);
                space.complete(plan);
            }
        }
    }

    #[test]
    fn larger_writes_increase_the_zeroing_step() {
        let plan = space_after(8, 40 << 10).plan(SEGMENT);
        let Some(Preparation::Zero { from, to, .. }) = plan else {
            panic!("zeroing is due");
        };
        assert_eq!(to.0 - from.0, 320 << 10);
    }

    #[test]
    fn only_an_overlapping_write_conflicts_with_zeroing() {
        let mut space = space_after(8, 4096);
        let plan = space.plan(SEGMENT).unwrap();
        space.begin(plan);
        let next = Position(7 * 4096);
        assert!(!space.is_preparing(next, 4096));
        assert!(space.is_preparing(next, 8192));
        space.complete(plan);
        assert!(!space.is_preparing(next, 8192));
    }

    #[test]
    fn an_in_flight_write_is_not_zeroed() {
        let mut space = space_after(8, 4096);
        let at = Position(8 * 4096);
        space.claim(at, 4096);
        let Some(Preparation::Zero { from, .. }) = space.plan(SEGMENT) else {
            panic!("zeroing is due");
        };
        assert_eq!(from, at.plus(4096));
    }

    #[test]
    #[should_panic(expected = "a write must not start in a range that is being preallocated")]
    fn a_write_into_a_range_being_zeroed_panics() {
        let mut space = space_after(8, 4096);
        let plan = space.plan(SEGMENT).unwrap();
        space.begin(plan);
        space.claim(Position(8 * 4096), 4096);
    }

    #[test]
    fn journaled_writes_do_not_trigger_zeroing() {
        let mut space = space_after(8, 4096);
        space.set_background(true);
        for _ in 0..ZERO_AFTER_WRITES {
            let plan = space.plan(SEGMENT);
            assert!(
                matches!(plan, Some(Preparation::Allocate { .. })),
                "{plan:?}"
            );
            space.set_background(false);
        }
        assert!(matches!(
            space.plan(SEGMENT),
            Some(Preparation::Zero { .. })
        ));
    }

    #[test]
    fn large_writes_reserve() {
        let mut space = space_after(8, 128 << 10);
        let plan = space.plan(SEGMENT).unwrap();
        let (from, to) = (Position(1 << 20), Position(2 << 20));
        assert_eq!(plan, Preparation::Allocate { from, to });
        space.complete(plan);
        assert_eq!(space.plan(SEGMENT), None);
    }

    #[test]
    fn reserving_grows_with_the_segment_up_to_a_limit() {
        let (mut space, mut steps) = (Space::default(), Vec::new());
        for n in 0..512 {
            let at = Position(n * (128 << 10));
            space.claim(at, 128 << 10);
            space.record_write(at, 128 << 10);
            if let Some(plan @ Preparation::Allocate { from, to }) = space.plan(u64::MAX) {
                space.begin(plan);
                space.complete(plan);
                steps.push(to.0 - from.0);
            }
        }
        assert!(steps.is_sorted());
        assert_eq!(steps.first(), Some(&(ALLOCATE_LARGE as u64)));
        assert_eq!(steps.last(), Some(&ALLOCATE_STEP_MAX));
    }

    #[test]
    fn an_idle_log_does_not_preallocate() {
        let mut space = space_after(8, 4096);
        space.suspend();
        assert_eq!(space.plan(SEGMENT), None);
        for n in 8..16 {
            space.record_write(Position(n * 4096), 4096);
        }
        assert!(space.plan(SEGMENT).is_some());
    }

    #[test]
    fn a_recycled_file_or_a_full_disk_needs_no_preparation() {
        let mut space = Space::of_file(SEGMENT);
        for n in 0..20 {
            space.record_write(Position(n * 4096), 4096);
        }
        assert_eq!(space.plan(SEGMENT), None);
        let mut full = space_after(20, 4096);
        full.pause();
        assert_eq!(full.plan(SEGMENT), None);
    }
}
