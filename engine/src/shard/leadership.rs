//! Whether this broker leads a partition still. One that was replaced may hear of it last: because it stood still, or was cut off. What it
//! says from memory then is of the past.
//!
//! A write needs no such question, for those who must have it follow nobody whose epoch is over. So only who answers without one asks:
//! a coordinator that is to tell how things stand, a leader that is to refuse a producer for good.
//!
//! The next leader is one of those that are in sync. While none of them has heard of a leader epoch after that of this broker, nobody
//! has begun to lead in one.
//!
//! **Invariant:** a partition without other replicas costs no question.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{BrokerId, LeaderEpoch, LogId, ShardCount};
use millrace_replication::cluster::{Broker, BrokerState, Cluster, TRANSACTIONS};
use millrace_runtime::sleep;
use millrace_wire::{TransactionRequest, TransactionResponse};

use super::Shard;
use crate::join::Together;
use crate::partition::Partition;

/// How long a broker may take to answer before it is asked again.
const ANSWER_WAIT: Duration = Duration::from_millis(500);

/// Between two questions. A broker that is gone is in sync until its lease has run out.
const PAUSE: Duration = Duration::from_millis(50);

/// So often is asked: for longer than it takes to fence a broker that is gone.
const QUESTIONS: u32 = 40;

/// What is known after a question.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// Nobody had begun to lead after this broker.
    Leads,
    /// Somebody has, or is about to.
    Replaced,
    /// Somebody who may have did not answer.
    Unknown,
}

impl Shard {
    /// Whether this broker led the partition at some moment after this call. False also where nobody can say so in time.
    pub(crate) async fn still_leads(self: &Rc<Self>, partition: &Rc<Partition>) -> bool {
        if partition.is_alone() {
            return partition.is_leader();
        }
        let (shard, asked) = (Rc::downgrade(self), Rc::downgrade(partition));
        partition
            .confirm(move || confirm(Weak::clone(&shard), Weak::clone(&asked)))
            .await
    }

    /// The latest leader epoch of a partition of which this shard has heard.
    pub(crate) fn leader_epoch(&self, log: LogId) -> LeaderEpoch {
        let cluster = self.metadata.cluster();
        let partition = cluster.partition(log);
        partition.map_or_else(LeaderEpoch::default, |partition| partition.leader_epoch)
    }
}

async fn confirm(shard: Weak<Shard>, partition: Weak<Partition>) -> bool {
    for _ in 0..QUESTIONS {
        let (Some(shard), Some(partition)) = (shard.upgrade(), partition.upgrade()) else {
            return false;
        };
        let (Some(epoch), Some(rivals)) = (partition.leads_in(), partition.rivals()) else {
            return false;
        };
        let rivals = to_ask(&shard.metadata.cluster(), rivals);
        if rivals.is_empty() {
            return true;
        }
        match ask_all(&shard, partition.id(), epoch, rivals).await {
            Standing::Leads => return partition.leads_in() == Some(epoch),
            Standing::Replaced => return false,
            Standing::Unknown => sleep(PAUSE).await,
        }
    }
    false
}

/// The rivals whose word is needed. That transactions have begun is among what a replaced leader has not heard, so it asks before, too.
fn to_ask(cluster: &Cluster, mut rivals: BTreeSet<BrokerId>) -> BTreeSet<BrokerId> {
    if cluster.feature_level() < TRANSACTIONS {
        // Earlier releases do not know the question. And without transactions an old answer is better than none while a replica is down.
        let can_answer =
            |it: &Broker| it.features.contains(TRANSACTIONS) && it.state != BrokerState::Fenced;
        rivals.retain(|rival| cluster.broker(*rival).is_some_and(can_answer));
    }
    rivals
}

async fn ask_all(
    shard: &Rc<Shard>,
    log: LogId,
    epoch: LeaderEpoch,
    rivals: BTreeSet<BrokerId>,
) -> Standing {
    let (is_replaced, is_unknown) = (Cell::new(false), Cell::new(false));
    let asked = rivals.into_iter().map(|rival| {
        let (is_replaced, is_unknown) = (&is_replaced, &is_unknown);
        async move {
            match ask(shard, log, rival).await {
                Some(latest) if latest > epoch => is_replaced.set(true),
                Some(_) => {}
                None => is_unknown.set(true),
            }
        }
    });
    Together::new(asked).await;
    match (is_replaced.get(), is_unknown.get()) {
        (true, _) => Standing::Replaced,
        (false, true) => Standing::Unknown,
        (false, false) => Standing::Leads,
    }
}

/// The latest leader epoch of which a broker has heard.
async fn ask(shard: &Rc<Shard>, log: LogId, broker: BrokerId) -> Option<LeaderEpoch> {
    let shards = {
        let cluster = shard.metadata.cluster();
        ShardCount::new(cluster.broker(broker)?.shards)?
    };
    let request = TransactionRequest::LeaderEpoch { log };
    let to = (broker, log.shard(shards));
    let asked = async { shard.ask_about_transaction(to, request).await.ok() };
    let late = async {
        sleep(ANSWER_WAIT).await;
        None
    };
    match or(asked, late).await? {
        TransactionResponse::LeaderEpoch(epoch) => Some(epoch),
        _ => None,
    }
}
