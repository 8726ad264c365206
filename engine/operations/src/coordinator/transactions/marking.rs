//! Writes transaction markers to partitions that this broker leads. All markers of a request are
//! appended before any is awaited, so those of one partition share a device write. A slow partition
//! delays only its own markers.
//!
//! **Invariant:** a marker that was reported as timed out is written only once, however often it is
//! requested, and only in the leader epoch in which it arrived. So no copy of it is pending after
//! the transaction has ended.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_lite::future::or;
use millrace_macros::boxed;
use millrace_model::{
    ErrorCode, GROUP_OFFSETS_TOPIC, LeaderEpoch, LogId, PartitionId, ShardId, TransactionFlow,
    TransactionMarker, TransactionResult,
};
use millrace_replication::partition::Acks;
use millrace_runtime::collections::HashMap;
use millrace_runtime::{Class, sleep, spawn};
use millrace_shard::join::JoinAll;
use millrace_shard::lane::{LaneSlot, Outcome, Settle};
use millrace_shard::notice::Signal;
use millrace_shard::partition::{BatchInput, Partition, ProducedBatch};
use millrace_shard::planted::{Planted, is_planted};
use millrace_shard::shard::{Shard, partition_count};
use millrace_shard::trace::Reception;
use millrace_wire::MarkerToWrite;

use super::TransactionMachine;
use crate::coordinator::{ShardCoordinators, groups};

/// How long to wait for markers before reporting the finished ones to the coordinator. It retries
/// the rest, which then no longer delay other transactions.
const MARKERS_TIMEOUT: Duration = Duration::from_millis(100);

/// The origin of a request to write markers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkerOrigin {
    /// A coordinator, which retries slow markers.
    Coordinator,
    /// An administrator, whose request is sent only once.
    Administrator,
}

/// A marker for one partition.
#[derive(Clone, Copy, Debug)]
struct PendingMarker {
    log: LogId,
    marker: TransactionMarker,
    flow: TransactionFlow,
}

impl PendingMarker {
    /// Returns the marker's key. No other transaction has the same key until this one has ended.
    fn key(&self) -> Key {
        let PendingMarker { log, marker, .. } = self;
        let is_committed = marker.result == TransactionResult::Commit;
        let producer = (marker.producer.0, marker.epoch.0);
        (*log, producer, marker.coordinator_epoch.0, is_committed)
    }
}

type Key = (LogId, (i64, i16), i32, bool);

/// The index of a marker in the request, and of a partition within the marker.
type MarkerPosition = (usize, usize);

fn is_read_only(shard: &Shard, log: LogId) -> bool {
    let cluster = shard.metadata().cluster();
    cluster.topic(log.topic).is_some_and(|it| it.is_read_only())
}

/// Writes markers and returns an error code for each partition of each. On return, the successful
/// ones are durable and committed.
#[boxed]
pub async fn write_markers(
    shard: &Rc<Shard>,
    origin: MarkerOrigin,
    markers: Vec<MarkerToWrite>,
) -> Vec<Vec<ErrorCode>> {
    let mut codes: Vec<Vec<ErrorCode>> = Vec::with_capacity(markers.len());
    let mut by_owner: BTreeMap<ShardId, Vec<(MarkerPosition, PendingMarker)>> = BTreeMap::new();
    for (at, to_write) in markers.iter().enumerate() {
        let (marker, flow) = marker_of(to_write);
        let mut marker_codes = Vec::new();
        for topic in &to_write.partitions {
            for partition in &topic.partitions {
                match locate(shard, &topic.topic, *partition) {
                    Some(log) if is_read_only(shard, log) => marker_codes.push(match origin {
                        // The transaction wrote to an earlier topic of this name.
                        MarkerOrigin::Coordinator => ErrorCode::None,
                        MarkerOrigin::Administrator => ErrorCode::PolicyViolation,
                    }),
                    Some(log) => {
                        let log = shard.metadata().log_for_producers(log);
                        let pending = PendingMarker { log, marker, flow };
                        let by_owner = by_owner.entry(shard.owner(log)).or_default();
                        by_owner.push(((at, marker_codes.len()), pending));
                        marker_codes.push(ErrorCode::NotLeaderOrFollower);
                    }
                    None => marker_codes.push(ErrorCode::UnknownTopicOrPartition),
                }
            }
        }
        codes.push(marker_codes);
    }
    let codes = RefCell::new(codes);
    let writes = by_owner.into_iter().map(|(owner, pending_markers)| {
        let codes = &codes;
        async move {
            let (positions, pending_markers): (Vec<_>, Vec<_>) =
                pending_markers.into_iter().unzip();
            let written = shard.on(owner, move |owner| {
                write_locally(owner, origin, pending_markers)
            });
            // A shard that has ended leads no partitions.
            for ((marker, partition), code) in
                positions.into_iter().zip(written.await.unwrap_or_default())
            {
                codes.borrow_mut()[marker][partition] = code;
            }
        }
    });
    JoinAll::new(writes).await;
    codes.into_inner()
}

