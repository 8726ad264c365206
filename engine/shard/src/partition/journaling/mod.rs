//! The partitions' side of the journal that a shard's logs share: which batches go to the journal,
//! which task writes it, and which logs still have to receive journaled batches.
//!
//! `policy` makes the decisions and `partition` applies them to a partition. `group` shares both
//! the policy and the journal between shards. The shard opens the file and destages
//! each log (`shard/journal.rs`) when `rotation` finds it due.

mod group;
mod partition;
mod policy;
mod rotation;
mod spacing;
mod writers;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use millrace_config::config::JournalUse;
use millrace_net::task_watch::{Work, named};
use millrace_runtime::{Class, sleep, spawn};
use millrace_storage::Storage;
use millrace_storage::disk::ShardDisk;

use crate::budget::MemoryBudget;
use crate::clock;
use crate::notice::{Notified, Notify};
use crate::partition::Partition;
pub use group::{JournalGroup, Journals};
pub(crate) use partition::JournalMember;
pub(super) use partition::Member;
use policy::{Decisions, Policy, SATURATION_WRITERS, SMALL_WRITE, Slot};
pub(crate) use rotation::FULL_SPEED_FILL;
use writers::DirectWriters;

/// Maximum number of logs that join the journal concurrently. Joining can take several writes.
const MAX_JOINING: usize = 64;

/// Maximum number of logs that write directly while the device is out of IOPS. This keeps the
/// device busy without queueing the journal's own writes behind a thousand others.
const MAX_WRITING: usize = 32;

/// A shard that performs no writes itself checks whether a report is due after this many runs.
const REPORT_RUNS: u32 = 16;

/// How long a burst of new logs waits for the journal file. Their own writes would delay its creation.
const MAX_FILE_WAIT: Duration = Duration::from_secs(2);

/// The state of the journal file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum File {
    /// The file does not exist and has not been requested.
    Missing,
    /// The file has been requested and is being created.
    Requested,
    /// The file is open for writing.
    Open,
}

/// Coordinates the use of a shard's journal by its partitions.
pub struct Journaling {
    storage: Storage<ShardDisk>,
    group: Arc<JournalGroup>,
    /// The decisions as of the last report to the policy.
    decisions: Cell<Decisions>,
    /// The counts since that report.
    unreported: RefCell<Slot>,
    writers: Arc<DirectWriters>,
    file: Cell<File>,
    file_requested: Notify,
    /// The broker's logs in the topics that were created since its start.
    assigned_logs: Cell<usize>,
    /// The time until which new logs wait for the file. They do so at most once.
    file_deadline: Cell<Option<Instant>>,
    file_wait_ended: Notify,
    has_writer: Cell<bool>,
    joined: Notify,
    /// Start time of a journal write whose duration the policy has yet to learn.
    unreported_write: Cell<Option<Instant>>,
    /// Permits for direct writes, one byte each.
    write_permits: MemoryBudget,
    /// Permits for joining the journal, one byte each.
    joins: MemoryBudget,
    /// The length of the journal writes that the policy has learned of.
    reported_bytes: Cell<u64>,
    /// Whether the journal currently accepts no more batches.
    is_full: Cell<bool>,
    /// Partitions with journaled batches that are not in their logs yet, oldest first.
    destage_queue: RefCell<VecDeque<(Weak<Partition>, Instant)>>,
    destage_queued: Notify,
}

impl Journaling {
    pub fn new(storage: Storage<ShardDisk>, group: Arc<JournalGroup>) -> Self {
        let decisions = Cell::new(group.policy().decisions());
        let writers = Arc::clone(&group.policy().writers);
        let file = match storage.journal_stats() {
            Some(_) => File::Open,
            None => File::Missing,
        };
        Self {
            storage,
            group,
            decisions,
            unreported: RefCell::default(),
            writers,
            file: Cell::new(file),
            file_requested: Notify::default(),
            assigned_logs: Cell::new(0),
            file_deadline: Cell::new(None),
            file_wait_ended: Notify::default(),
            has_writer: Cell::new(false),
            joined: Notify::default(),
            unreported_write: Cell::new(None),
            write_permits: MemoryBudget::new(MAX_WRITING, usize::MAX),
            joins: MemoryBudget::new(MAX_JOINING, usize::MAX),
            reported_bytes: Cell::new(0),
            is_full: Cell::new(false),
            destage_queue: RefCell::default(),
            destage_queued: Notify::default(),
        }
    }

