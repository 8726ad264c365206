//! Tests which returning followers are throttled. None lacks enough records to be far behind.

use std::num::NonZeroU64;
use std::rc::Rc;

use millrace_replication::partition::Acks;

use super::world::{Outcomes, World, run, until};

/// Reconnects a follower that lacks `batches` of 300 KB, with a limit of one byte per second.
async fn reconnect_lagging(batches: u64, min_in_sync: u32) -> Rc<World> {
    let world = World::new(2, min_in_sync).await;
    let leader = world.broker(1);
    leader.context.throttle.set_limit(NonZeroU64::new(1));
    until("broker 1 leads", || leader.partition.is_leader()).await;
    world.isolate(2);
    let (outcomes, value) = (Rc::<Outcomes>::default(), "v".repeat(30_000));
    for slot in 0..batches {
        leader
            .produce((&outcomes, slot), Acks::Leader, &value)
            .unwrap();
        until("the batch is acknowledged", || outcomes.of(slot).is_some()).await;
    }
    world.reconnect(2);
    world
}

fn is_throttled(world: &World) -> bool {
    world
        .broker(1)
        .context
        .throttle
        .wait(millrace_runtime::now())
        .is_some()
}

async fn rejoins(world: &World) {
    until("the follower rejoins", || {
        world.in_sync() == [1, 2] && world.broker(2).end() == world.broker(1).end()
    })
    .await;
}

#[test]
fn a_follower_that_lacks_many_bytes_is_throttled_until_the_limit_is_lifted() {
    run(|| async {
        let world = reconnect_lagging(9, 1).await;
        until("one batch is copied", || world.broker(2).end() > 0).await;
        assert!(is_throttled(&world));
        assert_eq!((world.broker(2).end(), world.in_sync()), (10, vec![1]));
        world.broker(1).context.throttle.set_limit(None);
        rejoins(&world).await;
    });
}

#[test]
fn a_follower_that_lacks_few_bytes_is_not_throttled() {
    run(|| async {
        let world = reconnect_lagging(3, 1).await;
        rejoins(&world).await;
        assert!(!is_throttled(&world));
    });
}

#[test]
fn a_follower_that_producers_need_is_not_throttled() {
    run(|| async {
        let world = reconnect_lagging(9, 2).await;
        rejoins(&world).await;
        assert!(!is_throttled(&world));
    });
}
