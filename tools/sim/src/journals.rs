//! Simulates the journals, each of which several cores can share. The number of journals changes
//! between incarnations, and their files suffer bit rot.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;

use millrace_model::LogId;
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::{ChangeError, JournalPlan, Latch, SharedJournal, Storage};

use super::history::{LogFixture, ROOT};
use super::incarnation::Incarnation;
use super::producer;
use super::trace::{Violation, ensure};
use super::world::{LogUnderTest, World, trace};

/// The size of a journal block in bytes.
const BLOCK: usize = 4096;

type MemoryStorage = Storage<MemoryDisk>;

/// The journal state that persists across incarnations.
pub(super) struct Journals {
    /// The number of journals in the last run. Each log belongs to one of them.
    cores: Cell<u32>,
    /// Whether the number of cores is fixed and every log is used in each incarnation.
    is_steady: bool,
    chunk_blocks: u32,
    chunks: u32,
    /// Whether one bit flips in a journal during this history.
    flips_bit: Cell<bool>,
}

impl Journals {
    pub(super) fn new(world: &World) -> Self {
        Self {
            cores: Cell::new(1),
            is_steady: false,
            chunk_blocks: 5 + world.random_below(8) as u32,
            chunks: 2 + world.random_below(3) as u32,
            flips_bit: Cell::new(world.one_in(6)),
        }
    }

    /// Creates a single journal without core changes or bit rot.
    pub(super) fn steady(world: &World) -> Self {
        Self {
            is_steady: true,
            ..Self::without_rot(world)
        }
    }

    pub(super) fn without_rot(world: &World) -> Self {
        Self {
            flips_bit: Cell::new(false),
            ..Self::new(world)
        }
    }

    pub(super) const fn is_steady(&self) -> bool {
        self.is_steady
    }

    /// Opens a storage and its journal for each core of this incarnation. Returns `None` if a disk
    /// error prevents it, in which case no log is used.
    pub(super) async fn open(
        &self,
        incarnation: &Incarnation,
    ) -> Result<Option<Vec<MemoryStorage>>, Violation> {
        let cores = match !self.is_steady && incarnation.world.one_in(3) {
            true => 1 + incarnation.world.random_below(3) as u32,
            false => self.cores.get(),
        };
        if cores != self.cores.get() && !self.change_cores(incarnation, cores).await? {
            return Ok(None);
        }
        let files = self.cores.get();
        let shard_count = files * (1 + incarnation.world.random_below(3) as u32);
        let shared = (0..files).map(|_| SharedJournal::new(shard_count / files));
        let shared: Vec<_> = shared.collect();
        let mut storages = Vec::new();
        for core in 0..shard_count {
            let (storage, name) = (incarnation.storage(), core % files);
            let owns = |log: LogId| log.partition.0 % shard_count == core;
            if !self
                .open_one(incarnation, &storage, name, &shared[name as usize], owns)
                .await?
            {
                return Ok(None);
            }
            storages.push(storage);
        }
        Ok(Some(storages))
    }

    async fn open_one(
        &self,
        incarnation: &Incarnation,
        storage: &MemoryStorage,
        name: u32,
        shared: &SharedJournal,
        owns: impl Fn(LogId) -> bool,
    ) -> Result<bool, Violation> {
        let plan = JournalPlan {
            chunk_blocks: self.chunk_blocks,
            chunks: self.chunks,
            growth: None,
            id: incarnation.world.random_below(u64::MAX),
            epoch: incarnation.epoch.0 + 1,
        };
        match storage.share_journal(name, &plan, shared, owns).await {
            Ok(report) => {
                trace!(incarnation.world, "journal {name}: {report:?}");
                ensure!(
                    !report.is_damaged || self.flips_bit.get(),
                    "the journal reports corruption, but none was injected"
                );
                Ok(true)
            }
            Err(error) => {
                trace!(incarnation.world, "cannot open journal {name}: {error}");
                ensure!(
                    incarnation.is_expected(&error),
                    "cannot open a journal: {error}"
                );
                Ok(false)
            }
        }
    }

    /// Drains the old cores' journals into the logs and switches to `cores`. If a log is damaged,
    /// the number of cores is unchanged. Returns `false` if a disk error prevents the drain.
    async fn change_cores(&self, incarnation: &Incarnation, cores: u32) -> Result<bool, Violation> {
        let storage = incarnation.storage();
        let before = storage.directories().await;
        let mut recreated = Vec::new();
        let error = match self
            .drain(incarnation, &storage, cores, &mut recreated)
            .await
        {
            Ok(true) => {
                self.cores.set(cores);
                let (before, after) = (before.ok(), storage.directories().await.ok());
                let after = after
                    .map(|it| Vec::from_iter(it.into_iter().filter(|id| !recreated.contains(id))));
                let is_same = before.is_none() || after.is_none() || before == after;
                ensure!(is_same, "the logs {before:?} became {after:?}");
                return Ok(true);
            }
            Ok(false) => {
                ensure!(
                    self.flips_bit.get(),
                    "logs report corruption, but none was injected"
                );
                return Ok(true);
            }
            Err(error) => error,
        };
        trace!(incarnation.world, "cannot drain the journals: {error}");
        let is_expected = match &error {
            ChangeError::Disk(error) => incarnation.is_expected(error),
            ChangeError::Latched(Latch::Full) => incarnation.allowed.full,
            ChangeError::Latched(Latch::Failed(_)) => incarnation.allowed.errors,
            _ => false,
        };
        ensure!(is_expected, "cannot drain the journals: {error}");
        Ok(false)
    }

