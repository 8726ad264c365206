//! The state machine of a partition's leader.
//!
//! Reading and delivery alternate: new records are read only after everything due was delivered.
//! So neither starves the other, and the cursor stays short.
//!
//! **Invariant:** a committed record before [`Schedule::next_ticket`] that the cursor does not
//! contain is either in memory or in exactly one run.

use millrace_model::{Offset, Timestamp};

use crate::planted::{Planted, is_planted};
use crate::recent::Recent;
use crate::runs::Runs;
use crate::{Checkpoint, Cursor, Delivery, Key, Page, Run, SortedSpill, Spill, WaitingRecord};

/// Maximum number of pages that are read concurrently.
const MAX_CONCURRENT_PAGES: usize = 32;

/// The waiting records of one partition, in the order of delivery.
#[derive(Debug)]
pub struct Schedule {
    cursor: Cursor,
    next_ticket: Offset,
    recent: Recent,
    runs: Runs,
    /// Whether everything due was delivered after the last input.
    is_drained: bool,
    /// The append time of the last input.
    append_time: Timestamp,
}

/// Consecutive batches of the waiting log, from [`Schedule::next_ticket`].
#[derive(Debug, Default)]
pub struct Input {
    /// Their records, without aborted ones and markers.
    pub records: Vec<WaitingRecord>,
    /// The offset after the last batch.
    pub end: Offset,
    /// Their stored size or the weight of their records, whichever is greater.
    pub cost: usize,
    /// The append time of the last batch.
    pub append_time: Timestamp,
}

/// Bytes of memory, by use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// Records that are not in a run.
    pub recent: usize,
    /// The current pages of runs.
    pub pages: usize,
}

/// The limits of a schedule, which may change between calls.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Beyond these, records are spilled and pages are dropped.
    pub memory: Memory,
    /// The weight up to which runs are merged, and the most input that a new leader replays.
    pub run_bytes: usize,
    /// The schedule log may exceed twice the size of its waiting records by this much.
    pub slack_bytes: u64,
}

/// The records that wait in a schedule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Their number.
    pub records: u64,
    /// Their uncompressed size.
    pub bytes: u64,
    /// When the first one is due. A record that arrived after its due time is due on arrival.
    pub next_due: Option<Timestamp>,
}

impl Schedule {
    /// Resumes from a checkpoint, into whose cursor the last delivered batch's was merged.
    #[must_use]
    pub fn new(checkpoint: Checkpoint) -> Self {
        let mut runs = Runs::default();
        for run in checkpoint.runs {
            runs.insert(run, None);
        }
        Self {
            cursor: checkpoint.cursor,
            next_ticket: checkpoint.replay_from,
            recent: Recent::default(),
            runs,
            is_drained: false,
            append_time: Timestamp(0),
        }
    }

    /// Adds records that were read after [`Schedule::wants_input`].
    ///
    /// # Panics
    /// If the input does not advance.
    pub fn add(&mut self, mut input: Input) {
        assert!(input.end > self.next_ticket, "an input has a batch");
        let from = std::mem::replace(&mut self.next_ticket, input.end);
        let is_new = |key: Key| key.ticket >= from && !self.cursor.contains(key);
        input.records.retain(|record| is_new(record.key()));
        self.recent.add(from, input.cost, input.records);
        (self.append_time, self.is_drained) = (input.append_time, false);
    }

    /// Adds the page of a run from [`Schedule::pages_to_load`]. `None` skips a lost page.
    pub fn add_page(&mut self, run: Run, page: Option<Page>, limits: &Limits) {
        self.runs.load(run, page, &self.cursor);
        self.evict_pages(limits);
    }

    /// Drops the pages that exceed the limit. They are read again when they are needed.
    pub fn evict_pages(&mut self, limits: &Limits) {
        self.runs.evict(limits.memory.pages);
    }

