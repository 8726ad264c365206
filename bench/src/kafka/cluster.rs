//! Admin and metadata requests to a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU8;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use millrace_kafka::{
    ApiKey, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, DeleteGroupsRequest,
    DeleteTopicsRequest, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
    MetadataRequest, MetadataRequestTopic, MetadataResponse,
};
use millrace_model::{ErrorCode, Offset, PartitionId, TopicId};
use tokio::sync::Mutex;

use super::connection::Connection;
use super::security::Security;
use super::{
    Coordinator, CoordinatorKey, FetchStream, KafkaError, ProduceAcks, ProduceSender, Retry,
    address, check_error_code, produce,
};
use crate::BenchError;
use crate::options::{Access, AcksOption, StartFrom};

/// Timeout for requests that change the cluster.
const ADMIN_TIMEOUT_MS: i32 = 30_000;

/// The ListOffsets timestamp that requests the log start offset.
const EARLIEST: i64 = -2;

/// The ListOffsets timestamp that requests the latest offset.
const LATEST: i64 = -1;

/// First CreateTopics version that can use the broker's default replication factor.
const DEFAULT_REPLICATION_SINCE: i16 = 4;

/// The time for which one Metadata response serves the connections to a topic's partitions. One
/// request for each would make the broker describe every partition as often as there are partitions.
const LEADERS_VALIDITY: Duration = Duration::from_secs(1);

/// The address of each partition's leader, if it has one.
pub(crate) type Leaders = Vec<Option<Arc<str>>>;

/// A cluster, reached through any of its brokers.
#[derive(Clone)]
pub(crate) struct Cluster {
    /// The bootstrap brokers, followed by those in the first metadata.
    addresses: Arc<[String]>,
    /// The index of the address that responded last.
    preferred: Arc<AtomicUsize>,
    security: Arc<Security>,
    /// By topic, with the time of the response.
    recent_leaders: Arc<Mutex<BTreeMap<String, (Leaders, Instant)>>>,
}

impl Cluster {
    /// Discovers the cluster from a comma-separated list of brokers.
    pub(crate) async fn discover(bootstrap: &str, access: &Access) -> Result<Self, BenchError> {
        let listed = bootstrap
            .split(',')
            .map(str::trim)
            .filter(|address| !address.is_empty());
        let mut cluster = Self {
            addresses: listed.map(str::to_owned).collect(),
            preferred: Arc::default(),
            recent_leaders: Arc::default(),
            security: Arc::new(Security::new(access).map_err(BenchError::Options)?),
        };
        if cluster.addresses.is_empty() {
            return Err(BenchError::Options("--kafka names no broker".to_owned()));
        }
        let metadata = cluster.metadata(None).await.map_err(|error| match error {
            KafkaError::Closed | KafkaError::Protocol(_) => BenchError::Run(format!(
                "{bootstrap}: {error}; check whether the listener requires --tls or --credentials"
            )),
            error => error.into(),
        })?;
        let metadata = metadata
            .brokers
            .iter()
            .map(|broker| address(&broker.host, broker.port));
        cluster.addresses = cluster.addresses.iter().cloned().chain(metadata).collect();
        Ok(cluster)
    }

    /// Connects to one broker.
    pub(crate) async fn connect(&self, address: &str) -> Result<Connection, KafkaError> {
        Connection::open(address, &self.security).await
    }

