//! The journal that the logs of this shard share, as its partitions have to do with it: whether a batch goes there, who
//! writes it, and which logs have yet to get what it holds.
//!
//! `policy` decides, `partition` is what a partition does with it. The file, and the turn of each log, are the shard's
//! (`shard/journal.rs`).

mod partition;
mod policy;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use millrace_model::ShardCount;
use millrace_net::task_watch::{Work, named};
use millrace_runtime::{Class, sleep, spawn};
use millrace_storage::Storage;
use millrace_storage::disk::ShardDisk;

use crate::budget::MemoryBudget;
use crate::clock;
use crate::config::JournalUse;
use crate::notice::{Notice, Notified};
use crate::partition::Partition;
pub(super) use partition::Member;
use policy::Policy;

/// Logs that get a life at a time, which takes each of them several writes.
const MOST_JOINING: usize = 64;

/// Logs that write for themselves at a time while the device is out of operations. It has enough to do with these, and whoever
/// makes or writes a journal does not stand behind a thousand others.
const MOST_WRITING: usize = 32;

/// What is known of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum File {
    /// There is none, and nobody has missed it.
    Missing,
    /// It is wanted, and being made.
    Wanted,
    /// It can be written to.
    Open,
}

/// See the module's documentation.
pub(crate) struct Journaling {
    storage: Storage<ShardDisk>,
    policy: RefCell<Policy>,
    file: Cell<File>,
    wanted: Notice,
    is_writing: Cell<bool>,
    /// When its last write began.
    written: Cell<Instant>,
    /// So many journals share the device.
    shards: ShardCount,
    /// Turns to write, a byte each.
    turns: MemoryBudget,
    /// The same for logs that are to get a life.
    joins: MemoryBudget,
    /// No more is to be held for now.
    is_full: Cell<bool>,
    /// Partitions whose logs have yet to get what the journal holds, those first that have waited for the longest.
    held: RefCell<VecDeque<(Weak<Partition>, Instant)>>,
    holds: Notice,
}

impl Journaling {
    pub(crate) fn new(storage: Storage<ShardDisk>, mode: JournalUse, shards: ShardCount) -> Self {
        let file = match storage.journal_stats() {
            Some(_) => File::Open,
            None => File::Missing,
        };
        Self {
            storage,
            policy: RefCell::new(Policy::new(mode, millrace_runtime::now())),
            file: Cell::new(file),
            wanted: Notice::default(),
            is_writing: Cell::new(false),
            written: Cell::new(millrace_runtime::now()),
            shards,
            turns: MemoryBudget::new(MOST_WRITING, usize::MAX),
            joins: MemoryBudget::new(MOST_JOINING, usize::MAX),
            is_full: Cell::new(false),
            held: RefCell::default(),
            holds: Notice::default(),
        }
    }

    /// Resolves when a journal is missed that is not there.
    pub(crate) fn wanted(&self) -> Notified<'_> {
        self.wanted.notified()
    }

    /// Whether a journal is missed.
    pub(crate) fn is_wanted(&self) -> bool {
        self.file.get() == File::Wanted
    }

    /// The storage has opened its journal.
    pub(crate) fn opened(&self) {
        self.file.set(File::Open);
    }

    /// It could not be made. It may be missed again.
    pub(crate) fn not_opened(&self) {
        self.file.set(File::Missing);
    }

    /// No more is to be held, or it may be again.
    pub(crate) fn fill(&self, is_full: bool) {
        self.is_full.set(is_full);
    }

    /// Resolves when something is held.
    pub(crate) fn holds(&self) -> Notified<'_> {
        self.holds.notified()
    }

    /// How many logs have something in the journal, about.
    pub(crate) fn held_logs(&self) -> usize {
        self.held.borrow().len()
    }

    /// How long the first of them has waited.
    pub(crate) fn longest_wait(&self) -> Duration {
        let held = self.held.borrow();
        let since = held.front().map(|(_, since)| *since);
        since.map_or(Duration::ZERO, millrace_runtime::elapsed)
    }

    /// The next partition whose log is to get what the journal holds.
    pub(crate) fn next_held(&self) -> Option<Rc<Partition>> {
        loop {
            let (next, _) = self.held.borrow_mut().pop_front()?;
            if let Some(partition) = next.upgrade().filter(|next| next.leaves_line()) {
                return Some(partition);
            }
        }
    }

    /// See [`Policy::pause`].
    pub(crate) fn pause(&self, filled: f64) -> Duration {
        self.policy.borrow().pause(self.held_logs(), filled)
    }

    /// Whether a log is to have its next write by the journal, which has `new` bytes to make durable and `pending` bytes to
    /// write in all.
    fn takes(&self, new: usize, pending: usize) -> bool {
        let policy = self.policy.borrow();
        if self.file.get() != File::Open {
            if self.file.get() == File::Missing && policy.wants_journal() {
                self.file.set(File::Wanted);
                self.wanted.notify();
            }
            return false;
        }
        !self.is_full.get() && policy.takes(new, pending)
    }

    /// Sees to it that the journal is written.
    fn write(self: &Rc<Self>) {
        if self.is_writing.replace(true) {
            return;
        }
        let journaling = Rc::clone(self);
        let writing = async move {
            let pace = async |last_len| journaling.pace(last_len).await;
            let now = clock::timestamp();
            journaling.storage.write_journal_paced(now, pace).await;
            journaling.is_writing.set(false);
        };
        spawn(Class::Foreground, named(Work::WriteJournal, writing)).detach();
    }

    /// Waits until the journal's next write may begin. See [`Policy::gap`].
    async fn pace(&self, last_len: usize) {
        let gap = self.policy.borrow().gap(self.shards, last_len);
        let left = gap.saturating_sub(millrace_runtime::elapsed(self.written.get()));
        if !left.is_zero() {
            sleep(left).await;
        }
        self.written.set(millrace_runtime::now());
    }

    /// A partition has something in the journal from now on.
    fn hold(&self, partition: &Weak<Partition>) {
        let mut held = self.held.borrow_mut();
        held.push_back((Weak::clone(partition), millrace_runtime::now()));
        if held.len() == 1 {
            self.holds.notify();
        }
    }

    /// Whether logs take turns when they write for themselves.
    fn has_turns(&self) -> bool {
        self.policy.borrow().is_short()
    }

    /// Whether they may have to soon.
    fn is_crowded(&self) -> bool {
        self.policy.borrow().is_crowded()
    }

    /// A log begins to write for itself.
    pub(super) fn own_write(self: &Rc<Self>) -> OwnWrite {
        self.policy.borrow_mut().begins(millrace_runtime::now());
        OwnWrite(Rc::clone(self))
    }
}

/// A log writes for itself as long as this lives.
pub(super) struct OwnWrite(Rc<Journaling>);

impl OwnWrite {
    /// A write is done, and so many bytes wait for the next.
    pub(super) fn done(&self, waiting: usize) {
        let mut policy = self.0.policy.borrow_mut();
        policy.wrote(millrace_runtime::now(), waiting);
    }
}

impl Drop for OwnWrite {
    fn drop(&mut self) {
        self.0.policy.borrow_mut().ends(millrace_runtime::now());
    }
}
