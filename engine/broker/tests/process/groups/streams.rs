//! Tests Streams groups: internal topics, recovery, conversion and unsupported features.

use std::time::{Duration, Instant};

use millrace_kafka::*;
use millrace_model::ErrorCode;

use super::client::{Kafka, TIMEOUT, streams_join};
use super::rig::Rig;

fn start() -> (Rig, Kafka) {
    let rig = Rig::start_with(&[
        ("num.partitions", "3"),
        ("group.streams.initial.rebalance.delay.ms", "0"),
    ]);
    let mut kafka = rig.kafka();
    kafka.auto_create_topic("t");
    (rig, kafka)
}

fn send(kafka: &mut Kafka, request: StreamsGroupHeartbeatRequest) -> StreamsGroupHeartbeatResponse {
    match kafka.call(0, request) {
        Response::StreamsGroupHeartbeat(response) => response,
        other => panic!("{other:?}"),
    }
}

fn heartbeat(kafka: &mut Kafka, member_epoch: i32) -> StreamsGroupHeartbeatResponse {
    let request = StreamsGroupHeartbeatRequest {
        group_id: "app".to_owned(),
        member_id: "thread".to_owned(),
        member_epoch,
        ..Default::default()
    };
    let response = send(kafka, request);
    assert_eq!(response.error_code, 0, "{response:?}");
    response
}

/// Joins, and returns the first response without a status.
fn join(kafka: &mut Kafka) -> StreamsGroupHeartbeatResponse {
    let (mut response, start) = (send(kafka, streams_join("app", "t")), Instant::now());
    while response.status != Some(Vec::new()) {
        assert!(start.elapsed() < TIMEOUT, "{response:?}");
        std::thread::sleep(Duration::from_millis(20));
        response = heartbeat(kafka, response.member_epoch);
    }
    response
}

fn list_groups(kafka: &mut Kafka) -> String {
    match kafka.call(5, ListGroupsRequest::default()) {
        Response::ListGroups(it) => {
            format!("{} {}", it.groups[0].group_type, it.groups[0].group_state)
        }
        other => panic!("{other:?}"),
    }
}

fn feature_level(kafka: &mut Kafka) -> i16 {
    let request = ApiVersionsRequest {
        client_software_name: "test".to_owned(),
        client_software_version: "1".to_owned(),
        ..Default::default()
    };
    let Response::ApiVersions(response) = kafka.call(4, request) else {
        panic!("unexpected response");
    };
    let mut features = response.finalized_features.iter();
    features
        .find(|it| it.name == "millrace.version")
        .unwrap()
        .max_version_level
}

#[test]
fn a_member_keeps_its_tasks_when_the_coordinator_is_killed() {
    let (mut rig, mut kafka) = start();
    assert!(feature_level(&mut kafka) < 7);
    let before = join(&mut kafka);
    assert_eq!(feature_level(&mut kafka), 7);
    assert_eq!(
        before.active_tasks.as_ref().unwrap()[0].partitions,
        [0, 1, 2]
    );
    rig.kill();
    rig.restart();
    let mut kafka = rig.kafka();
    assert_eq!(list_groups(&mut kafka), "streams Stable");
    let after = heartbeat(&mut kafka, before.member_epoch);
    assert_eq!(after.member_epoch, before.member_epoch);
    assert_eq!(after.active_tasks, before.active_tasks);
}

#[test]
fn only_an_empty_group_is_converted_and_it_keeps_its_offsets() {
    let (mut rig, mut kafka) = start();
    kafka.commit("app", "t", &[(1, 42)]);
    for _ in 0..2 {
        let classic = kafka.join("app", "");
        kafka.sync("app", &classic).unwrap();
        assert_eq!(list_groups(&mut kafka), "classic Stable");
        assert_eq!(
            join(&mut kafka).error_code,
            ErrorCode::GroupIdNotFound as i16
        );
        kafka.leave("app", &classic.member_id);
        join(&mut kafka);
        assert_eq!(
            kafka.join("app", "").error_code,
            ErrorCode::InconsistentGroupProtocol as i16
        );
        heartbeat(&mut kafka, -1);
        rig.kill();
        rig.restart();
        kafka = rig.kafka();
        assert_eq!(list_groups(&mut kafka), "streams Empty");
        assert_eq!(kafka.committed("app", "t", &[1]), [42]);
    }
}

#[test]
fn unsupported_features_and_failed_creations_are_explained() {
    fn subtopology(request: &mut StreamsGroupHeartbeatRequest) -> &mut StreamsSubtopology {
        &mut request.topology.as_mut().unwrap().subtopologies[0]
    }
    let (_rig, mut kafka) = start();
    let mut rejects = |text: &str, change: fn(&mut StreamsGroupHeartbeatRequest)| {
        let mut request = streams_join("app", "t");
        change(&mut request);
        let response = send(&mut kafka, request);
        assert_eq!(response.error_code, ErrorCode::InvalidRequest as i16);
        assert!(response.error_message.unwrap().contains(text));
    };
    rejects("static", |it| it.instance_id = Some("i".to_owned()));
    rejects("all null", |it| it.standby_tasks = None);
    rejects("warm-up", |it| {
        it.warmup_tasks = Some(vec![StreamsTaskIds::default()])
    });
    rejects("patterns", |it| {
        subtopology(it).source_topic_regex.push("t.*".to_owned())
    });

    let mut request = streams_join("app", "t");
    subtopology(&mut request).state_changelog_topics[0].replication_factor = 3;
    let status = send(&mut kafka, request).status.unwrap().remove(0);
    assert_eq!(status.status_code, 3);
    assert!(
        status.status_detail.contains("cannot create app-changelog"),
        "{status:?}"
    );
    assert_eq!(list_groups(&mut kafka), "streams NotReady");
}
