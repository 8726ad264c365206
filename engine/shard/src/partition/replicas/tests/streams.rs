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
