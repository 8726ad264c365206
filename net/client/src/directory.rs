//! The client's metadata cache: broker addresses and partition leaders.
//!
//! Every metadata response updates the cache. A broker's metadata may be stale, so a partition's
//! leader is accepted only if its epoch is at least the cached epoch.

use std::collections::HashMap;
use std::net::SocketAddr;

use millrace_model::{
    BrokerId, GROUP_OFFSETS_TOPIC, LeaderEpoch, LogId, PartitionId, ShardCount, ShardId, TopicId,
    coordinator_partition,
};
use millrace_wire::{Metadata, PartitionLeader, Topic};

use crate::hosts::Hosts;

/// The cached brokers, partition leaders and topic names.
#[derive(Debug, Default)]
pub(crate) struct MetadataCache {
    brokers: HashMap<BrokerId, BrokerEntry>,
    leaders: HashMap<LogId, PartitionLeader>,
    names: HashMap<TopicId, String>,
    /// The latest ID of each topic name.
    ids: HashMap<String, TopicId>,
    /// The id and partition count of the group offsets topic.
    coordinators: Option<(TopicId, u32)>,
}

#[derive(Clone, Debug)]
struct BrokerEntry {
    addr: SocketAddr,
    /// The advertised host name.
    host: Option<String>,
    shards: ShardCount,
    is_serving: bool,
    rack: Option<String>,
}

/// A shard of a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ShardAddress {
    pub(crate) broker: BrokerId,
    pub(crate) addr: SocketAddr,
    pub(crate) shard: ShardId,
}

impl MetadataCache {
    /// Merges a metadata response from the broker at `responder_addr`.
    pub(crate) fn merge(&mut self, metadata: &Metadata, responder_addr: SocketAddr, hosts: &Hosts) {
        for broker in &metadata.brokers {
            let address = broker
                .address
                .as_ref()
                .and_then(|it| hosts.address(it, responder_addr));
            let connected_addr = (broker.id == metadata.broker).then_some(responder_addr);
            let Some(addr) = connected_addr.or(address) else {
                continue;
            };
            let entry = BrokerEntry {
                addr,
                host: broker.address.as_ref().map(|(host, _)| host.clone()),
                shards: shard_count(broker.shards),
                is_serving: broker.serves,
                rack: broker.rack.clone(),
            };
            self.brokers.insert(broker.id, entry);
        }
        let before = self.brokers.remove(&metadata.broker);
        let (host, rack) = before.map_or((None, None), |before| (before.host, before.rack));
        let entry = BrokerEntry {
            addr: responder_addr,
            host,
            shards: shard_count(metadata.shards),
            is_serving: true,
            rack,
        };
        self.brokers.insert(metadata.broker, entry);
        let registered = |id: &BrokerId| metadata.brokers.iter().any(|broker| broker.id == *id);
        self.brokers
            .retain(|id, _| *id == metadata.broker || registered(id));
        for topic in &metadata.topics {
            self.update_topic(topic);
        }
    }

    fn update_topic(&mut self, topic: &Topic) {
        self.names.insert(topic.id, topic.name.clone());
        self.set_topic_id(&topic.name, topic.id);
        if topic.name == GROUP_OFFSETS_TOPIC {
            self.coordinators = Some((topic.id, topic.partitions()));
        }
        for (partition, leader) in (0..).map(PartitionId).zip(&topic.leaders) {
            let topic = topic.id;
            let log = LogId { topic, partition };
            let cached = self.leaders.entry(log).or_insert(*leader);
            if leader.epoch >= cached.epoch {
                *cached = *leader;
            }
        }
    }

    /// Records a topic's current ID.
    pub(crate) fn set_topic_id(&mut self, name: &str, id: TopicId) {
        if self.ids.get(name) != Some(&id) {
            self.ids.insert(name.to_owned(), id);
        }
    }

    /// Returns whether the name now belongs to a topic with another ID.
    pub(crate) fn is_recreated(&self, name: &str, id: TopicId) -> bool {
        self.ids.get(name).is_some_and(|latest| *latest != id)
    }

    /// Returns the shard that serves a partition, if known.
    pub(crate) fn leader_address(&self, log: LogId) -> Option<ShardAddress> {
        let broker = self.leaders.get(&log)?.broker?;
        self.address_at(broker, log)
    }

    /// Returns the shard that would serve a partition on this broker.
    pub(crate) fn address_at(&self, broker: BrokerId, log: LogId) -> Option<ShardAddress> {
        let entry = self.brokers.get(&broker)?;
        Some(ShardAddress {
            broker,
            addr: entry.addr,
            shard: log.shard(entry.shards),
        })
    }

    /// Returns the leader and leader epoch, if known.
    pub(crate) fn leader(&self, log: LogId) -> Option<(Option<BrokerId>, LeaderEpoch)> {
        let leader = self.leaders.get(&log)?;
        Some((leader.broker, leader.epoch))
    }

    /// Returns a broker's shard count.
    pub(crate) fn shards(&self, broker: BrokerId) -> ShardCount {
        let entry = self.brokers.get(&broker);
        entry.map_or(ShardCount::MIN, |entry| entry.shards)
    }

