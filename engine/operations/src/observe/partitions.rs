//! Counts partitions by health.

use millrace_replication::cluster::Partition;
use millrace_wire::{PartitionCounts, Trouble};

/// Adds a partition to the counts and returns its most severe problem. `least` is
/// `min.insync.replicas`.
pub fn count_partition(
    partition: &Partition,
    least: usize,
    counts: &mut PartitionCounts,
) -> Option<Trouble> {
    // The required ISR size cannot exceed the number of replicas.
    let least = least.min(partition.target().len());
    let is_leaderless = partition.leader.is_none();
    let is_under_min = partition.in_sync.len() < least;
    let is_under = partition.in_sync.len() < partition.replicas.len();
    let preferred = partition.target().first().copied();
    counts.total += 1;
    counts.leaderless += u32::from(is_leaderless);
    counts.under_min_in_sync += u32::from(is_under_min);
    counts.under_replicated += u32::from(is_under);
    counts.reassigning += u32::from(partition.is_reassigning());
    counts.led_elsewhere += u32::from(!is_leaderless && partition.leader != preferred);
    match (is_leaderless, is_under_min, is_under) {
        (true, ..) => Some(Trouble::Leaderless),
        (_, true, _) => Some(Trouble::UnderMinInSync),
        (.., true) => Some(Trouble::UnderReplicated),
        _ => None,
    }
}
