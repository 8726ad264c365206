//! Moves a log back and forth between two directories while it is written and read, with a crash or
//! an error at each step.

use crate::support;

use millrace_model::{LeaderEpoch, Offset, TopicSettings};
use millrace_storage::disk::memory::executor::yield_now;
use millrace_storage::disk::memory::{MemoryDisk, Operation};
use millrace_storage::disk::{Disk as _, DiskError};
use millrace_storage::{ChangeError, JournalPlan, Log, LogMove, Storage};
use std::cell::Cell;
use std::ops::ControlFlow;
use std::path::Path;
use std::rc::Rc;
use support::{ID, Machine, append, expected, now, records_in, small};

const ROOTS: [&str; 2] = ["/data", "/other"];
const PLAN: JournalPlan = JournalPlan {
    chunk_blocks: 8,
    chunks: 3,
    growth: None,
    id: 77,
    epoch: 1,
};

/// The placement table has one entry for each move, so their number determines the directory.
const TABLE: &str = "/table";

#[derive(Clone)]
struct Broker {
    disk: MemoryDisk,
    storages: [Storage<MemoryDisk>; 2],
    log: Log<MemoryDisk>,
    moves: Rc<Cell<usize>>,
    is_busy: Rc<Cell<bool>>,
}

impl Broker {
    fn start(machine: &Machine) -> Self {
        let (disk, settings) = (machine.disk.clone(), machine.settings.clone());
        let other = machine.storage.sibling(disk.clone(), ROOTS[1].into());
        let (storages, epoch) = ([machine.storage.clone(), other], LeaderEpoch(machine.epoch));
        machine.run(async move {
            let moves = disk.list(Path::new(TABLE)).await.map_or(0, |it| it.len());
            for storage in &storages {
                storage.open_journal(0, &PLAN).await.unwrap();
            }
            storages[1 - moves % 2].discard_copy(ID).await.unwrap();
            let opening = storages[moves % 2].open_log(ID, settings, epoch, now());
            let (log, _) = opening.await.unwrap();
            // The caller checks whether the log is damaged.
            let _ = log.use_journal().await;
            Self {
                disk,
                storages,
                log,
                moves: Rc::new(moves.into()),
                is_busy: Rc::default(),
            }
        })
    }

    async fn copy(&self) -> Result<LogMove<MemoryDisk>, ChangeError> {
        let mut log_move = LogMove::to(self.unused());
        log_move.add(&self.log).await?;
        let _ = log_move
            .copy(async |_, _| ControlFlow::Continue(()))
            .await?;
        Ok(log_move)
    }

    async fn finish(&self, log_move: LogMove<MemoryDisk>) -> Result<(), ChangeError> {
        log_move
            .pause()
            .await?
            .copy_rest()
            .await?
            .commit(self.record())
            .await?;
        Ok(self.unused().discard_copy(ID).await?)
    }

    async fn relocate(self) -> Result<(), ChangeError> {
        self.finish(self.copy().await?).await
    }

    async fn record(&self) -> Result<(), DiskError> {
        let entry = Path::new(TABLE).join(self.moves.get().to_string());
        self.disk.create_dir_all(&entry).await?;
        self.moves.set(self.moves.get() + 1);
        Ok(())
    }

    fn unused(&self) -> &Storage<MemoryDisk> {
        &self.storages[1 - self.moves.get() % 2]
    }

    fn should_continue(&self) -> bool {
        self.is_busy.get() && !self.disk.is_crashed()
    }

    async fn produce(self, mut random: fastrand::Rng) {
        while self.should_continue() {
            append(&self.log, self.log.accepted_end().0);
            match random.u8(..4) > 0 && self.log.join_journal() {
                true => {
                    self.storages[self.moves.get() % 2]
                        .write_journal(now())
                        .await
                }
                false => self.log.write_pending().await,
            }
            for _ in 0..random.u8(1..30) {
                yield_now().await;
            }
        }
    }

    async fn consume(self, mut random: fastrand::Rng) {
        while self.should_continue() {
            let at = Offset(random.u64(..self.log.readable_end().0));
            let run = &self.log.read(at, 1, Offset(u64::MAX)).await.unwrap()[0];
            assert_eq!(records_in(run.as_bytes()), expected(run.base.0..run.next.0));
            for _ in 0..20 {
                yield_now().await;
            }
        }
    }
}

fn filled(seed: u64, settings: TopicSettings) -> (Machine, Broker) {
    let machine = Machine::new(seed, settings);
    let broker = Broker::start(&machine);
    machine.fill(&broker.log, 40);
    (machine, broker)
}

/// Cuts the power, and returns whether exactly one copy with all durable records remains.
fn survives_power_loss(machine: &Machine, log: &Log<MemoryDisk>, seed: u64) -> bool {
    let (start, durable) = (log.log_start(), log.durable_end());
    let disk = machine.disk.crash(&mut fastrand::Rng::with_seed(seed));
    machine.tasks.kill_all();
    let machine = Machine::with_disk(disk, seed, (*machine.settings).clone(), 2);
    let Broker {
        log, disk, moves, ..
    } = Broker::start(&machine);
    let (unused, end) = (Path::new(ROOTS[1 - moves.get() % 2]), log.readable_end());
    disk.files(&unused.join("logs")).is_empty()
        && log.log_start() == start
        && end >= durable
        && !log.is_latched()
        && machine.records(&log, start) == expected(start.0..end.0)
}