    /// Connects to the first broker that responds.
    pub(crate) async fn connect_to_any(&self) -> Result<Connection, KafkaError> {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut failure = KafkaError::Closed;
        for index in (first..self.addresses.len()).chain(0..first) {
            match self.connect(&self.addresses[index]).await {
                Err(error) if error.is_retriable() => failure = error,
                result => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return result;
                }
            }
        }
        Err(failure)
    }

    /// Creates a topic. Returns its id, or zero if the broker does not report one.
    pub(crate) async fn create_topic(
        &self,
        name: &str,
        partitions: u32,
        replicas: Option<NonZeroU8>,
        configs: &[(&str, &str)],
    ) -> Result<TopicId, KafkaError> {
        let mut connection = self.connect_to_any().await?;
        let api = ApiKey::CreateTopics;
        let by_default = connection.version(api)? >= DEFAULT_REPLICATION_SINCE;
        let configs = configs.iter().map(|(name, value)| CreatableTopicConfig {
            name: (*name).to_owned(),
            value: Some((*value).to_owned()),
        });
        let topic = CreatableTopic {
            name: name.to_owned(),
            num_partitions: i32::try_from(partitions).unwrap_or(i32::MAX),
            replication_factor: match replicas {
                Some(replicas) => i16::from(replicas.get()),
                None if by_default => -1,
                None => 1,
            },
            configs: configs.collect(),
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest {
            topics: vec![topic],
            timeout_ms: ADMIN_TIMEOUT_MS,
            ..CreateTopicsRequest::default()
        };
        let mut response = connection.call(request).await?;
        let created = response.topics.pop();
        let created = created.ok_or(KafkaError::Protocol(
            "the response does not contain the topic",
        ))?;
        check_error_code(api, created.error_code, created.error_message)?;
        Ok(created.topic_id)
    }

    /// Deletes a topic.
    pub(crate) async fn delete_topic(&self, name: &str) -> Result<(), KafkaError> {
        let mut connection = self.connect_to_any().await?;
        let request = DeleteTopicsRequest {
            topic_names: vec![name.to_owned()],
            timeout_ms: ADMIN_TIMEOUT_MS,
            ..DeleteTopicsRequest::default()
        };
        let mut response = connection.call(request).await?;
        let result = response.responses.pop();
        let result = result.ok_or(KafkaError::Protocol(
            "the response does not contain the topic",
        ))?;
        check_error_code(
            ApiKey::DeleteTopics,
            result.error_code,
            result.error_message,
        )
    }

    /// Deletes a group, if it exists.
    pub(crate) async fn delete_group(&self, group: &str) -> Result<(), KafkaError> {
        let request = DeleteGroupsRequest {
            groups_names: vec![group.to_owned()],
        };
        let mut coordinator = Coordinator::new(self, CoordinatorKey::Group(group.to_owned()));
        let deleted = coordinator.call(request, |response| {
            response.results.first().map_or(0, |group| group.error_code)
        });
        match deleted.await {
            Ok(_)
            | Err(KafkaError::Rejected {
                code: ErrorCode::GroupIdNotFound,
                ..
            }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the ids of the brokers that respond. Metadata can still list one that has died.
    pub(crate) async fn brokers(&self) -> Result<Vec<i64>, KafkaError> {
        let mut live = Vec::new();
        for broker in self.metadata(None).await?.brokers {
            if self
                .connect(&address(&broker.host, broker.port))
                .await
                .is_ok()
            {
                live.push(broker.node_id.into());
            }
        }
        Ok(live)
    }

    /// Returns the current leaders of a topic.
    pub(crate) async fn leaders(&self, topic: &str) -> Result<Leaders, KafkaError> {
        let mut metadata = self.metadata(Some(topic)).await?;
        let mut described = metadata.topics.pop().ok_or(KafkaError::NoLeader)?;
        check_error_code(
            ApiKey::Metadata,
            described.error_code,
            Some(format!("topic {topic}")),
        )?;
        if described.partitions.is_empty() {
            return Err(KafkaError::NoLeader);
        }
        described
            .partitions
            .sort_by_key(|partition| partition.partition_index);
        let leaders = described.partitions.iter().map(|partition| {
            let leader = metadata
                .brokers
                .iter()
                .find(|broker| broker.node_id == partition.leader_id)?;
            Some(address(&leader.host, leader.port).into())
        });
        Ok(leaders.collect())
    }

    /// Returns the start or end offset of every partition. Waits until all leaders serve requests,
    /// because metadata can name a leader before that broker knows of the partition.
    pub(crate) async fn offsets(&self, topic: &str, at: StartFrom) -> Result<Vec<u64>, KafkaError> {
        let mut retry = Retry::new();
        loop {
            match self.list_offsets(topic, at).await {
                Ok(offsets) => return Ok(offsets),
                Err(error) => retry.back_off(error).await?,
            }
        }
    }

    async fn list_offsets(&self, topic: &str, at: StartFrom) -> Result<Vec<u64>, KafkaError> {
        let leaders = self.leaders(topic).await?;
        let mut offsets = vec![None; leaders.len()];
        for leader in leaders.iter().collect::<BTreeSet<_>>() {
            let mut connection = self
                .connect(leader.as_ref().ok_or(KafkaError::NoLeader)?)
                .await?;
            let led_partitions: Vec<i32> = (0..)
                .zip(&leaders)
                .filter_map(|(partition, other)| (other == leader).then_some(partition))
                .collect();
            for (partition, offset) in
                offsets_at(&mut connection, topic, led_partitions, at).await?
            {
                if let Some(slot) = offsets.get_mut(partition) {
                    *slot = Some(offset);
                }
            }
        }
        offsets
            .into_iter()
            .collect::<Option<_>>()
            .ok_or(MISSING_PARTITION)
    }

    /// Returns the offset after the last record visible to consumers.
    pub(crate) async fn end_offset(
        &self,
        topic: &str,
        partition: PartitionId,
    ) -> Result<Offset, KafkaError> {
        let mut connection = self.connect_to_leader(topic, partition).await?;
        let leader_offsets = offsets_at(
            &mut connection,
            topic,
            vec![index(partition)],
            StartFrom::Tail,
        )
        .await?;
        Ok(Offset(leader_offsets.first().ok_or(MISSING_PARTITION)?.1))
    }

    /// Opens a producer for a partition.
    pub(crate) async fn producer(
        &self,
        topic: &str,
        partition: PartitionId,
        acks: AcksOption,
    ) -> Result<(ProduceSender, ProduceAcks), KafkaError> {
        let connection = self.connect_to_leader(topic, partition).await?;
        produce::split(connection, topic, index(partition), acks)
    }

    /// Opens a consumer at `position` that fetches up to `max_bytes` per request.
    pub(crate) async fn consumer(
        &self,
        topic: &str,
        partition: PartitionId,
        position: Offset,
        max_bytes: u64,
    ) -> Result<FetchStream, KafkaError> {
        let connection = self.connect_to_leader(topic, partition).await?;
        FetchStream::new(connection, topic, index(partition), position, max_bytes)
    }

    async fn connect_to_leader(
        &self,
        topic: &str,
        partition: PartitionId,
    ) -> Result<Connection, KafkaError> {
        let leader_in = |leaders: &Leaders| leaders.get(partition.0 as usize)?.clone();
        let mut recent = self.recent_leaders.lock().await;
        let valid = recent
            .get(topic)
            .filter(|(_, at)| at.elapsed() < LEADERS_VALIDITY);
        let mut leader = valid.and_then(|(leaders, _)| leader_in(leaders));
        if leader.is_none() {
            let leaders = self.leaders(topic).await?;
            leader = leader_in(&leaders);
            recent.insert(topic.to_owned(), (leaders, Instant::now()));
        }
        drop(recent);
        self.connect(&leader.ok_or(KafkaError::NoLeader)?).await
    }

    pub(crate) async fn metadata(
        &self,
        topic: Option<&str>,
    ) -> Result<MetadataResponse, KafkaError> {
        let mut connection = self.connect_to_any().await?;
        let topic = topic.map(|name| MetadataRequestTopic {
            name: Some(name.to_owned()),
            ..MetadataRequestTopic::default()
        });
        let request = MetadataRequest {
            topics: Some(topic.into_iter().collect()),
            // Versions below 4 cannot disable auto-creation.
            allow_auto_topic_creation: connection.version(ApiKey::Metadata)? < 4,
            ..MetadataRequest::default()
        };
        connection.call(request).await
    }
}

const MISSING_PARTITION: KafkaError =
    KafkaError::Protocol("the response does not contain the partition");

/// Returns the offsets of partitions that one broker leads, by partition.
async fn offsets_at(
    connection: &mut Connection,
    topic: &str,
    partitions: Vec<i32>,
    at: StartFrom,
) -> Result<Vec<(usize, u64)>, KafkaError> {
    let timestamp = match at {
        StartFrom::Beginning => EARLIEST,
        StartFrom::Tail => LATEST,
    };
    let partitions = partitions
        .into_iter()
        .map(|partition_index| ListOffsetsPartition {
            partition_index,
            timestamp,
            ..ListOffsetsPartition::default()
        });
    let request = ListOffsetsRequest {
        replica_id: -1,
        topics: vec![ListOffsetsTopic {
            name: topic.to_owned(),
            partitions: partitions.collect(),
        }],
        ..ListOffsetsRequest::default()
    };
    let topics = connection.call(request).await?.topics;
    let offsets = topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .map(|partition| {
            check_error_code(ApiKey::ListOffsets, partition.error_code, None)?;
            let offset = u64::try_from(partition.offset)
                .map_err(|_| KafkaError::Protocol("an offset is negative"))?;
            Ok((partition.partition_index as usize, offset))
        });
    offsets.collect()
}

fn index(partition: PartitionId) -> i32 {
    i32::try_from(partition.0).unwrap_or(i32::MAX)
}
