//! The part of a Fetch that runs on the shard that owns the partitions: reads them and watches them
//! for the next change.

use std::rc::{self, Rc};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use millrace_model::{ErrorCode, LogId, Offset, ShardId};
use millrace_operations::operations::fetch::{
    ConsumerLocation, Fetch, backlog, fetch, needs_no_device, record_delivery,
};
use millrace_operations::operations::readers::{Isolation, ReadSource};
use millrace_runtime::collections::IdMap;
use millrace_shard::join;
use millrace_shard::partition::{Partition, Watcher};
use millrace_shard::shard::Shard;
use millrace_shard::shard::port::Address;

use super::change_list::{ChangeList, Inspected};
use super::result::{PartitionResult, Progress};
use crate::cluster::epoch;

/// The most reads that one Fetch has in progress on a shard.
const CONCURRENT_READS: usize = 32;

/// The read request for one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartitionRead {
    /// The partition's slot in the subscription.
    pub(super) at: usize,
    pub(super) log: LogId,
    pub(super) offset: i64,
    pub(super) max_bytes: usize,
    /// The client's current leader epoch, or -1.
    pub(super) leader_epoch: i32,
    /// The epoch of the client's last fetched record, or -1.
    pub(super) last_fetched_epoch: i32,
    /// The end of the records that the request already has.
    pub(super) resume_at: Option<Offset>,
    /// Whether the first batch is returned even if it exceeds `max_bytes`.
    pub(super) at_least_one: bool,
}

/// The limits and options of a read.
#[derive(Clone, Debug)]
pub(super) struct ReadOptions {
    pub(super) mode: ReadMode,
    /// Whether the request has been waiting for these records.
    pub(super) has_waited: bool,
    pub(super) view: ConsumerView,
}

/// How a shard reads the partitions that it is asked for.
#[derive(Clone, Copy, Debug)]
pub(super) enum ReadMode {
    /// Reads recent records, in order and within one limit, and reports the backlog of the rest.
    Survey(Limit),
    /// Reads all partitions concurrently, each within its own limit, also from the device.
    Granted,
}

/// A limit on records. The default allows none.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Limit {
    pub(super) max_bytes: usize,
    /// Whether the first batch is returned even if it exceeds the limits.
    pub(super) at_least_one: bool,
}

/// The properties of a consumer that affect what it reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ConsumerView {
    /// Identifies the client.
    pub(super) reader: u64,
    pub(super) reads: ReadSource,
    pub(super) isolation: Isolation,
    /// The leader redirects the client to a replica at this location.
    pub(super) location: Option<ConsumerLocation>,
}

/// The part of a subscription that the shards share.
pub(super) struct Interest {
    /// The shard that serves the consumer.
    consumer_shard: ShardId,
    /// The next read of each partition that the consumer may read. Lock it before `changes`.
    reads: Mutex<IdMap<LogId, PartitionRead>>,
    pub(super) changes: ChangeList<LogId, Waiter>,
}

/// A Fetch that waits for the first change.
pub(super) struct Waiter {
    pub(super) reply: Address<OwnerResponse>,
    /// Its options, if another shard may read on its behalf.
    pub(super) options: Option<ReadOptions>,
}

/// What the owner of partitions sends to a Fetch, once for each read request or wait.
pub(super) enum OwnerResponse {
    /// The change list is no longer empty.
    Changed,
    Delivery(Delivery),
    /// The results of [`read_on`].
    Read(Vec<PartitionResult>),
}

/// The changed partitions of one shard, which it has read for a waiting Fetch.
pub(super) struct Delivery {
    pub(super) from: ShardId,
    pub(super) inspected: Inspected,
    pub(super) results: Vec<PartitionResult>,
}

impl Interest {
    pub(super) fn new(consumer_shard: ShardId) -> Arc<Self> {
        Arc::new(Self {
            consumer_shard,
            reads: Mutex::default(),
            changes: ChangeList::new(),
        })
    }

