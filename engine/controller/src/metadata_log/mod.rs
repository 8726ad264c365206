//! Durable storage for a quorum node.
//!
//! [`DiskMetadataLog`] stores the hard state and the entries as records of a dedicated [`Log`], in write
//! order, and keeps the latest snapshot beside it. The log is never truncated at its end: an entry
//! whose index is already in use replaces all entries from that index on. Each write is therefore
//! one append, and recovery replays the records in order.
//!
//! The following holds at every crash point:
//!
//! - A record is either complete or absent, and if it is present, so are all earlier ones. An
//!   interrupted write leaves a prefix.
//! - A snapshot is always complete: it is written to a new file, synced and renamed over the old
//!   one, and then the directory is synced. It contains the offset of the first record to replay
//!   and the hard state, so earlier records are not needed.
//! - The log start offset is raised only after that.

mod record;
pub(super) mod records;
pub(super) mod sealed;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::rc::Rc;

use bytes::BytesMut;
use millrace_model::{
    BatchBuilder, BatchSpec, LeaderEpoch, LogId, Offset, PartitionId, Timestamp, TopicId,
    TopicSettings,
};
use millrace_replication::quorum::{
    HardState, Index, LogTail, Recovered, SnapshotWrite, WireError, Write,
};
use millrace_storage::disk::{Disk, DiskError};
use millrace_storage::{
    AppendError, ChangeError, Latch, Log, OpenError, ReadError, Storage, StorageLimits,
};

use record::{Record, StoredSnapshot};
use sealed::SealedFile;

/// Name of the metadata log's directory under `metadata/` in the data directory.
pub const QUORUM_DIR: &str = "quorum";

/// The log's ID. No topic has the all-zero topic ID.
pub(super) const LOG: LogId = LogId {
    topic: TopicId([0; 16]),
    partition: PartitionId(0),
};

/// Segment size. Entries are few and small: 4 MiB hold tens of thousands.
const SEGMENT_BYTES: u64 = 4 << 20;

/// Target size of the records in one frame. Adding the largest command still fits in a frame.
const FRAME_BYTES: usize = 1 << 20;

/// Maximum frame size: [`FRAME_BYTES`], one more command, and headers.
const MAX_FRAME_BYTES: u32 = 4 << 20;

const _: () = assert!(
    FRAME_BYTES + millrace_replication::quorum::MAX_COMMAND_LEN + 4096 < MAX_FRAME_BYTES as usize
);

/// The state recovered when a metadata log is opened.
pub type RecoveredMetadata = Recovered;

/// Durable storage for a node's hard state, entries and snapshot.
#[allow(
    async_fn_in_trait,
    reason = "a shard is one thread; no future here is Send"
)]
pub trait MetadataLog: 'static {
    /// Performs the writes in order and returns when all are durable. A crash leaves a prefix;
    /// within each write the order is hard state, snapshot, entries.
    ///
    /// # Errors
    /// After [`MetadataLogError::Full`] the same writes can be retried. After any other error their
    /// state is unknown.
    async fn persist(&mut self, writes: &[Write]) -> Result<(), MetadataLogError>;
}

/// Advice for an operator whose metadata directory is damaged.
pub(super) const REPAIR_ADVICE: &str = "restore it from a copy, or move the folder `metadata` aside: a member of a \
                                 cluster then copies it from the quorum, and `millctl cluster recover` \
                                 recovers the topics of a standalone broker";

