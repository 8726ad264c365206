//! Snapshots of a shard's metrics. Some values are counted as events happen; the rest are collected
//! on request.
//!
//! Loops over partitions yield to other tasks, because a broker may have tens of thousands, and a
//! scrape every few seconds must not affect clients.

use std::time::{Duration, Instant};

use millrace_macros::boxed;
use millrace_model::{LogId, Timestamp};
use millrace_replication::Rejection;
use millrace_replication::cluster::ClusterTopic;
use millrace_storage::JournalStats;

use super::Shard;
use super::services::{BlockedClients, UnavailablePartition};
use crate::clock;
use crate::metrics::{Counter, Gauge, SchedulerStats, ShardMetrics, ShardSnapshot, thread_time};
use crate::partition::BlockingTransaction;
use crate::partition::problems::{ProblemKind, ProblemReport};

/// The size of a journal block.
const BLOCK_LEN: u64 = 4096;

/// The collector of the shard's metrics and samples.
#[derive(Clone, Copy)]
pub struct Statistics<'a> {
    pub(super) shard: &'a Shard,
}

impl Statistics<'_> {
    /// Returns the shard's current metrics.
    #[boxed]
    pub async fn snapshot(self) -> ShardSnapshot {
        self.gather().await;
        let with_name = |(topic, traffic)| {
            Some((
                self.shard.metadata.cluster().topic(topic)?.name.clone(),
                traffic,
            ))
        };
        let topics = self
            .shard
            .pace()
            .filter_map(self.shard.metrics.topics().all(), with_name)
            .await;
        let mut snapshot = self.shard.metrics.snapshot();
        snapshot.topics = topics;
        snapshot.pauses = self.shard.pauses();
        snapshot
    }

    /// Drops the traffic totals of topics that no longer exist.
    pub(super) async fn forget_deleted_topics(self) {
        let (totals, mut pace) = (self.shard.metrics.topics(), self.shard.pace());
        for (topic, _) in totals.all() {
            if self.shard.metadata.cluster().topic(topic).is_none() {
                totals.remove(topic);
            }
            pace.step().await;
        }
    }

    /// Updates the metrics whose values are kept by other components.
    #[boxed]
    pub async fn gather(self) {
        self.gather_logs().await;
        self.gather_replica_count().await;
        self.gather_services().await;
        self.gather_problems();
        self.gather_memory();
        self.gather_journal();
        self.shard.clock_watch().gather();
        self.shard
            .metrics
            .raise_to(Counter::Stalls, self.shard.task_watch.stalls());
        gather_runtime_stats(&self.shard.metrics);
        self.shard.endpoints.gather(&self.shard.metrics);
    }

    pub(super) async fn gather_services(self) {
        for service in self.shard.services.iter() {
            service.gather(self.shard).await;
        }
    }

    async fn gather_logs(self) {
        let open = self.shard.partitions.all_open();
        let (mut latched, mut segments, mut bytes, mut unsettled) = (0, 0, 0, 0);
        let mut pace = self.shard.pace();
        for partition in &open {
            let stats = partition.log().stats();
            latched += u64::from(partition.log().latch_reason().is_some());
            segments += stats.segments as u64;
            bytes += stats.disk_bytes;
            unsettled += partition.unsettled() as u64;
            pace.step().await;
        }
        self.shard
            .metrics
            .set(Gauge::OpenPartitions, open.len() as u64);
        self.shard.metrics.set(Gauge::LatchedPartitions, latched);
        self.shard.metrics.set(Gauge::DeviceQueue, unsettled);
        self.shard.metrics.set(Gauge::Segments, segments);
        self.shard.metrics.set(Gauge::LogBytes, bytes);
    }

    /// Counts the replicas that this shard owns.
    async fn gather_replica_count(self) {
        let cluster = self.shard.metadata.cluster().clone();
        let (mut count, mut pace) = (0, self.shard.pace());
        for (log, partition) in cluster.topics().flat_map(ClusterTopic::logs) {
            count += u64::from(
                self.shard.owns(log) && partition.replicas.contains(&self.shard.broker()),
            );
            pace.step().await;
        }
        self.shard.metrics.set(Gauge::Partitions, count);
    }

    fn gather_problems(self) {
        let problems = self.shard.faults().problems();
        let of_kind = |kind| problems.iter().filter(move |problem| problem.kind == kind);
        let damaged = of_kind(ProblemKind::Damaged).count() as u64;
        let full = of_kind(ProblemKind::DiskFull).count() as u64;
        let offline = self.shard.faults().offline().len() as u64;
        self.shard.metrics.set(Gauge::DamagedPartitions, damaged);
        self.shard.metrics.set(Gauge::FullPartitions, full);
        self.shard.metrics.set(
            Gauge::BlockedPartitions,
            self.shard.faults().blocked().len() as u64,
        );
        self.shard.metrics.set(Gauge::OfflinePartitions, offline);
    }

    fn gather_memory(self) {
        let storage = self.shard.directories().storage().stats();
        let budget = self.shard.budget();
        self.shard
            .metrics
            .set(Gauge::TailBytes, storage.tail_bytes as u64);
        self.shard
            .metrics
            .set(Gauge::CacheBytes, storage.cached_bytes);
        self.shard
            .metrics
            .set(Gauge::BudgetUsed, budget.used() as u64);
        self.shard
            .metrics
            .set(Gauge::BudgetLimit, budget.limit() as u64);
        self.shard
            .metrics
            .set(Gauge::BudgetWaiters, budget.waiters() as u64);
        let in_mailboxes: usize = self
            .shard
            .services
            .iter()
            .map(|it| it.mailbox_len(self.shard))
            .sum();
        self.shard.metrics.set(
            Gauge::MeshQueued,
            self.shard.mesh.queued(self.shard.id())
                + (self.shard.exchange.queued() + in_mailboxes) as u64,
        );
    }

    pub(super) fn gather_journal(self) {
        let directories = || self.shard.directories().iter();
        let journals: Vec<_> = directories()
            .filter_map(|it| it.storage().journal_stats())
            .collect();
        if journals.is_empty() {
            return;
        }
        let sum = |field: fn(&JournalStats) -> u64| journals.iter().map(field).sum::<u64>();
        let metrics = &self.shard.metrics;
        metrics.raise_to(Counter::JournalWrites, sum(|it| it.writes));
        metrics.raise_to(Counter::JournalRuns, sum(|it| it.runs));
        metrics.raise_to(Counter::JournalWriteBytes, sum(|it| it.written_bytes));
        metrics.raise_to(Counter::JournalCarriedBytes, sum(|it| it.relocated_bytes));
        metrics.set(Gauge::JournalHeldBytes, sum(|it| it.held_bytes));
        let logs = directories().map(|it| it.storage().journal_logs().len() as u64);
        metrics.set(Gauge::JournalHeldLogs, logs.sum());
        let oldest = directories().map(|it| it.journaling.longest_wait()).max();
        let oldest = u64::try_from(oldest.unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
        metrics.set(Gauge::JournalOldestMillis, oldest);
        let free = sum(|it| match it.has_failed {
            true => 0,
            false => u64::from(it.free_blocks) * BLOCK_LEN,
        });
        metrics.set(Gauge::JournalFreeBytes, free);
    }
}

