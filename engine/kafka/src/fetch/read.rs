//! The part of a Fetch that runs on the shard that owns the partitions: reads them and watches them
//! for the next change.

use std::rc::{self, Rc};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use millrace_kafka::RecordSet;
use millrace_model::{BrokerId, ErrorCode, LogId, Offset, ShardId};
use millrace_operations::operations::fetch::{
    ConsumerLocation, Fetch, Fetched, Portion, fetch, record_delivery, unread_len,
};
use millrace_operations::operations::readers::{Isolation, ReadSource};
use millrace_runtime::collections::HashMap;
use millrace_shard::pages::lent::Lender;
use millrace_shard::partition::{Partition, Watcher};
use millrace_shard::shard::Shard;
use millrace_shard::shard::port::Address;
use millrace_storage::AbortedTransaction;

use super::change_list::{ChangeList, Inspected};
use super::records;
use crate::cluster::{epoch, signed_epoch};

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
    /// Bytes that the request already has of this partition. A new read replaces them.
    pub(super) held: usize,
}

/// The read result for one partition.
#[derive(Debug)]
pub(super) struct PartitionResult {
    pub(super) at: usize,
    pub(super) code: ErrorCode,
    pub(super) high_watermark: i64,
    pub(super) last_stable_offset: i64,
    /// Aborted transactions that have records or markers in `records`. For `read_committed` only.
    pub(super) aborted: Vec<AbortedTransaction>,
    pub(super) log_start: i64,
    /// Set if the client's log has diverged: the last common epoch and its end offset.
    pub(super) diverging: Option<(i32, i64)>,
    /// The preferred read replica.
    pub(super) nearer: Option<BrokerId>,
    pub(super) records: RecordSet,
    /// Estimated readable bytes after `records` that did not fit. Zero if `min_bytes` is reached
    /// without them.
    pub(super) unread: usize,
    /// The offset at which a read finds nothing until the partition reports a change.
    pub(super) idle_at: Option<i64>,
    /// Whether the partition waits for the object store or a stalled disk.
    pub(super) is_loading: bool,
}

impl PartitionResult {
    fn of(at: usize, fetched: Fetched, lender: Option<&Lender>) -> Self {
        let mut found = Self {
            high_watermark: signed(fetched.high_watermark),
            last_stable_offset: signed(fetched.last_stable_offset),
            log_start: signed(fetched.log_start),
            ..Self::refused(at, ErrorCode::None)
        };
        match fetched.portion {
            Portion::Nothing => {}
            Portion::Loading => found.is_loading = true,
            Portion::OffsetsUnknown => {
                found = Self {
                    is_loading: true,
                    ..Self::refused(at, ErrorCode::None)
                }
            }
            Portion::Frames { runs, aborted } => {
                found.records = records::of(&runs, lender);
                found.aborted = aborted;
            }
            Portion::Diverging(epoch, end) => {
                found.diverging = Some((signed_epoch(epoch), signed(end)));
            }
            Portion::Nearer(broker) => found.nearer = Some(broker),
        }
        found
    }

    pub(super) fn refused(at: usize, code: ErrorCode) -> Self {
        Self {
            at,
            code,
            high_watermark: -1,
            last_stable_offset: -1,
            aborted: Vec::new(),
            log_start: -1,
            diverging: None,
            nearer: None,
            records: RecordSet::default(),
            unread: 0,
            idle_at: None,
            is_loading: false,
        }
    }

    /// Returns whether this result completes the Fetch regardless of `min_bytes`.
    pub(super) fn is_urgent(&self) -> bool {
        self.code != ErrorCode::None || self.diverging.is_some() || self.nearer.is_some()
    }
}

/// The limits and options of a read.
#[derive(Clone, Debug)]
pub(super) struct ReadOptions {
    /// Maximum bytes for all partitions together, in addition to those already held.
    pub(super) max_bytes: usize,
    /// Bytes that the request still lacks.
    pub(super) min_bytes: usize,
    /// Whether the first batch is returned even if it exceeds the limits.
    pub(super) at_least_one: bool,
    /// Whether the request has been waiting for these records.
    pub(super) has_waited: bool,
    pub(super) view: ConsumerView,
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
    home: ShardId,
    /// The next read of each partition that the consumer may read. Lock it before `changes`.
    reads: Mutex<HashMap<LogId, PartitionRead>>,
    pub(super) changes: ChangeList<LogId, Waiter>,
}

/// A Fetch that waits for the first change.
pub(super) struct Waiter {
    pub(super) reply: Address<Answer>,
    /// Its options, if another shard may read on its behalf.
    pub(super) terms: Option<ReadOptions>,
}

/// What the owner of partitions sends to a Fetch, once for each read request or wait.
pub(super) enum Answer {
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
    pub(super) fn new(home: ShardId) -> Arc<Self> {
        Arc::new(Self {
            home,
            reads: Mutex::default(),
            changes: ChangeList::new(),
        })
    }

