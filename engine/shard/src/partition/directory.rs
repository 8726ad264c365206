//! A shard's resources in one data directory, and the limits that keep a faulty directory from
//! taking the memory of the others.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use millrace_config::config::Config;
use millrace_config::data_dir::{DirectoryIndex, DirectoryState};
use millrace_controller::FullFiles;
use millrace_model::{ErrorCode, LogId, Offset};
use millrace_net::Spinner;
use millrace_replication::Rejection;
use millrace_runtime::blocking;
use millrace_storage::disk::{DiskError, IoKind, IoQueue, ShardDisk};
use millrace_storage::{
    DeviceScheduler, HighWatermarks, IoScheduler, Storage, StoredHighWatermark,
};

use super::schedulers::max_slowdowns;
use super::{DeviceWatch, JournalGroup, Journaling, PartitionLog};
use crate::budget::MemoryBudget;

/// Each rebuild or check holds a few MiB that no memory budget counts.
const MAX_CONCURRENT_REBUILDS: usize = 8;
const MAX_CONCURRENT_CHECKS: usize = 2;

/// The parts of a [`Directory`] that exist before its shard does.
pub struct DirectoryParts {
    /// The state that all shards share.
    pub state: Arc<DirectoryState>,
    pub disk: ShardDisk,
    /// The queue of `disk`. A broker's only directory does not use it.
    pub queue: IoQueue,
    pub storage: Storage<ShardDisk>,
    /// The shard's journal in this directory.
    pub journal: Arc<JournalGroup>,
    /// The I/O scheduler of the directory's device.
    pub scheduler: Arc<DeviceScheduler>,
}

/// One data directory, as one shard uses it.
pub struct Directory {
    parts: DirectoryParts,
    pub(crate) journaling: Rc<Journaling>,
    pub(crate) device: DeviceWatch,
    pub(super) full_files: FullFiles,
    admission: Cell<Admission>,
    /// Whether the disk has recently stopped completing operations.
    is_stalled: Cell<bool>,
    /// The stored high watermarks, which the first opening of a log loads.
    pub(crate) high_watermarks: RefCell<Option<HighWatermarks>>,
    /// Whether they differ from their file.
    pub(crate) high_watermarks_changed: Cell<bool>,
    /// Whether they are being written.
    pub(crate) is_storing: Cell<bool>,
    /// Whether a task waits to write them ahead of their schedule.
    pub(crate) is_store_requested: Cell<bool>,
    /// Permits for the rebuilds that can wait.
    pub(super) rebuilds: MemoryBudget,
    /// Permits for a local read of a [leader check](super::leader_check).
    pub(super) checks: MemoryBudget,
    /// The shard's budget for requests.
    requests: MemoryBudget,
}

/// The batches that a directory accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// All.
    Open,
    /// The disk is slow or stalled: only while half of the shard's budget is free.
    Limited,
    /// None, because the directory has unwritten batches that no budget counts.
    Closed,
}

impl Directory {
    /// `full_files` counts the logs that are out of space. The journal, if any, must be open.
    pub(crate) fn new(
        parts: DirectoryParts,
        spinner: Spinner,
        full_files: FullFiles,
        requests: MemoryBudget,
    ) -> Rc<Self> {
        let journaling = Journaling::new(parts.storage.clone(), Arc::clone(&parts.journal));
        Rc::new(Self {
            parts,
            journaling: Rc::new(journaling),
            device: DeviceWatch::new(spinner),
            full_files,
            admission: Cell::new(Admission::Open),
            is_stalled: Cell::new(false),
            high_watermarks: RefCell::default(),
            high_watermarks_changed: Cell::new(false),
            is_storing: Cell::new(false),
            is_store_requested: Cell::new(false),
            rebuilds: MemoryBudget::new(MAX_CONCURRENT_REBUILDS, usize::MAX),
            checks: MemoryBudget::new(MAX_CONCURRENT_CHECKS, usize::MAX),
            requests,
        })
    }

    /// Returns the state that all shards share.
    pub fn state(&self) -> &Arc<DirectoryState> {
        &self.parts.state
    }

