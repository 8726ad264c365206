//! The resources that a shard's logs share: the disk, the reader caches and the open files.

use crate::OpenError;
use crate::cache::Cache;
use crate::disk::{BLOCK_LEN, Disk, DiskError, Durability, File as _, OpenMode};
use crate::expiry_time::{ExpiryClock, ExpiryTime};
use crate::files::Files;
use crate::journal::Journal;
use crate::layout::{
    KEEP_MARKER_SUFFIX, LOGS_DIR, START_FILE, keep_marker_name, log_dir, offset_in, segment_base,
};
use crate::limits::{ReaderMemory, StorageLimits};
use crate::log::folder::PostponedFolders;
use crate::log::misplaced::SearchScope;
use crate::log::{Log, LogShared};
use crate::memory_pressure::MemoryPressureSignal;
use crate::origin::MisplacedFile;
use crate::producers::ProducerBudget;
use crate::scheduler::IoScheduler;
use crate::space::ZERO_WRITE;
use crate::start_file::{MAX_START_FILE_LEN, StartFile};
use crate::tail::TailPool;
use crate::watch::Gate;
use millrace_model::{BrokerId, LeaderEpoch, LogId, Offset, Timestamp, TopicSettings};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::{Rc, Weak};

/// Starts a task in the background of the shard, for read-ahead.
pub type Spawner = Rc<dyn Fn(Pin<Box<dyn Future<Output = ()>>>)>;

/// Makes the releases that lack a feature reject a data directory. It must be cheap to repeat.
pub type LayoutUpgrade =
    Rc<dyn Fn(LayoutFeature) -> Pin<Box<dyn Future<Output = std::io::Result<()>>>>>;

/// Something that a log is about to store, and that earlier releases would misread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayoutFeature {
    /// The log-start file of a tiered log.
    Eviction,
    /// The same, while eviction is suspended.
    EvictionSuspension,
    /// Journal runs of a log that has not recorded its generation.
    InitialGeneration,
}

impl LayoutFeature {
    pub(crate) const fn of_tiered_log(is_suspended: bool) -> Self {
        match is_suspended {
            true => Self::EvictionSuspension,
            false => Self::Eviction,
        }
    }
}

/// The result of recovering a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Bytes that were scanned.
    pub scanned_bytes: u64,
    /// The position at which an unconfirmed tail was truncated.
    pub truncated_at: Option<u64>,
    /// Footers that were missing or damaged and were built again.
    pub rebuilt_footers: usize,
    /// First offset that is damaged. The log is latched, see [`crate::Latch::Damaged`].
    pub damaged_at: Option<Offset>,
    /// Messages for the operator, one sentence each.
    pub notes: Vec<String>,
}

/// The number of a log's replicas that have its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaCount {
    /// The log is the only replica, so it is never truncated.
    Single,
    /// There are others, but none is known to have all committed records.
    LastComplete,
    /// There may be others.
    Unknown,
}

/// Totals for all logs of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StorageStats {
    /// Bytes in the read cache.
    pub cached_bytes: u64,
    /// Bytes of pages kept for readers at the tail.
    pub tail_bytes: usize,
    /// Bytes of files kept for reuse.
    pub recycled_bytes: u64,
}

/// The state shared by all clones of a [`Storage`].
pub(crate) struct Shared<D: Disk> {
    pub(crate) disk: D,
    pub(crate) root: PathBuf,
    pub(crate) limits: StorageLimits,
    pub(crate) files: Rc<Files<D>>,
    pub(crate) cache: Rc<Cache<D>>,
    pub(crate) tails: Rc<TailPool<D>>,
    pub(crate) producers: Rc<ProducerBudget>,
    pub(crate) expiry_time: ExpiryTime,
    memory_pressure: Rc<MemoryPressureSignal>,
    pub(crate) recycled_bytes: Cell<u64>,
    pub(crate) layout_upgrade: RefCell<Option<LayoutUpgrade>>,
    journal: RefCell<Option<Rc<Journal<D>>>>,
    /// See [`Storage::record_undrained_journal`].
    pub(crate) has_undrained_journal: Cell<bool>,
    pub(crate) postponed: PostponedFolders,
    pub(crate) scheduler: IoScheduler,
    pub(crate) broker: Cell<BrokerId>,
    pub(crate) spawner: RefCell<Option<Spawner>>,
    zeros: RefCell<Option<D::Page>>,
    /// The number of logs that are currently writing zeros.
    pub(crate) zeroing: Cell<u32>,
    next_log: Rc<Cell<u64>>,
    pub(crate) open: RefCell<BTreeMap<LogId, Weak<LogShared<D>>>>,
    /// The files that were in another log's folder when all folders were searched.
    pub(crate) foreign_files: RefCell<Vec<MisplacedFile>>,
    /// The scope of the search that found them.
    pub(crate) searched: Cell<Option<SearchScope>>,
    pub(crate) search_gate: Rc<Gate>,
}

