//! Broker registrations in the cluster metadata.

use millrace_model::{BrokerEpoch, BrokerId, ClusterId, IncarnationId};

/// The advertised address of one of a broker's listeners.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Endpoint {
    /// The listener's name, for example `QUIC` or `KAFKA`.
    pub listener: String,
    /// A host name or address.
    pub host: String,
    /// The port.
    pub port: u16,
}

/// The range of feature levels that a version supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct FeatureRange {
    /// The lowest supported level.
    pub least: u16,
    /// The highest supported level.
    pub most: u16,
}

impl FeatureRange {
    /// Returns whether `level` is supported.
    #[must_use]
    pub const fn contains(self, level: u16) -> bool {
        self.least <= level && level <= self.most
    }
}

/// The `clean_from` value of a broker whose data directory has no logs because it is new or was
/// lost. No broker has this epoch.
pub const NO_LOGS: BrokerEpoch = BrokerEpoch(0);

/// A broker's registration request.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Registration {
    /// The ID of the broker's cluster.
    pub cluster: ClusterId,
    /// The broker ID.
    pub id: BrokerId,
    /// The ID of this run of the process.
    pub incarnation: IncarnationId,
    /// The previous broker epoch if the last shutdown was clean, so that no log data was
    /// lost. [`NO_LOGS`] if the broker has no logs.
    pub clean_from: Option<BrokerEpoch>,
    /// The broker's rack.
    pub rack: Option<String>,
    /// The advertised endpoints.
    pub endpoints: Vec<Endpoint>,
    /// The number of shards, which determines the broker's share of the load.
    pub shards: u8,
    /// The feature levels that the broker supports.
    pub features: FeatureRange,
}

/// The state of a registered broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum BrokerState {
    /// The broker is starting or its lease has expired. It leads nothing and is in no in-sync set.
    Fenced,
    /// The broker is serving.
    Active,
    /// The broker is handing over its leaderships and joins no in-sync set.
    ShuttingDown,
}

/// A registered broker.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Broker {
    /// The broker ID.
    pub id: BrokerId,
    /// The broker epoch.
    pub epoch: BrokerEpoch,
    /// The ID of the process run that registered.
    pub incarnation: IncarnationId,
    /// The broker's rack.
    pub rack: Option<String>,
    /// The advertised endpoints.
    pub endpoints: Vec<Endpoint>,
    /// The number of shards.
    pub shards: u8,
    /// The feature levels that the broker supports.
    pub features: FeatureRange,
    /// The broker's state.
    pub state: BrokerState,
    /// Whether the broker is being drained and gets no new replicas.
    pub cordoned: bool,
}

impl Broker {
    /// Returns the endpoint of the listener with this name.
    #[must_use]
    pub fn endpoint(&self, listener: &str) -> Option<&Endpoint> {
        let mut endpoints = self.endpoints.iter();
        endpoints.find(|endpoint| endpoint.listener == listener)
    }
}
