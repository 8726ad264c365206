//! Tests acknowledgements to producers and the convergence of replicas.

use std::rc::Rc;

use millrace_model::{
    ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, ProducerStamp, Sequence, Timestamp,
    TopicSettings,
};
use millrace_replication::cluster::QUEUES;
use millrace_replication::partition::Acks;

use super::world::{BUDGET, Outcomes, World, run, until};

/// Waits until all replicas have the same log and high watermark.
async fn await_convergence(world: &World, brokers: &[usize], end: u64) {
    for n in brokers.iter().copied() {
        let broker = world.broker(n);
        let description = format!("broker {n} has all of {end}");
        until(&description, || {
            broker.partition.high_watermark() == Offset(end) && broker.end() == end
        })
        .await;
    }
    let first = world.broker(brokers[0]).bytes().await;
    for n in brokers {
        assert!(
            world.broker(*n).bytes().await == first,
            "broker {n} differs"
        );
    }
}

#[test]
fn appends_are_acknowledged_after_full_replication() {
    run(|| async {
        let world = World::new(3, 2).await;
        let leader = world.broker(1);
        until("broker 1 leads", || leader.partition.is_leader()).await;
        let outcomes = Rc::<Outcomes>::default();
        for slot in 0..200 {
            leader.produce((&outcomes, slot), Acks::All, "one").unwrap();
        }
        assert_eq!(outcomes.len(), 0, "no batch is acknowledged yet");
        until("all batches are acknowledged", || outcomes.len() == 200).await;
        assert!((0..200).all(|slot| outcomes.of(slot) == Some(ErrorCode::None)));
        await_convergence(&world, &[1, 2, 3], 2000).await;
        assert_eq!(world.in_sync(), [1, 2, 3]);
        for n in 1..=3 {
            assert_eq!(world.broker(n).context.budget.used(), 0, "broker {n}");
        }
        let follower = world.broker(2);
        assert!(!follower.partition.is_leader());
        let rejected = follower.produce((&outcomes, 200), Acks::Leader, "one");
        assert_eq!(rejected, Err(ErrorCode::NotLeaderOrFollower));
    });
}

#[test]
fn replication_waiters_of_a_removed_partition_are_notified() {
    run(|| async {
        let world = World::new(2, 2).await;
        let leader = world.broker(1);
        until("broker 1 leads", || leader.partition.is_leader()).await;
        let outcomes = Rc::<Outcomes>::default();
        for slot in 0..3 {
            leader.produce((&outcomes, slot), Acks::All, "one").unwrap();
        }
        leader.partition.close(ErrorCode::UnknownTopicId);
        assert!((0..3).all(|slot| outcomes.of(slot) == Some(ErrorCode::UnknownTopicId)));
        assert_eq!(leader.partition.unsettled(), 0);
    });
}

#[test]
fn a_follower_receives_the_watermark_even_without_frames() {
    run(|| async {
        let world = World::new(2, 1).await;
        let leader = world.broker(1);
        until("broker 1 leads", || leader.partition.is_leader()).await;
        let outcomes = Rc::<Outcomes>::default();
        for slot in 0..30 {
            leader.produce((&outcomes, slot), Acks::All, "one").unwrap();
            until("the batch is acknowledged", || outcomes.of(slot).is_some()).await;
            let follower = world.broker(2);
            let end = Offset((slot + 1) * 10);
            until("the follower's high watermark advances", || {
                follower.partition.high_watermark() == end
            })
            .await;
        }
    });
}

#[test]
fn a_follower_removes_nothing_that_its_leader_has() {
    run(|| async {
        let world = World::new(2, 1).await;
        let (leader, follower) = (world.broker(1), world.broker(2));
        until("broker 1 leads", || leader.partition.is_leader()).await;
        let outcomes = Rc::<Outcomes>::default();
        for slot in 0..1_000 {
            leader.produce((&outcomes, slot), Acks::All, "one").unwrap();
        }
        until("all batches are acknowledged", || outcomes.len() == 1_000).await;
        await_convergence(&world, &[1, 2], 10_000).await;
        let log = follower.partition.log();
        assert!(log.stats().segments > 2, "the log has removable segments");
        let settings = TopicSettings {
            retention_ms: Some(1),
            ..TopicSettings::clone(&log.settings())
        };
        follower.partition.apply_settings(Rc::new(settings));
        log.maintain(Timestamp(i64::MAX / 2)).await;
        assert_eq!(log.log_start(), Offset::ZERO);
        let start = leader.partition.delete_before(Some(Offset(9_000))).await;
        assert_eq!(start, Ok(Offset(9_000)));
        until("the follower's log start offset advances", || {
            log.log_start() == Offset(9_000)
        })
        .await;
    });
}