    /// Takes due records: one, or up to a weight of `max_bytes`. If they cannot be appended to the
    /// visible log, the schedule must be loaded again.
    pub fn deliver(&mut self, now: Timestamp, max_bytes: usize) -> Option<Delivery> {
        if self.is_replaying() {
            return None;
        }
        let (mut records, mut weight) = (Vec::new(), 0);
        while self.is_due(now) {
            let capacity = match records.is_empty() {
                true => usize::MAX,
                false => max_bytes.saturating_sub(weight),
            };
            let Some(record) = self.take_first(capacity) else {
                break;
            };
            weight += record.weight();
            records.push(record);
        }
        self.is_drained = !self.is_due(now);
        let (due, ticket) = (now, self.next_ticket);
        let max_key = match self.is_drained {
            true => Key { due, ticket },
            false => records.last()?.key(),
        };
        self.cursor.add(self.next_ticket, max_key);
        (!records.is_empty()).then(|| Delivery {
            records,
            cursor: self.cursor.clone(),
        })
    }

    /// Replaces the sources of a spill with its run, whose pages are now readable.
    pub fn finish_spill(&mut self, sorted: &SortedSpill, first_page: Offset) {
        let spill = &sorted.spill;
        self.recent
            .remove_before(match is_planted(Planted::SpillDropsNewRecords) {
                true => self.next_ticket,
                false => spill.recent_end,
            });
        for run in self.runs.to_vec() {
            if spill.sources.iter().any(|source| source.end == run.end) {
                self.runs.remove(&run);
            }
        }
        if let Some(run) = sorted.run(first_page, &self.cursor) {
            self.runs.insert(run, None);
        }
    }

    /// Returns the next offset to read from the waiting log.
    #[must_use]
    pub const fn next_ticket(&self) -> Offset {
        self.next_ticket
    }

    /// If the schedule takes more records now, returns the offset at which reading must stop.
    #[must_use]
    pub fn wants_input(&self, limits: &Limits) -> Option<Offset> {
        // The margin lets reading continue during a spill.
        if self.recent.weight() >= limits.memory.recent + limits.memory.recent / 4 {
            return None;
        }
        if self.is_replaying() {
            return Some(self.cursor.end());
        }
        (self.is_drained && self.cursor.full_until().is_none()).then_some(Offset(u64::MAX))
    }

    /// Returns the runs whose current page must be read now.
    #[must_use]
    pub fn pages_to_load(&self, now: Timestamp, limits: &Limits) -> Vec<Run> {
        if self.runs.iter().next().is_none_or(|it| it.page.is_some()) {
            return Vec::new();
        }
        let mut bytes = 0;
        let should_load = |run: &Run| {
            let fits = bytes <= limits.memory.pages;
            bytes += run.mean_page_bytes();
            fits && (run.head.due <= now || self.cursor.contains(run.head))
        };
        let first = self.runs.iter().take(MAX_CONCURRENT_PAGES);
        let unread = first.filter(|it| it.page.is_none()).map(|it| it.run);
        unread.take_while(should_load).collect()
    }

    /// Returns when [`Schedule::deliver`] next has work without new input.
    #[must_use]
    pub fn deadline(&self) -> Option<Timestamp> {
        let due = self.first_key().map(|key| key.due);
        let times = due.into_iter().chain(self.cursor.full_until());
        times.min().filter(|_| !self.is_replaying())
    }

    /// Returns whether a spill is needed. `log_bytes` is the size of the schedule log from the
    /// last checkpoint's [`Checkpoint::first_page`].
    #[must_use]
    pub fn needs_spill(&self, limits: &Limits, log_bytes: u64) -> bool {
        // Records that are about to be delivered are not worth writing.
        let is_worth_spilling = self.is_drained || self.is_replaying();
        is_worth_spilling && self.recent.weight() >= limits.memory.recent
            || self.recent.replay_cost() >= limits.run_bytes as u64
            || self.is_sparse(limits, log_bytes)
    }

