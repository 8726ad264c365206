//! One incarnation of the simulated process: the logs are opened and checked, actors use them, and
//! a final phase checks liveness.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;

use millrace_model::{LeaderEpoch, LogId, Offset, TopicSettings};
use millrace_storage::disk::DiskError;
use millrace_storage::disk::memory::executor::{JoinHandle, LocalTasks, Stalled};
use millrace_storage::disk::memory::{MemoryDisk, Operation};
use millrace_storage::{OpenError, Storage, StorageLimits};

use super::history::{LogFixture, ROOT};
use super::journals::Journals;
use super::ledger::Ledger;
use super::producer::Producer;
use super::trace::{Violation, ensure};
use super::world::{AllowedFaults, LogUnderTest, World, trace};
use super::{admin, producer, reader};

/// The number of appends to attempt before concluding that a fault-free log does not recover.
const RECOVERY_ATTEMPTS: u32 = 60;

/// The simulated time between two such attempts.
const RECOVERY_STEP_MS: i64 = 100;

/// The number of I/O points within which a scheduled crash occurs. An incarnation without a crash
/// passes about as many.
const CRASH_WITHIN: u64 = 900;

/// One incarnation of the process.
#[derive(Clone)]
pub(super) struct Incarnation {
    pub(super) world: World,
    pub(super) disk: MemoryDisk,
    pub(super) epoch: LeaderEpoch,
    pub(super) tasks: LocalTasks,
    pub(super) allowed: AllowedFaults,
    /// Whether this is the last incarnation, which has no faults and in which everything must work.
    pub(super) last: bool,
    /// The journals that the logs share, if they do.
    pub(super) journals: Option<Rc<Journals>>,
}

impl Incarnation {
    /// Frees the disk and schedules the faults.
    pub(super) fn begin(&self) {
        trace!(self.world, "incarnation {}: {:?}", self.epoch, self.allowed);
        self.disk.set_capacity(None);
        if !self.last {
            self.plan_faults();
        }
    }

    pub(super) fn run(&self, logs: &[LogFixture]) -> Result<(), Violation> {
        self.begin();
        for log in logs {
            if self.allowed.full {
                log.ledger.borrow_mut().mark_disk_full();
            }
            log.damaged.set(false);
        }
        let opened = self.tasks.block_on(self.clone().open_all(plans(logs)));
        let result = match opened {
            Err(stalled) => Err(stalled),
            Ok(subjects) => self.work(&subjects?, logs),
        };
        self.outcome(result)
    }

    /// Returns the first violation. Tasks may stall only because the disk has crashed.
    pub(super) fn outcome(
        &self,
        result: Result<Result<(), Violation>, Stalled>,
    ) -> Result<(), Violation> {
        if let Some(violation) = self.world.violation.take() {
            return Err(violation);
        }
        match result {
            Ok(result) => result,
            Err(_) if self.disk.is_crashed() => Ok(()),
            Err(stalled) => Err(Violation(format!("deadlock: {stalled}"))),
        }
    }

    /// Runs the actors and saves the state that persists into the next incarnation.
    fn work(
        &self,
        subjects: &[LogUnderTest],
        logs: &[LogFixture],
    ) -> Result<Result<(), Violation>, Stalled> {
        let actors = self.clone().run_actors(subjects.to_vec(), plans(logs));
        let result = self.tasks.block_on(actors);
        for subject in subjects {
            subject.trace_positions();
            let log = logs.iter().find(|log| log.id == subject.id);
            let log = log.expect("each subject is one of the logs");
            log.damaged.set(subject.is_damaged());
            log.settings.replace(subject.settings.borrow().clone());
        }
        result
    }