    pub(super) fn reads(&self) -> MutexGuard<'_, IdMap<LogId, PartitionRead>> {
        self.reads.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reports the changes of one shard's partitions to a subscription.
struct Reporter {
    shard: rc::Weak<Shard>,
    interest: Weak<Interest>,
}

impl Watcher for Reporter {
    fn id(&self) -> Option<usize> {
        (self.interest.strong_count() > 0).then(|| self.interest.as_ptr().addr())
    }

    fn changed(&self, log: LogId) {
        if let Some(interest) = self.interest.upgrade()
            && let Some(Waiter { reply, options }) = interest.changes.add(log)
            && let Some(shard) = self.shard.upgrade()
        {
            let Some(options) = options.filter(|_| shard.id() != interest.consumer_shard) else {
                return reply.send(shard.exchange(), OwnerResponse::Changed);
            };
            // Reading here saves the waiting Fetch a round trip to this shard.
            shard.exchange().post(shard.id(), move |shard| {
                let owner = Rc::clone(shard);
                shard.run_or_spawn(async move {
                    let delivery = deliver(&owner, &interest, &options).await;
                    // If the Fetch has ended, the changes are still listed for the next one.
                    reply.send(owner.exchange(), OwnerResponse::Delivery(delivery));
                });
            });
        }
    }
}

/// Asks another shard to read these partitions, all of which it owns.
pub(super) fn read_on(
    shard: &Shard,
    interest: Arc<Interest>,
    requested: Vec<PartitionRead>,
    options: ReadOptions,
    reply: Address<OwnerResponse>,
) {
    shard
        .exchange()
        .post(shard.owner(requested[0].log), move |shard| {
            let owner = Rc::clone(shard);
            shard.run_or_spawn(async move {
                let results = read_all(&owner, &interest, &requested, &options).await;
                reply.send(owner.exchange(), OwnerResponse::Read(results));
            });
        });
}

async fn deliver(shard: &Rc<Shard>, interest: &Arc<Interest>, options: &ReadOptions) -> Delivery {
    let mut requested: Vec<PartitionRead> = Vec::new();
    let inspected = {
        let reads = interest.reads();
        let add_if_local = |log| requested.extend(reads.get(&log).filter(|_| shard.owns(log)));
        interest.changes.inspect(add_if_local)
    };
    requested.sort_unstable_by_key(|it| it.at);
    requested.dedup_by_key(|it| it.at);
    let results = read_all(shard, interest, &requested, options).await;
    Delivery {
        from: shard.id(),
        inspected,
        results,
    }
}

/// Reads partitions of this shard. If the consumer is on another shard, the records are lent to it.
pub(super) async fn read_all(
    shard: &Rc<Shard>,
    interest: &Arc<Interest>,
    requested: &[PartitionRead],
    options: &ReadOptions,
) -> Vec<PartitionResult> {
    let reporter: Rc<dyn Watcher> = Rc::new(Reporter {
        shard: Rc::downgrade(shard),
        interest: Arc::downgrade(interest),
    });
    let reader = ShardReader {
        shard,
        reporter,
        options,
        consumer_shard: interest.consumer_shard,
    };
    let ReadMode::Survey(mut remaining) = options.mode else {
        let reads = requested.iter().map(|it| {
            reader.read(
                it,
                Limit {
                    max_bytes: it.max_bytes,
                    at_least_one: it.at_least_one,
                },
            )
        });
        return Box::pin(join::all(reads, CONCURRENT_READS)).await;
    };
    let mut results = Vec::with_capacity(requested.len());
    for requested in requested {
        let result = reader.read(requested, remaining).await;
        remaining.max_bytes = remaining.max_bytes.saturating_sub(result.records.len());
        remaining.at_least_one &= result.records.is_empty();
        if result.backlog.len > 0 && result.progress == Progress::Waiting {
            // Later partitions must not take the space that this one needs.
            remaining = Limit::default();
        }
        results.push(result);
    }
    results
}

/// Reads and watches partitions of one shard for a Fetch.
struct ShardReader<'a> {
    shard: &'a Rc<Shard>,
    reporter: Rc<dyn Watcher>,
    options: &'a ReadOptions,
    /// The shard that serves the consumer.
    consumer_shard: ShardId,
}