impl<D: Disk> Shared<D> {
    pub(crate) fn new(disk: D, root: PathBuf, limits: StorageLimits) -> Self {
        let memory_pressure = Rc::<MemoryPressureSignal>::default();
        let cache = Cache::new(limits.read_cache_bytes, Rc::clone(&memory_pressure));
        let lent = cache.above_initial_limit();
        Self {
            root,
            disk,
            limits,
            files: Rc::new(Files::new(limits.open_files)),
            cache: Rc::new(cache),
            tails: Rc::new(TailPool::new(
                limits.tail_bytes,
                lent,
                Rc::clone(&memory_pressure),
            )),
            producers: Rc::new(ProducerBudget::new(limits.producer_bytes)),
            expiry_time: ExpiryTime::default(),
            memory_pressure,
            recycled_bytes: Cell::default(),
            layout_upgrade: RefCell::default(),
            journal: RefCell::default(),
            has_undrained_journal: Cell::default(),
            postponed: PostponedFolders::default(),
            scheduler: IoScheduler::default(),
            broker: Cell::new(BrokerId(0)),
            spawner: RefCell::default(),
            zeros: RefCell::default(),
            zeroing: Cell::default(),
            next_log: Rc::default(),
            open: RefCell::default(),
            foreign_files: RefCell::default(),
            searched: Cell::default(),
            search_gate: Rc::default(),
        }
    }

    /// Returns a shared page of [`ZERO_WRITE`] zeros.
    pub(crate) fn zeros(&self) -> D::Page {
        let mut zeros = self.zeros.borrow_mut();
        zeros
            .get_or_insert_with(|| self.page_of(&vec![0; ZERO_WRITE]))
            .clone()
    }

    /// A page with a copy of `bytes`, padded with zeros to whole device blocks.
    pub(crate) fn page_of(&self, bytes: &[u8]) -> D::Page {
        let len = bytes.len().next_multiple_of(crate::disk::BLOCK_LEN);
        let mut buf = self.disk.buffer(len);
        buf.as_mut()[..bytes.len()].copy_from_slice(bytes);
        buf.as_mut()[bytes.len()..len].fill(0);
        self.disk.freeze(buf, len)
    }

    /// Returns the number with which this broker marks runs in the journal.
    pub(crate) fn broker(&self) -> u32 {
        self.broker.get().0
    }

    pub(crate) fn leave_journal(&self) {
        self.journal.take();
    }

    pub(crate) fn journal(&self) -> Option<Rc<Journal<D>>> {
        self.journal.borrow().clone()
    }

    pub(crate) fn set_journal(&self, journal: Rc<Journal<D>>) {
        self.journal.replace(Some(journal));
    }

    /// Returns a new unique instance number for an opened log.
    pub(crate) fn next_instance_number(&self) -> u64 {
        self.next_log.replace(self.next_log.get() + 1)
    }
}

/// The resources that a shard's logs share. Clones refer to the same storage.
pub struct Storage<D: Disk> {
    pub(crate) shared: Rc<Shared<D>>,
}

impl<D: Disk> Clone for Storage<D> {
    fn clone(&self) -> Self {
        Self {
            shared: Rc::clone(&self.shared),
        }
    }
}

impl<D: Disk> Storage<D> {
    /// Creates a storage for the data directory `root`, without any I/O.
    pub fn new(disk: D, root: PathBuf, limits: StorageLimits) -> Self {
        let shared = Shared::new(disk, root, limits);
        Self {
            shared: Rc::new(shared),
        }
    }

    /// Creates a storage for another data directory of the same shard. It has its own journal, and
    /// shares the reader memory, the producer state budget and the open files with this one.
    #[must_use]
    pub fn sibling(&self, disk: D, root: PathBuf) -> Self {
        let first = &self.shared;
        let shared = Shared {
            files: Rc::clone(&first.files),
            cache: Rc::clone(&first.cache),
            tails: Rc::clone(&first.tails),
            producers: Rc::clone(&first.producers),
            expiry_time: first.expiry_time.clone(),
            memory_pressure: Rc::clone(&first.memory_pressure),
            next_log: Rc::clone(&first.next_log),
            ..Shared::new(disk, root, first.limits)
        };
        Self {
            shared: Rc::new(shared),
        }
    }