fn marker_of(to_write: &MarkerToWrite) -> (TransactionMarker, TransactionFlow) {
    let marker = TransactionMarker {
        producer: to_write.producer.id,
        epoch: to_write.producer.epoch,
        result: match to_write.commit {
            true => TransactionResult::Commit,
            false => TransactionResult::Abort,
        },
        coordinator_epoch: to_write.coordinator_epoch,
    };
    let flow = match to_write.begins_epoch {
        true => TransactionFlow::Tv2,
        false => TransactionFlow::Tv1,
    };
    (marker, flow)
}

fn locate(shard: &Shard, topic: &str, partition: u32) -> Option<LogId> {
    let cluster = shard.metadata().cluster();
    let topic = cluster.topic_by_name(topic)?;
    (partition < partition_count(topic)).then_some(LogId {
        topic: topic.id,
        partition: PartitionId(partition),
    })
}

/// Writes markers to partitions of this shard. A coordinator gets the results of the fast ones
/// without waiting for slow ones.
async fn write_locally(
    shard: Rc<Shard>,
    origin: MarkerOrigin,
    markers: Vec<PendingMarker>,
) -> Vec<ErrorCode> {
    let writes: Vec<MarkerWrite> = markers
        .iter()
        .map(|pending| begin(&shard, pending))
        .collect();
    let is_awaited = |writes: &&MarkerWrite| writes.is_new || origin == MarkerOrigin::Administrator;
    let all_written = async {
        for MarkerWrite { marker, .. } in writes.iter().filter(is_awaited) {
            marker.result.wait().await;
        }
    };
    match origin {
        MarkerOrigin::Coordinator => or(all_written, sleep(MARKERS_TIMEOUT)).await,
        MarkerOrigin::Administrator => all_written.await,
    }
    let results = writes.iter().map(|writes| writes.marker.result.raised());
    results
        .map(|result| result.unwrap_or(ErrorCode::RequestTimedOut))
        .collect()
}

/// A marker being written for this request or an earlier one.
struct MarkerWrite {
    marker: Rc<InFlightMarker>,
    is_new: bool,
}

fn begin(shard: &Rc<Shard>, pending: &PendingMarker) -> MarkerWrite {
    let in_flight_markers = &shard.coordinators::<TransactionMachine>().shared.in_flight;
    if let Some(marker) = in_flight_markers.0.borrow().get(&pending.key()) {
        return MarkerWrite {
            marker: Rc::clone(marker),
            is_new: false,
        };
    }
    let marker = Rc::new_cyclic(|weak_self| InFlightMarker {
        pending: *pending,
        // In a later epoch it could follow newer records and end the wrong transaction.
        epoch: shard.leader_epoch(pending.log),
        shard: Rc::downgrade(shard),
        weak_self: Weak::clone(weak_self),
        result: Signal::default(),
    });
    in_flight_markers
        .0
        .borrow_mut()
        .insert(pending.key(), Rc::clone(&marker));
    let is_offsets_topic = {
        let cluster = shard.metadata().cluster();
        let offsets = cluster.topic_by_name(GROUP_OFFSETS_TOPIC);
        offsets.is_some_and(|topic| topic.id == pending.log.topic)
    };
    match shard.open_partition(pending.log) {
        Some(partition) if !is_offsets_topic => marker.append(&partition),
        _ => {
            let (task_shard, in_flight) = (Rc::clone(shard), Rc::clone(&marker));
            shard.spawn(async move {
                match is_offsets_topic {
                    true => in_flight.write_group_marker(&task_shard).await,
                    false => in_flight.open_and_append(&task_shard).await,
                }
            });
        }
    }
    let is_new = true;
    MarkerWrite { marker, is_new }
}

