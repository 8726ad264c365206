use millrace_model::{BatchBuilder, BatchSpec, Timestamp};

use super::*;
use crate::{compare, empty_batch};

/// Returns a batch of two records.
fn batch(base: u64, value: &str) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    for _ in 0..2 {
        builder
            .append(None, Some(value.as_bytes()), [], Timestamp(1))
            .unwrap();
    }
    let mut bytes = builder.build(&BatchSpec::default()).unwrap();
    bytes[..8].copy_from_slice(&base.to_be_bytes());
    bytes
}

fn header(bytes: &[u8]) -> BatchHeader {
    BatchHeader::parse(bytes).unwrap()
}

fn source(start: u64, end: u64) -> SourceOffsets {
    let (start, stable, end) = (Offset(start), Offset(end), Offset(end));
    SourceOffsets { start, stable, end }
}

/// Returns the plan for a response that arrives twice.
fn plan_twice<'a>(
    mut cursor: Cursor,
    records: &'a [u8],
    source: SourceOffsets,
    local: LocalLog,
) -> Plan<'a> {
    cursor.plan(records, source, local);
    cursor.plan(records, source, local)
}

fn cursor_after(last: &[u8]) -> Cursor {
    Cursor::new(next_offset(&header(last)), Some(header(last)))
}

fn describe(plan: &Plan<'_>) -> String {
    let steps = plan.steps.iter().map(|step| match step {
        Step::AbortTransactions => "abort".to_owned(),
        Step::Fill(it) => format!("fill {}..{}", it.start, it.end),
        Step::Copy(it) => format!("copy {}", it.header().base_offset),
    });
    Vec::from_iter(steps).join(", ")
}

#[test]
fn gaps_and_empty_batches_are_filled_and_a_partial_batch_waits() {
    let empty = empty_batch(Offset(6)..Offset(9));
    let mut records = [batch(0, "a"), batch(4, "b"), empty, batch(9, "c")].concat();
    records.pop();
    let mut cursor = cursor_after(&batch(0, "a"));
    assert_eq!(cursor.fetch_offset(), Offset(1));
    let plan = cursor.plan(&records, source(0, 11), LocalLog::default());
    assert_eq!(describe(&plan), "fill 2..4, copy 4, fill 6..9");
    assert_eq!((plan.fault, cursor.is_verified()), (None, Some(true)));
}

#[test]
fn an_empty_response_proves_no_gap() {
    let mut cursor = Cursor::new(Offset::ZERO, None);
    cursor.out_of_range(source(5, 9)).unwrap();
    assert_eq!(cursor.fetch_offset(), Offset(5));
    assert_eq!(
        describe(&cursor.plan(&[], source(5, 9), LocalLog::default())),
        ""
    );
}

#[test]
fn a_log_that_starts_above_32_bits_is_reached_in_several_batches() {
    let start = (1 << 32) + 1;
    let records = batch(start - 1, "a");
    let plan = Cursor::new(Offset::ZERO, None).plan(
        &records,
        source(start, start + 1),
        LocalLog::default(),
    );
    assert_eq!((plan.steps.len(), plan.lost, plan.fault), (5, 0, None));
    let records = batch(1 << 60, "a");
    let plan = plan_twice(
        Cursor::new(Offset::ZERO, None),
        &records,
        source(0, 1 << 61),
        LocalLog::default(),
    );
    assert!(plan.steps.is_empty() && matches!(plan.fault, Some(Fault::Gap(_))));
}

#[test]
fn markers_of_open_transactions_must_fit_a_deleted_range() {
    let records = batch(4, "b");
    for (open_transactions, expected) in [(1, "abort, fill 3..4, copy 4"), (3, "")] {
        let local = LocalLog {
            is_overdue: true,
            open_transactions,
        };
        let mut cursor = cursor_after(&batch(0, "a"));
        cursor.out_of_range(source(4, 6)).unwrap();
        let plan = cursor.plan(&records, source(4, 6), local);
        assert_eq!(describe(&plan), expected);
        assert_eq!(plan.fault.is_some(), expected.is_empty());
        assert_eq!(cursor.is_verified(), Some(false));
    }
}

#[test]
fn faults_stop_the_plan_where_they_are() {
    let with_byte = |at: usize, byte| {
        let mut bytes = batch(4, "c");
        bytes[at] = byte;
        [batch(0, "a"), batch(2, "b"), bytes].concat()
    };
    let local = LocalLog {
        is_overdue: true,
        ..LocalLog::default()
    };
    for (records, steps, fault) in [
        (with_byte(16, 1), "copy 2", "message format 1"),
        (with_byte(70, 0xff), "copy 2", "CRC"),
        (with_byte(7, 3), "copy 2", "other records at offset 3"),
        (with_byte(7, 5), "copy 2", "compacted offset 4"),
        (batch(0, "x"), "", "other records at offset 1"),
        (batch(1, "a"), "", "other records at offset 1"),
    ] {
        let plan = plan_twice(cursor_after(&batch(0, "a")), &records, source(0, 9), local);
        assert_eq!(describe(&plan), steps);
        assert!(
            plan.fault.as_ref().unwrap().to_string().contains(fault),
            "{plan:?}"
        );
    }
    let plan = cursor_after(&batch(0, "a")).plan(&[], source(0, 0), local);
    assert!(matches!(plan.fault, Some(Fault::Shorter { .. })));
}

#[test]
fn a_damaged_base_offset_is_not_treated_as_a_gap() {
    let beyond_the_end = batch(66, "b");
    let out_of_order = [batch(6, "b"), batch(4, "c")].concat();
    for records in [beyond_the_end, out_of_order] {
        let plan = plan_twice(
            Cursor::new(Offset(2), None),
            &records,
            source(0, 20),
            LocalLog::default(),
        );
        assert!(plan.steps.is_empty() && plan.fault.is_some(), "{plan:?}");
    }
    let mut cursor = Cursor::new(Offset(2), None);
    for (base, expected) in [(6, ""), (4, ""), (4, "fill 2..4, copy 4")] {
        let records = batch(base, "b");
        assert_eq!(
            describe(&cursor.plan(&records, source(0, 20), LocalLog::default())),
            expected
        );
    }
}

#[test]
fn a_missing_batch_is_a_difference_unless_the_topic_is_compacted() {
    let headers = [batch(0, "a"), batch(2, "b")].map(|it| header(&it));
    assert_eq!(compare(&headers, &headers, false).equal, 4);
    assert_eq!(
        compare(&headers, &headers[1..], false).difference,
        Some(Offset(0))
    );
    let compacted = compare(&headers, &headers[1..], true);
    assert_eq!((compacted.compacted, compacted.difference), (1, None));
}

#[test]
fn arbitrary_input_yields_contiguous_steps() {
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..20_000 {
        let mut records =
            Vec::from_iter((0..4).flat_map(|it| batch(3 * it + random.u64(..3), "a")));
        let at = random.usize(..records.len());
        records[at] = random.u8(..);
        records.truncate(random.usize(at..2 * at + 400));
        let (mut end, open_transactions) = (Offset(random.u64(..5)), random.u64(..2));
        let local = LocalLog {
            is_overdue: random.bool(),
            open_transactions,
        };
        let offsets = source(random.u64(..9), random.u64(9..12));
        for step in Cursor::new(end, None).plan(&records, offsets, local).steps {
            let range = match step {
                Step::AbortTransactions => end..end.plus(open_transactions),
                Step::Fill(range) => range,
                Step::Copy(it) => it.header().base_offset..next_offset(it.header()),
            };
            assert!(range.start == end && !range.is_empty());
            end = range.end;
        }
    }
}
