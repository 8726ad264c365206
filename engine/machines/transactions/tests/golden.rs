//! Golden bytes of the transaction records, which Kafka's tools and later releases must read. They
//! were derived from Kafka's schemas.

use millrace_model::{LeaderEpoch, ProducerEpoch, ProducerId, Timestamp};
use millrace_transactions::{
    Coordinator, Flow, Producer, RecordError, TransactionRecord, TransactionSettings,
    TransactionState, TransactionValue, TransactionVersion, fuzz,
};

const KEY: &str = "0000 0004 74782d61";
const VALUE_0: &str = "0000 0000000000000fa0 0003 0000ea60 01 00000001 0001 74 00000001 00000002
    0000018bcfe569f4 0000018bcfe56800";
const VALUE_1: &str = "0001 0000000000000fa0 0003 0000ea60 01 02 02 74 02 00000002 00
    0000018bcfe569f4 0000018bcfe56800 02 00 08 0000000000000fa0 02 02 0002";

fn bytes(hex: &str) -> Vec<u8> {
    let hex: String = hex.split_whitespace().collect();
    let digits = (0..hex.len()).step_by(2);
    digits
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
        .collect()
}

fn ongoing() -> TransactionValue {
    TransactionValue {
        producer: Producer {
            id: ProducerId(4_000),
            epoch: ProducerEpoch(3),
        },
        previous_id: Some(ProducerId(4_000)),
        next_id: None,
        last_epoch: None,
        flow: Flow::Tv2,
        timeout_ms: 60_000,
        state: TransactionState::Ongoing,
        partitions: [("t", 2)].into_iter().collect(),
        updated: Timestamp(1_700_000_000_500),
        started: Timestamp(1_700_000_000_000),
    }
}

fn record(value: TransactionValue) -> TransactionRecord {
    TransactionRecord {
        transactional_id: "tx-a".to_owned(),
        value: Some(value),
    }
}

#[test]
fn records_match_golden_bytes() {
    let written = record(ongoing());
    for (level, value) in [
        (TransactionVersion::Tv0, VALUE_0),
        (TransactionVersion::Tv1, VALUE_1),
        (TransactionVersion::Tv2, VALUE_1),
    ] {
        let encoded = written.encode(level);
        assert_eq!(encoded.key, bytes(KEY));
        assert_eq!(encoded.value.unwrap(), bytes(value));
    }
    assert_eq!(
        TransactionRecord::decode(&bytes(KEY), Some(&bytes(VALUE_1))),
        Ok(written)
    );
    // Version 0 cannot store the tagged fields.
    let value = TransactionValue {
        previous_id: None,
        flow: Flow::Tv1,
        ..ongoing()
    };
    assert_eq!(
        TransactionRecord::decode(&bytes(KEY), Some(&bytes(VALUE_0))),
        Ok(record(value))
    );
}

#[test]
fn an_empty_transaction_has_no_partitions_and_every_tag_has_its_number() {
    let value = TransactionValue {
        state: TransactionState::Empty,
        partitions: Default::default(),
        next_id: Some(ProducerId(5)),
        last_epoch: Some(ProducerEpoch(2)),
        started: Timestamp::NONE,
        ..ongoing()
    };
    let empty = record(value);
    let value = empty.encode(TransactionVersion::Tv2).value.unwrap();
    let expected = "0001 0000000000000fa0 0003 0000ea60 00 00 0000018bcfe569f4 ffffffffffffffff
        04 00 08 0000000000000fa0 01 08 0000000000000005 02 02 0002 904e 02 0002";
    assert_eq!(value, bytes(expected));
    let decoded = TransactionRecord::decode(&bytes(KEY), Some(&value));
    assert_eq!(decoded.as_ref(), Ok(&empty));
    let value = empty.encode(TransactionVersion::Tv0).value.unwrap();
    let expected =
        "0000 0000000000000fa0 0003 0000ea60 00 ffffffff 0000018bcfe569f4 ffffffffffffffff";
    assert_eq!(value, bytes(expected));
}

#[test]
fn a_removed_id_is_a_tombstone() {
    let removed = TransactionRecord {
        transactional_id: "tx-a".to_owned(),
        value: None,
    };
    let encoded = removed.encode(TransactionVersion::Tv2);
    assert_eq!((&encoded.key[..], encoded.value), (&bytes(KEY)[..], None));
    assert_eq!(TransactionRecord::decode(&bytes(KEY), None), Ok(removed));
}

#[test]
fn later_versions_are_skipped_and_corruption_is_an_error() {
    let settings = TransactionSettings::default();
    let mut coordinator = Coordinator::new(settings, LeaderEpoch(1));
    let (key, value) = (bytes(KEY), bytes(VALUE_1));
    let with_version = |version: u8, bytes: &[u8]| [&[0, version], &bytes[2..]].concat();
    assert_eq!(
        coordinator.replay(&with_version(1, &key), Some(&value)),
        Ok(())
    );
    assert_eq!(
        coordinator.replay(&key, Some(&with_version(2, &value))),
        Ok(())
    );
    assert_eq!(coordinator.ids(), 0);
    for len in 0..value.len() {
        let cut = coordinator.replay(&key, Some(&value[..len]));
        assert_eq!(cut, Err(RecordError::Malformed), "{len}");
    }
    let no_state = [&value[..16], &[6], &value[17..]].concat();
    let damaged = coordinator.replay(&key, Some(&no_state));
    assert_eq!(damaged, Err(RecordError::Malformed));
    assert_eq!(coordinator.replay(&key, Some(&value)), Ok(()));
    assert_eq!(coordinator.ids(), 1);
    assert_eq!(coordinator.replay(&key, None), Ok(()));
    assert_eq!(coordinator.ids(), 0);
}

#[test]
fn a_short_run_of_each_fuzz_body() {
    let mut random = fastrand::Rng::with_seed(1);
    for round in 0..5_000 {
        let value = match round % 2 {
            0 => VALUE_0,
            _ => VALUE_1,
        };
        let (key, mut value) = (bytes(KEY), bytes(value));
        // Cover every state and some invalid values.
        value[16] = random.u8(..8);
        for _ in 0..random.usize(..4) {
            let at = random.usize(2..value.len());
            value[at] = random.u8(..);
        }
        let len = u8::try_from(key.len()).unwrap();
        let data = [&[len], &key[..], &value].concat();
        fuzz::record(&data);
        fuzz::log(&data);
    }
}
