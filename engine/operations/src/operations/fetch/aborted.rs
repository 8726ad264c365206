//! Removes the records of aborted transactions from the data sent to a consumer. The markers are
//! kept: clients skip them and so advance their position.

use millrace_model::ErrorCode;
use millrace_shard::pages::Run;
use millrace_shard::partition::{LogRead, Partition};
use millrace_storage::AbortedTransaction;

use crate::log_io::{aborted_in, headers, is_aborted};

/// Returns the aborted transactions of a read if it has transactional batches, or `None` if it must
/// be repeated.
///
/// # Errors
/// The list of aborted transactions cannot be read.
pub(super) async fn aborted_if_any(
    partition: &Partition,
    read: &LogRead,
) -> Result<Option<Vec<AbortedTransaction>>, ErrorCode> {
    match read.runs.iter().any(has_transactions) {
        true => aborted_in(partition, read).await,
        false => Ok(Some(Vec::new())),
    }
}

/// Returns the frames without those of aborted transactions.
pub(super) fn without_aborted(runs: Vec<Run>, aborted: &[AbortedTransaction]) -> Vec<Run> {
    match aborted.is_empty() {
        true => runs,
        false => runs
            .iter()
            .flat_map(|run| split_at_aborted(run, aborted))
            .collect(),
    }
}

fn has_transactions(run: &Run) -> bool {
    headers(run).any(|(_, header)| header.attributes.is_transactional())
}

/// Splits a run into the parts between aborted batches.
fn split_at_aborted(run: &Run, aborted: &[AbortedTransaction]) -> Vec<Run> {
    let mut parts: Vec<Run> = Vec::new();
    let mut starts_part = true;
    let first = run.batches().next().map_or(0, |batch| batch.start);
    let mut ends = run.batches().skip(1).map(|batch| batch.start - first);
    for (at, header) in headers(run) {
        let frame = run.range.start + at - first;
        let end = ends.next().unwrap_or(run.as_bytes().len());
        if is_aborted(&header, aborted) {
            starts_part = true;
            continue;
        }
        let next = header
            .base_offset
            .plus(u64::from(header.last_offset_delta) + 1);
        match parts.last_mut().filter(|_| !starts_part) {
            Some(part) => {
                part.range.end = run.range.start + end;
                part.next = next;
            }
            None => parts.push(Run {
                page: run.page.clone(),
                range: frame..run.range.start + end,
                base: header.base_offset,
                next,
            }),
        }
        starts_part = false;
    }
    parts
}
