//! Logs and counts the changes of in-sync sets. One broker reports each: the partition's leader after the change, or its first
//! active replica if there is no leader.

use std::collections::BTreeSet;

use millrace_model::{BrokerId, LogId};
use millrace_replication::cluster::{Changed, Cluster, Partition};

use super::Shard;
use crate::metrics::Counter;
use crate::partition::partition_name;

/// Reports the effect of `changes` on the in-sync sets of this shard's partitions.
pub(super) fn report(shard: &Shard, before: &Cluster, after: &Cluster, changes: &[Changed]) {
    let logs = changes.iter().filter_map(|change| match change {
        Changed::Partition { log, .. } if shard.owns(*log) => Some(*log),
        _ => None,
    });
    for log in logs.collect::<BTreeSet<_>>() {
        if let (Some(old), Some(new)) = (before.partition(log), after.partition(log))
            && reporter(after, new) == Some(shard.broker())
        {
            report_change(shard, after, log, old, new);
        }
    }
}

fn report_change(shard: &Shard, cluster: &Cluster, log: LogId, old: &Partition, new: &Partition) {
    let (left, joined) = (isr_difference(old, new), isr_difference(new, old));
    let Some(topic) = cluster.topic(log.topic) else {
        return;
    };
    let partition = &*partition_name(&topic.name, log);
    let in_sync: Vec<u32> = new.in_sync.iter().map(|id| id.0).collect();
    if !left.is_empty() {
        shard.metrics.count(Counter::IsrShrinks);
        let reason: Vec<_> = left
            .iter()
            .map(|id| removal_reason(cluster, new, *id))
            .collect();
        let reason = reason.join(", ");
        millrace_log::warn!(
            partition,
            ?in_sync,
            why = reason,
            "the in-sync set has shrunk"
        );
    }
    if !joined.is_empty() {
        shard.metrics.count(Counter::IsrExpands);
        millrace_log::info!(partition, ?in_sync, "the in-sync set has grown");
    }
}

fn reporter(cluster: &Cluster, partition: &Partition) -> Option<BrokerId> {
    let mut replicas = partition.replicas.iter().copied();
    let first_active = || replicas.find(|id| cluster.is_active(*id));
    partition.leader.or_else(first_active)
}

/// The replicas that are in sync in `partition` and not in `other`.
fn isr_difference(partition: &Partition, other: &Partition) -> Vec<BrokerId> {
    let members = partition.in_sync.iter().copied();
    members.filter(|id| !other.in_sync.contains(id)).collect()
}

fn removal_reason(cluster: &Cluster, partition: &Partition, broker: BrokerId) -> String {
    match cluster.disk_fault(broker) {
        _ if !partition.replicas.contains(&broker) => {
            format!("broker {broker} is no longer a replica")
        }
        _ if !cluster.is_active(broker) => format!("broker {broker} is fenced or shutting down"),
        Some(fault) => format!("the disk of broker {broker} is {fault}"),
        None => format!("the replica on broker {broker} is disconnected, has failed or lags"),
    }
}