    /// Ends the incarnation with a power failure or a kill, and returns the disk as the next
    /// incarnation finds it.
    pub(super) fn end(&self, rng: &mut fastrand::Rng) -> MemoryDisk {
        self.tasks.kill_all();
        // Kill more often with journals, because a killed process's leftovers matter most in a
        // shared file.
        let power = match self.journals {
            Some(_) => rng.bool(),
            None => rng.u8(..3) > 0,
        };
        trace!(
            self.world,
            "{}",
            if power {
                "power failure"
            } else {
                "the process ends"
            }
        );
        if power {
            self.disk.crash(rng)
        } else {
            self.disk.kill(rng)
        }
    }

    fn plan_faults(&self) {
        let world = &self.world;
        if !world.one_in(4) {
            // Bias the crash toward the opening of the logs and the time soon after.
            let points = world.random_below(CRASH_WITHIN) >> (2 * world.random_below(3));
            trace!(world, "crash after {points} points");
            self.disk.crash_after(points);
        }
        if self.allowed.errors {
            let operation = OPERATIONS[world.random_below(OPERATIONS.len() as u64) as usize];
            let after = world.random_below(30);
            trace!(world, "{operation:?} fails after {after}");
            self.disk.fail(operation, after);
        }
        if self.allowed.full {
            let free_space = world.random_below(80_000);
            trace!(world, "room for {free_space} more bytes");
            self.disk
                .set_capacity(Some(self.disk.allocated() + free_space));
        }
    }

    /// Creates a storage with random limits on this incarnation's disk.
    pub(super) fn storage(&self) -> Storage<MemoryDisk> {
        let limits = StorageLimits {
            read_cache_bytes: 1 + self.world.random_below(100_000) as usize,
            tail_bytes: 1 + self.world.random_below(60_000) as usize,
            open_files: 1 + self.world.random_below(6) as usize,
            recycled_bytes: self.world.random_below(2) * 100_000,
            append_buffer_bytes: (1 + self.world.random_below(16) as usize) * 4096,
            pending_bytes: 40_000 + self.world.random_below(100_000) as usize,
            ..StorageLimits::default()
        };
        let storage = Storage::new(self.disk.clone(), PathBuf::from(ROOT), limits);
        let tasks = self.tasks.clone();
        storage.set_spawner(Rc::new(move |task| drop(tasks.spawn(task))));
        storage
    }

    pub(super) async fn open_all(self, plans: Vec<Plan>) -> Result<Vec<LogUnderTest>, Violation> {
        let storages = match &self.journals {
            Some(journals) => match journals.open(&self).await? {
                Some(storages) => storages,
                None => return Ok(Vec::new()),
            },
            None => vec![self.storage()],
        };
        let mut subjects = Vec::new();
        for plan in plans {
            let storage = &storages[plan.name % storages.len()];
            subjects.extend(self.open(storage, plan).await?);
        }
        Ok(subjects)
    }

    /// Whether this incarnation's faults explain the error.
    pub(super) fn is_expected(&self, error: &DiskError) -> bool {
        match error.is_full() {
            true => self.allowed.full,
            false => self.allowed.errors,
        }
    }

