//! Hash collections that are safe to iterate in a simulation, where the seed determines their
//! order.

#[cfg(feature = "simulated")]
pub use seeded::Keys;
#[cfg(not(feature = "simulated"))]
pub use std::hash::RandomState as Keys;

/// The standard `HashMap`, with unpredictable hash keys.
pub type HashMap<K, V> = std::collections::HashMap<K, V, Keys>;

/// The standard `HashSet`, with unpredictable hash keys.
pub type HashSet<T> = std::collections::HashSet<T, Keys>;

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
