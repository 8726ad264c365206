//! Selects a replica in the consumer's rack, if one can serve it (KIP-392).

use std::cmp::Reverse;
use std::sync::Arc;

use millrace_controller::kafka_endpoint;
use millrace_model::{BrokerId, Offset};
use millrace_replication::cluster::{Broker, BrokerState};
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;

/// The rack of a consumer and the listener that it uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerLocation {
    pub rack: Arc<str>,
    /// The name under which brokers register the listener's address.
    pub endpoint: Arc<str>,
}

impl ConsumerLocation {
    /// Returns whether this broker leads the partition from another rack, and so may redirect.
    pub fn may_be_redirected(&self, shard: &Shard, partition: &Partition) -> bool {
        let cluster = shard.metadata().cluster();
        partition.is_leader()
            && !cluster
                .broker(shard.broker())
                .is_some_and(|it| self.is_same_rack(it))
    }

    fn is_same_rack(&self, broker: &Broker) -> bool {
        broker.rack.as_deref() == Some(&*self.rack)
    }
}

/// Returns the replica to which the leader redirects a consumer: in sync, in its rack, running, with
/// its listener, and caught up to `offset`. Returns `None` if the leader serves the consumer itself.
pub(super) fn preferred_read_replica(
    shard: &Shard,
    partition: &Partition,
    location: &ConsumerLocation,
    offset: Offset,
) -> Option<BrokerId> {
    let cluster = shard.metadata().cluster();
    if !location.may_be_redirected(shard, partition) {
        return None;
    }
    let is_candidate = |id: BrokerId| {
        let broker = cluster.broker(id);
        broker.is_some_and(|broker| {
            location.is_same_rack(broker) && serves_endpoint(broker, &location.endpoint)
        })
    };
    let followers = partition.followers_in_sync().into_iter();
    let candidates = followers.filter(|(id, end)| *end >= offset && is_candidate(*id));
    let most_caught_up = candidates.max_by_key(|(id, end)| (*end, Reverse(*id)));
    most_caught_up.map(|(id, _)| id)
}

fn serves_endpoint(broker: &Broker, endpoint: &str) -> bool {
    broker.state == BrokerState::Active && kafka_endpoint(broker, endpoint).is_some()
}
