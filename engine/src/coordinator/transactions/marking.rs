//! Writes the ends of transactions to partitions that this broker leads. All that come together are appended before anybody waits,
//! so that those of one partition share a device write. A partition that is slow holds back its own only.
//!
//! **Invariant:** a marker that was answered as late is written once, however often it is asked for, and in the leadership in which it
//! came. So none of it is left when the transaction has ended.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{
    ErrorCode, GROUP_OFFSETS_TOPIC, LeaderEpoch, LogId, PartitionId, ShardId, TransactionFlow,
    TransactionMarker, TransactionResult,
};
use millrace_replication::partition::Acks;
use millrace_runtime::collections::HashMap;
use millrace_runtime::{Class, sleep, spawn};
use millrace_wire::MarkerToWrite;

use super::TransactionMachine;
use crate::coordinator::groups;
use crate::join::Together;
use crate::lane::{Outcome, Place, Settle};
use crate::notice::Signal;
use crate::partition::{Partition, ProducedBatch, Sent};
use crate::planted::{Planted, is_planted};
use crate::shard::{Shard, partition_count};

/// How long markers are waited for before the coordinator is told of those that are written. It asks again for the rest, which hold
/// nobody else back then.
const MARKERS_TIMEOUT: Duration = Duration::from_millis(100);

/// Who wants to have markers written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asker {
    /// A coordinator: it asks again for what takes long.
    Coordinator,
    /// A person, who asks once.
    Person,
}

/// A marker for one partition.
#[derive(Clone, Copy, Debug)]
struct Ending {
    log: LogId,
    marker: TransactionMarker,
    flow: TransactionFlow,
}

impl Ending {
    /// What it is known by. No other transaction has it before this one has ended.
    fn key(&self) -> Key {
        let Ending { log, marker, .. } = self;
        let is_committed = marker.result == TransactionResult::Commit;
        let producer = (marker.producer.0, marker.epoch.0);
        (*log, producer, marker.coordinator_epoch.0, is_committed)
    }
}

type Key = (LogId, (i64, i16), i32, bool);

/// A marker's place among all, and the partition's among those of the marker.
type At = (usize, usize);

/// Writes markers, and tells for each partition of each what became of it. When the answer comes, those that were written are
/// durable and committed.
pub(crate) async fn write_markers(
    shard: &Rc<Shard>,
    asker: Asker,
    markers: Vec<MarkerToWrite>,
) -> Vec<Vec<ErrorCode>> {
    let mut codes: Vec<Vec<ErrorCode>> = Vec::with_capacity(markers.len());
    let mut of_owner: BTreeMap<ShardId, Vec<(At, Ending)>> = BTreeMap::new();
    for (at, to_write) in markers.iter().enumerate() {
        let (marker, flow) = marker_of(to_write);
        let mut told = Vec::new();
        for topic in &to_write.partitions {
            for partition in &topic.partitions {
                match locate(shard, &topic.topic, *partition) {
                    Some(log) => {
                        let ending = Ending { log, marker, flow };
                        let of_owner = of_owner.entry(shard.owner(log)).or_default();
                        of_owner.push(((at, told.len()), ending));
                        told.push(ErrorCode::NotLeaderOrFollower);
                    }
                    None => told.push(ErrorCode::UnknownTopicOrPartition),
                }
            }
        }
        codes.push(told);
    }
    let codes = RefCell::new(codes);
    let all = of_owner.into_iter().map(|(owner, endings)| {
        let codes = &codes;
        async move {
            let (places, endings): (Vec<_>, Vec<_>) = endings.into_iter().unzip();
            let written = shard.on(owner, move |owner| write_here(owner, asker, endings));
            // A shard that has ended leads nothing.
            for ((marker, partition), code) in
                places.into_iter().zip(written.await.unwrap_or_default())
            {
                codes.borrow_mut()[marker][partition] = code;
            }
        }
    });
    Together::new(all).await;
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
    let topic = cluster.topic_named(topic)?;
    (partition < partition_count(topic)).then_some(LogId {
        topic: topic.id,
        partition: PartitionId(partition),
    })
}

/// Writes markers to partitions of this shard. Whoever has to wait long for one hears of the others first.
async fn write_here(shard: Rc<Shard>, asker: Asker, endings: Vec<Ending>) -> Vec<ErrorCode> {
    let begun: Vec<Begun> = endings.iter().map(|ending| begin(&shard, ending)).collect();
    let is_awaited = |begun: &&Begun| begun.is_new || asker == Asker::Person;
    let all = async {
        for Begun { marker, .. } in begun.iter().filter(is_awaited) {
            marker.fate.wait().await;
        }
    };
    match asker {
        Asker::Coordinator => or(all, sleep(MARKERS_TIMEOUT)).await,
        Asker::Person => all.await,
    }
    let fates = begun.iter().map(|begun| begun.marker.fate.raised());
    fates
        .map(|fate| fate.unwrap_or(ErrorCode::RequestTimedOut))
        .collect()
}

