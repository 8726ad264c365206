//! Adds up the rounds of a capture, and chooses the batches to sample. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_engine::workload::{BatchSample, PartitionTraffic, TopicRequests};

use super::commits::Probe;
use super::source::{BrokerState, GroupInfo, Round, TopicInfo, TopicSettings};
use crate::application::Commits;

/// The samples of a round, apart from one for each active topic that has none yet.
const PICKS: u64 = 16;

/// A topic with this many samples gets no more, so that a long capture takes no more memory.
const MAX_SAMPLES: usize = 1_024;

/// A place at which to sample batches.
pub(super) struct Pick {
    /// The topic's key.
    pub(super) topic: String,
    pub(super) name: String,
    pub(super) broker: i64,
    pub(super) partition: u32,
    pub(super) offset: u64,
    /// How often it was drawn.
    pub(super) weight: u64,
}

#[derive(Default)]
pub(super) struct Tally {
    /// The time of the last round.
    pub(super) seconds: f64,
    pub(super) topics: BTreeMap<String, TopicTally>,
    pub(super) groups: BTreeMap<String, GroupInfo>,
    /// The OffsetCommit requests that Millrace has counted, by group.
    pub(super) commits: BTreeMap<String, u64>,
    pub(super) watched_commits: BTreeMap<String, Commits>,
    pub(super) notes: BTreeSet<String>,
    pub(super) brokers: BTreeMap<i64, BrokerState>,
    has_outage: bool,
}

#[derive(Default)]
pub(super) struct TopicTally {
    pub(super) info: TopicInfo,
    pub(super) settings: Option<TopicSettings>,
    /// The time for which the topic was observed.
    pub(super) seconds: f64,
    /// When it was found to be gone.
    pub(super) gone_at: Option<f64>,
    /// Records by partition.
    pub(super) records: BTreeMap<u32, u64>,
    pub(super) bytes: u64,
    pub(super) consumed: u64,
    /// `producers` is the most that one broker had in one round.
    pub(super) requests: TopicRequests,
    /// Each sample with its partition and its weight.
    pub(super) samples: Vec<(u32, u64, BatchSample)>,
    pub(super) missing_permissions: BTreeSet<&'static str>,
}

impl Tally {
    /// Adds the round that started at `at`, and returns where to sample its batches.
    pub(super) fn add(&mut self, round: Round, at: Duration) -> Vec<Pick> {
        let elapsed = at.as_secs_f64() - self.seconds;
        (self.seconds, self.has_outage) = (at.as_secs_f64(), false);
        self.add_brokers(&round.brokers);
        for (key, topic) in &mut self.topics {
            let is_gone = !round.topics.contains_key(key);
            topic.gone_at = is_gone.then(|| topic.gone_at.unwrap_or(self.seconds));
        }
        for (key, info) in round.topics {
            let topic = self.topics.entry(key).or_default();
            (topic.info, topic.seconds) = (info, topic.seconds + elapsed);
        }
        for (key, _, traffic) in &round.partitions {
            if let Some(topic) = self.topics.get_mut(key) {
                *topic.records.entry(traffic.partition).or_default() += traffic.records;
                topic.bytes += traffic.bytes;
                topic.consumed += traffic.consumed;
            }
        }
        let mut producers = BTreeMap::<(&str, i64), u64>::new();
        for (key, broker, requests) in &round.requests {
            if let Some(topic) = self.topics.get_mut(key) {
                let connected = producers.entry((key, *broker)).or_default();
                *connected += requests.producers;
                add_requests(&mut topic.requests, requests, *connected);
            }
        }
        for (group, commits) in round.commits {
            *self.commits.entry(group).or_default() += commits;
        }
        if round.omitted_partitions > 0 {
            let note = "a shard has more active partitions than it reports, so rates are too low";
            self.notes.insert(note.to_owned());
        }
        self.picks(&round.partitions)
    }

    fn add_brokers(&mut self, now: &BTreeMap<i64, BrokerState>) {
        let brokers: BTreeSet<i64> = self.brokers.keys().chain(now.keys()).copied().collect();
        for broker in brokers {
            let state = now
                .get(&broker)
                .copied()
                .unwrap_or(BrokerState::Unavailable);
            let event = match (self.brokers.insert(broker, state), state) {
                (Some(BrokerState::Unavailable), BrokerState::Unavailable) => continue,
                (_, BrokerState::Unavailable) => "did not respond",
                (_, BrokerState::Restarted) => "had restarted",
                (Some(BrokerState::Unavailable), BrokerState::Available) => "responded again",
                (_, BrokerState::Available) => continue,
            };
            let at = self.seconds;
            self.notes.insert(format!(
                "after {at:.0} s, broker {broker} {event}, so the rates may be too low"
            ));
        }
    }

