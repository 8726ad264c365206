//! Topology validation, internal topics and the statuses that report them.

use millrace_groups::GroupState;
use millrace_groups::streams::StatusCode::*;
use millrace_groups::streams::{CopartitionGroup, MAX_TASKS, Subtopology};
use millrace_model::ErrorCode;

use crate::streams::rig::{Rig, codes, internal_topic, subtopology_reading, thread};

/// Returns a topology that repartitions `x` through `r`, and joins it with `y` in a state store.
fn join() -> Vec<Subtopology> {
    let first = Subtopology {
        repartition_sinks: vec!["r".to_owned()],
        ..subtopology_reading("0", &["x"])
    };
    let second = Subtopology {
        repartition_sources: vec![internal_topic("r", 0)],
        changelogs: vec![internal_topic("log", 0)],
        copartition_groups: vec![CopartitionGroup {
            sources: vec![0],
            repartition_sources: vec![0],
        }],
        ..subtopology_reading("1", &["y"])
    };
    vec![first, second]
}

#[test]
fn tasks_are_assigned_only_while_all_topics_fit() {
    let (mut rig, mut a) = (Rig::new(join(), &[("x", 4)]), thread("a"));
    let response = rig.heartbeat(&mut a);
    assert_eq!(codes(&response), [MissingSourceTopics]);
    assert_eq!(response.missing_topics, []);
    rig.set_topic("y", 3);
    let response = rig.heartbeat(&mut a);
    assert_eq!(codes(&response), [MissingInternalTopics]);
    assert_eq!(
        response.missing_topics,
        [internal_topic("log", 3), internal_topic("r", 3)]
    );
    assert_eq!(
        (rig.describe().state, a.running.active.len()),
        (GroupState::NotReady, 0)
    );
    rig.set_topic("log", 3);
    rig.set_topic("r", 3);
    assert_eq!(codes(&rig.heartbeat(&mut a)), []);
    rig.reload();
    assert_eq!(
        (rig.describe().state, a.running.active.len()),
        (GroupState::Stable, 7)
    );
    rig.set_topic("y", 5);
    assert_eq!(
        codes(&rig.heartbeat(&mut a)),
        [IncorrectlyPartitionedTopics]
    );
    assert!(a.running.active.is_empty());
}

#[test]
fn partition_counts_propagate_through_chains_and_cycles() {
    let mut topology = join();
    topology[1].copartition_groups.clear();
    topology[1].repartition_sinks.push("back".to_owned());
    topology[0]
        .repartition_sources
        .push(internal_topic("back", 0));
    let response = Rig::new(topology, &[("x", 4), ("y", 3)]).heartbeat(&mut thread("a"));
    assert_eq!(
        response.missing_topics,
        ["back", "log", "r"].map(|it| internal_topic(it, 4))
    );
}

#[test]
fn unequal_joined_topics_and_too_many_tasks_are_reported() {
    let mut direct = subtopology_reading("0", &["x", "y"]);
    direct.copartition_groups.push(CopartitionGroup {
        sources: vec![0, 1],
        ..Default::default()
    });
    let mut explicit = join();
    explicit[1].repartition_sources[0].partitions = 4;
    let topics = [("x", 4), ("y", 3), ("huge", MAX_TASKS as u32 + 1)];
    for topology in [
        vec![direct],
        explicit,
        vec![subtopology_reading("0", &["huge"])],
    ] {
        let response = Rig::new(topology, &topics).heartbeat(&mut thread("a"));
        assert_eq!(codes(&response), [IncorrectlyPartitionedTopics]);
        assert_eq!(response.missing_topics, []);
    }
}

#[test]
fn an_invalid_topology_creates_no_group() {
    let faults: [fn(&mut [Subtopology]); 9] = [
        |it| it[1].changelogs[0].partitions = 3,
        |it| it[1].changelogs[0].name = "a b".to_owned(),
        |it| it[1].changelogs[0].settings = vec![("k".repeat(1 << 20), String::new())],
        |it| it[0].sources[0] = "__consumer_offsets".to_owned(),
        |it| it[0].sources[0] = "y".to_owned(),
        |it| it[0].sources.clear(),
        |it| it[0].repartition_sinks.clear(),
        |it| it[0].id = "1".into(),
        |it| it[1].copartition_groups[0].sources[0] = -1,
    ];
    for fault in faults {
        let mut rig = Rig::new(join(), &[]);
        fault(&mut rig.topology.subtopologies);
        assert_eq!(
            rig.try_heartbeat(&mut thread("a")),
            Err(ErrorCode::StreamsInvalidTopology)
        );
        assert_eq!(rig.coordinator.groups(), 0);
    }
}

#[test]
fn endpoints_list_existing_partitions_after_each_change_and_load() {
    let mut rig = Rig::new(
        vec![subtopology_reading("0", &["x", "y"])],
        &[("x", 2), ("y", 1)],
    );
    let mut threads = ["a1", "a2"].map(thread);
    rig.settle(&mut threads);
    let mut partitions = |rig: &mut Rig| {
        let endpoints = rig.heartbeat(&mut threads[0]).endpoints?;
        Some(
            endpoints
                .into_values()
                .flat_map(|it| it.active.into_values())
                .collect::<Vec<_>>(),
        )
    };
    assert_eq!(partitions(&mut rig), None);
    rig.reload();
    assert_eq!(partitions(&mut rig), Some(vec![vec![0, 1], vec![0]]));
    rig.set_topic("y", 2);
    assert_eq!(partitions(&mut rig), Some(vec![vec![0, 1], vec![0, 1]]));
}
