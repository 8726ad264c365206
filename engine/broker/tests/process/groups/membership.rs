//! Tests members that join, receive assignments, leave, time out and crash.

use std::net::SocketAddr;
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::Duration;

use millrace_kafka::{ApiKey, JoinGroupResponse, Response};
use millrace_model::ErrorCode;
use millrace_testkit::poll::eventually_within;

use super::client::{Kafka, join};
use super::rig::Rig;

/// A member with its connection.
struct Member {
    kafka: Kafka,
    joined: JoinGroupResponse,
}

impl Member {
    fn is_leader(&self) -> bool {
        self.joined.leader == self.joined.member_id
    }

    fn heartbeat(&mut self) -> ErrorCode {
        self.kafka.heartbeat("g", &self.joined)
    }

    /// Joins again under the same id, which waits for the others, and syncs.
    fn rejoin(&mut self) {
        self.joined = self.kafka.join("g", &self.joined.member_id.clone());
        let assignment = self.kafka.sync("g", &self.joined).unwrap();
        assert_eq!(assignment, self.joined.member_id);
    }
}

/// Joins `count` members of group `g` at the same time, through different connections.
fn members(address: SocketAddr, count: usize) -> Vec<Member> {
    let barrier = Arc::new(Barrier::new(count));
    let threads: Vec<_> = (0..count)
        .map(|_| {
            let barrier = Arc::clone(&barrier);
            thread::spawn(move || {
                let mut kafka = Kafka::connect(address);
                barrier.wait();
                let mut joined = kafka.join("g", "");
                assert_eq!(joined.error_code, 0);
                // All members share the generation once no sync asks for a rejoin.
                loop {
                    match kafka.sync("g", &joined) {
                        Ok(assignment) => {
                            assert_eq!(assignment, joined.member_id);
                            return Member { kafka, joined };
                        }
                        Err(ErrorCode::RebalanceInProgress) => {
                            joined = kafka.join("g", &joined.member_id);
                        }
                        Err(code) => panic!("{code}"),
                    }
                }
            })
        })
        .collect();
    threads
        .into_iter()
        .map(|thread| thread.join().unwrap())
        .collect()
}

/// Rejoins all members concurrently.
fn rejoin(members: Vec<Member>) -> Vec<Member> {
    let threads: Vec<_> = members
        .into_iter()
        .map(|mut member| {
            thread::spawn(move || {
                member.rejoin();
                member
            })
        })
        .collect();
    threads
        .into_iter()
        .map(|thread| thread.join().unwrap())
        .collect()
}

/// Shorter than the default session timeout.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A group forms within the initial delay; it is long enough for threads to start.
const DELAY: (&str, &str) = ("group.initial.rebalance.delay.ms", "500");

#[test]
fn three_members_rebalance_when_one_leaves() {
    let rig = Rig::start_with(&[DELAY]);
    let mut members = members(rig.kafka_address(), 3);
    assert_eq!(
        members.iter().filter(|member| member.is_leader()).count(),
        1
    );
    for member in &mut members {
        assert_eq!(member.heartbeat(), ErrorCode::None);
        let expected_members = if member.is_leader() { 3 } else { 0 };
        assert_eq!(member.joined.members.len(), expected_members);
    }
    let mut leaving = members.remove(0);
    let id = leaving.joined.member_id.clone();
    assert_eq!(leaving.kafka.leave("g", &id), ErrorCode::None);
    assert_eq!(leaving.kafka.leave("g", &id), ErrorCode::UnknownMemberId);
    for member in &mut members {
        assert_eq!(member.heartbeat(), ErrorCode::RebalanceInProgress);
    }
    let mut members = rejoin(members);
    let leader = members.iter().find(|member| member.is_leader()).unwrap();
    assert_eq!(leader.joined.members.len(), 2);
    for member in &mut members {
        assert_eq!(member.heartbeat(), ErrorCode::None);
    }
    assert!(rig.metric("millrace_group_rebalances_total") >= 2);
}

