//! Turns the sums of a capture into a workload, and lists what it had to assume. No I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::time::Duration;

use clap::ValueEnum;
use millrace_engine::workload::{BatchSample, TopicRequests};

use super::fit::{self, Measured};
use super::tally::{Tally, TopicTally};
use crate::application::{Commits, FetchWait, ProducerSettings};
use crate::options::{AcksOption, CompressionOption};
use crate::replay::{
    Captured, GroupShape, PartitionOrder, Protocol, RecordShape, Shares, TopicShape, rounded,
};
use crate::report::byte_rate;

/// The default `batch.size` of librdkafka and franz-go, and that of the Java producer.
const LARGE_BATCH: usize = 1_000_000;
const SMALL_BATCH: f64 = 16_384.0;

/// The value size of a topic that could not be sampled.
const VALUE_SIZE: usize = 1_024;

/// A group that does not commit for this long is taken never to commit.
const NEVER_SECONDS: f64 = 60.0;

/// The most groups that stand for unknown consumers of a topic. A consumer of old records can
/// count as many.
const MAX_OTHER_READERS: usize = 16;

/// The topics that a remark names. It counts the others.
const NAMED_TOPICS: usize = 5;

/// Returns the workload, with the busiest topic first.
pub(super) fn workload(tally: &Tally, is_millrace: bool, keeps_names: bool) -> Captured {
    let mut tallies: Vec<_> = tally.topics.values().collect();
    tallies.sort_by_key(|topic| Reverse(topic.total_records()));
    let sum = |of: fn(&TopicTally) -> u64| tallies.iter().copied().map(of).sum::<u64>();
    let is_native =
        is_millrace && 2 * sum(|it| it.requests.records) < sum(TopicTally::total_records);
    let mut builder = Builder {
        tally,
        keeps_names,
        is_native,
        topic: String::new(),
        group_names: BTreeMap::new(),
        notes: Remarks::default(),
        assumed: Remarks::default(),
    };
    let topics = (1..)
        .zip(tallies)
        .map(|(rank, topic)| builder.topic(rank, topic));
    let topics = topics.collect();
    let mut notes: Vec<_> = tally
        .notes
        .iter()
        .cloned()
        .chain(builder.notes.lines())
        .collect();
    if !is_millrace {
        notes.push("the Kafka protocol does not show consumers outside groups, nor topics and groups without the Describe permission".to_owned());
    }
    Captured {
        name: Some(format!("capture of {:.0} s", tally.seconds)),
        protocol: if is_native {
            Protocol::Native
        } else {
            Protocol::Kafka
        },
        notes,
        assumed: builder.assumed.lines().collect(),
        topics,
    }
}

/// Sentences, each with the topics that it applies to.
#[derive(Default)]
struct Remarks(BTreeMap<String, Vec<String>>);

impl Remarks {
    fn add(&mut self, topic: &str, remark: impl Into<String>) {
        let topics = self.0.entry(remark.into()).or_default();
        if topics.last().is_none_or(|last| last != topic) {
            topics.push(topic.to_owned());
        }
    }

    fn lines(self) -> impl Iterator<Item = String> {
        self.0.into_iter().map(|(remark, topics)| {
            let named = topics[..topics.len().min(NAMED_TOPICS)].join(", ");
            match topics.len().saturating_sub(NAMED_TOPICS) {
                0 => format!("{remark} ({named})"),
                others => format!("{remark} ({named} and {others} more)"),
            }
        })
    }
}

struct Builder<'a> {
    tally: &'a Tally,
    keeps_names: bool,
    is_native: bool,
    /// The name of the current topic in the file.
    topic: String,
    group_names: BTreeMap<&'a str, String>,
    notes: Remarks,
    assumed: Remarks,
}

impl<'a> Builder<'a> {
    fn assume(&mut self, remark: &str) {
        self.assumed.add(&self.topic, remark);
    }

