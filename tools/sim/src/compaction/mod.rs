//! Histories of a compacted log. While producers, readers and an administrator use the log, it is
//! compacted at random moments with random memory limits, until the power or the disk fails.
//!
//! The checker ([`ledger`]) knows which batches were accepted, and checks that:
//! - The latest record for each key is present, with its offset, timestamp, value and headers.
//! - A record is missing only if compaction could see a newer one for its key, and a tombstone only
//!   after its retention time.
//! - Every record present was written, and the frames have no gaps.
//! - Durable data survives, and an idempotent producer can continue its sequence.
//!
//! Compressed batches and bit rot are not covered.

mod actors;
mod ledger;
mod records;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use millrace_model::{
    CleanupPolicy, LeaderEpoch, LogId, Offset, PartitionId, TopicId, TopicSettings,
};
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::disk::memory::executor::LocalTasks;
use millrace_storage::{Latch, OpenError};

use self::actors::LogUnderTest;
use self::ledger::Ledger;
use super::history::world;
use super::incarnation::Incarnation;
use super::trace::{Trace, Violation, ensure};
use super::world::{AllowedFaults, World, trace};

const ID: LogId = LogId {
    topic: TopicId([9; 16]),
    partition: PartitionId(1),
};

/// Runs the history for `seed`.
///
/// # Errors
/// The first violation.
pub(super) fn run(seed: u64, trace: Rc<Trace>) -> Result<(), Violation> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut disk = MemoryDisk::new(rng.u64(..));
    let world = world(trace, rng.fork());
    let settings = Rc::new(settings(&world));
    let ledger = Rc::new(RefCell::new(Ledger::new(ID)));
    let incarnations = 2 + world.random_below(5);
    for incarnation in 0..incarnations {
        let last = incarnation + 1 == incarnations;
        let incarnation = Incarnation {
            world: world.clone(),
            disk: disk.clone(),
            epoch: LeaderEpoch(incarnation as u32),
            tasks: LocalTasks::new(rng.u64(..)),
            allowed: AllowedFaults {
                errors: !last && world.one_in(5),
                full: !last && world.one_in(6),
            },
            last,
            journals: None,
        };
        run_incarnation(&incarnation, &settings, &ledger)?;
        disk = incarnation.end(&mut rng);
    }
    Ok(())
}

fn settings(world: &World) -> TopicSettings {
    TopicSettings {
        cleanup_policy: CleanupPolicy::Compact,
        segment_bytes: 4096 + world.random_below(20_000),
        segment_ms: 50 + world.random_below(500),
        delete_retention_ms: world.random_below(400),
        min_cleanable_dirty_ratio: "0".parse().expect("the ratio is valid"),
        ..TopicSettings::default()
    }
}

fn run_incarnation(
    incarnation: &Incarnation,
    settings: &Rc<TopicSettings>,
    ledger: &Rc<RefCell<Ledger>>,
) -> Result<(), Violation> {
    incarnation.begin();
    let body = work(incarnation.clone(), Rc::clone(settings), Rc::clone(ledger));
    incarnation.outcome(incarnation.tasks.block_on(body))
}

async fn work(
    incarnation: Incarnation,
    settings: Rc<TopicSettings>,
    ledger: Rc<RefCell<Ledger>>,
) -> Result<(), Violation> {
    let Some(subject) = open(&incarnation, settings, ledger).await? else {
        return Ok(());
    };
    if !subject.check_reopened().await? {
        return Ok(());
    }
    let (world, mut actors) = (&incarnation.world, Vec::new());
    for _ in 0..=world.random_below(2) {
        actors.push(incarnation.spawn_actor(subject.clone().produce(world.random_below(60))));
    }
    for _ in 0..world.random_below(3) {
        actors.push(incarnation.spawn_actor(subject.clone().read(world.random_below(20))));
    }
    actors.push(incarnation.spawn_actor(subject.clone().compact(world.random_below(8))));
    actors.push(incarnation.spawn_actor(subject.clone().administer(world.random_below(8))));
    for actor in actors {
        actor.await;
    }
    incarnation.disk.set_capacity(None);
    subject.settle(incarnation.last).await
}

async fn open(
    incarnation: &Incarnation,
    settings: Rc<TopicSettings>,
    ledger: Rc<RefCell<Ledger>>,
) -> Result<Option<LogUnderTest>, Violation> {
    let (world, allowed) = (incarnation.world.clone(), incarnation.allowed);
    let opened = incarnation
        .storage()
        .open_log(ID, Rc::clone(&settings), incarnation.epoch, world.now())
        .await;
    let (log, report) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            trace!(world, "not opened: {error}");
            let is_allowed = match &error {
                OpenError::Disk(error) if error.is_full() => allowed.full,
                OpenError::Disk(_) => allowed.errors,
                OpenError::Misplaced(_) => false,
            };
            ensure!(is_allowed, "not opened: {error}");
            return Ok(None);
        }
    };
    trace!(world, "opened up to {}: {report:?}", log.accepted_end());
    ensure!(
        !matches!(log.latch_reason(), Some(Latch::Damaged { .. })),
        "the log reports corruption, but none was injected: {report:?}"
    );
    log.compact_below(Offset(ledger.borrow().committed()));
    Ok(Some(LogUnderTest {
        world,
        allowed,
        log,
        ledger,
        settings,
        epoch: incarnation.epoch,
        tasks: incarnation.tasks.clone(),
        is_truncating: Rc::new(Cell::new(false)),
    }))
}
