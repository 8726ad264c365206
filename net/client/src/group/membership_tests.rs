//! Tests group membership against scripted coordinator responses.

#![allow(clippy::unwrap_used, reason = "in tests a panic is the report")]

use std::time::{Duration, Instant};

use millrace_model::{ErrorCode, LogId, PartitionId, TopicId};
use millrace_wire::{AssignedPartitions, GroupAssignment, GroupHeartbeat};

use super::membership::{Effect, Input, Membership};
use super::{GroupOptions, GroupPartition};
use crate::ClientError;

const INTERVAL_MS: u32 = 5_000;

fn log(partition: u32) -> LogId {
    LogId {
        topic: TopicId([7; 16]),
        partition: PartitionId(partition),
    }
}

fn assignment(epoch: i32, partitions: &[u32]) -> Input {
    let assigned = AssignedPartitions {
        id: TopicId([7; 16]),
        topic: "orders".into(),
        partitions: partitions.to_vec(),
    };
    Input::Response(Ok(GroupAssignment {
        epoch,
        heartbeat_interval_ms: INTERVAL_MS,
        partitions: Some(vec![assigned]),
    }))
}

fn unchanged(epoch: i32) -> Input {
    Input::Response(Ok(GroupAssignment {
        epoch,
        heartbeat_interval_ms: INTERVAL_MS,
        partitions: None,
    }))
}

fn error(code: ErrorCode) -> Input {
    Input::Response(Err(ClientError::Broker {
        code,
        message: "no".into(),
    }))
}

fn released(partitions: &[u32]) -> Input {
    Input::Released(partitions.iter().map(|&partition| log(partition)).collect())
}

/// A membership with a clock, whose effects are formatted as strings.
struct Fixture {
    membership: Membership,
    started_at: Instant,
    now: Instant,
}

impl Fixture {
    fn start(options: &GroupOptions) -> Self {
        let now = Instant::now();
        Self {
            membership: Membership::new(now, options.heartbeat("m".into())),
            started_at: now,
            now,
        }
    }

    fn handle_input(&mut self, input: Input) -> Vec<String> {
        let mut effects = Vec::new();
        self.membership.handle(self.now, input, &mut effects);
        effects.iter().map(format_effect).collect()
    }

    /// Advances to the next deadline and returns its time and effects.
    fn wake(&mut self) -> (u128, Vec<String>) {
        self.now = self.membership.wake_at().expect("a deadline is set");
        let effects = self.handle_input(Input::Tick);
        (
            self.now.duration_since(self.started_at).as_millis(),
            effects,
        )
    }

    /// Returns a member that reads these partitions and has reported them to the coordinator.
    fn reading(options: &GroupOptions, partitions: &[u32]) -> Self {
        let mut fixture = Self::start(options);
        fixture.handle_input(Input::Tick);
        fixture.handle_input(assignment(1, partitions));
        fixture.handle_input(unchanged(1));
        fixture
    }
}

fn format_effect(effect: &Effect) -> String {
    let numbers = |partitions: &[GroupPartition]| {
        let numbers: Vec<_> = partitions
            .iter()
            .map(|partition| partition.log.partition.to_string())
            .collect();
        numbers.join(" ")
    };
    match effect {
        Effect::Heartbeat(heartbeat) => format_heartbeat(heartbeat),
        Effect::Start(partitions) => format!("start {}", numbers(partitions)),
        Effect::Release(partitions) => format!("release {}", numbers(partitions)),
        Effect::Lose(partitions) => format!("lose {}", numbers(partitions)),
        Effect::Joined => "joined".into(),
        Effect::Failed(error) => format!("failed {}", error.code()),
        Effect::Left => "left".into(),
    }
}

fn format_heartbeat(heartbeat: &GroupHeartbeat) -> String {
    let owned: Vec<_> = heartbeat
        .owned
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(ToString::to_string))
        .collect();
    format!("heartbeat {} owns [{}]", heartbeat.epoch, owned.join(" "))
}

fn options() -> GroupOptions {
    GroupOptions::new("g").topic("orders")
}

