//! Confirms that this broker still leads a partition. A leader that was paused or partitioned may
//! be the last to learn that it was replaced, and would respond with stale state.
//!
//! Writes need no confirmation, because followers do not replicate from a leader with an old epoch.
//! Only responses without a write need it: a coordinator that reports its state, or a leader that
//! is about to reject a producer permanently.
//!
//! The next leader is one of the in-sync replicas. If none of them has seen a later leader epoch
//! than this broker's, no new leader has started.
//!
//! **Invariant:** a partition without other replicas needs no request.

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
use crate::join::JoinAll;
use crate::partition::Partition;

/// Timeout for one request to another broker.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// Delay between attempts. A failed broker stays in sync until its lease expires.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Maximum attempts. Together they take longer than fencing a failed broker.
const MAX_ATTEMPTS: u32 = 40;

/// The result of one round of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeadershipCheck {
    /// No later leader had started.
    Confirmed,
    /// Another broker leads, or is about to.
    Replaced,
    /// A broker that may have become leader did not respond.
    Unknown,
}

impl Shard {
    /// Returns whether this broker led the partition at some moment after the call began. Also
    /// returns `false` if that cannot be confirmed in time.
    pub async fn is_still_leader(self: &Rc<Self>, partition: &Rc<Partition>) -> bool {
        if partition.is_only_replica() {
            return partition.is_leader();
        }
        let (shard, weak_partition) = (Rc::downgrade(self), Rc::downgrade(partition));
        partition
            .confirm(move || confirm(Weak::clone(&shard), Weak::clone(&weak_partition)))
            .await
    }

    /// Returns the latest leader epoch of a partition that this shard knows.
    pub fn leader_epoch(&self, log: LogId) -> LeaderEpoch {
        let cluster = self.metadata.cluster();
        let partition = cluster.partition_of(log);
        partition.map_or_else(LeaderEpoch::default, |partition| partition.leader_epoch)
    }
}

async fn confirm(shard: Weak<Shard>, partition: Weak<Partition>) -> bool {
    for _ in 0..MAX_ATTEMPTS {
        let (Some(shard), Some(partition)) = (shard.upgrade(), partition.upgrade()) else {
            return false;
        };
        let (Some(epoch), Some(successors)) =
            (partition.leading_epoch(), partition.possible_successors())
        else {
            return false;
        };
        let successors = replicas_to_query(&shard.metadata.cluster(), successors);
        if successors.is_empty() {
            return true;
        }
        match query_replicas(&shard, partition.id(), epoch, successors).await {
            LeadershipCheck::Confirmed => return partition.leading_epoch() == Some(epoch),
            LeadershipCheck::Replaced => return false,
            LeadershipCheck::Unknown => sleep(RETRY_DELAY).await,
        }
    }
    false
}

/// Returns the replicas that must confirm. They are asked even before transactions are enabled,
/// because a replaced leader may have missed that change too.
fn replicas_to_query(cluster: &Cluster, mut successors: BTreeSet<BrokerId>) -> BTreeSet<BrokerId> {
    if cluster.feature_level() < TRANSACTIONS {
        // Earlier releases do not support the request. Without transactions, a stale response is
        // also better than none while a replica is down.
        let can_respond =
            |it: &Broker| it.features.contains(TRANSACTIONS) && it.state != BrokerState::Fenced;
        successors.retain(|successor| cluster.broker(*successor).is_some_and(can_respond));
    }
    successors
}

async fn query_replicas(
    shard: &Rc<Shard>,
    log: LogId,
    epoch: LeaderEpoch,
    successors: BTreeSet<BrokerId>,
) -> LeadershipCheck {
    let (is_replaced, is_unknown) = (Cell::new(false), Cell::new(false));
    let calls = successors.into_iter().map(|successor| {
        let (is_replaced, is_unknown) = (&is_replaced, &is_unknown);
        async move {
            match query_leader_epoch(shard, log, successor).await {
                Some(latest) if latest > epoch => is_replaced.set(true),
                Some(_) => {}
                None => is_unknown.set(true),
            }
        }
    });
    JoinAll::new(calls).await;
    match (is_replaced.get(), is_unknown.get()) {
        (true, _) => LeadershipCheck::Replaced,
        (false, true) => LeadershipCheck::Unknown,
        (false, false) => LeadershipCheck::Confirmed,
    }
}

/// Asks a broker for the latest leader epoch that it knows.
async fn query_leader_epoch(
    shard: &Rc<Shard>,
    log: LogId,
    broker: BrokerId,
) -> Option<LeaderEpoch> {
    let shards = {
        let cluster = shard.metadata.cluster();
        ShardCount::new(cluster.broker(broker)?.shards)?
    };
    let request = TransactionRequest::LeaderEpoch { log };
    let to = log.shard(shards);
    let pending = async {
        shard
            .relays()
            .send_transaction_request(broker, to, request)
            .await
            .ok()
    };
    let timeout = async {
        sleep(REQUEST_TIMEOUT).await;
        None
    };
    match or(pending, timeout).await? {
        TransactionResponse::LeaderEpoch(epoch) => Some(epoch),
        _ => None,
    }
}
