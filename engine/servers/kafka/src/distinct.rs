//! Deduplicates the items of a request.
//!
//! A response entry is much larger than the name that requests it, so a short request that repeats
//! a name could otherwise cause an unbounded response.

use std::hash::{BuildHasher as _, Hash};

use millrace_runtime::collections::HashSet;

/// Keeps the first item for each `key`.
///
/// Keys are compared by a 128-bit hash with a secret key. Storing the keys themselves would block
/// the shard for 50 ms while 100,000 of them are freed.
pub(super) fn distinct<T, K: Hash>(
    items: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> K,
) -> impl Iterator<Item = T> {
    let mut seen = HashSet::<[u64; 2]>::default();
    items.into_iter().filter(move |item| {
        let key = key(item);
        let fingerprint = [0u8, 1].map(|half| seen.hasher().hash_one((half, &key)));
        seen.insert(fingerprint)
    })
}

/// Returns the items that occur more than once.
pub(super) fn duplicates<T: Eq + Hash>(items: impl Iterator<Item = T>) -> HashSet<T> {
    let mut seen = HashSet::default();
    let mut duplicates = HashSet::default();
    for item in items {
        if seen.contains(&item) {
            duplicates.insert(item);
        } else {
            seen.insert(item);
        }
    }
    duplicates
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicates_are_reported_once() {
        let duplicates = duplicates(["a", "b", "a", "a", "c"].into_iter());
        assert_eq!(duplicates, HashSet::from_iter(["a"]));
    }

    #[test]
    fn duplicates_are_omitted() {
        let unique = distinct(["a", "b", "a", "c", "b"], |name| *name);
        assert_eq!(unique.collect::<Vec<_>>(), ["a", "b", "c"]);
    }
}
