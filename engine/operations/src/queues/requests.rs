//! Acknowledgements, state changes and statistics, for partitions on any shard of this broker.

use std::cmp::Reverse;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::FutureExt as _;
use futures_lite::future::or;
use millrace_groups::share::StartOffset;
use millrace_macros::boxed;
use millrace_model::{ErrorCode, LogId};
use millrace_queues::{Acknowledgement, StateEpoch};
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_shard::join;
use millrace_shard::metrics::ShareLag;
use millrace_shard::partition::high_watermark_unknown;
use millrace_shard::shard::Shard;
use serde::{Deserialize, Serialize};

use super::queue::Group;
use super::session::{Consumer, by_owner};
use super::start_offset::resolve;
use super::{Queue, Queues, ShareSession, lag, not_leader, with_timeout};

/// How long a request waits for its partitions to load and commit.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How long a state change waits for the metadata that gives its topic share logs.
const METADATA_WAIT: Duration = Duration::from_secs(1);

/// A coordinator's change to a share-partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateChange {
    /// Replaces any state with one that starts at this position.
    Initialize(StartOffset),
    /// Starts at the first record if the group has no state, and otherwise changes nothing.
    Restore,
    Delete,
}

/// The state of a share-partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statistics {
    pub state_epoch: u64,
    pub leader_epoch: u32,
    /// The first unfinished offset.
    pub start: u64,
    /// The offset up to which the group can read.
    pub end: u64,
    /// The sum of `waiting`, `in_flight` and `pending_dead_letters`.
    pub lag: u64,
    pub waiting: u64,
    pub in_flight: u64,
    /// The part of `waiting` that was delivered before.
    pub retried: u64,
    pub pending_dead_letters: u64,
    /// Records that were rejected or reached the delivery limit, since initialization.
    pub dead: u64,
    /// Records that were deleted from the log while waiting, since initialization.
    pub expired: u64,
}

/// Applies acknowledgements and waits until they are committed. The first poll applies or sends
/// all of them.
pub(crate) async fn apply_acknowledgements(
    shard: &Rc<Shard>,
    session: &ShareSession,
    partitions: Vec<(LogId, Vec<Acknowledgement>)>,
) -> Vec<Result<(), Rejection>> {
    let consumer = Arc::clone(&session.0);
    on_owners(shard, partitions, move |shard, log, acknowledgements| {
        let applied = acknowledge(shard, &consumer, log, &acknowledgements);
        // A repeated acknowledgement also waits, because the first one may not be committed yet.
        let applied = applied.map(|queue| (queue.log.barrier(), queue));
        async move {
            let (write, queue) = applied?;
            queue.log.committed(write).await
        }
    })
    .await
}

fn acknowledge(
    shard: &Rc<Shard>,
    consumer: &Consumer,
    log: LogId,
    acknowledgements: &[Acknowledgement],
) -> Result<Rc<Queue>, Rejection> {
    let unknown = || {
        let message = "the share-partition is not loaded on this broker";
        Rejection::new(ErrorCode::UnknownTopicOrPartition, message)
    };
    let slot = shard.service::<Queues>().slot(shard, log)?;
    let queue = slot.and_then(|it| it.queue()).ok_or_else(unknown)??;
    queue.log.check_writable()?;
    let applied = queue.update(shard, &consumer.group, |state, context| {
        state.acknowledge(&consumer.holder.member, acknowledgements, context)
    });
    applied
        .ok_or_else(unknown)?
        .map_err(|error| Rejection::new(error.code(), error.to_string()))?;
    consumer.record_acknowledgement();
    Ok(queue)
}

/// Initializes, resets or deletes share-partitions, and waits until that is committed. A change
/// with the current state epoch succeeds without effect.
///
/// # Errors
/// Per partition: `FENCED_STATE_EPOCH` if the state has a higher epoch. Other errors are retriable
/// unless the topic was deleted.
#[boxed]
pub async fn change_state(
    shard: &Rc<Shard>,
    group: &str,
    changes: Vec<(LogId, StateEpoch, StateChange)>,
) -> Vec<Result<(), Rejection>> {
    let group = Arc::<str>::from(group);
    let changes = changes
        .into_iter()
        .map(|(log, epoch, change)| (log, (epoch, change)));
    on_owners(
        shard,
        changes.collect(),
        move |shard, log, (epoch, change)| {
            change_one(Rc::clone(shard), Arc::clone(&group), log, epoch, change)
        },
    )
    .await
}

async fn change_one(
    shard: Rc<Shard>,
    group: Arc<str>,
    log: LogId,
    epoch: StateEpoch,
    change: StateChange,
) -> Result<(), Rejection> {
    let queues = shard.service::<Queues>();
    // The coordinator often has that metadata first, and would retry only after its slowest leader.
    let added = async {
        while matches!(queues.slot(&shard, log), Ok(None)) {
            queues.slot_added.notified().await;
        }
    };
    or(added, sleep(METADATA_WAIT)).await;
    let slot = queues.slot(&shard, log)?;
    let queue = slot.ok_or_else(not_leader)?.wait_until_loaded().await?;
    let start = match change {
        StateChange::Initialize(position) => Some(
            resolve(&shard, queue.partition(), &group, position)
                .boxed_local()
                .await?,
        ),
        StateChange::Restore if queue.group(&group).is_some() => return Ok(()),
        StateChange::Restore => Some(queue.partition().log_start()),
        StateChange::Delete => None,
    };
    queue.check_leader()?;
    let log_end = queue.partition().log_end();
    let changed = queue
        .log
        .change(|state| state.reset(&group, epoch, start, log_end));
    queue.state_changed(&group);
    if change == StateChange::Restore && changed.is_ok() {
        millrace_log::warn!(
            partition = queue.partition().name(),
            ?group,
            "share state was lost; the group restarts at the first record"
        );
    }
    // The higher epoch that fences this change must be committed too.
    queue.log.committed(queue.log.barrier()).await?;
    changed.map_err(|error| Rejection::new(ErrorCode::FencedStateEpoch, error.to_string()))
}

