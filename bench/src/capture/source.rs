//! What a capture reads from a cluster, over either protocol.

use std::collections::BTreeMap;
use std::num::NonZeroU8;
use std::path::Path;
use std::time::Duration;

use millrace_client::Client;
use millrace_engine::workload::{BatchSample, PartitionTraffic, TopicRequests};
use millrace_model::ErrorCode;

use super::tally::Pick;
use super::{kafka, native};
use crate::endpoint::{Address, Endpoint};
use crate::kafka::Cluster;
use crate::options::{CaptureOptions, Setting};
use crate::{BenchError, KafkaError};

/// A broker that takes longer is considered unavailable.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The topic settings that change the work of a write.
pub(super) const SETTINGS: [&str; 9] = [
    "cleanup.policy",
    "compression.type",
    "flush.messages",
    "flush.ms",
    "max.message.bytes",
    "message.timestamp.type",
    "min.insync.replicas",
    "segment.bytes",
    "write.caching",
];

/// The traffic since the previous round.
#[derive(Default)]
pub(super) struct Round {
    /// The topics that exist, by a key that changes when one is recreated.
    pub(super) topics: BTreeMap<String, TopicInfo>,
    pub(super) brokers: BTreeMap<i64, BrokerState>,
    /// The increase of each partition's counters, with its topic's key and its broker.
    pub(super) partitions: Vec<(String, i64, PartitionTraffic)>,
    /// The Kafka requests to Millrace, in the same way.
    pub(super) requests: Vec<(String, i64, TopicRequests)>,
    pub(super) commits: BTreeMap<String, u64>,
    /// Partitions that had traffic, and that a broker did not list.
    pub(super) omitted_partitions: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BrokerState {
    Available,
    Restarted,
    Unavailable,
}

#[derive(Clone, Default)]
pub(super) struct TopicInfo {
    pub(super) name: String,
    pub(super) leaders: Vec<Option<i64>>,
    pub(super) replicas: Option<NonZeroU8>,
}

/// The settings of a topic that are not defaults.
#[derive(Default)]
pub(super) struct TopicSettings {
    /// `None` if the metadata has the replicas.
    pub(super) replicas: Option<NonZeroU8>,
    pub(super) config: Vec<Setting>,
}

/// The members of a group that have an assignment.
#[derive(Default)]
pub(super) struct GroupInfo {
    /// By topic name: the number of members, and the partitions of the first.
    pub(super) topics: BTreeMap<String, (usize, Vec<u32>)>,
}

impl GroupInfo {
    pub(super) fn add_assignment(&mut self, topic: String, partitions: Vec<u32>) {
        if !partitions.is_empty() {
            self.topics.entry(topic).or_insert((0, partitions)).0 += 1;
        }
    }
}

/// A connection to the cluster.
#[derive(Clone)]
pub(super) enum Source {
    Native(Client),
    Kafka(Cluster),
}

impl Source {
    pub(super) async fn connect(
        options: &CaptureOptions,
        scratch: &Path,
    ) -> Result<Self, BenchError> {
        let address = match (&options.kafka, &options.broker) {
            (Some(brokers), _) => Address::Kafka(brokers.clone()),
            (None, Some(brokers)) if !options.access.needs_kafka() => {
                Address::Quic(brokers.to_string())
            }
            (None, _) => {
                let reason = "--tls, --client-cert and --sasl-mechanism require --kafka";
                return Err(BenchError::Options(reason.to_owned()));
            }
        };
        Ok(
            match Endpoint::new(&address, &options.access, scratch).await? {
                Endpoint::Quic(quic) => Self::Native(quic.connect().await?),
                Endpoint::Kafka(cluster) => Self::Kafka(cluster),
            },
        )
    }

    pub(super) fn is_millrace(&self) -> bool {
        matches!(self, Self::Native(_))
    }

    pub(super) fn rounds(&self) -> Rounds {
        match self {
            Self::Native(client) => Rounds::Native(native::Rounds::new(client)),
            Self::Kafka(cluster) => Rounds::Kafka(kafka::Rounds::new(cluster)),
        }
    }

    /// Returns a note if the cluster is known to have topics that the user cannot see.
    pub(super) async fn hidden_topics(&self) -> Option<String> {
        match self {
            Self::Native(client) => native::hidden_topics(client).await,
            Self::Kafka(_) => None,
        }
    }

    /// Lists the consumer groups that may have members.
    pub(super) async fn groups(&self) -> Result<Vec<String>, BenchError> {
        match self {
            Self::Native(client) => native::groups(client).await,
            Self::Kafka(cluster) => Ok(kafka::groups(cluster).await?),
        }
    }

    pub(super) async fn group(&self, name: &str) -> Result<GroupInfo, BenchError> {
        match self {
            Self::Native(client) => native::group(client, name).await,
            Self::Kafka(cluster) => Ok(kafka::group(cluster, name).await?),
        }
    }

    pub(super) async fn close(self) {
        if let Self::Native(client) = self {
            client.close().await;
        }
    }
}

/// Successive readings of the cluster's counters.
pub(super) enum Rounds {
    Native(native::Rounds),
    Kafka(kafka::Rounds),
}

impl Rounds {
    /// Returns the traffic since the previous call. The first call returns none.
    pub(super) async fn next(&mut self) -> Result<Round, BenchError> {
        match self {
            Self::Native(rounds) => rounds.next().await,
            Self::Kafka(rounds) => rounds.next().await,
        }
    }

    pub(super) async fn batches(&mut self, pick: &Pick) -> Result<BatchSample, BenchError> {
        match self {
            Self::Native(rounds) => rounds.batches(pick).await,
            Self::Kafka(rounds) => Ok(rounds.batches(pick).await?),
        }
    }

    pub(super) async fn settings(&mut self, topic: &str) -> Result<TopicSettings, BenchError> {
        match self {
            Self::Native(rounds) => rounds.settings(topic).await,
            Self::Kafka(rounds) => Ok(rounds.settings(topic).await?),
        }
    }
}

pub(super) async fn with_timeout<T, E: Into<BenchError>>(
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, BenchError> {
    let response = tokio::time::timeout(TIMEOUT, request).await;
    let response = response.map_err(|_| BenchError::TimedOut("a request timed out"))?;
    response.map_err(Into::into)
}

/// Returns whether a request failed for lack of a permission.
pub(super) fn is_denied(error: &BenchError) -> bool {
    let code = match error {
        BenchError::Client(error) => error.code(),
        BenchError::Kafka(KafkaError::Rejected { code, .. }) => *code,
        _ => return false,
    };
    matches!(
        code,
        ErrorCode::ClusterAuthorizationFailed
            | ErrorCode::TopicAuthorizationFailed
            | ErrorCode::GroupAuthorizationFailed
    )
}

/// Returns whether a topic belongs to the cluster itself.
pub(super) fn is_internal(topic: &str) -> bool {
    topic.starts_with("__")
}
