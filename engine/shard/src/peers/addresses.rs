//! The addresses of the cluster's brokers.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_config::config::Voter;
use millrace_controller::{KAFKA_LISTENER, QUIC_LISTENER};
use millrace_model::{BrokerId, ShardCount, ShardId};
use millrace_net::initial_cid_for_first_shard;
use millrace_replication::cluster::{Broker, Cluster, MAX_PEER_ADDRESSES, PeerAddress};
use quinn::ConnectionId;

/// Generates the initial connection ID for a connection attempt.
pub(super) type InitialCidGenerator = Arc<dyn Fn() -> ConnectionId + Send + Sync>;

/// A candidate address of a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BrokerAddress {
    /// Host name or address.
    pub(super) host: String,
    pub(super) port: u16,
    /// The broker's shard count, known once it has registered.
    shards: Option<ShardCount>,
}

impl BrokerAddress {
    /// Returns a generator of connection IDs that are routed to `shard`, or `None` if that shard is
    /// not known to exist.
    pub(super) fn cid_generator(&self, shard: ShardId) -> Option<InitialCidGenerator> {
        let exists = shard.0 < self.shards.map_or(1, |it| it.get());
        exists.then(|| Arc::new(move || initial_cid(shard)) as InitialCidGenerator)
    }
}

/// Generates a connection ID that reaches `shard` on every broker that has it. A broker steers by
/// the first byte modulo its shard count, which may have changed since it last registered.
fn initial_cid(shard: ShardId) -> ConnectionId {
    let mut bytes = initial_cid_for_first_shard().to_vec();
    bytes[0] = shard.0;
    ConnectionId::new(&bytes)
}

/// All known broker addresses, by source.
#[derive(Debug)]
pub(super) struct Addresses {
    /// Addresses from broker registrations.
    registered: BTreeMap<BrokerId, BrokerAddress>,
    /// The advertised ports of the brokers' Kafka listeners.
    kafka_ports: BTreeMap<BrokerId, u16>,
    /// Addresses from another broker or an earlier image, kept until an image contains the broker.
    learned: BTreeMap<BrokerId, BrokerAddress>,
    /// Configured voter addresses, used before the first image and when all voters have moved.
    voters: BTreeMap<BrokerId, BrokerAddress>,
}

impl Addresses {
    pub(super) fn new(voters: &[Voter]) -> Self {
        let address = |voter: &Voter| BrokerAddress {
            host: voter.host.clone(),
            port: voter.port,
            shards: None,
        };
        Self {
            registered: BTreeMap::new(),
            kafka_ports: BTreeMap::new(),
            learned: BTreeMap::new(),
            voters: voters
                .iter()
                .map(|voter| (voter.broker, address(voter)))
                .collect(),
        }
    }

    /// Updates the registered addresses from an image. Returns the brokers that are no longer in
    /// it.
    pub(super) fn apply_image(&mut self, image: &Cluster) -> Vec<BrokerId> {
        let addresses = image
            .brokers()
            .filter_map(|broker| Some((broker.id, address_of(broker)?)));
        let before = std::mem::replace(&mut self.registered, addresses.collect());
        let listeners = image
            .brokers()
            .filter_map(|broker| Some((broker.id, broker.endpoint(KAFKA_LISTENER)?)));
        self.kafka_ports = listeners.map(|(id, kafka)| (id, kafka.port)).collect();
        // An image supersedes the addresses that peers reported before it.
        self.learned
            .retain(|broker, _| !self.registered.contains_key(broker));
        let mut removed = before;
        removed.retain(|broker, _| !self.registered.contains_key(broker));
        let brokers = removed.keys().copied().collect();
        // An unregistered broker may still be a voter, and the quorum may need its vote to remove
        // it.
        self.remember(removed);
        brokers
    }

    /// Returns a broker's registered address.
    pub(super) fn registered(&self, broker: BrokerId) -> Option<&BrokerAddress> {
        self.registered.get(&broker)
    }

    /// Returns the port of a broker's Kafka listener, if it has registered one.
    pub(super) fn kafka_port(&self, broker: BrokerId) -> Option<u16> {
        self.kafka_ports.get(&broker).copied()
    }

    /// Returns the address for the `nth` consecutive attempt to reach a broker, counted from 0.
    pub(super) fn of(&self, broker: BrokerId, nth: u32) -> Option<&BrokerAddress> {
        // A voter that has moved but could not register again is at its configured address. That
        // entry has no shard count, so an identical registered address is preferred.
        let mut addresses: Vec<&BrokerAddress> = Vec::new();
        for source in [&self.learned, &self.registered, &self.voters] {
            let address = source.get(&broker);
            let is_same = |address: &BrokerAddress, other: &BrokerAddress| {
                (&address.host, address.port) == (&other.host, other.port)
            };
            let is_new =
                |address: &&BrokerAddress| !addresses.iter().any(|other| is_same(address, other));
            addresses.extend(address.filter(is_new));
        }
        let index = (nth as usize).checked_rem(addresses.len())?;
        addresses.get(index).copied()
    }

