//! A shard's part of the sample that `millctl doctor` evaluates.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use millrace_latency::attribution::ClientTraffic;
use millrace_latency::sample::{PartitionSample, ShardCounters, ShardSample};
use millrace_macros::boxed;
use millrace_model::{Companion, CompressionType, sort};
use millrace_net::pauses::PauseCause;

use super::pace::offload;
use super::snapshot::gather_runtime_stats;
use super::{Statistics, partition_count};
use crate::metrics::attribution::MAX_SOURCES;
use crate::metrics::{Counter, Stage};
use crate::partition::problems::ProblemKind;

/// Maximum partitions in a broker's sample, which then fits a native response even with the longest
/// topic names.
const MAX_PARTITIONS: usize = 8192;

/// Each shard reports this many sources of each kind, however many shards there are.
const MIN_SOURCES: usize = 4;

impl Statistics<'_> {
    /// Returns the shard's counters and the state of the partitions that it leads.
    #[boxed]
    pub async fn sample(self) -> ShardSample {
        self.gather_services().await;
        let replicas = self.shard.replicas.get();
        self.shard.endpoints.gather(&self.shard.metrics);
        let pauses = PauseCause::ALL
            .into_iter()
            .zip(self.shard.pauses())
            .filter(|(_, it)| it.count > 0);
        let requests = self.shard.metrics.latencies().requests().into_iter();
        let full = self
            .shard
            .faults()
            .problems()
            .into_iter()
            .filter(|it| it.kind == ProblemKind::DiskFull);
        let mut sample = ShardSample {
            paused_us: pauses
                .map(|(cause, it)| (cause.name().to_owned(), it.time.as_micros() as u64))
                .collect(),
            requests: requests
                .map(|(api, it)| (api.to_owned(), it.histogram.len()))
                .collect(),
            errors: self.shard.metrics.errors(),
            full_partitions: full.count() as u64,
            counters: self.counters(),
            memory_waiters: self.shard.budget().waiters() as u64,
            follower_waits: replicas
                .map(|it| it.follower_waits.totals())
                .unwrap_or_default(),
            ..ShardSample::default()
        };
        let limit = (MAX_SOURCES / usize::from(self.shard.shards().get())).max(MIN_SOURCES);
        let attribution = self.shard.metrics.attribution();
        sample.events = attribution.events(limit, |id| self.shard.metadata.name(id));
        sample.clients = self.sample_clients(limit).await;
        self.sample_partitions(&mut sample).await;
        sample
    }

    async fn sample_clients(self, limit: usize) -> Vec<ClientTraffic> {
        let (attribution, now) = (self.shard.metrics.attribution(), millrace_runtime::now());
        if let Some(clients) = attribution.recent_traffic(now) {
            return clients;
        }
        let mut clients = Vec::new();
        for service in self.shard.services.iter() {
            clients.extend(service.client_traffic(self.shard).await);
        }
        let clients = offload(clients.len(), move || busiest(clients, limit)).await;
        attribution.keep_traffic(now, &clients);
        clients
    }

    fn counters(self) -> ShardCounters {
        gather_runtime_stats(&self.shard.metrics);
        self.gather_journal();
        let counter = |counter| self.shard.metrics.counter(counter);
        let acks = self.shard.metrics.ack_latencies();
        let durable = self.shard.metrics.counts(Stage::Device);
        let writes = self.shard.directories().iter().map(|it| it.device.totals());
        let writes = writes.reduce(|sum, next| (sum.0 + next.0, sum.1 + next.1));
        let (log_writes, log_write_time) = writes.unwrap_or_default();
        ShardCounters {
            cpu_us: counter(Counter::CpuMicros),
            task_us: counter(Counter::TaskMicros),
            run_queue_us: counter(Counter::RunQueueMicros),
            batches: counter(Counter::BatchesIn),
            bytes_in: counter(Counter::BytesIn),
            bytes_out: counter(Counter::BytesOut),
            acks: acks.count(),
            ack_us: acks.sum_ns / 1000,
            lockstep_acks: counter(Counter::LockstepAcks),
            durable_batches: durable.count(),
            durable_us: durable.sum_ns / 1000,
            log_writes,
            log_write_us: log_write_time.as_micros() as u64,
            journal_writes: counter(Counter::JournalWrites),
            journal_runs: counter(Counter::JournalRuns),
            device_writes: counter(Counter::DeviceWrites),
            device_write_bytes: counter(Counter::DeviceWriteBytes),
            device_read_bytes: counter(Counter::DeviceReadBytes),
            cache_misses: counter(Counter::CacheMisses),
            memory_waits: counter(Counter::BudgetWaits),
            quic_sent: counter(Counter::QuicPacketsSent),
            quic_lost: counter(Counter::QuicPacketsLost),
            connections: counter(Counter::ConnectionsOpened)
                + counter(Counter::KafkaConnectionsOpened),
            duplicates: counter(Counter::Duplicates),
            rebalances: counter(Counter::GroupRebalances),
            isr_shrinks: counter(Counter::IsrShrinks),
            compacted_bytes: counter(Counter::CompactedBytes),
            scrubbed_bytes: counter(Counter::Scrubbed),
            lock_timeouts: counter(Counter::ShareLockTimeouts),
        }
    }

    async fn sample_partitions(self, sample: &mut ShardSample) {
        let limit = MAX_PARTITIONS / usize::from(self.shard.shards().get());
        let (mut recent, mut pace) = (BinaryHeap::new(), self.shard.pace());
        for partition in self.shard.partitions.all_open() {
            pace.step().await;
            let log = partition.id();
            if log.companion_kind().is_some() {
                continue;
            }
            let waiting = self
                .shard
                .partitions
                .open(log.companion(Companion::Waiting));
            let bytes = waiting
                .as_ref()
                .unwrap_or(&partition)
                .produced_totals()
                .bytes;
            let state = self.shard.metadata.partition(log).ok();
            let Some(state) = state.filter(|it| it.leader == Some(self.shard.broker())) else {
                continue;
            };
            for replica in &state.replicas {
                if !state.in_sync.contains(replica) && !state.adding.contains(replica) {
                    *sample.out_of_sync.entry(replica.0).or_default() += 1;
                }
            }
            // Delayed records are produced long before they can be consumed.
            let consumed = if waiting.is_some() {
                0
            } else {
                partition.consumed_bytes()
            };
            let end = partition.readable_end().0;
            let compression = partition.log().settings().compression_type;
            recent.push((
                Reverse(partition.readable_since()),
                log,
                [bytes, consumed, end],
                (compression != CompressionType::Producer).then(|| compression.name()),
            ));
            if recent.len() > limit {
                recent.pop();
            }
        }
        let samples = pace.map(recent, |(_, log, [bytes, consumed, end], codec)| {
            PartitionSample {
                topic: self.shard.metadata.name(log.topic).to_string(),
                partition: log.partition.0,
                bytes,
                consumed,
                end: Some(end),
                topic_partitions: self
                    .shard
                    .metadata
                    .cluster()
                    .topic(log.topic)
                    .map_or(0, partition_count),
                codec: codec.map(str::to_owned),
            }
        });
        sample.partitions = samples.await;
    }
}

/// Keeps the clients that lead any ranking that the doctor uses, with `limit` places in all but at
/// least one in each.
fn busiest(mut clients: Vec<ClientTraffic>, limit: usize) -> Vec<ClientTraffic> {
    let rankings: [fn(&ClientTraffic) -> f64; 4] = [
        |it| it.bytes_in_per_second,
        |it| it.bytes_out_per_second,
        |it| it.batches_per_second,
        |it| it.batches_per_second * f64::from(it.is_lockstep),
    ];
    let mut kept = Vec::new();
    for rate in rankings {
        sort::by(&mut clients, |a, b| rate(b).total_cmp(&rate(a)));
        let active = clients.partition_point(|it| rate(it) > 0.0);
        kept.extend(clients.drain(..active.min(limit.div_ceil(rankings.len()))));
    }
    kept
}
