//! Compares the metadata log with a model, on a disk that can lose power at any I/O.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use millrace_model::BrokerId;
use millrace_replication::quorum::{
    Entry, Membership, Payload, Snapshot, SnapshotMeta, Term, WriteId,
};
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::disk::memory::executor::LocalTasks;

use super::*;

const HISTORIES: u64 = 150;
const INCARNATIONS: u32 = 6;
const WRITES: usize = 12;

fn directory() -> PathBuf {
    PathBuf::from("/data/metadata/quorum")
}

/// A clock that advances, so that a full disk is probed again.
pub(crate) fn advancing_clock() -> Timestamp {
    thread_local! {
        static NOW: Cell<i64> = const { Cell::new(1_700_000_000_000) };
    }
    Timestamp(NOW.replace(NOW.get() + 100))
}

async fn open(
    disk: MemoryDisk,
    incarnation: u32,
) -> (DiskMetadataLog<MemoryDisk>, RecoveredMetadata) {
    DiskMetadataLog::open(disk, directory(), LeaderEpoch(incarnation), advancing_clock)
        .await
        .unwrap()
}

fn entry(index: u64, term: u64, text: &str) -> Entry {
    Entry {
        index: Index(index),
        term: Term(term),
        payload: Payload::Command(Bytes::copy_from_slice(text.as_bytes())),
    }
}

/// The contents of a metadata log, excluding entries that the snapshot covers.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model(Recovered);

impl Model {
    fn from_recovered(mut recovered: Recovered) -> Self {
        let covered = recovered.snapshot.meta.index;
        recovered.entries.retain(|entry| entry.index > covered);
        Self(recovered)
    }

    fn end(&self) -> u64 {
        let snapshot = self.0.snapshot.meta.index;
        self.0.entries.last().map_or(snapshot, |it| it.index).0
    }

    /// Returns the states that a crash during this write may leave. The last is the complete write.
    fn crash_states(&self, write: &Write) -> Vec<Self> {
        let mut steps = vec![self.clone()];
        let mut state = self.clone();
        if let Some(hard) = write.hard_state {
            state.0.hard_state = hard;
            steps.push(state.clone());
        }
        if let Some(SnapshotWrite { snapshot, tail }) = &write.snapshot {
            if *tail == LogTail::Discard {
                state.0.entries.clear();
            }
            state.0.snapshot = snapshot.clone();
            state = Self::from_recovered(state.0);
            steps.push(state.clone());
        }
        for entry in &write.entries {
            state.0.entries.retain(|it| it.index < entry.index);
            state.0.entries.push(entry.clone());
            steps.push(state.clone());
        }
        steps
    }
}

fn random_write(model: &Model, random: &mut fastrand::Rng) -> Write {
    let mut write = Write {
        id: WriteId(random.u64(..)),
        hard_state: random.bool().then(|| HardState {
            term: Term(model.0.hard_state.term.0 + random.u64(0..3)),
            vote: random.bool().then(|| BrokerId(random.u32(1..4))),
        }),
        snapshot: None,
        entries: Vec::new(),
    };
    let (base, end) = (model.0.snapshot.meta.index.0, model.end());
    let mut first = random.u64(base + 1..=end + 1);
    if random.u8(0..5) == 0 {
        let tail = match random.bool() && end > base {
            true => LogTail::Keep,
            false => LogTail::Discard,
        };
        let index = match tail {
            LogTail::Keep => random.u64(base + 1..=end),
            LogTail::Discard => end + random.u64(1..5),
        };
        let meta = SnapshotMeta {
            index: Index(index),
            term: Term(1),
            membership: Membership::from_voters([BrokerId(1), BrokerId(2)]),
        };
        let data = Bytes::from(vec![random.u8(..); random.usize(0..9_000)]);
        write.snapshot = Some(SnapshotWrite {
            snapshot: Snapshot { meta, data },
            tail,
        });
        first = index.max(first) + 1;
        if tail == LogTail::Keep {
            first = first.min(end + 1);
        } else {
            first = index + 1;
        }
    }
    for index in first..first + random.u64(0..6) {
        let text = "x".repeat(random.usize(0..3_000));
        write.entries.push(entry(index, random.u64(1..9), &text));
    }
    write
}

/// The permitted states after a crash.
type PermittedStates = Rc<RefCell<Vec<Model>>>;

