//! Predicts the partition that producers choose for a key.

use millrace_model::partition_of_key;

/// Returns the likely partitions of a key: by murmur2, as in Java producers, and by CRC-32, as in
/// librdkafka (Python, Go, .NET, kcat). The key may also be elsewhere if the topic once had fewer
/// partitions.
#[must_use]
pub fn likely_partitions(key: &[u8], partitions: u32) -> [u32; 2] {
    let mut crc = flate2::Crc::new();
    crc.update(key);
    [
        partition_of_key(key, partitions),
        crc.sum() % partitions.max(1),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_lookup_uses_both_partitioner_hashes() {
        // The check value of CRC-32.
        assert_eq!(likely_partitions(b"123456789", u32::MAX)[1], 0xcbf4_3926);
        assert_eq!(likely_partitions(b"a", 0), [0, 0]);
    }
}
