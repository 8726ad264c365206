//! The shipped journal on the in-memory disk, shared by two shards.

#![allow(unused, reason = "the models use a part")]

#[path = "../../../../storage/src/journal/carry.rs"]
mod carry;
#[path = "../../../../storage/src/journal/codec.rs"]
mod codec;
#[path = "../../../../storage/src/journal/file.rs"]
mod file;
#[path = "../../../../storage/src/journal/handle.rs"]
mod handle;
#[path = "../../../../storage/src/journal/held.rs"]
mod held;
#[path = "../../../../storage/src/journal/queue.rs"]
mod queue;
#[path = "../../../../storage/src/journal/reader.rs"]
mod reader;
#[path = "../../../../storage/src/journal/ring.rs"]
mod ring;
#[path = "../../../../storage/src/journal/submit.rs"]
mod submit;
#[path = "../../../../storage/src/journal/writer.rs"]
mod writer;

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use millrace_model::{LogId, Offset, PartitionId, Timestamp, TopicId};
use millrace_storage as shared;

use crate::commit;
use crate::disk::BLOCK_LEN;
use crate::disk::memory::MemoryDisk;
use crate::log::{Log, Shared};
use crate::shard_runtime::run;
use crate::sync::thread::spawn;
pub(crate) use codec::JournalRun;
use handle::{Journal, SharedJournal};
pub(crate) use held::LogProgress;

/// A journal whose three chunks have room for five blocks of runs.
pub(crate) struct Scenario {
    /// Makes the shards submit before they try to write, as when a third shard's turn has just ended.
    pub(crate) submits_first: bool,
    storage: Shared<MemoryDisk>,
    plan: file::JournalPlan,
    shared: SharedJournal,
    next_partition: Cell<u32>,
}

struct Shard {
    submits_first: bool,
    storage: Shared<MemoryDisk>,
    journal: Journal<MemoryDisk>,
    log: Log<MemoryDisk>,
}

// SAFETY: loom runs all threads of a model on one thread of the system.
unsafe impl Send for Shard {}

impl Scenario {
    pub(crate) fn new() -> Self {
        Self {
            submits_first: false,
            storage: Shared {
                disk: MemoryDisk::new(1),
                root: "data".into(),
            },
            plan: file::JournalPlan {
                chunk_blocks: 8,
                chunks: 3,
                growth: None,
                id: 1,
                epoch: 1,
            },
            shared: SharedJournal::new(2),
            next_partition: 0.into(),
        }
    }

    /// Writes a run of `blocks` blocks for a new log, and returns that log's progress.
    pub(crate) fn fill(&self, blocks: usize) -> Arc<LogProgress> {
        let shard = self.shard();
        poll_until_ready(shard.produce(&[blocks * BLOCK_LEN - 2 * codec::HEADER_LEN]));
        assert!(!shard.log.has_volatile(), "the run fits");
        Arc::clone(&shard.log.progress)
    }

    /// Lets two shards produce batches of the given lengths, and checks that recovery finds exactly
    /// the acknowledged frames. Returns the number of logs that must write their frames themselves.
    pub(crate) fn race(&self, [first, second]: [&'static [usize]; 2]) -> usize {
        let (local, other) = (self.shard(), self.shard());
        let logs = [local.log.clone(), other.log.clone()];
        let other = spawn(move || run(other.produce(second)));
        run(local.produce(first));
        other.join().unwrap();
        assert!(local.journal.core.queue().is_empty(), "a write is left");
        let opened = poll_until_ready(file::open(&self.storage, 0));
        let recovered = opened.unwrap().unwrap().recovered;
        assert!(!recovered.is_damaged);
        let empty = recovered
            .writes
            .iter()
            .filter(|it| it.runs.is_empty())
            .count();
        // Only reusing a chunk needs a write that records the tail.
        assert!(
            empty <= usize::from(recovered.tail > 1),
            "a write has no runs"
        );
        let file = self
            .storage
            .disk
            .content("data/journal/0".as_ref())
            .unwrap();
        for log in &logs {
            let runs = recovered.writes.iter().flat_map(|write| &write.runs);
            let runs: Vec<_> = runs.filter(|it| it.run.log == log.id).cloned().collect();
            assert_eq!(runs, local.journal.core.queue().pending.runs_of(log.id, 1));
            let frames = runs
                .iter()
                .map(|it| &file[it.frames.start as usize..][..it.len()]);
            log.check_recovered(&frames.collect::<Vec<_>>().concat());
        }
        logs.iter().filter(|log| log.has_volatile()).count()
    }

    fn shard(&self) -> Shard {
        let storage = self.storage.clone();
        let opening = Journal::open(&storage, 0, &self.plan, &self.shared, |_| false);
        let (journal, _) = poll_until_ready(opening).unwrap();
        let id = LogId {
            topic: TopicId([1; 16]),
            partition: PartitionId(self.next_partition.replace(self.next_partition.get() + 1)),
        };
        let log = Log::new(id, journal.mark_opened(id, 1, Offset(0)));
        Shard {
            submits_first: self.submits_first,
            storage,
            journal,
            log,
        }
    }
}

impl Shard {
    /// Appends a batch before each poll of the journal's task, so that several can be in flight.
    async fn produce(&self, lens: &[usize]) {
        let mut lens = lens.iter();
        while lens.len() > 0 {
            let write = self
                .journal
                .write(&self.storage, Timestamp(0), async |_| {});
            let mut write = pin!(write);
            poll_fn(|cx| {
                if let Some(&len) = lens.next() {
                    self.log.append(len);
                    assert!(self.journal.join(&self.log));
                    if self.submits_first {
                        self.journal.submit(&self.storage.disk);
                    }
                }
                write.as_mut().poll(cx)
            })
            .await;
        }
    }
}

/// Runs a future that waits only for the disk.
fn poll_until_ready<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            return output;
        }
    }
}
