//! A partition with three modelled logs, and a leader whose every action is a separate step.

use fastrand::Rng;
use millrace_delays::{
    Checkpoint, Cursor, Delivery, Input, Limits, Page, Run, Schedule, SortedSpill, WaitingRecord,
};
use millrace_model::delay_headers::{DELIVER_AFTER, DELIVER_AT};
use millrace_model::{BatchSpec, Compression, Offset, Timestamp};

use crate::checker::Checker;
use crate::{map_records, with_record};

/// A violation of one of the rules that the crate's documentation sets for its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BrokenRule {
    ReadsUncommitted,
    CursorFromHighWatermark,
    CheckpointBeforeCommit,
    DeletesBeforeCommit,
    RetentionPassesCheckpoint,
}

/// A replicated log with one offset per entry.
pub(crate) struct Log<T> {
    entries: Vec<T>,
    start: usize,
    committed: usize,
}

impl<T> Log<T> {
    const fn new() -> Self {
        Self {
            entries: Vec::new(),
            start: 0,
            committed: 0,
        }
    }

    pub(crate) fn retained(&self) -> &[T] {
        &self.entries[self.start..]
    }

    fn end(&self) -> Offset {
        Offset(self.entries.len() as u64)
    }

    fn delete_before(&mut self, offset: Offset) {
        self.start = self.start.max((offset.0 as usize).min(self.committed));
    }

    /// Commits some more entries and returns them.
    fn commit(&mut self, rng: &mut Rng) -> &[T] {
        let from = self.committed;
        self.committed = rng.usize(from..=self.entries.len());
        &self.entries[from..self.committed]
    }

    /// Loses some of the uncommitted entries.
    fn fail_over(&mut self, rng: &mut Rng) {
        self.entries
            .truncate(rng.usize(self.committed..=self.entries.len()));
    }

    fn is_committed(&self) -> bool {
        self.committed == self.entries.len()
    }
}

pub(crate) struct Produced {
    id: u64,
    due: Option<i64>,
    /// `None` for a marker or an aborted record.
    record: Option<WaitingRecord>,
}

pub(crate) struct Delivered {
    ids: Vec<u64>,
    cursor: Cursor,
    at: i64,
}

/// The next step of the task that writes the schedule log.
enum Writer {
    Idle,
    FinishSpill(SortedSpill, Offset),
    Append(Checkpoint),
    Delete(Checkpoint, Offset),
}

pub(crate) struct World {
    pub(crate) rng: Rng,
    pub(crate) now: i64,
    pub(crate) schedule: Schedule,
    pub(crate) waiting: Log<Produced>,
    pub(crate) visible: Log<Delivered>,
    pub(crate) broken_rule: Option<BrokenRule>,
    /// The entries of the waiting log that leaders have read.
    pub(crate) entries_read: usize,
    schedule_log: Log<(&'static [u8], Vec<u8>)>,
    limits: Limits,
    writer: Writer,
    page_reads: Vec<(Run, Option<Page>)>,
    checker: Checker,
    next_id: u64,
}

impl World {
    pub(crate) fn new(rng: Rng, limits: Limits) -> Self {
        Self {
            rng,
            now: 1_000_000,
            schedule: Schedule::new(Checkpoint::default()),
            waiting: Log::new(),
            visible: Log::new(),
            broken_rule: None,
            entries_read: 0,
            schedule_log: Log::new(),
            limits,
            writer: Writer::Idle,
            page_reads: Vec::new(),
            checker: Checker::default(),
            next_id: 0,
        }
    }

    pub(crate) fn produce(&mut self, delay: Option<i64>) {
        self.next_id += 1;
        let header = delay.map(|delay| match delay >= 0 && self.rng.bool() {
            true => (DELIVER_AFTER, delay.to_string()),
            false => (DELIVER_AT, (self.now + delay).to_string()),
        });
        let header = header.as_ref().map(|(name, value)| (*name, value.as_str()));
        let (id, due) = (self.next_id, delay.map(|delay| self.now + delay));
        let record = with_record(&id.to_be_bytes(), header.as_slice(), |mut record| {
            record.offset = self.waiting.end();
            Some(WaitingRecord::new(&record, Timestamp(self.now), Compression::None).unwrap())
        });
        self.waiting.entries.push(Produced { id, due, record });
    }

    pub(crate) fn produce_aborted(&mut self) {
        let (id, due, record) = (0, None, None);
        self.waiting.entries.push(Produced { id, due, record });
    }

    pub(crate) fn replicate(&mut self) {
        let produced = self.waiting.commit(&mut self.rng).iter();
        for produced in produced.filter(|produced| produced.record.is_some()) {
            self.checker.acknowledged(produced.id, produced.due);
        }
        for batch in self.visible.commit(&mut self.rng) {
            for id in &batch.ids {
                self.checker.consumed(*id, batch.at);
            }
        }
        self.schedule_log.commit(&mut self.rng);
    }

    pub(crate) fn read(&mut self) {
        let Some(stop) = self.schedule.wants_input(&self.limits) else {
            return;
        };
        let stable = match self.breaks(BrokenRule::ReadsUncommitted) {
            true => self.waiting.entries.len(),
            false => self.waiting.committed,
        };
        let from = (self.schedule.next_ticket().0 as usize).max(self.waiting.start);
        let end = stable.min(from + self.rng.usize(1..20));
        let end = end.min((stop.0 as usize).max(from + 1));
        if from < end {
            self.entries_read += end - from;
            let entries = self.waiting.entries[from..end].iter();
            self.schedule.add(Input {
                records: entries.filter_map(|it| it.record.clone()).collect(),
                end: Offset(end as u64),
                cost: (end - from) * 200,
                append_time: Timestamp(self.now),
            });
        }
    }

