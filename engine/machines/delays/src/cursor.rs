//! The set of delivered records.

use std::fmt;
use std::str::FromStr;

use bytes::{Buf, BufMut};
use millrace_model::{Offset, Timestamp};

use crate::planted::{Planted, is_planted};
use crate::{FormatError, VERSION, check_version};

/// The number of bounds at which no new records are read until the clock catches up. Each backward
/// jump of the clock adds one bound.
const MAX_BOUNDS: usize = 16;

/// The position of a record in the order of delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// When the record becomes visible.
    pub due: Timestamp,
    /// The record's offset in the waiting log.
    pub ticket: Offset,
}

impl Key {
    pub(crate) fn read(bytes: &mut impl Buf) -> Result<Self, FormatError> {
        Ok(Self {
            due: Timestamp(bytes.try_get_i64()?),
            ticket: Offset(bytes.try_get_u64()?),
        })
    }

    pub(crate) fn write(self, out: &mut Vec<u8>) {
        out.put_i64(self.due.0);
        out.put_u64(self.ticket.0);
    }
}

/// The delivered records, as a union of bounds. One key would not suffice, because a record can
/// arrive after records with greater keys were delivered.
///
/// **Invariant:** from one bound to the next, `end_ticket` rises and `max_key` falls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor(Vec<Bound>);

/// The records with a ticket less than `end_ticket` and a key of at most `max_key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Bound {
    end_ticket: Offset,
    max_key: Key,
}

impl Bound {
    fn covers(&self, other: &Self) -> bool {
        other.end_ticket <= self.end_ticket && other.max_key <= self.max_key
    }
}

impl Cursor {
    /// Parses the text that `Display` writes.
    ///
    /// # Errors
    /// [`FormatError`].
    pub fn parse(text: &[u8]) -> Result<Self, FormatError> {
        let text = str::from_utf8(text).map_err(|_| FormatError::Malformed)?;
        let mut parts = text.split(';');
        check_version(number(parts.next())?)?;
        let mut cursor = Self::default();
        for bound in parts {
            let mut fields = bound.splitn(3, ',');
            let end_ticket = number(fields.next())?;
            let (due, ticket) = (number(fields.next())?, number(fields.next())?);
            cursor.add(end_ticket, Key { due, ticket });
        }
        Ok(cursor)
    }

    /// Adds the records of `other` whose ticket is less than `end`.
    pub fn merge(&mut self, other: &Self, end: Offset) {
        for bound in &other.0 {
            self.add(bound.end_ticket.min(end), bound.max_key);
        }
    }

    pub(crate) fn add(&mut self, end_ticket: Offset, max_key: Key) {
        let bound = Bound {
            end_ticket,
            max_key,
        };
        if self.0.iter().any(|existing| existing.covers(&bound)) {
            return;
        }
        self.0
            .retain(|existing| !bound.covers(existing) && !is_planted(Planted::SingleBound));
        let at = self
            .0
            .partition_point(|existing| existing.end_ticket < end_ticket);
        self.0.insert(at, bound);
    }

    /// Returns whether this record was delivered.
    #[must_use]
    pub fn contains(&self, key: Key) -> bool {
        let mut bounds = self.0.iter();
        bounds.any(|bound| key.ticket < bound.end_ticket && key <= bound.max_key)
    }

    /// Returns the ticket from which no record was delivered.
    pub(crate) fn end(&self) -> Offset {
        self.0.last().map_or(Offset::ZERO, |bound| bound.end_ticket)
    }

    /// If there is no room for another bound, returns the time at which the last two merge.
    pub(crate) fn full_until(&self) -> Option<Timestamp> {
        (self.0.len() >= MAX_BOUNDS).then(|| self.0[self.0.len() - 2].max_key.due)
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{VERSION}")?;
        for Bound {
            end_ticket,
            max_key,
        } in &self.0
        {
            write!(f, ";{end_ticket},{},{}", max_key.due, max_key.ticket)?;
        }
        Ok(())
    }
}

fn number<T: FromStr>(text: Option<&str>) -> Result<T, FormatError> {
    let parsed = text.and_then(|text| text.parse().ok());
    parsed.ok_or(FormatError::Malformed)
}
