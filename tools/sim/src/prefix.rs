//! Checks every prefix of a workload's writes, by opening and checking the disk as it was after
//! each single change.

use std::cell::RefCell;
use std::rc::Rc;

use millrace_model::LeaderEpoch;
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::disk::memory::executor::LocalTasks;

use super::history::{LogFixture, world};
use super::incarnation::{Incarnation, Plan, plans};
use super::journals::Journals;
use super::trace::{Trace, Violation};
use super::world::{AllowedFaults, LogUnderTest, trace};
use super::{producer, reader};

/// Batches that each producer of the workload sends.
const BATCHES: u64 = 12;

/// Pairs of a disk change count and the durable end at that point.
type Marks = Rc<RefCell<Vec<(usize, u64)>>>;

/// Runs the workload for `seed`, then opens every prefix. Returns the number of prefixes.
pub(super) fn run(seed: u64, trace: Rc<Trace>) -> Result<usize, Violation> {
    run_with(seed, trace, false)
}

/// Like `run`, for a log that uses a journal.
pub(super) fn run_journaled(seed: u64, trace: Rc<Trace>) -> Result<usize, Violation> {
    run_with(seed, trace, true)
}

fn run_with(seed: u64, trace: Rc<Trace>, journaled: bool) -> Result<usize, Violation> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let disk = MemoryDisk::new(rng.u64(..));
    let world = world(trace, rng.fork());
    let mut log = LogFixture::new(0, &world);
    log.settings.get_mut().retention_ms = None;
    log.settings.get_mut().retention_bytes = None;
    let journals = journaled.then(|| Rc::new(Journals::steady(&world)));
    let incarnation = |disk: &MemoryDisk, epoch, seed| Incarnation {
        world: world.clone(),
        disk: disk.clone(),
        epoch: LeaderEpoch(epoch),
        tasks: LocalTasks::new(seed),
        allowed: AllowedFaults::default(),
        last: true,
        journals: journals.clone(),
    };
    disk.record();
    let marks = Marks::default();
    let first = incarnation(&disk, 0, rng.u64(..));
    let plan = plans(std::slice::from_ref(&log));
    finish(
        &first,
        workload(first.clone(), plan.clone(), Rc::clone(&marks)),
    )?;
    for changes in 0..=disk.recorded() {
        trace!(world, "the first {changes} changes");
        let incarnation = incarnation(&disk.prefix(changes, rng.u64(..)), 1, rng.u64(..));
        let mut plan = plan.clone();
        let durable = marks
            .borrow()
            .iter()
            .rev()
            .find(|(at, _)| *at <= changes)
            .map_or(0, |m| m.1);
        let ledger = plan[0].ledger.borrow().as_of(durable);
        plan[0].ledger = Rc::new(RefCell::new(ledger));
        finish(&incarnation, reopen_and_check(incarnation.clone(), plan))?;
    }
    Ok(disk.recorded() + 1)
}

fn finish(
    incarnation: &Incarnation,
    body: impl Future<Output = Result<(), Violation>> + 'static,
) -> Result<(), Violation> {
    let result = incarnation.tasks.block_on(body);
    incarnation.tasks.kill_all();
    result.map_err(|stalled| Violation(stalled.to_string()))?
}

async fn workload(
    incarnation: Incarnation,
    plans: Vec<Plan>,
    marks: Marks,
) -> Result<(), Violation> {
    let subjects = incarnation.clone().open_all(plans.clone()).await?;
    let subject = subjects[0].clone();
    incarnation
        .tasks
        .spawn(mark(subject.clone(), incarnation.disk.clone(), marks));
    for producer in &plans[0].producers {
        producer.run(&subject, BATCHES).await?;
    }
    producer::run_plain(&subject, BATCHES).await?;
    incarnation.settle(&subject).await
}

/// Records the durable end whenever it changes.
async fn mark(subject: LogUnderTest, disk: MemoryDisk, marks: Marks) {
    loop {
        let durable = subject.log.durable_end().0;
        marks.borrow_mut().push((disk.recorded(), durable));
        subject.log.changed().await;
    }
}

async fn reopen_and_check(incarnation: Incarnation, plans: Vec<Plan>) -> Result<(), Violation> {
    for subject in incarnation.clone().open_all(plans).await? {
        incarnation.settle(&subject).await?;
        reader::read_all(&subject).await?;
    }
    Ok(())
}
