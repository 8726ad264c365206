//! Metrics for partitions in which an open transaction holds back `read_committed` consumers.
//!
//! They are collected at scrape time. Partitions without an open transaction have no series, and
//! the collector limits the number of the others.

use super::Unit;
use super::exposition::{Kind, Page, escaped};

/// A partition with an open transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedPartition {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// Offsets between the last stable offset and the high watermark.
    pub lag: u64,
}

/// The partitions with an open transaction that this broker leads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionsReport {
    /// The partitions, oldest transaction first.
    pub held_back: Vec<BlockedPartition>,
    /// Number of partitions left out of `held_back` because of the size limit.
    pub omitted: u64,
    /// Number of partitions whose oldest transaction has exceeded the maximum transaction timeout.
    pub overdue: u64,
}

/// Writes the report.
pub(super) fn render(page: &mut Page, report: &TransactionsReport) {
    let help = "Offsets between the last stable offset and the high watermark, for led partitions with an open transaction.";
    let mut lags = page.family("last_stable_offset_lag", Kind::Gauge, Unit::Count, help);
    for row in &report.held_back {
        let (topic, partition) = (escaped(&row.topic), row.partition);
        lags.sample(
            format_args!("topic=\"{topic}\",partition=\"{partition}\""),
            row.lag,
        );
    }
    let help = "Partitions with an open transaction that are not shown because there are too many.";
    let name = "last_stable_offset_lags_omitted";
    page.family(name, Kind::Gauge, Unit::Count, help)
        .value(report.omitted);
    let help = "Partitions whose oldest transaction has been open for longer than transaction.max.timeout.ms plus five minutes.";
    let name = "late_transaction_partitions";
    page.family(name, Kind::Gauge, Unit::Count, help)
        .value(report.overdue);
}
