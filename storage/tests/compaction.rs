//! Tests which records compaction keeps, at which offsets and for how long, under concurrent
//! operations and interruptions.

use crate::support;

use bytes::{Bytes, BytesMut};
use millrace_model::{
    BatchBuilder, BatchSpec, CleanupPolicy, Compression, Decompressor, Frame, Offset,
    ProducerStamp, Timestamp, TopicSettings,
};
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::{CompactionResult, Log, ReplicaRun};
use std::collections::BTreeMap;
use support::{ID, Machine, now, stamp};

const MEMORY: usize = 1 << 20;

fn compacted_settings() -> TopicSettings {
    TopicSettings {
        segment_bytes: 8 << 10,
        cleanup_policy: CleanupPolicy::Compact,
        delete_retention_ms: 1000,
        ..TopicSettings::default()
    }
}

/// A key and a value or tombstone.
type KeyValue = (u64, Option<u64>);

fn frame(records: &[KeyValue], compression: Compression, producer: Option<ProducerStamp>) -> Bytes {
    let mut builder = BatchBuilder::new();
    for (key, value) in records {
        let key = format!("key {key}");
        let value = value.map(|value| format!("{value} {}", "of some length ".repeat(4)));
        let value = value.as_ref().map(String::as_bytes);
        builder
            .append(Some(key.as_bytes()), value, [], Timestamp(900_000))
            .unwrap();
    }
    let spec = BatchSpec {
        compression,
        producer,
        ..BatchSpec::default()
    };
    let mut out = BytesMut::new();
    builder.build_frame(ID, &spec, &mut out).unwrap();
    out.freeze()
}

fn append(machine: &Machine, log: &Log<MemoryDisk>, records: &[KeyValue]) {
    let compression = Compression::ALL[log.accepted_end().0 as usize % 5];
    log.append(now(), &[frame(records, compression, None)])
        .unwrap();
    machine.write(log);
}

/// Batches of five records with the keys 0 to 19, again and again, each value the record's offset.
fn fill(machine: &Machine, log: &Log<MemoryDisk>, batches: u64) {
    for _ in 0..batches {
        let base = log.accepted_end().0;
        let records: Vec<_> = (base..base + 5).map(|at| (at % 20, Some(at))).collect();
        append(machine, log, &records);
    }
}

fn compact(machine: &Machine, log: &Log<MemoryDisk>, at: i64, memory: usize) -> CompactionResult {
    let log = log.clone();
    machine
        .run(async move { log.compact(Timestamp(at), memory).await })
        .unwrap()
}

/// All records from `from` on by offset; frames follow each other without a gap.
fn read(machine: &Machine, log: &Log<MemoryDisk>, from: u64) -> BTreeMap<u64, KeyValue> {
    records_in(&machine.read_all(log, Offset(from)))
}

fn records_in(bytes: &[u8]) -> BTreeMap<u64, KeyValue> {
    let (mut rest, mut at) = (bytes, None);
    let (mut records, mut scratch) = (BTreeMap::new(), Decompressor::new());
    while !rest.is_empty() {
        let frame = Frame::check_stored(rest, ID.checksum_seed()).unwrap();
        assert!(at.is_none_or(|at| at == frame.header().base_offset));
        for record in frame.batch().records(&mut scratch, 1 << 20).unwrap() {
            let record = record.unwrap();
            let number = |bytes: &[u8]| {
                let text = std::str::from_utf8(bytes).unwrap();
                let number = text.split(' ').find_map(|word| word.parse().ok());
                number.unwrap()
            };
            let written = (number(record.key.unwrap()), record.value.map(number));
            records.insert(record.offset.0, written);
        }
        at = Some(frame.next_offset());
        rest = &rest[frame.len()..];
    }
    records
}

/// Returns the highest count of any key in the sealed segments, which end at `end`.
fn max_per_key(records: &BTreeMap<u64, KeyValue>, end: u64) -> usize {
    let mut counts = BTreeMap::new();
    let keys = records.range(..end).map(|(_, (key, _))| key);
    keys.for_each(|key| *counts.entry(key).or_insert(0) += 1);
    counts.into_values().max().unwrap_or(0)
}

/// The end of the last sealed segment.
fn sealed_end(machine: &Machine) -> u64 {
    let files = machine.disk.files("/data".as_ref());
    let bases = files.iter().filter_map(|(path, _)| {
        let name = path.file_name()?.to_str()?;
        name.strip_suffix(".log")?.parse().ok()
    });
    bases.max().unwrap()
}

