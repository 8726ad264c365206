//! Stable sorts for code outside the hot path.
//!
//! The standard library compiles about 5 kB of code for each call site. These functions share one
//! sort of positions, at the cost of an allocation and an indirect call per comparison.

use std::cmp::Ordering;

/// Sorts like [`slice::sort_by`].
pub fn by<T>(items: &mut [T], mut compare: impl FnMut(&T, &T) -> Ordering) {
    let swaps = sorting_swaps(items.len(), &mut |a, b| compare(&items[a], &items[b]));
    for (position, other) in swaps.into_iter().enumerate() {
        items.swap(position, other);
    }
}

/// Sorts like [`slice::sort_by_key`].
pub fn by_key<T, K: Ord>(items: &mut [T], mut key: impl FnMut(&T) -> K) {
    by(items, |a, b| key(a).cmp(&key(b)));
}

/// Returns, for each position in turn, the position to swap it with.
#[inline(never)]
fn sorting_swaps(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|a, b| compare(*a, *b));
    for position in 0..len {
        // Follows the earlier swaps of this item. Each swap displaces one item, so the total is linear.
        while sources[position] < position {
            sources[position] = sources[sources[position]];
        }
    }
    sources
}

#[cfg(test)]
mod tests {
    #[test]
    fn all_short_sequences_sort_as_in_the_standard_library() {
        for len in 0..=6_u32 {
            for digits in 0..len.pow(len) {
                let item = |position| (digits / len.pow(position) % len, position);
                let mut items: Vec<_> = (0..len).map(item).collect();
                let mut expected = items.clone();
                expected.sort_by_key(|(key, _)| *key);
                super::by_key(&mut items, |(key, _)| *key);
                assert_eq!(items, expected);
            }
        }
    }
}