/// Returns the first step at which a crash loses records.
fn first_loss() -> Option<u64> {
    let mut completed = 0;
    for step in 0.. {
        let write_caching = step % 5 == 0;
        let (machine, broker) = filled(
            step,
            TopicSettings {
                write_caching,
                ..small()
            },
        );
        let mut random = fastrand::Rng::with_seed(step);
        broker.is_busy.set(true);
        machine.disk.crash_after(step);
        for _ in 0..2 {
            machine.tasks.spawn(broker.clone().produce(random.fork()));
        }
        machine.tasks.spawn(broker.clone().consume(random));
        let mover = broker.clone();
        machine.tasks.spawn(async move {
            mover.clone().relocate().await.unwrap();
            mover.clone().relocate().await.unwrap();
            mover.is_busy.set(false);
        });
        machine.tasks.run_until_stalled();
        let has_ended = !broker.is_busy.get();
        assert!(
            has_ended || machine.disk.is_crashed(),
            "a task hangs at step {step}"
        );
        completed += u32::from(has_ended);
        if !survives_power_loss(&machine, &broker.log, step) {
            return Some(step);
        }
        if completed == 20 {
            break;
        }
    }
    None
}

#[test]
fn a_crash_at_any_step_leaves_one_copy_with_all_durable_records() {
    assert_eq!(first_loss(), None);
}

#[test]
#[cfg(debug_assertions)]
fn removing_the_source_before_the_placement_is_recorded_is_caught() {
    use millrace_storage::planted::{Planted, plant};
    plant(Some(Planted::MoveRemovesSourceFirst));
    let loses_records = |step| {
        let (machine, broker) = filled(step, small());
        machine.disk.crash_after(step);
        let _ = machine.tasks.block_on(broker.clone().relocate());
        !survives_power_loss(&machine, &broker.log, step)
    };
    let step = (0..500).find(|step| loses_records(*step)).unwrap();
    plant(None);
    assert!(!loses_records(step));
}

#[test]
fn an_error_in_the_target_leaves_the_log_writable() {
    for operation in [
        Operation::Open,
        Operation::Write,
        Operation::Sync,
        Operation::Rename,
        Operation::SyncDir,
    ] {
        for after in 0..8 {
            let (machine, broker) = filled(after, small());
            machine.disk.fail_at(ROOTS[1], operation, after);
            if machine.run(broker.clone().relocate()).is_ok() {
                assert!(after > 0);
                break;
            }
            machine.fill(&broker.log, 5);
            assert_eq!(broker.log.durable_end(), Offset(450));
            assert!(survives_power_loss(&machine, &broker.log, after));
        }
    }
}

#[test]
fn deletions_and_truncations_during_the_copy_reach_the_target() {
    for end in [400, 350] {
        let (machine, broker) = filled(end, small());
        let log = broker.log.clone();
        machine.run(async move {
            let log_move = broker.copy().await.unwrap();
            broker.log.set_log_start(Offset(250)).await.unwrap();
            broker.log.truncate(Offset(end)).await.unwrap();
            broker.finish(log_move).await.unwrap();
        });
        assert_eq!(machine.records(&log, Offset(250)), expected(250..end));
        machine.fill(&log, 40);
        assert!(!log.is_latched() && survives_power_loss(&machine, &log, end));
    }
}

#[test]
fn a_continuous_writer_does_not_block_the_move() {
    let (machine, broker) = filled(1, small());
    let (log, writer) = (broker.log.clone(), broker.clone());
    machine.tasks.spawn(async move {
        // It yields only while it holds the log's device gate.
        while writer.moves.get() == 0 {
            assert!(
                append(&writer.log, writer.log.accepted_end().0)
                    .base_offset
                    .0
                    < 100_000
            );
            writer.log.write_pending().await;
        }
    });
    machine.run(broker.relocate()).unwrap();
    machine.tasks.run_until_stalled();
    assert_eq!(log.durable_end(), log.accepted_end());
    assert!(survives_power_loss(&machine, &log, 1));
}

#[test]
fn a_log_moved_back_does_not_replay_truncated_records() {
    let (machine, broker) = filled(1, small());
    machine.run(async move {
        append(&broker.log, 400);
        assert!(broker.log.join_journal());
        broker.storages[0].write_journal(now()).await;
        assert_eq!(broker.log.durable_end(), Offset(410));
        broker.clone().relocate().await.unwrap();
        broker.log.truncate(Offset(400)).await.unwrap();
        broker.relocate().await.unwrap();
    });
    let disk = machine.disk.crash(&mut fastrand::Rng::with_seed(1));
    machine.tasks.kill_all();
    let machine = Machine::with_disk(disk, 1, small(), 2);
    let log = Broker::start(&machine).log;
    assert_eq!((log.accepted_end(), log.is_latched()), (Offset(400), false));
}
