//! Tests which stream a follower uses, by blocking its catch-up stream.

use std::rc::Rc;

use millrace_model::ErrorCode;
use millrace_replication::partition::Acks;

use super::world::{Outcomes, World, run, until};

async fn commit(world: &World) {
    let outcomes = Rc::<Outcomes>::default();
    world
        .broker(1)
        .produce((&outcomes, 0), Acks::All, "v")
        .unwrap();
    until("the batch is acknowledged", || outcomes.of(0).is_some()).await;
    assert_eq!(outcomes.of(0), Some(ErrorCode::None));
}

#[test]
fn only_a_follower_outside_the_isr_waits_for_the_catch_up_window() {
    run(|| async {
        let world = World::new(2, 1).await;
        let (leader, follower) = (world.broker(1), world.broker(2));
        let window = &follower.context.catch_up_window;
        until("broker 1 leads", || leader.partition.is_leader()).await;
        for _ in 0..3 {
            let full = window.acquire(window.limit()).await.unwrap();
            commit(&world).await;
            until("the live batch is copied", || {
                follower.end() == leader.end()
            })
            .await;

            world.isolate(2);
            commit(&world).await;
            world.reconnect(2);
            until("catch-up waits", || window.waiters() == 1).await;
            assert!(follower.end() < leader.end());

            drop(full);
            until("the follower rejoins", || world.in_sync() == [1, 2]).await;
            commit(&world).await;
        }
    });
}

#[test]
fn a_backlog_of_few_large_records_is_scheduled_unless_the_minimum_isr_needs_it() {
    for is_needed in [false, true] {
        run(move || async move {
            let world = World::new(3, 2).await;
            let (leader, follower) = (world.broker(1), world.broker(2));
            let (window, log) = (&follower.context.catch_up_window, follower.partition.log());
            until("broker 1 leads", || leader.partition.is_leader()).await;
            world.isolate(2);
            // The backlog is committed, because a follower rejoins at the high watermark. Its 80
            // records are fewer than `catch_up_lag`, and each batch is a long run.
            let (outcomes, value) = (Rc::<Outcomes>::default(), "much".repeat(8 << 10));
            for slot in 0..8 {
                let batch = (&outcomes, slot);
                leader.produce(batch, Acks::Leader, &value).unwrap();
                until("the batch is acknowledged", || outcomes.of(slot).is_some()).await;
            }
            until("the backlog is committed", || {
                world.in_sync() == [1, 3] && leader.partition.high_watermark().0 == leader.end()
            })
            .await;
            if is_needed {
                world.isolate(3);
            }
            let mut full = window.acquire(window.limit()).await.unwrap();
            world.reconnect(2);
            while follower.end() == 0 {
                until("catch-up waits", || window.waiters() == 1).await;
                drop(full);
                full = window.acquire(window.limit()).await.unwrap();
            }
            assert!(follower.end() < leader.end());
            assert_eq!(log.is_catching_up(), !is_needed);

            drop(full);
            until("the follower rejoins", || world.in_sync().contains(&2)).await;
            until("its writes are not scheduled", || !log.is_catching_up()).await;
        });
    }
}