    fn topic(&mut self, rank: usize, tally: &TopicTally) -> TopicShape {
        self.topic = match self.keeps_names {
            true => tally.info.name.clone(),
            false => format!("topic-{rank}"),
        };
        if let Some(at) = tally.gone_at {
            let note = format!(
                "after {at:.0} s, the topic was gone, so its rate is that of the time before"
            );
            self.notes.add(&self.topic, note);
        }
        for permission in &tally.missing_permissions {
            let note = format!("the {permission} permission on the topic is missing");
            self.notes.add(&self.topic, note);
        }
        if tally.settings.is_none() {
            self.assume("config is empty, because the settings could not be read");
        }
        let (settings, partitions) = (tally.settings.as_ref(), tally.info.leaders.len() as u32);
        let mut topic = TopicShape {
            name: self.topic.clone(),
            comment: None,
            partitions: NonZeroU32::new(partitions).unwrap_or(NonZeroU32::MIN),
            replicas: tally.info.replicas.or(settings.and_then(|it| it.replicas)),
            config: settings.map(|it| it.config.clone()).unwrap_or_default(),
            rate: 0.0,
            producers: ProducerSettings::default(),
            records: RecordShape::default(),
            fetch: tally.requests.fetch.map(fetch_wait).unwrap_or_default(),
            groups: self.groups(tally),
        };
        if tally.total_records() > 0 && tally.seconds > 0.0 {
            self.add_traffic(&mut topic, tally);
        }
        topic
    }

    fn add_traffic(&mut self, topic: &mut TopicShape, tally: &TopicTally) {
        let samples = Samples::new(tally);
        let records = tally.total_records() as f64;
        // End offsets also count transaction markers. Millrace's counters, which have bytes, do not.
        let markers = if tally.bytes == 0 {
            samples.per_record(|it| it.markers)
        } else {
            0.0
        };
        topic.rate = rounded(records / (1.0 + markers) / tally.seconds, 4);
        // The requests describe the topic only if native clients wrote little of it.
        let requests = Some(&tally.requests).filter(|it| it.records as f64 > 0.8 * records);
        self.set_records(topic, tally, &samples);
        self.set_producers(topic, tally, &samples, requests);
        let Some(measured) = measured(tally, &samples, requests) else {
            return;
        };
        topic.records.partition_shares = partition_shares(tally, measured.batches);
        self.set_batch_size(topic, &samples, &measured);
        if topic.records.key_size == 0 {
            // The Java producer changes partitions after `batch.size` bytes.
            let sticky = SMALL_BATCH / fit::encoded_record_size(topic);
            topic.records.sticky = rounded(sticky.max(8.0 / measured.batches), 3);
            topic.records.order = PartitionOrder::RoundRobin;
        }
        // Producers that fill batches, and yet never combine them, send each by itself.
        let is_single = measured
            .requests
            .is_some_and(|it| it > 0.98 * measured.batches);
        let fills_batches = topic.records.key_size > 0 && measured.batches < 0.9;
        topic.producers.request_per_batch =
            self.is_native || is_single && fills_batches && topic.partitions.get() > 1;
        let bytes = fit::bytes(topic, &measured);
        let counts = fit::batching(topic, &measured);
        self.assume("linger, burst and stickyRecords are fitted to the measured batches");
        for (name, predicted, measured) in [
            ("bytes", bytes, Some(measured.bytes)),
            ("batches", counts.batches, Some(measured.batches)),
            ("Produce requests", counts.requests, measured.requests),
        ] {
            if measured.is_some_and(|it| (predicted / it - 1.0).abs() > 0.1) {
                let note =
                    format!("a replay will differ from the measured {name} by more than 10 %");
                self.notes.add(&self.topic, note);
            }
        }
        let requests = measured.requests.map(|it| rounded(it * topic.rate, 3));
        topic.comment = Some(format!(
            "Measured: {} in {} batches/s{}",
            byte_rate(measured.bytes * topic.rate / 1e6),
            rounded(measured.batches * topic.rate, 3),
            requests.map_or_else(String::new, |it| format!(" and {it} Produce requests/s"))
        ));
    }

