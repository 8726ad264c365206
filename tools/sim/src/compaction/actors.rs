//! The actors of a compaction history: producers, readers, an administrator and the compactor.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use millrace_model::{
    BatchBuilder, BatchSpec, Header, LeaderEpoch, Offset, ProducerEpoch, ProducerId, ProducerStamp,
    Sequence, Timestamp, TopicSettings,
};
use millrace_storage::disk::DiskError;
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::disk::memory::executor::LocalTasks;
use millrace_storage::{AppendError, ChangeError, Latch, Log, ReadError};

use super::ID;
use super::ledger::{Batch, Ledger};
use super::records;
use crate::frames::batch_of;
use crate::trace::{Violation, ensure};
use crate::world::{AllowedFaults, World, trace};

/// The number of distinct keys.
const KEYS: u64 = 12;

/// The number of appends to attempt before concluding that a fault-free log does not recover.
const RECOVERY_ATTEMPTS: u32 = 60;

/// The open log with its model.
#[derive(Clone)]
pub(super) struct LogUnderTest {
    pub(super) world: World,
    pub(super) allowed: AllowedFaults,
    pub(super) log: Log<MemoryDisk>,
    pub(super) ledger: Rc<RefCell<Ledger>>,
    pub(super) settings: Rc<TopicSettings>,
    pub(super) epoch: LeaderEpoch,
    pub(super) tasks: LocalTasks,
    /// Whether a truncation is in progress.
    pub(super) is_truncating: Rc<Cell<bool>>,
}

impl LogUnderTest {
    /// Appends `batches` batches of a few records, some of them as an idempotent producer.
    pub(super) async fn produce(self, batches: u64) -> Result<(), Violation> {
        for _ in 0..batches {
            self.world.pause().await;
            if !self.is_truncating.get() {
                self.append()?;
            }
        }
        Ok(())
    }

    /// Appends one batch. Returns whether the log accepted it.
    fn append(&self) -> Result<bool, Violation> {
        self.observe()?;
        let last = self
            .ledger
            .borrow()
            .last_idempotent_batch()
            .map(|(base, batch)| (base, batch.clone()));
        let is_duplicate = last.is_some() && self.world.one_in(10);
        let (records, sequence) = match &last {
            Some((_, last)) if is_duplicate => (last.records.len() as u64, last.sequence),
            Some((_, last)) => (
                1 + self.world.random_below(4),
                last.sequence.map(|first| first + last.records.len() as i32),
            ),
            None => (1 + self.world.random_below(4), Some(0)),
        };
        let sequence = sequence.filter(|_| is_duplicate || self.world.one_in(3));
        let frame = self.build(records, sequence);
        let appended = match self
            .log
            .append(self.world.now(), std::slice::from_ref(&frame))
        {
            Ok(appended) => appended,
            Err(AppendError::Latched(_) | AppendError::Overloaded(_)) => return Ok(false),
            Err(error) => {
                return Err(Violation(format!(
                    "sequence {sequence:?} is refused: {error}"
                )));
            }
        };
        let (base, next) = (appended.base_offset.0, appended.next_offset.0);
        ensure!(
            appended.duplicate == is_duplicate,
            "sequence {sequence:?} is at {base}, repeated: {is_duplicate}"
        );
        if let Some((previous, _)) = last.filter(|_| is_duplicate) {
            ensure!(
                base == previous,
                "a duplicate batch is reported at {base} but is at {previous}"
            );
            return Ok(true);
        }
        let batch = Batch {
            next,
            epoch: self.epoch.0,
            records: records::read(batch_of(&frame), base)?,
            sequence,
        };
        self.ledger.borrow_mut().record_append(base, batch)?;
        trace!(self.world, "appended {base} to {next}");
        let log = self.log.clone();
        self.tasks.spawn(async move { log.write_pending().await });
        Ok(true)
    }

