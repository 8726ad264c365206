//! The `bootstrap.topics` setting, in the format of Debezium's `CREATE_TOPICS`.

use std::fmt;
use std::num::{NonZeroU16, NonZeroU32};

use super::value::{Expected, Setting, is_none};

/// A topic that the broker creates at startup unless it exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapTopic {
    /// The topic's name.
    pub name: String,
    /// The number of partitions.
    pub partitions: NonZeroU32,
    /// The replication factor.
    pub replicas: NonZeroU16,
    /// The value of `cleanup.policy`, if it is given.
    pub cleanup_policy: Option<String>,
}

/// A list of topics: `orders:3:1,users:1:1:compact`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BootstrapTopics(pub Vec<BootstrapTopic>);

impl BootstrapTopic {
    fn parse(text: &str) -> Option<Self> {
        let parts: Vec<&str> = text.split(':').map(str::trim).collect();
        let (name, partitions, replicas, policy) = match parts[..] {
            [name, partitions, replicas] => (name, partitions, replicas, None),
            [name, partitions, replicas, policy @ ("delete" | "compact")] => {
                (name, partitions, replicas, Some(policy))
            }
            _ => return None,
        };
        let is_legal = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if name.is_empty() || !name.chars().all(is_legal) {
            return None;
        }
        Some(Self {
            name: name.to_owned(),
            partitions: partitions.parse().ok()?,
            replicas: replicas.parse().ok()?,
            cleanup_policy: policy.map(str::to_owned),
        })
    }
}

impl fmt::Display for BootstrapTopic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.name, self.partitions, self.replicas)?;
        match &self.cleanup_policy {
            Some(policy) => write!(f, ":{policy}"),
            None => Ok(()),
        }
    }
}

impl Setting for BootstrapTopics {
    fn parse(text: &str) -> Result<Self, Expected> {
        if is_none(text) {
            return Ok(Self::default());
        }
        let topics = text.split(',').filter(|topic| !topic.trim().is_empty());
        let topics: Option<Vec<_>> = topics.map(BootstrapTopic::parse).collect();
        topics.map(Self).ok_or(
            "none, or topics as name:partitions:replicas[:delete|compact], for example orders:3:1,users:1:1:compact".into(),
        )
    }

    fn text(&self) -> String {
        let topics: Vec<String> = self.0.iter().map(BootstrapTopic::to_string).collect();
        match topics.is_empty() {
            true => "none".to_owned(),
            false => topics.join(","),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn topics_have_partitions_replicas_and_an_optional_policy() {
        let topics = BootstrapTopics::parse("orders:3:1, users:1:2:compact,").unwrap();
        assert_eq!(topics.text(), "orders:3:1,users:1:2:compact");
        for invalid in ["orders", "orders:0:1", "a b:1:1", ":1:1", "a:1:1:keep"] {
            assert!(BootstrapTopics::parse(invalid).is_err(), "{invalid}");
        }
    }
}