    /// Merges addresses reported by another broker or found in this broker's log. The latest report
    /// for each broker wins, and brokers that are not mentioned keep their address.
    pub(super) fn add_addresses(&mut self, brokers: &[PeerAddress]) {
        let address = |it: &PeerAddress| BrokerAddress {
            host: it.host.clone(),
            port: it.port,
            shards: ShardCount::new(it.shards),
        };
        self.remember(brokers.iter().map(|it| (it.broker, address(it))));
    }

    fn remember(&mut self, addresses: impl IntoIterator<Item = (BrokerId, BrokerAddress)>) {
        self.learned.extend(addresses);
        while self.learned.len() > MAX_PEER_ADDRESSES {
            self.learned.pop_last();
        }
    }
}

fn address_of(broker: &Broker) -> Option<BrokerAddress> {
    let quic = broker.endpoint(QUIC_LISTENER)?;
    Some(BrokerAddress {
        host: quic.host.clone(),
        port: quic.port,
        shards: ShardCount::new(broker.shards),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use millrace_model::{ClusterId, IncarnationId};
    use millrace_replication::cluster::{Command, Endpoint, FeatureRange, Registration};
    use millrace_replication::quorum::Index;

    const BROKER_1: BrokerId = BrokerId(1);
    const BROKER_2: BrokerId = BrokerId(2);

    fn voters() -> Vec<Voter> {
        [(BROKER_1, 9001), (BROKER_2, 9002)]
            .map(|(broker, port)| Voter {
                broker,
                host: "voter".into(),
                port,
            })
            .into()
    }

    /// Returns an image in which broker 1 has registered with two shards.
    fn image(host: &str, port: u16) -> Cluster {
        let mut image = Cluster::default();
        let create = Command::CreateCluster {
            cluster: ClusterId([1; 16]),
            level: 1,
        };
        let endpoint = |listener: &str, port| Endpoint {
            listener: listener.into(),
            host: host.into(),
            port,
        };
        let register = Command::Register(Registration {
            cluster: ClusterId([1; 16]),
            id: BROKER_1,
            incarnation: IncarnationId([2; 16]),
            clean_from: None,
            rack: None,
            endpoints: vec![endpoint("KAFKA", 1), endpoint(QUIC_LISTENER, port)],
            shards: 2,
            features: FeatureRange { least: 1, most: 1 },
        });
        image.apply(Index(1), &create).unwrap();
        image.apply(Index(2), &register).unwrap();
        image
    }

    #[test]
    fn voters_are_known_before_any_registration() {
        let addresses = Addresses::new(&voters());
        let address = addresses.of(BROKER_2, 0).unwrap();
        assert_eq!((address.host.as_str(), address.port), ("voter", 9002));
        assert!(
            address.cid_generator(ShardId(0)).is_some(),
            "the first shard always exists"
        );
        assert!(
            address.cid_generator(ShardId(1)).is_none(),
            "the shard count is unknown"
        );
        assert_eq!(addresses.of(BrokerId(3), 0), None);
    }

    #[test]
    fn a_registered_address_overrides_the_configuration() {
        let mut addresses = Addresses::new(&voters());
        assert!(addresses.apply_image(&image("moved", 7)).is_empty());
        let address = addresses.of(BROKER_1, 0).unwrap();
        assert_eq!((address.host.as_str(), address.port), ("moved", 7));
        assert!(address.cid_generator(ShardId(1)).is_some());
        assert!(address.cid_generator(ShardId(2)).is_none());
        assert_eq!(addresses.kafka_port(BROKER_1), Some(1));
        assert_eq!(addresses.kafka_port(BROKER_2), None);
        let address = addresses.of(BROKER_1, 1).unwrap();
        assert_eq!(
            address.port, 9001,
            "attempts alternate between the addresses"
        );
        addresses.apply_image(&image("voter", 9001));
        assert_eq!(
            addresses.of(BROKER_1, 0),
            addresses.of(BROKER_1, 1),
            "both addresses are equal"
        );
    }

    #[test]
    fn learned_addresses_apply_until_an_image_arrives() {
        let address = |port| PeerAddress {
            broker: BROKER_1,
            host: "told".into(),
            port,
            shards: 3,
        };
        let mut addresses = Addresses::new(&voters());
        addresses.add_addresses(&[address(5)]);
        let ports = |addresses: &Addresses| {
            [0, 1, 2].map(|nth| addresses.of(BROKER_1, nth).map(|location| location.port))
        };
        assert_eq!(ports(&addresses), [Some(5), Some(9001), Some(5)]);
        assert!(
            addresses
                .of(BROKER_1, 0)
                .unwrap()
                .cid_generator(ShardId(2))
                .is_some()
        );
        addresses.add_addresses(&[address(6)]);
        assert_eq!(ports(&addresses), [Some(6), Some(9001), Some(6)]);
        addresses.apply_image(&image("moved", 7));
        assert_eq!(ports(&addresses), [Some(7), Some(9001), Some(7)]);
    }

    #[test]
    fn a_departed_broker_is_reported_once_and_stays_reachable() {
        let mut addresses = Addresses::new(&[]);
        addresses.apply_image(&image("a", 1));
        assert_eq!(addresses.apply_image(&Cluster::default()), [BROKER_1]);
        assert!(addresses.apply_image(&Cluster::default()).is_empty());
        assert_eq!(addresses.registered(BROKER_1), None);
        assert_eq!(
            addresses.of(BROKER_1, 0).map(|address| address.port),
            Some(1)
        );
    }
}
