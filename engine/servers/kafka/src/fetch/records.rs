//! Converts log frames to the records of a response by stripping frame headers and padding.
//!
//! A batch is sent as a slice of its page. Small batches are copied into one buffer instead,
//! because each slice costs a reference and an entry in the vectored write.
//!
//! Batches that compaction has emptied are omitted. Clients skip offset gaps, but may misread a
//! response without records: kafkajs treats it as the end of the log.

use std::ops::Range;

use bytes::Bytes;
use millrace_kafka::RecordSet;
use millrace_shard::pages::lent::Lender;
use millrace_shard::pages::local_page::share;
use millrace_shard::pages::{Frames, Run, records_in};

/// The batches of a run are copied if their average size is below this, roughly where a copy costs
/// as much as a slice.
const COPY_BELOW: usize = 2 << 10;

/// A buffer of this size takes no further run, so that a truncated response frees the excess.
const BUFFER_LEN: usize = 32 << 10;

/// Up to this many small chunks of a partition cost less to send than to join.
const MAX_SMALL_CHUNKS: usize = 8;

/// The position of the length field in a batch.
const LENGTH_AT: usize = 8;

/// Returns the non-empty batches of these runs. If all are empty, returns the last one, so that the
/// client advances to the end. With a `lender`, any shard may drop the result.
pub(super) fn from_runs(runs: &[Run], lender: Option<&Lender>) -> RecordSet {
    let (mut records, mut has_pages) = (RecordSet::default(), false);
    let mut rest = runs;
    while !rest.is_empty() {
        let small = copied_run_count(rest);
        if small > 0 {
            records.push(copy(&rest[..small]));
            rest = &rest[small..];
        } else if let Some(run) = rest.split_off_first() {
            let page = share(Frames(run.clone()));
            batches(run).for_each(|batch| records.push(page.slice(batch)));
            has_pages = true;
        }
    }
    if let Some(last) = runs.last().filter(|_| records.is_empty()) {
        records.push(last_batch(last.clone()));
        has_pages = true;
    }
    match lender.filter(|_| has_pages) {
        Some(lender) => lender.lend(records.into_chunks()).into_iter().collect(),
        None => records,
    }
}

/// Returns the positions of the non-empty batches of a run.
fn batches(run: &Run) -> impl Iterator<Item = Range<usize>> {
    let bytes = run.as_bytes();
    run.batches()
        .filter(move |batch| records_in(&bytes[batch.clone()]) > 0)
}

/// Returns the number of leading runs that are copied into one buffer.
fn copied_run_count(runs: &[Run]) -> usize {
    let mut len = 0;
    let fits = |run: &&Run| {
        let has_room = len < BUFFER_LEN;
        len += run.as_bytes().len();
        has_room && is_copied(run)
    };
    runs.iter().take_while(fits).count()
}

fn is_copied(run: &Run) -> bool {
    let len = run.as_bytes().len();
    len < COPY_BELOW || len < batches(run).count() * COPY_BELOW
}

/// Copies the non-empty batches of these runs into one buffer.
fn copy(runs: &[Run]) -> Bytes {
    let len = runs.iter().flat_map(batches).map(|it| it.len()).sum();
    let mut copied = Vec::with_capacity(len);
    for run in runs {
        batches(run).for_each(|batch| copied.extend_from_slice(&run.as_bytes()[batch]));
    }
    copied.into()
}

/// Returns the last batch of a run, even if it is empty.
fn last_batch(run: Run) -> Bytes {
    let last = run.batches().last();
    share(Frames(run)).slice(last.expect("a run has at least one frame"))
}

/// Joins the chunks of many short reads into one buffer.
pub(super) fn join_small_chunks(records: &mut RecordSet) {
    let chunks = records.chunks().len();
    if chunks > MAX_SMALL_CHUNKS && records.len() < chunks * COPY_BELOW {
        *records = std::mem::take(records).into_bytes().into();
    }
}

/// Returns the leading batches that fit in `limit` bytes.
pub(super) fn truncate(records: &RecordSet, limit: usize) -> RecordSet {
    let mut cut = RecordSet::default();
    for chunk in records.chunks() {
        // Chunks hold whole batches.
        let mut end = 0;
        while let Some(len) = chunk.get(end + LENGTH_AT..end + LENGTH_AT + 4) {
            let len = u32::from_be_bytes([len[0], len[1], len[2], len[3]]) as usize;
            let next = end + LENGTH_AT + 4 + len;
            if cut.len() + next > limit {
                cut.push(chunk.slice(..end));
                return cut;
            }
            end = next;
        }
        cut.push(chunk.clone());
    }
    cut
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn batch(len: usize) -> Vec<u8> {
        let mut bytes = vec![7; len];
        let batch_len = u32::try_from(len - LENGTH_AT - 4).unwrap();
        bytes[LENGTH_AT..LENGTH_AT + 4].copy_from_slice(&batch_len.to_be_bytes());
        bytes
    }

    #[test]
    fn records_are_truncated_at_batch_boundaries() {
        let chunks = [
            [batch(20), batch(30)].concat(),
            batch(40),
            [batch(50), batch(60)].concat(),
        ];
        let records: RecordSet = chunks.into_iter().map(Bytes::from).collect();
        for (limit, len) in [
            (0, 0),
            (19, 0),
            (20, 20),
            (89, 50),
            (90, 90),
            (141, 140),
            (200, 200),
            (1000, 200),
        ] {
            assert_eq!(truncate(&records, limit).len(), len, "{limit}");
        }
    }
}
