//! Maps a group to its `__consumer_offsets` partition and a transactional id to its
//! `__transaction_state` partition. Brokers and clients must use the same mapping.

use crate::PartitionId;

/// Returns the partition for a group or transactional id, as Kafka does: the absolute value of the
/// name's Java hash code, modulo the partition count (at least 1).
#[must_use]
pub fn coordinator_partition(name: &str, partitions: u32) -> PartitionId {
    let hash = java_hash(name);
    // Java's `abs` overflows for the minimum value; Kafka uses 0 in that case.
    PartitionId(hash.checked_abs().unwrap_or(0).unsigned_abs() % partitions.max(1))
}

/// Computes Java's `String.hashCode`, which hashes UTF-16 code units.
fn java_hash(text: &str) -> i32 {
    text.encode_utf16().fold(0, |hash: i32, unit| {
        hash.wrapping_mul(31).wrapping_add(i32::from(unit))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_partitions_match_kafka() {
        // Expected values are from `"...".hashCode()` on a Java runtime.
        assert_eq!(java_hash(""), 0);
        assert_eq!(java_hash("a"), 97);
        assert_eq!(java_hash("hello"), 99_162_322);
        assert_eq!(java_hash("polygenelubricants"), i32::MIN);
        assert_eq!(java_hash("\u{1f980}"), 1_772_802, "two units");
        assert_eq!(coordinator_partition("hello", 50), PartitionId(22));
        assert_eq!(
            coordinator_partition("polygenelubricants", 50),
            PartitionId(0)
        );
        assert!(coordinator_partition("consumer-group", 3) < PartitionId(3));
    }

    #[test]
    fn transactional_id_partitions_match_kafka() {
        assert_eq!(java_hash("tx-a"), 3_572_568);
        assert_eq!(coordinator_partition("tx-a", 50), PartitionId(18));
        assert_eq!(java_hash("my-transactional-id"), -959_806_496);
        let partition = coordinator_partition("my-transactional-id", 50);
        assert_eq!(partition, PartitionId(46));
    }
}
