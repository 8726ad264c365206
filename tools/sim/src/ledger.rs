//! The checker's model of a log: what the log must contain, given what it has acknowledged.
//!
//! The model knows nothing of segments, writes or recovery. It records every accepted batch, every
//! reported position and every requested change, and checks that each new observation is consistent
//! with them.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use millrace_model::LogId;

use super::frames::RawFrame;
use super::trace::{Violation, ensure};

/// The number of recent batches for which duplicates are detected.
const DEDUP_WINDOW: usize = 5;

/// An idempotent producer's id, epoch and sequence range for a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) id: i64,
    pub(super) epoch: i16,
    pub(super) first: i32,
    pub(super) last: i32,
}

/// A batch as it was sent.
#[derive(Clone, Debug)]
pub(super) struct SentBatch {
    pub(super) batch: Rc<[u8]>,
    pub(super) records: u64,
    /// The same for all records of the batch.
    pub(super) timestamp: i64,
    pub(super) stamp: Option<Stamp>,
}

/// The expected outcome of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Append,
    Duplicate {
        base: u64,
        next: u64,
    },
    OutOfOrder,
    /// The batch is neither a remembered duplicate nor the next in sequence.
    Stale,
    Fenced,
}

#[derive(Clone, Debug)]
struct Entry {
    next: u64,
    epoch: u32,
    sent: SentBatch,
}

/// The expected contents and positions of one log.
#[derive(Clone, Debug)]
pub(super) struct Ledger {
    id: LogId,
    /// Accepted batches by base offset, without gaps from 0 on, deleted ones included.
    entries: BTreeMap<u64, Entry>,
    /// The highest log start that was seen.
    start: u64,
    /// The highest log start offset that any operation has requested.
    start_limit: u64,
    /// Batches that the log rolled back after a failed write. They may have reached the disk
    /// anyway, and may reappear after the next crash.
    rolled_back: Vec<(u64, Entry)>,
    /// Everything below must survive any fault.
    guaranteed_end: u64,
    /// The previous durable end. Above it, bit rot may look like a torn write.
    before_last_write: u64,
    /// All past values of the durable end.
    durable_ends: BTreeSet<u64>,
    /// Everything below was visible to readers in this incarnation.
    visible_end: u64,
    /// The target of an unconfirmed truncation, which may or may not have happened.
    truncating: Option<u64>,
    /// Whether bits were flipped in the log's files.
    corrupted: bool,
    /// The number of times that the end offset has decreased.
    truncations: u64,
    /// See [`Ledger::verdict_without_deleted`].
    was_disk_full: bool,
    /// Whether the log's removal has begun. It must be finished before the log is reopened.
    removing: bool,
}

impl Ledger {
    pub(super) fn new(id: LogId) -> Self {
        Self {
            id,
            entries: BTreeMap::new(),
            rolled_back: Vec::new(),
            start: 0,
            start_limit: 0,
            guaranteed_end: 0,
            before_last_write: 0,
            durable_ends: BTreeSet::new(),
            visible_end: 0,
            truncating: None,
            corrupted: false,
            truncations: 0,
            was_disk_full: false,
            removing: false,
        }
    }

    /// Returns the end of the accepted batches.
    pub(super) fn end(&self) -> u64 {
        self.entries
            .last_key_value()
            .map_or(0, |(_, entry)| entry.next)
    }

    pub(super) fn truncations(&self) -> u64 {
        self.truncations
    }

    pub(super) fn has_flipped_bits(&self) -> bool {
        self.corrupted
    }

    pub(super) fn mark_corrupted(&mut self) {
        self.corrupted = true;
    }

    /// Returns a copy of the ledger in which only the data below `durable` is guaranteed.
    pub(super) fn as_of(&self, durable: u64) -> Self {
        let mut earlier = self.clone();
        earlier.guaranteed_end = durable;
        earlier.visible_end = 0;
        earlier
    }

    /// Records that the flipped bits were restored.
    pub(super) fn mark_restored(&mut self) {
        self.corrupted = false;
    }

