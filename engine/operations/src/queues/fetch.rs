//! Collects records for one fetch. Acquiring changes state, so the shards are visited one after
//! another, and each gets what is left of the budget.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures_lite::future::or;
use millrace_model::{ErrorCode, LogId};
use millrace_net::TimeSlice;
use millrace_queues::{AcquireMode, AcquiredRange};
use millrace_replication::Rejection;
use millrace_shard::budget::Permit;
use millrace_shard::shard::Shard;

use super::read::{NO_STATE, Visit};
use super::session::{Consumer, ShareSession, by_owner};

/// Maximum bytes of records in a response, unless its first batch is larger.
const MAX_RESPONSE: usize = 8 << 20;

/// The memory that a fetch waits for before it reads: the default of `max.message.bytes`.
const MIN_RESERVED: usize = 1 << 20;

/// A fetch may reserve the shard's free response memory divided by this.
const MAX_CONCURRENT_RESPONSES: usize = 4;

/// Maximum partitions in one round. A fetch ends with the first round that yields records.
const ROUND_PARTITIONS: usize = 128;

/// The limits of a fetch, over all its partitions.
#[derive(Clone, Copy, Debug)]
pub struct FetchLimits {
    pub max_records: u32,
    /// The first batch is returned even if it is larger.
    pub max_bytes: usize,
    /// An acquired range of this many records ends with its batch. 0 means no limit.
    pub batch_size: u32,
    pub mode: AcquireMode,
}

impl FetchLimits {
    pub(super) fn is_exhausted(&self) -> bool {
        self.max_records == 0 || self.max_bytes == 0
    }
}

/// The records or the error of one partition.
#[derive(Debug)]
pub struct PartitionRecords {
    pub log: LogId,
    pub error: Option<ErrorCode>,
    /// Chunks that together form record batches. They must be dropped on the fetching shard.
    pub batches: Vec<Bytes>,
    /// The consumer's records within the batches, sorted and disjoint.
    pub acquired: Vec<AcquiredRange>,
}

impl PartitionRecords {
    /// Reports an error. Clients treat all but a few codes as fatal.
    pub(super) fn failed(log: LogId, code: ErrorCode) -> Self {
        let error = Some(match code {
            ErrorCode::NotLeaderOrFollower
            | ErrorCode::KafkaStorageError
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
            | ErrorCode::UnknownServerError
            | ErrorCode::TopicAuthorizationFailed
            | ErrorCode::CorruptMessage => code,
            ErrorCode::LeaderNotAvailable => ErrorCode::NotLeaderOrFollower,
            _ => ErrorCode::OffsetNotAvailable,
        });
        Self {
            log,
            error,
            batches: Vec::new(),
            acquired: Vec::new(),
        }
    }
}

/// The result of a fetch. Dropping it gives the records back without counting the delivery.
pub struct Delivery {
    shard: Rc<Shard>,
    consumer: Arc<Consumer>,
    fetch: u64,
    partitions: Vec<PartitionRecords>,
    /// The partitions of the visit in progress.
    visiting: Vec<LogId>,
    previous_errors: BTreeMap<LogId, ErrorCode>,
    /// Only a new error ends the wait, or a client that keeps a failed partition would spin.
    has_new_error: bool,
    /// The memory of the records, once there are any.
    memory: Option<Permit>,
}