    /// Draws partitions in proportion to their records, so that every record is equally likely.
    fn picks(&self, partitions: &[(String, i64, PartitionTraffic)]) -> Vec<Pick> {
        let total: u64 = partitions.iter().map(|(.., it)| it.records).sum();
        let step = total.div_ceil(PICKS).max(1);
        let (mut position, mut picks) = (fastrand::u64(..step), Vec::new());
        let mut unsampled = BTreeMap::<&str, (u64, Pick)>::new();
        for (key, broker, traffic) in partitions.iter().filter(|(.., it)| it.records > 0) {
            let weight = (position + traffic.records) / step - position / step;
            position += traffic.records;
            let Some(topic) = self.topics.get(key).filter(|it| it.wants_samples()) else {
                continue;
            };
            let pick = |weight| Pick {
                topic: key.clone(),
                name: topic.info.name.clone(),
                broker: *broker,
                partition: traffic.partition,
                offset: traffic.end.saturating_sub(traffic.records),
                weight,
            };
            if weight > 0 {
                picks.push(pick(weight));
            } else if topic.samples.is_empty()
                && unsampled
                    .get(&**key)
                    .is_none_or(|it| it.0 < traffic.records)
            {
                unsampled.insert(key, (traffic.records, pick(1)));
            }
        }
        picks.extend(unsampled.into_values().map(|(_, pick)| pick));
        picks
    }

    pub(super) fn add_sample(&mut self, pick: &Pick, sample: BatchSample) {
        let topic = self.topics.get_mut(&pick.topic);
        if let Some(topic) = topic.filter(|_| !sample.values.is_empty()) {
            topic.samples.push((pick.partition, pick.weight, sample));
        }
    }

    pub(super) fn set_settings(&mut self, topic: &str, settings: TopicSettings) {
        if let Some(topic) = self.topics.get_mut(topic) {
            topic.settings = Some(settings);
        }
    }

    pub(super) fn deny(&mut self, topic: &str, permission: &'static str) {
        if let Some(topic) = self.topics.get_mut(topic) {
            topic.missing_permissions.insert(permission);
        }
    }

    pub(super) fn note_outage(&mut self, at: Duration) {
        if !std::mem::replace(&mut self.has_outage, true) {
            let at = at.as_secs_f64();
            self.notes
                .insert(format!("after {at:.0} s, no broker responded"));
        }
    }

    /// Returns the keys of the topics whose settings are still to be read.
    pub(super) fn undescribed_topics(&self) -> Vec<String> {
        let topics = self.topics.iter().filter(|(_, it)| {
            let is_denied = it.missing_permissions.contains("DescribeConfigs");
            it.settings.is_none() && it.gone_at.is_none() && !is_denied && !self.has_outage
        });
        topics.map(|(key, _)| key.clone()).collect()
    }

    /// Returns a member on an active topic for each group whose commits have not been counted.
    pub(super) fn commit_probes(&self) -> impl Iterator<Item = Probe> {
        let active = self.topics.values().filter(|it| it.total_records() > 0);
        let active: BTreeSet<&str> = active.map(|it| it.info.name.as_str()).collect();
        let groups = self.groups.iter();
        let groups = groups.filter(|(name, _)| !self.commits.contains_key(*name));
        groups.filter_map(move |(name, group)| {
            let mut topics = group.topics.iter();
            let (topic, (_, partitions)) = topics.find(|(it, _)| active.contains(it.as_str()))?;
            Some(Probe {
                group: name.clone(),
                topic: topic.clone(),
                partitions: partitions.clone(),
            })
        })
    }
}

impl TopicTally {
    pub(super) fn total_records(&self) -> u64 {
        self.records.values().sum()
    }

    fn wants_samples(&self) -> bool {
        self.samples.len() < MAX_SAMPLES && !self.missing_permissions.contains("Read")
    }
}

fn add_requests(sum: &mut TopicRequests, other: &TopicRequests, producers: u64) {
    *sum = TopicRequests {
        acks: [0, 1, 2].map(|index| sum.acks[index] + other.acks[index]),
        requests: sum.requests + other.requests,
        batches: sum.batches + other.batches,
        records: sum.records + other.records,
        bytes: sum.bytes + other.bytes,
        shared: sum.shared + other.shared,
        spread_ms: sum.spread_ms + other.spread_ms,
        producers: sum.producers.max(producers),
        // A fetch that never waits comes from a tool that looks at records, not from a consumer.
        fetch: (other.fetch.filter(|(_, max_wait_ms)| *max_wait_ms > 0)).or(sum.fetch),
    };
}