    fn build(&self, records: u64, sequence: Option<i32>) -> Bytes {
        let (world, mut builder) = (&self.world, BatchBuilder::new());
        for _ in 0..records {
            let key = format!("key {}", world.random_below(KEYS));
            let unique = world.random_below(u64::MAX).to_le_bytes();
            let len = if world.one_in(6) {
                2000
            } else {
                8 + world.random_below(200) as usize
            };
            let value: Vec<u8> = unique.into_iter().cycle().take(len).collect();
            let header = Header {
                key: b"unique",
                value: Some(&unique),
            };
            let value = (!world.one_in(5)).then_some(&value[..]);
            let timestamp = Timestamp(world.clock.get() - world.random_below(20) as i64);
            let added = builder.append(Some(key.as_bytes()), value, [header], timestamp);
            added.expect("a few small records fit a batch");
        }
        let producer = sequence.map(|first| ProducerStamp {
            id: ProducerId(77),
            epoch: ProducerEpoch(0),
            base_sequence: Sequence(first),
        });
        let spec = BatchSpec {
            producer,
            ..BatchSpec::default()
        };
        let mut frame = BytesMut::new();
        let built = builder.build_frame(ID, &spec, &mut frame);
        built.expect("a small batch fits a frame");
        frame.freeze()
    }

    /// Reads from `times` random offsets.
    pub(super) async fn read(self, times: u64) -> Result<(), Violation> {
        for _ in 0..times {
            self.world.pause().await;
            let mut at = self.world.random_below(self.log.readable_end().0);
            for _ in 0..=self.world.random_below(4) {
                match self.read_once(at).await? {
                    Some(next) => at = next,
                    None => break,
                }
            }
        }
        Ok(())
    }

    /// Performs and checks one read. Returns the next offset, or `None` at the end or if the log
    /// changed in the meantime.
    async fn read_once(&self, from: u64) -> Result<Option<u64>, Violation> {
        self.observe()?;
        let (end, truncations) = (self.log.readable_end(), self.ledger.borrow().truncations());
        if from >= end.0 || self.is_truncating.get() {
            return Ok(None);
        }
        let max_bytes = self.world.random_below(30_000) as usize;
        let read = match self.world.one_in(2) {
            true => self.log.read(Offset(from), max_bytes, end).await,
            false => {
                self.log
                    .read_for_replica(Offset(from), max_bytes, end)
                    .await
            }
        };
        self.observe()?;
        if self.is_truncating.get() || self.ledger.borrow().truncations() != truncations {
            return Ok(None);
        }
        let runs = match read {
            Ok(runs) => runs,
            Err(ReadError::Disk(error)) => return self.check_expected(&error).map(|()| None),
            Err(error) => return Err(Violation(format!("a read of {from} fails: {error}"))),
        };
        let bytes: Vec<u8> = runs
            .iter()
            .flat_map(|run| run.as_bytes())
            .copied()
            .collect();
        let next = self
            .ledger
            .borrow()
            .check(&bytes, from, self.world.clock.get())?;
        let reported_end = runs.last().map(|run| run.next.0);
        ensure!(
            reported_end == Some(next),
            "a read of {from} ends at {next} but reports {reported_end:?}"
        );
        trace!(self.world, "read {from} to {next}");
        Ok(Some(next))
    }

    async fn read_all(&self) -> Result<(), Violation> {
        let mut at = Some(0);
        while let Some(from) = at {
            at = self.read_once(from).await?;
        }
        Ok(())
    }

    /// Runs `times` compaction passes, each with a random upper bound and memory limit.
    pub(super) async fn compact(self, times: u64) -> Result<(), Violation> {
        for _ in 0..times {
            for _ in 0..self.world.random_below(10) {
                self.world.pause().await;
            }
            self.run_pass(self.world.random_below(3000) as usize)
                .await?;
        }
        Ok(())
    }

    async fn run_pass(&self, memory: usize) -> Result<(), Violation> {
        self.observe()?;
        if self.is_truncating.get() {
            return Ok(());
        }
        let now = self.world.now();
        let compact_below = {
            let mut ledger = self.ledger.borrow_mut();
            let mut offsets = ledger.boundaries(ledger.committed());
            offsets.retain(|offset| *offset <= ledger.guaranteed_end());
            let Some(compact_below) =
                offsets.get(self.world.random_below(offsets.len() as u64) as usize)
            else {
                return Ok(());
            };
            ledger.begin_pass(*compact_below, now.0, self.settings.delete_retention_ms);
            *compact_below
        };
        self.log.compact_below(Offset(compact_below));
        let result = self.log.compact(now, memory).await;
        trace!(self.world, "compacted below {compact_below}: {result:?}");
        match result {
            Ok(_) => Ok(()),
            Err(error) => self.check_expected(&error),
        }
    }

