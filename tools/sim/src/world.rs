//! The state shared by the actors of one incarnation: the open log, its ledger, the clock and the
//! allowed faults.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use millrace_model::{ErrorCode, LeaderEpoch, LogId, Offset, Timestamp, TopicSettings};
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::disk::memory::executor::{LocalTasks, yield_now};
use millrace_storage::{Appended, Latch, Log, Storage};

use super::ledger::{Ledger, SentBatch};
use super::trace::{Trace, Violation, ensure};

/// Adds a line to the history's trace.
macro_rules! trace {
    ($world:expr, $($line:tt)+) => {
        $world.trace.line(format_args!($($line)+))
    };
}

pub(super) use trace;

/// The state shared by the whole history.
#[derive(Clone)]
pub(super) struct World {
    pub(super) trace: Rc<Trace>,
    pub(super) rng: Rc<RefCell<fastrand::Rng>>,
    /// The broker's clock, in milliseconds since the Unix epoch.
    pub(super) clock: Rc<Cell<i64>>,
    /// The first violation that any actor found.
    pub(super) violation: Rc<RefCell<Option<Violation>>>,
}

impl World {
    pub(super) fn now(&self) -> Timestamp {
        Timestamp(self.clock.get())
    }

    /// Keeps only the first violation, because other actors may fail as a consequence of it.
    pub(super) fn note(&self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            trace!(self, "violation: {violation}");
            self.violation.borrow_mut().get_or_insert(violation);
        }
    }

    pub(super) fn random_below(&self, end: u64) -> u64 {
        self.rng.borrow_mut().u64(..end.max(1))
    }

    /// Returns true with a probability of one in `times`.
    pub(super) fn one_in(&self, times: u64) -> bool {
        self.random_below(times) == 0
    }

    /// Yields a random number of times.
    pub(super) async fn pause(&self) {
        self.clock.set(self.clock.get() + 1);
        for _ in 0..self.random_below(6) {
            yield_now().await;
        }
    }
}

/// The faults that may occur in this incarnation, and therefore the errors that are not violations.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AllowedFaults {
    /// I/O errors.
    pub(super) errors: bool,
    /// A full disk.
    pub(super) full: bool,
}

/// One open log with its model.
#[derive(Clone)]
pub(super) struct LogUnderTest {
    pub(super) world: World,
    pub(super) name: usize,
    pub(super) id: LogId,
    pub(super) epoch: LeaderEpoch,
    pub(super) disk: MemoryDisk,
    pub(super) log: Log<MemoryDisk>,
    pub(super) ledger: Rc<RefCell<Ledger>>,
    pub(super) tasks: LocalTasks,
    pub(super) allowed: AllowedFaults,
    pub(super) settings: Rc<RefCell<TopicSettings>>,
    /// Whether write caching was ever on in this incarnation.
    pub(super) cached: Rc<Cell<bool>>,
    /// The number of appends in progress. A truncation waits until there are none.
    pub(super) appending: Rc<Cell<u32>>,
    /// Whether a truncation is waiting or running, which blocks appends.
    pub(super) appends_blocked: Rc<Cell<bool>>,
    pub(super) writing: Rc<Cell<bool>>,
    /// The storage whose journal the log shares with others.
    pub(super) journal: Option<Storage<MemoryDisk>>,
}

impl LogUnderTest {
    /// Starts the one writer if there is something to write, as a shard does.
    pub(super) fn start_writer(&self) {
        if self.defers_to_journal() || self.writing.get() || !self.log.needs_writer() {
            return;
        }
        self.writing.set(true);
        let subject = self.clone();
        self.tasks.spawn(async move {
            while subject.log.needs_writer() {
                subject.log.write_pending().await;
                if subject.log.needs_preallocation() {
                    let log = subject.log.clone();
                    subject
                        .tasks
                        .spawn(async move { log.prepare_space().await });
                }
            }
            subject.writing.set(false);
        });
    }

    /// Whether to skip writing the log for now, because the journal takes or already has all
    /// non-durable frames.
    fn defers_to_journal(&self) -> bool {
        let Some(storage) = &self.journal else {
            return false;
        };
        if self.world.one_in(4) {
            return false;
        }
        if self.log.join_journal() {
            let (storage, now) = (storage.clone(), self.world.now());
            let world = self.world.clone();
            let pace = async move |_| {
                if world.one_in(3) {
                    world.pause().await;
                }
            };
            self.tasks
                .spawn(async move { storage.write_journal_paced(now, pace).await });
            return true;
        }
        !self.log.has_volatile() || self.log.awaits_journal()
    }

    /// Checks the log's reported positions and state against the ledger.
    pub(super) fn observe(&self) -> Result<(), Violation> {
        let (start, durable) = (self.log.log_start().0, self.log.durable_end().0);
        let (ack, readable) = (self.log.ack_end().0, self.log.readable_end().0);
        let accepted = self.log.accepted_end().0;
        let mut ledger = self.ledger.borrow_mut();
        ensure!(
            readable <= ack,
            "readable to {readable}, acknowledged only to {ack}"
        );
        ensure!(
            ack <= accepted,
            "acknowledges to {ack}, accepted only to {accepted}"
        );
        if accepted < ledger.end() && !self.is_damaged() {
            ensure!(
                self.may_drop(),
                "the end went back to {accepted} from {}",
                ledger.end()
            );
            ledger.drop_from(accepted)?;
        }
        if !self.is_damaged() {
            ledger.check_positions(start, durable, ack)?;
        }
        match self.log.latch_reason() {
            Some(Latch::Failed(reason)) => {
                ensure!(
                    self.allowed.errors || ledger.has_flipped_bits(),
                    "failed without a fault: {reason}"
                );
            }
            Some(Latch::Full) => ensure!(self.allowed.full, "full without a fault"),
            Some(Latch::Damaged { offset, .. }) => {
                ensure!(
                    ledger.has_flipped_bits(),
                    "corruption at {offset} without bit rot"
                );
            }
            None => {}
        }
        Ok(())
    }

