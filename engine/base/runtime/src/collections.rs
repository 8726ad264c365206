//! Hash collections that are safe to iterate in a simulation, where the seed determines their
//! order.

use std::hash::{BuildHasher, Hasher};

#[cfg(feature = "simulated")]
pub use seeded::Keys;
#[cfg(not(feature = "simulated"))]
pub use std::hash::RandomState as Keys;

/// The standard `HashMap`, with unpredictable hash keys.
pub type HashMap<K, V> = std::collections::HashMap<K, V, Keys>;

/// The standard `HashSet`, with unpredictable hash keys.
pub type HashSet<T> = std::collections::HashSet<T, Keys>;

/// A map with a cheap hash, for ids that the cluster has assigned. It does not resist deliberate
/// collisions, so a key that a client can invent must never be inserted.
pub type IdMap<K, V> = std::collections::HashMap<K, V, IdHasher>;

/// The hash of an [`IdMap`]: a folded multiplication per word, starting from a random state.
#[derive(Clone, Copy, Debug)]
pub struct IdHasher(u64);

impl Default for IdHasher {
    fn default() -> Self {
        Self(crate::random())
    }
}

impl BuildHasher for IdHasher {
    type Hasher = Self;

    #[inline]
    fn build_hasher(&self) -> Self {
        *self
    }
}

impl Hasher for IdHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        /// 2^64 divided by the golden ratio, which spreads consecutive numbers evenly.
        const FACTOR: u128 = 0x9e37_79b9_7f4a_7c15;
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            let product = u128::from(self.0 ^ u64::from_le_bytes(word)) * FACTOR;
            self.0 = (product >> 64) as u64 ^ product as u64;
        }
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(feature = "simulated")]
mod seeded {
    use std::hash::{BuildHasher, DefaultHasher, Hasher as _};

    /// The hash key of one map, from [`crate::random`].
    #[derive(Clone, Copy, Debug)]
    pub struct Keys(u64);

    impl Default for Keys {
        fn default() -> Self {
            Self(crate::random())
        }
    }

    impl BuildHasher for Keys {
        type Hasher = DefaultHasher;

        fn build_hasher(&self) -> DefaultHasher {
            let mut hasher = DefaultHasher::new();
            hasher.write_u64(self.0);
            hasher
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_ids_spread_over_the_buckets() {
        for seed in [0, 1, u64::MAX] {
            let bucket = |id: u32| IdHasher(seed).hash_one((7_u64, id)) % 1024;
            let used: std::collections::BTreeSet<u64> = (0..1024).map(bucket).collect();
            assert!(used.len() > 512, "{} buckets are used", used.len());
        }
    }
}