    /// Makes `times` random changes.
    pub(super) async fn administer(self, times: u64) -> Result<(), Violation> {
        let clock = &self.world.clock;
        for _ in 0..times {
            self.world.pause().await;
            match self.world.random_below(4) {
                0 => self.truncate().await?,
                1 => self.check_change(self.log.flush().await)?,
                _ => {
                    clock.set(clock.get() + self.world.random_below(200) as i64);
                    let result = self.log.maintain(self.world.now()).await;
                    trace!(self.world, "maintains: {result:?}");
                }
            }
        }
        Ok(())
    }

    /// Truncates some or all of the records that compaction was not allowed to use.
    async fn truncate(&self) -> Result<(), Violation> {
        self.observe()?;
        if self.is_truncating.replace(true) {
            return Ok(());
        }
        let to = {
            let mut ledger = self.ledger.borrow_mut();
            let offsets = ledger.boundaries(ledger.committed());
            let to = offsets[self.world.random_below(offsets.len() as u64) as usize];
            ledger.begin_truncate(to);
            to
        };
        trace!(self.world, "truncates to {to}");
        let truncated = self.log.truncate(Offset(to)).await;
        if truncated.is_ok() {
            self.ledger.borrow_mut().finish_truncate(to);
            let end = self.log.accepted_end().0;
            ensure!(end == to, "truncated to {to}, ends at {end}");
        }
        // A failed truncation may still have taken effect. The log is then latched, and all actors
        // stop.
        self.is_truncating.set(truncated.is_err());
        self.check_change(truncated)
    }

    /// Determines which of the uncertain batches survived. Returns `false` if a disk error prevents
    /// it.
    pub(super) async fn check_reopened(&self) -> Result<bool, Violation> {
        let end = self.log.accepted_end();
        let mut at = self.ledger.borrow_mut().check_reopened(end.0)?;
        while at < end.0 {
            let runs = match self.log.read(Offset(at), 1, end).await {
                Ok(runs) => runs,
                Err(ReadError::Disk(error)) => return self.check_expected(&error).map(|()| false),
                Err(error) => return Err(Violation(format!("a read of {at} fails: {error}"))),
            };
            let run = runs
                .first()
                .ok_or_else(|| Violation(format!("nothing is at {at}")))?;
            at = self.ledger.borrow_mut().adopt(run.as_bytes())?;
        }
        self.ledger.borrow_mut().check_adopted()?;
        self.read_all().await?;
        Ok(true)
    }

    /// Ends an incarnation without a crash by checking that everything is readable and compactable.
    /// In the last incarnation, an append must also succeed.
    pub(super) async fn settle(&self, is_last: bool) -> Result<(), Violation> {
        if is_last {
            let mut attempts = 0..RECOVERY_ATTEMPTS;
            while !self.append()? {
                ensure!(
                    attempts.next().is_some(),
                    "rejects appends: {:?}",
                    self.log.latch_reason()
                );
                self.world.pause().await;
            }
        }
        self.check_change(self.log.flush().await)?;
        self.run_pass(1 << 20).await?;
        self.read_all().await
    }

    /// Checks the log's positions against the ledger.
    fn observe(&self) -> Result<(), Violation> {
        if self.is_truncating.get() {
            return Ok(());
        }
        let may_drop = self.allowed.errors || self.allowed.full;
        if let Some(Latch::Failed(reason)) = self.log.latch_reason() {
            ensure!(self.allowed.errors, "failed without a fault: {reason}");
        }
        let (durable, accepted) = (self.log.durable_end().0, self.log.accepted_end().0);
        self.ledger
            .borrow_mut()
            .check_positions(durable, accepted, may_drop)
    }

    fn check_change(&self, result: Result<(), ChangeError>) -> Result<(), Violation> {
        match result {
            Err(ChangeError::Disk(error)) => self.check_expected(&error),
            Err(ChangeError::Latched(latch)) => {
                let is_allowed = self.allowed.errors || self.allowed.full;
                ensure!(is_allowed, "a change fails: {latch}");
                Ok(())
            }
            Err(error) => Err(Violation(format!("a change fails: {error}"))),
            Ok(()) => Ok(()),
        }
    }

    fn check_expected(&self, error: &DiskError) -> Result<(), Violation> {
        let is_allowed = if error.is_full() {
            self.allowed.full
        } else {
            self.allowed.errors
        };
        ensure!(is_allowed, "the disk fails: {error}");
        Ok(())
    }
}