#[test]
fn a_member_joins_reports_its_partitions_and_heartbeats_at_the_interval() {
    let mut fixture = Fixture::start(&options());
    assert_eq!(fixture.handle_input(Input::Tick), ["heartbeat 0 owns []"]);
    assert_eq!(fixture.membership.epoch(), None);
    assert_eq!(
        fixture.handle_input(assignment(1, &[0, 1])),
        ["start 0 1", "joined", "heartbeat 1 owns [0 1]"]
    );
    assert_eq!(fixture.membership.epoch(), Some(1));
    assert!(fixture.handle_input(unchanged(1)).is_empty());
    let interval = u128::from(INTERVAL_MS);
    assert_eq!(
        fixture.wake(),
        (interval, vec!["heartbeat 1 owns [0 1]".into()])
    );
    // The same assignment again changes nothing.
    assert!(fixture.handle_input(assignment(1, &[0, 1])).is_empty());
    assert_eq!(fixture.wake().0, 2 * interval);
}

#[test]
fn a_partition_counts_as_owned_until_it_is_released() {
    let mut fixture = Fixture::reading(&options(), &[0, 1, 2]);
    fixture.wake();
    assert_eq!(fixture.handle_input(assignment(1, &[0])), ["release 1 2"]);
    let (_, effects) = fixture.wake();
    assert_eq!(
        effects,
        ["heartbeat 1 owns [0 1 2]"],
        "the partitions are not released yet"
    );
    // The release is not repeated when the coordinator repeats the assignment.
    assert!(fixture.handle_input(assignment(1, &[0])).is_empty());
    assert_eq!(
        fixture.handle_input(released(&[1, 2])),
        ["heartbeat 1 owns [0]"]
    );
    assert!(fixture.handle_input(unchanged(2)).is_empty());
    assert_eq!(fixture.membership.epoch(), Some(2));
}

#[test]
fn partitions_released_during_a_heartbeat_are_reported_by_the_next() {
    let mut fixture = Fixture::reading(&options(), &[0, 1]);
    fixture.wake();
    fixture.handle_input(assignment(1, &[0]));
    fixture.wake();
    assert!(
        fixture.handle_input(released(&[1])).is_empty(),
        "one at a time"
    );
    assert_eq!(fixture.handle_input(unchanged(1)), ["heartbeat 1 owns [0]"]);
}

#[test]
fn a_partition_reassigned_during_revocation_starts_afterwards() {
    let mut fixture = Fixture::reading(&options(), &[0, 1]);
    fixture.wake();
    assert_eq!(fixture.handle_input(assignment(1, &[0])), ["release 1"]);
    fixture.wake();
    assert!(fixture.handle_input(assignment(1, &[0, 1])).is_empty());
    assert_eq!(
        fixture.handle_input(released(&[1])),
        ["start 1", "heartbeat 1 owns [0 1]"]
    );
}

#[test]
fn a_fenced_member_rejoins_without_partitions() {
    for code in [ErrorCode::FencedMemberEpoch, ErrorCode::UnknownMemberId] {
        let mut fixture = Fixture::reading(&options(), &[0, 1]);
        fixture.wake();
        assert_eq!(
            fixture.handle_input(error(code)),
            ["lose 0 1", "heartbeat 0 owns []"]
        );
        assert_eq!(fixture.membership.epoch(), None);
        assert!(
            fixture.handle_input(released(&[0])).is_empty(),
            "the member does not own the partition"
        );
        assert_eq!(
            fixture.handle_input(assignment(5, &[1])),
            ["start 1", "joined", "heartbeat 5 owns [1]"]
        );
    }
}

#[test]
fn repeated_fencing_backs_off() {
    let mut fixture = Fixture::start(&options());
    fixture.handle_input(Input::Tick);
    assert!(
        fixture
            .handle_input(error(ErrorCode::UnknownMemberId))
            .is_empty()
    );
    assert_eq!(fixture.wake(), (100, vec!["heartbeat 0 owns []".into()]));
    fixture.handle_input(error(ErrorCode::UnknownMemberId));
    assert_eq!(fixture.wake().0, 300);
}

#[test]
fn retriable_errors_back_off_and_keep_the_partitions() {
    let mut fixture = Fixture::reading(&options(), &[0]);
    let (mut last, _) = fixture.wake();
    for wait in [100, 200, 400, 800, 1_000, 1_000] {
        assert!(
            fixture
                .handle_input(error(ErrorCode::CoordinatorNotAvailable))
                .is_empty()
        );
        let (at, effects) = fixture.wake();
        assert_eq!(
            (at - last, effects),
            (wait, vec!["heartbeat 1 owns [0]".into()])
        );
        last = at;
    }
    // A release does not shorten the backoff, and one success resets it.
    assert!(fixture.handle_input(assignment(1, &[])) == ["release 0"]);
    fixture.wake();
    fixture.handle_input(error(ErrorCode::CoordinatorNotAvailable));
    assert!(fixture.handle_input(released(&[0])).is_empty());
    assert_eq!(fixture.wake().1, ["heartbeat 1 owns []"]);
}

