//! The delay that a producer requests with a record header.

use millrace_model::delay_headers::{DELIVER_AFTER, DELIVER_AT};
use millrace_model::{Record, Timestamp};

/// Maximum uncompressed size of a produced batch. The schedule takes in a batch as a whole.
pub const MAX_BATCH_BYTES: usize = 16 << 20;

/// Maximum number of records in a produced batch, each of which needs an entry in memory.
pub const MAX_BATCH_RECORDS: u32 = 131_072;

/// Maximum number of record headers in a produced batch. A small header grows when it is copied.
pub const MAX_BATCH_HEADERS: usize = 1_048_576;

/// When a record is to become visible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delay {
    /// At once.
    None,
    /// At this time.
    At(Timestamp),
    /// This many milliseconds after the append.
    After(i64),
}

/// The reason why a record's delay is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DelayError {
    /// The value of this header is not a number.
    #[error("the header {0} must be a number of milliseconds in decimal digits")]
    Malformed(&'static str),
    /// The record has several delay headers.
    #[error("a record may have only one {DELIVER_AT} or {DELIVER_AFTER} header")]
    Repeated,
    /// The due time is too far away.
    #[error("the delay is {delay_ms} ms, but delivery.delay.max.ms allows {max_ms}")]
    TooLong {
        /// The requested delay.
        delay_ms: u64,
        /// The topic's limit.
        max_ms: u64,
    },
}

impl Delay {
    /// Parses a record's headers.
    ///
    /// # Errors
    /// [`DelayError::Malformed`] or [`DelayError::Repeated`].
    pub fn from_headers(record: &Record<'_>) -> Result<Self, DelayError> {
        let mut parsed = Self::None;
        for header in record.headers() {
            let millis = |name| digits(header.value).ok_or(DelayError::Malformed(name));
            let delay = match header.key {
                key if key == DELIVER_AT.as_bytes() => Self::At(Timestamp(millis(DELIVER_AT)?)),
                key if key == DELIVER_AFTER.as_bytes() => Self::After(millis(DELIVER_AFTER)?),
                _ => continue,
            };
            if std::mem::replace(&mut parsed, delay) != Self::None {
                return Err(DelayError::Repeated);
            }
        }
        Ok(parsed)
    }

    /// Checks the delay against `delivery.delay.max.ms`.
    ///
    /// # Errors
    /// [`DelayError::TooLong`].
    pub fn check(self, now: Timestamp, max_ms: u64) -> Result<(), DelayError> {
        match u64::try_from(self.due(now).0.saturating_sub(now.0)) {
            Ok(delay_ms) if delay_ms > max_ms => Err(DelayError::TooLong { delay_ms, max_ms }),
            _ => Ok(()),
        }
    }

    /// Returns the due time. It is 0 without a delay, so that such records keep their order
    /// regardless of the clock.
    #[must_use]
    pub const fn due(self, append_time: Timestamp) -> Timestamp {
        match self {
            Self::None => Timestamp(0),
            Self::At(due) => due,
            Self::After(millis) => Timestamp(append_time.0.saturating_add(millis)),
        }
    }
}

fn digits(value: Option<&[u8]>) -> Option<i64> {
    let value = value.filter(|value| value.iter().all(u8::is_ascii_digit))?;
    str::from_utf8(value).ok()?.parse().ok()
}
