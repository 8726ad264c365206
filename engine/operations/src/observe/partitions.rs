//! Counts partitions by health.

use millrace_replication::cluster::Partition;
use millrace_wire::{PartitionCounts, Trouble};

/// Adds a partition to the counts and returns its most severe problem. `min` is
/// `min.insync.replicas`.
pub fn count_partition(
    partition: &Partition,
    min: usize,
    counts: &mut PartitionCounts,
) -> Option<Trouble> {
    // The required ISR size cannot exceed the number of replicas.
    let min = min.min(partition.target().len());
    let is_leaderless = partition.leader.is_none();
    let is_under_min = partition.in_sync.len() < min;
    // As in Kafka (KIP-352), a replica that is still being added is not missing.
    let is_under_replicated =
        partition.in_sync.len() + partition.adding.len() < partition.replicas.len();
    let preferred = partition.target().first().copied();
    counts.total += 1;
    counts.leaderless += u32::from(is_leaderless);
    counts.under_min_in_sync += u32::from(is_under_min);
    counts.under_replicated += u32::from(is_under_replicated);
    counts.reassigning += u32::from(partition.is_reassigning());
    counts.led_elsewhere += u32::from(!is_leaderless && partition.leader != preferred);
    match (is_leaderless, is_under_min, is_under_replicated) {
        (true, ..) => Some(Trouble::Leaderless),
        (_, true, _) => Some(Trouble::UnderMinInSync),
        (.., true) => Some(Trouble::UnderReplicated),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use millrace_model::{BrokerId, LeaderEpoch, PartitionEpoch};
    use millrace_replication::cluster::LeaderRecovery;

    use super::*;

    #[test]
    fn a_replica_that_is_being_added_is_not_missing() {
        let brokers = |ids: &[u32]| Vec::from_iter(ids.iter().copied().map(BrokerId));
        let problem = |in_sync| {
            let partition = Partition {
                replicas: brokers(&[1, 2, 4, 3]),
                in_sync: brokers(in_sync),
                eligible: Vec::new(),
                last_leader: None,
                leader: Some(BrokerId(1)),
                leader_epoch: LeaderEpoch(0),
                partition_epoch: PartitionEpoch(0),
                adding: brokers(&[4]),
                removing: brokers(&[3]),
                recovery: LeaderRecovery::Recovered,
            };
            count_partition(&partition, 2, &mut PartitionCounts::default())
        };
        assert_eq!(problem(&[1, 2, 3]), None);
        assert_eq!(problem(&[1, 2]), Some(Trouble::UnderReplicated));
    }
}
