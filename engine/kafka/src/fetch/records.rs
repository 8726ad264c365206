//! Converts log frames to the records of a response by stripping frame headers and padding.
//!
//! A batch is sent as a slice of its page. Small batches are copied into one buffer instead,
//! because each slice costs a reference and an entry in the vectored write.
//!
//! Batches that compaction has emptied are omitted. Clients skip offset gaps, but may misread a
//! response without records: kafkajs treats it as the end of the log.

use bytes::{Bytes, BytesMut};
use millrace_kafka::RecordSet;
use millrace_shard::pages::home_bytes::share;
use millrace_shard::pages::{Frames, Run, records_in};

/// The batches of a run are copied if their average size is below this, roughly where a copy costs
/// as much as a slice.
const COPY_BELOW: usize = 2 << 10;

/// The position of the length field in a batch.
const LENGTH_AT: usize = 8;

/// Returns the non-empty batches of these runs. If all are empty, returns the last one, so that the
/// client advances to the end.
pub(super) fn of(runs: Vec<Run>) -> RecordSet {
    let (mut records, last) = (RecordSet::default(), runs.last().cloned());
    for run in runs {
        add(&mut records, run);
    }
    if let Some(last) = last.filter(|_| records.is_empty()) {
        records.push(last_batch(last));
    }
    records
}

/// Adds the non-empty batches of a run.
fn add(records: &mut RecordSet, run: Run) {
    let bytes = run.as_bytes();
    let batches = || {
        run.batches()
            .filter(|batch| records_in(&bytes[batch.clone()]) > 0)
    };
    let count = batches().count();
    if count == 0 {
        return;
    }
    if bytes.len() < count * COPY_BELOW {
        let mut copied = BytesMut::with_capacity(batches().map(|it| it.len()).sum());
        for batch in batches() {
            copied.extend_from_slice(&bytes[batch]);
        }
        records.push(copied.freeze());
    } else {
        let page = share(Frames(run.clone()));
        for batch in batches() {
            records.push(page.slice(batch));
        }
    }
}

/// Returns the last batch of a run, even if it is empty.
fn last_batch(run: Run) -> Bytes {
    let last = run.batches().last();
    share(Frames(run)).slice(last.expect("a run has at least one frame"))
}

/// Returns the leading batches that fit in `limit` bytes.
pub(super) fn cut(records: &RecordSet, limit: usize) -> RecordSet {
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
        let rest = u32::try_from(len - LENGTH_AT - 4).unwrap();
        bytes[LENGTH_AT..LENGTH_AT + 4].copy_from_slice(&rest.to_be_bytes());
        bytes
    }

    #[test]
    fn records_are_cut_between_batches() {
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
            assert_eq!(cut(&records, limit).len(), len, "{limit}");
        }
    }
}
