//! Tests the controller of a standalone broker.

use millrace_model::{BrokerId, ClusterId, ErrorCode, TopicId};
use millrace_replication::cluster::{
    BrokerState, Changed, Cluster, ClusterRequest, CommandResult, LeaderRecovery,
};
use millrace_storage::disk::memory::executor::LocalTasks;
use millrace_storage::disk::{Disk, memory};

use super::world::{World, create, metadata};
use crate::ControllerError;

const ME: BrokerId = BrokerId(1);

fn leads_everything(cluster: &Cluster) -> bool {
    let mut partitions = cluster.topics().flat_map(|topic| &topic.partitions);
    partitions.all(|it| it.leader == Some(ME) && it.recovery == LeaderRecovery::Recovered)
}

fn leader_epochs(cluster: &Cluster) -> Vec<u32> {
    let partitions = cluster.topics().flat_map(|topic| &topic.partitions);
    partitions.map(|it| it.leader_epoch.0).collect()
}

#[test]
fn a_standalone_controller_serves_immediately() {
    let mut world = World::new(1, 1);
    let controller = world.open(ME).unwrap().unwrap();
    let published = controller.published();
    let broker = published.cluster.broker(ME).unwrap();
    assert_eq!(broker.state, BrokerState::Active);
    assert_eq!(published.broker_epoch, Some(broker.epoch));
    assert_eq!(published.cluster.id(), Some(super::world::CLUSTER));
}

#[test]
fn a_change_is_published_before_its_response() {
    let mut world = World::new(1, 1);
    world.start(ME);
    let client = world.nodes[&ME].client.clone();
    let images = world.nodes[&ME].images.clone();
    let response = world.run_to_completion(async move {
        let response = client.request(create("orders", 1, 3, 1)).await;
        assert_eq!(images.borrow().len(), 2, "the first image, and the topic's");
        response
    });
    assert_eq!(response, Ok(CommandResult::Done));
    let image = world.nodes[&ME].image();
    assert_eq!(image.changes, [Changed::TopicCreated(TopicId([1; 16]))]);
    assert!(leads_everything(&image.cluster));
    let client = world.nodes[&ME].client.clone();
    let rejection =
        world.run_to_completion(async move { client.request(create("orders", 2, 3, 1)).await });
    assert_eq!(rejection.unwrap_err().code, ErrorCode::TopicAlreadyExists);
    assert_eq!(world.nodes[&ME].images.borrow().len(), 2);
}

#[test]
fn many_changes_share_a_write() {
    let mut world = World::new(1, 1);
    world.start(ME);
    let before = world.disks[&ME].io_points();
    let client = world.nodes[&ME].client.clone();
    world.run_to_completion(async move {
        let creating = (1..=100).map(|id| {
            let client = client.clone();
            async move { client.request(create(&format!("t{id}"), id, 1, 1)).await }
        });
        for created in join(creating).await {
            assert_eq!(created, Ok(CommandResult::Done));
        }
    });
    assert_eq!(world.nodes[&ME].image().cluster.topics().len(), 100);
    let points = world.disks[&ME].io_points() - before;
    assert!(
        points < 100,
        "100 topics took {points} operations of the disk"
    );
}

/// Awaits all futures concurrently.
async fn join<T>(all: impl Iterator<Item = impl Future<Output = T>>) -> Vec<T> {
    let mut all: Vec<_> = all.map(|it| (Some(Box::pin(it)), None)).collect();
    std::future::poll_fn(move |cx| {
        let mut is_done = true;
        for (future, result) in &mut all {
            if let Some(pinned) = future {
                match pinned.as_mut().poll(cx) {
                    std::task::Poll::Ready(value) => (*future, *result) = (None, Some(value)),
                    std::task::Poll::Pending => is_done = false,
                }
            }
        }
        match is_done {
            true => {
                std::task::Poll::Ready(all.iter_mut().filter_map(|(_, it)| it.take()).collect())
            }
            false => std::task::Poll::Pending,
        }
    })
    .await
}

#[test]
fn each_incarnation_leads_in_later_epochs() {
    let mut world = World::new(3, 1);
    world.start(ME);
    let client = world.nodes[&ME].client.clone();
    world
        .run_to_completion(async move { client.request(create("orders", 1, 5, 1)).await })
        .unwrap();
    let mut last = leader_epochs(&world.nodes[&ME].image().cluster);
    let mut broker_epoch = world.nodes[&ME].image().broker_epoch;
    for restart in 0..60 {
        match restart % 2 {
            0 => world.kill(ME),
            _ => world.stop(ME),
        }
        world.start(ME);
        let image = world.nodes[&ME].image();
        let epochs = leader_epochs(&image.cluster);
        assert!(leads_everything(&image.cluster), "restart {restart}");
        assert!(epochs.iter().zip(&last).all(|(now, before)| now > before));
        assert!(image.broker_epoch > broker_epoch);
        (last, broker_epoch) = (epochs, image.broker_epoch);
    }
}

