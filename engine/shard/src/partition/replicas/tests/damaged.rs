//! Tests corruption on one broker while other replicas have the records.

use std::rc::Rc;
use std::time::Duration;

use millrace_model::{ErrorCode, Offset};
use millrace_replication::partition::Acks;

use super::world::{Broker, Outcomes, World, run, until};

/// The number of ten-record batches before the corruption. It exceeds what is kept in memory.
const BATCHES: u64 = 3_000;

/// Returns a partition with [`BATCHES`] batches on brokers 1 and 2, and its leader. A third replica
/// is offline and empty.
pub(super) async fn filled(replicas: u32, min_in_sync: u32) -> (Rc<World>, Rc<Broker>) {
    let world = World::new(replicas, min_in_sync).await;
    let leader = world.broker(1);
    until("broker 1 leads", || leader.partition.is_leader()).await;
    if replicas == 3 {
        world.isolate(3);
    }
    let outcomes = &Rc::<Outcomes>::default();
    for slot in 0..BATCHES {
        leader.produce((outcomes, slot), Acks::All, "one").unwrap();
        if slot % 100 == 0 {
            until("the batch is acknowledged", || outcomes.of(slot).is_some()).await;
        }
    }
    until("all batches are acknowledged", || {
        outcomes.len() == usize::try_from(BATCHES).unwrap()
    })
    .await;
    assert_eq!(world.in_sync().len(), 2);
    (world, leader)
}

/// Flips a bit in a broker's first segment, and triggers its detection with a read.
async fn damage(world: &World, n: usize) {
    world.damage(n);
    let partition = &world.broker(n).partition;
    let read = partition.log().read(Offset(0), 1, Offset(u64::MAX)).await;
    let error = read.map(|runs| runs.len()).unwrap_err();
    assert_eq!(partition.read_failed(&error), ErrorCode::KafkaStorageError);
}

/// Produces until both replicas are in sync again, and compares them.
async fn await_rejoin(world: &World) {
    let outcomes = &Rc::default();
    let mut slot = BATCHES;
    let has_rejoined = || {
        let damaged = |n| world.broker(n).partition.log().has_damage();
        world.in_sync() == [1, 2] && !damaged(1) && !damaged(2)
    };
    while !has_rejoined() {
        slot += 1;
        for n in [1, 2] {
            // A broker that is not the leader rejects the batch.
            let broker = world.broker(n);
            let _ = broker.produce((outcomes, slot * 2 + n as u64), Acks::Leader, "one");
            if broker.partition.repair().awaits_withdrawal() {
                world.withdraw(&broker);
            }
        }
        millrace_runtime::sleep(Duration::from_millis(5)).await;
    }
    let (first, second) = (world.broker(1), world.broker(2));
    until("both replicas converge", || {
        let marks = [&first, &second].map(|broker| broker.partition.high_watermark().0);
        first.end() == second.end() && marks == [first.end(); 2]
    })
    .await;
    assert!(first.end() > BATCHES * 10);
    assert!(
        first.bytes().await == second.bytes().await,
        "the logs differ"
    );
    for broker in [first, second] {
        assert_eq!(broker.partition.log().lost(), [], "nothing is lost");
    }
}

#[test]
fn a_follower_refetches_damaged_records() {
    run(|| async {
        let (world, _) = filled(2, 1).await;
        damage(&world, 2).await;
        await_rejoin(&world).await;
        assert_eq!(world.leader(), Some(1));
    });
}

#[test]
fn a_corrupt_leader_resigns_and_refetches_from_its_successor() {
    run(|| async {
        let (world, _) = filled(2, 1).await;
        damage(&world, 1).await;
        until("broker 2 is the leader", || world.leader() == Some(2)).await;
        await_rejoin(&world).await;
    });
}

#[test]
fn the_last_isr_member_skips_no_record_of_an_eligible_replica() {
    run(|| async {
        let (world, leader) = filled(2, 2).await;
        world.isolate(2);
        millrace_runtime::sleep(Duration::from_millis(20)).await;
        damage(&world, 1).await;
        millrace_runtime::sleep(Duration::from_millis(300)).await;
        assert_eq!(leader.partition.log().lost(), []);
        assert!(leader.partition.is_leader());
        world.reconnect(2);
        await_rejoin(&world).await;
    });
}

/// Broker 1 appends the batches from `first` on alone, and then leads in a new epoch.
async fn append_and_reelect(world: &World, outcomes: &Rc<Outcomes>, first: u64) {
    let leader = world.broker(1);
    for slot in first..BATCHES {
        leader
            .produce((outcomes, slot), Acks::Leader, "one")
            .unwrap();
        if slot % 100 == 99 {
            until("the batch is acknowledged", || outcomes.of(slot).is_some()).await;
        }
    }
    // To be in sync in a new epoch, the follower needs all earlier records.
    let before = leader.partition.leader_epoch();
    world.isolate(1);
    world.reconnect(1);
    until("the broker is the leader again", || {
        leader.partition.leading_epoch() > Some(before)
    })
    .await;
}

/// The follower requests records after the corruption, in the same block.
#[test]
fn an_eligible_replica_ending_just_after_the_damage_takes_over() {
    run(|| async {
        let world = World::new(2, 2).await;
        let leader = world.broker(1);
        until("both replicas are in sync", || {
            leader.partition.is_leader() && world.in_sync() == [1, 2]
        })
        .await;
        let outcomes = Rc::<Outcomes>::default();
        leader.produce((&outcomes, 0), Acks::All, "one").unwrap();
        until("the batch is acknowledged", || outcomes.of(0).is_some()).await;
        world.isolate(2);
        append_and_reelect(&world, &outcomes, 1).await;
        damage(&world, 1).await;
        world.reconnect(2);
        await_rejoin(&world).await;
    });
}

