//! A log and a storage as the journal sees them. Each batch has one record and distinct bytes.

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;
use std::ops::{Deref, Range};
use std::path::PathBuf;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use millrace_model::{FRAME_HEADER_LEN, LogId, Offset};

use crate::disk::{BLOCK_LEN, Disk};
use crate::journal::{JournalRun, LogProgress};

pub(crate) mod generation {
    pub(crate) const INITIAL_GENERATION: u32 = 1;
}

#[derive(Clone)]
pub(crate) struct Shared<D> {
    pub(crate) disk: D,
    pub(crate) root: PathBuf,
}

impl<D: Disk> Shared<D> {
    pub(crate) fn broker(&self) -> u32 {
        0
    }

    pub(crate) fn page_of(&self, bytes: &[u8]) -> D::Page {
        let len = bytes.len().next_multiple_of(BLOCK_LEN);
        let mut buffer = self.disk.buffer(len);
        buffer.as_mut()[..bytes.len()].copy_from_slice(bytes);
        self.disk.freeze(buffer, len)
    }
}

#[derive(Clone)]
pub(crate) struct Log<D>(Rc<LogShared<D>>);

pub(crate) struct LogShared<D> {
    pub(crate) id: LogId,
    pub(crate) progress: Arc<LogProgress>,
    batches: RefCell<Vec<Vec<u8>>>,
    submitted: Cell<u64>,
    durable: Cell<u64>,
    is_queued: Cell<bool>,
    is_notified: Cell<bool>,
    disk: PhantomData<D>,
}

impl<D: Disk> Log<D> {
    pub(crate) fn new(id: LogId, progress: Arc<LogProgress>) -> Self {
        Self(Rc::new(LogShared {
            id,
            progress,
            batches: RefCell::default(),
            submitted: Cell::default(),
            durable: Cell::default(),
            is_queued: Cell::default(),
            is_notified: Cell::default(),
            disk: PhantomData,
        }))
    }

    pub(crate) fn from_shared(shared: Rc<LogShared<D>>) -> Self {
        Self(shared)
    }

    pub(crate) fn append(&self, len: usize) {
        let byte = 16 * self.id.partition.0 as u8 + self.end() as u8 + 1;
        self.batches.borrow_mut().push(vec![byte; len]);
    }

    pub(crate) fn check_recovered(&self, frames: &[u8]) {
        assert!(
            frames == self.frames(0..self.durable.get()),
            "recovery finds other frames"
        );
        assert_eq!(self.submitted, self.durable, "a run is lost");
        assert_eq!(
            self.is_notified.get(),
            self.has_volatile(),
            "a wake-up is lost"
        );
    }

    pub(crate) fn downgrade(&self) -> Weak<LogShared<D>> {
        Rc::downgrade(&self.0)
    }

    pub(crate) fn set_queued(&self, is_queued: bool) -> bool {
        self.is_queued.replace(is_queued)
    }

    pub(crate) fn streams_writes(&self) -> bool {
        false
    }

    pub(crate) fn has_volatile(&self) -> bool {
        self.durable.get() < self.end()
    }

    pub(crate) fn notify(&self) {
        self.is_notified.set(true);
    }

    pub(crate) fn journal_blocks(&self) -> Option<u32> {
        let len = self.frames(self.submitted.get()..self.end()).len();
        (len > 0).then_some((2 * FRAME_HEADER_LEN + len).div_ceil(BLOCK_LEN) as u32)
    }

    pub(crate) fn copy_for_journal(&self, out: &mut Vec<u8>) -> (JournalRun, Arc<LogProgress>) {
        out.append(&mut self.frames(self.submitted.get()..self.end()));
        let run = JournalRun {
            broker: 0,
            log: self.id,
            generation: 1,
            base: Offset(self.submitted.get()),
            next: Offset(self.end()),
            in_log: Offset(0),
        };
        (run, Arc::clone(&self.progress))
    }

    pub(crate) fn mark_journaled(&self) {
        self.submitted.set(self.end());
    }

    pub(crate) fn on_run_submitted(
        &self,
        run: &JournalRun,
        page: &D::Page,
        at: Range<usize>,
        _: usize,
    ) {
        let frames = self.frames(run.base.0..run.next.0);
        assert!(page.as_ref()[at] == frames, "readers get other frames");
    }

    pub(crate) fn on_run_durable(&self, run: &JournalRun) {
        assert_eq!(self.durable.replace(run.next.0), run.base.0, "out of order");
    }

    fn end(&self) -> u64 {
        self.batches.borrow().len() as u64
    }

    fn frames(&self, offsets: Range<u64>) -> Vec<u8> {
        self.batches.borrow()[offsets.start as usize..offsets.end as usize].concat()
    }
}

impl<D> Deref for Log<D> {
    type Target = LogShared<D>;

    fn deref(&self) -> &LogShared<D> {
        &self.0
    }
}
