//! The replicas of a topic that are subject to the broker's replication throttle.

use std::sync::Arc;

use crate::{BrokerId, PartitionId};

/// A value of `leader.replication.throttled.replicas` or `follower.replication.throttled.replicas`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ThrottledReplicas {
    /// No replicas. This is the default.
    #[default]
    None,
    /// All replicas: `*`.
    All,
    /// The listed replicas, each given as a partition and a broker.
    Listed {
        /// Sorted, because the list may have thousands of entries and is searched for each batch
        /// during catch-up.
        replicas: Arc<[(PartitionId, BrokerId)]>,
        /// The list in the order in which it was given.
        text: Arc<str>,
    },
}

impl ThrottledReplicas {
    /// Whether the replica of `partition` on `broker` is throttled.
    #[must_use]
    pub fn contains(&self, partition: PartitionId, broker: BrokerId) -> bool {
        match self {
            Self::None => false,
            Self::All => true,
            Self::Listed { replicas, .. } => replicas.binary_search(&(partition, broker)).is_ok(),
        }
    }

    pub(super) fn parse(value: &str) -> Option<Self> {
        match value {
            "" => return Some(Self::None),
            "*" => return Some(Self::All),
            _ => {}
        }
        let listed: Option<Vec<_>> = value
            .split(',')
            .map(|entry| replica(entry.trim()))
            .collect();
        let mut listed = listed?;
        let texts = listed.iter();
        let texts = texts.map(|(partition, broker)| format!("{partition}:{broker}"));
        let text = texts.collect::<Vec<_>>().join(",").into();
        listed.sort_unstable();
        let replicas = listed.into();
        Some(Self::Listed { replicas, text })
    }

    pub(super) fn text(&self) -> String {
        match self {
            Self::None => String::new(),
            Self::All => "*".to_owned(),
            Self::Listed { text, .. } => text.to_string(),
        }
    }
}

fn replica(text: &str) -> Option<(PartitionId, BrokerId)> {
    let (partition, broker) = text.split_once(':')?;
    let number = |text: &str| text.parse::<u32>().ok();
    Some((PartitionId(number(partition)?), BrokerId(number(broker)?)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn replicas_are_identified_by_partition_and_broker() {
        let listed = ThrottledReplicas::parse("3:1, 1:2,0:1").unwrap();
        assert!(listed.contains(PartitionId(3), BrokerId(1)));
        assert!(!listed.contains(PartitionId(2), BrokerId(1)));
        assert_eq!(listed.text(), "3:1,1:2,0:1");
        let wildcard = ThrottledReplicas::parse("*").unwrap();
        assert!(wildcard.contains(PartitionId(7), BrokerId(7)) && wildcard.text() == "*");
        assert_eq!(ThrottledReplicas::parse(""), Some(ThrottledReplicas::None));
        for text in ["none", "0:1:2", "*,0:1", "0:1,", "a:b", "-1:0"] {
            assert!(ThrottledReplicas::parse(text).is_none(), "{text}");
        }
    }
}