#[test]
fn a_deposed_leader_truncates_to_the_new_leaders_log() {
    /// The number of ten-record batches that the isolated leader appends, so that its log diverges
    /// by thousands of records.
    const DIVERGENT_BATCHES: u64 = 300;
    run(|| async {
        let world = World::new(3, 2).await;
        let first = world.broker(1);
        until("broker 1 leads", || first.partition.is_leader()).await;
        let outcomes = Rc::<Outcomes>::default();
        for slot in 0..20 {
            first.produce((&outcomes, slot), Acks::All, "one").unwrap();
        }
        until("all batches are acknowledged", || outcomes.len() == 20).await;

        world.isolate(1);
        // The leader has not yet noticed that it is isolated.
        for slot in 1000..1000 + DIVERGENT_BATCHES {
            first
                .produce((&outcomes, slot), Acks::Leader, "lost")
                .unwrap();
            first
                .produce((&outcomes, slot + DIVERGENT_BATCHES), Acks::All, "lost")
                .unwrap();
        }
        let last = 1000 + DIVERGENT_BATCHES - 1;
        until("the old leader acknowledges its batches", || {
            outcomes.of(last).is_some()
        })
        .await;
        assert_eq!(outcomes.of(last + DIVERGENT_BATCHES), None);
        assert_eq!(first.end(), 200 + 20 * DIVERGENT_BATCHES);
        assert_eq!(first.partition.high_watermark(), Offset(200));

        let second = world.broker(2);
        until("broker 2 leads", || second.partition.is_leader()).await;
        assert!(second.partition.leader_epoch() > LeaderEpoch(0));
        until("the high watermark of broker 2 advances", || {
            second.partition.visible_end() == Some(Offset(200))
        })
        .await;
        for slot in 200..210 {
            second.produce((&outcomes, slot), Acks::All, "two").unwrap();
        }
        until("the new leader acknowledges its batches", || {
            (200..210).all(|slot| outcomes.of(slot) == Some(ErrorCode::None))
        })
        .await;
        assert_eq!(world.in_sync(), [2, 3]);

        world.reconnect(1);
        until("the pending appends of broker 1 complete", || {
            outcomes.of(last + DIVERGENT_BATCHES).is_some()
        })
        .await;
        let result = outcomes.of(last + DIVERGENT_BATCHES);
        assert_eq!(result, Some(ErrorCode::NotLeaderOrFollower));
        await_convergence(&world, &[2, 1, 3], 300).await;
        until("broker 1 is in sync again", || world.in_sync() == [1, 2, 3]).await;
        assert_eq!(first.context.budget.used(), 0);
    });
}

#[test]
fn a_readded_replica_is_distinct_from_its_predecessor() {
    run(|| async {
        let world = World::new(2, 1).await;
        let leader = world.broker(1);
        until("broker 1 leads", || leader.partition.is_leader()).await;
        let outcomes = Rc::<Outcomes>::default();
        for slot in 0..10 {
            leader.produce((&outcomes, slot), Acks::All, "one").unwrap();
        }
        await_convergence(&world, &[1, 2], 100).await;
        world.replace_with_empty_replica(2).await;
        await_convergence(&world, &[1, 2], 100).await;
    });
}

