//! The cluster's state in its object store: snapshots, deleted topics and restores.
//!
//! | file | contents |
//! | --- | --- |
//! | `metadata`, `offsets` | the two kinds of snapshot |
//! | `deletion` | tombstones and the purge of deleted topics |
//! | `descriptors`, `heads` | the topics and partitions that a store has |
//! | `requests` | authorization, and the one restore that a broker runs at a time |
//! | `topic` | restores a topic or creates a read-only one |
//! | `plan`, `cluster` | restore a cluster |
//!
//! The tasks run on shard 0 of brokers that have a store. The active broker with the lowest ID
//! writes the metadata and purges topics. All writes are conditional, so two brokers may both
//! assume that role for a while.

mod cluster;
mod deletion;
mod descriptors;
mod heads;
mod metadata;
mod offsets;
mod plan;
mod requests;
mod topic;

use std::cell::RefCell;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{ErrorCode, ShardId};
use millrace_replication::Rejection;
use millrace_replication::cluster::Changed;
use millrace_runtime::{elapsed, now, sleep};
use millrace_services::ShardServices;
use millrace_shard::join;
use millrace_shard::notice::Notify;
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::Service;
use millrace_tier::document::DocumentError;

pub use requests::{authorize, handle_request, respond_json};

/// Maximum concurrent requests of one task.
const CONCURRENCY: usize = 64;

/// The longest pause of a background task after a failure.
const MAX_RETRY_BACKOFF: Duration = Duration::from_secs(10);

/// A step of a restore is repeated for this long after its first failure, with this pause.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(30);
const RESTORE_BACKOFF: Duration = Duration::from_millis(250);

/// The state of the tasks.
#[derive(Default)]
pub struct Backups {
    /// Notified when deleted topics, brokers or settings have changed.
    changed: Notify,
    /// The current failure of each [`Task`].
    failures: RefCell<[Option<String>; 2]>,
    job: RefCell<Option<Rc<requests::Job>>>,
}

#[derive(Clone, Copy)]
enum Task {
    Snapshots,
    Deletions,
}

impl Service for Backups {
    fn cluster_changed(&self, _: &Rc<Shard>, changes: &[Changed]) {
        let is_relevant = |it: &Changed| {
            matches!(
                it,
                Changed::Cluster | Changed::Broker(_) | Changed::TopicDeleted { .. }
            )
        };
        if changes.iter().any(is_relevant) {
            self.changed.notify();
        }
    }

    fn config_reloaded(&self, _: &Rc<Shard>) {
        self.changed.notify();
    }

    fn clock_advanced(&self) {
        self.changed.notify();
    }
}

/// Starts the background tasks, if this shard runs them.
pub fn start(shard: &Rc<Shard>) {
    if shard.id() == ShardId(0) && shard.tiering().bucket().is_some() {
        shard.spawn_background(write_snapshots(Rc::clone(shard)));
        shard.spawn_background(deletion::run(Rc::clone(shard)));
    }
}

async fn write_snapshots(shard: Rc<Shard>) {
    shard.joined().wait().await;
    let mut metadata = metadata::MetadataWriter::default();
    let mut offsets = offsets::OffsetsWriter::default();
    let mut is_verified = false;
    loop {
        let changed = shard.service::<Backups>().changed.notified();
        let round = async {
            if !is_verified || shard.tiering().store_rejection().is_some() {
                shard.tiering().verify_store().await?;
                is_verified = true;
            }
            let written = metadata.write_if_changed(&shard).await;
            written.and(offsets.write_changed(&shard).await)
        };
        let result = round.await;
        report(&shard, Task::Snapshots, &result);
        let interval = shard.tiering().settings().snapshot_interval;
        match result {
            Ok(()) => sleep(interval).await,
            Err(_) => or(changed, sleep(interval.min(MAX_RETRY_BACKOFF))).await,
        }
    }
}

/// Returns the generation in which snapshots are written. An unfinished restore suspends them,
/// because the cluster is incomplete.
async fn snapshot_generation(shard: &Shard) -> Result<u64, Rejection> {
    let store = shard.tiering().verify_store().await?;
    match store.restoring {
        None => Ok(store.generation),
        Some(_) => Err(invalid(
            "the restore of this cluster has not finished; if it was interrupted, repeat `millctl storage restore-cluster --yes`",
        )),
    }
}

/// Publishes a task's result for the health checks, and logs the start of a failure.
fn report(shard: &Shard, task: Task, result: &Result<(), Rejection>) {
    let action = match task {
        Task::Snapshots => "write snapshots to the store",
        Task::Deletions => "remove a deleted topic from the store",
    };
    let failure = result
        .as_ref()
        .err()
        .map(|it| format!("cannot {action}: {}", it.message));
    let mut failures = shard.service::<Backups>().failures.borrow_mut();
    if let (None, Some(failure)) = (&failures[task as usize], &failure) {
        millrace_log::warn!("{failure}");
    }
    failures[task as usize] = failure;
    shard
        .tiering()
        .set_backup_failure(failures.iter().flatten().next().cloned());
}

/// Returns whether this is the active broker with the lowest ID.
fn is_responsible(shard: &Shard) -> bool {
    let cluster = shard.metadata().cluster();
    let first = cluster
        .brokers()
        .map(|it| it.id)
        .find(|id| cluster.is_active(*id));
    first == Some(shard.broker()) && shard.check_joined().is_ok()
}

/// Runs futures in batches, and stops after the first batch with an error.
async fn try_all<T, E>(
    futures: impl IntoIterator<Item = impl Future<Output = Result<T, E>>>,
) -> Result<Vec<T>, E> {
    let (mut futures, mut values) = (futures.into_iter().peekable(), Vec::new());
    while futures.peek().is_some() {
        for result in join::all(futures.by_ref().take(CONCURRENCY), CONCURRENCY).await {
            values.push(result?);
        }
    }
    Ok(values)
}

/// Repeats a step while the store is unavailable, for up to `timeout` after the first failure.
async fn retry<T, E: Clone + Into<Rejection>, F: Future<Output = Result<T, E>>>(
    timeout: Duration,
    step: impl Fn() -> F,
) -> Result<T, E> {
    let mut failed_at = None;
    loop {
        match step().await {
            Err(error)
                if error.clone().into().code == ErrorCode::KafkaStorageError
                    && elapsed(*failed_at.get_or_insert_with(now)) < timeout => {}
            result => return result,
        }
        sleep(RESTORE_BACKOFF).await;
    }
}

/// Returns whether a document is unreadable because of damage, and not because of a later format.
fn is_damage(reason: &str) -> bool {
    reason.ends_with(&DocumentError::Damaged.to_string())
}

/// Returns a hash that detects changes within one process.
fn digest(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn invalid(message: impl Into<String>) -> Rejection {
    Rejection::new(ErrorCode::InvalidRequest, message)
}
