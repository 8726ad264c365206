//! A partition's log: the I/O layer that executes the state machines' decisions on a disk.
//!
//! # The core
//!
//! | step | start at | purpose | supporting files |
//! | --- | --- | --- | --- |
//! | [`append`] | [`Log::append_batch`] | copies a batch into the append buffer and assigns its offset, without I/O | `state/append`, `producer_input`, `transactions`, `replica` |
//! | [`mod@write`] | [`Log::write_pending`] | writes the buffers, one write at a time, and advances [`Log::ack_end`] | `journal`, `cached`, `last_block`, `prepare`, `seal`, `folder` |
//! | [`read`] | [`Log::read`] | reads from the buffers, the caches and the files | `load`, `cursors`, `read_ahead`, `backlog`, `handles`, `remote` |
//!
//! [`state`] has everything that changes synchronously, [`open`] has the log's lifecycle, and
//! [`condition`] reports its problems. [`tiers`] has the local start.
//!
//! # The services
//!
//! All other work has a type of its own, which uses the core through [`access`]. The public entry
//! points are in [`services`].
//!
//! | files | types | purpose |
//! | --- | --- | --- |
//! | `recover`, `misplaced` | `Recovery`, `Checkpointer` | finds the segments, torn writes and damage |
//! | `replay`, `hole`, `generation` | `JournalReplay`, `GapWriter`, `Generations` | restores the records that only the journal has |
//! | `maintain` | `Maintenance` | flushes, rolls segments and releases idle memory |
//! | `retention`, `evict` | `Retention`, `Eviction` | deletes expired and uploaded segments |
//! | `compact`, `replace`, `walk` | `Compactor` | rewrites old segments with the latest record per key |
//! | `truncate`, `set_aside` | `Truncator`, `SetAside` | truncates the log, and keeps the removed records |
//! | `scrub`, `damage` | `Scrubber`, `Repair` | finds damage, and rebuilds, skips or truncates it |
//! | `rebuild`, `segment_builder` | `Rebuilder` | replaces damaged frames with those of other replicas |
//! | `salvage`, `copy` | `Salvage`, `CopyReader` | reads the intact frames, also for another replica |
//! | `producer_history` | `ProducerHistory` | reconstructs the producer state at an earlier offset |
//! | `relocate` | [`LogMove`] | moves the log to another data directory |
//!
//! `repair`, `removal` and `unreadable` have the file operations that the services share.
//!
//! **Invariant:** no borrow of the state is held across an await.
//! **Invariant:** cached data for a segment (its index, open files, blocks) uses a key that changes
//! when the segment is replaced.
//! **Invariant:** a task that writes frames to segments holds `device_gate`. A task that
//! changes the older segments or the log-start file holds `changes_gate`. The gate of compaction
//! is acquired before both.

mod access;
mod append;
mod backlog;
mod cached;
mod compact;
mod condition;
mod copy;
mod cursors;
mod damage;
mod evict;
pub(crate) mod folder;
pub(crate) mod generation;
mod handles;
mod hole;
mod journal;
mod last_block;
mod load;
mod maintain;
pub(crate) mod misplaced;
mod open;
mod prepare;
mod producer_history;
mod producer_input;
mod read;
mod read_ahead;
mod rebuild;
mod recover;
mod relocate;
mod remote;
mod removal;
mod repair;
mod replace;
mod replay;
mod replica;
mod retention;
mod salvage;
mod scrub;
mod seal;
mod segment_builder;
mod services;
mod set_aside;
mod state;
mod tiers;
mod transactions;
mod truncate;
mod unreadable;
mod walk;
mod write;

use crate::disk::Disk;
use crate::producers::ActiveProducer;
use crate::retention::DeletionCause;
use crate::storage::Shared;
use crate::switchable::Switchable;
use crate::tail::Tail;
use crate::watch::{Gate, Watch};
pub use backlog::Backlog;
pub use cached::MAX_WRITE_DELAY;
use compact::CompactionControl;
pub use copy::{CopyRequest, CopyResult};
use millrace_model::{LeaderEpoch, LogId, Offset, ProducerStamp, Timestamp, TopicSettings};
pub use read::Block;
pub use rebuild::{ReplicaSource, Replicas};
pub use relocate::{CopiedMove, LogMove, MoveProgress, PausedMove};
pub use remote::CacheLoan;
pub use replica::LogEnds;
pub use set_aside::TruncationBackup;
use state::State;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::path::PathBuf;
use std::rc::{Rc, Weak};
pub use tiers::TieredStart;

