//! The record search language. A query is a list of terms, all of which must match.
//! `or` separates alternative lists.
//!
//! | term | matches records |
//! | --- | --- |
//! | `text`, `"any text"` | with these bytes in the key, the value or a header |
//! | `key:user-17`, `key~17` | whose key equals, or contains, the text |
//! | `value~text` | whose value contains the text |
//! | `value.items[0].id=42` | whose value is JSON with this value at the path |
//! | `header.source=web` | with this header |
//! | `partition:3`, `size>1MB` | in this partition; with a value of this size |
//! | `offset>5` | at such an offset |
//! | `null` | without a value |
//! | `-word` | that the term does not match |
//!
//! The operators are `:` and `=`, `!=`, `<`, `>`, `<=`, `>=`, and `~` for *contains*. Numbers
//! compare as arbitrary-precision decimals. The language has no loops or calls, so search time is
//! linear in the data read.

mod decimal;
mod fuzz;
mod json;
mod parse;

use std::cmp::Ordering;
use std::fmt;

use memchr::memmem;
use millrace_model::batch::Record;

use decimal::Decimal;
pub use fuzz::fuzz;
use json::{RawValue, Step};

/// Maximum length of a query, in bytes.
pub const MAX_LEN: usize = 4 << 10;

/// Maximum number of terms in a query.
pub const MAX_TERMS: usize = 32;

/// A parsed search query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    terms: Vec<Term>,
    text: String,
    has_newer_syntax: bool,
}

/// A syntax error in a query.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct SyntaxError {
    /// The position in the text, in UTF-16 code units as in JavaScript.
    pub at: usize,
    /// The error message.
    pub message: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Term {
    /// Whether `or` precedes the term.
    starts_alternative: bool,
    is_negated: bool,
    predicate: Predicate,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Predicate {
    Anywhere(String),
    Null,
    Partition(Comparison, u64),
    Offset(Comparison, u64),
    Size(Comparison, u64),
    Key(Comparison, String),
    Header(String, Comparison, String),
    Value(Vec<Step>, Comparison, String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Equal,
    NotEqual,
    Less,
    Greater,
    LessOrEqual,
    GreaterOrEqual,
    Contains,
}

impl Query {
    /// Parses a query. An empty query matches everything.
    ///
    /// # Errors
    /// The first syntax error.
    pub fn parse(text: &str) -> Result<Self, SyntaxError> {
        parse::parse(text)
    }

    /// Returns the original text.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns whether the query has no terms and so matches everything.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.terms.is_empty()
    }

    /// Returns whether a record in `partition` matches.
    #[must_use]
    pub fn matches(&self, partition: u32, record: &Record<'_>) -> bool {
        self.matches_decoded(partition, record, record)
    }

    /// Like [`Query::matches`], with the key and value of `decoded`. Sizes refer to `stored`.
    #[must_use]
    pub fn matches_decoded(
        &self,
        partition: u32,
        stored: &Record<'_>,
        decoded: &Record<'_>,
    ) -> bool {
        self.any_alternative(|term| {
            let record = match term.predicate {
                Predicate::Size(..) => stored,
                _ => decoded,
            };
            term.predicate.matches(partition, record) != term.is_negated
        })
    }

    /// Returns whether earlier releases would search for `and`, `or` or `offset` as text.
    #[must_use]
    pub const fn has_newer_syntax(&self) -> bool {
        self.has_newer_syntax
    }

    /// Returns whether any record in `partition` can match.
    #[must_use]
    pub fn may_match_in(&self, partition: u32) -> bool {
        self.any_alternative(|term| match &term.predicate {
            Predicate::Partition(comparison, number) => {
                comparison.matches(u64::from(partition).cmp(number)) != term.is_negated
            }
            _ => true,
        })
    }

    /// Returns whether a batch can contain a match, judging by the raw bytes of its records.
    #[must_use]
    pub fn may_match(&self, records: &[u8]) -> bool {
        self.any_alternative(|term| match &term.predicate {
            _ if term.is_negated => true,
            Predicate::Anywhere(text)
            | Predicate::Key(Comparison::Equal | Comparison::Contains, text)
            | Predicate::Header(_, Comparison::Equal | Comparison::Contains, text) => {
                contains(records, text)
            }
            Predicate::Value(path, Comparison::Contains | Comparison::Equal, text)
                if path.is_empty() =>
            {
                contains(records, text)
            }
            _ => true,
        })
    }

    /// Returns the exact key that the query requires, if any.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        if self.terms.iter().any(|term| term.starts_alternative) {
            return None;
        }
        self.terms.iter().find_map(|term| match &term.predicate {
            Predicate::Key(Comparison::Equal, key) if !term.is_negated => Some(key.as_str()),
            _ => None,
        })
    }

    /// Describes each term in words.
    #[must_use]
    pub fn terms(&self) -> Vec<String> {
        self.terms.iter().map(ToString::to_string).collect()
    }

    fn any_alternative(&self, is_match: impl Fn(&Term) -> bool) -> bool {
        let mut alternatives = self.terms.chunk_by(|_, next| !next.starts_alternative);
        self.is_empty() || alternatives.any(|terms| terms.iter().all(&is_match))
    }
}