async fn run_incarnation(
    disk: MemoryDisk,
    incarnation: u32,
    permitted: PermittedStates,
    mut random: fastrand::Rng,
) {
    let (mut metadata_log, recovered) = open(disk, incarnation).await;
    let mut actual = Model::from_recovered(recovered);
    assert!(
        permitted.borrow().contains(&actual),
        "found {actual:?}, possible {:?}",
        permitted.borrow()
    );
    *permitted.borrow_mut() = vec![actual.clone()];
    for _ in 0..WRITES {
        let mut writes = Vec::new();
        for _ in 0..random.usize(1..4) {
            let write = random_write(&actual, &mut random);
            let steps = actual.crash_states(&write);
            actual = steps.last().unwrap().clone();
            permitted.borrow_mut().extend(steps);
            writes.push(write);
        }
        metadata_log.persist(&writes).await.unwrap();
        *permitted.borrow_mut() = vec![actual.clone()];
    }
}

#[test]
fn a_crash_at_any_point_leaves_a_prefix_of_a_write() {
    let mut crashes = 0;
    for seed in 0..HISTORIES {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut disk = MemoryDisk::new(seed);
        let permitted: PermittedStates = Rc::new(RefCell::new(vec![Model::default()]));
        for incarnation in 1..=INCARNATIONS {
            disk.crash_after(random.u64(1..250));
            let tasks = LocalTasks::new(random.u64(..));
            let incarnation = run_incarnation(
                disk.clone(),
                incarnation,
                Rc::clone(&permitted),
                random.fork(),
            );
            // An error means that the injected crash occurred.
            crashes += usize::from(tasks.block_on(incarnation).is_err());
            tasks.kill_all();
            disk = disk.crash(&mut random);
        }
    }
    assert!(crashes > HISTORIES as usize, "too few crashes: {crashes}");
}

#[test]
fn a_write_can_be_retried_after_a_full_disk() {
    let disk = MemoryDisk::new(1);
    let tasks = LocalTasks::new(1);
    let full = disk.clone();
    let write = Write {
        id: WriteId(1),
        hard_state: Some(HardState {
            term: Term(3),
            vote: None,
        }),
        snapshot: None,
        entries: vec![entry(1, 3, &"y".repeat(20_000))],
    };
    let write_copy = write.clone();
    let persisted = async move {
        let (mut metadata_log, _) = open(full.clone(), 1).await;
        full.set_capacity(Some(full.allocated()));
        let writes = [write];
        assert!(matches!(
            metadata_log.persist(&writes).await,
            Err(MetadataLogError::Full)
        ));
        full.set_capacity(None);
        while let Err(MetadataLogError::Full) = metadata_log.persist(&writes).await {}
    };
    tasks.block_on(persisted).unwrap();
    tasks.kill_all();
    let recovered = tasks
        .block_on(async move { open(disk, 2).await.1 })
        .unwrap();
    assert_eq!(recovered.hard_state.term, Term(3));
    assert_eq!(recovered.entries, write_copy.entries);
}

#[test]
fn a_damaged_or_truncated_snapshot_is_rejected() {
    let disk = MemoryDisk::new(1);
    let tasks = LocalTasks::new(1);
    let snapshot = Snapshot {
        meta: SnapshotMeta {
            index: Index(9),
            term: Term(2),
            membership: Membership::from_voters([BrokerId(1)]),
        },
        data: Bytes::from_static(b"the state"),
    };
    let write = Write {
        id: WriteId(1),
        hard_state: None,
        snapshot: Some(SnapshotWrite {
            snapshot,
            tail: LogTail::Discard,
        }),
        entries: Vec::new(),
    };
    let written = disk.clone();
    let written = async move { open(written, 1).await.0.persist(&[write]).await };
    tasks.block_on(written).unwrap().unwrap();
    tasks.kill_all();
    disk.flip(&directory().join("snapshot"), 30, 3).unwrap();
    let rejected = tasks
        .block_on(async move {
            let opened =
                DiskMetadataLog::open(disk, directory(), LeaderEpoch(2), advancing_clock).await;
            opened.err().unwrap().to_string()
        })
        .unwrap();
    assert!(
        rejected.contains("snapshot") && rejected.contains("restore it"),
        "{rejected}"
    );
}
