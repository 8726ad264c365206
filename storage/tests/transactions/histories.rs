//! Compares seeded random histories with the reference model.

use super::model::{self, Kind};
use super::world::{World, aborted_of};
use fastrand::Rng;
use millrace_model::{CleanupPolicy, Offset, TopicSettings};
use millrace_storage::planted::{Planted, plant};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

const STEPS: usize = 120;

/// Histories of each kind, unless `MILLRACE_HISTORIES` asks for more.
const HISTORIES: u64 = 40;

fn histories() -> u64 {
    let from_env = std::env::var("MILLRACE_HISTORIES").ok();
    from_env.map_or(HISTORIES, |from_env| from_env.parse().unwrap())
}

fn settings(cleanup_policy: CleanupPolicy) -> TopicSettings {
    TopicSettings {
        segment_bytes: 5 << 10,
        retention_ms: None,
        cleanup_policy,
        delete_retention_ms: 5_000,
        ..TopicSettings::default()
    }
}

/// One step of a history.
fn step(world: &mut World, random: &mut Rng) {
    world.clock += random.i64(0..1_000);
    let keys: Vec<u64> = (0..random.usize(1..4)).map(|_| random.u64(0..12)).collect();
    let id = random.i64(1..6);
    let compacts = world.machine.settings.cleanup_policy.compacts();
    match random.u32(0..100) {
        0..6 if compacts => {
            world.compact();
        }
        0..15 => world.produce(&keys),
        15..55 => world.produce_in_transaction(id, &keys),
        55..66 => world.end_transaction(id, Kind::Commit),
        66..77 => world.end_transaction(id, Kind::Abort),
        77..85 => world.write(),
        85..93 => {
            world.write();
            let ends = world.entries.iter().map(model::Entry::next);
            let candidates: Vec<_> = ends.filter(|end| *end >= world.high_watermark).collect();
            if let Some(high_watermark) = random.choice(candidates) {
                world.commit(high_watermark);
            }
        }
        93..95 => world.crash(random.u64(0..12)),
        95 => world.restart(),
        96..98 => {
            world.write();
            let ends = world.entries.iter().map(model::Entry::next);
            let candidates: Vec<_> = ends.filter(|end| *end >= world.high_watermark).collect();
            if let Some(to) = random.choice(candidates) {
                world.truncate(to);
            }
        }
        98 if world.start < world.high_watermark && random.u8(0..3) == 0 => {
            world.delete_records(random.u64(world.start..world.high_watermark));
        }
        _ => {}
    }
}

/// Checks the last stable offset and the reported aborted transactions.
fn check(world: &World, random: &mut Rng, context: &str) {
    let (entries, start) = (&world.entries, world.start);
    let stable = model::last_stable(entries, start, world.high_watermark);
    assert_eq!(world.last_stable(), stable, "{context}");
    let from = random.u64(start..=stable);
    let to = random.u64(from..=stable);
    let (reported, expected) = (world.aborted(from, to), model::aborted(entries, from, to));
    match world.machine.settings.cleanup_policy.compacts() {
        // Compaction may have removed a transaction entirely.
        true => assert!(
            reported
                .iter()
                .all(|transaction| expected.contains(transaction)),
            "{context}"
        ),
        false => assert_eq!(reported, expected, "{context}, {from} to {to}"),
    }
    let consumed = world.read(from, random.usize(1..4_000));
    let expected = world.expected(from);
    let context = &format!(
        "{context}, from {from}: reported {:?}, model {:?}\n{entries:?}",
        world.aborted(from, stable),
        model::aborted(entries, from, stable)
    );
    match world.machine.settings.cleanup_policy.compacts() {
        true => {
            let are_all_expected = consumed
                .iter()
                .all(|(at, key)| expected.get(at) == Some(key));
            assert!(are_all_expected, "{context}: {consumed:?}\n{expected:?}\n");
            assert_eq!(newest(&consumed), newest(&expected), "{context}");
        }
        false => assert_eq!(consumed, expected, "{context}"),
    }
}

/// The offset of the newest record of each key.
fn newest(records: &BTreeMap<u64, u64>) -> BTreeMap<u64, u64> {
    records.iter().map(|(at, key)| (*key, *at)).collect()
}

fn history(seed: u64, cleanup_policy: CleanupPolicy) {
    let mut random = Rng::with_seed(seed);
    let mut world = World::new(seed, settings(cleanup_policy));
    for at in 0..STEPS {
        step(&mut world, &mut random);
        if at % 3 == 0 {
            check(&world, &mut random, &format!("seed {seed}, step {at}"));
        }
    }
    if world.start == 0 {
        world.write_and_commit();
        check_follower(&world, &format!("seed {seed}, its follower"));
    }
}

/// Checks that a replica reports the same results for the same offsets.
fn check_follower(world: &World, context: &str) {
    let (machine, copy) = world.follower();
    let end = Offset(world.high_watermark);
    assert_eq!(copy.accepted_end(), end, "{context}");
    let stable = copy.last_stable_offset(end).0;
    assert_eq!(stable, world.last_stable(), "{context}");
    if !world.machine.settings.cleanup_policy.compacts() {
        let reported = aborted_of(&machine, &copy, 0, end.0);
        assert_eq!(reported, world.aborted(0, end.0), "{context}");
    }
    let bounds = (0, end.0);
    let consumed = super::reader::read_committed(&machine, &copy, bounds, 2_000);
    assert_eq!(
        newest(&consumed),
        newest(&world.read(0, 2_000)),
        "{context}"
    );
}

#[test]
fn a_reader_sees_committed_records() {
    for seed in 0..histories() {
        history(seed, CleanupPolicy::Delete);
    }
}

#[test]
fn a_reader_sees_the_latest_committed_records_after_compaction() {
    for seed in 1_000..1_000 + histories() {
        history(seed, CleanupPolicy::Compact);
    }
}

/// Planted faults are detected.
#[test]
fn planted_faults_are_caught() {
    let faults = [
        Planted::StableOffsetBeforeCommit,
        Planted::ForgottenTransaction,
        Planted::ShortAbortedList,
        Planted::MarkersRemovedEarly,
    ];
    let caught = faults.map(|fault| {
        plant(Some(fault));
        let caught = (0..100).any(|seed| {
            let policy = match fault {
                Planted::MarkersRemovedEarly => CleanupPolicy::Compact,
                _ => CleanupPolicy::Delete,
            };
            catch_unwind(AssertUnwindSafe(|| history(seed, policy))).is_err()
        });
        plant(None);
        (fault, caught)
    });
    assert!(caught.iter().all(|(_, caught)| *caught), "{caught:?}");
}