    /// Base offsets of all batches that are not deleted, and the end.
    pub(super) fn boundaries(&self) -> Vec<u64> {
        let live = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.next > self.start);
        live.map(|(base, _)| *base).chain([self.end()]).collect()
    }

    /// Returns the expected outcome for an idempotent producer's batch.
    pub(super) fn verdict(&self, stamp: Stamp) -> Verdict {
        self.verdict_from(0, stamp)
    }

    /// Returns an alternative valid outcome. On a full disk, old segments are deleted without a
    /// producer snapshot, so their producers are unknown after a restart.
    pub(super) fn verdict_without_deleted(&self, stamp: Stamp) -> Option<Verdict> {
        self.was_disk_full
            .then(|| self.verdict_from(self.start, stamp))
    }

    /// Records that the disk has been full.
    pub(super) fn mark_disk_full(&mut self) {
        self.was_disk_full = true;
    }

    fn verdict_from(&self, start: u64, stamp: Stamp) -> Verdict {
        let recorded: Vec<_> = self
            .entries
            .iter()
            .rev()
            .filter(|(_, entry)| entry.next > start)
            .filter_map(|(base, entry)| Some((*base, entry.next, entry.sent.stamp?)))
            .filter(|(_, _, recorded)| recorded.id == stamp.id)
            .collect();
        let Some((_, _, last)) = recorded.first() else {
            return Verdict::Append;
        };
        if stamp.epoch != last.epoch {
            return match (stamp.epoch > last.epoch, stamp.first) {
                (false, _) => Verdict::Fenced,
                (true, 0) => Verdict::Append,
                (true, _) => Verdict::OutOfOrder,
            };
        }
        let of_epoch = recorded
            .iter()
            .take_while(|(_, _, recorded)| recorded.epoch == stamp.epoch);
        let mut matching = of_epoch
            .enumerate()
            .filter(|(_, (_, _, recorded))| *recorded == stamp);
        match matching.next() {
            Some((age, (base, next, _))) if age < DEDUP_WINDOW => Verdict::Duplicate {
                base: *base,
                next: *next,
            },
            _ if stamp.first <= last.last => Verdict::Stale,
            _ if stamp.first == last.last + 1 => Verdict::Append,
            _ => Verdict::OutOfOrder,
        }
    }

    /// Records an accepted batch. `may_drop` is whether a fault may have rolled back earlier
    /// unwritten batches.
    pub(super) fn record_append(
        &mut self,
        base: u64,
        next: u64,
        epoch: u32,
        sent: SentBatch,
        may_drop: bool,
    ) -> Result<(), Violation> {
        if base < self.end() {
            ensure!(
                may_drop,
                "offset {base} is assigned again, below the end {}",
                self.end()
            );
            self.drop_from(base)?;
        }
        ensure!(
            base == self.end(),
            "offset {base} leaves a gap after {}",
            self.end()
        );
        ensure!(
            next == base + sent.records,
            "{} records at {base}, next {next}",
            sent.records
        );
        self.entries.insert(base, Entry { next, epoch, sent });
        Ok(())
    }

    /// Checks the log's reported positions.
    pub(super) fn check_positions(
        &mut self,
        start: u64,
        durable: u64,
        ack: u64,
    ) -> Result<(), Violation> {
        self.observe_start(start)?;
        ensure!(
            durable <= ack,
            "durable end {durable} above the end of what is acknowledged {ack}"
        );
        ensure!(
            ack <= self.end(),
            "acknowledges up to {ack}, accepted only {}",
            self.end()
        );
        self.visible_end = self.visible_end.max(ack);
        self.observe_durable_end(durable)
    }

    fn observe_start(&mut self, start: u64) -> Result<(), Violation> {
        ensure!(
            start >= self.start,
            "log start went back from {} to {start}",
            self.start
        );
        ensure!(
            start <= self.start_limit,
            "log start {start}, although deletion was requested only up to {}",
            self.start_limit
        );
        self.start = start;
        Ok(())
    }

    fn observe_durable_end(&mut self, durable: u64) -> Result<(), Violation> {
        ensure!(
            durable <= self.end(),
            "durable up to {durable}, accepted only {}",
            self.end()
        );
        if durable > self.guaranteed_end {
            self.before_last_write = self.guaranteed_end;
            self.durable_ends.insert(self.guaranteed_end);
            self.guaranteed_end = durable;
        }
        Ok(())
    }

    /// Records a durable acknowledgement up to `next`.
    pub(super) fn record_durable_ack(&mut self, next: u64) {
        if next > self.guaranteed_end {
            self.before_last_write = self.guaranteed_end;
            self.durable_ends.insert(self.guaranteed_end);
            self.guaranteed_end = next;
        }
    }

    /// Allows the log start offset to advance up to `to`.
    pub(super) fn may_start_at(&mut self, to: u64) {
        self.start_limit = self.start_limit.max(to);
    }

    /// The newest timestamp of the batches that end at or below `start`.
    pub(super) fn newest_deleted(&self, from: u64, start: u64) -> Option<i64> {
        let deleted = self
            .entries
            .range(from..)
            .filter(|(_, entry)| entry.next <= start);
        deleted.map(|(_, entry)| entry.sent.timestamp).max()
    }

    pub(super) fn begin_removal(&mut self) {
        self.removing = true;
    }

    pub(super) fn is_being_removed(&self) -> bool {
        self.removing
    }

    pub(super) fn is_truncating(&self) -> bool {
        self.truncating.is_some()
    }

    /// Returns the pending truncation, which [`Ledger::begin_truncate`] changes.
    pub(super) fn truncation(&self) -> Option<u64> {
        self.truncating
    }

    /// Undoes a rejected truncation. `before` is the value of [`Ledger::truncation`] before it
    /// began.
    pub(super) fn cancel_truncate(&mut self, before: Option<u64>) {
        self.truncating = before;
    }

    pub(super) fn begin_truncate(&mut self, to: u64) {
        self.truncating = Some(self.truncating.map_or(to, |earlier| earlier.min(to)));
    }

    /// Returns the offset from which the file's last write may extend. After a truncation the file
    /// ends with an earlier write, of which only the truncated end is known.
    fn last_write(&self) -> u64 {
        let Some(to) = self.truncating else {
            return self.before_last_write;
        };
        let before = self
            .durable_ends
            .range(..to)
            .next_back()
            .copied()
            .unwrap_or(0);
        self.before_last_write.min(before)
    }

    /// Records a confirmed truncation. The batches at or above `to` must never reappear.
    pub(super) fn finish_truncate(&mut self, to: u64) {
        self.truncating = None;
        self.entries.split_off(&to);
        self.rolled_back.clear();
        self.guaranteed_end = self.end();
        // The file now ends with an earlier write, of which only the truncated end is known.
        self.durable_ends.split_off(&self.guaranteed_end);
        self.before_last_write = self.durable_ends.last().copied().unwrap_or(0);
        self.visible_end = self.visible_end.min(self.end());
        self.truncations += 1;
    }

    /// Records that the log rolled back the batches from `end` on in this incarnation.
    pub(super) fn drop_from(&mut self, end: u64) -> Result<(), Violation> {
        ensure!(
            end >= self.guaranteed_end,
            "discarded data from {end}, although {} is durable",
            self.guaranteed_end
        );
        ensure!(
            end >= self.visible_end,
            "discarded data from {end}, although {} was acknowledged",
            self.visible_end
        );
        self.roll_back(end)
    }

    fn roll_back(&mut self, end: u64) -> Result<(), Violation> {
        let dropped = self.entries.split_off(&end);
        ensure!(self.end() == end, "the end {end} is inside a batch");
        self.truncations += u64::from(!dropped.is_empty());
        self.rolled_back.extend(dropped);
        Ok(())
    }

    /// Checks the start and end of a reopened log. `damaged` is whether it reported damage and
    /// therefore serves less than it holds.
    ///
    /// Returns the offset from which the log's content is uncertain. Pass the frames from there to
    /// the end to [`Ledger::adopt`].
    pub(super) fn check_reopened(
        &mut self,
        start: u64,
        end: u64,
        damaged: bool,
    ) -> Result<Option<u64>, Violation> {
        ensure!(
            !damaged || self.corrupted,
            "the log reports corruption at {end}, but none was injected"
        );
        self.visible_end = 0;
        if damaged {
            // Where the damage is below the log start, nothing is served at all.
            return Ok(None);
        }
        self.observe_start(start)?;
        self.before_last_write = self.last_write();
        let min = self
            .truncating
            .unwrap_or(u64::MAX)
            .min(match self.corrupted {
                true => self.before_last_write,
                false => self.guaranteed_end,
            });
        ensure!(
            end >= min,
            "lost durable data: ends at {end}, must reach {min}"
        );
        let uncertain_from = self.batch_with(start).unwrap_or(0).max(min).min(self.end());
        self.rolled_back
            .extend(self.entries.split_off(&uncertain_from));
        self.truncating = None;
        self.guaranteed_end = end;
        // Different batches may be stored above this offset later, and no write ends inside a
        // batch.
        self.durable_ends.split_off(&(uncertain_from + 1));
        self.before_last_write = self.before_last_write.min(uncertain_from);
        Ok(Some(uncertain_from))
    }

    /// Accepts the frames found after a crash as the log's content, if each matches an uncertain
    /// batch.
    pub(super) fn adopt(&mut self, mut bytes: &[u8]) -> Result<(), Violation> {
        while !bytes.is_empty() {
            let frame = RawFrame::read(bytes, self.id)?;
            let at = self.end();
            ensure!(
                frame.base == at,
                "offset {} where {at} must follow",
                frame.base
            );
            let candidate = self.rolled_back.iter().find(|(base, entry)| {
                *base == at && entry.epoch == frame.epoch && frame.matches_batch(&entry.sent.batch)
            });
            let Some((base, entry)) = candidate.cloned() else {
                return Err(Violation(format!(
                    "the batch at {at} was never accepted there"
                )));
            };
            self.entries.insert(base, entry);
            bytes = &bytes[frame.len..];
        }
        Ok(())
    }

    /// Checks that all surviving batches were adopted.
    pub(super) fn check_adopted(&mut self) -> Result<(), Violation> {
        ensure!(
            self.end() == self.guaranteed_end,
            "holds {}, but reports its end at {}",
            self.end(),
            self.guaranteed_end
        );
        self.rolled_back.clear();
        self.truncations += 1;
        Ok(())
    }

    /// Checks that the frames from a read are the batches at `base..next`, complete, in order and
    /// unmodified. Returns the number of frames.
    pub(super) fn check_run(
        &self,
        mut bytes: &[u8],
        base: u64,
        next: u64,
    ) -> Result<usize, Violation> {
        let (mut at, mut frames) = (base, 0);
        while !bytes.is_empty() {
            let frame = RawFrame::read(bytes, self.id)?;
            ensure!(
                frame.base == at,
                "offset {} where {at} must follow",
                frame.base
            );
            let Some(entry) = self.entries.get(&at) else {
                return Err(Violation(format!("offset {at} was never assigned")));
            };
            ensure!(
                frame.next == entry.next,
                "frame {at} ends at {}",
                frame.next
            );
            ensure!(
                frame.epoch == entry.epoch,
                "frame {at} has epoch {}",
                frame.epoch
            );
            ensure!(
                frame.matches_batch(&entry.sent.batch),
                "wrong bytes at offset {at}"
            );
            at = frame.next;
            frames += 1;
            bytes = &bytes[frame.len..];
        }
        ensure!(
            at == next,
            "frames end at {at}, but the reported end is {next}"
        );
        Ok(frames)
    }

    /// The base offset of the batch that holds `offset`.
    pub(super) fn batch_with(&self, offset: u64) -> Option<u64> {
        let (base, entry) = self.entries.range(..=offset).next_back()?;
        (offset < entry.next).then_some(*base)
    }

    /// The first record from `from` on, below `end`, that is not older than `timestamp`.
    pub(super) fn find_timestamp(&self, from: u64, end: u64, timestamp: i64) -> Option<(u64, i64)> {
        let batches = self.entries.iter().filter(|(_, entry)| entry.next > from);
        let mut found = batches.filter(|(_, entry)| entry.sent.timestamp >= timestamp);
        let (base, entry) = found.next()?;
        let offset = (*base).max(from);
        (offset < end).then_some((offset, entry.sent.timestamp))
    }

    /// Checks that no idempotent batch is in the log twice.
    pub(super) fn check_duplicates(&self) -> Result<(), Violation> {
        let mut seen = BTreeMap::new();
        let from = if self.was_disk_full { self.start } else { 0 };
        let entries = self.entries.iter().filter(|(_, entry)| entry.next > from);
        for (base, entry) in entries {
            let Some(stamp) = entry.sent.stamp else {
                continue;
            };
            let earlier = seen.insert((stamp.id, stamp.epoch, stamp.first), *base);
            ensure!(
                earlier.is_none(),
                "{stamp:?} is at both {base} and {earlier:?}"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_model::{PartitionId, TopicId};

    fn sent(stamp: Option<Stamp>) -> SentBatch {
        SentBatch {
            batch: Rc::from([0; 61]),
            records: 2,
            timestamp: 5,
            stamp,
        }
    }

    /// Three batches of two records, the first two durable.
    fn ledger() -> Ledger {
        let mut ledger = Ledger::new(LogId {
            topic: TopicId([1; 16]),
            partition: PartitionId(0),
        });
        for base in [0, 2, 4] {
            ledger
                .record_append(base, base + 2, 1, sent(None), false)
                .unwrap();
        }
        ledger.check_positions(0, 2, 2).unwrap();
        ledger.check_positions(0, 4, 4).unwrap();
        ledger
    }

    #[test]
    fn durable_records_must_be_recovered() {
        assert!(ledger().check_reopened(0, 6, false).is_ok());
        assert!(ledger().check_reopened(0, 4, false).is_ok());
        assert!(ledger().check_reopened(0, 2, false).is_err(), "lost");
        let mut short = ledger();
        assert_eq!(short.check_reopened(0, 5, false), Ok(Some(4)));
        assert!(short.check_adopted().is_err(), "nothing ends there");
        assert!(
            ledger().check_reopened(0, 4, true).is_err(),
            "damaged without rot"
        );
    }

    #[test]
    fn bit_rot_may_lose_only_the_last_write() {
        let mut corrupted = ledger();
        corrupted.mark_corrupted();
        assert!(corrupted.clone().check_reopened(0, 2, false).is_ok());
        assert!(corrupted.clone().check_reopened(0, 0, false).is_err());
        assert!(
            corrupted.check_reopened(0, 0, true).is_ok(),
            "refused, not lost"
        );
    }

    #[test]
    fn an_unconfirmed_truncation_may_have_been_applied() {
        let mut open = ledger();
        open.begin_truncate(2);
        for end in [2, 4, 6] {
            assert!(open.clone().check_reopened(0, end, false).is_ok());
        }
        assert!(open.clone().check_reopened(0, 0, false).is_err());
        open.finish_truncate(2);
        assert_eq!(open.check_reopened(0, 4, false), Ok(Some(2)));
        assert!(
            open.check_adopted().is_err(),
            "nothing may be there any more"
        );
    }

    #[test]
    fn the_start_advances_no_further_than_requested() {
        let mut ledger = ledger();
        assert!(ledger.check_positions(1, 4, 4).is_err());
        ledger.may_start_at(3);
        assert!(ledger.check_positions(3, 4, 4).is_ok());
        assert!(ledger.check_positions(2, 4, 4).is_err());
        assert_eq!(ledger.boundaries(), [2, 4, 6]);
    }

    #[test]
    fn visible_records_are_not_lost() {
        let mut ledger = ledger();
        assert!(ledger.record_append(4, 6, 1, sent(None), false).is_err());
        assert!(
            ledger
                .clone()
                .record_append(4, 6, 1, sent(None), true)
                .is_ok()
        );
        ledger.check_positions(0, 4, 6).unwrap();
        assert!(ledger.record_append(4, 6, 1, sent(None), true).is_err());
    }

    #[test]
    fn sequence_checks_follow_the_last_batches() {
        let mut ledger = ledger();
        let stamp = |epoch, first| Stamp {
            id: 7,
            epoch,
            first,
            last: first + 1,
        };
        assert_eq!(
            ledger.verdict(stamp(0, 40)),
            Verdict::Append,
            "unknown producer"
        );
        for batch in 0..6 {
            let base = 6 + 2 * batch;
            let sent = sent(Some(stamp(0, 2 * batch as i32)));
            ledger
                .record_append(base, base + 2, 1, sent, false)
                .unwrap();
        }
        assert_eq!(
            ledger.verdict(stamp(0, 10)),
            Verdict::Duplicate { base: 16, next: 18 }
        );
        assert_eq!(
            ledger.verdict(stamp(0, 2)),
            Verdict::Duplicate { base: 8, next: 10 }
        );
        assert_eq!(ledger.verdict(stamp(0, 0)), Verdict::Stale);
        assert_eq!(ledger.verdict(stamp(0, 12)), Verdict::Append);
        assert_eq!(ledger.verdict(stamp(0, 14)), Verdict::OutOfOrder);
        assert_eq!(ledger.verdict(stamp(1, 0)), Verdict::Append);
        assert_eq!(ledger.verdict(stamp(1, 3)), Verdict::OutOfOrder);
        assert!(ledger.check_duplicates().is_ok());
        let duplicate = sent(Some(stamp(0, 0)));
        ledger.record_append(18, 20, 1, duplicate, false).unwrap();
        assert!(ledger.check_duplicates().is_err());
    }
}
