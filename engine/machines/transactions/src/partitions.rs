//! A set of partitions, by topic. Every transactional id has one, and it is usually empty or small.

/// A sorted set of partitions, grouped by topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partitions(Vec<(Box<str>, Vec<u32>)>);

impl Partitions {
    pub(crate) const EMPTY: Self = Self(Vec::new());

    /// Adds a partition. Returns false if it was already present.
    pub fn insert(&mut self, topic: &str, partition: u32) -> bool {
        let at = match self.find(topic) {
            Ok(at) => at,
            Err(at) => {
                self.0.insert(at, (topic.into(), Vec::new()));
                at
            }
        };
        let partitions = &mut self.0[at].1;
        let index = partitions.binary_search(&partition);
        if let Err(index) = index {
            partitions.insert(index, partition);
        }
        index.is_err()
    }

    /// Removes a partition. Returns false if it was not present.
    pub fn remove(&mut self, topic: &str, partition: u32) -> bool {
        let Ok(at) = self.find(topic) else {
            return false;
        };
        let partitions = &mut self.0[at].1;
        let Ok(index) = partitions.binary_search(&partition) else {
            return false;
        };
        partitions.remove(index);
        if partitions.is_empty() {
            self.0.remove(at);
        }
        true
    }

    /// Removes the partitions of the topics for which `keep` returns `false`.
    pub fn retain_topics(&mut self, keep: impl Fn(&str) -> bool) {
        self.0.retain(|(topic, _)| keep(topic));
    }

    /// Returns whether the set contains the partition.
    #[must_use]
    pub fn contains(&self, topic: &str, partition: u32) -> bool {
        self.find(topic)
            .is_ok_and(|at| self.0[at].1.binary_search(&partition).is_ok())
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the partitions with their topics.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u32)> {
        self.topics()
            .flat_map(|(topic, partitions)| partitions.iter().map(move |at| (topic, *at)))
    }

    /// Iterates over the topics, each with at least one partition.
    pub fn topics(&self) -> impl ExactSizeIterator<Item = (&str, &[u32])> {
        self.0
            .iter()
            .map(|(topic, partitions)| (&**topic, partitions.as_slice()))
    }

    fn find(&self, topic: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|(name, _)| (**name).cmp(topic))
    }
}

impl<T: AsRef<str>> FromIterator<(T, u32)> for Partitions {
    fn from_iter<I: IntoIterator<Item = (T, u32)>>(partitions: I) -> Self {
        let mut set = Self::default();
        set.extend(partitions);
        set
    }
}

impl<T: AsRef<str>> Extend<(T, u32)> for Partitions {
    fn extend<I: IntoIterator<Item = (T, u32)>>(&mut self, partitions: I) {
        for (topic, partition) in partitions {
            self.insert(topic.as_ref(), partition);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_unique_and_empty_topics_are_removed() {
        let mut set: Partitions = [("b", 2), ("a", 1), ("b", 0), ("b", 2)]
            .into_iter()
            .collect();
        assert_eq!(
            set.iter().collect::<Vec<_>>(),
            [("a", 1), ("b", 0), ("b", 2)]
        );
        assert!(set.contains("b", 2) && !set.contains("b", 1) && !set.contains("c", 2));
        assert!(set.remove("a", 1) && !set.remove("a", 1) && !set.remove("b", 1));
        assert_eq!(set.topics().collect::<Vec<_>>(), [("b", &[0, 2][..])]);
    }
}
