//! The checker's model of a compacted log. It records every accepted batch and every compaction
//! pass that was started, and checks that all data read is valid and that every missing record was
//! allowed to be removed.

use std::collections::BTreeMap;

use millrace_model::LogId;

use super::records::{self, Record};
use crate::frames::RawFrame;
use crate::trace::{Violation, ensure};

/// An accepted batch.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    pub(super) next: u64,
    pub(super) epoch: u32,
    pub(super) records: Vec<Record>,
    /// The sequence of its first record, if its producer is idempotent.
    pub(super) sequence: Option<i32>,
}

/// A compaction pass that was started.
#[derive(Clone, Copy, Debug)]
struct Pass {
    /// The pass may change offsets below this one.
    compact_below: u64,
    /// The time from which tombstones first seen by this pass may be removed.
    delete_horizon: i64,
}

/// The expected contents of a compacted log.
#[derive(Debug)]
pub(super) struct Ledger {
    id: LogId,
    /// By base offset, without gaps.
    batches: BTreeMap<u64, Batch>,
    /// Batches that were rolled back or lost in a crash, and may reappear after the next one.
    rolled_back: Vec<(u64, Batch)>,
    passes: Vec<Pass>,
    /// Everything below must survive.
    guaranteed_end: u64,
    /// The target of an unconfirmed truncation.
    truncating: Option<u64>,
    /// The number of times that the end offset has decreased.
    truncations: u64,
}

impl Ledger {
    pub(super) fn new(id: LogId) -> Self {
        Self {
            id,
            batches: BTreeMap::new(),
            rolled_back: Vec::new(),
            passes: Vec::new(),
            guaranteed_end: 0,
            truncating: None,
            truncations: 0,
        }
    }

    pub(super) fn end(&self) -> u64 {
        self.batches
            .last_key_value()
            .map_or(0, |(_, last)| last.next)
    }

    pub(super) fn guaranteed_end(&self) -> u64 {
        self.guaranteed_end
    }

    pub(super) fn truncations(&self) -> u64 {
        self.truncations
    }

    /// Returns the offset below which compaction was allowed. Nothing below it may be truncated.
    pub(super) fn committed(&self) -> u64 {
        self.passes
            .iter()
            .map(|pass| pass.compact_below)
            .max()
            .unwrap_or(0)
    }

    /// Returns the batch boundaries at or above `from`, including the end.
    pub(super) fn boundaries(&self, from: u64) -> Vec<u64> {
        let bases = self.batches.range(from..).map(|(base, _)| *base);
        bases.chain([self.end()]).collect()
    }

    /// The last batch of the idempotent producer.
    pub(super) fn last_idempotent_batch(&self) -> Option<(u64, &Batch)> {
        let mut stamped = self.batches.iter().rev();
        let last = stamped.find(|(_, batch)| batch.sequence.is_some());
        last.map(|(base, batch)| (*base, batch))
    }

    /// Records that the log accepted a batch at `base`.
    pub(super) fn record_append(&mut self, base: u64, batch: Batch) -> Result<(), Violation> {
        ensure!(
            base == self.end(),
            "a batch was appended at {base}, but the log ends at {}",
            self.end()
        );
        self.batches.insert(base, batch);
        Ok(())
    }

    /// Checks the log's reported ends. `may_drop` is whether a fault may have rolled back
    /// non-durable batches.
    pub(super) fn check_positions(
        &mut self,
        durable: u64,
        accepted: u64,
        may_drop: bool,
    ) -> Result<(), Violation> {
        if accepted < self.end() {
            ensure!(
                may_drop,
                "the end went back to {accepted} from {}",
                self.end()
            );
            ensure!(
                accepted >= self.guaranteed_end,
                "discarded durable data: {accepted} of {}",
                self.guaranteed_end
            );
            self.rolled_back.extend(self.batches.split_off(&accepted));
            self.truncations += 1;
        }
        ensure!(
            durable <= self.end(),
            "the durable offset {durable} is beyond the end {}",
            self.end()
        );
        self.guaranteed_end = self.guaranteed_end.max(durable);
        Ok(())
    }

    pub(super) fn begin_pass(&mut self, compact_below: u64, now: i64, delete_retention_ms: u64) {
        let delete_horizon = now + delete_retention_ms as i64;
        self.passes.push(Pass {
            compact_below,
            delete_horizon,
        });
    }

    pub(super) fn begin_truncate(&mut self, to: u64) {
        self.truncating = Some(to);
    }

    pub(super) fn finish_truncate(&mut self, to: u64) {
        self.truncating = None;
        self.batches.split_off(&to);
        self.rolled_back.clear();
        self.guaranteed_end = self.guaranteed_end.min(to);
        self.truncations += 1;
    }