    /// Appends a frame and checks the result against the ledger.
    pub(super) fn append(&self, frame: &[u8], sent: &SentBatch) -> Result<Appended, AppendFailure> {
        let chunks = self.in_chunks(frame);
        let epoch = self.epoch.0;
        let appended = match self.log.append(self.world.now(), &chunks) {
            Ok(appended) => appended,
            Err(error) => return Err(AppendFailure::Rejected(error.code(), error.to_string())),
        };
        let (base, next) = (appended.base_offset.0, appended.next_offset.0);
        if !appended.duplicate {
            let mut ledger = self.ledger.borrow_mut();
            let accepted = ledger.record_append(base, next, epoch, sent.clone(), self.may_drop());
            accepted.map_err(AppendFailure::Violation)?;
            if self.has_retention() {
                ledger.may_start_at(next);
            }
        }
        trace!(
            self.world,
            "{} appended {base}..{next}{}",
            self.name,
            if appended.duplicate { " again" } else { "" }
        );
        self.start_writer();
        Ok(appended)
    }

    /// Waits until the batch that ends at `next` is acknowledged. Returns `false` if it never will
    /// be.
    pub(super) async fn wait_for_ack(&self, next: Offset) -> Result<bool, Violation> {
        let truncations = self.ledger.borrow().truncations();
        loop {
            self.observe()?;
            let is_rolled_back = next.0 > self.ledger.borrow().end();
            if is_rolled_back || self.ledger.borrow().truncations() != truncations {
                return Ok(false);
            }
            if self.log.ack_end() >= next {
                if !self.cached.get() {
                    self.ledger.borrow_mut().record_durable_ack(next.0);
                }
                trace!(self.world, "{} acknowledged {next}", self.name);
                return Ok(true);
            }
            if self.log.latch_reason().is_some() {
                return Ok(false);
            }
            self.start_writer();
            self.log.changed().await;
        }
    }

    /// Waits until no truncation is waiting or running, then registers an append in progress.
    pub(super) async fn begin_append(&self) {
        while self.appends_blocked.get() {
            self.wait().await;
        }
        self.appending.set(self.appending.get() + 1);
    }

    pub(super) fn end_append(&self) {
        self.appending.set(self.appending.get() - 1);
    }

    /// Blocks new appends and waits until none is in progress.
    pub(super) async fn block_appends(&self) {
        while self.appends_blocked.get() {
            self.wait().await;
        }
        self.appends_blocked.set(true);
        while self.appending.get() > 0 {
            self.wait().await;
        }
    }

    /// Yields, or waits forever if the disk has stopped.
    async fn wait(&self) {
        if self.disk.is_crashed() {
            std::future::pending::<()>().await;
        }
        yield_now().await;
    }

    /// Whether the log's state alone explains a rejection with this code.
    pub(super) fn explains(&self, code: ErrorCode) -> bool {
        match code {
            ErrorCode::KafkaStorageError => self.log.latch_reason().is_some(),
            ErrorCode::ThrottlingQuotaExceeded => true,
            _ => false,
        }
    }

    /// Whether a truncation is in progress or failed partway, so that data above its target may be
    /// gone from the files.
    pub(super) fn is_truncating(&self) -> bool {
        self.appends_blocked.get() || self.ledger.borrow().is_truncating()
    }

    /// Whether the log reports damage and therefore serves less than it holds.
    pub(super) fn is_damaged(&self) -> bool {
        matches!(self.log.latch_reason(), Some(Latch::Damaged { .. }))
    }

    /// Adds the log's positions to the trace.
    pub(super) fn trace_positions(&self) {
        let log = &self.log;
        trace!(
            self.world,
            "{} state: start {}, durable {}, acknowledged {}, readable {}, accepted {}, {:?}, \
             wants a writer: {}",
            self.name,
            log.log_start(),
            log.durable_end(),
            log.ack_end(),
            log.readable_end(),
            log.accepted_end(),
            log.latch_reason(),
            log.needs_writer()
        );
    }

    /// Whether retention may move the log start.
    pub(super) fn has_retention(&self) -> bool {
        let settings = self.settings.borrow();
        settings.retention_ms.is_some() || settings.retention_bytes.is_some()
    }

    /// Whether a fault in this incarnation may make the log roll back unwritten batches.
    fn may_drop(&self) -> bool {
        self.allowed.full || self.allowed.errors
    }

    fn in_chunks(&self, frame: &[u8]) -> Vec<bytes::Bytes> {
        let at = self.world.random_below(frame.len() as u64) as usize;
        let (first, second) = frame.split_at(at);
        let chunks = [first, second].map(bytes::Bytes::copy_from_slice);
        chunks
            .into_iter()
            .filter(|chunk| !chunk.is_empty())
            .collect()
    }
}

/// The reason why an append failed.
#[derive(Debug)]
pub(super) enum AppendFailure {
    Rejected(ErrorCode, String),
    Violation(Violation),
}