    pub fn index(&self) -> DirectoryIndex {
        self.parts.state.index()
    }

    pub fn storage(&self) -> &Storage<ShardDisk> {
        &self.parts.storage
    }

    pub(crate) fn scheduler(&self) -> &IoScheduler {
        self.parts.storage.scheduler()
    }

    /// Applies the settings that can change while the broker runs.
    pub(crate) fn configure(&self, config: &Config) {
        self.parts
            .scheduler
            .set_max_slowdowns(max_slowdowns(config));
    }

    pub fn disk(&self) -> &ShardDisk {
        &self.parts.disk
    }

    /// Returns an offset below which a log is known to have had committed records.
    pub fn stored_high_watermark(&self, log: LogId) -> Offset {
        self.high_watermark_entry(log)
            .map_or(Offset::ZERO, |it| it.offset)
    }

    pub(crate) fn high_watermark_entry(&self, log: LogId) -> Option<StoredHighWatermark> {
        self.high_watermarks.borrow().as_ref()?.get(&log).copied()
    }

    /// Returns whether the directory has not failed.
    pub fn is_online(&self) -> bool {
        self.state().failure().is_none()
    }

    /// Returns whether the disk has recently stopped completing operations.
    pub fn is_stalled(&self) -> bool {
        self.is_stalled.get()
    }

    pub fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.set(is_stalled);
    }

    pub fn admission(&self) -> Admission {
        self.admission.get()
    }

    pub fn set_admission(&self, admission: Admission) {
        self.admission.set(admission);
    }

    /// Returns `KAFKA_STORAGE_ERROR` if the directory has failed.
    pub fn check_online(&self) -> Result<(), Rejection> {
        let failure = self.state().failure();
        failure.map_or(Ok(()), |reason| {
            Err(self.rejection(&format!("is offline: {reason}")))
        })
    }

    pub fn queue(&self) -> &IoQueue {
        &self.parts.queue
    }

    pub(crate) fn journal(&self) -> &JournalGroup {
        &self.parts.journal
    }

    /// Checks the directory's ID, and takes the directory offline if it is gone.
    pub async fn verify(&self) -> Result<(), DiskError> {
        let (state, queue) = (Arc::clone(self.state()), Some(self.queue()));
        // The operation is timed as a transfer, and limited as blocking work.
        let verifying = pin!(blocking(move || state.verify()));
        let timed = pin!(async { IoQueue::run(queue, IoKind::Transfer, verifying).await });
        let verified = IoQueue::run(queue, IoKind::Blocking, timed).await;
        let verified = verified.map_err(|source| DiskError {
            operation: "read the ID of",
            path: self.state().path().to_owned(),
            source,
        });
        verified.inspect_err(|error| self.fail_unless_full(error))
    }

    /// Takes the directory offline, unless the error is a lack of space.
    pub fn fail_unless_full(&self, error: &DiskError) {
        if !error.is_full() {
            self.state().fail(error.to_string());
        }
    }

    /// Builds a retriable error. `problem` completes a sentence about the directory.
    pub fn rejection(&self, problem: &str) -> Rejection {
        let message = format!("data directory {} {problem}", self.state().path().display());
        Rejection::new(ErrorCode::KafkaStorageError, message)
    }

    /// Describes the directory and its free space for error messages.
    pub(super) fn describe_space(&self) -> String {
        let path = self.state().path().display();
        match self.state().space() {
            Some(space) => format!("{} bytes free in {path}", space.usable),
            None => format!("in {path}"),
        }
    }

    /// Returns whether the directory accepts a batch from a producer.
    pub(super) fn accepts_produced(&self, log: &PartitionLog) -> bool {
        self.accepts_within(log, &self.requests)
    }

    /// Returns whether the directory accepts data that holds memory of `budget`.
    pub(super) fn accepts_within(&self, log: &PartitionLog, budget: &MemoryBudget) -> bool {
        match self.admission.get() {
            Admission::Open => true,
            // An idle log takes one batch, so that load on other disks cannot starve it.
            Admission::Limited => budget.used() <= budget.limit() / 2 || !log.has_volatile(),
            Admission::Closed => false,
        }
    }
}