#[test]
fn a_member_is_removed_after_its_session_timeout() {
    let rig = Rig::start_with(&[DELAY, ("group.min.session.timeout.ms", "300")]);
    let mut silent = rig.kafka();
    let mut request = join("g", "");
    request.session_timeout_ms = 300;
    let Response::JoinGroup(response) = silent.call(7, request.clone()) else {
        panic!("unexpected response");
    };
    request.member_id = response.member_id;
    let Response::JoinGroup(joined) = silent.call(7, request) else {
        panic!("unexpected response");
    };
    silent.sync("g", &joined).unwrap();
    eventually_within(TIMEOUT, "the member's session expires", || {
        silent.heartbeat("g", &joined) == ErrorCode::UnknownMemberId || {
            // A heartbeat would keep it alive.
            thread::sleep(Duration::from_millis(800));
            false
        }
    });
}

#[test]
fn members_that_died_with_the_broker_expire_without_a_request() {
    let mut rig = Rig::start_with(&[DELAY, ("group.min.session.timeout.ms", "300")]);
    let mut kafka = rig.kafka();
    let mut request = join("g", "");
    request.session_timeout_ms = 1_000;
    let Response::JoinGroup(response) = kafka.call(7, request.clone()) else {
        panic!("unexpected response");
    };
    request.member_id = response.member_id;
    let Response::JoinGroup(joined) = kafka.call(7, request) else {
        panic!("unexpected response");
    };
    kafka.sync("g", &joined).unwrap();
    rig.kill();
    rig.restart();
    // Only metrics are requested, so the coordinator must wake by itself.
    let stable = "millrace_groups{type=\"classic\",state=\"Stable\"} 1";
    let empty = "millrace_groups{type=\"classic\",state=\"Empty\"} 1";
    eventually_within(TIMEOUT, "the group was loaded", || {
        let text = rig.metrics();
        text.contains(stable) || text.contains(empty)
    });
    eventually_within(TIMEOUT, "the group's member is removed", || {
        rig.metrics().contains(empty)
    });
}

#[test]
fn a_generation_survives_a_restart() {
    let mut rig = Rig::start_with(&[DELAY]);
    let mut member = members(rig.kafka_address(), 1).remove(0);
    rig.kill();
    rig.restart();
    member.kafka = rig.kafka();
    assert_eq!(
        member.heartbeat(),
        ErrorCode::None,
        "no member has to rejoin"
    );
    assert_eq!(
        member.kafka.sync("g", &member.joined).unwrap(),
        member.joined.member_id
    );
}

#[test]
fn a_join_from_a_closed_connection_does_not_block_the_group() {
    let rig = Rig::start_with(&[("group.initial.rebalance.delay.ms", "300")]);
    let mut first = rig.kafka();
    let Response::JoinGroup(response) = first.call(7, join("g", "")) else {
        panic!("unexpected response");
    };
    // The member disconnects while its join waits for the delay.
    first.send(7, join("g", &response.member_id)).unwrap();
    drop(first);
    let mut second = rig.kafka();
    let joined = second.join("g", "");
    assert_eq!(joined.error_code, 0);
    second.sync("g", &joined).unwrap();
}

#[test]
fn a_stop_does_not_wait_for_a_rebalance() {
    let mut rig = Rig::start_with(&[DELAY]);
    let mut member = members(rig.kafka_address(), 1).remove(0);
    let mut second = rig.kafka();
    let Response::JoinGroup(response) = second.call(7, join("g", "")) else {
        panic!("unexpected response");
    };
    // This join waits for the first member, which never rejoins.
    second.send(7, join("g", &response.member_id)).unwrap();
    eventually_within(TIMEOUT, "the rebalance has begun", || {
        member.heartbeat() == ErrorCode::RebalanceInProgress
    });
    rig.stop();
    // The join must not succeed, whether a response arrives or the connection closes first.
    if let Ok(Response::JoinGroup(reply)) = second.receive(ApiKey::JoinGroup, 7) {
        assert_eq!(
            ErrorCode::from_i16(reply.error_code),
            ErrorCode::NotCoordinator
        );
    }
}