/// Returns a group's committed statistics for each partition, or `None` where it has no state.
#[boxed]
pub async fn statistics(
    shard: &Rc<Shard>,
    group: &str,
    logs: Vec<LogId>,
) -> Vec<Result<Option<Statistics>, Rejection>> {
    let group = Arc::<str>::from(group);
    let logs = logs.into_iter().map(|log| (log, Arc::clone(&group)));
    on_owners(shard, logs.collect(), |shard, log, group| {
        let shard = Rc::clone(shard);
        async move {
            let Some(slot) = shard.service::<Queues>().slot(&shard, log)? else {
                return Ok(None);
            };
            let queue = slot.wait_until_loaded().await?;
            if let Some(group) = queue.group(&group) {
                lag::scan_briefly(&shard, &queue, &group).await;
                queue.check_leader()?;
            }
            queue
                .partition()
                .visible_end()
                .ok_or_else(high_watermark_unknown)?;
            let description = queue
                .group(&group)
                .and_then(|it| describe(&shard, &queue, &it));
            // An operator may delete the records below the reported start offset.
            queue.log.committed(queue.log.barrier()).await?;
            Ok(description)
        }
    })
    .await
}

/// Returns the statistics of a shard's loaded share-partitions, including uncommitted changes.
pub(super) async fn statistics_of_shard(shard: &Shard) -> Vec<Statistics> {
    let (mut statistics, mut pace) = (Vec::new(), shard.pace());
    for queue in shard.service::<Queues>().all_loaded() {
        for group in queue.groups() {
            statistics.extend(describe(shard, &queue, &group));
            lag::start_scan(shard, &queue, &group);
            pace.step().await;
        }
    }
    statistics
}

/// Returns the lag of up to `limit` of a shard's loaded share-partitions.
pub(crate) async fn largest_lags(shard: &Shard, limit: usize) -> Vec<ShareLag> {
    let (mut lags, mut pace) = (Vec::new(), shard.pace());
    for queue in shard.service::<Queues>().all_loaded() {
        let log = queue.partition().id();
        for group in queue.groups() {
            lags.extend(describe(shard, &queue, &group).map(|it| ShareLag {
                group: group.name.to_string(),
                topic: shard.metadata().name(log.topic).to_string(),
                partition: log.partition.0,
                records: it.lag,
            }));
            pace.step().await;
        }
    }
    if lags.len() > limit {
        lags.select_nth_unstable_by_key(limit, |it| Reverse(it.records));
        lags.truncate(limit);
    }
    lags
}

fn describe(shard: &Shard, queue: &Queue, group: &Group) -> Option<Statistics> {
    // With write.caching, the readable end can be behind the acknowledged records.
    let committed = queue.partition().high_watermark();
    let read_committed = group.settings(shard).read_committed;
    let end = match read_committed {
        true => queue.partition().log().last_stable_offset(committed),
        false => committed,
    };
    let summary = queue.apply(shard, group, |state, _| {
        let mut summary = state.summary(end);
        let holes = group.backlog.holes(read_committed);
        summary.waiting -= holes.within(&(state.first_unread()..end));
        summary
    })?;
    queue.finish_update(shard, group);
    Some(Statistics {
        state_epoch: group.epoch.0,
        leader_epoch: queue.partition().leader_epoch().0,
        start: summary.start.0,
        end: end.0,
        lag: summary.lag(),
        waiting: summary.waiting,
        in_flight: summary.in_flight,
        retried: summary.retried,
        pending_dead_letters: summary.archiving,
        dead: summary.dead,
        expired: summary.expired,
    })
}

/// Calls `begin` for each partition as soon as the message reaches its shard, and awaits the
/// futures concurrently, so that their writes overlap. Returns the results in order.
async fn on_owners<Q, A, F>(
    shard: &Rc<Shard>,
    requests: Vec<(LogId, Q)>,
    begin: impl Fn(&Rc<Shard>, LogId, Q) -> F + Clone + Send + 'static,
) -> Vec<Result<A, Rejection>>
where
    Q: Send + 'static,
    A: Send + 'static,
    F: Future<Output = Result<A, Rejection>> + 'static,
{
    let groups = by_owner(requests.into_iter().enumerate(), |(_, (log, _))| {
        shard.owner(*log)
    });
    let calls = groups.into_iter().map(async |(owner, group)| {
        let (positions, requests): (Vec<usize>, Vec<_>) = group.into_iter().unzip();
        let begin = begin.clone();
        let work = move |owner: Rc<Shard>| {
            let pending = requests
                .into_iter()
                .map(|(log, it)| with_timeout(TIMEOUT, begin(&owner, log, it)));
            join::all(pending.collect::<Vec<_>>(), usize::MAX)
        };
        positions.into_iter().zip(shard.call(owner, work).await)
    });
    let mut results: Vec<_> = join::all(calls, usize::MAX)
        .await
        .into_iter()
        .flatten()
        .collect();
    results.sort_unstable_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}
