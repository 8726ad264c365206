//! Reads Millrace's own statistics. No record leaves the brokers.

use std::collections::BTreeMap;
use std::num::NonZeroU8;

use millrace_client::{BrokerInfo, Client, ErrorCode};
use millrace_engine::workload::{BatchSample, PartitionTraffic, ShardTraffic, TopicRequests};
use millrace_latency::ReplicasDocument;
use millrace_model::BrokerId;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;

use super::source::{
    BrokerState, GroupInfo, Round, SETTINGS, TopicInfo, TopicSettings, is_denied, is_internal,
    with_timeout,
};
use super::tally::Pick;
use crate::BenchError;
use crate::options::Setting;

pub(super) struct Rounds {
    client: Client,
    /// The last reading of each broker's shards.
    previous: BTreeMap<i64, Vec<ShardTraffic>>,
}

impl Rounds {
    pub(super) fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            previous: BTreeMap::new(),
        }
    }

    pub(super) async fn next(&mut self) -> Result<Round, BenchError> {
        let metadata = with_timeout(self.client.metadata(None)).await?;
        let mut round = Round::default();
        for topic in metadata
            .topics
            .into_iter()
            .filter(|it| !is_internal(&it.name))
        {
            let leaders = topic.leaders.iter().map(|it| Some(it.broker?.0.into()));
            let info = TopicInfo {
                leaders: leaders.collect(),
                name: topic.name,
                replicas: None,
            };
            round.topics.insert(topic.id.to_string(), info);
        }
        let mut tasks = JoinSet::new();
        for broker in metadata.brokers {
            let client = self.client.clone();
            tasks.spawn(async move { (i64::from(broker.id.0), shards(&client, &broker).await) });
        }
        let mut failure = None;
        for (broker, shards) in tasks.join_all().await {
            let state = match shards {
                Ok(shards) => self.advance(broker, shards, &mut round),
                Err(error) => {
                    failure = Some(error);
                    BrokerState::Unavailable
                }
            };
            round.brokers.insert(broker, state);
        }
        match failure.filter(|_| self.previous.is_empty()) {
            Some(error) => Err(explain(error)),
            None => Ok(round),
        }
    }

    fn advance(
        &mut self,
        broker: i64,
        shards: Vec<ShardTraffic>,
        round: &mut Round,
    ) -> BrokerState {
        let mut state = BrokerState::Available;
        if let Some(previous) = self.previous.get(&broker) {
            let restarted = ShardTraffic::default();
            for (index, now) in shards.iter().enumerate() {
                let before = previous.get(index).filter(|it| it.epoch == now.epoch);
                if before.is_none() {
                    state = BrokerState::Restarted;
                }
                add_increase(broker, before.unwrap_or(&restarted), now, round);
            }
        }
        self.previous.insert(broker, shards);
        state
    }

    pub(super) async fn batches(&self, pick: &Pick) -> Result<BatchSample, BenchError> {
        let (topic, partition, offset) = (&pick.name, pick.partition, pick.offset);
        let path = format!("/batches?topic={topic}&partition={partition}&offset={offset}");
        page(&self.client, BrokerId(pick.broker as u32), path).await
    }

    pub(super) async fn settings(&self, topic: &str) -> Result<TopicSettings, BenchError> {
        let described = self.client.describe_topic(topic).await?;
        let replicas = described.partitions.first().map(|it| it.replicas.len());
        let configs = described.configs.into_iter();
        let configs = configs.filter(|it| !it.is_default && SETTINGS.contains(&it.name.as_str()));
        let setting = |it: millrace_client::TopicConfig| Setting {
            name: it.name,
            value: it.value,
        };
        Ok(TopicSettings {
            replicas: replicas.and_then(|count| NonZeroU8::new(count.try_into().ok()?)),
            config: configs.map(setting).collect(),
        })
    }
}

