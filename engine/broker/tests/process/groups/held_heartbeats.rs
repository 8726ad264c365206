//! Tests held heartbeats, which apply to clients that are known to keep consuming meanwhile. The
//! hold time exceeds the test timeout, so a response that is never released fails the test.

use std::time::{Duration, Instant};

use millrace_kafka::{ApiKey, JoinGroupRequest, JoinGroupResponse, Response};
use millrace_model::ErrorCode;

use super::client::{Kafka, TIMEOUT, join};
use super::rig::Rig;

const HOLD: (&str, &str) = ("group.heartbeat.hold.max.ms", "10m");
const NO_DELAY: (&str, &str) = ("group.initial.rebalance.delay.ms", "0");

/// Long enough for a response that is not held.
const RESPONSE_WAIT: Duration = Duration::from_millis(300);

/// A member whose client does not queue other requests behind its heartbeat.
struct Member {
    kafka: Kafka,
    joined: JoinGroupResponse,
}

impl Member {
    /// Joins the first member, with this client software name.
    fn first(rig: &Rig, software: &str) -> Self {
        let mut kafka = connect(rig, software);
        let request = join_with_member_id(&mut kafka);
        let Response::JoinGroup(joined) = kafka.call(7, request) else {
            panic!("unexpected response");
        };
        assert_eq!(joined.error_code, 0);
        kafka.sync("g", &joined).unwrap();
        Self { kafka, joined }
    }

    /// Joins a second member while this one's heartbeat is held. This member learns of the
    /// rebalance and rejoins.
    fn join_second(mut self, rig: &Rig) -> (Self, Self) {
        let mut second = connect(rig, "apache-kafka-java");
        let request = join_with_member_id(&mut second);
        self.kafka.send_heartbeat("g", &self.joined);
        second.send(7, request).unwrap();
        assert_eq!(
            self.kafka.receive_heartbeat(),
            ErrorCode::RebalanceInProgress
        );
        let rejoin_request = long_join(&self.joined.member_id);
        let Response::JoinGroup(joined) = self.kafka.call(7, rejoin_request) else {
            panic!("unexpected response");
        };
        self.joined = joined;
        assert_eq!(
            self.joined.members.len(),
            2,
            "the member is the group leader"
        );
        let Ok(Response::JoinGroup(joined)) = second.receive(ApiKey::JoinGroup, 7) else {
            panic!("unexpected response");
        };
        self.kafka.sync("g", &self.joined).unwrap();
        second.sync("g", &joined).unwrap();
        let second = Self {
            kafka: second,
            joined,
        };
        (self, second)
    }
}

fn connect(rig: &Rig, software: &str) -> Kafka {
    let mut kafka = rig.kafka();
    kafka.send_software_name(software);
    kafka
}

/// Builds a join with a session timeout that allows for the hold.
fn long_join(member: &str) -> JoinGroupRequest {
    JoinGroupRequest {
        session_timeout_ms: 30 * 60 * 1000,
        ..join("g", member)
    }
}

/// Builds a join with the member id that the broker assigns.
fn join_with_member_id(kafka: &mut Kafka) -> JoinGroupRequest {
    let Response::JoinGroup(response) = kafka.call(7, long_join("")) else {
        panic!("unexpected response");
    };
    long_join(&response.member_id)
}

#[test]
fn members_are_notified_when_a_rebalance_begins() {
    let rig = Rig::start_with(&[HOLD, NO_DELAY]);
    let (mut first, mut second) = Member::first(&rig, "apache-kafka-java").join_second(&rig);
    first.kafka.send_heartbeat("g", &first.joined);
    let id = second.joined.member_id.clone();
    assert_eq!(second.kafka.leave("g", &id), ErrorCode::None);
    assert_eq!(
        first.kafka.receive_heartbeat(),
        ErrorCode::RebalanceInProgress
    );
}

