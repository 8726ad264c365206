//! The broker's log with the two tasks that it needs. Step 2 introduces it.

use std::path::PathBuf;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use millrace_model::{
    BatchBuilder, BatchSpec, Decompressor, Frame, LeaderEpoch, LogId, Offset, PartitionId, TopicId,
    TopicSettings,
};
use millrace_runtime::{Class, Task, spawn};
use millrace_shard::clock::timestamp;
use millrace_shard::notice::Notify;
use millrace_shard::partition::PartitionLog;
use millrace_storage::disk::files::FileDisk;
use millrace_storage::{Appended, ReplicaRun, Storage, StorageLimits};

use super::{Result, Setup, VALUE_LEN};

/// The identity of every log in the examples. It seeds the checksums of the frame headers.
pub(crate) const LOG_ID: LogId = LogId {
    topic: TopicId(*b"an example topic"),
    partition: PartitionId(0),
};

/// A log that belongs to one shard. It has no lock, and is neither `Send` nor `Sync`.
pub(crate) struct DurableLog {
    pub(crate) log: PartitionLog,
    appended: Rc<Notify>,
    /// Dropping a task cancels it.
    _tasks: [Task<()>; 2],
}

impl DurableLog {
    /// Creates a log in `directory`, or recovers the one that is there.
    pub(crate) async fn open(directory: PathBuf) -> Result<Self> {
        #[allow(clippy::useless_conversion, reason = "tests build a wrapper of it")]
        let disk = FileDisk::direct().into();
        let storage = Storage::new(disk, directory, StorageLimits::default());
        let settings = Rc::new(TopicSettings::default());
        let opening = storage.open_log(LOG_ID, settings, LeaderEpoch(1), timestamp());
        let (log, _report) = opening.await?;
        let appended = Rc::<Notify>::default();
        let tasks = [
            spawn(Class::Foreground, write(log.clone(), Rc::clone(&appended))),
            spawn(Class::Foreground, prepare_space(log.clone())),
        ];
        Ok(Self {
            log,
            appended,
            _tasks: tasks,
        })
    }

    /// Copies a producer's frame into the append buffer, validates it and assigns its offset.
    /// This does not await, so appends need no lock.
    pub(crate) fn append(&self, frame: &[Bytes]) -> Result<Appended> {
        let appended = self.log.append(timestamp(), frame)?;
        self.appended.notify();
        Ok(appended)
    }

    /// Appends a leader's frames, which already have their offsets.
    pub(crate) fn append_replica(&self, frames: Vec<Bytes>) -> Result {
        let run = ReplicaRun::check(LOG_ID, frames)?;
        self.log.append_replica(timestamp(), &run)?;
        self.appended.notify();
        Ok(())
    }

    /// Waits until all records below `end` are durable.
    pub(crate) async fn durable(&self, end: Offset) -> Result {
        while self.log.durable_end() < end {
            if let Some(problem) = self.log.problem() {
                return Err(problem.to_string().into());
            }
            self.log.changed().await;
        }
        Ok(())
    }

    /// Returns all frames of the log.
    async fn read_all(&self) -> Result<Vec<u8>> {
        let (mut frames, mut next, end) = (Vec::new(), Offset::ZERO, self.log.durable_end());
        while next < end {
            for run in self.log.read(next, 1 << 20, end).await? {
                frames.extend_from_slice(run.as_bytes());
                next = run.next;
            }
        }
        Ok(frames)
    }
}

/// Group commit: one write is in flight, and it takes all frames that arrived during the last one.
async fn write(log: PartitionLog, appended: Rc<Notify>) {
    loop {
        let next_append = appended.notified();
        log.write_pending().await;
        next_append.await;
    }
}

/// Zeroes or reserves blocks ahead of the writes, which step 1 shows the reason for.
async fn prepare_space(log: PartitionLog) {
    loop {
        let changed = log.changed();
        if log.needs_preallocation() {
            log.prepare_space().await;
        }
        changed.await;
    }
}

/// Builds a frame with one record, as a native producer does.
pub(crate) fn frame(number: u64) -> Result<Bytes> {
    let (mut batch, mut frame) = (BatchBuilder::new(), BytesMut::new());
    batch.append(None, Some(&value(number)), [], timestamp())?;
    batch.build_frame(LOG_ID, &BatchSpec::default(), &mut frame)?;
    Ok(frame.freeze())
}

fn value(number: u64) -> Vec<u8> {
    number.to_be_bytes().repeat(VALUE_LEN / size_of::<u64>())
}

/// Recovers the log `name` on a new shard, and checks that it has exactly the records of `passes`
/// measurements, in order. No log is closed before, so recovery finds it as it would after a kill.
/// Returns its frames.
#[allow(clippy::print_stdout, reason = "that is what the examples show")]
pub(crate) fn read_back(setup: &Setup, name: &str, passes: usize) -> Result<Vec<u8>> {
    let directory = setup.path(name);
    let recovering = |_| async { DurableLog::open(directory).await?.read_all().await };
    let frames = setup.start_shard(0, recovering)?.join()?;
    let mut acknowledged = (0..passes).flat_map(|_| 0..setup.records);
    let (mut scratch, mut count) = (Decompressor::new(), 0);
    for frame in Frame::iter_stored(&frames, LOG_ID.checksum_seed()) {
        for record in frame.batch().records(&mut scratch, usize::MAX)? {
            let expected = acknowledged.next().map(value);
            if record?.value != expected.as_deref() {
                return Err(format!("{name} has a wrong record at offset {count}").into());
            }
            count += 1;
        }
    }
    if acknowledged.next().is_some() {
        return Err(format!("{name} lacks the acknowledged record at offset {count}").into());
    }
    println!("\nrecovered all {count} acknowledged records of {name}");
    Ok(frames)
}
