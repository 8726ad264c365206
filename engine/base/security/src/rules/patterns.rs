//! Finds the patterns that match a name without scanning the others.
//!
//! Literal patterns are in a hash map. Prefixes are sorted, and each links to its longest proper
//! prefix. All prefixes of a name are then on one chain, which starts at the last prefix that sorts
//! at or before the name. The chain is no longer than that prefix.

use std::collections::{BTreeMap, HashMap};

use millrace_replication::cluster::PatternType;

/// The literal name that matches all resources.
const WILDCARD: &str = "*";

/// A map from patterns to values.
#[derive(Debug)]
pub(super) struct Patterns<T> {
    literals: HashMap<Box<str>, T>,
    prefixes: Vec<Prefix<T>>,
}

#[derive(Debug)]
struct Prefix<T> {
    text: Box<str>,
    /// The index of the longest other prefix that this one starts with.
    parent: Option<usize>,
    value: T,
}

/// A builder for `Patterns`.
#[derive(Debug)]
pub(super) struct PatternsBuilder<T> {
    literals: HashMap<Box<str>, T>,
    prefixes: BTreeMap<Box<str>, T>,
}

impl<T> Default for PatternsBuilder<T> {
    fn default() -> Self {
        Self {
            literals: HashMap::new(),
            prefixes: BTreeMap::new(),
        }
    }
}

impl<T: Default> PatternsBuilder<T> {
    /// Returns the value of a pattern, inserting a default if needed.
    pub(super) fn entry(&mut self, pattern: PatternType, name: &str) -> &mut T {
        match pattern {
            PatternType::Literal => self.literals.entry(name.into()).or_default(),
            PatternType::Prefixed => self.prefixes.entry(name.into()).or_default(),
        }
    }

    pub(super) fn build(self) -> Patterns<T> {
        let mut prefixes: Vec<Prefix<T>> = Vec::with_capacity(self.prefixes.len());
        for (text, value) in self.prefixes {
            let mut parent = prefixes.len().checked_sub(1);
            while let Some(at) = parent
                && !text.starts_with(&*prefixes[at].text)
            {
                parent = prefixes[at].parent;
            }
            prefixes.push(Prefix {
                text,
                parent,
                value,
            });
        }
        Patterns {
            literals: self.literals,
            prefixes,
        }
    }
}

impl<T> Patterns<T> {
    /// Returns the values of all patterns that match a name.
    pub(super) fn matching(&self, name: &str) -> impl Iterator<Item = &T> {
        let literal = self.literals.get(name);
        // A resource named `*` must not match the wildcard twice.
        let wildcard = self.literals.get(WILDCARD).filter(|_| name != WILDCARD);
        let before = self
            .prefixes
            .partition_point(|prefix| &*prefix.text <= name);
        let last = before.checked_sub(1);
        let ancestors = std::iter::successors(last, |at| self.prefixes[*at].parent);
        let prefixes = ancestors.map(|at| &self.prefixes[at]);
        let prefixes = prefixes.filter(|prefix| name.starts_with(&*prefix.text));
        literal
            .into_iter()
            .chain(wildcard)
            .chain(prefixes.map(|prefix| &prefix.value))
    }

    /// Iterates over all patterns and their values.
    pub(super) fn all(&self) -> impl Iterator<Item = (PatternType, &str, &T)> {
        let literals = self.literals.iter();
        let literals = literals.map(|(name, value)| (PatternType::Literal, &**name, value));
        let prefixes = self.prefixes.iter();
        literals.chain(prefixes.map(|it| (PatternType::Prefixed, &*it.text, &it.value)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matching_prefixes(prefixes: &[&str], name: &str) -> Vec<String> {
        let mut builder = PatternsBuilder::<String>::default();
        for prefix in prefixes {
            *builder.entry(PatternType::Prefixed, prefix) = (*prefix).to_owned();
        }
        let patterns = builder.build();
        let mut matches: Vec<_> = patterns.matching(name).cloned().collect();
        matches.sort();
        matches
    }

    /// Kafka once skipped single-letter prefixes (apache/kafka#12695).
    #[test]
    fn every_prefix_matches_in_any_insertion_order() {
        let mut prefixes = ["foobar", "fooa", "f", "foo", "fop", "g"];
        for rotation in 0..prefixes.len() {
            prefixes.rotate_left(1);
            assert_eq!(
                matching_prefixes(&prefixes, "foobar"),
                ["f", "foo", "foobar"],
                "{rotation}"
            );
            assert_eq!(matching_prefixes(&prefixes, "fooz"), ["f", "foo"]);
            assert_eq!(matching_prefixes(&prefixes, "fz"), ["f"]);
            assert_eq!(matching_prefixes(&prefixes, "e"), [""; 0]);
        }
    }

    #[test]
    fn literal_names_and_the_wildcard_match_once() {
        let mut builder = PatternsBuilder::<u8>::default();
        *builder.entry(PatternType::Literal, "a") = 1;
        *builder.entry(PatternType::Literal, "*") = 2;
        *builder.entry(PatternType::Prefixed, "*") = 3;
        let patterns = builder.build();
        let matching = |name| patterns.matching(name).copied().collect::<Vec<_>>();
        assert_eq!(matching("a"), [1, 2]);
        assert_eq!(matching("b"), [2]);
        assert_eq!(matching("*"), [2, 3]);
        assert_eq!(patterns.all().count(), 3);
    }
}