    /// Sets the broker that owns the directory, so that another broker's journal is not replayed.
    /// Must be called before a journal is opened or drained.
    pub fn set_broker(&self, broker: BrokerId) {
        self.shared.broker.set(broker);
    }

    /// Sets the spawner for read-ahead tasks. Read-ahead is disabled until this is called.
    pub fn set_spawner(&self, spawner: Spawner) {
        *self.shared.spawner.borrow_mut() = Some(spawner);
    }

    /// Returns the shard's handle on the scheduler of this storage's device.
    #[cfg(feature = "files")]
    #[must_use]
    pub fn scheduler(&self) -> &IoScheduler {
        &self.shared.scheduler
    }

    /// Sets the step that precedes each use of a [`LayoutFeature`].
    pub fn set_layout_upgrade(&self, upgrade: LayoutUpgrade) {
        self.shared.layout_upgrade.replace(Some(upgrade));
    }

    /// Sets the clock by which the data of all logs expires, also in the other data directories.
    pub fn set_expiry_clock(&self, clock: ExpiryClock) {
        self.shared.expiry_time.set_clock(clock);
    }

    /// Sets `producer.id.expiration.ms` for all logs; one day until it is called.
    pub fn set_producer_expiration_ms(&self, ms: i64) {
        self.shared.producers.expiration_ms.set(ms);
    }

    /// Sets a callback for when readers would benefit from more memory, because pages are evicted
    /// only for lack of space. It fires once, and is re-armed by [`Storage::set_reader_memory`].
    pub fn on_memory_pressure(&self, callback: Rc<dyn Fn()>) {
        self.shared.memory_pressure.set_callback(callback);
    }

    /// Sets the memory limits for readers. Any excess is evicted gradually and by
    /// [`Storage::trim`].
    pub fn set_reader_memory(&self, memory: ReaderMemory) {
        self.shared.tails.set_limit(memory.tail_bytes);
        self.shared.cache.set_limit(memory.read_cache_bytes);
        self.shared.memory_pressure.rearm();
    }

    /// Frees some of the reader memory that exceeds the limits. Returns whether more can be freed.
    /// Pages that are not yet on the device are kept.
    #[must_use]
    pub fn trim(&self) -> bool {
        let has_more = self.shared.tails.trim();
        self.shared.cache.trim() || has_more
    }