/// A metadata log failure.
#[derive(Debug, thiserror::Error)]
pub enum MetadataLogError {
    /// The disk is full or too many files are open. The write can be retried later.
    #[error("no space is left in the metadata directory, or too many files are open (ulimit -n)")]
    Full,
    /// The stored data is inconsistent or corrupt.
    #[error("the metadata directory is damaged: {0}; {advice}", advice = REPAIR_ADVICE)]
    Damaged(String),
    /// A record is malformed or was written by a later version.
    #[error("the metadata directory is damaged: {0}; {advice}", advice = REPAIR_ADVICE)]
    Record(#[from] WireError),
    /// An I/O error.
    #[error(transparent)]
    Disk(DiskError),
    /// The log cannot be opened.
    #[error("the metadata log: {0}")]
    Open(#[from] OpenError),
    /// The log cannot be read.
    #[error("the metadata log: {0}")]
    Read(#[from] ReadError),
    /// The log rejected a record.
    #[error("the metadata log: {0}")]
    Append(AppendError),
    /// The log start offset cannot be raised.
    #[error("the metadata log: {0}")]
    Change(#[from] ChangeError),
    /// The log is read-only.
    #[error("the metadata log: {0}")]
    Latched(Latch),
}

impl MetadataLogError {
    /// Returns whether stored bytes are corrupt, as opposed to unreadable or from a later version.
    #[must_use]
    pub const fn is_corruption(&self) -> bool {
        matches!(
            self,
            Self::Damaged(_)
                | Self::Read(ReadError::Damaged { .. })
                | Self::Open(OpenError::Misplaced(_))
        )
    }
}

impl From<DiskError> for MetadataLogError {
    fn from(error: DiskError) -> Self {
        match error.is_full() {
            true => Self::Full,
            false => Self::Disk(error),
        }
    }
}

/// A metadata log in a directory of its own.
pub struct DiskMetadataLog<D: Disk> {
    log: Log<D>,
    snapshot: SealedFile<D>,
    builder: BatchBuilder,
    /// The records currently in the builder.
    buffered: Vec<Record>,
    buffered_bytes: usize,
    /// The hard state as of the last durable record.
    hard_state: HardState,
    /// The log offset of each entry after the snapshot, in index order.
    entry_offsets: VecDeque<(Index, Offset)>,
    now: fn() -> Timestamp,
}

impl<D: Disk> DiskMetadataLog<D> {
    /// Opens or creates the metadata log in `directory` and recovers its contents. `epoch` identifies
    /// this run of the broker and must exceed that of every earlier run on the data directory.
    ///
    /// # Errors
    /// An I/O error, or damaged contents.
    pub async fn open(
        disk: D,
        directory: PathBuf,
        epoch: LeaderEpoch,
        now: fn() -> Timestamp,
    ) -> Result<(Self, RecoveredMetadata), MetadataLogError> {
        disk.create_dir_all(&directory).await?;
        let snapshot = SealedFile::new(disk.clone(), directory.clone(), *b"MRQS");
        let stored = snapshot.load().await?;
        // The quorum has its entries in memory, so written pages are not read again.
        let limits = StorageLimits {
            tail_bytes: 1 << 20,
            ..StorageLimits::default()
        };
        let storage = Storage::new(disk, directory, limits);
        let log = open_log(&storage, epoch, now()).await?;
        let mut metadata_log = Self {
            log,
            snapshot,
            builder: BatchBuilder::new(),
            buffered: Vec::new(),
            buffered_bytes: 0,
            hard_state: HardState::default(),
            entry_offsets: VecDeque::new(),
            now,
        };
        let mut recovered = Recovered::default();
        let mut next = Offset::ZERO;
        if let Some(sealed) = stored {
            let snapshot = StoredSnapshot::from_bytes(&sealed.bytes)?;
            next = sealed.next;
            (recovered.hard_state, recovered.snapshot) = (snapshot.hard_state, snapshot.snapshot);
        }
        metadata_log.replay(next, &mut recovered).await?;
        metadata_log.hard_state = recovered.hard_state;
        Ok((metadata_log, recovered))
    }

    /// Replays the records from offset `next` into `recovered`.
    async fn replay(
        &mut self,
        next: Offset,
        recovered: &mut Recovered,
    ) -> Result<(), MetadataLogError> {
        for (offset, value) in records::read(&self.log, next).await? {
            match Record::from_bytes(&value.into())? {
                Record::HardState(hard) => recovered.hard_state = hard,
                Record::Entry(entry) => {
                    let precedes_entry = |precedes_entry: &_| is_below(precedes_entry, entry.index);
                    recovered
                        .entries
                        .truncate(recovered.entries.partition_point(precedes_entry));
                    self.record_offset(entry.index, offset);
                    recovered.entries.push(entry);
                }
            }
        }
        Ok(())
    }

    /// Records an entry's offset, replacing the entries from its index on.
    fn record_offset(&mut self, index: Index, offset: Offset) {
        let retained_len = self.entry_offsets.partition_point(|(at, _)| *at < index);
        self.entry_offsets.truncate(retained_len);
        self.entry_offsets.push_back((index, offset));
    }

    async fn add(&mut self, record: Record) -> Result<(), MetadataLogError> {
        let value = record.to_bytes();
        if self.buffered_bytes > 0 && self.buffered_bytes + value.len() > FRAME_BYTES {
            self.flush().await?;
        }
        self.builder
            .append(None, Some(&value), [], (self.now)())
            .expect("the command size limit is far below the frame size limit");
        self.buffered_bytes += value.len();
        self.buffered.push(record);
        Ok(())
    }

    /// Appends the buffered records and waits until they are durable.
    async fn flush(&mut self) -> Result<(), MetadataLogError> {
        let buffered = std::mem::take(&mut self.buffered);
        self.buffered_bytes = 0;
        if buffered.is_empty() {
            return Ok(());
        }
        let mut frame = BytesMut::new();
        self.builder
            .build_frame(LOG, &BatchSpec::default(), &mut frame)
            .expect("the pending records are limited to less than one frame");
        let appended = match self.log.append((self.now)(), &[frame.freeze()]) {
            Ok(appended) => appended,
            Err(AppendError::Latched(Latch::Full)) => return Err(MetadataLogError::Full),
            Err(error) => return Err(MetadataLogError::Append(error)),
        };
        self.write_until(appended.next_offset).await?;
        let mut offset = appended.base_offset;
        for record in buffered {
            match record {
                Record::HardState(hard) => self.hard_state = hard,
                Record::Entry(entry) => self.record_offset(entry.index, offset),
            }
            offset = offset.plus(1);
        }
        Ok(())
    }

    /// Writes until everything below `end` is durable.
    async fn write_until(&self, end: Offset) -> Result<(), MetadataLogError> {
        while self.log.durable_end() < end {
            match self.log.latch_reason() {
                Some(Latch::Full) => return Err(MetadataLogError::Full),
                Some(latch) => return Err(MetadataLogError::Latched(latch)),
                None if self.log.needs_writer() => self.log.write_pending().await,
                None => self.log.changed().await,
            }
        }
        Ok(())
    }

    async fn save(&mut self, write: &SnapshotWrite) -> Result<(), MetadataLogError> {
        let index = write.snapshot.meta.index;
        let end = self.log.durable_end();
        let covered_len = self.entry_offsets.partition_point(|(at, _)| *at <= index);
        let next = match write.tail {
            LogTail::Keep => self
                .entry_offsets
                .get(covered_len)
                .map_or(end, |(_, offset)| *offset),
            LogTail::Discard => end,
        };
        let stored = StoredSnapshot {
            hard_state: self.hard_state,
            snapshot: write.snapshot.clone(),
        };
        self.snapshot.save(next, &stored.to_bytes()).await?;
        match write.tail {
            LogTail::Keep => drop(self.entry_offsets.drain(..covered_len)),
            LogTail::Discard => self.entry_offsets.clear(),
        }
        match self.log.set_log_start(next).await {
            Err(ChangeError::Disk(error)) if error.is_full() => Err(MetadataLogError::Full),
            result => Ok(result.map(drop)?),
        }
    }
}

impl<D: Disk> MetadataLog for DiskMetadataLog<D> {
    async fn persist(&mut self, writes: &[Write]) -> Result<(), MetadataLogError> {
        for write in writes {
            if let Some(hard) = write.hard_state {
                self.add(Record::HardState(hard)).await?;
            }
            if let Some(snapshot) = &write.snapshot {
                self.flush().await?;
                self.save(snapshot).await?;
            }
            for entry in &write.entries {
                self.add(Record::Entry(entry.clone())).await?;
            }
        }
        self.flush().await?;
        // Even if partitions fill the disk, the broker must still learn of new leaders, deleted
        // topics and shorter retention.
        self.log.reserve_segment().await;
        Ok(())
    }
}

fn is_below(entry: &millrace_replication::quorum::Entry, index: Index) -> bool {
    entry.index < index
}

/// Opens a metadata log. Fails if the log is damaged.
pub(super) async fn open_log<D: Disk>(
    storage: &Storage<D>,
    epoch: LeaderEpoch,
    now: Timestamp,
) -> Result<Log<D>, MetadataLogError> {
    let settings = Rc::new(log_settings());
    let (log, report) = storage.open_log(LOG, settings, epoch, now).await?;
    match report.damaged_at {
        Some(offset) => Err(MetadataLogError::Damaged(format!(
            "record {offset} of the log"
        ))),
        None => Ok(log),
    }
}

/// Returns settings without retention, which accept a record regardless of its timestamp.
fn log_settings() -> TopicSettings {
    TopicSettings {
        retention_ms: None,
        retention_bytes: None,
        segment_bytes: SEGMENT_BYTES,
        max_message_bytes: MAX_FRAME_BYTES,
        ..TopicSettings::default()
    }
}

#[cfg(test)]
pub(super) mod tests;
