//! Reads what the Kafka protocol reveals: end offsets, settings, groups and samples of batches.

use std::collections::BTreeMap;
use std::num::NonZeroU8;

use millrace_engine::workload::{BatchSample, PartitionTraffic};
use millrace_kafka::{
    ApiKey, CONSUMER_PROTOCOL_TYPE, Call, ConsumerGroupDescribeRequest, ConsumerProtocolAssignment,
    DescribeConfigsRequest, DescribeConfigsResource, DescribeGroupsRequest, FetchPartition,
    FetchRequest, FetchTopic, ListGroupsRequest, ListOffsetsPartition, ListOffsetsRequest,
    ListOffsetsResponse, ListOffsetsTopic, MetadataRequest, MetadataResponse,
};
use millrace_model::ErrorCode;
use tokio::task::JoinSet;

use super::source::{
    BrokerState, GroupInfo, Round, SETTINGS, TopicInfo, TopicSettings, is_internal, with_timeout,
};
use super::tally::Pick;
use crate::kafka::{Cluster, Connection, Coordinator, CoordinatorKey, address, check_error_code};
use crate::options::Setting;
use crate::{BenchError, KafkaError};

/// A sample has at least one batch, and otherwise at most this many bytes.
const SAMPLE_BYTES: i32 = 256 << 10;

/// Kafka's resource type of a topic, and its `DEFAULT_CONFIG` source.
const TOPIC: i8 = 2;
const DEFAULT: i8 = 5;

/// The ListOffsets timestamp of the end offset.
const LATEST: i64 = -1;

const INCOMPLETE: KafkaError = KafkaError::Protocol("the response is incomplete");

pub(super) struct Rounds {
    cluster: Cluster,
    addresses: BTreeMap<i64, String>,
    /// The connections to the brokers that responded in the last round.
    connections: BTreeMap<i64, Connection>,
    /// The last known end offsets, by topic key. `None` before the first round.
    ends: Option<BTreeMap<String, Vec<Option<u64>>>>,
}

impl Rounds {
    pub(super) fn new(cluster: &Cluster) -> Self {
        Self {
            cluster: cluster.clone(),
            addresses: BTreeMap::new(),
            connections: BTreeMap::new(),
            ends: None,
        }
    }

    pub(super) async fn next(&mut self) -> Result<Round, BenchError> {
        let metadata = self.metadata().await?;
        let brokers = metadata.brokers.iter();
        self.addresses = brokers
            .map(|it| (it.node_id.into(), address(&it.host, it.port)))
            .collect();
        let mut round = Round {
            topics: topics(metadata),
            ..Round::default()
        };
        let mut tasks = JoinSet::new();
        for (&broker, address) in &self.addresses {
            let (cluster, address) = (self.cluster.clone(), address.clone());
            let request = end_offsets_request(&round.topics, broker);
            let listing = async move {
                let mut connection = cluster.connect(&address).await?;
                Ok::<_, KafkaError>((connection.call(request).await?, connection))
            };
            tasks.spawn(async move { (broker, with_timeout(listing).await) });
        }
        // A partition that appears later has started at offset zero.
        let start = self.ends.is_some().then_some(0);
        let ends = self.ends.get_or_insert_default();
        for (key, topic) in &round.topics {
            let ends = ends.entry(key.clone()).or_default();
            ends.resize(ends.len().max(topic.leaders.len()), start);
        }
        self.connections.clear();
        for (broker, listing) in tasks.join_all().await {
            round.brokers.insert(broker, BrokerState::Unavailable);
            if let Ok((response, connection)) = listing {
                round.brokers.insert(broker, BrokerState::Available);
                add_increase(ends, broker, response, &mut round);
                self.connections.insert(broker, connection);
            }
        }
        Ok(round)
    }

    async fn metadata(&self) -> Result<MetadataResponse, BenchError> {
        let mut connection = self.cluster.connect_to_any().await?;
        let request = MetadataRequest {
            topics: None,
            ..MetadataRequest::default()
        };
        with_timeout(connection.call(request)).await
    }

