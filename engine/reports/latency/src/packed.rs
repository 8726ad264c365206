//! Compact histograms for snapshots that stay in memory.

use hdrhistogram::serialization::{Deserializer, Serializer as _, V2Serializer};

use crate::{Counts, Latency};

/// A [`Latency`] in HdrHistogram's encoding: one to three bytes for most buckets that occur, where
/// [`Counts`] takes sixteen.
#[derive(Debug, Default)]
pub struct PackedLatency {
    sum_nanos: u64,
    /// Empty if there are no samples.
    encoded: Box<[u8]>,
}

impl From<&Latency> for PackedLatency {
    fn from(latency: &Latency) -> Self {
        let mut encoded = Vec::new();
        if !latency.histogram.is_empty() {
            let written = V2Serializer::new().serialize(&latency.histogram, &mut encoded);
            written.expect("no count reaches 2^63");
        }
        Self {
            sum_nanos: latency.sum_nanos,
            encoded: encoded.as_slice().into(),
        }
    }
}

impl From<&PackedLatency> for Counts {
    fn from(packed: &PackedLatency) -> Self {
        if packed.encoded.is_empty() {
            return Self::default();
        }
        let histogram = Deserializer::new().deserialize(&mut &*packed.encoded);
        Self::from(&Latency {
            histogram: histogram.expect("the bytes come from the serializer"),
            sum_nanos: packed.sum_nanos,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packing_keeps_every_count_in_a_fraction_of_the_memory() {
        let mut latency = Latency::fine();
        assert_eq!(
            Counts::from(&PackedLatency::from(&latency)),
            Counts::default()
        );
        let mut nanos = crate::MIN_NANOS;
        while nanos < crate::MAX_NANOS {
            latency.record(nanos, 1_000);
            nanos += 1 + nanos / 3_000;
        }
        let (counts, packed) = (Counts::from(&latency), PackedLatency::from(&latency));
        assert_eq!(Counts::from(&packed), counts);
        assert!(packed.encoded.len() < 3 * counts.counts.len());
    }
}
