//! Headers, golden bytes, and parsers on damaged input.

use millrace_delays::{
    Checkpoint, Cursor, Delay, DelayError, FormatError, Key, Page, Run, WaitingRecord,
};
use millrace_model::delay_headers::{CURSOR, DELIVER_AFTER, DELIVER_AT, TICKET};
use millrace_model::{Compression, Offset, Timestamp};

use crate::with_record;

const KEY: Key = Key {
    due: Timestamp(32),
    ticket: Offset(3),
};

const PAGE: &str = "0001 01 0000000000000020 0000000000000003
    00000030 0000000000000011 0000000000000000 0000000000000011 04
    ffffffff 00000001 76 00000001 68 00000001 78";

const CHECKPOINT: &str = "0001 0000000000000007 0000000000000008 00000001
    0000000000000020 0000000000000003 0000000000000004 0000000000000006 00000002 00000060
    313b392c352c32";

fn bytes(hex: &str) -> Vec<u8> {
    let hex: String = hex.split_whitespace().collect();
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}

#[test]
fn a_delay_is_one_header_with_decimal_digits() {
    let delay = |headers: &[_]| with_record(b"", headers, |record| Delay::from_headers(&record));
    assert_eq!(delay(&[("other", "x")]), Ok(Delay::None));
    assert_eq!(delay(&[(DELIVER_AT, "17")]), Ok(Delay::At(Timestamp(17))));
    assert_eq!(delay(&[(DELIVER_AFTER, "0")]), Ok(Delay::After(0)));
    for value in ["", "-1", "+1", " 1", "1.5", "1s", "9223372036854775808"] {
        assert_eq!(
            delay(&[(DELIVER_AT, value)]),
            Err(DelayError::Malformed(DELIVER_AT))
        );
    }
    for second in [DELIVER_AT, DELIVER_AFTER] {
        assert_eq!(
            delay(&[(DELIVER_AT, "1"), (second, "1")]),
            Err(DelayError::Repeated)
        );
    }
    let is_allowed = |delay: Delay| delay.check(Timestamp(100), 10).is_ok();
    assert!(is_allowed(Delay::After(10)) && is_allowed(Delay::At(Timestamp(1))));
    assert!(!is_allowed(Delay::After(i64::MAX)) && !is_allowed(Delay::At(Timestamp(111))));
}

#[test]
fn a_page_has_its_golden_bytes_and_no_reserved_header() {
    let headers = [
        (DELIVER_AFTER, "7"),
        (TICKET, "1"),
        ("h", "x"),
        (CURSOR, "1"),
    ];
    let records = [with_record(b"v", &headers, |record| {
        WaitingRecord::new(&record, Timestamp(10), Compression::Zstd).unwrap()
    })];
    assert_eq!(Page::encode(&records, Some(KEY)), bytes(PAGE));
    assert!(Page::decode(&bytes(PAGE)).unwrap().eq(records));
}

#[test]
fn a_checkpoint_has_its_golden_bytes() {
    let checkpoint = Checkpoint {
        visible_end: Offset(7),
        replay_from: Offset(8),
        runs: vec![Run {
            head: KEY,
            page: Offset(4),
            end: Offset(6),
            records: 2,
            bytes: 96,
        }],
        cursor: Cursor::parse(b"1;9,5,2").unwrap(),
    };
    assert_eq!(checkpoint.encode(), bytes(CHECKPOINT));
    assert_eq!(Checkpoint::decode(&bytes(CHECKPOINT)), Ok(checkpoint));
}

#[test]
fn tickets_that_are_assigned_again_do_not_count_as_delivered() {
    let mut checkpoint = Checkpoint::decode(&bytes(CHECKPOINT)).unwrap();
    checkpoint.truncate(Offset(4));
    assert_eq!(checkpoint.replay_from, Offset(4));
    assert_eq!(checkpoint.cursor.to_string(), "1;4,5,2");
}

#[test]
fn later_versions_are_rejected() {
    let version_error = FormatError::Version(2);
    assert_eq!(Cursor::parse(b"2;anything"), Err(version_error));
    assert_eq!(Checkpoint::decode(&[0, 2]), Err(version_error));
    assert_eq!(Page::decode(&[0, 2]).unwrap_err(), version_error);
}

#[test]
fn damaged_input_is_rejected_or_survives_a_round_trip() {
    let (mut rng, samples) = (
        fastrand::Rng::with_seed(1),
        [bytes(PAGE), bytes(CHECKPOINT)],
    );
    for sample in samples.iter().cycle().take(50_000) {
        let mut input = sample.clone();
        for _ in 0..rng.usize(1..4) {
            input[rng.usize(..sample.len())] = rng.u8(..);
        }
        input.truncate(rng.usize(..4 * sample.len()));
        if let Ok(checkpoint) = Checkpoint::decode(&input) {
            assert_eq!(Checkpoint::decode(&checkpoint.encode()), Ok(checkpoint));
        }
        if let Ok(page) = Page::decode(&input) {
            assert!(input.ends_with(&Page::encode(&page.collect::<Vec<_>>(), None)[3..]));
        }
    }
}
