//! Tests that a share group's resets and deletions reach a leader that was down, although the
//! coordinator has changed in the meantime.

use millrace_kafka::*;
use millrace_model::ErrorCode;
use millrace_testkit::client::batch;
use millrace_testkit::poll::eventually;
use millrace_testkit::share_group::{describe, join, offsets, reset};

use super::rig::Cluster;
use super::transactions::{GROUP, coordinator, names_at};

const LEADER: usize = 2;
const COORDINATOR: usize = 3;

fn call(cluster: &Cluster, group: &str, request: impl Into<Request>) -> Option<Response> {
    Some(
        cluster
            .connect(coordinator(cluster, 1, GROUP, group)?)
            .call(1, request),
    )
}

fn await_group(
    cluster: &Cluster,
    group: &str,
    condition: impl Fn(&ShareGroupDescribedGroup) -> bool,
) {
    eventually("the group's change", || {
        match call(cluster, group, describe(group))? {
            Response::ShareGroupDescribe(it) => condition(&it.groups[0]).then_some(()),
            other => panic!("{other:?}"),
        }
    });
}

/// Joins, and returns the start offset and lag once the partition is assigned.
fn progress(cluster: &Cluster, group: &str) -> (i64, i64) {
    let id = cluster.connect(1).topic("t").topic_id;
    eventually("an assignment", || {
        match call(cluster, group, join(group, "t"))? {
            Response::ShareGroupHeartbeat(it) => it
                .assignment?
                .topic_partitions
                .pop()
                .filter(|it| it.topic_id == id),
            other => panic!("{other:?}"),
        }
    });
    eventually("the offsets", || {
        let Response::DescribeShareGroupOffsets(it) =
            cluster.connect(1).call(1, offsets(group, None))
        else {
            panic!("unexpected response")
        };
        let partition = &it.groups[0].topics.first()?.partitions[0];
        (partition.error_code == 0).then_some((partition.start_offset, partition.lag))
    })
}

#[test]
fn stale_share_state_is_never_restored() {
    let mut cluster = Cluster::start();
    cluster.create("t", &[LEADER as i32]);
    cluster
        .connect(LEADER)
        .produce("t", 0, batch(&["a", "b", "c", "d"]));
    let groups = names_at(&cluster, COORDINATOR, GROUP, 3);
    for group in &groups {
        eventually("a reset", || {
            match cluster.connect(1).call(0, reset(group, "t", 3)) {
                Response::AlterShareGroupOffsets(it) => (it.error_code == 0).then_some(()),
                other => panic!("{other:?}"),
            }
        });
    }
    let [rewound, deleted, recreated] = &groups[..] else {
        panic!("three groups")
    };

    cluster.stop(LEADER);
    let mut waiting = [(); 3].map(|()| cluster.connect(COORDINATOR));
    let Some(Response::ShareGroupDescribe(before)) = call(&cluster, rewound, describe(rewound))
    else {
        panic!("no description")
    };
    waiting[0].send(0, reset(rewound, "t", 1));
    await_group(&cluster, rewound, |it| {
        it.group_epoch > before.groups[0].group_epoch
    });
    for (kafka, group) in waiting[1..].iter_mut().zip([deleted, recreated]) {
        kafka.send(
            2,
            DeleteGroupsRequest {
                groups_names: vec![group.clone()],
            },
        );
        await_group(&cluster, group, |it| it.group_state == "Dead");
    }
    call(&cluster, recreated, join(recreated, "t"));
    await_group(&cluster, recreated, |it| {
        it.members
            .iter()
            .any(|it| it.assignment.topic_partitions.is_empty())
    });
    drop(waiting);
    // This also starts the leader.
    cluster.restart(COORDINATOR);

    assert_eq!(progress(&cluster, rewound), (1, 3));
    assert_eq!(progress(&cluster, recreated), (4, 0));
    await_group(&cluster, deleted, |it| {
        it.error_code == ErrorCode::GroupIdNotFound as i16
    });
    assert_eq!(progress(&cluster, deleted), (4, 0));

    let delete = DeleteTopicsRequest {
        topic_names: vec!["t".to_owned()],
        timeout_ms: 60_000,
        ..Default::default()
    };
    cluster.connect(1).call(5, delete);
    cluster.create("t", &[1]);
    cluster.connect(1).produce("t", 0, batch(&["e", "f"]));
    assert_eq!(progress(&cluster, deleted), (0, 2));
}