    pub(super) fn reads(&self) -> MutexGuard<'_, HashMap<LogId, PartitionRead>> {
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
            && let Some(Waiter { reply, terms }) = interest.changes.add(log)
            && let Some(shard) = self.shard.upgrade()
        {
            let Some(terms) = terms.filter(|_| shard.id() != interest.home) else {
                return reply.send(shard.exchange(), Answer::Changed);
            };
            // Reading here saves the waiting Fetch a round trip to this shard.
            shard.exchange().post(shard.id(), move |shard| {
                let owner = Rc::clone(shard);
                shard.run_or_spawn(async move {
                    let delivery = deliver(&owner, &interest, &terms).await;
                    // If the Fetch has ended, the changes are still listed for the next one.
                    reply.send(owner.exchange(), Answer::Delivery(delivery));
                });
            });
        }
    }
}

/// Asks another shard to read these partitions, all of which it owns.
pub(super) fn read_on(
    shard: &Shard,
    interest: Arc<Interest>,
    wanted: Vec<PartitionRead>,
    terms: ReadOptions,
    reply: Address<Answer>,
) {
    shard
        .exchange()
        .post(shard.owner(wanted[0].log), move |shard| {
            let owner = Rc::clone(shard);
            shard.run_or_spawn(async move {
                let results = read_all(&owner, &interest, &wanted, &terms).await;
                reply.send(owner.exchange(), Answer::Read(results));
            });
        });
}

async fn deliver(shard: &Rc<Shard>, interest: &Arc<Interest>, terms: &ReadOptions) -> Delivery {
    let mut wanted: Vec<PartitionRead> = Vec::new();
    let inspected = {
        let reads = interest.reads();
        let own = |log| wanted.extend(reads.get(&log).filter(|_| shard.owns(log)));
        interest.changes.inspect(own)
    };
    wanted.sort_unstable_by_key(|it| it.at);
    wanted.dedup_by_key(|it| it.at);
    let results = read_all(shard, interest, &wanted, terms).await;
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
    wanted: &[PartitionRead],
    terms: &ReadOptions,
) -> Vec<PartitionResult> {
    let reporter: Rc<dyn Watcher> = Rc::new(Reporter {
        shard: Rc::downgrade(shard),
        interest: Arc::downgrade(interest),
    });
    let lender = (shard.id() != interest.home).then(|| shard.lender());
    let (mut found, mut left) = (Vec::with_capacity(wanted.len()), terms.clone());
    for wanted in wanted {
        left.max_bytes += wanted.held;
        left.min_bytes += wanted.held;
        let one = match terms.view.reads.replica(shard, wanted.log).await {
            Ok(partition) => {
                partition.watch(&reporter);
                read_one(shard, &partition, wanted, &left, lender).await
            }
            Err(refusal) => Err(refusal.code),
        };
        let one = one.unwrap_or_else(|code| PartitionResult::refused(wanted.at, code));
        left.max_bytes = left.max_bytes.saturating_sub(one.records.len());
        left.min_bytes = left.min_bytes.saturating_sub(one.records.len());
        left.at_least_one &= one.records.is_empty();
        found.push(one);
    }
    found
}

async fn read_one(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    wanted: &PartitionRead,
    terms: &ReadOptions,
    lender: Option<&Lender>,
) -> Result<PartitionResult, ErrorCode> {
    let view = &terms.view;
    // Leadership may have moved while the partition was being opened.
    view.reads.check(shard, wanted.log).map_err(|it| it.code)?;
    let (offset, location) = (
        u64::try_from(wanted.offset).ok().map(Offset),
        view.location.as_ref(),
    );
    let one = Fetch {
        offset,
        isolation: view.isolation,
        max_bytes: terms.max_bytes.min(wanted.max_bytes),
        min_bytes: terms.min_bytes,
        at_least_one: terms.at_least_one,
        leader_epoch: epoch(wanted.leader_epoch),
        last_fetched_epoch: epoch(wanted.last_fetched_epoch),
        location,
        reader: view.reader,
    };
    let fetched = fetch(shard, partition, one).await?;
    let (next, end) = (fetched.portion.end().or(offset), fetched.end);
    let mut one = PartitionResult::of(wanted.at, fetched, lender);
    if let Some(next) = next.filter(|_| !one.is_loading && one.records.len() < terms.min_bytes) {
        one.unread = unread_len(partition, next..end);
    }
    // A redirection depends on the followers' progress, which watchers are not told.
    let may_redirect = location.is_some_and(|it| it.may_be_redirected(shard, partition));
    // Remote records keep their memory until the partition is read at a later offset.
    let is_remote = offset.is_some_and(|it| partition.is_remote(it));
    if next == Some(end)
        && !is_remote
        && !one.is_loading
        && !one.is_urgent()
        && !partition.is_damaged()
        && !may_redirect
    {
        one.idle_at = Some(signed(end));
    }
    if terms.has_waited
        && !one.records.is_empty()
        && offset.is_some_and(|it| !partition.reads_remotely(it))
    {
        record_delivery(shard, partition, partition.readable_since());
    }
    Ok(one)
}

pub(crate) fn signed(offset: Offset) -> i64 {
    i64::try_from(offset.0).unwrap_or(i64::MAX)
}
