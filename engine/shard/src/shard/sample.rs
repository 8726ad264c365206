//! A shard's part of the sample that `millctl doctor` evaluates.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use millrace_latency::sample::{PartitionSample, ShardCounters, ShardSample};
use millrace_macros::boxed;
use millrace_model::Companion;
use millrace_net::pauses::PauseCause;

use super::Shard;
use super::snapshot::gather_runtime_stats;
use crate::metrics::{Counter, Stage};
use crate::partition::problems::ProblemKind;

/// Maximum partitions in a broker's sample, which then fits a native response even with the longest
/// topic names.
const MAX_PARTITIONS: usize = 8192;

impl Shard {
    /// Returns the shard's counters and the state of the partitions that it leads.
    #[boxed]
    pub async fn sample(&self) -> ShardSample {
        self.gather_services().await;
        let replicas = self.replicas.get();
        self.endpoints.gather(&self.metrics);
        let pauses = PauseCause::ALL
            .into_iter()
            .zip(self.pauses())
            .filter(|(_, it)| it.count > 0);
        let requests = self.metrics.latencies().requests().into_iter();
        let full = self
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
            errors: self.metrics.errors(),
            full_partitions: full.count() as u64,
            counters: self.counters(),
            memory_waiters: self.budget().waiters() as u64,
            follower_waits: replicas
                .map(|it| it.follower_waits.totals())
                .unwrap_or_default(),
            ..ShardSample::default()
        };
        self.sample_partitions(&mut sample).await;
        sample
    }

    fn counters(&self) -> ShardCounters {
        gather_runtime_stats(&self.metrics);
        self.gather_journal();
        let counter = |counter| self.metrics.counter(counter);
        let acks = self.metrics.ack_latencies();
        let durable = self.metrics.counts(Stage::Device);
        let writes = self.directories().iter().map(|it| it.device.totals());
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

    async fn sample_partitions(&self, sample: &mut ShardSample) {
        let limit = MAX_PARTITIONS / usize::from(self.shards().get());
        let (mut recent, mut pace) = (BinaryHeap::new(), self.pace());
        for partition in self.partitions.all_open() {
            pace.step().await;
            let log = partition.id();
            if log.companion_kind().is_some() {
                continue;
            }
            let waiting = self.partitions.open(log.companion(Companion::Waiting));
            let bytes = waiting
                .as_ref()
                .unwrap_or(&partition)
                .produced_totals()
                .bytes;
            let state = self.metadata.partition(log).ok();
            let Some(state) = state.filter(|it| it.leader == Some(self.broker())) else {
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
            recent.push((
                Reverse(partition.readable_since()),
                log,
                [bytes, consumed, end],
            ));
            if recent.len() > limit {
                recent.pop();
            }
        }
        let samples = pace.map(recent, |(_, log, [bytes, consumed, end])| PartitionSample {
            topic: self.metadata.name(log.topic).to_string(),
            partition: log.partition.0,
            bytes,
            consumed,
            end: Some(end),
        });
        sample.partitions = samples.await;
    }
}
