//! Tests the schedule of delayed delivery and its formats.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod checker;
mod formats;
mod histories;
mod scenarios;
mod world;

use millrace_model::{
    BatchBuilder, BatchSpec, Decompressor, Header, Record, RecordBatch, Timestamp,
};

/// Calls `visit` with a record that has timestamp 5, no key, and this value and these headers.
fn with_record<T>(value: &[u8], headers: &[(&str, &str)], visit: impl Fn(Record<'_>) -> T) -> T {
    let headers = headers.iter().map(|(key, value)| Header {
        key: key.as_bytes(),
        value: Some(value.as_bytes()),
    });
    let mut builder = BatchBuilder::new();
    builder
        .append(None, Some(value), headers, Timestamp(5))
        .unwrap();
    map_records(&builder.build(&BatchSpec::default()).unwrap(), visit).remove(0)
}

fn map_records<T>(batch: &[u8], visit: impl Fn(Record<'_>) -> T) -> Vec<T> {
    let (batch, mut scratch) = (RecordBatch::check(batch).unwrap(), Decompressor::new());
    let records = batch.records(&mut scratch, usize::MAX).unwrap();
    records.map(|record| visit(record.unwrap())).collect()
}