    /// Starts a spill if one is needed. At most one may be in progress.
    ///
    /// If the schedule log consists mostly of delivered records, the spill moves its oldest runs to
    /// its end. Otherwise it writes the records in memory, merged with runs of a similar size.
    #[must_use]
    pub fn begin_spill(&self, limits: &Limits, log_bytes: u64) -> Option<Spill> {
        if !self.needs_spill(limits, log_bytes) {
            return None;
        }
        let (mut runs, is_sparse) = (self.runs.to_vec(), self.is_sparse(limits, log_bytes));
        let (records, recent_end, mut weight) = if is_sparse {
            runs.sort_by_key(|run| run.page);
            (Vec::new(), Offset::ZERO, 0)
        } else {
            runs.sort_by_key(Run::weight);
            let records = self.recent.iter().cloned().collect();
            (records, self.next_ticket, self.recent.weight())
        };
        let sources = runs.into_iter().take_while(|run| {
            let (is_first, is_similar) = (weight == 0, run.weight() <= 2 * weight);
            weight += run.weight();
            is_first || weight <= limits.run_bytes && (is_sparse || is_similar)
        });
        Some(Spill {
            records,
            recent_end,
            sources: sources.collect(),
            cursor: self.cursor.clone(),
        })
    }

    /// Returns the first offset of the waiting log that is still needed.
    #[must_use]
    pub fn replay_from(&self) -> Offset {
        let oldest = self.recent.replay_from();
        let oldest = oldest.filter(|_| !is_planted(Planted::CheckpointSkipsMemory));
        oldest.unwrap_or(self.next_ticket)
    }

    /// Returns a checkpoint. `visible_end` must include every [`Delivery`] that was taken.
    #[must_use]
    pub fn checkpoint(&self, visible_end: Offset) -> Checkpoint {
        Checkpoint {
            visible_end,
            replay_from: self.replay_from(),
            runs: self.runs.to_vec(),
            cursor: self.cursor.clone(),
        }
    }

    /// Returns the memory in use.
    #[must_use]
    pub const fn memory(&self) -> Memory {
        Memory {
            recent: self.recent.weight(),
            pages: self.runs.weight,
        }
    }

    /// Returns the statistics of the waiting records.
    #[must_use]
    pub fn backlog(&self) -> Backlog {
        Backlog {
            records: self.runs.records + self.recent.iter().len() as u64,
            bytes: self.runs.bytes + self.recent.bytes() as u64,
            next_due: self.first_key().map(|key| key.due.max(self.append_time)),
        }
    }

    /// Returns whether the previous leader had read further. Delivery waits, to keep its order.
    fn is_replaying(&self) -> bool {
        self.next_ticket < self.cursor.end()
    }

    const fn is_sparse(&self, limits: &Limits, log_bytes: u64) -> bool {
        self.runs.bytes > 0 && log_bytes > 2 * self.runs.bytes + limits.slack_bytes
    }

    fn is_due(&self, now: Timestamp) -> bool {
        self.first_key().is_some_and(|key| key.due <= now)
    }

    fn first_key(&self) -> Option<Key> {
        let recent = self.recent.iter().next().map(WaitingRecord::key);
        let head = self.runs.iter().next().map(|open| open.run.head);
        recent.into_iter().chain(head).min()
    }

    /// Removes the first record, unless it exceeds `capacity` or its page is not in memory.
    fn take_first(&mut self, capacity: usize) -> Option<WaitingRecord> {
        let key = self.first_key()?;
        let fits = |record: &WaitingRecord| record.weight() <= capacity;
        let open = self.runs.iter().next().filter(|it| it.run.head == key);
        if let Some(open) = open {
            let (run, record) = (open.run, open.page.as_ref()?.first().filter(fits)?);
            self.runs.remove_head(run, &self.cursor);
            return Some(record);
        }
        let record = self.recent.iter().next().cloned().filter(fits)?;
        self.recent.remove_first();
        Some(record)
    }
}
