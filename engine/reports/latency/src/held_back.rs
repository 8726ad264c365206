//! A broker's report of open transactions that block `read_committed` consumers.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::display::utc;

/// The partitions led by a broker in which an open transaction blocks `read_committed` consumers,
/// longest wait first. The JSON form has the same fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldBackDocument {
    /// [`crate::VERSION`].
    pub version: u32,
    /// The total number of such partitions. The list may be truncated.
    pub total: u64,
    /// The partitions.
    pub partitions: Vec<HeldBackEntry>,
}

/// A partition and its oldest open transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeldBackEntry {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The producer that owns the transaction.
    pub producer_id: i64,
    /// That producer's epoch.
    pub producer_epoch: i16,
    /// The first offset of the transaction.
    pub start_offset: u64,
    /// The end offset for `read_committed` consumers.
    pub last_stable_offset: u64,
    /// The end offset for other consumers.
    pub high_watermark: u64,
    /// When the transaction started in this partition, in milliseconds since the Unix epoch.
    pub since_ms: i64,
    /// Whether the transaction has exceeded the maximum timeout. Its coordinator may not know about
    /// it.
    pub is_late: bool,
}

impl HeldBackEntry {
    /// Returns the number of offsets that `read_committed` consumers cannot read yet.
    #[must_use]
    pub fn lag(&self) -> u64 {
        self.high_watermark.saturating_sub(self.last_stable_offset)
    }
}

/// Formats one line per partition.
impl fmt::Display for HeldBackDocument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.partitions.is_empty() {
            return writeln!(f, "no consumer is blocked by an open transaction");
        }
        for entry in &self.partitions {
            writeln!(f, "{entry}")?;
        }
        match self.total.saturating_sub(self.partitions.len() as u64) {
            0 => Ok(()),
            omitted => writeln!(f, "and {omitted} more partitions"),
        }
    }
}

impl fmt::Display for HeldBackEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let since = utc(u64::try_from(self.since_ms / 1000).unwrap_or(0));
        let suffix = if self.is_late {
            ", which is too long"
        } else {
            ""
        };
        write!(
            f,
            "{}-{}: {} offsets wait for a transaction of producer {} (epoch {}), open since {since} UTC{suffix}",
            self.topic,
            self.partition,
            self.lag(),
            self.producer_id,
            self.producer_epoch
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_names_the_blocking_transaction_and_its_age() {
        let mut document = HeldBackDocument::default();
        assert!(document.to_string().starts_with("no consumer is blocked"));
        document.total = 2;
        document.partitions.push(HeldBackEntry {
            topic: "orders".to_owned(),
            partition: 7,
            producer_id: 4000,
            producer_epoch: 3,
            start_offset: 5,
            last_stable_offset: 5,
            high_watermark: 9,
            since_ms: 1_709_210_096_000,
            is_late: true,
        });
        let expected = "orders-7: 4 offsets wait for a transaction of producer 4000 (epoch 3), open since 2024-02-29 12:34 UTC, \
                        which is too long\nand 1 more partitions\n";
        assert_eq!(document.to_string(), expected);
    }
}