    pub(crate) fn deliver(&mut self) {
        for (run, page) in self.page_reads.drain(..) {
            self.schedule.add_page(run, page, &self.limits);
        }
        let now = Timestamp(self.now);
        if let Some(delivery) = self.schedule.deliver(now, self.rng.usize(..3000)) {
            let batch = delivery.build(&BatchSpec::default()).unwrap();
            let mut records = map_records(&batch, |record| {
                let id = u64::from_be_bytes(record.value.unwrap().try_into().unwrap());
                (id, Delivery::cursor_of(&record).unwrap())
            });
            self.visible.entries.push(Delivered {
                ids: records.iter().map(|(id, _)| *id).collect(),
                cursor: records.pop().unwrap().1.unwrap(),
                at: self.now,
            });
        }
        let to_load = self.schedule.pages_to_load(now, &self.limits).into_iter();
        self.page_reads = to_load.map(|run| (run, self.page(run.page.0))).collect();
    }

    pub(crate) fn write(&mut self) {
        self.writer = match std::mem::replace(&mut self.writer, Writer::Idle) {
            Writer::Idle => self.spill().unwrap_or_else(|| self.checkpoint()),
            Writer::FinishSpill(spill, first_page) => {
                self.schedule.finish_spill(&spill, first_page);
                self.checkpoint()
            }
            Writer::Append(checkpoint)
                if checkpoint.visible_end.0 <= self.visible.committed as u64
                    || self.breaks(BrokenRule::CheckpointBeforeCommit) =>
            {
                let offset = self.schedule_log.end();
                self.schedule_log
                    .entries
                    .push((Checkpoint::KEY, checkpoint.encode()));
                Writer::Delete(checkpoint, offset)
            }
            Writer::Delete(checkpoint, offset)
                if self.schedule_log.is_committed()
                    || self.breaks(BrokenRule::DeletesBeforeCommit) =>
            {
                self.waiting.delete_before(checkpoint.replay_from);
                self.schedule_log
                    .delete_before(checkpoint.first_page().unwrap_or(offset));
                self.visible.delete_before(checkpoint.visible_end);
                Writer::Idle
            }
            blocked => blocked,
        };
        if self.breaks(BrokenRule::RetentionPassesCheckpoint) {
            self.visible.delete_before(self.visible.end());
        }
    }

    pub(crate) fn fail_over(&mut self) {
        self.waiting.fail_over(&mut self.rng);
        self.visible.fail_over(&mut self.rng);
        self.schedule_log.fail_over(&mut self.rng);
        let mut stored = self.schedule_log.retained().iter();
        let last = stored.rfind(|(key, _)| *key == Checkpoint::KEY);
        let last = last.map(|(_, value)| Checkpoint::decode(value).unwrap());
        let mut checkpoint = last.unwrap_or_default();
        let batches = match self.breaks(BrokenRule::CursorFromHighWatermark) {
            true => &self.visible.entries[self.visible.start..self.visible.committed],
            false => self.visible.retained(),
        };
        if let Some(last) = batches.last() {
            checkpoint.cursor.merge(&last.cursor, self.waiting.end());
        }
        (self.schedule, self.writer) = (Schedule::new(checkpoint), Writer::Idle);
        self.page_reads.clear();
    }

    pub(crate) fn step(&mut self) {
        self.replicate();
        self.read();
        self.deliver();
        self.write();
    }

    /// Runs without faults until nothing changes, and returns the number of waiting records.
    pub(crate) fn settle(&mut self) -> Result<u64, String> {
        let state = |it: &Self| (it.schedule.next_ticket(), it.schedule.backlog().records);
        let mut quiet = 0;
        while quiet < 12 {
            let before = state(self);
            self.step();
            while !(self.waiting.is_committed()
                && self.visible.is_committed()
                && self.schedule_log.is_committed())
            {
                self.replicate();
            }
            let is_quiet = state(self) == before && !matches!(self.writer, Writer::FinishSpill(..));
            quiet = if is_quiet { quiet + 1 } else { 0 };
        }
        self.checker.waiting(self.now)
    }

    /// Returns the size of the pages that the schedule log retains.
    pub(crate) fn stored_bytes(&self) -> u64 {
        let pages = self
            .schedule_log
            .retained()
            .iter()
            .filter(|(key, _)| *key == Page::KEY);
        pages.map(|(_, value)| value.len() as u64).sum()
    }

    fn spill(&mut self) -> Option<Writer> {
        let mut spill = self
            .schedule
            .begin_spill(&self.limits, self.stored_bytes())?;
        let offsets = spill.sources().iter().flat_map(|run| run.page.0..run.end.0);
        let pages: Vec<_> = offsets.filter_map(|offset| self.page(offset)).collect();
        pages.into_iter().for_each(|page| spill.add(page));
        let (spill, first_page) = (
            spill.sort(self.limits.run_bytes / 32),
            self.schedule_log.end(),
        );
        self.schedule_log
            .entries
            .extend(spill.pages().map(|page| (Page::KEY, page)));
        Some(Writer::FinishSpill(spill, first_page))
    }

    fn checkpoint(&self) -> Writer {
        Writer::Append(self.schedule.checkpoint(self.visible.end()))
    }

    fn page(&self, offset: u64) -> Option<Page> {
        let at = (offset as usize).checked_sub(self.schedule_log.start)?;
        Some(Page::decode(&self.schedule_log.retained()[at].1).unwrap())
    }

    fn breaks(&self, rule: BrokenRule) -> bool {
        self.broken_rule == Some(rule)
    }
}
