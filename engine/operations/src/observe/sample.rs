//! `/sample`: the counters of the broker and its host that `millctl doctor` evaluates.

use std::cmp::Reverse;
use std::fs;
use std::rc::Rc;

use millrace_config::checks::kernel::Kernel;
use millrace_config::config::JournalUse;
use millrace_latency::SlowEntry;
use millrace_latency::sample::{BrokerSample, CommitSample, GroupSample, HostCounters, Setup};
use millrace_model::sort;
use millrace_replication::cluster::{ClusterTopic, DiskFault};
use millrace_shard::clock;
use millrace_shard::metrics::{GroupProgress, process_time};
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;
use millrace_shard::shard::services::ListedConnection;

use super::{
    Page, PageError, Query, Report, SlowReport, TopicFilter, connections, held_back, json,
};
use crate::coordinator::groups;
use crate::operations::storage_status;

/// Maximum size of the committed offsets in a sample, which must fit a native response.
const MAX_COMMIT_BYTES: usize = 512 << 10;

/// The size of a committed offset in JSON, without its names.
const COMMIT_OVERHEAD: usize = 64;

/// Maximum number of groups that are listed as active, and with their epoch.
const MAX_GROUPS: usize = 512;

/// Maximum size of the names of the latter.
const MAX_GROUP_BYTES: usize = 64 << 10;

/// Slow batches are listed for the longest observation.
const SLOW_BATCH_AGE_MS: i64 = 60_000;

/// The number of transactions, of slow batches, and of connections of each kind, that serve as evidence.
const MAX_EXAMPLES: usize = 16;

/// A connection is active if it was used within this time.
const ACTIVE_SECONDS: f64 = 30.0;

pub(super) async fn respond(
    shard: &Rc<Shard>,
    query: &str,
    may_describe: TopicFilter<'_>,
) -> Result<Page, PageError> {
    if !query.is_empty() {
        return Err(PageError::Query("/sample has no parameters".to_owned()));
    }
    let mut sample = BrokerSample {
        epoch: shard.broker_epoch()?.0,
        uptime_us: millrace_runtime::elapsed(shard.started_at()).as_micros() as u64,
        is_disk_slow: matches!(
            shard.condition().disk,
            Some(DiskFault::Slow | DiskFault::Hung)
        ),
        throttled_ms_ago: shard.quotas().throttled_ms_ago(),
        throttled_clients: shard.quotas().throttled_clients(),
        now_ms: clock::timestamp().0,
        storage: storage_status::summary(shard).await?,
        ..BrokerSample::default()
    };
    let mut pace = shard.pace();
    for part in shard
        .on_all(async |shard: Rc<Shard>| {
            (
                shard.statistics().sample().await,
                shard.metrics().latencies().breakdown(None),
            )
        })
        .await
    {
        let (mut part, breakdown) = part?;
        sample.breakdown.merge(&breakdown);
        let visible = pace.filter_map(part.partitions, |it| may_describe(&it.topic).then_some(it));
        part.partitions = visible.await;
        sample.shards.push(part);
    }
    sample.host.process_cpu_us = process_time().as_micros() as u64;
    let groups = groups::all_groups(shard).await?;
    sample.commits = commits(shard, groups.progress, may_describe).await;
    sample.slow_batches = slow_batches(shard, sample.now_ms).await?;
    let transactions = held_back::gather(shard).await?;
    sample.transactions = pace
        .filter_map(transactions, |it| may_describe(&it.topic).then_some(it))
        .await;
    sample.transactions.truncate(MAX_EXAMPLES);
    add_placement(shard, &mut sample).await;
    sample.redact(may_describe, &|_| true);
    let connections = connections::gather(shard, &Vec::from_iter(shard.all_shards())).await?;
    // These files are slow to read on a host with many CPUs, so another thread is always used.
    let finish = move || {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        sample.host = HostCounters {
            memory_stall_us: Kernel::current().memory_stall_time().as_micros() as u64,
            throttled_us: Kernel::current().throttled_time().as_micros() as u64,
            process_cpu_us: sample.host.process_cpu_us,
            ..host(&read("/proc/stat"), &read("/proc/net/snmp"))
        };
        add_groups(groups.memberships, &mut sample);
        add_connections(connections, &mut sample);
        json(&sample)
    };
    Ok(offload(usize::MAX, finish).await)
}

async fn commits(
    shard: &Rc<Shard>,
    progress: Vec<GroupProgress>,
    may_describe: TopicFilter<'_>,
) -> Vec<CommitSample> {
    let (mut commits, mut bytes, mut pace) = (Vec::new(), 0, shard.pace());
    for it in progress {
        bytes += it.group.escape_default().count() + it.topic.len() + COMMIT_OVERHEAD;
        if bytes > MAX_COMMIT_BYTES {
            break;
        }
        if may_describe(&it.topic) {
            commits.push(CommitSample {
                group: it.group,
                topic: it.topic,
                partition: it.partition,
                offset: it.committed,
            });
        }
        pace.step().await;
    }
    commits
}

