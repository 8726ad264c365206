//! A captured workload, in which every topic has its own rate, records and clients.
//!
//! | file | purpose |
//! | --- | --- |
//! | `read`, `write` | the YAML file |
//! | `records` | the records of a topic |

mod read;
mod records;
mod write;

use std::num::{NonZeroU8, NonZeroU32, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;

pub(crate) use records::{PartitionOrder, RecordMaker, RecordShape, Shares};

use crate::application::{Commits, FetchWait, MARK_LEN, ProducerSettings};
use crate::options::{Kind, Load, Rate, Setting, SizeRange};

/// The default times of a replay, and of each step of its ramp or sweep.
const WARM_UP: Duration = Duration::from_secs(3);
const DURATION: Duration = Duration::from_secs(60);
const STEP_DURATION: Duration = Duration::from_secs(10);

/// The options that the file sets for each topic, by their IDs and their flags.
const REPLACED_OPTIONS: [(&str, &str); 21] = [
    ("topics", "topics"),
    ("topic", "topic"),
    ("partitions", "partitions"),
    ("producers", "producers"),
    ("consumers", "consumers"),
    ("groups", "groups"),
    ("acks", "acks"),
    ("record_size", "size"),
    ("batch", "batch"),
    ("batch_bytes", "batch-bytes"),
    ("linger", "linger"),
    ("compression", "compression"),
    ("payload", "payload"),
    ("keys", "keys"),
    ("commit_interval", "commit-interval"),
    ("idempotent", "idempotent"),
    ("transaction", "transaction"),
    ("in_flight", "in-flight"),
    ("backlog", "backlog"),
    ("count", "count"),
    ("driver", "driver"),
];

/// The traffic of a cluster. It displays as its file.
#[derive(Clone, Debug, PartialEq)]
pub struct Captured {
    pub(crate) name: Option<String>,
    pub(crate) protocol: Protocol,
    /// What happened during the capture, and what it could not read.
    pub(crate) notes: Vec<String>,
    /// The figures that were not measured.
    pub(crate) assumed: Vec<String>,
    pub(crate) topics: Vec<TopicShape>,
}

/// The protocol of most of the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Protocol {
    Kafka,
    Native,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TopicShape {
    pub(crate) name: String,
    /// The measured rates, as a comment for the reader.
    pub(crate) comment: Option<String>,
    pub(crate) partitions: NonZeroU32,
    pub(crate) replicas: Option<NonZeroU8>,
    pub(crate) config: Vec<Setting>,
    /// Records per second. An idle topic has no producers.
    pub(crate) rate: f64,
    pub(crate) producers: ProducerSettings,
    pub(crate) records: RecordShape,
    pub(crate) fetch: FetchWait,
    pub(crate) groups: Vec<GroupShape>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct GroupShape {
    pub(crate) name: String,
    pub(crate) members: usize,
    pub(crate) commits: Commits,
}

impl Captured {
    /// Returns the records per second of all topics.
    pub(crate) fn rate(&self) -> NonZeroU32 {
        let rate: f64 = self.topics.iter().map(|topic| topic.rate).sum();
        NonZeroU32::new(rate.round() as u32).unwrap_or(NonZeroU32::MIN)
    }

    /// Makes `load` replay the workload, and returns its mode.
    pub(crate) fn apply(
        self,
        load: &mut Load,
        is_explicit: &dyn Fn(&str) -> bool,
    ) -> Result<Kind, String> {
        if let Some((_, flag)) = REPLACED_OPTIONS.iter().find(|(id, _)| is_explicit(id)) {
            return Err(format!(
                "--{flag} does not apply to a captured workload: edit its topics instead"
            ));
        }
        let sum = |of: fn(&TopicShape) -> usize| self.topics.iter().map(of).sum::<usize>();
        let producers = NonZeroUsize::new(sum(|topic| topic.producers.count));
        load.producers = producers.ok_or("no topic has a rate")?;
        // The limits of a run apply to these totals.
        load.consumers = NonZeroUsize::new(sum(|it| it.groups.iter().map(|it| it.members).sum()));
        let partitions = u32::try_from(sum(|topic| topic.partitions.get() as usize));
        load.partitions = partitions
            .ok()
            .and_then(NonZeroU32::new)
            .unwrap_or(NonZeroU32::MAX);
        let total = |of: fn(&TopicShape) -> f64| self.topics.iter().map(of).sum::<f64>();
        let size = total(|it| it.rate * it.records.mean_value_size()) / total(|it| it.rate);
        let size = (size.round() as usize).max(MARK_LEN);
        load.record_size = SizeRange {
            from: size,
            to: size,
        };
        let has_steps = load.ramp.is_some() || !load.sweep.is_empty();
        if load.sweep.is_empty() {
            load.rate.get_or_insert(Rate::Records(self.rate()));
        }
        load.warm_up.get_or_insert(WARM_UP);
        load.duration
            .get_or_insert(if has_steps { STEP_DURATION } else { DURATION });
        load.label = load.label.take().or_else(|| self.name.clone());
        load.application.captured = Some(Arc::new(self));
        Ok(match load.consumers {
            Some(_) => Kind::E2e,
            None => Kind::Produce,
        })
    }

    /// Returns the ways in which the replay differs from the file, or cannot meet its bound.
    pub(crate) fn caveats(&self, load: &Load) -> Vec<String> {
        let mut caveats = Vec::new();
        if self.protocol == Protocol::Kafka && load.kafka.is_none() {
            caveats.push(
                "Kafka clients are replayed with the Rust client, which batches, fetches and commits differently: set --broker or --kafka"
                    .to_owned(),
            );
        }
        let waits = |topic: &&TopicShape| {
            let settings = &topic.producers;
            let fetch = match topic.fetch.min_bytes > 1 && !topic.groups.is_empty() {
                true => topic.fetch.max_wait,
                false => Duration::ZERO,
            };
            let wait = settings.linger + fetch + settings.transaction.unwrap_or_default();
            settings.count > 0 && load.ramp.is_some_and(|bound| wait >= bound.latency)
        };
        caveats.extend(self.topics.iter().find(waits).map(|topic| {
            format!(
                "the linger, transaction and fetchMaxWait of topic {:?} can exceed the bound of --ramp by themselves",
                topic.name
            )
        }));
        caveats
    }

    /// Returns the totals, by name.
    pub(crate) fn describe(&self) -> [(&'static str, String); 3] {
        let groups: usize = self.topics.iter().map(|topic| topic.groups.len()).sum();
        [
            ("topics", self.topics.len().to_string()),
            ("groups", groups.to_string()),
            ("captured rate, records/s", self.rate().to_string()),
        ]
    }
}

/// Rounds to a number of significant digits, which keeps the file readable.
pub(crate) fn rounded(value: f64, digits: usize) -> f64 {
    let text = format!("{value:.*e}", digits - 1);
    text.parse().unwrap_or(value)
}