#[test]
fn a_removed_member_is_notified() {
    let rig = Rig::start_with(&[HOLD, NO_DELAY]);
    let mut member = Member::first(&rig, "apache-kafka-java");
    member.kafka.send_heartbeat("g", &member.joined);
    let id = member.joined.member_id.clone();
    assert_eq!(rig.kafka().leave("g", &id), ErrorCode::None);
    assert_eq!(member.kafka.receive_heartbeat(), ErrorCode::UnknownMemberId);
}

#[test]
fn a_held_heartbeat_does_not_block_later_requests() {
    let rig = Rig::start_with(&[HOLD, NO_DELAY]);
    rig.kafka().auto_create_topic("t");
    // Use members on both shards, so that some are not on the group's shard.
    for round in 0..8 {
        let mut member = Member::first(&rig, "apache-kafka-java");
        member.kafka.send_heartbeat("g", &member.joined);
        member.kafka.send_heartbeat("g", &member.joined);
        assert_eq!(member.kafka.receive_heartbeat(), ErrorCode::None);
        let commit = super::client::commit("h", "t", &[(0, round)], "");
        member.kafka.send(9, commit).unwrap();
        assert_eq!(member.kafka.receive_heartbeat(), ErrorCode::None);
        let committed = member.kafka.receive(ApiKey::OffsetCommit, 9).unwrap();
        assert!(matches!(committed, Response::OffsetCommit(_)));
        member.kafka.send_heartbeat("g", &member.joined);
        let id = member.joined.member_id.clone();
        member.kafka.send_leave("g", &id);
        // If the leave was processed first, the heartbeat reports that the member is gone.
        let response = member.kafka.receive_heartbeat();
        assert!(
            matches!(response, ErrorCode::None | ErrorCode::UnknownMemberId),
            "{response}"
        );
        assert_eq!(member.kafka.receive_leave(), ErrorCode::None);
    }
}

#[test]
fn the_heartbeat_hold_time_is_bounded() {
    let rig = Rig::start_with(&[("group.heartbeat.hold.max.ms", "200"), NO_DELAY]);
    let mut member = Member::first(&rig, "apache-kafka-java");
    assert_eq!(member.kafka.heartbeat("g", &member.joined), ErrorCode::None);
}

#[test]
fn heartbeats_of_other_clients_are_not_held() {
    let rig = Rig::start_with(&[HOLD, NO_DELAY]);
    for software in ["kafkajs", "librdkafka", "apache-kafka-java2"] {
        let mut member = Member::first(&rig, software);
        assert_eq!(
            member.kafka.heartbeat("g", &member.joined),
            ErrorCode::None,
            "{software}"
        );
        let id = member.joined.member_id.clone();
        assert_eq!(member.kafka.leave("g", &id), ErrorCode::None);
    }
}

#[test]
fn heartbeats_are_not_held_after_a_client_disconnect() {
    let rig = Rig::start_with(&[HOLD, NO_DELAY]);
    // Members on both shards.
    for _ in 0..4 {
        let mut member = Member::first(&rig, "apache-kafka-java");
        member.kafka.send_heartbeat("g", &member.joined);
        let since = Instant::now();
        let is_answered = |kafka: &mut Kafka| kafka.responds_to_heartbeat_within(RESPONSE_WAIT);
        while !is_answered(&mut member.kafka) {
            // Each client timeout closes the connection.
            member.kafka = connect(&rig, "apache-kafka-java");
            member.kafka.send_heartbeat("g", &member.joined);
            assert!(since.elapsed() < TIMEOUT);
        }
        let id = member.joined.member_id.clone();
        assert_eq!(member.kafka.leave("g", &id), ErrorCode::None);
    }
}

#[test]
fn a_stop_does_not_wait_for_a_heartbeat() {
    let mut rig = Rig::start_with(&[HOLD, NO_DELAY]);
    let mut member = Member::first(&rig, "apache-kafka-java");
    member.kafka.send_heartbeat("g", &member.joined);
    rig.stop();
    assert_eq!(member.kafka.receive_heartbeat(), ErrorCode::None);
}