    /// Resolves when a journal is needed but does not exist.
    pub fn file_requested(&self) -> Notified<'_> {
        self.file_requested.notified()
    }

    /// Has the journal file created, unless it exists or the journal is disabled.
    pub(crate) fn request_file(&self) {
        if self.file.get() == File::Missing && self.group.mode != JournalUse::Off {
            self.file.set(File::Requested);
            self.storage.expect_journal();
            self.file_requested.notify();
        }
    }

    /// Adds the logs of a new topic, and returns the total.
    pub(crate) fn count_assigned_logs(&self, count: usize) -> usize {
        self.assigned_logs.update(|it| it + count);
        self.assigned_logs.get()
    }

    /// Returns whether the journal file has been requested and is not open yet.
    pub fn is_requested(&self) -> bool {
        self.file.get() == File::Requested
    }

    /// Records that the storage has opened the journal.
    pub fn record_opened(&self) {
        self.file.set(File::Open);
        self.end_file_wait();
    }

    /// Wakes the new logs that wait for the journal file.
    pub(crate) fn end_file_wait(&self) {
        self.file_deadline.set(Some(millrace_runtime::now()));
        self.file_wait_ended.notify();
    }

    /// Returns how much longer new logs wait for the journal file, if they do.
    fn file_wait(&self) -> Option<Duration> {
        let deadline = self.file_deadline.get().filter(|_| self.is_requested())?;
        let remaining = deadline.saturating_duration_since(millrace_runtime::now());
        (!remaining.is_zero()).then_some(remaining)
    }

    /// Records that a new log is about to create its first segment for `len` bytes.
    fn record_new_log(&self, len: usize) {
        let (now, mut is_burst) = (millrace_runtime::now(), false);
        if len < SMALL_WRITE {
            self.report(now, |policy| is_burst = policy.record_new_log(now));
        }
        if is_burst && self.file_deadline.get().is_none() {
            self.file_deadline.set(Some(now + MAX_FILE_WAIT));
        }
    }

    /// Records that the journal could not be created. It may be requested again.
    pub(crate) fn record_open_failure(&self) {
        self.file.set(File::Missing);
    }

    /// Sets whether the journal is too full to accept batches.
    pub fn set_full(&self, is_full: bool) {
        self.is_full.set(is_full);
    }

    /// Resolves when the destaging queue becomes non-empty.
    pub fn destage_queued(&self) -> Notified<'_> {
        self.destage_queued.notified()
    }

    /// Returns the approximate number of logs that have batches in the journal.
    pub(crate) fn journaled_logs(&self) -> usize {
        self.destage_queue.borrow().len()
    }

    /// Returns how long the first log in the destaging queue has waited.
    pub(crate) fn longest_wait(&self) -> Duration {
        let queue = self.destage_queue.borrow();
        let since = queue.front().map(|(_, since)| *since);
        since.map_or(Duration::ZERO, millrace_runtime::elapsed)
    }

    /// Removes and returns the next partition to destage.
    pub(crate) fn next_to_destage(&self) -> Option<Rc<Partition>> {
        loop {
            let (next, _) = self.destage_queue.borrow_mut().pop_front()?;
            if let Some(partition) = next.upgrade().filter(|next| next.journal().mark_dequeued()) {
                return Some(partition);
            }
        }
    }

    /// Returns the pause between destaging two logs at this fill level.
    pub fn pause(&self, filled: f64) -> Duration {
        rotation::pause(self.group.members(), self.journaled_logs(), filled)
    }

    /// Returns whether a log's next write should go through the journal. The log has `new` bytes
    /// that are not durable yet, and `pending` bytes in total to write to its own files.
    fn should_journal(&self, new: usize, pending: usize) -> bool {
        let decisions = self.decisions.get();
        if self.file.get() != File::Open {
            if decisions.should_use_journal {
                self.request_file();
            }
            return false;
        }
        !self.is_full.get() && decisions.should_journal(new, pending)
    }

    /// Returns whether a log without files should send `new` bytes through the journal under any load,
    /// which takes one operation of the device instead of ten.
    fn accepts_new_log(&self, new: usize) -> bool {
        let is_usable = self.file.get() == File::Open && !self.is_full.get();
        is_usable && self.group.mode == JournalUse::Auto && new < SMALL_WRITE
    }

    /// Wakes the shard's journal task, or starts it on first use.
    fn write(self: &Rc<Self>) {
        if self.has_writer.replace(true) {
            return self.joined.notify();
        }
        let journaling = Rc::clone(self);
        let writing = async move {
            loop {
                let pace = async |last_len| journaling.pace(last_len).await;
                let now = clock::timestamp();
                journaling.storage.write_journal_paced(now, pace).await;
                journaling.record_write_ended();
                journaling.joined.notified().await;
            }
        };
        spawn(Class::Foreground, named(Work::WriteJournal, writing)).detach();
    }

    /// Waits until the journal's next write may begin. See [`Policy::next_write`].
    async fn pace(&self, last_len: usize) {
        if self.group.mode != JournalUse::Auto {
            return;
        }
        self.record_write_ended();
        let start = self
            .group
            .policy()
            .next_write(self.group.journals(), last_len);
        let mut now = millrace_runtime::now();
        if now < start {
            sleep(start - now).await;
            now = millrace_runtime::now();
        }
        self.unreported_write.set(Some(now));
    }

    fn record_write_ended(&self) {
        if let Some(start) = self.unreported_write.take() {
            let now = millrace_runtime::now();
            self.storage.scheduler().record_wait(now - start);
            let total = self.storage.journal_written_bytes();
            let bytes = total.saturating_sub(self.reported_bytes.replace(total));
            self.report(now, |policy| {
                policy.record_journal_write(now, now - start, bytes)
            });
        }
    }

    /// Records that the journal has made a log's data durable.
    fn record_journaled(&self) {
        if self.group.mode == JournalUse::Auto {
            let runs = self.unreported.borrow_mut().record_journaled();
            if runs.is_multiple_of(REPORT_RUNS) {
                self.count(|_, _| {});
            }
        }
    }

    /// Counts an event at the current time. Only the first event of a slot takes the policy's lock.
    fn count(&self, event: impl FnOnce(&mut Slot, Instant)) {
        if self.group.mode == JournalUse::Auto {
            let now = millrace_runtime::now();
            if now >= self.decisions.get().expires_at {
                self.report(now, |_| {});
            }
            event(&mut self.unreported.borrow_mut(), now);
        }
    }

    /// Passes the counts and an observation to the policy, and adopts its decisions.
    fn report(&self, now: Instant, observe: impl FnOnce(&mut Policy)) {
        if self.group.mode == JournalUse::Auto {
            let mut policy = self.group.policy();
            policy.report(now, self.unreported.take());
            observe(&mut policy);
            self.decisions.set(policy.decisions());
        }
    }

    /// Adds a partition to the destaging queue.
    fn queue_for_destaging(&self, partition: &Weak<Partition>) {
        let mut queue = self.destage_queue.borrow_mut();
        queue.push_back((Weak::clone(partition), millrace_runtime::now()));
        if queue.len() == 1 {
            self.destage_queued.notify();
        }
    }

    /// Returns whether logs need a permit to write directly.
    fn requires_permits(&self) -> bool {
        self.decisions.get().is_saturated
    }

    /// Returns whether logs may soon need a permit.
    fn is_contended(&self) -> bool {
        self.writers.count() >= SATURATION_WRITERS
    }

    /// Records that a log starts writing `len` new bytes directly.
    pub(super) fn start_direct_write(self: &Rc<Self>, len: usize) -> DirectWriteGuard {
        self.count(|slot, now| slot.write_started(len, self.writers.start(now)));
        DirectWriteGuard(Rc::clone(self))
    }
}

/// A guard that counts a log as writing directly until it is dropped.
pub(super) struct DirectWriteGuard(Rc<Journaling>);

impl DirectWriteGuard {
    /// Records a completed write, with `waiting` bytes queued for the next one.
    pub(super) fn record_completed(&self, waiting: usize) {
        self.0.count(|slot, _| slot.write_completed(waiting));
    }
}

impl Drop for DirectWriteGuard {
    fn drop(&mut self) {
        self.0.count(|_, now| self.0.writers.end(now));
    }
}