/// A marker that is being written, for this request or for one before.
struct Begun {
    marker: Rc<Underway>,
    is_new: bool,
}

fn begin(shard: &Rc<Shard>, ending: &Ending) -> Begun {
    let all = &shard.coordinators::<TransactionMachine>().shared.underway;
    if let Some(marker) = all.0.borrow().get(&ending.key()) {
        return Begun {
            marker: Rc::clone(marker),
            is_new: false,
        };
    }
    let marker = Rc::new_cyclic(|me| Underway {
        ending: *ending,
        // In another leadership it would come after others, and might end the wrong transaction.
        epoch: shard.leader_epoch(ending.log),
        shard: Rc::downgrade(shard),
        me: Weak::clone(me),
        fate: Signal::default(),
    });
    all.0.borrow_mut().insert(ending.key(), Rc::clone(&marker));
    let is_of_groups = {
        let cluster = shard.metadata().cluster();
        let offsets = cluster.topic_named(GROUP_OFFSETS_TOPIC);
        offsets.is_some_and(|topic| topic.id == ending.log.topic)
    };
    match shard.open_partition(ending.log) {
        Some(partition) if !is_of_groups => marker.append(&partition),
        _ => {
            let (task, begun) = (Rc::clone(shard), Rc::clone(&marker));
            shard.spawn(async move {
                match is_of_groups {
                    true => begun.tell_groups(&task).await,
                    false => begun.open(&task).await,
                }
            });
        }
    }
    let is_new = true;
    Begun { marker, is_new }
}

/// The markers that are being written to the partitions of a shard. One that is sent again meanwhile is not written again.
#[derive(Default)]
pub(super) struct AllUnderway(RefCell<HashMap<Key, Rc<Underway>>>);

/// One of them.
struct Underway {
    ending: Ending,
    /// The leadership in which it came.
    epoch: LeaderEpoch,
    shard: Weak<Shard>,
    me: Weak<Self>,
    fate: Signal<ErrorCode>,
}

impl Underway {
    /// Opens the partition first.
    async fn open(&self, shard: &Rc<Shard>) {
        match shard.partition(self.ending.log).await {
            Ok(partition) if partition.leads_in().is_none_or(|epoch| epoch == self.epoch) => {
                self.append(&partition);
            }
            Ok(_) => self.end(ErrorCode::NotLeaderOrFollower),
            Err(refusal) => self.end(refusal.code),
        }
    }

    /// Has the coordinator of groups write it, which is to know what it ends.
    async fn tell_groups(&self, shard: &Rc<Shard>) {
        let Ending { log, marker, flow } = self.ending;
        self.end(groups::end_transaction(shard, (log, self.epoch), marker, flow).await);
    }

    fn append(&self, partition: &Rc<Partition>) {
        let Some(me) = self.me.upgrade() else {
            return;
        };
        let now = millrace_runtime::now();
        let produced = ProducedBatch {
            sent: Sent::Marker(&self.ending.marker, self.ending.flow),
            memory: None,
            growth: None,
            receive_nanos: 0,
            whole: now,
            turn: now,
            teller: me,
            place: Place(0),
            acks: match is_planted(Planted::HastyMarker) {
                true => Acks::Leader,
                false => Acks::All,
            },
        };
        if let Err(refusal) = partition.append(produced) {
            tracing::debug!(partition = partition.name(), %refusal, "a marker is refused");
            self.end(refusal.code);
        }
    }

    fn end(&self, code: ErrorCode) {
        if let Some(shard) = self.shard.upgrade() {
            let all = &shard.coordinators::<TransactionMachine>().shared.underway;
            all.0.borrow_mut().remove(&self.ending.key());
        }
        self.fate.raise(code);
    }
}

impl Settle for Underway {
    fn settle(&self, _: Place, outcome: Outcome) {
        let code = ErrorCode::from_i16(outcome.ack.code);
        let shard = self.shard.upgrade().filter(|_| code == ErrorCode::None);
        let partition = shard.and_then(|shard| shard.open_partition(self.ending.log));
        let is_cached = |partition: &Rc<Partition>| partition.log().settings().write_caching;
        let (Some(partition), Some(me)) = (partition.filter(is_cached), self.me.upgrade()) else {
            return self.end(code);
        };
        let flushing = async move { me.end(make_durable(&partition).await) };
        spawn(Class::Foreground, flushing).detach();
    }
}

/// The coordinator forgets a transaction that has its markers, so these outlive a power cut also where records may not.
async fn make_durable(partition: &Partition) -> ErrorCode {
    match partition.log().flush().await {
        Ok(()) => ErrorCode::None,
        Err(error) => {
            tracing::warn!(partition = partition.name(), %error, "a marker is not durable");
            ErrorCode::KafkaStorageError
        }
    }
}
