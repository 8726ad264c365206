//! A complete description of a load. It names no file and has no credentials, so that it can be
//! sent to a worker.

use std::num::NonZeroU32;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::node::Membership;
use crate::BenchError;
use crate::options::{AcksOption, CompressionOption, Keys, Kind, Load, SizeRange, StartFrom};
use crate::payload::Pool;
use crate::shape::BatchSize;
use crate::target::{BenchTopics, Target};
use crate::window::Window;

/// The default linger time, as in the OpenMessaging Benchmark's Kafka drivers.
const LINGER: Duration = Duration::from_millis(1);

/// The default bytes per batch.
const BATCH_BYTES: u64 = 64 << 10;

/// Kafka's `auto.commit.interval.ms`.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);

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
    /// Producers of all topics. Without any, consumers read the records that exist.
    pub(super) producers: usize,
    /// Groups per topic.
    pub(super) groups: usize,
    /// Members per group.
    pub(super) members: usize,
    pub(super) rate: Option<NonZeroU32>,
    pub(super) count: Option<u64>,
    pub(super) keys: Option<Keys>,
    pub(super) key_count: u64,
    pub(super) size: SizeRange,
    /// The bytes that values are cut from.
    #[serde(serialize_with = "encode", deserialize_with = "decode")]
    pub(super) pool: Bytes,
    pub(super) batch_bytes: usize,
    /// The limit with keys and headers. `--batch` alone sets none.
    encoded_batch_bytes: Option<u64>,
    pub(super) linger: Duration,
    pub(super) in_flight: usize,
    pub(super) acks: AcksOption,
    pub(super) compression: CompressionOption,
    pub(super) idempotent: bool,
    pub(super) transaction: Option<Duration>,
    pub(super) fetch_bytes: i32,
    pub(super) commit_interval: Duration,
    pub(super) rebalance_every: Option<Duration>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct TopicPlan {
    pub(super) name: String,
    /// The offset in each partition at which the groups start.
    pub(super) starts: Vec<u64>,
    /// The end offset of each partition before the run.
    pub(super) ends: Vec<u64>,
}

impl Plan {
    /// Returns how long due records may stay in the source, which saves a wake-up for each. They
    /// would linger anyway, unless they fill a batch, so this is part of the linger time.
    pub(super) fn slack(&self) -> Duration {
        let records = self.batch_bytes / self.size.to / 8 * self.producers;
        let eighth_of_batch = self
            .rate
            .map(|rate| Duration::from_secs(records as u64) / rate.get());
        self.linger.min(eighth_of_batch.unwrap_or_default())
    }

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
        });
        Self::with_topics(topics.collect(), kind, load)
    }

    fn with_topics(topics: Vec<TopicPlan>, kind: Kind, load: &Load) -> Result<Self, BenchError> {
        let options = &load.application;
        let (mut window, producers) = match kind {
            Kind::Consume => (Window::all(), 0),
            _ => (Window::new(load), load.producers.get()),
        };
        if options.backlog.is_some_and(|bytes| bytes > 0) {
            window.to = None;
        }
        let by_records = load
            .batch
            .map(|records| u64::from(records.get()) * load.record_size.mean());
        let batch_bytes = by_records.into_iter().chain(load.batch_bytes).min();
        Ok(Self {
            id: fastrand::u32(..),
            topics,
            window,
            producers,
            groups: load.groups(kind),
            members: load.consumers(),
            rate: load.rate(),
            count: load.count.map(Into::into),
            keys: options.keys,
            key_count: options.key_count(),
            size: load.record_size,
            pool: Pool::new(load)?.into_bytes(),
            batch_bytes: batch_bytes.unwrap_or(BATCH_BYTES) as usize,
            encoded_batch_bytes: load
                .batch_bytes
                .or(load.batch.is_none().then_some(BATCH_BYTES)),
            linger: load.linger.unwrap_or(LINGER),
            in_flight: load.in_flight(),
            acks: load.acks,
            compression: load.compression,
            idempotent: load.is_idempotent(),
            transaction: options.transaction,
            fetch_bytes: load.fetch().try_into().unwrap_or(i32::MAX),
            commit_interval: options.commit_interval.unwrap_or(COMMIT_INTERVAL),
            rebalance_every: options.rebalance_every,
        })
    }

    pub(super) fn batch_limit(&self) -> BatchSize {
        BatchSize {
            values: self.batch_bytes,
            encoded: self
                .encoded_batch_bytes
                .map_or(usize::MAX, |bytes| bytes as usize),
        }
    }

    /// Returns the name of every group, with the index of its topic.
    pub(super) fn group_names(&self) -> impl Iterator<Item = (String, usize)> {
        (0..self.groups * self.topics.len())
            .map(|group| (self.name(group), group % self.topics.len()))
    }

    /// Returns the name of a group, or the transactional id of a producer.
    pub(super) fn name(&self, index: usize) -> String {
        format!("bench-{:08x}-{index}", self.id)
    }

    /// Returns the topic of a producer or a group.
    pub(super) fn topic(&self, index: usize) -> &TopicPlan {
        &self.topics[index % self.topics.len()]
    }

    /// Returns the bytes that a producer buffers. A closed loop keeps its buffer full, so it gets
    /// only enough to keep all requests in flight.
    pub(super) fn buffer_bytes(&self, partitions: usize) -> usize {
        let needed = match self.rate {
            Some(_) => usize::MAX,
            None => self
                .batch_bytes
                .max(self.size.to)
                .saturating_mul(partitions)
                .saturating_mul(self.in_flight.saturating_add(1)),
        };
        let allowed = BUFFER_BYTES.min(TOTAL_BUFFER_BYTES / self.producers);
        needed.min(allowed).max(2 * self.size.to + 128)
    }

    /// Returns the membership of all groups when they are stable.
    pub(super) fn full_membership(&self) -> Membership {
        let partitions = self.topics.iter().map(|topic| topic.starts.len());
        Membership {
            members: self.groups * self.topics.len() * self.members,
            readers: self.groups
                * partitions
                    .clone()
                    .map(|count| count.min(self.members))
                    .sum::<usize>(),
            partitions: self.groups * partitions.sum::<usize>(),
        }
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
