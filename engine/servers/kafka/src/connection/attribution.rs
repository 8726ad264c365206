//! Attributes connections, requests and traffic to their clients, for `millctl doctor`.
//!
//! Batches are not counted by client. After each sample, a connection inspects its next
//! [`INSPECTED_REQUESTS`] Produce requests, and the next sample extrapolates from them to the bytes
//! that the socket has counted. During an observation, other requests are sampled on the whole
//! shard, which also covers short-lived connections.

use std::cell::Cell;
use std::rc::Weak;
use std::time::{Duration, Instant};

use millrace_kafka::{ProduceRequest, Request, TopicProduceData};
use millrace_latency::attribution::ClientTraffic;
use millrace_model::{BatchHeader, Compression, TopicId};
use millrace_shard::metrics::attribution::TrafficMeter;
use millrace_shard::metrics::{Event, SourceRef};
use millrace_shard::shard::Shard;

use super::Connection;
use super::stats::ConnectionStats;
use crate::KafkaShard;

/// The Produce requests that a connection inspects when it opens, and after each sample.
const INSPECTED_REQUESTS: u8 = 16;

/// Maximum topics to which a connection's traffic is attributed.
const MAX_TOPICS: usize = 8;

/// One in this many other requests is attributed. A prime does not follow a client's cycle.
const REQUEST_SAMPLE_INTERVAL: u8 = 31;

/// Requests are attributed for this long after a sample, which covers the longest observation.
const OBSERVATION_TIME: Duration = Duration::from_secs(70);

/// Selects the requests of a shard that are attributed.
#[derive(Default)]
pub(crate) struct RequestSampler {
    observed_until: Cell<Option<Instant>>,
    position: Cell<u8>,
}

impl RequestSampler {
    fn selects(&self, received_at: Instant) -> bool {
        if self.observed_until.get() < Some(received_at) {
            return false;
        }
        let position = (self.position.get() + 1) % REQUEST_SAMPLE_INTERVAL;
        self.position.set(position);
        position == 0
    }
}

/// What a connection has produced since the last sample.
pub(super) struct Inspection {
    meter: TrafficMeter,
    remaining_requests: u8,
    /// The size of the inspected requests.
    request_bytes: usize,
    topics: Vec<TopicBatches>,
}

struct TopicBatches {
    topic: TopicId,
    batches: usize,
    bytes: usize,
    is_compressed: bool,
}

impl Inspection {
    pub(super) fn new(now: Instant) -> Self {
        Self::continuing(TrafficMeter::new(now))
    }

    fn continuing(meter: TrafficMeter) -> Self {
        Self {
            meter,
            remaining_requests: INSPECTED_REQUESTS,
            request_bytes: 0,
            topics: Vec::new(),
        }
    }

    fn add_request(&mut self, shard: &Shard, request: &ProduceRequest, len: usize) {
        self.remaining_requests -= 1;
        self.request_bytes += len;
        let cluster = shard.metadata().cluster();
        for data in &request.topic_data {
            let by_id = || cluster.topic(data.topic_id);
            if let Some(topic) = cluster.topic_by_name(&data.name).or_else(by_id) {
                self.add_topic(topic.id, data);
            }
        }
    }

    fn add_topic(&mut self, topic: TopicId, data: &TopicProduceData) {
        let records = || {
            data.partition_data
                .iter()
                .filter_map(|it| it.records.as_ref())
        };
        let (batches, bytes) = (records().count(), records().map(|it| it.len()).sum());
        let header = records().next().and_then(|it| BatchHeader::parse(it).ok());
        let is_compressed = header.is_some_and(|it| it.compression != Compression::None);
        if let Some(known) = self.topics.iter_mut().find(|it| it.topic == topic) {
            known.batches += batches;
            known.bytes += bytes;
            known.is_compressed |= is_compressed;
        } else if self.topics.len() < MAX_TOPICS {
            self.topics.push(TopicBatches {
                topic,
                batches,
                bytes,
                is_compressed,
            });
        }
    }
}

impl Connection {
    /// Attributes a request of `len` bytes that `stats` has recorded.
    #[inline]
    pub(super) fn attribute_request(
        &self,
        stats: &mut ConnectionStats,
        request: &Request,
        len: usize,
    ) {
        match request {
            Request::Produce(_) if stats.inspection.remaining_requests == 0 => return,
            Request::Produce(produce) => stats.inspection.add_request(&self.shard, produce, len),
            _ if self
                .shard
                .service::<KafkaShard>()
                .request_sampler()
                .selects(stats.last_request_at) =>
            {
                let mut source = self.source(stats);
                if let Request::OffsetCommit(commit) = request {
                    source.group = Some(&commit.group_id);
                }
                let (api, count) = (request.api().name(), REQUEST_SAMPLE_INTERVAL.into());
                self.shard
                    .metrics()
                    .attribute(Event::Request, api, source, count);
            }
            _ => {}
        }
        if stats.requests == 1 {
            self.attribute(Event::Connection, stats);
        }
    }

    /// Attributes an event to the connection's client.
    pub(super) fn attribute(&self, event: Event, stats: &ConnectionStats) {
        let source = self.source(stats);
        self.shard.metrics().attribute(event, "", source, 1);
    }

    fn source<'a>(&self, stats: &'a ConnectionStats) -> SourceRef<'a> {
        SourceRef {
            group: stats.group.as_deref(),
            ..SourceRef::client(stats.client_id.as_deref(), self.socket.peer().ip())
        }
    }

    /// Adds the traffic since the previous call, and starts the next inspection.
    fn add_traffic(&self, clients: &mut Vec<ClientTraffic>) {
        let stats = &mut self.handoff.borrow_mut().stats;
        let (received, sent) = stats.bytes(&self.socket);
        let mut meter = stats.inspection.meter;
        let total = meter.read(millrace_runtime::now(), received, sent);
        let inspection = std::mem::replace(&mut stats.inspection, Inspection::continuing(meter));
        let Some(total) = total else {
            return;
        };
        let source = |topic_id| {
            let source = SourceRef {
                topic_id,
                ..self.source(stats)
            };
            source.to_source(|id| self.shard.metadata().name(id))
        };
        let scale = total.bytes_in_per_second / inspection.request_bytes.max(1) as f64;
        clients.extend(inspection.topics.iter().map(|it| ClientTraffic {
            source: source(Some(it.topic)),
            bytes_in_per_second: scale * it.bytes as f64,
            bytes_out_per_second: 0.0,
            batches_per_second: scale * it.batches as f64,
            is_compressed: it.is_compressed,
            is_lockstep: self.lockstep.is_detected(),
        }));
        if inspection.topics.is_empty() {
            let source = source(None);
            clients.push(ClientTraffic { source, ..total });
        }
    }
}

/// Returns the traffic of a shard's Kafka connections since the previous call.
pub(crate) async fn client_traffic(shard: &Shard) -> Vec<ClientTraffic> {
    let (mut clients, mut pace) = (Vec::new(), shard.pace());
    let state = shard.service::<KafkaShard>();
    let until = millrace_runtime::now() + OBSERVATION_TIME;
    state.request_sampler().observed_until.set(Some(until));
    let connections = state.connections().all();
    let open = connections.iter().filter_map(Weak::upgrade);
    pace.for_each(open, |it| it.add_traffic(&mut clients)).await;
    clients
}