/// The result of an accepted append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Offset of its first record.
    pub base_offset: Offset,
    /// Offset after its last record: acknowledge when [`Log::ack_end`] reaches it.
    pub next_offset: Offset,
    /// The broker's clock at the append.
    pub append_timestamp: Timestamp,
    /// Whether the batch duplicates an earlier append, which these offsets refer to.
    pub duplicate: bool,
    /// The producer's stamp, if the producer is idempotent.
    pub producer: Option<ProducerStamp>,
}

/// Contiguous whole frames, without write headers between them.
#[derive(Clone)]
pub struct FrameRun<D: Disk> {
    /// The page that holds them.
    pub page: D::Page,
    /// Their byte range in the page.
    pub range: Range<usize>,
    /// Offset of the first record.
    pub base: Offset,
    /// Offset after the last record.
    pub next: Offset,
}

impl<D: Disk> FrameRun<D> {
    /// The frames' bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.page.as_ref()[self.range.clone()]
    }

    /// The largest timestamp of its records.
    pub fn max_timestamp(&self) -> Timestamp {
        let frames = crate::frames::iter_frames(self.as_bytes());
        let largest = frames.map(crate::frames::max_timestamp).max();
        largest.unwrap_or(Timestamp::NONE)
    }

    /// Iterates over the ranges of the record batches in [`FrameRun::as_bytes`], one per frame.
    pub fn batches(&self) -> impl Iterator<Item = Range<usize>> {
        crate::frames::batches(self.as_bytes())
    }
}

impl<D: Disk> std::fmt::Debug for FrameRun<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FrameRun")
            .field("base", &self.base)
            .field("next", &self.next)
            .field("len", &self.range.len())
            .finish_non_exhaustive()
    }
}

/// The result of [`Log::maintain`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MaintenanceReport {
    /// Segments sealed because of their age.
    pub sealed: usize,
    /// Segments removed by retention.
    pub removed: usize,
    /// The number of offsets deleted with them, including offsets that compaction had already
    /// emptied.
    pub records: u64,
    /// The reason for the deletion.
    pub cause: DeletionCause,
    /// Segments removed because the bucket has their records.
    pub evicted: usize,
    /// Whether data was flushed.
    pub flushed: bool,
    /// Bytes of memory released.
    pub released: usize,
}

/// Log statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Segments, the active one included.
    pub segments: usize,
    /// Bytes of data in all segments.
    pub disk_bytes: u64,
    /// Bytes of memory in append buffers, tail pages and indexes.
    pub memory_bytes: usize,
    /// Idempotent producers remembered.
    pub producers: usize,
    /// The leader epoch assigned to newly appended frames.
    pub epoch: LeaderEpoch,
}

/// The state shared by all clones of a [`Log`].
pub(crate) struct LogShared<D: Disk> {
    storage: Switchable<Rc<Shared<D>>>,
    id: LogId,
    /// The name used in log messages.
    name: RefCell<Rc<str>>,
    /// The log's instance number in cache keys. It changes when the log is reopened or truncated.
    number: Cell<u64>,
    /// Whether an index is being read ahead.
    is_prefetching_index: Cell<bool>,
    /// The loads that have claimed blocks in the cache and may wait for the I/O scheduler.
    background_loads: Cell<u32>,
    cursors: RefCell<cursors::Cursors>,
    dir: Switchable<PathBuf>,
    state: RefCell<State<D>>,
    tail: Rc<RefCell<Tail<D>>>,
    watch: Rc<Watch>,
    device_gate: Rc<Gate>,
    prealloc_gate: Rc<Gate>,
    changes_gate: Rc<Gate>,
    compaction: CompactionControl,
    /// Whether the log is queued for the journal's next write.
    is_queued: Cell<bool>,
}