#[test]
fn the_latest_record_of_each_key_keeps_its_offset() {
    let mut machine = Machine::new(1, compacted_settings());
    let (log, _) = machine.open();
    fill(&machine, &log, 200);
    let (before, sealed) = (log.stats(), sealed_end(&machine));
    let due = log.compaction_due(now()).unwrap();
    assert_eq!((due.clean_bytes, due.max_lag), (0, false));
    let result = compact(&machine, &log, now().0, MEMORY);
    assert_eq!(
        (result.segments_before, result.segments_after),
        (before.segments - 1, 1)
    );
    assert_eq!(result.records_removed, sealed - 20);
    assert_eq!(
        result.bytes_before - result.bytes_after,
        before.disk_bytes - log.stats().disk_bytes
    );
    let expected: BTreeMap<_, _> = (sealed - 20..1000)
        .map(|at| (at, (at % 20, Some(at))))
        .collect();
    assert_eq!(read(&machine, &log, 0), expected);
    assert_eq!(log.compaction_due(now()), None);
    drop(log);
    let (log, report) = machine.restart();
    assert_eq!((report.damaged_at, report.notes), (None, vec![]));
    assert_eq!(read(&machine, &log, 0), expected);
    assert_eq!(
        log.compaction_due(now()),
        None,
        "the segments are marked as clean"
    );
    fill(&machine, &log, 100);
    assert!(log.compaction_due(now()).is_some());
    compact(&machine, &log, now().0, MEMORY);
    let records = read(&machine, &log, 0);
    assert_eq!(max_per_key(&records, sealed_end(&machine)), 1);
}

#[test]
fn keys_that_exceed_memory_are_left_for_the_next_pass() {
    let machine = Machine::new(2, compacted_settings());
    let (log, _) = machine.open();
    for _ in 0..40 {
        let base = log.accepted_end().0;
        let records: Vec<_> = (base..base + 10).map(|at| (at % 100, Some(at))).collect();
        append(&machine, &log, &records);
    }
    let sealed = sealed_end(&machine);
    let mut passes = 0;
    while max_per_key(&read(&machine, &log, 0), sealed) > 1 {
        passes += 1;
        assert!(passes < 40, "compaction does not finish");
        compact(&machine, &log, now().0, 50 * 24);
        let newest: BTreeMap<_, _> = read(&machine, &log, 0).into_values().collect();
        let expected = (0..100).map(|key| (key, Some(300 + key)));
        assert!(newest.into_iter().eq(expected), "after pass {passes}");
    }
    assert!(passes > 3, "{passes}");
}

#[test]
fn tombstones_expire_after_delete_retention() {
    let machine = Machine::new(3, compacted_settings());
    let (log, _) = machine.open();
    append(&machine, &log, &[(7, Some(0)), (8, Some(1))]);
    append(&machine, &log, &[(7, None)]);
    let fill_and_compact = |at| {
        fill_others(&machine, &log);
        compact(&machine, &log, at, MEMORY);
        let records = read(&machine, &log, 0);
        (
            records.get(&0).copied(),
            records.get(&1).copied(),
            records.get(&2).copied(),
        )
    };
    let (live_record, tombstone) = (Some((8, Some(1))), Some((7, None)));
    let first = now().0 + 50_000;
    assert_eq!(fill_and_compact(first), (None, live_record, tombstone));
    assert_eq!(
        fill_and_compact(first + 999),
        (None, live_record, tombstone)
    );
    assert_eq!(fill_and_compact(first + 1000), (None, live_record, None));
}

/// More than a segment of other keys.
fn fill_others(machine: &Machine, log: &Log<MemoryDisk>) {
    let segments = log.stats().segments;
    while log.stats().segments < segments + 2 {
        let base = log.accepted_end().0;
        append(machine, log, &[(100 + base % 3, Some(base))]);
    }
}

#[test]
fn readers_continue_while_segments_are_replaced() {
    for seed in 0..60 {
        let machine = Machine::new(seed, compacted_settings());
        let (log, _) = machine.open();
        fill(&machine, &log, 150);
        let readers: Vec<_> = (0..4)
            .map(|from| {
                let log = log.clone();
                machine.tasks.spawn(async move {
                    for round in 0..4 {
                        let mut at = Offset(from * 97 + round);
                        while at < Offset(750) {
                            let runs = log.read(at, 3000, Offset(u64::MAX)).await.unwrap();
                            for run in runs {
                                assert!(run.base <= at && at < run.next, "{run:?} at {at}");
                                at = run.next;
                            }
                        }
                        assert_eq!(at, Offset(750));
                    }
                })
            })
            .collect();
        compact(&machine, &log, now().0, MEMORY);
        machine.run(async move {
            for reader in readers {
                reader.await;
            }
        });
    }
}