    /// Opens the log `id`, creating it if necessary. `epoch` is the leader epoch for new frames and
    /// must exceed those of all earlier broker runs.
    ///
    /// A log must not be open twice: reopen it only after all clones are dropped or it was removed.
    ///
    /// # Errors
    /// [`OpenError`] if the disk fails or a file is misplaced. Damage to acknowledged data is not an error: it appears in
    /// the report, and the log is latched.
    pub async fn open_log(
        &self,
        id: LogId,
        settings: Rc<TopicSettings>,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<(Log<D>, RecoveryReport), OpenError> {
        self.open_replica(id, settings, epoch, now, ReplicaCount::Unknown)
            .await
    }

    /// Like [`Self::open_log`]. A replica that may have the only copy of its records also replays the
    /// journal if its log-start file [is missing or older](Self::unidentified_end).
    ///
    /// # Errors
    /// Same as [`Self::open_log`].
    pub async fn open_replica(
        &self,
        id: LogId,
        settings: Rc<TopicSettings>,
        epoch: LeaderEpoch,
        now: Timestamp,
        replica_count: ReplicaCount,
    ) -> Result<(Log<D>, RecoveryReport), OpenError> {
        let (log, report) =
            Log::open(&self.shared, id, settings, epoch, now, Some(replica_count)).await?;
        let mut open = self.shared.open.borrow_mut();
        if open.len().is_power_of_two() {
            // Prune only occasionally, to keep the amortized cost per open constant.
            open.retain(|_, log| log.strong_count() > 0);
        }
        open.insert(id, log.downgrade());
        Ok((log, report))
    }

    /// Removes a log and all its files. An open log is latched first.
    ///
    /// # Errors
    /// [`DiskError`]; another call can remove the remaining files.
    pub async fn remove_log(&self, id: LogId) -> Result<(), DiskError> {
        let open = self.shared.open.borrow_mut().remove(&id);
        let open = open.and_then(|log| log.upgrade()).map(Log::from_shared);
        let _guard = match &open {
            Some(log) => Some(log.retire().await),
            None => None,
        };
        let dir = log_dir(&self.shared.root, id);
        self.shared.postponed.remove(&dir);
        self.shared.disk.remove_dir_all(&dir).await?;
        let logs = self.shared.root.join(LOGS_DIR);
        match self.shared.disk.sync_dir(&logs).await {
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
        if let Some(journal) = self.shared.journal() {
            journal.forget(id);
        }
        Ok(())
    }

    /// Durably records that an open log is newer than the removals up to a metadata index.
    ///
    /// # Errors
    /// [`DiskError`]; the call can be repeated.
    pub async fn keep_after(&self, id: LogId, index: u64) -> Result<(), DiskError> {
        let (disk, dir) = (&self.shared.disk, log_dir(&self.shared.root, id));
        self.shared.require_folder(&dir).await?;
        let mode = OpenMode::CreateNew(Durability::OnSync);
        match disk.open(&dir.join(keep_marker_name(index)), mode).await {
            Err(error) if error.source.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => disk.sync_dir(&dir).await,
        }
    }

    /// Returns whether [`Self::keep_after`] covers the removal at `index`, or may do so because the
    /// log's directory cannot be read.
    pub async fn is_kept_after(&self, id: LogId, index: u64) -> bool {
        match self.shared.disk.list(&log_dir(&self.shared.root, id)).await {
            Ok(entries) => entries
                .iter()
                .any(|it| offset_in(&it.name, KEEP_MARKER_SUFFIX) >= Some(Offset(index))),
            Err(error) => !error.is_not_found(),
        }
    }

    /// Returns `false` only if the log has no directory.
    pub async fn may_have_log(&self, id: LogId) -> bool {
        let listed = self.shared.disk.list(&log_dir(&self.shared.root, id)).await;
        !listed.is_err_and(|error| error.is_not_found())
    }

    /// Lists the logs on the disk.
    ///
    /// # Errors
    /// [`DiskError`] if the directory cannot be read. A missing directory is treated as empty.
    pub async fn directories(&self) -> Result<Vec<LogId>, DiskError> {
        self.shared.list_logs().await
    }

    /// Returns the total size of a closed log's segment files, including preallocated space, or 0
    /// if the log does not exist.
    ///
    /// # Errors
    /// [`DiskError`] if the files cannot be read.
    pub async fn closed_log_bytes(&self, id: LogId) -> Result<u64, DiskError> {
        let dir = log_dir(&self.shared.root, id);
        let entries = match self.shared.disk.list(&dir).await {
            Err(error) if error.is_not_found() => Vec::new(),
            entries => entries?,
        };
        let mut bytes = 0;
        for entry in entries.iter().filter(|e| segment_base(&e.name).is_some()) {
            let path = dir.join(&entry.name);
            bytes += match self.shared.disk.open(&path, OpenMode::Read).await {
                Ok(file) => file.len().await?,
                Err(error) if error.is_not_found() => 0,
                Err(error) => return Err(error),
            };
        }
        Ok(bytes)
    }

    /// Returns the size in the store that a closed log has recorded, if that can be read.
    pub async fn closed_remote_bytes(&self, id: LogId) -> Option<u64> {
        Some(self.closed_start_file(id).await?.tier?.head.bytes)
    }

    pub(crate) async fn closed_start_file(&self, id: LogId) -> Option<StartFile> {
        let path = log_dir(&self.shared.root, id).join(START_FILE);
        let file = self.shared.disk.open(&path, OpenMode::Read).await.ok()?;
        let len = file.len().await.ok()?.min(MAX_START_FILE_LEN) as usize;
        let page = file
            .read_at(0, len.next_multiple_of(BLOCK_LEN))
            .await
            .ok()?;
        StartFile::decode(page.as_ref(), id.checksum_seed()).ok()
    }

    /// Returns statistics for metrics.
    #[must_use]
    pub fn stats(&self) -> StorageStats {
        StorageStats {
            cached_bytes: self.shared.cache.bytes(),
            tail_bytes: self.shared.tails.bytes(),
            recycled_bytes: self.shared.recycled_bytes.get(),
        }
    }
}
