//! A `read_committed` consumer that processes responses as Kafka clients do.

use crate::support::{ID, Machine};
use millrace_model::{Decompressor, Frame, Offset, TransactionMarker, TransactionResult};
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::{AbortedTransaction, Log};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Reads offsets and keys from `from` up to the last stable offset. Each response is processed
/// independently.
pub(crate) fn read_committed(
    machine: &Machine,
    log: &Log<MemoryDisk>,
    (from, high_watermark): (u64, u64),
    max_bytes: usize,
) -> BTreeMap<u64, u64> {
    let log = log.clone();
    machine.run(async move {
        let (mut at, mut consumed) = (Offset(from), BTreeMap::new());
        loop {
            let stable = log.last_stable_offset(Offset(high_watermark));
            if at >= stable {
                assert!(
                    at == stable || at == Offset(from),
                    "reads stop at the last stable offset"
                );
                return consumed;
            }
            let runs = log.read(at, max_bytes, stable).await.unwrap();
            let next = runs.last().expect("the read returns data").next;
            assert!(next <= stable, "a batch spans the last stable offset");
            let aborted = log.aborted_transactions(at..next).await.unwrap();
            let bytes: Vec<u8> = runs
                .iter()
                .flat_map(|run| run.as_bytes())
                .copied()
                .collect();
            process_response(&bytes, aborted, at, &mut consumed);
            at = next;
        }
    })
}

/// Processes one response as a client does.
fn process_response(
    mut bytes: &[u8],
    aborted: Vec<AbortedTransaction>,
    position: Offset,
    consumed: &mut BTreeMap<u64, u64>,
) {
    assert!(aborted.is_sorted_by_key(|aborted| aborted.first));
    let (mut pending_aborts, mut dropped) = (VecDeque::from(aborted), BTreeSet::new());
    let mut scratch = Decompressor::new();
    while !bytes.is_empty() {
        let frame = Frame::check_stored(bytes, ID.checksum_seed()).unwrap();
        bytes = &bytes[frame.len()..];
        let (batch, last) = (frame.batch(), frame.header().last_offset());
        let (producer, attributes) = (batch.header().producer_id, batch.header().attributes);
        while let Some(aborted) = pending_aborts.pop_front_if(|aborted| aborted.first <= last) {
            dropped.insert(aborted.producer);
        }
        if let Some(marker) = TransactionMarker::of(&batch) {
            if marker.result == TransactionResult::Abort {
                dropped.remove(&producer);
            }
            continue;
        }
        if attributes.is_transactional() && dropped.contains(&producer) {
            continue;
        }
        for record in batch.records(&mut scratch, 1 << 20).unwrap() {
            let record = record.unwrap();
            if record.offset >= position {
                let key = u32::from_be_bytes(record.key.unwrap().try_into().unwrap());
                consumed.insert(record.offset.0, key.into());
            }
        }
    }
}
