//! Fuzz targets for the transaction records that a coordinator reads from its log.

use millrace_model::coordinator::Record;
use millrace_model::{ProducerEpoch, ProducerId, Timestamp};
use millrace_transactions::{
    Flow, Producer, TransactionRecord, TransactionState, TransactionValue, TransactionVersion, fuzz,
};

use super::super::Target;

/// Returns the targets of `millrace-transactions`.
pub(super) fn targets() -> Vec<Target> {
    vec![
        Target::new("transactions::record", fuzz::record, records()),
        Target::new("transactions::log", fuzz::log, records()),
    ]
}

/// Returns a record for each state and version, as the key length, the key and the value.
fn records() -> Vec<Vec<u8>> {
    let per_state = TransactionState::ALL.into_iter().flat_map(|state| {
        let record = TransactionRecord {
            transactional_id: "orders-1".to_owned(),
            value: Some(TransactionValue {
                producer: Producer {
                    id: ProducerId(4_000),
                    epoch: ProducerEpoch(3),
                },
                previous_id: Some(ProducerId(4_000)),
                next_id: None,
                last_epoch: Some(ProducerEpoch(2)),
                flow: Flow::Tv2,
                timeout_ms: 60_000,
                state,
                partitions: [("orders", 2), ("payments", 0)].into_iter().collect(),
                updated: Timestamp(1_700_000_000_500),
                started: Timestamp(1_700_000_000_000),
            }),
        };
        let levels = [TransactionVersion::Tv0, TransactionVersion::Tv2];
        levels.map(|level| bytes_of(&record.encode(level)))
    });
    per_state.collect()
}

fn bytes_of(record: &Record) -> Vec<u8> {
    let len = u8::try_from(record.key.len()).expect("the id is short");
    let value = record.value.as_deref().unwrap_or_default();
    [&[len], &record.key[..], value].concat()
}
