//! Logarithmic buckets for tables that are too numerous or too wide for an HdrHistogram.

use crate::MAX_NANOS;

/// The first bucket starts at about a microsecond, and also holds all shorter latencies.
const FIRST_POWER: u32 = 10;

/// Divides each doubling of the latency into `2^BITS` equal buckets.
pub(crate) struct Scale<const BITS: u32>;

impl<const BITS: u32> Scale<BITS> {
    /// The number of buckets.
    pub(crate) const LEN: usize = ((MAX_NANOS.ilog2() + 1 - FIRST_POWER) << BITS) as usize;

    #[inline]
    pub(crate) fn bucket(nanos: u64) -> usize {
        let nanos = nanos.clamp(1 << FIRST_POWER, MAX_NANOS);
        let power = nanos.ilog2();
        let part = (nanos >> (power - BITS)) - (1 << BITS);
        ((power - FIRST_POWER) << BITS) as usize + part as usize
    }

    /// Returns the lower bound of a bucket in nanoseconds.
    pub(crate) const fn start(bucket: usize) -> u64 {
        let part = (bucket % (1 << BITS)) as u64;
        ((1 << BITS) + part) << (FIRST_POWER - BITS) << (bucket >> BITS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_contiguous_and_hold_every_latency() {
        type Eighths = Scale<3>;
        for bucket in 1..=Eighths::bucket(u64::MAX) {
            assert_eq!(Eighths::bucket(Eighths::start(bucket)), bucket);
            assert_eq!(Eighths::bucket(Eighths::start(bucket) - 1), bucket - 1);
        }
        assert_eq!(Eighths::bucket(0), 0);
        assert!(Eighths::bucket(u64::MAX) < Eighths::LEN);
    }
}