#[test]
fn a_full_disk_rejects_changes_until_there_is_space() {
    let mut world = World::new(1, 1);
    world.start(ME);
    let disk = world.disks[&ME].clone();
    disk.set_capacity(Some(disk.allocated()));
    let client = world.nodes[&ME].client.clone();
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
    world.pass(1_000);
    world
        .run_to_completion(async move { client.request(create("orders", 255, 1, 1)).await })
        .unwrap();
}

#[test]
fn other_io_errors_block_changes_until_a_restart() {
    let mut world = World::new(1, 1);
    world.start(ME);
    world.disks[&ME].fail(memory::Operation::Write, 0);
    for _ in 0..2 {
        let client = world.nodes[&ME].client.clone();
        let rejection =
            world.run_to_completion(async move { client.request(create("orders", 1, 1, 1)).await });
        let rejection = rejection.unwrap_err();
        assert_eq!(rejection.code, ErrorCode::KafkaStorageError);
        assert!(
            rejection.message.contains("restart the broker"),
            "{rejection}"
        );
    }
    let client = world.nodes[&ME].client.clone();
    let status = world
        .run_to_completion(async move { client.status().await })
        .unwrap();
    assert!(status.failure.is_some());
    world.kill(ME);
    world.start(ME);
    let client = world.nodes[&ME].client.clone();
    let again =
        world.run_to_completion(async move { client.request(create("later", 2, 1, 1)).await });
    assert_eq!(again, Ok(CommandResult::Done));
}

#[test]
fn a_directory_of_another_cluster_or_quorum_is_rejected() {
    let mut world = World::new(1, 1);
    world.start(ME);
    world.kill(ME);
    let mut identity = world.identity(ME);
    identity.cluster = ClusterId([8; 16]);
    let rejected = world.open_as(identity).unwrap().err().unwrap();
    assert!(
        matches!(
            rejected,
            ControllerError::Refused(_) | ControllerError::Cluster { .. }
        ),
        "{rejected}"
    );
    let mut identity = world.identity(ME);
    identity.voters = vec![ME, BrokerId(2), BrokerId(3)];
    identity.has_peers = true;
    let rejected = world.open_as(identity).unwrap().err().unwrap();
    assert!(
        matches!(rejected, ControllerError::Founders { .. }),
        "{rejected}"
    );
}

#[test]
fn a_crash_during_startup_is_recoverable() {
    crash_at_each_moment_of_a_start(0);
    crash_at_each_moment_of_a_start(4);
}

/// Crashes the first start if `topics` is 0, and otherwise a restart with that many topics.
fn crash_at_each_moment_of_a_start(topics: u8) {
    for points in 1.. {
        let mut world = World::new(points, 1);
        if topics > 0 {
            world.start(ME);
            for id in 1..=topics {
                let client = world.nodes[&ME].client.clone();
                let request = create(&format!("topic-{id}"), id, 2, 1);
                world
                    .run_to_completion(async move { client.request(request).await })
                    .unwrap();
            }
            world.kill(ME);
        }
        world.disks[&ME].crash_after(points);
        let opened = world.open(ME);
        let is_whole = matches!(opened, Some(Ok(_))) && !world.disks[&ME].is_crashed();
        drop(opened);
        world.kill(ME);
        world.start(ME);
        let image = world.nodes[&ME].image();
        assert_eq!(
            image.cluster.topics().len(),
            usize::from(topics),
            "after {points} operations"
        );
        assert!(leads_everything(&image.cluster));
        if is_whole {
            assert!(points > 10, "a start takes several operations: {points}");
            break;
        }
    }
}

#[test]
fn metadata_from_before_the_first_release_is_rejected() {
    let mut world = World::new(1, 1);
    let disk = world.disks[&ME].clone();
    let making = async move { disk.create_dir_all(&metadata().join("logs")).await };
    LocalTasks::new(0).block_on(making).unwrap().unwrap();
    for _ in 0..2 {
        let rejected = world.open(ME).unwrap().err().unwrap();
        assert!(
            matches!(rejected, ControllerError::Unreleased),
            "{rejected}"
        );
    }
}

#[test]
fn a_snapshot_truncates_the_metadata_log() {
    let mut world = World::new(1, 1);
    world.start(ME);
    for id in 1..=120 {
        let client = world.nodes[&ME].client.clone();
        world
            .run_to_completion(
                async move { client.request(create(&format!("t{id}"), id, 1, 1)).await },
            )
            .unwrap();
    }
    world.kill(ME);
    let snapshot = metadata().join("quorum/snapshot");
    assert!(world.disks[&ME].content(&snapshot).is_ok());
    world.start(ME);
    assert_eq!(world.nodes[&ME].image().cluster.topics().len(), 120);
}

#[test]
fn a_standalone_broker_may_stop_on_request() {
    let mut world = World::new(1, 1);
    world.start(ME);
    world.stop(ME);
}