#[test]
fn a_proposed_replica_lost_before_the_metadata_update_does_not_block_acks() {
    run(|| async {
        let world = World::new(2, 1).await;
        let leader = world.broker(1);
        until("broker 1 leads", || leader.partition.is_leader()).await;
        let outcomes = Rc::<Outcomes>::default();
        world.isolate(2);
        leader.produce((&outcomes, 0), Acks::All, "one").unwrap();
        until("the ISR contains only the leader", || {
            world.in_sync() == [1]
        })
        .await;
        world.proposals_to_drop.set(2);
        world.reconnect(2);
        until("the ISR change is proposed", || {
            world.proposals_to_drop.get() < 2
        })
        .await;
        world.isolate(2);
        leader.produce((&outcomes, 1), Acks::All, "one").unwrap();
        until("all batches are acknowledged", || outcomes.len() == 2).await;
        assert!((0..2).all(|slot| outcomes.of(slot) == Some(ErrorCode::None)));
        world.reconnect(2);
        await_convergence(&world, &[1, 2], 20).await;
        until("both replicas are in sync", || world.in_sync() == [1, 2]).await;
    });
}

#[test]
fn nothing_is_acknowledged_below_min_isr() {
    run(|| async {
        let world = World::new(3, 2).await;
        let leader = world.broker(1);
        until("broker 1 leads", || leader.partition.is_leader()).await;
        let outcomes = Rc::<Outcomes>::default();
        leader.produce((&outcomes, 0), Acks::All, "one").unwrap();
        until("the batch is acknowledged", || outcomes.of(0).is_some()).await;
        world.isolate(3);
        // The follower is isolated but not yet fenced, so new appends wait for it.
        world.isolate(2);
        let pending = leader.produce((&outcomes, 1), Acks::All, "one");
        if pending.is_ok() {
            until("the append completes", || outcomes.of(1).is_some()).await;
            let result = outcomes.of(1);
            assert_eq!(result, Some(ErrorCode::NotEnoughReplicasAfterAppend));
        }
        until("the leader sees the ISR shrink", || {
            leader.partition.in_sync().is_some_and(|set| set.len() == 1)
        })
        .await;
        let rejected = leader.produce((&outcomes, 2), Acks::All, "one");
        assert_eq!(rejected, Err(ErrorCode::NotEnoughReplicas));
        let end = leader.end();
        leader.produce((&outcomes, 3), Acks::Leader, "one").unwrap();
        until("the append succeeds", || {
            outcomes.of(3) == Some(ErrorCode::None)
        })
        .await;
        assert_eq!(
            leader.partition.high_watermark(),
            Offset(10),
            "not committed"
        );
        world.reconnect(2);
        until("two replicas are in sync", || world.in_sync() == [1, 2]).await;
        until("the records are committed", || {
            leader.partition.high_watermark() == Offset(end + 10)
        })
        .await;
        leader.produce((&outcomes, 4), Acks::All, "one").unwrap();
        until("the batch is acknowledged", || {
            outcomes.of(4) == Some(ErrorCode::None)
        })
        .await;
    });
}

#[test]
fn a_long_absent_follower_restarts_its_log_or_reads_from_the_device() {
    run(|| async {
        let world = World::new(3, 1).await;
        let leader = world.broker(1);
        until("broker 1 leads", || leader.partition.is_leader()).await;
        let outcomes = Rc::<Outcomes>::default();
        leader.produce((&outcomes, 0), Acks::All, "one").unwrap();
        until("the batch is acknowledged", || outcomes.of(0).is_some()).await;
        world.isolate(2);
        world.isolate(3);
        for slot in 1..3000 {
            leader
                .produce((&outcomes, slot), Acks::All, "some more of a value")
                .unwrap();
            if slot % 100 == 0 {
                until("the batch is acknowledged", || outcomes.of(slot).is_some()).await;
            }
        }
        until("all batches are acknowledged", || outcomes.len() == 3000).await;
        world.reconnect(2);
        await_convergence(&world, &[1, 2], 30_000).await;
        // The offset is inside a batch. A replica that resets copies the whole batch.
        let start = leader.partition.delete_before(Some(Offset(25_005))).await;
        assert_eq!(start.unwrap(), Offset(25_005));
        let other = world.broker(2);
        until("the follower deletes as well", || {
            other.partition.log().log_start() == Offset(25_005)
        })
        .await;
        world.reconnect(3);
        until("broker 3 is in sync", || world.in_sync() == [1, 2, 3]).await;
        let third = world.broker(3);
        until("the new replica has the same log start offset", || {
            third.partition.log().log_start() == Offset(25_005)
        })
        .await;
        await_convergence(&world, &[1, 3], 30_000).await;
        assert!(world.broker(3).context.budget.used() <= BUDGET);
    });
}