#[test]
fn power_loss_at_any_io_point_of_a_compaction() {
    let prepared = || {
        let machine = Machine::new(5, compacted_settings());
        let (log, _) = machine.open();
        append(&machine, &log, &[(50, Some(0)), (51, Some(1))]);
        fill(&machine, &log, 80);
        append(&machine, &log, &[(50, None)]);
        fill(&machine, &log, 80);
        (machine, log)
    };
    let (baseline, log) = prepared();
    let before = baseline.disk.io_points();
    compact(&baseline, &log, now().0, MEMORY);
    let points = baseline.disk.io_points() - before;
    let newest = newest_values(&read(&baseline, &log, 0));
    assert!(points > 40 && newest.len() == 22, "{points}");
    for point in 0..points {
        let (machine, log) = prepared();
        machine.disk.crash_after(point);
        let task_log = log.clone();
        machine
            .tasks
            .spawn(async move { task_log.compact(now(), MEMORY).await });
        machine.tasks.run_until_stalled();
        machine.tasks.kill_all();
        let mut rng = fastrand::Rng::with_seed(point);
        let disk = match point % 3 {
            0 => machine.disk.kill(&mut rng),
            _ => machine.disk.crash(&mut rng),
        };
        let machine = Machine::with_disk(disk, point, compacted_settings(), 2);
        let (log, report) = machine.open();
        assert_eq!(report.damaged_at, None, "point {point}: {report:?}");
        assert_eq!(log.durable_end(), Offset(803), "point {point}");
        assert_eq!(
            newest_values(&read(&machine, &log, 0)),
            newest,
            "point {point}"
        );
        compact(&machine, &log, now().0, MEMORY);
        let records = read(&machine, &log, 0);
        assert_eq!(newest_values(&records), newest, "point {point}");
        assert_eq!(
            max_per_key(&records, sealed_end(&machine)),
            1,
            "point {point}"
        );
        let names = machine.disk.files("/data".as_ref());
        assert_eq!(
            names.len(),
            log.stats().segments,
            "point {point}: {names:?}"
        );
    }
}

/// Returns the offset and value of the newest record of each key.
fn newest_values(records: &BTreeMap<u64, KeyValue>) -> BTreeMap<u64, (u64, Option<u64>)> {
    let newest = records
        .iter()
        .map(|(at, (key, value))| (*key, (*at, *value)));
    newest.collect()
}

#[test]
fn a_follower_resumes_at_any_offset_with_producer_state() {
    let leader = Machine::new(6, compacted_settings());
    let (log, _) = leader.open();
    for batch in 0..200 {
        let records: Vec<_> = (0..5).map(|key| (key, Some(batch * 5 + key))).collect();
        let stamp = (batch < 60).then(|| stamp(0, batch as i32 * 5));
        log.append(now(), &[frame(&records, Compression::None, stamp)])
            .unwrap();
        leader.write(&log);
    }
    let all_runs = copy(&leader, &log, 0, u64::MAX);
    compact(&leader, &log, now().0, MEMORY);
    let expected = newest_values(&read(&leader, &log, 0));
    assert!(expected.values().all(|(at, _)| *at > 935));
    for end in (0..1000).step_by(85) {
        let follower = Machine::new(7, compacted_settings());
        let (copied, _) = follower.open();
        for run in all_runs.iter().filter(|run| run.end() <= Offset(end)) {
            copied.append_replica(now(), run).unwrap();
        }
        follower.write(&copied);
        assert_eq!(copied.accepted_end(), Offset(end));
        for run in copy(&leader, &log, end, u64::MAX) {
            copied.append_replica(now(), &run).unwrap();
        }
        follower.write(&copied);
        assert_eq!(copied.accepted_end(), Offset(1000));
        assert_eq!(newest_values(&read(&follower, &copied, end)), expected);
        assert!(copied.is_in_sequence(&stamp(0, 300)), "from {end}");
        assert!(!copied.is_in_sequence(&stamp(0, 305)), "from {end}");
        assert_eq!(copied.leader_epochs(), log.leader_epochs());
    }
}

/// Returns what the leader sends to a replica that ends at `from`, as one run per frame.
fn copy(machine: &Machine, log: &Log<MemoryDisk>, from: u64, end_offset: u64) -> Vec<ReplicaRun> {
    let log = log.clone();
    machine.run(async move {
        let (mut at, mut sent) = (Offset(from), Vec::new());
        while at < log.ends().streamable {
            let runs = log
                .read_for_replica(at, 1, Offset(end_offset))
                .await
                .unwrap();
            for run in runs {
                let bytes = Bytes::copy_from_slice(run.as_bytes());
                let run = ReplicaRun::check(ID, vec![bytes]).unwrap();
                assert_eq!(run.base(), at);
                at = run.end();
                sent.push(run);
            }
        }
        sent
    })
}

