//! Keeps the ID and the partition count of the topics in use up to date.
//!
//! Brokers do not announce changes, so one task per client requests the metadata of all watched
//! topics periodically. Every other metadata response updates the watches too.
//!
//! **Invariant:** the partition count of a topic ID never falls, even if a broker's metadata is stale.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use millrace_model::{ErrorCode, TopicId};
use millrace_wire::Topic;
use tokio::sync::{oneshot, watch};

use crate::Client;
use crate::runtime::race;

/// Kafka's `metadata.max.age.ms`. A change is noticed within 30 s even if one request fails.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps a request far below the maximum message size, even with the longest names.
const TOPICS_PER_REQUEST: usize = 1_000;

/// The latest known state of the topic with a given name. It is refreshed until it is dropped.
#[derive(Debug)]
pub(crate) struct TopicWatch {
    state: watch::Sender<TopicState>,
    /// A copy of the count in `state`, which `send` reads without a lock.
    partitions: AtomicU32,
    _refresh_task: Arc<RefreshTask>,
}

/// What the metadata reported about a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TopicState {
    pub(crate) id: TopicId,
    pub(crate) partitions: u32,
    /// False if the latest response omitted the topic. The other fields then keep their values.
    pub(crate) exists: bool,
}

/// Dropping this ends the task.
type RefreshTask = oneshot::Sender<()>;

impl TopicWatch {
    pub(crate) fn partitions(&self) -> u32 {
        self.partitions.load(Ordering::Relaxed)
    }

    pub(crate) fn state(&self) -> TopicState {
        *self.state.borrow()
    }

    /// Waits until the topic with this ID has more than `known` partitions, and returns their number.
    pub(crate) async fn partitions_added(&self, id: TopicId, known: u32) -> u32 {
        let mut states = self.state.subscribe();
        let has_grown = |state: &TopicState| state.id == id && state.partitions > known;
        let state = states.wait_for(has_grown).await;
        state.expect("`self` owns the sender").partitions
    }

    fn update(&self, topic: Option<&Topic>) {
        self.state.send_if_modified(|state| {
            let next = state.updated(topic);
            self.partitions.store(next.partitions, Ordering::Relaxed);
            std::mem::replace(state, next) != next
        });
    }
}

impl TopicState {
    fn of(topic: &Topic) -> Self {
        Self {
            id: topic.id,
            partitions: topic.partitions(),
            exists: true,
        }
    }

    fn updated(self, topic: Option<&Topic>) -> Self {
        match topic.map(Self::of) {
            Some(next) if next.id == self.id => Self {
                partitions: next.partitions.max(self.partitions),
                ..next
            },
            // Producers divide by the count, so a topic without partitions counts as absent.
            Some(next) if next.partitions > 0 => next,
            _ => Self {
                exists: false,
                ..self
            },
        }
    }
}

/// The watches of a client.
#[derive(Debug, Default)]
pub(crate) struct TopicWatches(Mutex<Registry>);

#[derive(Debug, Default)]
struct Registry {
    by_name: HashMap<String, Weak<TopicWatch>>,
    refresh_task: Weak<RefreshTask>,
}

impl TopicWatches {
    /// Applies a metadata response. `requested` has the topics that the request named.
    pub(crate) fn update(&self, requested: &[String], topics: &[Topic]) {
        let mut states: HashMap<&str, _> = requested.iter().map(|name| (&**name, None)).collect();
        states.extend(topics.iter().map(|topic| (&*topic.name, Some(topic))));
        let registry = self.lock();
        for (name, topic) in states {
            if let Some(watch) = registry.by_name.get(name).and_then(Weak::upgrade) {
                watch.update(topic);
            }
        }
    }

    fn names(&self) -> Vec<String> {
        let by_name = &mut self.lock().by_name;
        by_name.retain(|_, watch| watch.strong_count() > 0);
        by_name.keys().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Client {
    /// Watches a topic whose metadata has just been received.
    pub(crate) fn watch_topic(&self, topic: &Topic) -> Arc<TopicWatch> {
        let mut registry = self.shared().topic_watches.lock();
        if let Some(watch) = registry.by_name.get(&topic.name).and_then(Weak::upgrade) {
            return watch;
        }
        let refresh_task = registry.refresh_task.upgrade().unwrap_or_else(|| {
            let task = Arc::new(self.spawn_refresh_task());
            *registry = Registry {
                by_name: HashMap::new(),
                refresh_task: Arc::downgrade(&task),
            };
            task
        });
        let watch = Arc::new(TopicWatch {
            state: watch::Sender::new(TopicState::of(topic)),
            partitions: AtomicU32::new(topic.partitions()),
            _refresh_task: refresh_task,
        });
        let name = topic.name.clone();
        registry.by_name.insert(name, Arc::downgrade(&watch));
        watch
    }

    /// Requests the metadata of these topics once. After a failure, the cached metadata stays in use.
    pub(crate) async fn refresh_topics(&self, names: &[&str]) {
        let client = self.without_retries();
        let mut requests: Vec<_> = names.chunks(TOPICS_PER_REQUEST).collect();
        while let Some(names) = requests.pop() {
            match client.metadata(Some(names)).await {
                Ok(_) => {}
                Err(error) if error.code() == ErrorCode::MessageTooLarge && names.len() > 1 => {
                    requests.extend(names.chunks(names.len().div_ceil(2)));
                }
                Err(error) => tracing::debug!(%error, "cannot refresh the metadata"),
            }
        }
    }

    fn spawn_refresh_task(&self) -> RefreshTask {
        let (task, dropped) = oneshot::channel();
        let client = self.clone();
        self.shared().runtime.spawn(async move {
            race(dropped, client.refresh_periodically()).await;
        });
        task
    }

    async fn refresh_periodically(&self) {
        loop {
            self.shared().runtime.sleep(REFRESH_INTERVAL).await;
            let names = self.shared().topic_watches.names();
            let names: Vec<_> = names.iter().map(String::as_str).collect();
            self.refresh_topics(&names).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_model::LeaderEpoch;
    use millrace_wire::PartitionLeader;

    use super::*;

    fn topic(id: u8, partitions: usize) -> Topic {
        let leader = PartitionLeader {
            broker: None,
            epoch: LeaderEpoch(0),
        };
        Topic {
            name: "orders".to_owned(),
            id: TopicId([id; 16]),
            leaders: vec![leader; partitions],
            max_message_bytes: 1,
        }
    }

    #[test]
    fn only_a_new_topic_id_lowers_the_partition_count() {
        let mut state = TopicState::of(&topic(1, 2));
        for (response, expected) in [
            (Some(topic(1, 8)), (1, 8, true)),
            (Some(topic(1, 2)), (1, 8, true)),
            (None, (1, 8, false)),
            (Some(topic(1, 2)), (1, 8, true)),
            (Some(topic(2, 0)), (1, 8, false)),
            (Some(topic(2, 3)), (2, 3, true)),
        ] {
            state = state.updated(response.as_ref());
            assert_eq!((state.id.0[0], state.partitions, state.exists), expected);
        }
    }
}
