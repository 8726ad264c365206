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
    pub(super) fn of(&mut self, pattern: PatternType, name: &str) -> &mut T {
        match pattern {
            PatternType::Literal => self.literals.entry(name.into()).or_default(),
            PatternType::Prefixed => self.prefixes.entry(name.into()).or_default(),
        }
    }

    pub(super) fn sorted(self) -> Patterns<T> {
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
    pub(super) fn applying(&self, name: &str) -> impl Iterator<Item = &T> {
        let literal = self.literals.get(name);
        // A resource named `*` must not match the wildcard twice.
        let wildcard = self.literals.get(WILDCARD).filter(|_| name != WILDCARD);
        let before = self
            .prefixes
            .partition_point(|prefix| &*prefix.text <= name);
        let last = before.checked_sub(1);
        let up = std::iter::successors(last, |at| self.prefixes[*at].parent);
        let prefixes = up.map(|at| &self.prefixes[at]);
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

    fn found(prefixes: &[&str], name: &str) -> Vec<String> {
        let mut gathered = PatternsBuilder::<String>::default();
        for prefix in prefixes {
            *gathered.of(PatternType::Prefixed, prefix) = (*prefix).to_owned();
        }
        let patterns = gathered.sorted();
        let mut found: Vec<_> = patterns.applying(name).cloned().collect();
        found.sort();
        found
    }

    /// Kafka once skipped single-letter prefixes (apache/kafka#12695).
    #[test]
    fn every_prefix_matches_in_any_insertion_order() {
        let mut all = ["foobar", "fooa", "f", "foo", "fop", "g"];
        for turn in 0..all.len() {
            all.rotate_left(1);
            assert_eq!(found(&all, "foobar"), ["f", "foo", "foobar"], "{turn}");
            assert_eq!(found(&all, "fooz"), ["f", "foo"]);
            assert_eq!(found(&all, "fz"), ["f"]);
            assert_eq!(found(&all, "e"), [""; 0]);
        }
    }

    #[test]
    fn literal_names_and_the_wildcard_match_once() {
        let mut gathered = PatternsBuilder::<u8>::default();
        *gathered.of(PatternType::Literal, "a") = 1;
        *gathered.of(PatternType::Literal, "*") = 2;
        *gathered.of(PatternType::Prefixed, "*") = 3;
        let patterns = gathered.sorted();
        let applying = |name| patterns.applying(name).copied().collect::<Vec<_>>();
        assert_eq!(applying("a"), [1, 2]);
        assert_eq!(applying("b"), [2]);
        assert_eq!(applying("*"), [2, 3]);
        assert_eq!(patterns.all().count(), 3);
    }
}
