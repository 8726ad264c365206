//! Counts a shard's Kafka requests by topic and group during a capture.
//!
//! **Invariant:** outside a capture, a request costs one check and a batch costs nothing.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use millrace_kafka::{FetchRequest, ProduceRequest, Request};
use millrace_model::{BatchHeader, TopicId};
use millrace_replication::cluster::Cluster;
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::Service;
use serde::{Deserialize, Serialize};

use super::batches::spread_ms;

/// A recording ends this long after it was last read.
const LEASE: Duration = Duration::from_secs(60);

/// The topics and groups of a recording, which must fit a native response.
const MAX_TOPICS: usize = 4_096;
const MAX_GROUPS: usize = 1_024;

/// Longer group IDs are not recorded, for the same reason.
const MAX_GROUP_LEN: usize = 256;

/// The pairs of a topic and a producer's connection that are remembered between two readings.
const MAX_PRODUCERS: usize = 16_384;

/// The requests since a recording started.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestCounts {
    /// When the recording started, in microseconds since the start of the broker.
    pub since_us: u64,
    /// The requests by topic ID.
    pub topics: BTreeMap<String, TopicRequests>,
    /// OffsetCommit requests by group.
    pub commits: BTreeMap<String, u64>,
}

/// The requests for one topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicRequests {
    /// Produce requests, by their `acks`: all, 0 and 1.
    pub acks: [u64; 3],
    /// Produce requests, of which one for several topics counts in part for each.
    pub requests: f64,
    pub batches: u64,
    pub records: u64,
    pub bytes: u64,
    /// Produce requests with several records.
    pub shared: u64,
    /// The time from the first to the last timestamp in those requests, added up.
    pub spread_ms: u64,
    /// The connections that have produced since the previous reading.
    pub producers: u64,
    /// `min_bytes` and `max_wait_ms` of the last Fetch request.
    pub fetch: Option<(i32, i32)>,
}

/// The shard's recording, if there is one.
#[derive(Default)]
pub struct RequestRecorder(RefCell<Option<Recording>>);

struct Recording {
    started_at: Instant,
    ends_at: Instant,
    topics: BTreeMap<TopicId, TopicRequests>,
    producers: BTreeSet<(TopicId, SocketAddr)>,
    commits: BTreeMap<String, u64>,
}

impl Service for RequestRecorder {}

impl RequestRecorder {
    /// Counts a request if a capture is in progress.
    #[inline]
    pub fn record(&self, shard: &Shard, request: &Request, peer: SocketAddr, now: Instant) {
        let mut slot = self.0.borrow_mut();
        match &mut *slot {
            None => {}
            Some(recording) if now < recording.ends_at => recording.add(shard, request, peer),
            Some(_) => *slot = None,
        }
    }

    /// Starts or extends the recording. Returns it, with the topics apart.
    pub(super) async fn read(
        &self,
        shard: &Shard,
    ) -> (RequestCounts, BTreeMap<TopicId, TopicRequests>) {
        let now = millrace_runtime::now();
        let (counts, mut topics, producers) = {
            let mut slot = self.0.borrow_mut();
            let recording = slot.get_or_insert_with(|| Recording {
                started_at: now,
                ends_at: now,
                topics: BTreeMap::new(),
                producers: BTreeSet::new(),
                commits: BTreeMap::new(),
            });
            recording.ends_at = now + LEASE;
            let counts = RequestCounts {
                since_us: (recording.started_at - shard.started_at()).as_micros() as u64,
                topics: BTreeMap::new(),
                commits: recording.commits.clone(),
            };
            let producers = std::mem::take(&mut recording.producers);
            (counts, recording.topics.clone(), producers)
        };
        let count = |(topic, _)| topics.entry(topic).or_default().producers += 1;
        shard.pace().for_each(producers, count).await;
        (counts, topics)
    }
}

impl Recording {
    fn add(&mut self, shard: &Shard, request: &Request, peer: SocketAddr) {
        match request {
            Request::Produce(request) => {
                self.add_produce(&shard.metadata().cluster(), request, peer);
            }
            Request::Fetch(request) => self.add_fetch(&shard.metadata().cluster(), request),
            Request::OffsetCommit(request) => {
                if let Some(commits) = self.commits.get_mut(&request.group_id) {
                    *commits += 1;
                } else if self.commits.len() < MAX_GROUPS && request.group_id.len() <= MAX_GROUP_LEN
                {
                    self.commits.insert(request.group_id.clone(), 1);
                }
            }
            _ => {}
        }
    }

    fn add_produce(&mut self, cluster: &Cluster, request: &ProduceRequest, peer: SocketAddr) {
        for data in &request.topic_data {
            let Some((id, counts)) = self.topic(cluster, &data.name, data.topic_id) else {
                continue;
            };
            let (mut records, mut first, mut last) = (0, i64::MAX, i64::MIN);
            let batches = data.partition_data.iter();
            for header in batches.filter_map(|it| BatchHeader::parse(it.records.as_ref()?).ok()) {
                counts.batches += 1;
                counts.bytes += header.len as u64;
                records += u64::from(header.record_count);
                first = first.min(header.base_timestamp.0);
                last = last.max(header.max_timestamp.0);
            }
            counts.acks[(request.acks.clamp(-1, 1) + 1) as usize] += 1;
            counts.requests += 1.0 / request.topic_data.len() as f64;
            counts.records += records;
            if records > 1 {
                counts.shared += 1;
                counts.spread_ms += spread_ms(first, last);
            }
            if self.producers.len() < MAX_PRODUCERS {
                self.producers.insert((id, peer));
            }
        }
    }

    fn add_fetch(&mut self, cluster: &Cluster, request: &FetchRequest) {
        for data in &request.topics {
            if let Some((_, counts)) = self.topic(cluster, &data.topic, data.topic_id) {
                counts.fetch = Some((request.min_bytes, request.max_wait_ms));
            }
        }
    }

    /// Finds a topic by its name or, in the versions without names, by its ID.
    fn topic(
        &mut self,
        cluster: &Cluster,
        name: &str,
        id: TopicId,
    ) -> Option<(TopicId, &mut TopicRequests)> {
        let id = match name {
            "" => cluster.topic(id)?.id,
            name => cluster.topic_by_name(name)?.id,
        };
        let has_room = self.topics.len() < MAX_TOPICS || self.topics.contains_key(&id);
        has_room.then(|| (id, self.topics.entry(id).or_default()))
    }
}