impl<D: Disk> Drop for LogShared<D> {
    fn drop(&mut self) {
        self.storage.cache.evict_log(self.number.get());
        self.storage.files.close_log(self.number.get());
        self.state.borrow().journal.mark_stuck();
        self.forget_spares();
    }
}

impl<D: Disk> LogShared<D> {
    /// Drops the log's spare files from the shard's accounting.
    fn forget_spares(&self) {
        let spares: u64 = self
            .state
            .borrow_mut()
            .spares
            .drain(..)
            .map(|spare| spare.len)
            .sum();
        let recycled = &self.storage.recycled_bytes;
        recycled.set(recycled.get().saturating_sub(spares));
    }
}

/// A partition's log. Clones are the same log.
pub struct Log<D: Disk> {
    shared: Rc<LogShared<D>>,
}

impl<D: Disk> Clone for Log<D> {
    fn clone(&self) -> Self {
        Self {
            shared: Rc::clone(&self.shared),
        }
    }
}

impl<D: Disk> Log<D> {
    /// Whether an idempotent batch with this stamp is known to be in sequence: it follows the
    /// producer's last batch or duplicates a remembered one. Returns `false` for an unknown
    /// producer.
    #[must_use]
    pub fn is_in_sequence(&self, stamp: &ProducerStamp) -> bool {
        self.state().producers.is_in_sequence(stamp)
    }

    /// Returns the base offset of the batch with this stamp, if it is one of the producer's
    /// remembered batches.
    #[must_use]
    pub fn offset_of_batch(&self, stamp: &ProducerStamp) -> Option<Offset> {
        self.state().producers.offset_of_batch(stamp)
    }

    /// Whether frames are pending and no task is writing. If so, the caller should spawn
    /// [`Log::write_pending`].
    #[must_use]
    pub fn needs_writer(&self) -> bool {
        let state = self.state();
        !state.health.is_latched()
            && state.appender.has_pending()
            && !self.shared.device_gate.is_locked()
    }

    /// The first offset that can be read, from the disk or from the bucket.
    #[must_use]
    pub fn log_start(&self) -> Offset {
        self.state().log_start
    }

    /// Returns the offset below which all records are durable.
    #[must_use]
    pub fn durable_end(&self) -> Offset {
        self.state().appender.durable()
    }

    /// Returns the offset below which all records are durable in the log's own files.
    fn in_log_end(&self) -> Offset {
        self.state().appender.in_log()
    }

    /// The offset that the next record gets.
    #[must_use]
    pub fn accepted_end(&self) -> Offset {
        self.state().appender.accepted().offset
    }

    /// Returns the offset below which records may be acknowledged: [`Log::durable_end`], or the
    /// accepted end with `write.caching`.
    #[must_use]
    pub fn ack_end(&self) -> Offset {
        self.state().ack_end()
    }

    /// Returns the end of the readable records, which never exceeds [`Log::ack_end`].
    #[must_use]
    pub fn readable_end(&self) -> Offset {
        self.state().readable_end()
    }

    /// Returns the end of the records written to files. With `write.caching` they may not be
    /// durable yet.
    #[must_use]
    pub fn written_end(&self) -> Offset {
        self.state().written_end()
    }

    /// Starts loading the log's state into the processor's cache.
    #[inline]
    pub fn prefetch(&self) {
        crate::prefetch(&*self.shared);
    }

    /// Resolves when [`Log::ack_end`], [`Log::written_end`], [`Log::readable_end`],
    /// [`Log::log_start`] or [`Log::latch_reason`] has changed since this call. May resolve without a
    /// change.
    pub fn changed(&self) -> impl Future<Output = ()> + use<D> {
        self.shared.watch.changed()
    }

    /// Calls `observer` whenever [`Log::changed`] resolves. It must not use the log.
    ///
    /// # Panics
    /// If the log already has an observer.
    pub fn observe(&self, observer: impl Fn() + 'static) {
        self.shared.watch.observe(Box::new(observer));
    }