    /// Drains all journals. Returns whether they are now empty.
    async fn drain(
        &self,
        incarnation: &Incarnation,
        storage: &MemoryStorage,
        cores: u32,
        recreated: &mut Vec<LogId>,
    ) -> Result<bool, ChangeError> {
        let (names, mut is_empty) = (storage.journals().await?, true);
        for name in &names {
            let drained = storage
                .drain_journal(*name, incarnation.world.now(), |_| true)
                .await?;
            trace!(incarnation.world, "journal {name}: {drained:?}");
            is_empty &= drained.damaged.is_empty();
            recreated.extend(drained.recreated);
        }
        for name in names.into_iter().filter(|name| is_empty && *name >= cores) {
            storage.remove_journal(name).await?;
        }
        Ok(is_empty)
    }

    /// Between two incarnations, flips a bit in a journal, at most once per history.
    pub(super) fn flip_bit(&self, world: &World, disk: &MemoryDisk, logs: &[LogFixture]) {
        let files = disk.files(&Path::new(ROOT).join("journal"));
        let has_flipped_bits = logs
            .iter()
            .any(|log| log.ledger.borrow().has_flipped_bits());
        let file = files.get(world.random_below(files.len() as u64) as usize);
        let Some((path, len)) = file.filter(|_| self.flips_bit.get() && !has_flipped_bits) else {
            return;
        };
        // Prefer one of the latest writes, because older ones are rarely needed.
        let content = disk.content(path).expect("the file was just listed");
        let mut writes: Vec<(u64, u64)> = (0..)
            .zip(content.chunks(BLOCK))
            .filter(|(_, block)| block.starts_with(b"MRJ1"))
            .map(|(n, block)| (serial_of(block), n))
            .collect();
        writes.sort_unstable();
        let byte = match writes.iter().rev().nth(world.random_below(6) as usize) {
            Some((_, n)) => n * BLOCK as u64 + world.random_below(500),
            None => world.random_below(*len),
        };
        let bit = world.random_below(8) as u8;
        disk.flip(path, byte, bit)
            .expect("the file was just listed");
        trace!(
            world,
            "bit {bit} of byte {byte} in {} is flipped",
            path.display()
        );
        for log in logs {
            log.ledger.borrow_mut().mark_corrupted();
        }
    }

    /// After a fault-free incarnation with all open logs flushed, checks that the journal can wrap
    /// around despite the runs of closed logs.
    pub(super) async fn settle(
        &self,
        incarnation: &Incarnation,
        subjects: &[LogUnderTest],
    ) -> Result<(), Violation> {
        let is_healthy = |subject: &&LogUnderTest| subject.log.latch_reason().is_none();
        let is_fault_free =
            !incarnation.allowed.errors && !incarnation.allowed.full && !self.flips_bit.get();
        let Some(subject) = subjects.iter().find(is_healthy).filter(|_| is_fault_free) else {
            return Ok(());
        };
        let storage = subject.journal.as_ref().expect("all logs share journals");
        self.check_wraparound(subject, storage).await?;
        let now = incarnation.world.now();
        let closed = storage.close_journal(now).await;
        trace!(incarnation.world, "the journal is closed: {closed:?}");
        Ok(())
    }

    async fn check_wraparound(
        &self,
        subject: &LogUnderTest,
        storage: &MemoryStorage,
    ) -> Result<(), Violation> {
        let stats = || storage.journal_stats().expect("it was opened");
        let before = stats();
        // Space is not guaranteed if more than this is held permanently, or if the chunks are
        // small.
        let has_space =
            self.chunk_blocks >= 8 && self.chunks >= 3 && storage.journal_held_blocks() <= 2;
        if !has_space || subject.log.use_journal().await.is_err() {
            return Ok(());
        }
        let mut settings = subject.settings.borrow().clone();
        settings.write_caching = false;
        subject.log.apply_settings(Rc::new(settings));
        let journal_bytes = u64::from(before.blocks) * 4096;
        for _ in 0..8 * before.blocks {
            producer::append_one(subject).await?;
            subject
                .log
                .flush()
                .await
                .map_err(|error| Violation(format!("not flushed: {error}")))?;
            if stats().written_bytes - before.written_bytes > journal_bytes {
                return Ok(());
            }
        }
        Err(Violation(format!(
            "the journal does not wrap around: {before:?}, then {:?}",
            stats()
        )))
    }
}

/// Returns the serial of the write that starts in this block (`storage/FORMAT.md`).
fn serial_of(block: &[u8]) -> u64 {
    u64::from_le_bytes(block[8..16].try_into().expect("8 bytes"))
}
