//! The valid values of topic settings, and their conversion to and from typed fields.

use std::fmt;

use super::{CompressionType, ThrottledReplicas};
use crate::{CleanupPolicy, Compression, DirtyRatio, TimestampType, spelling};

/// The values that a topic setting accepts. `Display` writes a phrase that follows "must be".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValidValues {
    /// `true` or `false`.
    Boolean,
    /// An integer in an inclusive range.
    Integer {
        /// The minimum.
        min: i64,
        /// The maximum.
        max: i64,
        /// Whether -1 is also accepted.
        or_minus_one: bool,
        /// What the integer measures.
        quantity: Quantity,
    },
    /// A number from 0 to 1.
    Fraction,
    /// One of these names.
    OneOf(&'static [&'static str]),
    /// A comma-separated list of these names, which may be empty.
    ListOf(&'static [&'static str]),
    /// A list of replicas; see [`ThrottledReplicas`].
    Replicas,
}

/// What an integer setting measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quantity {
    /// A plain number.
    Number,
    /// A count of the named things.
    Count(&'static str),
    /// Bytes, optionally with a unit suffix.
    Bytes,
    /// Milliseconds, optionally with a unit suffix.
    Millis,
}

const fn integer(min: i64, max: i64, quantity: Quantity) -> ValidValues {
    ValidValues::Integer {
        min,
        max,
        or_minus_one: false,
        quantity,
    }
}

pub(super) const fn number(min: i64, max: i64) -> ValidValues {
    integer(min, max, Quantity::Number)
}

pub(super) const fn count(min: i64, max: i64, unit: &'static str) -> ValidValues {
    integer(min, max, Quantity::Count(unit))
}

pub(super) const fn bytes(min: i64, max: i64) -> ValidValues {
    integer(min, max, Quantity::Bytes)
}

pub(super) const fn millis(min: i64) -> ValidValues {
    integer(min, i64::MAX, Quantity::Millis)
}

pub(super) const fn millis_up_to(max: i64) -> ValidValues {
    integer(0, max, Quantity::Millis)
}

impl ValidValues {
    /// Makes an integer range also accept -1.
    pub(super) const fn or_minus_one(self) -> Self {
        match self {
            Self::Integer {
                min, max, quantity, ..
            } => Self::Integer {
                min,
                max,
                or_minus_one: true,
                quantity,
            },
            other => other,
        }
    }

    /// Returns trimmed text in Kafka's canonical form, or `None` if it is invalid.
    pub(super) fn canonical(self, text: &str) -> Option<String> {
        match self {
            Self::Boolean => Some(spelling::boolean(text)?.to_string()),
            Self::Integer {
                or_minus_one: true, ..
            } if text == "-1" => Some(text.to_owned()),
            Self::Integer {
                min, max, quantity, ..
            } => {
                let value = text
                    .parse::<i64>()
                    .ok()
                    .or_else(|| quantity.parse_with_unit(text))?;
                (min..=max).contains(&value).then(|| value.to_string())
            }
            Self::Fraction => Some(text.parse::<DirtyRatio>().ok()?.to_string()),
            Self::OneOf(names) => names.contains(&text).then(|| text.to_owned()),
            Self::ListOf(_) if text.is_empty() => Some(String::new()),
            Self::ListOf(names) => {
                let mut items = Vec::new();
                for name in text.split(',').map(str::trim) {
                    if !names.contains(&name) {
                        return None;
                    }
                    if !items.contains(&name) {
                        items.push(name);
                    }
                }
                Some(items.join(","))
            }
            Self::Replicas => Some(ThrottledReplicas::parse(text)?.text()),
        }
    }
}

impl fmt::Display for ValidValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Boolean => f.write_str("either true or false"),
            Self::Integer {
                min,
                max,
                or_minus_one,
                quantity,
            } => {
                write!(f, "a whole number from {min} to {max}")?;
                match quantity {
                    Quantity::Number => {}
                    Quantity::Count(unit) => write!(f, " {unit}")?,
                    Quantity::Bytes => f.write_str(" bytes")?,
                    Quantity::Millis => f.write_str(" milliseconds")?,
                }
                f.write_str(match (or_minus_one, quantity) {
                    (false, _) => "",
                    (true, Quantity::Number) => ", or -1",
                    (true, _) => ", or -1 for no limit",
                })
            }
            Self::Fraction => f.write_str("a number from 0 to 1"),
            Self::OneOf(names) => write!(f, "one of {}", names.join(", ")),
            Self::ListOf(names) => write!(f, "a comma-separated list of {}", names.join(", ")),
            Self::Replicas => {
                f.write_str("*, or a comma-separated list of partition:broker, for example 0:1,1:2")
            }
        }
    }
}

impl Quantity {
    /// Parses a value with a unit suffix.
    fn parse_with_unit(self, text: &str) -> Option<i64> {
        let value = match self {
            Self::Number | Self::Count(_) => return None,
            Self::Bytes => spelling::bytes(text)?,
            Self::Millis => {
                let duration = spelling::duration(text)?;
                (duration.subsec_nanos() % 1_000_000 == 0).then_some(())?;
                u64::try_from(duration.as_millis()).ok()?
            }
        };
        i64::try_from(value).ok()
    }
}

/// The type of a field of [`crate::TopicSettings`].
pub(super) trait FieldValue: Sized {
    /// Parses canonical text. Returns `None` if the value does not fit the type.
    fn from_canonical(text: &str) -> Option<Self>;

    /// Formats the value as Kafka does.
    fn canonical(&self) -> String;
}

macro_rules! from_str_and_display {
    ($($type:ty),*) => {$(
        impl FieldValue for $type {
            fn from_canonical(text: &str) -> Option<Self> {
                text.parse().ok()
            }

            fn canonical(&self) -> String {
                self.to_string()
            }
        }
    )*};
}

from_str_and_display!(bool, i32, i64, u32, u64, DirtyRatio);

/// A limit. A negative number means no limit.
impl FieldValue for Option<u64> {
    fn from_canonical(text: &str) -> Option<Self> {
        Some(text.parse().ok())
    }

    fn canonical(&self) -> String {
        self.map_or_else(|| "-1".to_owned(), |limit| limit.to_string())
    }
}

impl FieldValue for CleanupPolicy {
    fn from_canonical(text: &str) -> Option<Self> {
        Self::from_names(text)
    }

    fn canonical(&self) -> String {
        self.name().to_owned()
    }
}

impl FieldValue for CompressionType {
    fn from_canonical(text: &str) -> Option<Self> {
        let codecs = Compression::ALL.into_iter().map(Self::Codec);
        let mut variants = codecs.chain([Self::Producer]);
        variants.find(|variant| variant.name() == text)
    }

    fn canonical(&self) -> String {
        self.name().to_owned()
    }
}

impl FieldValue for TimestampType {
    fn from_canonical(text: &str) -> Option<Self> {
        let mut variants = [Self::CreateTime, Self::LogAppendTime].into_iter();
        variants.find(|variant| variant.name() == text)
    }

    fn canonical(&self) -> String {
        self.name().to_owned()
    }
}

impl FieldValue for ThrottledReplicas {
    fn from_canonical(text: &str) -> Option<Self> {
        Self::parse(text)
    }

    fn canonical(&self) -> String {
        self.text()
    }
}