async fn slow_batches(shard: &Rc<Shard>, now_ms: i64) -> Result<Vec<SlowEntry>, PageError> {
    let since_ms = now_ms - SLOW_BATCH_AGE_MS;
    let query = format!("since_ms={since_ms}&limit={MAX_EXAMPLES}");
    let sections = SlowReport::parse(shard, &Query::parse(&query, SlowReport::KEYS)?)?;
    Ok(sections[0].collect(shard).await?.batches)
}

/// Adds the groups with the highest epochs, which a rebalance loop soon reaches.
fn add_groups(mut groups: Vec<(String, GroupSample)>, sample: &mut BrokerSample) {
    sort::by_key(&mut groups, |(_, it)| Reverse(it.epoch));
    let mut bytes = 0;
    let fitting = groups.into_iter().take(MAX_GROUPS).take_while(|(name, _)| {
        bytes += name.escape_default().count();
        bytes <= MAX_GROUP_BYTES
    });
    sample.groups = fitting.collect();
}

async fn add_placement(shard: &Shard, sample: &mut BrokerSample) {
    let (cluster, mut pace) = (shard.metadata().cluster().clone(), shard.pace());
    let (broker, mut non_preferred_leaders) = (shard.broker(), 0);
    for (log, partition) in cluster.topics().flat_map(ClusterTopic::logs) {
        if partition.adding.contains(&broker) {
            sample.incoming_replicas += 1;
            let name = || shard.metadata().name(log.topic).to_string();
            sample.incoming_topic.get_or_insert_with(name);
        }
        let is_preferred = partition.replicas.first() == Some(&broker);
        non_preferred_leaders += u64::from(partition.leader == Some(broker) && !is_preferred);
        if let (None, Some(first)) = (partition.leader, partition.replicas.first()) {
            *sample.leaderless.entry(first.0).or_default() += 1;
        }
        pace.step().await;
    }
    sample.setup = Some(Setup {
        is_pinned: shard.config().shard_pinned,
        is_journal_off: shard.config().journal == JournalUse::Off,
        non_preferred_leaders,
    });
}

fn add_connections(connections: Vec<ListedConnection>, sample: &mut BrokerSample) {
    let mut connections: Vec<_> = connections.into_iter().map(|it| it.entry).collect();
    for group in connections.iter_mut().filter_map(|it| it.group.take()) {
        if sample.active_groups.len() < MAX_GROUPS {
            sample.active_groups.insert(group);
        }
    }
    sort::by_key(&mut connections, |it| Reverse(it.unsent_bytes));
    let blocked = connections.partition_point(|it| it.unsent_bytes > 0);
    sample
        .connections
        .extend(connections.drain(..blocked.min(MAX_EXAMPLES)));
    connections.retain(|it| it.idle_seconds < ACTIVE_SECONDS);
    sort::by_key(&mut connections, |it| Reverse(it.round_trip_us));
    sample
        .connections
        .extend(connections.into_iter().take(MAX_EXAMPLES));
}

/// Parses the contents of `/proc/stat` and `/proc/net/snmp`.
fn host(stat: &str, snmp: &str) -> HostCounters {
    // Columns of the first line, as in proc_stat(5). The running states are user, nice, system, irq
    // and softirq.
    const RUNNING: [usize; 5] = [1, 2, 3, 6, 7];
    const STEAL: usize = 8;
    let ticks = |column| -> Option<u64> { stat.split_whitespace().nth(column)?.parse().ok() };
    let steal_ticks = ticks(STEAL).unwrap_or(0);
    let network = |protocol, name| snmp_value(snmp, protocol, name).unwrap_or(0);
    HostCounters {
        demand_ticks: RUNNING.into_iter().filter_map(ticks).sum::<u64>() + steal_ticks,
        steal_ticks,
        tcp_sent: network("Tcp:", "OutSegs"),
        tcp_retransmitted: network("Tcp:", "RetransSegs"),
        udp_received: network("Udp:", "InDatagrams"),
        udp_dropped: network("Udp:", "RcvbufErrors"),
        ..HostCounters::default()
    }
}

/// Each protocol has a line of names and a line of values.
fn snmp_value(snmp: &str, protocol: &str, name: &str) -> Option<u64> {
    let mut lines = snmp.lines().filter(|line| line.starts_with(protocol));
    let column = lines.next()?.split_whitespace().position(|it| it == name)?;
    lines.next()?.split_whitespace().nth(column)?.parse().ok()
}
