//! Topic names and their validation.

use std::fmt;
use std::str::FromStr;

/// A valid topic name: 1 to 249 characters from `a-zA-Z0-9._-`, other than `.` and `..`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicName(String);

/// Kafka's limit, which leaves room for a partition number in a directory name.
pub const MAX_TOPIC_NAME_LEN: usize = 249;

/// The topic that stores consumer group offsets and membership. Each group maps to one partition.
/// The name and record format are Kafka's, so that existing tools can read it.
pub const GROUP_OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The topic that stores transaction coordinator state in Kafka's record format. Each transactional
/// id maps to one partition.
pub const TRANSACTION_STATE_TOPIC: &str = "__transaction_state";

/// Whether a topic is internal. Clients may read internal topics but not create, alter, write to or
/// delete them.
#[must_use]
pub fn is_internal_topic(name: &str) -> bool {
    name == GROUP_OFFSETS_TOPIC || name == TRANSACTION_STATE_TOPIC
}

/// The reason why a topic name is invalid. The error code is
/// [`crate::ErrorCode::InvalidTopicException`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TopicNameError {
    /// No characters.
    #[error("a topic name must not be empty")]
    Empty,
    /// Too many characters.
    #[error(
        "a topic name may have at most {MAX_TOPIC_NAME_LEN} characters, but this one has {0} bytes"
    )]
    TooLong(usize),
    /// `.` or `..`.
    #[error("a topic name must not be . or ..")]
    Dots,
    /// A character is not allowed.
    #[error("a topic name may contain only ASCII letters, digits, '.', '_' and '-', not {0:?}")]
    Character(char),
}

impl TopicName {
    /// Validates a topic name.
    ///
    /// # Errors
    /// [`TopicNameError`] for the first violated rule.
    pub fn parse(name: &str) -> Result<Self, TopicNameError> {
        if name.is_empty() {
            return Err(TopicNameError::Empty);
        }
        if name.len() > MAX_TOPIC_NAME_LEN {
            return Err(TopicNameError::TooLong(name.len()));
        }
        if name == "." || name == ".." {
            return Err(TopicNameError::Dots);
        }
        let legal = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        match name.chars().find(|c| !legal(c)) {
            Some(c) => Err(TopicNameError::Character(c)),
            None => Ok(Self(name.to_owned())),
        }
    }

    /// The name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl AsRef<str> for TopicName {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl std::borrow::Borrow<str> for TopicName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl FromStr for TopicName {
    type Err = TopicNameError;
    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Self::parse(name)
    }
}

impl From<TopicName> for String {
    fn from(name: TopicName) -> Self {
        name.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn legal_names_are_accepted() {
        let longest = "x".repeat(MAX_TOPIC_NAME_LEN);
        for name in [
            "a",
            "...",
            "orders.v1_EU-2",
            "__consumer_offsets",
            longest.as_str(),
        ] {
            assert_eq!(
                TopicName::parse(name).map(String::from).as_deref(),
                Ok(name)
            );
        }
    }

    #[test]
    fn invalid_names_are_rejected() {
        let too_long = "x".repeat(MAX_TOPIC_NAME_LEN + 1);
        let rejected = [
            ("", TopicNameError::Empty),
            (".", TopicNameError::Dots),
            ("..", TopicNameError::Dots),
            ("a b", TopicNameError::Character(' ')),
            ("a/b", TopicNameError::Character('/')),
            ("\u{e9}t\u{e9}", TopicNameError::Character('\u{e9}')),
            ("a\0", TopicNameError::Character('\0')),
            (
                too_long.as_str(),
                TopicNameError::TooLong(MAX_TOPIC_NAME_LEN + 1),
            ),
        ];
        for (name, error) in rejected {
            assert_eq!(TopicName::parse(name), Err(error), "{name:?}");
        }
    }
}
