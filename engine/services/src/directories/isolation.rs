//! Keeps a failed, hung or slow directory from affecting a shard's other directories.

use std::rc::Rc;
use std::time::Duration;

use millrace_model::ErrorCode;
use millrace_replication::cluster::DiskFault;
use millrace_runtime::sleep;
use millrace_shard::partition::{Admission, Directory, Partition};
use millrace_shard::shard::Shard;

use super::TICK;

/// A disk that makes no progress for this long is stalled.
const STALL_THRESHOLD: Duration = Duration::from_millis(500);

/// Checks the directories at every tick. Never returns, because shutdown also waits for disks.
pub(super) async fn watch(shard: Rc<Shard>) {
    let mut online = shard.directories().all().to_vec();
    loop {
        for directory in &online {
            measure(&shard, directory);
        }
        for directory in online.extract_if(.., |it| !it.is_online()) {
            close(&shard, &directory);
        }
        for directory in &online {
            limit_admission(&shard, directory);
        }
        shard.directories().ticked().notify();
        sleep(TICK).await;
    }
}

fn measure(shard: &Shard, directory: &Directory) {
    let (delay, timeout) = (
        directory.queue().tick(TICK),
        shard.config().log_dir_failure_timeout.0,
    );
    if delay.oldest >= timeout {
        let ms = timeout.as_millis();
        directory.state().fail(format!(
            "an operation took more than {ms} ms (log.dir.failure.timeout.ms)"
        ));
    }
    let is_hung = directory.state().fault() == Some(DiskFault::Hung);
    directory.set_stalled(is_hung || delay.stalled >= STALL_THRESHOLD);
    if is_hung {
        shard.partitions().wake_waiters();
    }
}

fn limit_admission(shard: &Rc<Shard>, directory: &Directory) {
    let has_unwritten = |it: &Rc<Partition>| it.log().has_volatile() && !it.log().is_latched();
    if directory.admission() == Admission::Closed
        && partitions_in(shard, directory).iter().any(has_unwritten)
    {
        return;
    }
    let is_behind = |it: &Directory| it.is_stalled() || it.state().fault() == Some(DiskFault::Slow);
    // If no directory could use the memory, backpressure is better than errors.
    let has_better = || {
        shard
            .directories()
            .online()
            .any(|it| it.state().holds_logs() && !is_behind(it))
    };
    if !is_behind(directory) || !has_better() {
        return directory.set_admission(Admission::Open);
    }
    let lacks_memory = shard.budget().waiters() > 0 || shard.replicas().awaits_memory();
    if !(directory.is_stalled() && lacks_memory) {
        return directory.set_admission(Admission::Limited);
    }
    directory.set_admission(Admission::Closed);
    for partition in partitions_in(shard, directory) {
        partition.release_unwritten();
    }
}

/// Closes the partitions of a failed directory, without touching their files.
fn close(shard: &Rc<Shard>, directory: &Rc<Directory>) {
    if directory.state().holds_metadata() {
        exit("the data directory with the metadata has failed");
    }
    directory.queue().fail();
    let logs = partitions_in(shard, directory)
        .into_iter()
        .map(|it| it.id());
    for partition in shard
        .partitions()
        .remove(logs, ErrorCode::KafkaStorageError)
    {
        partition.release_unwritten();
        shard.partitions().finish_removal(partition.id());
    }
    shard.spawn(require_handover(Rc::clone(shard), Rc::clone(directory)));
}

/// Ends the broker if it keeps leading a partition of a failed directory that another broker could
/// lead. Its lease then expires, which moves the leadership.
async fn require_handover(shard: Rc<Shard>, directory: Rc<Directory>) {
    shard.joined().wait().await;
    // Counts ticks, so that a pause of the process does not use up the time.
    for _ in 0..=shard.config().log_dir_failure_timeout.0.as_millis() / TICK.as_millis() {
        shard.directories().ticked().notified().await;
    }
    let is_stuck = |log| {
        shard
            .directories()
            .of(log)
            .is_some_and(|it| it.index() == directory.index())
            && shard
                .metadata()
                .partition(log)
                .is_ok_and(|it| it.leader == Some(shard.broker()) && it.in_sync.len() > 1)
    };
    if shard
        .directories()
        .placed_partitions()
        .await
        .into_iter()
        .any(is_stuck)
        && shard.draining().raised().is_none()
    {
        exit(
            "the failure of a data directory could not be reported within log.dir.failure.timeout.ms",
        );
    }
}

fn partitions_in(shard: &Shard, directory: &Directory) -> Vec<Rc<Partition>> {
    let mut partitions = shard.open_partitions();
    partitions.retain(|it| it.directory().index() == directory.index());
    partitions
}

/// Exits at once, because an orderly shutdown needs the metadata directory and the controller.
fn exit(reason: &str) -> ! {
    millrace_log::error!("{reason}; the broker exits");
    std::process::exit(1)
}
