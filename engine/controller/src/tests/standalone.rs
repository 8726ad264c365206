//! Tests the controller of a standalone broker.

use millrace_model::{BrokerId, ClusterId, ErrorCode, TopicId};
use millrace_replication::cluster::{
    BrokerState, Changed, Cluster, ClusterRequest, CommandResult, LeaderRecovery,
};
use millrace_storage::disk::memory::executor::LocalTasks;
use millrace_storage::disk::{Disk, memory};

use super::world::{World, create, metadata_dir};
use crate::ControllerError;

const BROKER: BrokerId = BrokerId(1);

fn leads_all_partitions(cluster: &Cluster) -> bool {
    let mut partitions = cluster.topics().flat_map(|topic| &topic.partitions);
    partitions.all(|it| it.leader == Some(BROKER) && it.recovery == LeaderRecovery::Recovered)
}

fn leader_epochs(cluster: &Cluster) -> Vec<u32> {
    let partitions = cluster.topics().flat_map(|topic| &topic.partitions);
    partitions.map(|it| it.leader_epoch.0).collect()
}

#[test]
fn a_standalone_controller_serves_immediately() {
    let mut world = World::new(1, 1);
    let controller = world.open(BROKER).unwrap().unwrap();
    let published = controller.published();
    let broker = published.cluster.broker(BROKER).unwrap();
    assert_eq!(broker.state, BrokerState::Active);
    assert_eq!(published.broker_epoch, Some(broker.epoch));
    assert_eq!(published.cluster.id(), Some(super::world::CLUSTER));
}

#[test]
fn a_change_is_published_before_its_response() {
    let mut world = World::new(1, 1);
    world.start(BROKER);
    let client = world.nodes[&BROKER].client.clone();
    let images = world.nodes[&BROKER].images.clone();
    let response = world.run_to_completion(async move {
        let response = client.request(create("orders", 1, 3, 1)).await;
        assert_eq!(images.borrow().len(), 2, "the first image, and the topic's");
        response
    });
    assert_eq!(response, Ok(CommandResult::Done));
    let image = world.nodes[&BROKER].image();
    assert_eq!(image.changes, [Changed::TopicCreated(TopicId([1; 16]))]);
    assert!(leads_all_partitions(&image.cluster));
    let client = world.nodes[&BROKER].client.clone();
    let rejection =
        world.run_to_completion(async move { client.request(create("orders", 2, 3, 1)).await });
    assert_eq!(rejection.unwrap_err().code, ErrorCode::TopicAlreadyExists);
    assert_eq!(world.nodes[&BROKER].images.borrow().len(), 2);
}

#[test]
fn many_changes_share_a_write() {
    let mut world = World::new(1, 1);
    world.start(BROKER);
    let before = world.disks[&BROKER].io_points();
    let client = world.nodes[&BROKER].client.clone();
    world.run_to_completion(async move {
        let creations = (1..=100).map(|id| {
            let client = client.clone();
            async move { client.request(create(&format!("t{id}"), id, 1, 1)).await }
        });
        for created in join_all(creations).await {
            assert_eq!(created, Ok(CommandResult::Done));
        }
    });
    assert_eq!(world.nodes[&BROKER].image().cluster.topics().len(), 100);
    let points = world.disks[&BROKER].io_points() - before;
    assert!(points < 100, "100 topics took {points} disk operations");
}

/// Awaits all futures concurrently.
async fn join_all<T>(futures: impl Iterator<Item = impl Future<Output = T>>) -> Vec<T> {
    let mut futures: Vec<_> = futures.map(|it| (Some(Box::pin(it)), None)).collect();
    std::future::poll_fn(move |cx| {
        let mut is_done = true;
        for (future, result) in &mut futures {
            if let Some(pinned) = future {
                match pinned.as_mut().poll(cx) {
                    std::task::Poll::Ready(value) => (*future, *result) = (None, Some(value)),
                    std::task::Poll::Pending => is_done = false,
                }
            }
        }
        match is_done {
            true => {
                std::task::Poll::Ready(futures.iter_mut().filter_map(|(_, it)| it.take()).collect())
            }
            false => std::task::Poll::Pending,
        }
    })
    .await
}

#[test]
fn each_incarnation_leads_in_later_epochs() {
    let mut world = World::new(3, 1);
    world.start(BROKER);
    let client = world.nodes[&BROKER].client.clone();
    world
        .run_to_completion(async move { client.request(create("orders", 1, 5, 1)).await })
        .unwrap();
    let mut last = leader_epochs(&world.nodes[&BROKER].image().cluster);
    let mut broker_epoch = world.nodes[&BROKER].image().broker_epoch;
    for restart in 0..60 {
        match restart % 2 {
            0 => world.kill(BROKER),
            _ => world.stop(BROKER),
        }
        world.start(BROKER);
        let image = world.nodes[&BROKER].image();
        let epochs = leader_epochs(&image.cluster);
        assert!(leads_all_partitions(&image.cluster), "restart {restart}");
        assert!(epochs.iter().zip(&last).all(|(now, before)| now > before));
        assert!(image.broker_epoch > broker_epoch);
        (last, broker_epoch) = (epochs, image.broker_epoch);
    }
}