    pub(super) async fn batches(&mut self, pick: &Pick) -> Result<BatchSample, KafkaError> {
        let partition = FetchPartition {
            partition: pick.partition.cast_signed(),
            fetch_offset: pick.offset.cast_signed(),
            partition_max_bytes: SAMPLE_BYTES,
            ..FetchPartition::default()
        };
        let request = FetchRequest {
            topics: vec![FetchTopic {
                topic: pick.name.clone(),
                partitions: vec![partition],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let topic = self.call(pick.broker, request).await?.responses.pop();
        let data = topic
            .and_then(|mut it| it.partitions.pop())
            .ok_or(INCOMPLETE)?;
        check_error_code(ApiKey::Fetch, data.error_code, None)?;
        Ok(BatchSample::of(&data.records.into_bytes()))
    }

    pub(super) async fn settings(&mut self, topic: &str) -> Result<TopicSettings, KafkaError> {
        let request = DescribeConfigsRequest {
            resources: vec![DescribeConfigsResource {
                resource_type: TOPIC,
                resource_name: topic.to_owned(),
                configuration_keys: Some(SETTINGS.map(str::to_owned).into()),
            }],
            ..DescribeConfigsRequest::default()
        };
        let broker = *self.connections.keys().next().ok_or(KafkaError::Closed)?;
        let result = self.call(broker, request).await?.results.pop();
        let result = result.ok_or(INCOMPLETE)?;
        check_error_code(ApiKey::DescribeConfigs, result.error_code, None)?;
        let configs = result.configs.into_iter();
        let configs = configs.filter(|it| it.config_source != DEFAULT);
        let setting = |(name, value): (String, Option<String>)| {
            Some(Setting {
                name,
                value: value?,
            })
        };
        Ok(TopicSettings {
            replicas: None,
            config: configs
                .filter_map(|it| setting((it.name, it.value)))
                .collect(),
        })
    }

    /// A connection whose request fails or is cancelled is not used again.
    async fn call<R: Call>(&mut self, broker: i64, request: R) -> Result<R::Response, KafkaError> {
        let mut connection = self.connections.remove(&broker).ok_or(KafkaError::Closed)?;
        let response = connection.call(request).await?;
        self.connections.insert(broker, connection);
        Ok(response)
    }
}

fn topics(metadata: MetadataResponse) -> BTreeMap<String, TopicInfo> {
    let topics = metadata.topics.into_iter().filter_map(|mut topic| {
        let name = topic.name.filter(|name| !is_internal(name))?;
        topic.partitions.sort_by_key(|it| it.partition_index);
        let replicas = topic.partitions.first()?.replica_nodes.len();
        let leaders = topic.partitions.iter().map(|it| it.leader_id);
        let info = TopicInfo {
            leaders: leaders.map(|id| (id >= 0).then_some(id.into())).collect(),
            replicas: NonZeroU8::new(replicas.try_into().unwrap_or(u8::MAX)),
            name,
        };
        Some((format!("{} {}", info.name, topic.topic_id), info))
    });
    topics.collect()
}

fn end_offsets_request(topics: &BTreeMap<String, TopicInfo>, broker: i64) -> ListOffsetsRequest {
    let topics = topics.values().map(|topic| {
        let led = (0..)
            .zip(&topic.leaders)
            .filter(|(_, it)| **it == Some(broker));
        let partitions = led.map(|(partition_index, _)| ListOffsetsPartition {
            partition_index,
            timestamp: LATEST,
            ..ListOffsetsPartition::default()
        });
        ListOffsetsTopic {
            name: topic.name.clone(),
            partitions: partitions.collect(),
        }
    });
    ListOffsetsRequest {
        replica_id: -1,
        topics: topics.filter(|it| !it.partitions.is_empty()).collect(),
        ..ListOffsetsRequest::default()
    }
}

fn add_increase(
    ends: &mut BTreeMap<String, Vec<Option<u64>>>,
    broker: i64,
    response: ListOffsetsResponse,
    round: &mut Round,
) {
    let keys: BTreeMap<_, _> = round
        .topics
        .iter()
        .map(|(key, it)| (&it.name, key))
        .collect();
    for topic in response.topics {
        let Some(&key) = keys.get(&topic.name) else {
            continue;
        };
        for listed in topic.partitions.iter().filter(|it| it.error_code == 0) {
            let slot = ends
                .get_mut(key)
                .and_then(|it| it.get_mut(listed.partition_index as usize));
            let (Some(slot), Ok(end)) = (slot, u64::try_from(listed.offset)) else {
                continue;
            };
            let traffic = PartitionTraffic {
                partition: listed.partition_index.cast_unsigned(),
                end,
                records: end.saturating_sub(slot.replace(end).unwrap_or(end)),
                ..PartitionTraffic::default()
            };
            round.partitions.push((key.clone(), broker, traffic));
        }
    }
}

/// Lists the groups of the brokers that can be reached.
pub(super) async fn groups(cluster: &Cluster) -> Result<Vec<String>, KafkaError> {
    let mut names = Vec::new();
    for broker in cluster.metadata(None).await?.brokers {
        if let Ok(mut connection) = cluster.connect(&address(&broker.host, broker.port)).await {
            let listed = connection.call(ListGroupsRequest::default()).await?.groups;
            let listed = listed.into_iter().filter(|it| {
                it.protocol_type == CONSUMER_PROTOCOL_TYPE && it.group_state != "Empty"
            });
            names.extend(listed.map(|it| it.group_id));
        }
    }
    Ok(names)
}

/// Describes a group of the consumer protocol, or else of the classic protocol.
pub(super) async fn group(cluster: &Cluster, name: &str) -> Result<GroupInfo, KafkaError> {
    let mut coordinator = Coordinator::new(cluster, CoordinatorKey::Group(name.to_owned()));
    let (mut group, unsigned) = (GroupInfo::default(), |list: Vec<i32>| {
        list.into_iter().map(i32::cast_unsigned).collect()
    });
    let request = ConsumerGroupDescribeRequest {
        group_ids: vec![name.to_owned()],
        include_authorized_operations: false,
    };
    let code = |it: &millrace_kafka::ConsumerGroupDescribeResponse| {
        it.groups.first().map_or(0, |group| group.error_code)
    };
    match coordinator.call(request, code).await {
        Ok(response) => {
            let members = response.groups.into_iter().flat_map(|it| it.members);
            for topic in members.flat_map(|it| it.assignment.topic_partitions) {
                group.add_assignment(topic.topic_name, unsigned(topic.partitions));
            }
            return Ok(group);
        }
        Err(KafkaError::Unsupported(_))
        | Err(KafkaError::Rejected {
            code: ErrorCode::GroupIdNotFound | ErrorCode::UnsupportedVersion,
            ..
        }) => {}
        Err(error) => return Err(error),
    }
    let request = DescribeGroupsRequest {
        groups: vec![name.to_owned()],
        include_authorized_operations: false,
    };
    let described = coordinator.call(request, |it| {
        it.groups.first().map_or(0, |it| it.error_code)
    });
    for member in described
        .await?
        .groups
        .into_iter()
        .flat_map(|it| it.members)
    {
        // A member has no assignment during a rebalance.
        if let Ok((_, assignment)) = ConsumerProtocolAssignment::decode(member.member_assignment) {
            for topic in assignment.assigned_partitions {
                group.add_assignment(topic.topic, unsigned(topic.partitions));
            }
        }
    }
    Ok(group)
}
