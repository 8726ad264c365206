//! Histories of many incarnations that end after a few steps, with logs that share journals.
//!
//! In a long incarnation, a later write or flush usually repairs a missing sync before the crash
//! comes.

use std::rc::Rc;

use millrace_model::LeaderEpoch;
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::disk::memory::executor::LocalTasks;

use super::history::{LogFixture, world};
use super::incarnation::{Incarnation, Plan, plans};
use super::journals::Journals;
use super::trace::{Trace, Violation};
use super::world::{AllowedFaults, LogUnderTest, trace};
use super::{admin, producer};

const INCARNATIONS: u32 = 10;
const LOGS: usize = 3;
const MAX_STEPS: u64 = 6;

/// Runs the history for `seed`.
pub(super) fn run(seed: u64, trace: Rc<Trace>) -> Result<(), Violation> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut disk = MemoryDisk::new(rng.u64(..));
    let world = world(trace, rng.fork());
    let logs: Vec<_> = (0..LOGS)
        .map(|name| LogFixture::new(name, &world))
        .collect();
    for log in &logs {
        log.settings.borrow_mut().write_caching = false;
    }
    let journals = Rc::new(match world.one_in(2) {
        true => Journals::steady(&world),
        false => Journals::without_rot(&world),
    });
    for epoch in 0..INCARNATIONS {
        let incarnation = Incarnation {
            world: world.clone(),
            disk,
            epoch: LeaderEpoch(epoch),
            tasks: LocalTasks::new(rng.u64(..)),
            allowed: AllowedFaults {
                errors: false,
                full: world.one_in(4),
            },
            last: false,
            journals: Some(Rc::clone(&journals)),
        };
        match incarnation
            .tasks
            .block_on(run_incarnation(incarnation.clone(), plans(&logs)))
        {
            Ok(result) => result?,
            Err(_) if incarnation.disk.is_crashed() => {}
            Err(stalled) => return Err(Violation(format!("deadlock: {stalled}"))),
        }
        disk = incarnation.end(&mut rng);
        disk.set_capacity(None);
        world.violation.take().map_or(Ok(()), Err)?;
    }
    Ok(())
}

async fn run_incarnation(incarnation: Incarnation, plans: Vec<Plan>) -> Result<(), Violation> {
    let (subjects, world) = (
        incarnation.clone().open_all(plans).await?,
        &incarnation.world,
    );
    if subjects.is_empty() {
        return Ok(());
    }
    if incarnation.allowed.full {
        incarnation
            .disk
            .set_capacity(Some(incarnation.disk.allocated()));
        subjects
            .iter()
            .for_each(|it| it.ledger.borrow_mut().mark_disk_full());
    }
    for remaining in (0..world.random_below(MAX_STEPS + 1)).rev() {
        if remaining == 0 && world.one_in(2) {
            incarnation.disk.crash_after(world.random_below(4));
        }
        let subject = &subjects[world.random_below(subjects.len() as u64) as usize];
        match world.random_below(7) {
            0 => admin::delete_records(subject).await?,
            1 => write_unsynced(subject).await,
            2 | 3 => append_to_all(&incarnation, &subjects).await,
            _ => producer::append_one(subject).await.map(drop)?,
        }
        subject.observe()?;
    }
    Ok(())
}

/// Turns on `write.caching`, and moves the log's journaled frames to its files.
async fn write_unsynced(subject: &LogUnderTest) {
    trace!(subject.world, "{} writes without a sync", subject.name);
    subject.cached.set(true);
    subject.settings.borrow_mut().write_caching = true;
    let settings = subject.settings.borrow().clone();
    subject.log.apply_settings(Rc::new(settings));
    subject.log.write_pending().await;
}

/// Appends to all logs concurrently, so that cores queue runs behind each other's writes.
async fn append_to_all(incarnation: &Incarnation, subjects: &[LogUnderTest]) {
    let start = |subject: LogUnderTest| {
        incarnation.spawn_actor(async move {
            subject.world.pause().await;
            producer::append_one(&subject).await.map(drop)
        })
    };
    let actors: Vec<_> = subjects.iter().cloned().map(start).collect();
    // On a full disk, a log's own write fails while the journal has the same frames.
    for subject in subjects.iter().filter(|_| incarnation.allowed.full) {
        incarnation.world.pause().await;
        subject.log.write_pending().await;
    }
    for actor in actors {
        actor.await;
    }
}