impl Predicate {
    fn matches(&self, partition: u32, record: &Record<'_>) -> bool {
        let (key, value) = (record.key, record.value);
        match self {
            Self::Anywhere(text) => {
                let mut fields = [key, value].into_iter().flatten();
                fields.any(|bytes| contains(bytes, text))
                    || record.headers().any(|header| {
                        let mut fields = [Some(header.key), header.value].into_iter().flatten();
                        fields.any(|bytes| contains(bytes, text))
                    })
            }
            Self::Null => value.is_none(),
            Self::Partition(comparison, number) => {
                comparison.matches(u64::from(partition).cmp(number))
            }
            Self::Offset(comparison, number) => comparison.matches(record.offset.0.cmp(number)),
            Self::Size(comparison, size) => {
                let len = value.map_or(0, <[u8]>::len) as u64;
                comparison.matches(len.cmp(size))
            }
            Self::Key(comparison, text) => comparison.matches_bytes(key, text),
            Self::Header(name, comparison, text) => {
                let mut headers = record
                    .headers()
                    .filter(|header| header.key == name.as_bytes());
                match comparison {
                    Comparison::NotEqual => {
                        headers.all(|it| comparison.matches_bytes(it.value, text))
                    }
                    _ => headers.any(|it| comparison.matches_bytes(it.value, text)),
                }
            }
            Self::Value(path, comparison, text) if path.is_empty() => {
                comparison.matches_bytes(value, text)
            }
            Self::Value(path, comparison, text) => {
                let found = value.and_then(|value| json::find(value, path));
                comparison.matches_json(found.as_ref(), text)
            }
        }
    }
}

impl Comparison {
    fn matches(self, ordering: Ordering) -> bool {
        match self {
            Self::Equal | Self::Contains => ordering.is_eq(),
            Self::NotEqual => ordering.is_ne(),
            Self::Less => ordering.is_lt(),
            Self::Greater => ordering.is_gt(),
            Self::LessOrEqual => ordering.is_le(),
            Self::GreaterOrEqual => ordering.is_ge(),
        }
    }

    /// Compares raw bytes with `text`. An absent field matches only `!=`.
    fn matches_bytes(self, actual: Option<&[u8]>, text: &str) -> bool {
        let Some(actual) = actual else {
            return self == Self::NotEqual;
        };
        match self {
            Self::Contains => contains(actual, text),
            Self::Equal => actual == text.as_bytes(),
            Self::NotEqual => actual != text.as_bytes(),
            _ => match (
                std::str::from_utf8(actual).ok().and_then(Decimal::parse),
                Decimal::parse(text),
            ) {
                (Some(actual), Some(number)) => self.matches(actual.cmp(&number)),
                _ => self.matches(actual.cmp(text.as_bytes())),
            },
        }
    }

    fn matches_json(self, actual: Option<&RawValue<'_>>, text: &str) -> bool {
        let Some(actual) = actual else {
            return self == Self::NotEqual;
        };
        let plain = actual.text();
        if self == Self::Contains {
            return plain.contains(text);
        }
        let numbers = (
            actual.is_number(),
            Decimal::parse(&plain),
            Decimal::parse(text),
        );
        match numbers {
            (true, Some(actual), Some(number)) => self.matches(actual.cmp(&number)),
            // A quoted number is compared numerically by the ordering operators.
            (false, Some(actual), Some(number))
                if !matches!(self, Self::Equal | Self::NotEqual) =>
            {
                self.matches(actual.cmp(&number))
            }
            (true, ..) => self == Self::NotEqual,
            _ => self.matches((*plain).cmp(text)),
        }
    }

    const fn description(self) -> &'static str {
        match self {
            Self::Equal => "is",
            Self::NotEqual => "is not",
            Self::Less => "is below",
            Self::Greater => "is above",
            Self::LessOrEqual => "is at most",
            Self::GreaterOrEqual => "is at least",
            Self::Contains => "contains",
        }
    }
}

fn contains(bytes: &[u8], text: &str) -> bool {
    memmem::find(bytes, text.as_bytes()).is_some()
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.starts_alternative {
            write!(f, "or ")?;
        }
        if self.is_negated {
            write!(f, "not: ")?;
        }
        match &self.predicate {
            Predicate::Anywhere(text) => write!(f, "contains {text}"),
            Predicate::Null => write!(f, "has no value"),
            Predicate::Partition(comparison, number) => {
                write!(f, "partition {} {number}", comparison.description())
            }
            Predicate::Offset(comparison, number) => {
                write!(f, "offset {} {number}", comparison.description())
            }
            Predicate::Size(comparison, size) => {
                write!(f, "size {} {size} bytes", comparison.description())
            }
            Predicate::Key(comparison, text) => {
                write!(f, "key {} {text}", comparison.description())
            }
            Predicate::Header(name, comparison, text) => {
                write!(f, "header {name} {} {text}", comparison.description())
            }
            Predicate::Value(path, comparison, text) => {
                write!(f, "value")?;
                path.iter().try_for_each(|step| write!(f, "{step}"))?;
                write!(f, " {} {text}", comparison.description())
            }
        }
    }
}

#[cfg(test)]
mod tests;