impl ShardReader<'_> {
    async fn read(&self, requested: &PartitionRead, limit: Limit) -> PartitionResult {
        let result = match self
            .options
            .view
            .reads
            .replica(self.shard, requested.log)
            .await
        {
            Ok(partition) => {
                partition.watch(&self.reporter);
                self.read_open(&partition, requested, limit).await
            }
            Err(rejection) => Err(rejection.code),
        };
        result.unwrap_or_else(|code| PartitionResult::rejected(requested.at, code))
    }

    async fn read_open(
        &self,
        partition: &Rc<Partition>,
        requested: &PartitionRead,
        mut limit: Limit,
    ) -> Result<PartitionResult, ErrorCode> {
        let (shard, view) = (self.shard, &self.options.view);
        // Leadership may have moved while the partition was being opened.
        view.reads
            .check(shard, requested.log)
            .map_err(|it| it.code)?;
        let offset = u64::try_from(requested.offset).ok().map(Offset);
        let from = requested.resume_at.or(offset);
        let is_granted = matches!(self.options.mode, ReadMode::Granted);
        if !is_granted && !from.is_some_and(|it| needs_no_device(partition, it)) {
            limit = Limit::default();
        }
        let request = Fetch {
            offset,
            resume_at: requested.resume_at,
            isolation: view.isolation,
            max_bytes: limit.max_bytes.min(requested.max_bytes),
            at_least_one: limit.at_least_one,
            leader_epoch: epoch(requested.leader_epoch),
            last_fetched_epoch: epoch(requested.last_fetched_epoch),
            location: view.location.as_ref(),
            reader: view.reader,
        };
        let fetched = fetch(shard, partition, request).await?;
        let (next, end) = (fetched.portion.end().or(from), fetched.end);
        let lender = (shard.id() != self.consumer_shard).then(|| shard.lender());
        let mut result = PartitionResult::from_fetched(requested.at, fetched, lender);
        let Some(next) = next.filter(|_| !result.is_loading && !result.is_urgent()) else {
            return Ok(result);
        };
        let (has_records, too_large) = (!result.records.is_empty(), result.backlog.min_read);
        result.next = Some(next);
        result.backlog = backlog(partition, next..end);
        result.backlog.min_read = result.backlog.min_read.max(too_large);
        result.progress = match has_records {
            true if limit.max_bytes >= requested.max_bytes => Progress::Served,
            false if is_granted && too_large == 0 => Progress::Blocked,
            _ => Progress::Waiting,
        };
        result.is_stable = next <= end && self.reports_all_changes(partition, offset);
        if self.options.has_waited
            && has_records
            && offset.is_some_and(|it| !partition.reads_remotely(it))
        {
            record_delivery(shard, partition, partition.readable_since());
        }
        Ok(result)
    }

    /// Returns whether the partition needs no further survey until it notifies its watchers.
    fn reports_all_changes(&self, partition: &Partition, offset: Option<Offset>) -> bool {
        // A redirection depends on the followers' progress, which is not reported to watchers.
        let location = self.options.view.location.as_ref();
        let may_redirect = location.is_some_and(|it| it.may_be_redirected(self.shard, partition));
        // Remote records keep their memory until the partition is read at a later offset.
        let is_remote = offset.is_some_and(|it| partition.is_remote(it));
        !may_redirect && !is_remote && !partition.is_damaged()
    }
}

pub(crate) fn signed(offset: Offset) -> i64 {
    i64::try_from(offset.0).unwrap_or(i64::MAX)
}