#[test]
fn a_follower_with_a_large_backlog_catches_up() {
    run(|| async {
        let world = World::new(2, 1).await;
        let leader = world.broker(1);
        until("broker 1 leads", || leader.partition.is_leader()).await;
        world.isolate(2);
        let (outcomes, value) = (Rc::<Outcomes>::default(), "much".repeat(25 << 10));
        for slot in 0..60 {
            leader
                .produce((&outcomes, slot), Acks::All, &value)
                .unwrap();
            until("the batch is acknowledged", || outcomes.of(slot).is_some()).await;
        }
        world.reconnect(2);
        await_convergence(&world, &[1, 2], 600).await;
    });
}

#[test]
fn a_restarted_log_gets_the_producers_of_deleted_segments_unless_peers_may_be_older() {
    const PRODUCERS: usize = 7000;
    run(|| async {
        let world = World::new(3, 1).await;
        let leader = world.broker(1);
        until("broker 1 leads", || leader.partition.is_leader()).await;
        world.isolate(2);
        world.isolate(3);
        let outcomes = Rc::<Outcomes>::default();
        for slot in 0..PRODUCERS as u64 {
            let stamp = Some(ProducerStamp {
                id: ProducerId(slot.cast_signed()),
                epoch: ProducerEpoch(0),
                base_sequence: Sequence(0),
            });
            leader
                .produce_with_stamp((&outcomes, slot), Acks::All, (None, ""), stamp)
                .unwrap();
            if slot % 500 == 499 {
                until("the batch is acknowledged", || outcomes.of(slot).is_some()).await;
            }
        }
        leader.partition.delete_before(None).await.unwrap();
        let producers = |n| world.broker(n).partition.log().producers();
        for (n, level) in [(2, QUEUES - 1), (3, QUEUES)] {
            world.level.set(level);
            world.reconnect(n);
            until("the follower has caught up", || {
                world.broker(n).end() == leader.end()
            })
            .await;
        }
        assert!(producers(2).len() < PRODUCERS / 2);
        assert_eq!(producers(3).len(), PRODUCERS);
        assert!(producers(3) == producers(1));
    });
}

#[test]
fn a_batch_that_maintenance_writes_is_acknowledged_before_maintenance_ends() {
    run(|| async {
        let world = World::new(2, 1).await;
        let (leader, outcomes) = (world.broker(1), Rc::<Outcomes>::default());
        until("broker 1 leads", || leader.partition.is_leader()).await;
        world.isolate(2);
        let commit = async |slot| {
            leader.produce((&outcomes, slot), Acks::All, "v").unwrap();
            until("the batch is acknowledged", || outcomes.of(slot).is_some()).await;
        };
        commit(0).await;
        let slow_maintenance = async {
            leader
                .partition
                .log()
                .maintain(Timestamp(i64::MAX / 2))
                .await;
            std::future::pending().await
        };
        let maintaining = leader.partition.writer().settle_during(slow_maintenance);
        futures_lite::future::or(maintaining, commit(1)).await;
        assert_eq!(outcomes.of(1), Some(ErrorCode::None));
    });
}

#[test]
fn a_rejection_from_an_earlier_leader_epoch_leaves_a_proposal_pending() {
    run(|| async {
        let world = World::new(2, 1).await;
        let leader = world.broker(1);
        world.isolate(2);
        let (controller, proposals) = flume::unbounded();
        world.fake_controller.replace(Some(controller));
        world.reconnect(2);
        until("the follower is proposed", || proposals.len() == 1).await;
        world.isolate(1);
        world.reconnect(1);
        until("it is proposed in the new epoch", || {
            leader.context.proposals.queued() == 1
        })
        .await;
        world.isolate(2);
        let outcomes = Rc::<Outcomes>::default();
        leader.produce((&outcomes, 0), Acks::All, "one").unwrap();
        leader.produce((&outcomes, 1), Acks::Leader, "two").unwrap();
        until("the leader has both batches", || outcomes.of(1).is_some()).await;
        proposals
            .recv()
            .unwrap()
            .send(ErrorCode::IneligibleReplica)
            .unwrap();
        until("the second proposal is sent", || proposals.len() == 1).await;
        assert_eq!(leader.partition.high_watermark(), Offset::ZERO);
    });
}
