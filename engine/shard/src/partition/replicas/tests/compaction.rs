//! Tests that replicas of a compacted topic converge although each compacts independently.

use std::collections::BTreeMap;
use std::rc::Rc;

use millrace_model::{CleanupPolicy, Decompressor, Frame, Offset, Timestamp, TopicSettings};
use millrace_replication::partition::Acks;

use super::world::{Broker, LOG, Outcomes, World, run, until};

const KEYS: u64 = 7;

/// The numbers of batches that are appended before and while the follower is disconnected.
const BEFORE: u64 = 500;
const WHILE_OFFLINE: u64 = 2_000;

/// A time at which all records are old enough to compact.
const LATER: Timestamp = Timestamp(2_000_000);

fn produce(broker: &Broker, outcomes: &Rc<Outcomes>, slots: std::ops::Range<u64>) {
    for slot in slots {
        let key = format!("key {}", slot % KEYS);
        let record = (Some(&key[..]), "a value");
        let produced = broker.produce_keyed((outcomes, slot), Acks::All, record);
        produced.unwrap();
    }
}

fn compact_by_key(broker: &Broker) {
    let log = broker.partition.log();
    let settings = TopicSettings {
        cleanup_policy: CleanupPolicy::Compact,
        ..TopicSettings::clone(&log.settings())
    };
    broker.partition.apply_settings(Rc::new(settings));
}

/// Compacts the log and returns the number of removed records.
async fn compact(broker: &Broker) -> u64 {
    let log = broker.partition.log();
    let mut removed = 0;
    while log.compaction_due(LATER).is_some() {
        removed += log.compact(LATER, 1 << 20).await.unwrap().records_removed;
    }
    removed
}

/// Reads the log from the start and returns the newest record of each key.
async fn newest(broker: &Broker) -> BTreeMap<Vec<u8>, Offset> {
    let bytes = broker.bytes().await;
    let (mut rest, mut newest) = (&bytes[..], BTreeMap::new());
    let (mut next, mut decompressor) = (Offset::ZERO, Decompressor::new());
    while !rest.is_empty() {
        let frame = Frame::check_stored(rest, LOG.checksum_seed()).unwrap();
        assert_eq!(frame.header().base_offset, next, "a log has no gaps");
        for record in frame.batch().records(&mut decompressor, 1 << 20).unwrap() {
            let record = record.unwrap();
            newest.insert(record.key.unwrap().to_vec(), record.offset);
        }
        next = frame.next_offset();
        rest = &rest[frame.len()..];
    }
    newest
}

#[test]
fn a_follower_resumes_inside_a_compacted_range() {
    run(|| async {
        let world = World::new(2, 1).await;
        let (leader, follower) = (world.broker(1), world.broker(2));
        until("broker 1 leads", || leader.partition.is_leader()).await;
        compact_by_key(&leader);
        compact_by_key(&follower);
        let outcomes = Rc::<Outcomes>::default();
        produce(&leader, &outcomes, 0..BEFORE);
        until("all batches are acknowledged", || {
            outcomes.len() == BEFORE as usize
        })
        .await;
        until("the follower has the records", || {
            follower.end() == BEFORE * 10
        })
        .await;
        world.isolate(2);

        let total = BEFORE + WHILE_OFFLINE;
        produce(&leader, &outcomes, BEFORE..total);
        until("all batches are acknowledged", || {
            outcomes.len() == total as usize
        })
        .await;
        assert!(compact(&leader).await > BEFORE * 10);
        // A single empty frame spans the follower's end offset.
        let bytes = leader.bytes().await;
        let first = Frame::check_stored(&bytes, LOG.checksum_seed()).unwrap();
        assert_eq!(first.header().record_count, 0);
        assert!(first.next_offset() > Offset(BEFORE * 10));

        world.reconnect(2);
        until("the follower is in sync", || world.in_sync() == [1, 2]).await;
        let expected = newest(&leader).await;
        assert_eq!(expected.len() as u64, KEYS);
        assert_eq!(follower.end(), leader.end());
        assert_eq!(newest(&follower).await, expected);
        until("the follower's high watermark advances", || {
            follower.partition.high_watermark() == Offset(total * 10)
        })
        .await;
        assert!(compact(&follower).await > 0);
        assert_eq!(newest(&follower).await, expected);

        // The follower becomes leader, and the old leader follows a log that was compacted
        // differently.
        world.isolate(1);
        until("broker 2 leads", || follower.partition.is_leader()).await;
        produce(&follower, &outcomes, total..total + 10);
        until("all batches are acknowledged", || {
            outcomes.len() as u64 == total + 10
        })
        .await;
        world.reconnect(1);
        until("both replicas are in sync", || world.in_sync() == [1, 2]).await;
        assert_eq!(newest(&leader).await, newest(&follower).await);
    });
}

#[test]
fn uncommitted_records_are_not_compacted() {
    run(|| async {
        let world = World::new(2, 2).await;
        let leader = world.broker(1);
        until("broker 1 leads", || leader.partition.is_leader()).await;
        compact_by_key(&leader);
        let outcomes = Rc::<Outcomes>::default();
        world.isolate(2);
        until("the leader sees the ISR shrink", || {
            leader.partition.in_sync().is_some_and(|set| set.len() == 1)
        })
        .await;
        for slot in 0..BEFORE {
            let record = (Some("key"), "a value");
            let produced = leader.produce_keyed((&outcomes, slot), Acks::Leader, record);
            produced.unwrap();
        }
        until("the leader acknowledges all batches", || {
            outcomes.len() == BEFORE as usize
        })
        .await;
        assert_eq!(compact(&leader).await, 0);
        world.reconnect(2);
        until("the records are committed", || {
            leader.partition.high_watermark() == Offset(BEFORE * 10)
        })
        .await;
        assert!(compact(&leader).await > 0);
    });
}