/// Acquires records from the partitions that `authorize` allows, waiting until `stop` for the first.
pub(crate) async fn collect(
    shard: &Rc<Shard>,
    session: &ShareSession,
    limits: FetchLimits,
    authorize: &dyn Fn(LogId) -> Result<(), Rejection>,
    mut stop: Pin<&mut dyn Future<Output = ()>>,
) -> Delivery {
    let consumer = &session.0;
    let (fetch, previous_errors) = consumer.begin_fetch();
    let mut delivery = Delivery {
        shard: Rc::clone(shard),
        consumer: Arc::clone(consumer),
        fetch,
        partitions: Vec::new(),
        visiting: Vec::new(),
        previous_errors,
        has_new_error: false,
        memory: None,
    };
    let (budget, mut time_slice) = (shard.responses(), TimeSlice::default());
    // After an error, the other ready partitions still get their turn.
    while !limits.is_exhausted() && delivery.memory.is_none() {
        time_slice.proceed().await;
        let reserved = async {
            consumer.until_ready().await.then_some(())?;
            budget.acquire(MIN_RESERVED.min(budget.limit())).await.ok()
        };
        let stopped = async {
            if !delivery.has_new_error {
                or(stop.as_mut(), shard.draining().wait()).await;
            }
            None
        };
        let Some(mut memory) = time_slice.wait_for(or(reserved, stopped)).await else {
            break;
        };
        let share = budget.limit().saturating_sub(budget.used()) / MAX_CONCURRENT_RESPONSES;
        let max_bytes = limits
            .max_bytes
            .min(share.clamp(MIN_RESERVED, MAX_RESPONSE));
        memory.resize(max_bytes);
        let len = delivery
            .run_round(
                FetchLimits {
                    max_bytes,
                    ..limits
                },
                authorize,
            )
            .await;
        memory.resize(len);
        delivery.memory = (len > 0).then_some(memory);
        consumer.wake_next(shard);
    }
    consumer.end_fetch(fetch);
    consumer.wake_next(shard);
    delivery
}

impl Delivery {
    /// Returns the partitions with records or an error. From now on the delivery counts.
    pub fn into_sent(mut self) -> Vec<PartitionRecords> {
        std::mem::take(&mut self.partitions)
    }

    /// Returns the duration of the locks.
    pub fn lock_ms(&self) -> u32 {
        super::lock_ms(&self.shard, &self.consumer.group)
    }

    /// Returns whether there are neither records nor errors.
    pub fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    /// Returns the partitions with records or an error.
    pub fn partitions(&self) -> &[PartitionRecords] {
        &self.partitions
    }

    /// Returns the partitions in which the group has no state.
    pub(crate) fn without_state(&self) -> impl Iterator<Item = LogId> {
        self.partitions
            .iter()
            .filter(|it| it.error == Some(NO_STATE))
            .map(|it| it.log)
    }

    /// Visits ready partitions, and returns the bytes acquired.
    async fn run_round(
        &mut self,
        limits: FetchLimits,
        authorize: &dyn Fn(LogId) -> Result<(), Rejection>,
    ) -> usize {
        let shard = Rc::clone(&self.shard);
        let mut logs = self.consumer.next_round(ROUND_PARTITIONS);
        logs.retain(|log| {
            let allowed = authorize(*log);
            allowed
                .map_err(|it| self.add(PartitionRecords::failed(*log, it.code)))
                .is_ok()
        });
        let mut visit = Visit {
            consumer: Arc::clone(&self.consumer),
            fetch: self.fetch,
            origin: shard.id(),
            limits,
            len: 0,
        };
        for (owner, logs) in by_owner(logs, |log| shard.owner(*log)) {
            if visit.limits.is_exhausted() {
                break;
            }
            self.visiting.clone_from(&logs);
            let sent = visit.clone();
            let (rest, fetched) = shard
                .call(owner, move |owner| Box::pin(sent.run(owner, logs)))
                .await;
            self.visiting.clear();
            visit = rest;
            fetched.into_iter().for_each(|it| self.add(it));
        }
        visit.len
    }

    fn add(&mut self, fetched: PartitionRecords) {
        if let Some(code) = fetched.error {
            self.consumer.fail(fetched.log, code);
            self.has_new_error |= self.previous_errors.get(&fetched.log) != Some(&code);
        }
        self.partitions.push(fetched);
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        let fetch = self.fetch;
        self.consumer.end_fetch(fetch);
        self.consumer.wake_next(&self.shard);
        let unsent = self.partitions.iter().filter(|it| it.error.is_none());
        let logs = unsent.map(|it| it.log).chain(self.visiting.drain(..));
        self.consumer
            .dispatch(&self.shard, logs, move |shard, queue, consumer| {
                queue.update(shard, &consumer.group, |it, _| {
                    it.undo_acquisitions(&consumer.holder, fetch)
                });
            });
    }
}