    /// Bytes of frames that are accepted and not written.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.state().appender.pending_bytes()
    }

    /// Signals that space may be available again, so that the next append is attempted immediately.
    /// If it fails, the log reports a full disk again.
    pub fn on_space_available(&self) {
        let mut state = self.state_mut();
        state.health.report_full(false);
        state.health.clear_full();
        drop(state);
        self.shared.watch.notify();
    }

    /// Returns the largest epoch with data that is not above `epoch`, and its end offset.
    #[must_use]
    pub fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> (LeaderEpoch, Offset) {
        let state = self.state();
        state
            .epochs
            .end_offset_for(epoch, state.appender.accepted().offset)
    }

    /// Exempts this log from the shard's bound on producer state, so that producers on other logs
    /// cannot make its appends fail. Its producers still count toward the bound.
    pub fn admit_all_producers(&self) {
        self.state_mut().producer_share.exempt();
    }

    /// Returns the producer of the oldest open transaction.
    #[must_use]
    pub fn oldest_transaction(&self) -> Option<ActiveProducer> {
        let state = self.state();
        let open = state
            .producers
            .active()
            .filter(|it| it.transaction_start.is_some());
        open.min_by_key(|producer| producer.transaction_start)
    }

    /// Returns the known idempotent producers, sorted by id.
    #[must_use]
    pub fn producers(&self) -> Vec<ActiveProducer> {
        self.state().producers.active().collect()
    }

    /// Returns the largest timestamp in the log's segments. It may belong to a record that is not
    /// yet or no longer readable.
    #[must_use]
    pub fn max_timestamp(&self) -> Timestamp {
        let state = self.state();
        let largest = state.segments.iter().map(|segment| segment.max_timestamp);
        largest.max().unwrap_or(Timestamp::NONE)
    }

    /// Applies changed topic settings.
    pub fn apply_settings(&self, settings: Rc<TopicSettings>) {
        self.state_mut().apply_settings(settings);
        self.shared.watch.notify();
    }

    /// Returns the topic settings that the log currently uses.
    #[must_use]
    pub fn settings(&self) -> Rc<TopicSettings> {
        Rc::clone(&self.state().settings)
    }

    /// The log's identity.
    #[must_use]
    pub fn id(&self) -> LogId {
        self.shared.id
    }

    /// Sets the name that log messages use instead of the id.
    pub fn set_name(&self, name: &Rc<str>) {
        self.shared.name.replace(Rc::clone(name));
    }

    fn name(&self) -> Rc<str> {
        Rc::clone(&self.shared.name.borrow())
    }

    /// Returns the log's statistics.
    #[must_use]
    pub fn stats(&self) -> LogStats {
        let state = self.state();
        let indexes = state.segments.iter().filter_map(|s| s.index.as_ref());
        let indexes: usize = indexes.map(|index| index.heap_bytes()).sum();
        LogStats {
            segments: state.segments.len(),
            disk_bytes: state.segments.iter().map(|s| s.bytes()).sum(),
            memory_bytes: indexes
                + state.appender.memory_bytes()
                + self.shared.tail.borrow().bytes(),
            producers: state.producers.len(),
            epoch: state.epoch,
        }
    }

    pub(crate) fn from_shared(shared: Rc<LogShared<D>>) -> Self {
        Self { shared }
    }

    pub(crate) fn downgrade(&self) -> Weak<LogShared<D>> {
        Rc::downgrade(&self.shared)
    }

    /// Latches the log permanently. The caller must hold the device gate.
    fn fail(&self, reason: &str) {
        self.state_mut().latch_permanently(reason);
        self.roll_back();
    }

    /// Latches the log permanently without holding the device gate. A write in flight completes,
    /// and the frames queued after it are dropped.
    fn latch_permanently(&self, reason: &str) {
        self.state_mut().latch_permanently(reason);
        match self.shared.device_gate.is_locked() {
            true => self.shared.watch.notify(),
            false => self.roll_back(),
        }
    }

    /// Rolls back the unwritten frames. No write may be in flight.
    fn roll_back(&self) {
        self.state_mut().roll_back_unacknowledged();
        self.after_rollback();
    }

    /// Truncates the tail cache after a rollback and wakes the waiters.
    fn after_rollback(&self) {
        let end = self.state().appender.submitted();
        self.shared.tail.borrow_mut().truncate(end);
        self.shared.watch.notify();
    }

    /// Resumes appends and reads.
    fn end_truncation(&self) {
        self.state_mut().health.end_truncation();
        self.shared.watch.notify();
    }
}
