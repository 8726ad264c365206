//! The partition log: frames stored in segments with direct I/O, and their recovery after a crash.
//!
//! Only [`disk::files`] does real I/O. All device access goes through the [`disk::Disk`] trait, so
//! that the same log runs on files and on an in-memory disk with fault injection.

mod aborted;
mod appender;
mod cache;
mod clock_file;
mod compaction;
mod decoder;
pub mod disk;
mod error;
mod expiry_time;
mod files;
mod filler;
mod footer;
mod frame_headers;
mod frames;
pub mod fuzz;
mod high_watermarks;
mod index;
mod journal;
mod kept_file;
mod layout;
mod limits;
mod log;
mod lost_file;
mod lru;
mod memory_pressure;
pub mod micro;
mod origin;
pub mod planted;
mod position;
mod prefetch;
mod producers;
pub mod read_only;
mod recovery;
mod replica_run;
mod retention;
mod scan;
mod scanned;
mod scheduler;
mod segment;
mod space;
mod start_file;
mod storage;
mod switchable;
mod sync;
mod tail;
mod tiered_transfer;
mod watch;

pub use aborted::AbortedTransaction;
pub use compaction::{
    CleanedRange, CompactionResult, CompactionUrgency, RangeCleaner, RangeScan, TombstoneRules,
};
pub use decoder::DecodeError;
pub use error::{AppendError, ChangeError, Latch, LogProblem, OpenError, ReadError};
pub use expiry_time::ExpiryClock;
pub use frame_headers::{find_frame_header, find_frame_headers};
pub use high_watermarks::{HighWatermarks, StoredHighWatermark};
pub use index::IndexEntry;
pub use journal::{
    JournalDrainReport, JournalGrowth, JournalPlan, JournalReport, JournalStats, JournaledLog,
    SharedJournal,
};
pub use kept_file::{KeptContent, KeptFile};
pub use layout::{LOGS_DIR, MOVING_SUFFIX, START_FILE, log_id};
pub use limits::{ReaderMemory, StorageLimits};
pub use log::{
    Appended, Backlog, Block, CacheLoan, CopiedMove, CopyRequest, CopyResult, FrameRun, Log,
    LogEnds, LogMove, LogStats, MAX_WRITE_DELAY, MaintenanceReport, MoveProgress, PausedMove,
    ReplicaSource, Replicas, TieredStart, TruncationBackup,
};
pub use lost_file::LostRange;
pub use millrace_model::EpochStart;
pub use origin::{FileKind, MisplacedFile};
pub use position::Position;
pub use prefetch::prefetch;
pub use producers::{
    ActiveProducer, Guard, MarkerError, ProducerBatch, ProducerSnapshot, REMEMBERED_BATCHES,
    SequenceError, Verification, is_after,
};
pub use replica_run::{ReplicaError, ReplicaRun};
pub use retention::DeletionCause;
pub use scan::{FrameSummary, Item, Stop};
pub use scheduler::IoClass;
#[cfg(feature = "files")]
pub use scheduler::{DeviceScheduler, IoScheduler, MaxSlowdowns, Permit};
pub use storage::{
    LayoutFeature, LayoutUpgrade, RecoveryReport, ReplicaCount, Spawner, Storage, StorageStats,
};