fn explain(error: BenchError) -> BenchError {
    let reason = match &error {
        error if is_denied(error) => "capture needs the Describe permission on the cluster",
        BenchError::Client(error) if error.code() == ErrorCode::InvalidRequest => {
            "the brokers' release has no statistics for capture: use --kafka instead"
        }
        _ => return error,
    };
    BenchError::Run(reason.to_owned())
}

async fn shards(client: &Client, broker: &BrokerInfo) -> Result<Vec<ShardTraffic>, BenchError> {
    let mut shards = Vec::new();
    for shard in 0..broker.shards {
        let path = format!("/workload?shard={shard}");
        shards.push(with_timeout(page(client, broker.id, path)).await?);
    }
    Ok(shards)
}

async fn page<T: DeserializeOwned>(
    client: &Client,
    broker: BrokerId,
    path: String,
) -> Result<T, BenchError> {
    let json = client.observe_at(broker, path).await?;
    Ok(serde_json::from_str(&json).map_err(std::io::Error::from)?)
}

/// Adds the difference between two readings of a shard. A counter that fell has started again.
fn add_increase(broker: i64, before: &ShardTraffic, now: &ShardTraffic, round: &mut Round) {
    let increase = |before: u64, now: u64| now.checked_sub(before).unwrap_or(now);
    round.omitted_partitions += now.omitted_partitions;
    for (topic, partitions) in &now.partitions {
        let earlier = before.partitions.get(topic).into_iter().flatten();
        let earlier: BTreeMap<_, _> = earlier.map(|it| (it.partition, *it)).collect();
        for now in partitions {
            let before = earlier.get(&now.partition).copied().unwrap_or_default();
            let traffic = PartitionTraffic {
                records: increase(before.records, now.records),
                bytes: increase(before.bytes, now.bytes),
                consumed: increase(before.consumed, now.consumed),
                ..*now
            };
            round.partitions.push((topic.clone(), broker, traffic));
        }
    }
    let before = Some(&before.requests).filter(|it| it.since_us == now.requests.since_us);
    for (topic, now) in &now.requests.topics {
        let before = before.and_then(|it| it.topics.get(topic).copied());
        let before = before.unwrap_or_default();
        let requests = TopicRequests {
            acks: [0, 1, 2].map(|index| increase(before.acks[index], now.acks[index])),
            requests: now.requests - before.requests,
            batches: increase(before.batches, now.batches),
            records: increase(before.records, now.records),
            bytes: increase(before.bytes, now.bytes),
            shared: increase(before.shared, now.shared),
            spread_ms: increase(before.spread_ms, now.spread_ms),
            ..*now
        };
        round.requests.push((topic.clone(), broker, requests));
    }
    for (group, now) in &now.requests.commits {
        let before = before.and_then(|it| it.commits.get(group).copied());
        *round.commits.entry(group.clone()).or_default() += increase(before.unwrap_or(0), *now);
    }
}

pub(super) async fn hidden_topics(client: &Client) -> Option<String> {
    let json = with_timeout(client.observe("/replicas")).await.ok()?;
    let hidden = serde_json::from_str::<ReplicasDocument>(&json)
        .ok()?
        .hidden_topics;
    (hidden > 0).then(|| {
        format!("at least {hidden} of the topics, which may be internal, are left out, because the Describe permission on them is missing")
    })
}

pub(super) async fn groups(client: &Client) -> Result<Vec<String>, BenchError> {
    let groups = client.list_groups().await?.into_iter();
    let is_empty = |state: &str| state.eq_ignore_ascii_case("empty");
    let groups = groups.filter(|it| !is_empty(&it.state) && it.protocol_type == "consumer");
    Ok(groups.map(|it| it.group).collect())
}

pub(super) async fn group(client: &Client, name: &str) -> Result<GroupInfo, BenchError> {
    let mut group = GroupInfo::default();
    let members = client.describe_group(name).await?.members;
    for assignment in members.into_iter().flat_map(|member| member.current) {
        group.add_assignment(assignment.topic, assignment.partitions);
    }
    Ok(group)
}