/// The faults that keep clients from the shard's partitions.
#[derive(Clone, Copy)]
pub struct LogFaults<'a> {
    pub(super) shard: &'a Shard,
}

impl LogFaults<'_> {
    /// Returns the partitions that this shard leads but cannot serve, although their logs work.
    pub fn blocked(self) -> Vec<UnavailablePartition> {
        let mut waiting = self.shard.storage_services.recovery.waiting_leaders();
        waiting.extend(self.shard.storage_services.tiering.waiting_leaders());
        let waiting = waiting
            .into_iter()
            .map(|(log, since, message)| UnavailablePartition {
                log,
                clients: BlockedClients::All,
                since,
                message,
            });
        waiting
            .chain(self.shard.services.iter().flat_map(|it| it.blocked()))
            .collect()
    }

    /// Returns the faults of this shard's open logs, ordered by log id. Cheap if there are none.
    pub fn problems(self) -> Vec<ProblemReport> {
        let context = self.shard.replicas.get();
        context.map_or_else(Vec::new, |context| {
            context
                .problems
                .all(|topic| self.shard.metadata.name(topic))
        })
    }

    /// Returns this shard's open logs in which an open transaction holds back `read_committed`
    /// consumers.
    #[boxed]
    pub async fn blocking_transactions(self) -> Vec<(LogId, BlockingTransaction)> {
        let expiry = self.shard.clock.expiry();
        let max_timeout = self.shard.config().transaction_max_timeout.0;
        let (mut transactions, mut pace) = (Vec::new(), self.shard.pace());
        for partition in self.shard.partitions.all_open() {
            let blocking = partition.blocking_transaction(max_timeout, expiry).await;
            transactions.extend(blocking.map(|blocking| (partition.id().parent(), blocking)));
            pace.step().await;
        }
        transactions
    }

    /// Returns a description of an open log's fault, if it has one.
    pub fn problem_of(self, log: LogId) -> Option<String> {
        self.shard.replicas.get()?.problems.of(log)
    }

    /// Returns the partitions whose log failed to open, with the error and the time of the last
    /// attempt.
    pub fn offline(self) -> Vec<(LogId, Rejection, Timestamp)> {
        let now = clock::timestamp();
        let failed = self.shard.partitions.all_failed().into_iter();
        let to_timestamp = |since: Instant| {
            let age =
                i64::try_from(millrace_runtime::elapsed(since).as_millis()).unwrap_or(i64::MAX);
            Timestamp(now.0.saturating_sub(age))
        };
        failed
            .map(|(log, rejection, since)| (log, rejection, to_timestamp(since)))
            .collect()
    }
}

/// Adds the runtime's file I/O and CPU statistics. Reading them resets them.
pub(super) fn gather_runtime_stats(metrics: &ShardMetrics) {
    let stats = millrace_runtime::take_stats();
    metrics.add(Counter::DeviceReads, stats.reads);
    metrics.add(Counter::DeviceReadBytes, stats.read_bytes);
    metrics.add(Counter::DeviceWrites, stats.writes);
    metrics.add(Counter::DeviceWriteBytes, stats.write_bytes);
    let open = metrics.gauge(Gauge::OpenFiles) + stats.opened;
    metrics.set(Gauge::OpenFiles, open.saturating_sub(stats.closed));
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    metrics.add(Counter::TaskMicros, micros(stats.run_time));
    metrics.raise_to(Counter::CpuMicros, micros(thread_time()));
    metrics.raise_to(
        Counter::RunQueueMicros,
        micros(SchedulerStats::open().read().waiting),
    );
}
