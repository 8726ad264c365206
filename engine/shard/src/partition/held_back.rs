//! Finds the open transaction that blocks `read_committed` consumers.
//!
//! The check runs on request and in each retention round. Without an open transaction it costs one
//! comparison.

use std::time::Duration;

use millrace_model::{FrameHeader, Offset, ProducerEpoch, ProducerId, Timestamp};
use millrace_storage::ActiveProducer;

use super::Partition;

/// Time allowed for a transaction to end after its timeout. Kafka waits as long before it reports a
/// transaction as late.
const GRACE_PERIOD: Duration = Duration::from_secs(5 * 60);

/// The oldest open transaction of a partition, which holds back the last stable offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockingTransaction {
    /// The transaction's producer.
    pub producer: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
    /// The first offset of the transaction.
    pub start: Offset,
    /// The last stable offset, where `read_committed` consumers stop.
    pub stable_end: Offset,
    /// The high watermark, where other consumers stop.
    pub high_watermark: Offset,
    /// The append time of the transaction's first record.
    pub since: Timestamp,
    /// Whether the transaction has exceeded the maximum timeout. Its coordinator may not know of
    /// it.
    pub is_late: bool,
}

impl Partition {
    /// Returns the transaction that holds back the last stable offset, if there is one and this
    /// broker is the leader. Logs a warning once if it has been open for longer than `max_timeout`
    /// plus a grace period. The age counts up to `expiry`, so that a step of the wall clock does not
    /// make an operator abort a young transaction.
    pub async fn blocking_transaction(
        &self,
        max_timeout: Duration,
        expiry: Timestamp,
    ) -> Option<BlockingTransaction> {
        let high_watermark = self.high_watermark();
        let stable_end = self.log.last_stable_offset(high_watermark);
        if stable_end >= high_watermark || !self.is_leader() {
            return None;
        }
        // No transaction is open if only its marker remains to be committed.
        let producer = self.log.oldest_transaction()?;
        let start = producer.transaction_start?;
        let since = self.appended_at(start, &producer).await;
        let max_age_ms =
            i64::try_from((max_timeout + GRACE_PERIOD).as_millis()).unwrap_or(i64::MAX);
        let blocking = BlockingTransaction {
            producer: producer.id,
            epoch: producer.epoch,
            start,
            stable_end,
            high_watermark,
            since,
            is_late: expiry.0.saturating_sub(since.0) > max_age_ms,
        };
        if blocking.is_late && self.reports.record_late_transaction(start) {
            millrace_log::warn!(
                partition = self.name(),
                producer = producer.id.0,
                offset = start.0,
                "a transaction has exceeded the maximum timeout and blocks read_committed consumers; `millctl transactions hanging` shows its producer"
            );
        }
        Some(blocking)
    }

    /// Returns the append time of a transaction's first batch. If that batch has been deleted,
    /// returns the time of the producer's last append.
    async fn appended_at(&self, start: Offset, producer: &ActiveProducer) -> Timestamp {
        let read = self.log.read(start, 1, self.log.readable_end()).await;
        let first = read.ok().and_then(|runs| runs.into_iter().next());
        let first = first.filter(|run| run.base == start);
        let seed = self.id.checksum_seed();
        let header = first.and_then(|run| FrameHeader::parse(run.as_bytes(), seed).ok());
        header.map_or(producer.last_appended, |header| header.append_timestamp)
    }
}