    fn set_records(&mut self, topic: &mut TopicShape, tally: &TopicTally, samples: &Samples<'_>) {
        let mut classes = BTreeMap::<u32, (f64, f64)>::new();
        for (weight, sample) in &samples.0 {
            let weight = weight * sample.records as f64 / inspected(sample);
            for (class, (count, bytes)) in &sample.values {
                let sum = classes.entry(*class).or_default();
                *sum = (
                    sum.0 + weight * *count as f64,
                    sum.1 + weight * *bytes as f64,
                );
            }
        }
        let (records, counts) = (&mut topic.records, classes.values().map(|it| it.0));
        let Some(shares) = Shares::new(&counts.collect::<Vec<_>>()) else {
            let mean = tally
                .bytes
                .checked_div(tally.total_records())
                .filter(|it| *it > 0);
            records.value_sizes = vec![mean.map_or(VALUE_SIZE, |mean| mean as usize)];
            records.key_size = 16;
            return self.assume("keySize, valueSize and compression, because no batch was sampled");
        };
        records.value_shares = shares;
        records.value_sizes = classes
            .values()
            .map(|it| (it.1 / it.0).round() as usize)
            .collect();
        let per_inspected = |of: fn(&BatchSample) -> u64| {
            samples.mean(|it| of(it) as f64 * it.records as f64 / inspected(it))
        };
        if per_inspected(|it| it.keys) >= 0.5 {
            records.key_size = (per_inspected(|it| it.key_bytes).round() as usize).max(1);
        }
        let mut codecs = BTreeMap::<&str, u64>::new();
        for (codec, batches) in samples.0.iter().flat_map(|(_, it)| &it.codecs) {
            *codecs.entry(codec).or_default() += batches;
        }
        // Some clients send the batches that do not shrink without compression.
        let total: u64 = codecs.values().sum();
        let codecs = codecs
            .into_iter()
            .filter(|it| it.0 != "none" && 10 * it.1 >= total);
        let codec = codecs.max_by_key(|it| it.1);
        let codec = codec.and_then(|it| CompressionOption::from_str(it.0, true).ok());
        topic.producers.compression = codec.unwrap_or(CompressionOption::None);
    }

    fn set_producers(
        &mut self,
        topic: &mut TopicShape,
        tally: &TopicTally,
        samples: &Samples<'_>,
        requests: Option<&TopicRequests>,
    ) {
        let ids: BTreeSet<_> = samples.0.iter().flat_map(|(_, it)| &it.producers).collect();
        let producers = &mut topic.producers;
        producers.count = requests
            .map_or(ids.len(), |it| it.producers as usize)
            .max(1);
        if let Some(requests) = requests {
            let acks = [AcksOption::All, AcksOption::None, AcksOption::Leader];
            let acks = acks.into_iter().zip(requests.acks).max_by_key(|it| it.1);
            producers.acks = acks.map_or(AcksOption::All, |it| it.0);
        } else {
            if !self.is_native {
                self.assume("requests are formed as by the Java producer; for librdkafka, use requestPerBatch");
            }
            self.assume(match ids.len() {
                0 => {
                    "there is one producer with acks all, because the batches have no producer IDs"
                }
                _ => "producers counts the producer IDs in the sampled batches",
            });
        }
        producers.idempotent = !ids.is_empty() && producers.acks == AcksOption::All;
        let is_transactional = 2.0 * samples.per_record(|it| it.transactional_batches)
            > samples.per_record(|it| it.batches);
        if is_transactional && producers.idempotent {
            let active = tally
                .records
                .values()
                .filter(|records| **records > 0)
                .count();
            let markers = topic.rate * samples.per_record(|it| it.markers) / active as f64;
            let seconds = (producers.count as f64 / markers).clamp(0.001, 60.0);
            producers.transaction = Some(Duration::from_secs_f64(rounded(seconds, 2)));
            self.assume(
                "transaction assumes that each transaction writes to all active partitions",
            );
        }
    }

    /// Uses the largest batch if the batches are full at a usual limit.
    fn set_batch_size(
        &mut self,
        topic: &mut TopicShape,
        samples: &Samples<'_>,
        measured: &Measured,
    ) {
        let size = topic.records.key_size as f64 + topic.records.mean_value_size();
        let largest = samples.0.iter().map(|(_, it)| it.largest_batch).max();
        let records = (largest.unwrap_or(0) as f64 / size.max(1.0)).max(1.0 / measured.batches);
        let needed = (records.ceil() * fit::encoded_record_size(topic)) as usize + 128;
        let usual = (measured.bytes * records)
            .max(SMALL_BATCH)
            .log2()
            .round()
            .exp2();
        let bytes = if measured.bytes / measured.batches >= 0.8 * usual && records > 1.0 {
            needed
        } else {
            self.assume("batchSize, because the batches were not full");
            let mut config = topic.config.iter();
            let limit = config.find(|it| it.name == "max.message.bytes");
            let limit = limit.and_then(|it| it.value.parse().ok());
            limit.unwrap_or(LARGE_BATCH).min(LARGE_BATCH).max(needed)
        };
        topic.producers.batch_bytes = bytes;
        topic.producers.encoded_batch_bytes = Some(bytes);
    }