#[test]
fn damage_aborts_a_pass_safely() {
    let mut machine = Machine::new(8, compacted_settings());
    let (log, _) = machine.open();
    fill(&machine, &log, 200);
    let files = machine.disk.files("/data".as_ref());
    let (path, _) = &files[files.len() / 2];
    drop(log);
    machine.disk.flip(path, 5000, 3).unwrap();
    let (log, report) = machine.restart();
    assert_eq!(
        report.damaged_at, None,
        "the damage is detected only on read"
    );
    let corruption_only = CompactionResult {
        found_corruption: true,
        ..CompactionResult::default()
    };
    assert_eq!(compact(&machine, &log, now().0, MEMORY), corruption_only);
    assert_eq!(machine.disk.files("/data".as_ref()), files);
    machine.disk.flip(path, 5000, 3).unwrap();
    assert!(compact(&machine, &log, now().0, MEMORY).records_removed > 0);
}

#[test]
fn truncation_aborts_a_pass_and_ends_at_a_frame_boundary() {
    for seed in 0..40 {
        let mut machine = Machine::new(seed, compacted_settings());
        let (log, _) = machine.open();
        fill(&machine, &log, 200);
        if seed % 2 == 0 {
            compact(&machine, &log, now().0, MEMORY);
        }
        let task_log = log.clone();
        let pass = machine
            .tasks
            .spawn(async move { task_log.compact(now(), MEMORY).await });
        let truncating_log = log.clone();
        let to = 205 + seed * 10;
        machine
            .run(async move { truncating_log.truncate(Offset(to)).await })
            .unwrap();
        machine.run(pass).unwrap();
        let end = log.accepted_end().0;
        assert!(end <= to && (end == to || seed % 2 == 0), "{end} of {to}");
        drop(log);
        let (log, report) = machine.restart();
        assert_eq!((report.damaged_at, log.accepted_end().0), (None, end));
        fill(&machine, &log, 10);
        read(&machine, &log, 0);
    }
}

/// Flips one bit in every third byte of every file of a compacted log. Returned data must be
/// correct, and missing data must be reported.
#[test]
fn any_corrupt_byte_of_a_compacted_log_is_detected() {
    let machine = Machine::new(9, compacted_settings());
    let (log, _) = machine.open();
    fill(&machine, &log, 60);
    compact(&machine, &log, now().0, MEMORY);
    fill(&machine, &log, 1);
    let (expected, end) = (read(&machine, &log, 0), log.durable_end());
    drop(log);
    machine.disk.record();
    for (path, len) in machine.disk.files("/data".as_ref()) {
        for byte in (0..len).step_by(3) {
            let disk = machine.disk.prefix(0, byte);
            disk.flip(&path, byte, (byte % 8) as u8).unwrap();
            let machine = Machine::with_disk(disk, 9, compacted_settings(), 2);
            let (log, report) = machine.open();
            let context = format!("{} byte {byte}: {report:?}", path.display());
            let reader = log.clone();
            let (bytes, read_to) = machine.run(async move {
                let (mut at, mut bytes) = (Offset(0), Vec::new());
                while let Ok(runs) = reader.read(at, 500, Offset(u64::MAX)).await
                    && let Some(last) = runs.last()
                {
                    runs.iter()
                        .for_each(|run| bytes.extend_from_slice(run.as_bytes()));
                    at = last.next;
                }
                (bytes, at)
            });
            let mut expected_prefix = expected.clone();
            expected_prefix.split_off(&read_to.0);
            assert_eq!(records_in(&bytes), expected_prefix, "{context}");
            let last_write = end.0 - 5;
            let is_reported = log.latch_reason().is_some() || log.durable_end() == end;
            assert!(
                is_reported || read_to.0 >= last_write,
                "{context}: {read_to}"
            );
        }
    }
}

#[test]
fn a_tombstone_expires_by_the_expiry_time() {
    let machine = Machine::new(1, compacted_settings());
    let expiry = std::rc::Rc::new(std::cell::Cell::new(now()));
    let clock = std::rc::Rc::clone(&expiry);
    let clock = std::rc::Rc::new(move || clock.get());
    machine.storage.set_expiry_clock(clock);
    let (log, _) = machine.open();
    append(&machine, &log, &[(99, None)]);
    let has_tombstone_after_pass = |at| {
        fill(&machine, &log, 60);
        compact(&machine, &log, at, MEMORY);
        read(&machine, &log, 0).contains_key(&0)
    };
    let ahead = now().0 + 1_000_000_000;
    assert!(has_tombstone_after_pass(now().0));
    assert!(has_tombstone_after_pass(ahead));
    expiry.set(Timestamp(ahead));
    assert!(!has_tombstone_after_pass(ahead));
}

#[test]
fn timestamps_in_the_future_do_not_stop_compaction() {
    let machine = Machine::new(1, compacted_settings());
    let (log, _) = machine.open();
    fill(&machine, &log, 60);
    compact(&machine, &log, 1, MEMORY);
    let records = read(&machine, &log, 0);
    assert_eq!(max_per_key(&records, sealed_end(&machine)), 1);
}
