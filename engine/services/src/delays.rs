//! Validates the records that producers send to a topic with delayed delivery.

use millrace_delays::{Delay, Delivery, MAX_BATCH_BYTES, MAX_BATCH_HEADERS, MAX_BATCH_RECORDS};
use millrace_model::ErrorCode;
use millrace_model::batch::{BATCH_HEADER_LEN, RecordFault, Unpacked};
use millrace_replication::Rejection;
use millrace_shard::clock;
use millrace_shard::partition::{
    BatchInput, BatchRejection, DelayLimits, DelayValidator, MAX_LISTED_RECORDS, Partition,
};

#[derive(Debug)]
pub(crate) struct Delays;

impl DelayValidator for Delays {
    fn max_records_len(&self) -> usize {
        MAX_BATCH_BYTES
    }

    fn check(
        &self,
        batch: &Unpacked<'_>,
        batch_len: usize,
        limits: DelayLimits,
    ) -> Result<(), BatchRejection> {
        check_delays(batch, limits.max_delay_ms)?;
        check_delivered_len(batch, batch_len, limits.max_message_bytes)
    }
}

/// Checks whether a log of a topic with delayed delivery accepts a produced batch.
pub(crate) fn admit(partition: &Partition, batch: BatchInput<'_>) -> Result<(), Rejection> {
    if !partition.delays().is_enabled() {
        return Ok(());
    }
    if partition.id().companion_kind().is_none() {
        let reason = "records of a topic with delayed delivery must go to its waiting log";
        return Err(partition.rejection(ErrorCode::InvalidRequest, reason));
    }
    // A marker is always accepted, because its transaction may be what holds the backlog.
    if !matches!(batch, BatchInput::Marker(..)) && partition.delays().is_backlog_full() {
        let reason = "the waiting records have reached delivery.delay.max.bytes";
        return Err(partition.rejection(ErrorCode::KafkaStorageError, reason));
    }
    Ok(())
}

/// Validates the delay of every record in a well-formed batch.
fn check_delays(batch: &Unpacked<'_>, max_ms: u64) -> Result<(), BatchRejection> {
    let (now, mut records, mut headers) = (clock::timestamp(), Vec::new(), 0);
    for (index, record) in (0..).zip(batch.records()) {
        let record = record.map_err(|error| Rejection::new(error.code(), error.to_string()))?;
        headers += record.headers().len();
        if index >= MAX_BATCH_RECORDS || headers > MAX_BATCH_HEADERS {
            let message = format!(
                "with delayed delivery, a batch may have at most {MAX_BATCH_RECORDS} records and {MAX_BATCH_HEADERS} headers"
            );
            return Err(Rejection::new(ErrorCode::MessageTooLarge, message).into());
        }
        if let Err(error) = Delay::from_headers(&record).and_then(|delay| delay.check(now, max_ms))
            && records.len() < MAX_LISTED_RECORDS
        {
            let reason = error.to_string();
            records.push(RecordFault { index, reason });
        }
    }
    let Some(RecordFault { index, reason }) = records.first() else {
        return Ok(());
    };
    let rejection = Rejection::new(
        ErrorCode::InvalidRecord,
        format!("record {index}: {reason}"),
    );
    Err(BatchRejection { rejection, records })
}

/// Rejects a record that would exceed `max.message.bytes` with the headers of its delivery. A full
/// batch of smaller records is accepted, because delivery divides it.
fn check_delivered_len(
    batch: &Unpacked<'_>,
    batch_len: usize,
    max_message_bytes: usize,
) -> Result<(), BatchRejection> {
    /// Upper bounds on the bytes that encode a batch's only record and a header, without contents.
    const RECORD_OVERHEAD: usize = 20;
    const HEADER_OVERHEAD: usize = 8;
    let max_len = max_message_bytes.saturating_sub(Delivery::HEADERS_LEN);
    let len = |field: Option<&[u8]>| field.map_or(0, <[u8]>::len);
    let mut lens = batch.records().flatten().map(|record| {
        let headers = record
            .headers()
            .map(|it| HEADER_OVERHEAD + it.key.len() + len(it.value));
        RECORD_OVERHEAD + len(record.key) + len(record.value) + headers.sum::<usize>()
    });
    if batch_len <= max_len || lens.all(|len| BATCH_HEADER_LEN + len <= max_len) {
        return Ok(());
    }
    let message = format!(
        "with delayed delivery, a record must be {} bytes below max.message.bytes",
        Delivery::HEADERS_LEN
    );
    Err(Rejection::new(ErrorCode::MessageTooLarge, message).into())
}