#[test]
fn a_member_recovers_from_a_lost_response() {
    let mut fixture = Fixture::reading(&options(), &[0, 1]);
    fixture.wake();
    // The coordinator has moved the member to epoch 2 with [0], but the response is lost.
    let broken = ClientError::Disconnected {
        broker: "127.0.0.1:1".parse().unwrap(),
        reason: "gone".into(),
    };
    assert!(
        fixture
            .handle_input(Input::Response(Err(broken)))
            .is_empty()
    );
    assert_eq!(fixture.wake().1, ["heartbeat 1 owns [0 1]"]);
    assert_eq!(fixture.handle_input(assignment(1, &[0])), ["release 1"]);
}

#[test]
fn a_fatal_error_is_reported_and_ends_the_membership() {
    let mut fixture = Fixture::start(&options());
    fixture.handle_input(Input::Tick);
    assert_eq!(
        fixture.handle_input(error(ErrorCode::UnsupportedAssignor)),
        ["failed UNSUPPORTED_ASSIGNOR"]
    );
    assert_eq!(fixture.membership.wake_at(), None);
    assert!(fixture.handle_input(Input::Leave).is_empty());
}

#[test]
fn an_unresolved_topic_name_is_requested_again_soon() {
    let mut fixture = Fixture::start(&options());
    fixture.handle_input(Input::Tick);
    let unnamed = AssignedPartitions {
        id: TopicId([7; 16]),
        topic: String::new(),
        partitions: vec![0],
    };
    let response = GroupAssignment {
        epoch: 1,
        heartbeat_interval_ms: INTERVAL_MS,
        partitions: Some(vec![unnamed]),
    };
    assert_eq!(
        fixture.handle_input(Input::Response(Ok(response))),
        ["joined"]
    );
    assert_eq!(fixture.wake(), (100, vec!["heartbeat 1 owns []".into()]));
    assert_eq!(
        fixture.handle_input(assignment(1, &[0])),
        ["start 0", "heartbeat 1 owns [0]"]
    );
}

#[test]
fn leaving_waits_for_the_response_in_flight() {
    let mut fixture = Fixture::reading(&options(), &[0]);
    assert_eq!(fixture.handle_input(Input::Leave), ["heartbeat -1 owns []"]);
    assert_eq!(fixture.handle_input(unchanged(-1)), ["left"]);

    let mut fixture = Fixture::reading(&options(), &[0]);
    fixture.wake();
    assert!(fixture.handle_input(Input::Leave).is_empty());
    assert_eq!(
        fixture.handle_input(assignment(2, &[0])),
        ["heartbeat -1 owns []"]
    );
    // The same holds if no response arrives.
    assert_eq!(
        fixture.handle_input(error(ErrorCode::CoordinatorNotAvailable)),
        ["left"]
    );

    let mut fixture = Fixture::reading(&options().instance("till-1"), &[0]);
    assert_eq!(fixture.handle_input(Input::Leave), ["heartbeat -2 owns []"]);
}

#[test]
fn a_stalled_application_releases_its_partitions_and_can_rejoin() {
    let mut fixture = Fixture::reading(&options(), &[0, 1]);
    assert_eq!(
        fixture.handle_input(Input::Stalled),
        ["lose 0 1", "heartbeat -1 owns []"]
    );
    assert!(fixture.handle_input(unchanged(-1)).is_empty());
    assert_eq!(fixture.membership.wake_at(), None, "away");
    fixture.now += Duration::from_secs(60);
    assert_eq!(
        fixture.handle_input(Input::Resumed),
        ["heartbeat 0 owns []"]
    );
    assert_eq!(
        fixture.handle_input(assignment(9, &[0])),
        ["start 0", "joined", "heartbeat 9 owns [0]"]
    );

    // The consumer resumes before the response to its leave arrives.
    fixture.handle_input(unchanged(9));
    fixture.handle_input(Input::Stalled);
    assert!(fixture.handle_input(Input::Resumed).is_empty());
    assert_eq!(fixture.handle_input(unchanged(-1)), ["heartbeat 0 owns []"]);

    // The consumer never resumes.
    let mut fixture = Fixture::reading(&options(), &[0]);
    fixture.handle_input(Input::Stalled);
    fixture.handle_input(unchanged(-1));
    assert_eq!(fixture.handle_input(Input::Leave), ["left"]);
}