    /// Returns whether more than one broker is serving. Called often, so it does not allocate.
    pub(crate) fn has_other_brokers(&self) -> bool {
        self.brokers
            .values()
            .filter(|entry| entry.is_serving)
            .count()
            > 1
    }

    /// Returns whether several brokers are known, even if some of them are fenced.
    pub(crate) fn is_cluster(&self) -> bool {
        self.brokers.len() > 1
    }

    /// Returns the serving brokers and their addresses.
    pub(crate) fn serving(&self) -> Vec<(BrokerId, SocketAddr)> {
        let serving = self.brokers.iter().filter(|(_, entry)| entry.is_serving);
        let mut serving: Vec<_> = serving.map(|(id, entry)| (*id, entry.addr)).collect();
        serving.sort_unstable();
        serving
    }

    /// Returns the advertised host name of the broker at this address.
    pub(crate) fn host(&self, addr: SocketAddr) -> Option<String> {
        let mut brokers = self.brokers.values();
        brokers.find(|brokers| brokers.addr == addr)?.host.clone()
    }

    /// Returns the serving brokers in a rack.
    pub(crate) fn in_rack(&self, rack: &str) -> Vec<BrokerId> {
        let is_in_rack =
            |entry: &BrokerEntry| entry.is_serving && entry.rack.as_deref() == Some(rack);
        let rack_brokers = self.brokers.iter().filter(|(_, entry)| is_in_rack(entry));
        rack_brokers.map(|(id, _)| *id).collect()
    }

    /// Returns the log of a group's coordinator, or `None` if the offsets topic is not known yet.
    pub(crate) fn coordinator(&self, group: &str) -> Option<LogId> {
        let (topic, partitions) = self.coordinators?;
        let partition = coordinator_partition(group, partitions);
        Some(LogId { topic, partition })
    }

    /// Returns the name of a cached topic.
    pub(crate) fn name(&self, topic: TopicId) -> Option<&str> {
        self.names.get(&topic).map(String::as_str)
    }
}

fn shard_count(shards: u8) -> ShardCount {
    ShardCount::new(shards.max(1)).unwrap_or(ShardCount::MIN)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use millrace_wire::BrokerInfo;

    fn broker(id: u32, port: Option<u16>) -> BrokerInfo {
        BrokerInfo {
            id: BrokerId(id),
            address: port.map(|port| ("127.0.0.1".to_owned(), port)),
            shards: 2,
            rack: (id != 1).then(|| "far".to_owned()),
            serves: id != 3,
        }
    }

    fn leader(id: Option<u32>, epoch: u32) -> PartitionLeader {
        PartitionLeader {
            broker: id.map(BrokerId),
            epoch: LeaderEpoch(epoch),
        }
    }

    fn metadata(leaders: &[PartitionLeader]) -> Metadata {
        Metadata {
            cluster_id: "c".to_owned(),
            version: "v".to_owned(),
            broker: BrokerId(1),
            shards: 2,
            connected_shard: ShardId(0),
            brokers: vec![broker(1, None), broker(2, Some(2)), broker(3, Some(3))],
            topics: vec![Topic {
                name: "t".to_owned(),
                id: TopicId([1; 16]),
                leaders: leaders.to_vec(),
                max_message_bytes: 1,
            }],
        }
    }

    fn log(partition: u32) -> LogId {
        LogId {
            topic: TopicId([1; 16]),
            partition: PartitionId(partition),
        }
    }

    fn responder_addr() -> SocketAddr {
        "10.0.0.1:1".parse().unwrap()
    }

    #[test]
    fn the_contacted_broker_keeps_its_address_and_others_use_advertised_ones() {
        let mut cache = MetadataCache::default();
        cache.merge(
            &metadata(&[leader(Some(1), 1), leader(Some(2), 1)]),
            responder_addr(),
            &Hosts::default(),
        );
        assert_eq!(cache.leader_address(log(0)).unwrap().addr, responder_addr());
        let other = cache.leader_address(log(1)).unwrap();
        assert_eq!(other.addr, SocketAddr::from(([127, 0, 0, 1], 2)));
        assert_eq!(other.shard, log(1).shard(ShardCount::new(2).unwrap()));
        let serving: Vec<_> = cache.serving().iter().map(|(id, _)| id.0).collect();
        assert_eq!(serving, [1, 2]);
        assert_eq!(
            cache.in_rack("far"),
            [BrokerId(2)],
            "broker 3 is not serving"
        );
        assert!(cache.in_rack("near").is_empty());
    }

    #[test]
    fn older_metadata_is_ignored() {
        let mut cache = MetadataCache::default();
        cache.merge(
            &metadata(&[leader(Some(2), 5)]),
            responder_addr(),
            &Hosts::default(),
        );
        cache.merge(
            &metadata(&[leader(Some(1), 4)]),
            responder_addr(),
            &Hosts::default(),
        );
        assert_eq!(cache.leader_address(log(0)).unwrap().broker, BrokerId(2));
        cache.merge(
            &metadata(&[leader(None, 6)]),
            responder_addr(),
            &Hosts::default(),
        );
        assert_eq!(cache.leader_address(log(0)), None);
        assert_eq!(cache.leader(log(0)), Some((None, LeaderEpoch(6))));
    }
}