/// The markers in flight on a shard. A marker that is resent in the meantime is not written again.
#[derive(Default)]
pub(super) struct InFlightMarkers(RefCell<HashMap<Key, Rc<InFlightMarker>>>);

/// A marker in flight.
struct InFlightMarker {
    pending: PendingMarker,
    /// The leader epoch in which it arrived.
    epoch: LeaderEpoch,
    shard: Weak<Shard>,
    weak_self: Weak<Self>,
    result: Signal<ErrorCode>,
}

impl InFlightMarker {
    /// Opens the partition and appends the marker.
    async fn open_and_append(&self, shard: &Rc<Shard>) {
        match shard.partition(self.pending.log).await {
            Ok(partition)
                if partition
                    .leading_epoch()
                    .is_none_or(|epoch| epoch == self.epoch) =>
            {
                self.append(&partition);
            }
            Ok(_) => self.complete(ErrorCode::NotLeaderOrFollower),
            Err(rejection) => self.complete(rejection.code),
        }
    }

    /// Writes the marker through the group coordinator, which must apply it to its pending offsets.
    async fn write_group_marker(&self, shard: &Rc<Shard>) {
        let PendingMarker { log, marker, flow } = self.pending;
        self.complete(groups::end_transaction(shard, log, self.epoch, marker, flow).await);
    }

    fn append(&self, partition: &Rc<Partition>) {
        let Some(this) = self.weak_self.upgrade() else {
            return;
        };
        let now = millrace_runtime::now();
        let produced = ProducedBatch {
            sent: BatchInput::Marker(&self.pending.marker, self.pending.flow),
            memory: None,
            growth: None,
            reception: Reception::default(),
            received_at: now,
            dequeued_at: now,
            completion: this,
            slot: LaneSlot(0),
            acks: match is_planted(Planted::MarkerAckBeforeCommit) {
                true => Acks::Leader,
                false => Acks::All,
            },
        };
        if let Err(rejection) = partition.append(produced) {
            millrace_log::debug!(partition = partition.name(), refusal = %rejection, "a transaction marker was rejected");
            self.complete(rejection.code);
        }
    }

    fn complete(&self, code: ErrorCode) {
        if let Some(shard) = self.shard.upgrade() {
            let in_flight = &shard.coordinators::<TransactionMachine>().shared.in_flight;
            in_flight.0.borrow_mut().remove(&self.pending.key());
        }
        self.result.raise(code);
    }
}

impl Settle for InFlightMarker {
    fn settle(&self, _: LaneSlot, outcome: Outcome) {
        let code = ErrorCode::from_i16(outcome.ack.code);
        let shard = self.shard.upgrade().filter(|_| code == ErrorCode::None);
        let partition = shard.and_then(|shard| shard.open_partition(self.pending.log));
        let is_cached = |partition: &Rc<Partition>| partition.log().settings().write_caching;
        let (Some(partition), Some(this)) = (partition.filter(is_cached), self.weak_self.upgrade())
        else {
            return self.complete(code);
        };
        let flush = async move { this.complete(make_durable(&partition).await) };
        spawn(Class::Foreground, flush).detach();
    }
}

/// Flushes the log. The coordinator forgets a transaction once its markers are written, so they
/// must survive a power loss even with `write.caching`.
async fn make_durable(partition: &Partition) -> ErrorCode {
    match partition.writer().flush().await {
        Ok(()) => ErrorCode::None,
        Err(error) => {
            millrace_log::warn!(partition = partition.name(), %error, "a transaction marker could not be made durable");
            ErrorCode::KafkaStorageError
        }
    }
}
