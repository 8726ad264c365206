//! Tests a leader whose disk fails.

use std::rc::Rc;
use std::time::Duration;

use millrace_model::ErrorCode;
use millrace_replication::partition::Acks;
use millrace_runtime::sleep;

use super::world::{Broker, Outcomes, World, run, until};

/// Retries a batch until it is acknowledged, with a new `slot` for each attempt.
async fn produce(broker: &Broker, (outcomes, slot): (&Rc<Outcomes>, &mut u64), acks: Acks) {
    loop {
        *slot += 1;
        let at = *slot;
        if broker.produce((outcomes, at), acks, "again").is_ok() {
            until("the append completes", || outcomes.of(at).is_some()).await;
            if outcomes.of(at) == Some(ErrorCode::None) {
                return;
            }
        }
        sleep(Duration::from_millis(5)).await;
    }
}

#[test]
fn a_failed_leader_resigns_to_an_in_sync_replica() {
    run(|| async {
        let world = World::new(3, 2).await;
        let first = world.broker(1);
        until("broker 1 leads", || first.partition.is_leader()).await;
        let outcomes = Rc::<Outcomes>::default();
        let mut slot = 0;
        for _ in 0..50 {
            produce(&first, (&outcomes, &mut slot), Acks::All).await;
        }
        let acknowledged = first.end();
        world.fail_disk(1);
        slot += 1;
        // The batch is admitted but never written.
        first.produce((&outcomes, slot), Acks::All, "lost").unwrap();
        until("the append completes", || outcomes.of(slot).is_some()).await;
        assert_ne!(outcomes.of(slot), Some(ErrorCode::None));
        until("broker 2 is elected", || world.leader() == Some(2)).await;
        let second = world.broker(2);
        until("broker 2 becomes the leader", || {
            second.partition.is_leader()
        })
        .await;
        assert_eq!(world.in_sync(), [2, 3]);
        produce(&second, (&outcomes, &mut slot), Acks::All).await;
        assert!(
            second.end() >= acknowledged + 10,
            "nothing acknowledged is lost"
        );
        let rejected = first.produce((&outcomes, 0), Acks::Leader, "late");
        assert_eq!(rejected, Err(ErrorCode::NotLeaderOrFollower));
    });
}

#[test]
fn the_only_in_sync_replica_stays_leader_and_rejects_writes() {
    run(|| async {
        let world = World::new(2, 1).await;
        let first = world.broker(1);
        until("broker 1 leads", || first.partition.is_leader()).await;
        world.isolate(2);
        until("the ISR contains only the leader", || {
            world.in_sync() == [1]
        })
        .await;
        let outcomes = Rc::<Outcomes>::default();
        let mut slot = 0;
        produce(&first, (&outcomes, &mut slot), Acks::All).await;
        world.fail_disk(1);
        slot += 1;
        first.produce((&outcomes, slot), Acks::All, "lost").unwrap();
        until("the append completes", || outcomes.of(slot).is_some()).await;
        until("the leader steps down", || !first.partition.is_leader()).await;
        sleep(Duration::from_millis(50)).await;
        assert_eq!(world.leader(), Some(1), "no other replica is eligible");
        let rejected = first.produce((&outcomes, 0), Acks::Leader, "late");
        assert_eq!(rejected, Err(ErrorCode::KafkaStorageError));
    });
}

#[test]
fn batches_rolled_back_by_a_full_disk_are_retried_before_later_ones() {
    run(|| async {
        let world = World::new(1, 1).await;
        let broker = world.broker(1);
        until("the node is the leader", || broker.partition.is_leader()).await;
        let outcomes = Rc::<Outcomes>::default();
        broker.produce_idempotent((&outcomes, 0), 0).unwrap();
        until("the append succeeds", || {
            outcomes.of(0) == Some(ErrorCode::None)
        })
        .await;
        let full = world.fill_disk(1);
        broker.produce_idempotent((&outcomes, 1), 1).unwrap();
        until("the append completes", || outcomes.of(1).is_some()).await;
        assert_eq!(outcomes.of(1), Some(ErrorCode::KafkaStorageError));
        drop(full);
        let mut slot = 10;
        produce(&broker, (&outcomes, &mut slot), Acks::All).await;
        // This batch was in flight when the disk filled. A sequence gap would end the producer's
        // epoch.
        let following = broker.produce_idempotent((&outcomes, 2), 2);
        assert_eq!(following, Err(ErrorCode::KafkaStorageError));
        for (slot, n) in [(3, 1), (4, 2)] {
            broker.produce_idempotent((&outcomes, slot), n).unwrap();
            until("the append succeeds", || {
                outcomes.of(slot) == Some(ErrorCode::None)
            })
            .await;
        }
    });
}

#[test]
fn a_rolled_back_batch_fails_even_if_its_offsets_are_reused_at_once() {
    run(|| async {
        let world = World::new(1, 1).await;
        let broker = world.broker(1);
        let outcomes = Rc::<Outcomes>::default();
        produce(&broker, (&Rc::default(), &mut 0), Acks::All).await;
        let (log, mut full) = (broker.partition.log(), Some(world.fill_disk(1)));
        broker.produce((&outcomes, 0), Acks::All, "lost").unwrap();
        // This task writes, so that no other task runs between the rollback and the next append.
        let mut writing = std::pin::pin!(log.write_pending());
        std::future::poll_fn(|cx| {
            let progress = writing.as_mut().poll(cx);
            if log.is_latched() && full.take().is_some() {
                let is_accepted = (0..1_000).any(|_| {
                    std::thread::sleep(Duration::from_millis(5));
                    broker.produce((&outcomes, 1), Acks::All, "kept").is_ok()
                });
                assert!(is_accepted, "the log accepts appends again");
            }
            progress
        })
        .await;
        until("both appends complete", || outcomes.len() == 2).await;
        assert_eq!(outcomes.of(0), Some(ErrorCode::KafkaStorageError));
    });
}
