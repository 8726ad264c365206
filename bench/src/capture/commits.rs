//! Estimates how often groups commit by polling the committed offsets of one member each.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millrace_client::TopicPartitions;
use millrace_kafka::{OffsetFetchRequest, OffsetFetchRequestTopic};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::source::{Source, with_timeout};
use crate::BenchError;
use crate::application::Commits;
use crate::kafka::{Coordinator, CoordinatorKey};

/// The limits on the time between polls.
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// A group is polled until it has shown this many commits.
const ENOUGH_COMMITS: u32 = 20;

/// The partitions of one member.
pub(super) struct Probe {
    pub(super) group: String,
    pub(super) topic: String,
    pub(super) partitions: Vec<u32>,
}

#[derive(Default)]
pub(super) struct Watchers {
    tasks: JoinSet<Option<(String, Commits)>>,
    is_finished: watch::Sender<bool>,
}

impl Watchers {
    pub(super) fn watch(&mut self, source: &Source, probe: Probe) {
        let (source, mut is_finished) = (source.clone(), self.is_finished.subscribe());
        self.tasks.spawn(async move {
            let (mut changes, mut coordinator) = (Changes::default(), None);
            let polling = async {
                let started_at = Instant::now();
                while changes.count <= ENOUGH_COMMITS {
                    if let Ok(sum) =
                        with_timeout(committed(&source, &probe, &mut coordinator)).await
                    {
                        changes.record(sum, started_at.elapsed());
                    }
                    tokio::time::sleep(changes.pause(started_at.elapsed())).await;
                }
            };
            tokio::select! {
                () = polling => {}
                _ = is_finished.changed() => {}
            }
            Some((probe.group, changes.estimate()?))
        });
    }

    /// Returns the commits of the groups that have shown at least two.
    pub(super) async fn finish(self) -> BTreeMap<String, Commits> {
        self.is_finished.send_replace(true);
        self.tasks.join_all().await.into_iter().flatten().collect()
    }
}

/// Returns the sum of the committed offsets.
async fn committed(
    source: &Source,
    probe: &Probe,
    coordinator: &mut Option<Coordinator>,
) -> Result<u64, BenchError> {
    let offsets: Vec<u64> = match source {
        Source::Native(client) => {
            let partitions = TopicPartitions {
                topic: probe.topic.clone(),
                partitions: probe.partitions.clone(),
            };
            let offsets = client.group_offsets(&probe.group, Some(vec![partitions]));
            let offsets = offsets.await?.into_iter();
            offsets
                .filter_map(|it| Some(it.committed?.offset.0))
                .collect()
        }
        Source::Kafka(cluster) => {
            let request = OffsetFetchRequest {
                group_id: probe.group.clone(),
                topics: Some(vec![OffsetFetchRequestTopic {
                    name: probe.topic.clone(),
                    partition_indexes: probe.partitions.iter().map(|it| it.cast_signed()).collect(),
                }]),
                ..OffsetFetchRequest::default()
            };
            let key = CoordinatorKey::Group(probe.group.clone());
            let coordinator = coordinator.get_or_insert_with(|| Coordinator::new(cluster, key));
            let topics = coordinator.call(request, |it| it.error_code).await?.topics;
            let partitions = topics.iter().flat_map(|it| &it.partitions);
            partitions
                .map(|it| it.committed_offset.cast_unsigned())
                .collect()
        }
    };
    Ok(offsets.into_iter().fold(0, u64::wrapping_add))
}

/// The changes of a polled value.
#[derive(Default)]
struct Changes {
    value: Option<u64>,
    count: u32,
    /// The times of the first and the last change.
    times: (Duration, Duration),
    polls_since_first: u32,
}

impl Changes {
    fn record(&mut self, value: u64, now: Duration) {
        self.polls_since_first += u32::from(self.count > 0);
        if self
            .value
            .replace(value)
            .is_some_and(|before| before != value)
        {
            self.times = (if self.count == 0 { now } else { self.times.0 }, now);
            self.count += 1;
        }
    }

    /// Returns the time until the next poll: a fraction of the interval as far as it is known.
    fn pause(&self, now: Duration) -> Duration {
        (now / (self.count + 1) / 8).clamp(MIN_PAUSE, MAX_PAUSE)
    }

    fn estimate(&self) -> Option<Commits> {
        let intervals = self.count.checked_sub(1).filter(|count| *count > 0)?;
        // Polls cannot measure an interval that is about as short as their own.
        Some(match 5 * intervals >= 4 * self.polls_since_first {
            true => Commits::EachFetch,
            false => Commits::Every((self.times.1 - self.times.0) / intervals),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_are_estimated_with_few_polls() {
        for millis in [2, 100, 1_000, 5_000] {
            let (mut changes, mut now, mut polls) = (Changes::default(), Duration::ZERO, 0);
            while changes.count <= ENOUGH_COMMITS && now < Duration::from_secs(60) {
                changes.record((now.as_millis() as u64 + 7) / millis, now);
                (now, polls) = (now + changes.pause(now), polls + 1);
            }
            match changes.estimate().unwrap() {
                Commits::Every(interval) => {
                    let error = interval.as_secs_f64() * 1e3 / millis as f64 - 1.0;
                    assert!(error.abs() < 0.05, "{millis}: {interval:?}");
                }
                commits => assert_eq!((commits, millis), (Commits::EachFetch, 2)),
            }
            assert!(polls < 12 * ENOUGH_COMMITS, "{millis}: {polls}");
        }
    }
}
