//! A complete description of a load. It names no file and has no credentials, so that it can be
//! sent to a worker.

use std::num::NonZeroU32;
use std::ops::Range;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::node::Membership;
use super::settings::{Commits, FetchWait, ProducerSettings};
use super::source::MARK_LEN;
use crate::BenchError;
use crate::options::{Keys, Kind, Load, SizeRange, StartFrom};
use crate::payload::Pool;
use crate::replay::{Captured, RecordShape};
use crate::schedule::Schedule;
use crate::target::{BenchTopics, Target};
use crate::window::Window;

/// Kafka's `buffer.memory`.
const BUFFER_BYTES: usize = 32 << 20;

/// The buffer memory of all producers together.
const TOTAL_BUFFER_BYTES: usize = 1 << 30;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// Distinguishes this run's records, groups and transactional ids.
    pub(super) id: u32,
    pub(super) topics: Vec<TopicPlan>,
    pub(crate) window: Window,
    /// The topic of each producer. Without any, consumers read the records that exist.
    pub(super) producers: Vec<usize>,
    pub(super) groups: Vec<GroupPlan>,
    /// Records per second of all topics.
    pub(super) rate: Option<NonZeroU32>,
    pub(super) count: Option<u64>,
    pub(super) keys: Option<Keys>,
    pub(super) key_count: u64,
    pub(super) size: SizeRange,
    /// The bytes that values are cut from.
    #[serde(serialize_with = "encode", deserialize_with = "decode")]
    pub(super) pool: Bytes,
    pub(super) in_flight: usize,
    pub(super) fetch_bytes: i32,
    pub(super) rebalance_every: Option<Duration>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct TopicPlan {
    pub(super) name: String,
    /// The offset in each partition at which the groups start.
    pub(super) starts: Vec<u64>,
    /// The end offset of each partition before the run.
    pub(super) ends: Vec<u64>,
    /// The topic's fraction of the rate.
    share: f64,
    pub(super) producers: ProducerSettings,
    /// The records of a replay. They replace the plan's keys, sizes and pool.
    pub(super) records: Option<RecordShape>,
    /// The number of groups that read the topic.
    pub(super) readers: u64,
    pub(super) fetch: FetchWait,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct GroupPlan {
    pub(super) topic: usize,
    /// The indexes of its members among those of all groups.
    pub(super) members: Range<usize>,
    pub(super) commits: Commits,
}

impl Plan {
    pub(super) async fn new(
        target: &Target,
        topics: &BenchTopics,
        kind: Kind,
        load: &Load,
    ) -> Result<Self, BenchError> {
        let ends = target.offsets(topics, StartFrom::Tail).await?;
        let starts = match kind {
            Kind::Consume => target.offsets(topics, StartFrom::Beginning).await?,
            _ => ends.clone(),
        };
        let topics = topics.names().zip(starts).zip(ends);
        let topics = topics.map(|((name, starts), ends)| TopicPlan {
            name: name.to_owned(),
            starts,
            ends,
            ..TopicPlan::default()
        });
        Self::with_topics(topics.collect(), kind, load)
    }

    fn with_topics(topics: Vec<TopicPlan>, kind: Kind, load: &Load) -> Result<Self, BenchError> {
        let options = &load.application;
        let mut window = match kind {
            Kind::Consume => Window::all(),
            _ => Window::new(load),
        };
        if options.backlog.is_some_and(|bytes| bytes > 0) {
            window.to = None;
        }
        let mut plan = Self {
            id: fastrand::u32(..),
            topics,
            window,
            producers: Vec::new(),
            groups: Vec::new(),
            rate: load.rate(),
            count: load.count.map(Into::into),
            keys: options.keys,
            key_count: options.key_count(),
            size: load.record_size,
            pool: Pool::new(load)?.into_bytes(),
            in_flight: load.in_flight(),
            fetch_bytes: load.fetch().try_into().unwrap_or(i32::MAX),
            rebalance_every: options.rebalance_every,
        };
        match &options.captured {
            Some(captured) => plan.add_captured_clients(captured),
            None => plan.add_clients(kind, load),
        }
        Ok(plan)
    }

    /// Gives every topic the same clients.
    fn add_clients(&mut self, kind: Kind, load: &Load) {
        let topics = self.topics.len();
        for topic in &mut self.topics {
            topic.share = 1.0 / topics as f64;
            topic.producers = ProducerSettings::of(load, topics);
        }
        if kind != Kind::Consume {
            self.producers = (0..topics).cycle().take(load.producers.get()).collect();
        }
        for group in 0..load.groups(kind) * topics {
            self.add_group(group % topics, load.consumers(), Commits::of(load));
        }
    }

    fn add_captured_clients(&mut self, captured: &Captured) {
        let rate = f64::from(captured.rate().get());
        for (index, shape) in captured.topics.iter().enumerate() {
            let topic = &mut self.topics[index];
            (topic.share, topic.fetch) = (shape.rate / rate, shape.fetch);
            topic.producers = shape.producers.clone();
            topic.records = Some(shape.records.clone());
            self.producers
                .extend(std::iter::repeat_n(index, shape.producers.count));
            for group in &shape.groups {
                self.add_group(index, group.members, group.commits);
            }
        }
    }

    fn add_group(&mut self, topic: usize, members: usize, commits: Commits) {
        let first = self.groups.last().map_or(0, |group| group.members.end);
        self.topics[topic].readers += 1;
        self.groups.push(GroupPlan {
            topic,
            members: first..first + members,
            commits,
        });
    }

    /// Returns the name of every group, with the index of its topic.
    pub(super) fn group_names(&self) -> impl Iterator<Item = (String, usize)> {
        let groups = self.groups.iter().enumerate();
        groups.map(|(index, group)| (self.name(index), group.topic))
    }

    /// Returns the name of a group, or the transactional id of a producer.
    pub(super) fn name(&self, index: usize) -> String {
        format!("bench-{:08x}-{index}", self.id)
    }

    /// Returns the topic of a producer.
    pub(super) fn topic(&self, producer: usize) -> &TopicPlan {
        &self.topics[self.producers[producer]]
    }

    pub(super) fn topic_of_group(&self, group: usize) -> &TopicPlan {
        &self.topics[self.groups[group].topic]
    }

    /// Returns the mean number of groups that read a record.
    pub(super) fn readers(&self) -> f64 {
        let topics = self.topics.iter();
        topics.map(|it| it.share * it.readers as f64).sum()
    }

    /// Returns the length of the longest transaction.
    pub(super) fn transaction(&self) -> Option<Duration> {
        let topics = self.topics.iter();
        topics.filter_map(|it| it.producers.transaction).max()
    }

    /// Returns the schedule of a producer in an open loop.
    pub(super) fn schedule(&self, producer: usize) -> Option<Schedule> {
        let topic = self.topic(producer);
        let rate = f64::from(self.rate?.get()) * topic.share / topic.producers.count as f64;
        Some(match &topic.records {
            Some(records) => Schedule::irregular(rate, records.burst, producer as u64),
            None => Schedule::even(rate, producer as f64 / self.producers.len() as f64),
        })
    }

    /// Returns how long due records may stay in the source, which saves a wake-up for each. They
    /// would linger anyway, unless they fill a batch, so this is part of the linger time.
    pub(super) fn slack(&self, producer: usize) -> Duration {
        let settings = &self.topic(producer).producers;
        let records = settings.batch_bytes / self.sizes(producer).to / 8;
        let eighth_of_batch = self.schedule(producer).map(|it| it.time_of(records));
        settings.linger.min(eighth_of_batch.unwrap_or_default())
    }

    /// Returns the range of a producer's value sizes.
    pub(super) fn sizes(&self, producer: usize) -> SizeRange {
        let Some(records) = &self.topic(producer).records else {
            return self.size;
        };
        let sizes = || records.value_sizes.iter().copied();
        SizeRange {
            from: sizes().min().unwrap_or(0),
            to: sizes().max().unwrap_or(0).max(MARK_LEN),
        }
    }

    /// Returns the bytes that a producer buffers. A closed loop keeps its buffer full, so it gets
    /// only enough to keep all requests in flight.
    pub(super) fn buffer_bytes(&self, producer: usize) -> usize {
        let (topic, largest) = (self.topic(producer), self.sizes(producer).to);
        let needed = match self.rate {
            Some(_) => usize::MAX,
            None => (topic.producers.batch_bytes.max(largest))
                .saturating_mul(topic.starts.len())
                .saturating_mul(self.in_flight.saturating_add(1)),
        };
        let allowed = BUFFER_BYTES.min(TOTAL_BUFFER_BYTES / self.producers.len());
        needed.min(allowed).max(2 * largest + 128)
    }

    /// Returns the membership of all groups when they are stable.
    pub(super) fn full_membership(&self) -> Membership {
        let mut sum = Membership::default();
        for group in &self.groups {
            let (members, partitions) =
                (group.members.len(), self.topics[group.topic].starts.len());
            sum.add(&Membership {
                members,
                readers: members.min(partitions),
                partitions,
            });
        }
        sum
    }

    /// Returns the plan of a command line, on one empty topic.
    #[cfg(test)]
    pub(super) fn parse(line: &str) -> (Self, Load) {
        let line = format!("e2e --application --warm-up 0s {line}");
        let load = crate::report::tests::load(&line.split_whitespace().collect::<Vec<_>>());
        let offsets = vec![0; load.total_partitions()];
        let topic = TopicPlan {
            name: "orders".to_owned(),
            starts: offsets.clone(),
            ends: offsets,
            ..TopicPlan::default()
        };
        (
            Self::with_topics(vec![topic], Kind::E2e, &load).unwrap(),
            load,
        )
    }
}

fn encode<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    BASE64_STANDARD.encode(bytes).serialize(serializer)
}

fn decode<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    let bytes = BASE64_STANDARD.decode(String::deserialize(deserializer)?);
    bytes.map(Bytes::from).map_err(serde::de::Error::custom)
}