    fn groups(&mut self, topic: &TopicTally) -> Vec<GroupShape> {
        let (tally, mut groups): (&'a Tally, _) = (self.tally, Vec::new());
        for (name, group) in &tally.groups {
            let Some((members, _)) = group.topics.get(&topic.info.name) else {
                continue;
            };
            // A replay has a group for each topic, and they share the commits.
            let all_members: usize = group.topics.values().map(|it| it.0).sum();
            let counted = tally.commits.get(name).filter(|commits| **commits > 0);
            let counted = counted.map(|it| tally.seconds * all_members as f64 / *it as f64);
            let commits = match (counted, tally.watched_commits.get(name)) {
                (Some(seconds), _) => every(seconds),
                (None, Some(Commits::Every(interval))) => {
                    every(interval.as_secs_f64() * group.topics.len() as f64)
                }
                (None, Some(commits)) => {
                    self.assume(
                        "commitInterval is fetch for a group that commits too often to measure",
                    );
                    *commits
                }
                (None, None) if tally.seconds >= NEVER_SECONDS => {
                    self.assume(
                        "commitInterval is never for a group in which no commits were seen",
                    );
                    Commits::Never
                }
                (None, None) => {
                    self.assume("commitInterval is 5s for a group in which no commits were seen");
                    Commits::default()
                }
            };
            let alias = match self.keeps_names {
                true => name.clone(),
                false => format!("group-{}", self.group_names.len() + 1),
            };
            groups.push(GroupShape {
                name: self.group_names.entry(name).or_insert(alias).clone(),
                members: *members,
                commits,
            });
        }
        let readers = (topic.consumed + topic.bytes / 2).checked_div(topic.bytes);
        let others = (readers.unwrap_or(0) as usize).saturating_sub(groups.len());
        for _ in 0..others.min(MAX_OTHER_READERS) {
            self.assume(
                "a group named other stands for consumed bytes that no visible group explains",
            );
            groups.push(GroupShape {
                name: "other".to_owned(),
                members: 1,
                commits: Commits::Never,
            });
        }
        groups
    }
}

fn every(seconds: f64) -> Commits {
    Commits::Every(Duration::from_secs_f64(rounded(
        seconds.clamp(1e-3, 3_600.0),
        3,
    )))
}

fn fetch_wait((min_bytes, max_wait_ms): (i32, i32)) -> FetchWait {
    FetchWait {
        min_bytes: min_bytes.clamp(0, 64 << 20) as usize,
        max_wait: Duration::from_millis(max_wait_ms.max(0) as u64).min(FetchWait::MAX),
    }
}

/// Prefers the counts of all requests to the samples. Returns `None` without either.
fn measured(
    tally: &TopicTally,
    samples: &Samples<'_>,
    requests: Option<&TopicRequests>,
) -> Option<Measured> {
    let mean_spread = |sum: f64, count: f64| Duration::from_secs_f64(sum / count.max(1e-12) / 1e3);
    let leaders: BTreeSet<_> = tally.info.leaders.iter().flatten().collect();
    Some(match requests {
        Some(it) => Measured {
            batches: it.batches as f64 / it.records as f64,
            requests: Some(it.requests / it.records as f64),
            bytes: it.bytes as f64 / it.records as f64,
            spread: mean_spread(it.spread_ms as f64, it.shared as f64),
            brokers: leaders.len(),
        },
        None if samples.0.is_empty() => return None,
        None => Measured {
            batches: samples.per_record(|it| it.batches),
            requests: None,
            bytes: samples.per_record(|it| it.bytes),
            spread: mean_spread(
                samples.per_record(|it| it.spread_ms),
                samples.per_record(|it| it.shared_batches),
            ),
            brokers: leaders.len(),
        },
    })
}

/// Returns `None` if the partitions differ by no more than chance and a tenth.
fn partition_shares(tally: &TopicTally, batches_per_record: f64) -> Option<Shares> {
    let partitions = 0..tally.info.leaders.len() as u32;
    let records = partitions.map(|it| tally.records.get(&it).map_or(0.0, |it| *it as f64));
    let records: Vec<f64> = records.collect();
    let mean = records.iter().sum::<f64>() / records.len() as f64;
    let deviations = records.iter().map(|it| (it / mean - 1.0).powi(2));
    let variance = deviations.sum::<f64>() / records.len() as f64;
    Shares::new(&records).filter(|_| variance > 0.01 + 2.0 / (mean * batches_per_record))
}

fn inspected(sample: &BatchSample) -> f64 {
    sample.values.values().map(|it| it.0).sum::<u64>() as f64
}

/// A topic's samples, weighted so that the sum of a figure is its mean per record.
struct Samples<'a>(Vec<(f64, &'a BatchSample)>);