    /// Checks a reopened log that ends at `end`. Returns the offset from which its content is
    /// uncertain; pass those frames to [`Ledger::adopt`].
    pub(super) fn check_reopened(&mut self, end: u64) -> Result<u64, Violation> {
        let min = self
            .truncating
            .take()
            .unwrap_or(u64::MAX)
            .min(self.guaranteed_end);
        ensure!(
            end >= min,
            "lost durable data: ends at {end}, must reach {min}"
        );
        // The previous incarnation may have ended before it finished adopting.
        let uncertain_from = min.min(self.end());
        self.rolled_back
            .extend(self.batches.split_off(&uncertain_from));
        self.guaranteed_end = end;
        Ok(uncertain_from)
    }

    /// Accepts a frame as the log's content if it matches one of the uncertain batches.
    pub(super) fn adopt(&mut self, bytes: &[u8]) -> Result<u64, Violation> {
        let frame = RawFrame::read(bytes, self.id)?;
        let actual = records::read(frame.batch, frame.base)?;
        let candidate = self.rolled_back.iter().find(|(base, batch)| {
            (*base, batch.next, batch.epoch) == (frame.base, frame.next, frame.epoch)
                && batch.records == actual
        });
        let Some((base, batch)) = candidate.cloned() else {
            return Err(Violation(format!(
                "the batch at {} was never accepted there",
                frame.base
            )));
        };
        self.record_append(base, batch)?;
        Ok(frame.next)
    }

    /// Checks that all surviving batches were adopted.
    pub(super) fn check_adopted(&mut self) -> Result<(), Violation> {
        self.rolled_back.clear();
        ensure!(
            self.end() == self.guaranteed_end,
            "holds {} of {}",
            self.end(),
            self.guaranteed_end
        );
        Ok(())
    }

    /// Checks the frames returned for a read at `from` at time `now`. Returns their end offset.
    pub(super) fn check(&self, mut bytes: &[u8], from: u64, now: i64) -> Result<u64, Violation> {
        let mut at = from;
        while !bytes.is_empty() {
            let frame = RawFrame::read(bytes, self.id)?;
            let is_present = match at == from && !self.batches.contains_key(&from) {
                true => frame.base <= at && at < frame.next,
                false => frame.base == at,
            };
            ensure!(
                is_present,
                "a frame of {} to {} where {at} must follow",
                frame.base,
                frame.next
            );
            self.check_frame(&frame, at, now)?;
            at = frame.next;
            bytes = &bytes[frame.len..];
        }
        Ok(at)
    }

    fn check_frame(&self, frame: &RawFrame<'_>, from: u64, now: i64) -> Result<(), Violation> {
        let actual = records::read(frame.batch, frame.base)?;
        let original = self
            .batches
            .get(&frame.base)
            .filter(|batch| batch.next == frame.next);
        ensure!(
            original.is_some() || actual.is_empty(),
            "a frame of {} to {} has records, but no batch was appended there",
            frame.base,
            frame.next
        );
        let first = self
            .batches
            .range(..=frame.base)
            .next_back()
            .map_or(0, |(base, _)| *base);
        let sent = self.batches.range(first..frame.next);
        let last = sent.clone().next_back().map(|(_, batch)| batch.next);
        ensure!(
            last == Some(frame.next),
            "a frame ends at {}, inside a batch",
            frame.next
        );
        for (base, batch) in sent {
            ensure!(
                batch.epoch == frame.epoch,
                "the batch at {base} has epoch {}, but its frame has {}",
                batch.epoch,
                frame.epoch
            );
            for record in batch.records.iter().filter(|record| record.offset >= from) {
                if !actual.contains(record) {
                    self.check_removable(record, now)?;
                }
            }
        }
        let is_sent =
            |record: &Record| original.is_some_and(|batch| batch.records.contains(record));
        match actual.iter().find(|record| !is_sent(record)) {
            Some(record) => Err(Violation(format!("{record:?} was never sent"))),
            None => Ok(()),
        }
    }

    /// Checks that a record may be missing: a pass could have seen a newer record for its key, or
    /// it is a tombstone whose retention has elapsed since the first pass that could see it.
    fn check_removable(&self, record: &Record, now: i64) -> Result<(), Violation> {
        let candidates = self.batches.range(..self.committed());
        let mut candidates = candidates.flat_map(|(_, batch)| &batch.records);
        if candidates.any(|newer| newer.offset > record.offset && newer.key == record.key) {
            return Ok(());
        }
        let mut candidates = self
            .passes
            .iter()
            .filter(|pass| record.offset < pass.compact_below);
        let has_expired = candidates
            .next()
            .is_some_and(|pass| pass.delete_horizon <= now);
        ensure!(
            record.value.is_none() && has_expired,
            "the newest record of its key is gone: {} of {:?}",
            record.offset,
            record.key.escape_ascii().to_string()
        );
        Ok(())
    }
}
