//! `/sample`: the counters of the broker and its host that `millctl doctor` evaluates.

use std::fs;
use std::rc::Rc;

use millrace_config::checks::kernel::Kernel;
use millrace_latency::sample::{BrokerSample, HostCounters};
use millrace_replication::cluster::DiskFault;
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::beside;

use super::{Page, PageError, TopicFilter, json};
use crate::operations::storage_status;

pub(super) async fn answer(
    shard: &Rc<Shard>,
    query: &str,
    may_describe: TopicFilter<'_>,
) -> Result<Page, PageError> {
    if !query.is_empty() {
        return Err(PageError::Query("/sample has no parameters".to_owned()));
    }
    let mut sample = BrokerSample {
        epoch: shard.broker_epoch()?.0,
        uptime_us: millrace_runtime::elapsed(shard.begun()).as_micros() as u64,
        is_disk_slow: matches!(
            shard.condition().disk,
            Some(DiskFault::Slow | DiskFault::Hung)
        ),
        throttled_ms_ago: shard.quotas().throttled_ms_ago(),
        storage: storage_status::summary(shard).await?,
        ..BrokerSample::default()
    };
    let mut pace = shard.pace();
    for part in shard
        .on_all(async |shard: Rc<Shard>| shard.sample().await)
        .await
    {
        let mut part = part?;
        let visible = pace.filter_map(part.partitions, |it| may_describe(&it.topic).then_some(it));
        part.partitions = visible.await;
        sample.shards.push(part);
    }
    // These files are slow to read on a host with many CPUs, so another thread is always used.
    let finish = move || {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        sample.host = host(&read("/proc/stat"), &read("/proc/net/snmp"));
        sample.host.memory_stall_us = Kernel::this().waited().as_micros() as u64;
        json(&sample)
    };
    Ok(beside(usize::MAX, finish).await)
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
        memory_stall_us: 0,
        tcp_sent: network("Tcp:", "OutSegs"),
        tcp_retransmitted: network("Tcp:", "RetransSegs"),
        udp_received: network("Udp:", "InDatagrams"),
        udp_dropped: network("Udp:", "RcvbufErrors"),
    }
}

/// Each protocol has a line of names and a line of values.
fn snmp_value(snmp: &str, protocol: &str, name: &str) -> Option<u64> {
    let mut lines = snmp.lines().filter(|line| line.starts_with(protocol));
    let column = lines.next()?.split_whitespace().position(|it| it == name)?;
    lines.next()?.split_whitespace().nth(column)?.parse().ok()
}
