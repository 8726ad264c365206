//! Merges the sorted runs of the schedule log.

use std::collections::BTreeMap;

use millrace_model::Offset;

use crate::planted::{Planted, is_planted};
use crate::record::OVERHEAD;
use crate::{Cursor, Key, Page, WaitingRecord};

/// The undelivered part of a sorted sequence of records, stored in pages at consecutive offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// The key of the first remaining record.
    pub head: Key,
    /// The offset of that record's page.
    pub page: Offset,
    /// The offset after the last page. It identifies the run.
    pub end: Offset,
    /// The number of remaining records.
    pub records: u32,
    /// Their uncompressed size.
    pub bytes: u32,
}

impl Run {
    /// Returns the memory that the remaining records would occupy.
    pub(crate) const fn weight(&self) -> usize {
        self.bytes as usize + self.records as usize * OVERHEAD
    }

    pub(crate) const fn mean_page_bytes(&self) -> usize {
        (self.bytes as u64 / (self.end.0 - self.page.0)) as usize
    }

    fn subtract(&mut self, record: &WaitingRecord) {
        self.records = self.records.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(record.bytes().len() as u32);
    }

    const fn order(&self) -> (Key, Offset) {
        (self.head, self.end)
    }
}

/// A run, and its current page if that is in memory. The page starts with the run's head.
#[derive(Debug)]
pub(crate) struct OpenRun {
    pub(crate) run: Run,
    pub(crate) page: Option<Page>,
}

/// The runs, in the order of their heads.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    by_key: BTreeMap<(Key, Offset), OpenRun>,
    pub(crate) records: u64,
    pub(crate) bytes: u64,
    /// The memory of the pages.
    pub(crate) weight: usize,
}

impl Runs {
    pub(crate) fn insert(&mut self, run: Run, page: Option<Page>) {
        if run.page < run.end {
            self.records += u64::from(run.records);
            self.bytes += u64::from(run.bytes);
            self.weight += page.as_ref().map_or(0, |page| page.weight);
            self.by_key.insert(run.order(), OpenRun { run, page });
        }
    }

    pub(crate) fn remove(&mut self, run: &Run) -> Option<OpenRun> {
        let open = self.by_key.remove(&run.order())?;
        self.records -= u64::from(open.run.records);
        self.bytes -= u64::from(open.run.bytes);
        self.weight -= open.page.as_ref().map_or(0, |page| page.weight);
        Some(open)
    }

    /// Sets a run's current page, or skips it if it is lost.
    pub(crate) fn load(&mut self, mut run: Run, page: Option<Page>, cursor: &Cursor) {
        // A spill may have replaced the run during the read.
        if self.remove(&run).is_none() {
            return;
        }
        let Some(mut page) = page else {
            run.page = run.page.plus(1);
            return self.insert(run, None);
        };
        while page.first().is_some_and(|first| first.key() < run.head) {
            page.next();
        }
        self.advance(run, page, cursor);
    }

    /// Removes the head of a run whose page is in memory.
    pub(crate) fn remove_head(&mut self, mut run: Run, cursor: &Cursor) {
        let page = self.remove(&run).and_then(|open| open.page);
        let mut page = page.expect("the caller saw the page");
        run.subtract(&page.next().expect("a page starts with the head"));
        self.advance(run, page, cursor);
    }

    /// Drops pages until at most `limit` bytes remain, starting with the one that is needed last.
    /// The first run keeps its page, so delivery always progresses.
    pub(crate) fn evict(&mut self, limit: usize) {
        for open in self.by_key.values_mut().skip(1).rev() {
            if self.weight <= limit {
                break;
            }
            self.weight -= open.page.take().map_or(0, |page| page.weight);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &OpenRun> {
        self.by_key.values()
    }

    pub(crate) fn to_vec(&self) -> Vec<Run> {
        self.iter().map(|open| open.run).collect()
    }

    /// Inserts a run at its first undelivered record.
    fn advance(&mut self, mut run: Run, mut page: Page, cursor: &Cursor) {
        while let Some(first) = page.first() {
            if !cursor.contains(first.key()) || is_planted(Planted::RunIgnoresCursor) {
                run.head = first.key();
                return self.insert(run, Some(page));
            }
            run.subtract(&first);
            page.next();
        }
        if let Some(head) = page.next_key {
            (run.head, run.page) = (head, run.page.plus(1));
            self.insert(run, None);
        }
    }
}