impl<'a> Samples<'a> {
    fn new(tally: &'a TopicTally) -> Self {
        // The draws and the sampled records of each partition.
        let mut partitions = BTreeMap::<u32, (f64, f64)>::new();
        for (partition, weight, sample) in &tally.samples {
            let sum = partitions.entry(*partition).or_default();
            *sum = (sum.0 + *weight as f64, sum.1 + sample.records as f64);
        }
        let all_draws: f64 = partitions.values().map(|it| it.0).sum();
        let weighted = tally.samples.iter().map(|(partition, _, sample)| {
            let (draws, records) = partitions[partition];
            (draws / all_draws / records, sample)
        });
        Self(weighted.collect())
    }

    fn mean(&self, figure: impl Fn(&BatchSample) -> f64) -> f64 {
        self.0.iter().map(|(weight, it)| weight * figure(it)).sum()
    }

    fn per_record(&self, figure: fn(&BatchSample) -> u64) -> f64 {
        self.mean(|it| figure(it) as f64)
    }
}

#[cfg(test)]
mod tests {
    use millrace_engine::workload::PartitionTraffic;

    use super::super::source::{BrokerState, Round, TopicInfo};
    use super::*;

    /// Returns a second in which 4 producers wrote 10,000 records of 200 bytes to 8 partitions.
    fn round(batches: u64, requests: f64, spread_ms: u64) -> Round {
        let info = TopicInfo {
            name: "salaries".to_owned(),
            leaders: vec![Some(1); 8],
            replicas: None,
        };
        let traffic = |partition| PartitionTraffic {
            partition,
            records: 1_250,
            bytes: 100_000,
            consumed: 100_000,
            end: 1_250,
        };
        let requests = TopicRequests {
            acks: [0, 0, 9],
            requests,
            batches,
            records: 10_000,
            bytes: 800_000 + 61 * batches,
            shared: 1,
            spread_ms,
            producers: 4,
            fetch: None,
        };
        Round {
            topics: [("id".to_owned(), info)].into(),
            brokers: [(1, BrokerState::Available), (2, BrokerState::Available)].into(),
            partitions: (0..8).map(|it| ("id".to_owned(), 1, traffic(it))).collect(),
            requests: vec![("id".to_owned(), 1, requests)],
            ..Round::default()
        }
    }

    fn tally(round: Round) -> Tally {
        let mut tally = Tally::default();
        for pick in tally.add(round, Duration::from_secs(1)) {
            let sample = BatchSample {
                batches: 1,
                records: 10,
                codecs: [("lz4".to_owned(), 1)].into(),
                keys: 10,
                key_bytes: 80,
                values: [(8, (10, 2_000))].into(),
                largest_batch: 2_080,
                ..BatchSample::default()
            };
            tally.add_sample(&pick, sample);
        }
        tally
    }

    #[test]
    fn the_fit_explains_lingering_bursts_and_single_batches() {
        let topic = |round| {
            let mut captured = workload(&tally(round), true, false);
            assert_eq!(captured.notes, [""; 0], "the predictions are within 10 %");
            captured.topics.remove(0)
        };
        let lingering = topic(round(2_300, 400.0, 9));
        assert_eq!(
            (lingering.producers.count, lingering.records.burst),
            (4, 1.0)
        );
        assert_eq!(lingering.producers.acks, AcksOption::Leader);
        assert!(
            (9..=10).contains(&lingering.producers.linger.as_millis()),
            "{lingering:?}"
        );
        assert!(
            (0.2..0.4).contains(&lingering.records.random_ratio),
            "{lingering:?}"
        );
        let bursts = topic(round(320, 40.0, 0));
        assert!(bursts.records.burst > 200.0 && bursts.producers.linger.as_millis() == 1);
        assert!(topic(round(1_000, 1_000.0, 25)).producers.request_per_batch);
    }

    #[test]
    fn faults_are_noted_and_names_are_replaced() {
        let mut tally = tally(round(2_300, 400.0, 9));
        let survivor = Round {
            brokers: [(1, BrokerState::Available)].into(),
            ..Round::default()
        };
        tally.add(survivor, Duration::from_secs(2));
        let file = workload(&tally, true, false).to_string();
        for part in [
            "broker 2 did not respond",
            "was gone",
            "(topic-1)",
            "rate: 10000",
            "\"other\"",
        ] {
            assert!(file.contains(part), "{part}: {file}");
        }
        assert!(!file.contains("salaries"));
        assert!(
            workload(&tally, true, true)
                .to_string()
                .contains("salaries")
        );
    }
}