#[test]
fn records_also_missing_on_the_eligible_replica_are_skipped() {
    run(|| async {
        let world = World::new(2, 2).await;
        let leader = world.broker(1);
        until("broker 1 leads", || leader.partition.is_leader()).await;
        world.isolate(2);
        let outcomes = Rc::<Outcomes>::default();
        append_and_reelect(&world, &outcomes, 0).await;
        world.damage(1);
        world.reconnect(2);
        until("both replicas are in sync", || world.in_sync() == [1, 2]).await;
        assert_eq!(leader.partition.log().lost().len(), 1);
    });
}

#[test]
fn a_retry_of_a_lost_batch_is_not_acknowledged() {
    run(|| async {
        let world = World::new(1, 1).await;
        let leader = world.broker(1);
        until("broker 1 leads", || leader.partition.is_leader()).await;
        let outcomes = Rc::<Outcomes>::default();
        leader.produce_idempotent((&outcomes, 0), 0).unwrap();
        for slot in 1..BATCHES {
            leader.produce((&outcomes, slot), Acks::All, "one").unwrap();
            if slot % 100 == 99 {
                until("the batch is acknowledged", || outcomes.of(slot).is_some()).await;
            }
        }
        damage(&world, 1).await;
        until("the damaged range is skipped", || {
            leader.partition.is_lost_at(Offset(0))
        })
        .await;
        let (end, retry) = loop {
            match (
                leader.end(),
                leader.produce_idempotent((&outcomes, BATCHES), 0),
            ) {
                // The repair has yet to record the log's next generation.
                (_, Err(ErrorCode::KafkaStorageError)) => {
                    millrace_runtime::sleep(Duration::from_millis(1)).await
                }
                attempt => break attempt,
            }
        };
        let is_duplicated = retry.is_ok() && leader.end() > end;
        assert!(
            is_duplicated || retry == Err(ErrorCode::OutOfOrderSequenceNumber),
            "{retry:?}"
        );
    });
}

#[test]
fn an_electable_replica_is_not_truncated() {
    run(|| async {
        let (world, leader) = filled(3, 2).await;
        damage(&world, 1).await;
        until("broker 2 is the leader", || world.leader() == Some(2)).await;
        millrace_runtime::sleep(Duration::from_millis(300)).await;
        assert!(leader.partition.log().has_damage());
        assert_eq!(leader.end(), BATCHES * 10);
        world.reconnect(3);
        until("all replicas are in sync", || world.in_sync() == [1, 2, 3]).await;
        assert!(!leader.partition.log().has_damage());
        assert!(leader.bytes().await == world.broker(2).bytes().await);
    });
}

/// Flips a bit in a broker's first segment, and lets the recovery after a truncation find it.
pub(super) async fn damage_and_recover(world: &World, n: usize) {
    world.damage_trailer(n);
    world.damage(n);
    let partition = &world.broker(n).partition;
    let last = Offset(world.broker(n).end() - 10);
    partition.log().truncate(last).await.unwrap_err();
    assert!(partition.is_damaged());
    partition.repair().start_if_needed();
}

#[test]
fn the_last_replica_in_sync_hands_over_to_an_eligible_one_if_recovery_finds_damage() {
    run(|| async {
        let (world, leader) = filled(3, 2).await;
        world.isolate(2);
        millrace_runtime::sleep(Duration::from_millis(20)).await;
        damage_and_recover(&world, 1).await;
        millrace_runtime::sleep(Duration::from_millis(300)).await;
        assert_eq!(leader.partition.log().lost(), []);
        world.reconnect(2);
        until("broker 2 is the leader", || world.leader() == Some(2)).await;
        world.reconnect(3);
        until("all replicas are in sync", || world.in_sync() == [1, 2, 3]).await;
        assert_eq!(leader.partition.log().lost(), []);
        assert_eq!(leader.end(), BATCHES * 10);
        assert!(leader.bytes().await == world.broker(2).bytes().await);
    });
}

#[test]
fn a_replica_needed_for_min_isr_withdraws_before_truncation() {
    run(|| async {
        let (world, leader) = filled(2, 2).await;
        damage(&world, 1).await;
        until("the leader requests its withdrawal", || {
            leader.partition.repair().awaits_withdrawal()
        })
        .await;
        world.isolate(2);
        until("the broker is the leader again", || {
            leader.partition.is_leader()
        })
        .await;
        assert!(!leader.partition.repair().awaits_withdrawal());
        assert_eq!(leader.end(), BATCHES * 10);
        world.reconnect(2);
        await_rejoin(&world).await;
    });
}

#[test]
fn the_leader_skips_nothing_that_a_withdrawn_replica_still_has() {
    run(|| async {
        let (world, _) = filled(2, 2).await;
        world.isolate(2);
        millrace_runtime::sleep(Duration::from_millis(20)).await;
        damage(&world, 1).await;
        world.reconnect(2);
        world.withdraw(&world.broker(2));
        await_rejoin(&world).await;
    });
}

#[test]
fn damage_is_skipped_if_the_eligible_replica_returns_the_leadership() {
    run(|| async {
        let (world, leader) = filled(3, 2).await;
        world.isolate(2);
        millrace_runtime::sleep(Duration::from_millis(20)).await;
        damage_and_recover(&world, 2).await;
        damage_and_recover(&world, 1).await;
        world.reconnect(2);
        until("the damaged range is skipped", || {
            leader.partition.is_lost_at(Offset(0))
        })
        .await;
        until("the broker is the leader again", || {
            leader.partition.is_leader()
        })
        .await;
    });
}