    /// Opens one log and checks everything that it holds.
    async fn open(
        &self,
        storage: &Storage<MemoryDisk>,
        plan: Plan,
    ) -> Result<Option<LogUnderTest>, Violation> {
        if self.journals.as_ref().is_some_and(|it| !it.is_steady()) {
            // Leave some logs closed in this incarnation. The journal must continue without them.
            if !self.maybe_remove_log(storage, &plan).await? || self.world.one_in(5) {
                return Ok(None);
            }
        }
        let settings = Rc::new(plan.settings.clone());
        let opened = storage
            .open_log(plan.id, settings, self.epoch, self.world.now())
            .await;
        let (log, report) = match opened {
            Ok(opened) => opened,
            Err(error) => {
                trace!(self.world, "cannot open {}: {error}", plan.name);
                let is_expected = matches!(&error, OpenError::Disk(it) if self.is_expected(it));
                ensure!(is_expected, "cannot open {}: {error}", plan.name);
                return Ok(None);
            }
        };
        if plan.ledger.borrow().is_being_removed() {
            plan.ledger.replace(Ledger::new(plan.id));
        }
        let subject = LogUnderTest {
            world: self.world.clone(),
            name: plan.name,
            id: plan.id,
            epoch: self.epoch,
            disk: self.disk.clone(),
            log,
            ledger: plan.ledger,
            tasks: self.tasks.clone(),
            allowed: self.allowed,
            cached: Rc::new(Cell::new(plan.settings.write_caching)),
            settings: Rc::new(RefCell::new(plan.settings)),
            appending: Rc::default(),
            appends_blocked: Rc::default(),
            writing: Rc::default(),
            journal: self.journals.as_ref().map(|_| storage.clone()),
        };
        let (start, end) = (subject.log.log_start(), subject.log.accepted_end());
        trace!(
            self.world,
            "{} opened: {start} to {end}, {report:?}", plan.name
        );
        if !Self::check_reopened(&subject).await? {
            return Ok(None);
        }
        subject.observe()?;
        reader::read_all(&subject).await?;
        if self.journals.is_some() && !self.world.one_in(6) {
            admin::use_journal(&subject).await?;
        }
        Ok(Some(subject))
    }

    /// Occasionally removes the log, so that it is re-created with the same id. Returns `false` if
    /// the log is not used in this incarnation.
    async fn maybe_remove_log(
        &self,
        storage: &Storage<MemoryDisk>,
        plan: &Plan,
    ) -> Result<bool, Violation> {
        let is_due = plan.ledger.borrow().is_being_removed();
        if self.allowed.errors || self.allowed.full {
            return Ok(!is_due);
        }
        if is_due || self.world.one_in(6) {
            trace!(self.world, "{} is removed", plan.name);
            plan.ledger.borrow_mut().begin_removal();
            let removed = storage.remove_log(plan.id).await;
            removed.map_err(|error| Violation(format!("cannot remove a log: {error}")))?;
            plan.ledger.replace(Ledger::new(plan.id));
            // A journal may now have runs of a log without a directory. Like a broker, the history
            // remembers the removal until the log is created again.
            plan.ledger.borrow_mut().begin_removal();
            return Ok(self.world.one_in(2));
        }
        Ok(true)
    }

    /// Determines which uncertain batches survived, and checks that all guaranteed ones did.
    /// Returns `false` if a disk error prevents reading, in which case the log is not used in this
    /// incarnation.
    async fn check_reopened(subject: &LogUnderTest) -> Result<bool, Violation> {
        let (start, end) = (subject.log.log_start(), subject.log.accepted_end());
        let uncertain_from = {
            let mut ledger = subject.ledger.borrow_mut();
            if subject.has_retention() {
                let limit = ledger.end();
                ledger.may_start_at(limit);
            }
            ledger.check_reopened(start.0, end.0, subject.is_damaged())?
        };
        let Some(uncertain_from) = uncertain_from else {
            return Ok(true);
        };
        if !reader::adopt(subject, Offset(uncertain_from)).await? {
            return Ok(false);
        }
        let mut ledger = subject.ledger.borrow_mut();
        ledger.check_adopted()?;
        ledger.check_duplicates()?;
        Ok(true)
    }

    async fn run_actors(
        self,
        subjects: Vec<LogUnderTest>,
        plans: Vec<Plan>,
    ) -> Result<(), Violation> {
        let mut actors = Vec::new();
        for subject in &subjects {
            let plan = plans.iter().find(|plan| plan.id == subject.id);
            let producers = &plan.expect("each subject is one of the logs").producers;
            actors.extend(self.actors_of(subject, producers));
        }
        if self.allowed.full && !self.last {
            let (world, disk) = (self.world.clone(), self.disk.clone());
            actors.push(self.tasks.spawn(async move {
                for _ in 0..world.random_below(40) {
                    world.pause().await;
                }
                trace!(world, "disk space is available again");
                disk.set_capacity(None);
            }));
        }
        for actor in actors {
            actor.await;
        }
        for subject in &subjects {
            self.settle(subject).await?;
        }
        if let Some(journals) = &self.journals {
            journals.settle(&self, &subjects).await?;
        }
        Ok(())
    }