#[test]
fn a_full_disk_rejects_changes_until_there_is_space() {
    let mut world = World::new(1, 1);
    world.start(BROKER);
    let disk = world.disks[&BROKER].clone();
    disk.set_capacity(Some(disk.allocated()));
    let client = world.nodes[&BROKER].client.clone();
    let caller = client.clone();
    // The log has preallocated space. Writes fail only after it is used up.
    let rejection = world.run_to_completion(async move {
        for id in 1..=255 {
            let name = format!("{}{id}", "x".repeat(200));
            let request = ClusterRequest::CreateTopic {
                name,
                id: TopicId([id; 16]),
                partitions: 2_000,
                replication: 1,
                overrides: Vec::new(),
                internal: false,
            };
            if let Err(rejection) = caller.request(request).await {
                return rejection;
            }
        }
        panic!("the disk is never full");
    });
    assert!(
        matches!(
            rejection.code,
            ErrorCode::KafkaStorageError | ErrorCode::RequestTimedOut
        ),
        "{rejection}"
    );
    disk.set_capacity(None);
    world.advance(1_000);
    world
        .run_to_completion(async move { client.request(create("orders", 255, 1, 1)).await })
        .unwrap();
}

#[test]
fn other_io_errors_block_changes_until_a_restart() {
    let mut world = World::new(1, 1);
    world.start(BROKER);
    world.disks[&BROKER].fail(memory::Operation::Write, 0);
    for _ in 0..2 {
        let client = world.nodes[&BROKER].client.clone();
        let rejection =
            world.run_to_completion(async move { client.request(create("orders", 1, 1, 1)).await });
        let rejection = rejection.unwrap_err();
        assert_eq!(rejection.code, ErrorCode::KafkaStorageError);
        assert!(
            rejection.message.contains("restart the broker"),
            "{rejection}"
        );
    }
    let client = world.nodes[&BROKER].client.clone();
    let status = world
        .run_to_completion(async move { client.status().await })
        .unwrap();
    assert!(status.failure.is_some());
    world.kill(BROKER);
    world.start(BROKER);
    let client = world.nodes[&BROKER].client.clone();
    let retry =
        world.run_to_completion(async move { client.request(create("later", 2, 1, 1)).await });
    assert_eq!(retry, Ok(CommandResult::Done));
}

#[test]
fn a_directory_of_another_cluster_or_quorum_is_rejected() {
    let mut world = World::new(1, 1);
    world.start(BROKER);
    world.kill(BROKER);
    let mut identity = world.identity(BROKER);
    identity.cluster = ClusterId([8; 16]);
    let rejected = world.open_as(identity).unwrap().err().unwrap();
    assert!(
        matches!(
            rejected,
            ControllerError::Rejected(_) | ControllerError::ClusterIdMismatch { .. }
        ),
        "{rejected}"
    );
    let mut identity = world.identity(BROKER);
    identity.voters = vec![BROKER, BrokerId(2), BrokerId(3)];
    identity.has_peers = true;
    let rejected = world.open_as(identity).unwrap().err().unwrap();
    assert!(
        matches!(rejected, ControllerError::StandaloneAsInitialVoter { .. }),
        "{rejected}"
    );
}

#[test]
fn a_crash_during_startup_is_recoverable() {
    crash_at_each_startup_step(0);
    crash_at_each_startup_step(4);
}

/// Crashes the first start if `topics` is 0, and otherwise a restart with that many topics.
fn crash_at_each_startup_step(topics: u8) {
    for points in 1.. {
        let mut world = World::new(points, 1);
        if topics > 0 {
            world.start(BROKER);
            for id in 1..=topics {
                let client = world.nodes[&BROKER].client.clone();
                let request = create(&format!("topic-{id}"), id, 2, 1);
                world
                    .run_to_completion(async move { client.request(request).await })
                    .unwrap();
            }
            world.kill(BROKER);
        }
        world.disks[&BROKER].crash_after(points);
        let opened = world.open(BROKER);
        let is_complete = matches!(opened, Some(Ok(_))) && !world.disks[&BROKER].is_crashed();
        drop(opened);
        world.kill(BROKER);
        world.start(BROKER);
        let image = world.nodes[&BROKER].image();
        assert_eq!(
            image.cluster.topics().len(),
            usize::from(topics),
            "after {points} operations"
        );
        assert!(leads_all_partitions(&image.cluster));
        if is_complete {
            assert!(points > 10, "a start takes several operations: {points}");
            break;
        }
    }
}

#[test]
fn metadata_from_before_the_first_release_is_rejected() {
    let mut world = World::new(1, 1);
    let disk = world.disks[&BROKER].clone();
    let create_dir = async move { disk.create_dir_all(&metadata_dir().join("logs")).await };
    LocalTasks::new(0).block_on(create_dir).unwrap().unwrap();
    for _ in 0..2 {
        let rejected = world.open(BROKER).unwrap().err().unwrap();
        assert!(
            matches!(rejected, ControllerError::Unreleased),
            "{rejected}"
        );
    }
}

#[test]
fn a_snapshot_truncates_the_metadata_log() {
    let mut world = World::new(1, 1);
    world.start(BROKER);
    for id in 1..=120 {
        let client = world.nodes[&BROKER].client.clone();
        world
            .run_to_completion(
                async move { client.request(create(&format!("t{id}"), id, 1, 1)).await },
            )
            .unwrap();
    }
    world.kill(BROKER);
    let snapshot = metadata_dir().join("quorum/snapshot");
    assert!(world.disks[&BROKER].content(&snapshot).is_ok());
    world.start(BROKER);
    assert_eq!(world.nodes[&BROKER].image().cluster.topics().len(), 120);
}

#[test]
fn a_standalone_broker_may_stop_on_request() {
    let mut world = World::new(1, 1);
    world.start(BROKER);
    world.stop(BROKER);
}
