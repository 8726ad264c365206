//! Value types for the topic settings that control log cleanup.

use std::fmt;
use std::str::FromStr;

/// How old data is cleaned up: Kafka's `cleanup.policy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum CleanupPolicy {
    /// Whole segments are deleted when they exceed the retention limits.
    #[default]
    Delete,
    /// The latest record for each key is kept indefinitely.
    Compact,
    /// The latest record for each key is kept until retention deletes its segment.
    CompactDelete,
    /// All records are kept.
    Keep,
}

impl CleanupPolicy {
    /// All policies.
    pub const ALL: [Self; 4] = [Self::Delete, Self::Compact, Self::CompactDelete, Self::Keep];

    /// Returns the name that Kafka uses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Delete => "delete",
            Self::Compact => "compact",
            Self::CompactDelete => "compact,delete",
            Self::Keep => "",
        }
    }

    /// Whether the log is compacted by key.
    #[must_use]
    pub const fn compacts(self) -> bool {
        matches!(self, Self::Compact | Self::CompactDelete)
    }

    /// Whether retention by time and size applies.
    #[must_use]
    pub const fn deletes(self) -> bool {
        matches!(self, Self::Delete | Self::CompactDelete)
    }

    /// Parses a comma-separated list of Kafka's policy names, in any order. An empty list keeps all
    /// records.
    pub(crate) fn from_names(value: &str) -> Option<Self> {
        if value.is_empty() {
            return Some(Self::Keep);
        }
        let (mut compacts, mut deletes) = (false, false);
        for name in value.split(',').map(str::trim) {
            match name {
                "compact" => compacts = true,
                "delete" => deletes = true,
                _ => return None,
            }
        }
        Some(match (compacts, deletes) {
            (true, true) => Self::CompactDelete,
            (true, false) => Self::Compact,
            (false, _) => Self::Delete,
        })
    }
}

/// The fraction of a log's bytes that has not been compacted: Kafka's `min.cleanable.dirty.ratio`.
/// It is stored in millionths so that it has a total order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirtyRatio {
    millionths: u32,
}

impl DirtyRatio {
    /// Kafka's default.
    pub const HALF: Self = Self {
        millionths: MILLION / 2,
    };

    /// Whether `dirty / (dirty + clean)` exceeds this ratio.
    #[must_use]
    pub const fn is_exceeded(self, dirty: u64, clean: u64) -> bool {
        let (dirty, clean) = (dirty as u128, clean as u128);
        dirty * MILLION as u128 > (dirty + clean) * self.millionths as u128
    }
}

const MILLION: u32 = 1_000_000;

/// Formats like a Java `double`, as Kafka's tools expect.
impl fmt::Display for DirtyRatio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", f64::from(self.millionths) / f64::from(MILLION))
    }
}

/// The string is not a number from 0 to 1.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("must be a number from 0 to 1")]
pub struct NotARatio;

impl FromStr for DirtyRatio {
    type Err = NotARatio;
    fn from_str(text: &str) -> Result<Self, NotARatio> {
        let ratio: f64 = text.parse().map_err(|_| NotARatio)?;
        if !(0.0..=1.0).contains(&ratio) {
            return Err(NotARatio);
        }
        let millionths = (ratio * f64::from(MILLION)).round();
        Ok(Self {
            millionths: millionths as u32,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies_are_read_in_any_order() {
        let read = CleanupPolicy::from_names;
        for policy in CleanupPolicy::ALL {
            assert_eq!(read(policy.name()), Some(policy));
        }
        assert_eq!(read("delete,compact"), Some(CleanupPolicy::CompactDelete));
        assert_eq!(read("delete, compact"), Some(CleanupPolicy::CompactDelete));
        assert!(read("compact,").is_none() && read("Compact").is_none());
    }

    #[test]
    fn the_dirty_ratio_compares_bytes() {
        assert!(DirtyRatio::HALF.is_exceeded(51, 50) && !DirtyRatio::HALF.is_exceeded(50, 50));
        let max_ratio: DirtyRatio = "1".parse().unwrap();
        assert!(!max_ratio.is_exceeded(u64::MAX, 0));
        let min_ratio: DirtyRatio = "0.0".parse().unwrap();
        assert!(min_ratio.is_exceeded(1, u64::MAX) && !min_ratio.is_exceeded(0, 0));
    }

    #[test]
    fn a_ratio_is_formatted_as_in_java() {
        for text in ["0.0", "0.01", "0.5", "0.333333", "1.0"] {
            assert_eq!(text.parse::<DirtyRatio>().unwrap().to_string(), text);
        }
        for text in ["", "half", "-0.1", "1.01", "NaN", "inf"] {
            assert_eq!(text.parse::<DirtyRatio>(), Err(NotARatio), "{text}");
        }
    }
}