    fn actors_of(&self, subject: &LogUnderTest, producers: &[Rc<Producer>]) -> Vec<JoinHandle<()>> {
        let world = &self.world;
        let mut actors = Vec::new();
        for producer in producers {
            let (producer, subject) = (Rc::clone(producer), subject.clone());
            let batches = world.random_below(14);
            actors.push(self.spawn_actor(async move { producer.run(&subject, batches).await }));
        }
        for _ in 0..world.random_below(3) {
            let (subject, batches) = (subject.clone(), world.random_below(14));
            actors.push(
                self.spawn_actor(async move { producer::run_plain(&subject, batches).await }),
            );
        }
        for _ in 0..world.random_below(3) {
            let (subject, times) = (subject.clone(), world.random_below(10));
            actors.push(self.spawn_actor(async move { reader::run(&subject, times).await }));
        }
        let (subject, times) = (subject.clone(), world.random_below(8));
        actors.push(self.spawn_actor(async move { admin::run(&subject, times).await }));
        actors
    }

    pub(super) fn spawn_actor(
        &self,
        actor: impl Future<Output = Result<(), Violation>> + 'static,
    ) -> JoinHandle<()> {
        let world = self.world.clone();
        self.tasks.spawn(async move { world.note(actor.await) })
    }

    /// Ends an incarnation without a crash by making all accepted batches durable and reading them.
    /// Unless a fault prevents it, the log must still accept appends.
    pub(super) async fn settle(&self, subject: &LogUnderTest) -> Result<(), Violation> {
        self.disk.set_capacity(None);
        if !subject.is_damaged()
            && !subject.ledger.borrow().has_flipped_bits()
            && !subject.allowed.errors
        {
            self.must_append(subject).await?;
        }
        let flushed = subject.log.confirm_last_write().await;
        subject.observe()?;
        if flushed.is_ok() && subject.log.latch_reason().is_none() {
            let (readable, end) = (subject.log.readable_end(), subject.log.accepted_end());
            ensure!(
                readable == end,
                "flushed up to {end}, readable only to {readable}"
            );
        }
        reader::read_all(subject).await
    }

    async fn must_append(&self, subject: &LogUnderTest) -> Result<(), Violation> {
        for _ in 0..RECOVERY_ATTEMPTS {
            if producer::append_one(subject).await? {
                return Ok(());
            }
            self.world.pause().await;
            let clock = &self.world.clock;
            clock.set(clock.get() + RECOVERY_STEP_MS);
            subject.log.maintain(self.world.now()).await;
            subject.start_writer();
        }
        Err(Violation(format!(
            "{} rejects appends: {:?}",
            subject.name,
            subject.log.latch_reason()
        )))
    }
}

/// An incarnation's own copy of a log's configuration and model.
#[derive(Clone)]
pub(super) struct Plan {
    pub(super) name: usize,
    pub(super) id: LogId,
    pub(super) ledger: Rc<RefCell<Ledger>>,
    pub(super) settings: TopicSettings,
    pub(super) producers: Vec<Rc<Producer>>,
}

pub(super) fn plans(logs: &[LogFixture]) -> Vec<Plan> {
    let plan = |log: &LogFixture| Plan {
        name: log.name,
        id: log.id,
        ledger: Rc::clone(&log.ledger),
        settings: log.settings.borrow().clone(),
        producers: log.producers.clone(),
    };
    logs.iter().map(plan).collect()
}

/// The operations that can be made to fail.
const OPERATIONS: [Operation; 11] = [
    Operation::Write,
    Operation::Write,
    Operation::Write,
    Operation::Read,
    Operation::Sync,
    Operation::Open,
    Operation::Allocate,
    Operation::Truncate,
    Operation::Rename,
    Operation::Remove,
    Operation::SyncDir,
];
