//! Request validation, fencing, group-wide statuses and commit epochs.

use millrace_groups::streams::{StatusCode, StreamsHeartbeat, Task};
use millrace_groups::{
    ClientOffset, CommitOffset, CommittedOffset, PartitionCommit, Request, TransactionalCommit,
};
use millrace_model::ErrorCode::{
    self, FencedMemberEpoch, GroupIdNotFound, GroupMaxSizeReached, IllegalGeneration,
    InvalidRequest, NonEmptyGroup, StaleMemberEpoch, UnknownMemberId,
};
use millrace_model::{ProducerEpoch, ProducerId};

use crate::streams::rig::{REBALANCE_TIMEOUT_MS, Rig, codes, subtopology_reading, thread};

type Fault = fn(&mut StreamsHeartbeat);

fn set_owned_task(request: &mut StreamsHeartbeat, subtopology: &str, partition: u32) {
    let task = Task {
        subtopology: subtopology.into(),
        partition,
    };
    request.owned.as_mut().unwrap().active.insert(task);
}

#[test]
fn invalid_heartbeats_are_rejected() {
    let (mut rig, mut a) = (Rig::stateful(2), thread("a"));
    rig.settings.streams.max_size = 1;
    rig.reload();
    let join = rig.request(&a);
    rig.heartbeat(&mut a);
    let later_request = rig.request(&a);
    let cases: [(_, Fault, ErrorCode); 15] = [
        (&join, |it| drop(it.topology.take()), InvalidRequest),
        (&join, |it| drop(it.process.take()), InvalidRequest),
        (&join, |it| it.rebalance_timeout_ms = None, InvalidRequest),
        (&join, |it| set_owned_task(it, "0", 0), InvalidRequest),
        (&join, |it| it.member.clear(), InvalidRequest),
        (&join, |it| it.member = "m".repeat(256), InvalidRequest),
        (&join, |it| it.member_epoch = 1, InvalidRequest),
        (&join, |it| it.member.push('2'), GroupMaxSizeReached),
        (
            &later_request,
            |it| set_owned_task(it, "0", 2),
            InvalidRequest,
        ),
        (
            &later_request,
            |it| set_owned_task(it, "1", 0),
            InvalidRequest,
        ),
        (
            &later_request,
            |it| it.process = Some("b".into()),
            InvalidRequest,
        ),
        (&later_request, |it| it.member_epoch = -2, InvalidRequest),
        (&later_request, |it| it.member_epoch += 1, FencedMemberEpoch),
        (&later_request, |it| it.member.push('2'), UnknownMemberId),
        (&later_request, |it| it.group.push('2'), GroupIdNotFound),
    ];
    for (request, fault, code) in cases {
        let mut request = request.clone();
        fault(&mut request);
        assert_eq!(rig.send(request.clone()), Err(code), "{request:?}");
    }
}

#[test]
fn the_topology_changes_only_after_the_group_is_deleted() {
    let mut rig = Rig::stateful(2);
    let delete = Request::Delete { group: "g".into() };
    rig.heartbeat(&mut thread("a"));
    assert_eq!(rig.call(delete.clone()), Err(NonEmptyGroup));
    rig.leave(&thread("a"));
    rig.topology.subtopologies = vec![subtopology_reading("0", &["in"])];
    assert_eq!(rig.try_heartbeat(&mut thread("a")), Err(InvalidRequest));
    rig.call(delete).unwrap();
    rig.reload();
    rig.settle(&mut [thread("a")]);
}

#[test]
fn slow_and_silent_members_are_removed_also_after_a_load() {
    let (mut rig, [mut a, mut b]) = (Rig::stateful(2), ["a", "b"].map(thread));
    rig.heartbeat(&mut a);
    rig.heartbeat(&mut b);
    rig.send(rig.request(&a)).unwrap();
    rig.reload();
    rig.advance(REBALANCE_TIMEOUT_MS - 1);
    rig.send(rig.request(&a)).unwrap();
    rig.advance(1);
    assert_eq!(rig.try_heartbeat(&mut a), Err(UnknownMemberId));
    rig.heartbeat(&mut b);
    assert_eq!(b.running.active.len(), 2);
    rig.reload();
    rig.advance(45_000);
    assert_eq!(rig.describe().members, []);
}

#[test]
fn the_first_assignment_is_delayed() {
    let (mut rig, mut threads) = (Rig::stateful(2), ["a", "b"].map(thread));
    rig.settings.streams.initial_rebalance_delay_ms = 3_000;
    rig.reload();
    for thread in &mut threads {
        assert_eq!(
            codes(&rig.heartbeat(thread)),
            [StatusCode::AssignmentDelayed]
        );
        assert!(thread.running.active.is_empty());
        rig.advance(1_500);
    }
    for thread in &mut threads {
        assert_eq!(codes(&rig.heartbeat(thread)), []);
        assert_eq!(thread.running.active.len(), 1);
    }
}

#[test]
fn a_shutdown_request_lasts_until_the_group_is_empty() {
    let (mut rig, mut threads) = (Rig::stateful(2), ["a", "b"].map(thread));
    rig.settle(&mut threads);
    let leave = StreamsHeartbeat {
        member_epoch: -1,
        shutdown_application: true,
        ..rig.request(&threads[0])
    };
    rig.send(leave).unwrap();
    assert_eq!(
        codes(&rig.heartbeat(&mut threads[1])),
        [StatusCode::ShutdownApplication]
    );
    rig.leave(&threads[1]);
    assert_eq!(codes(&rig.heartbeat(&mut thread("c"))), []);
}

fn commit(epoch: i32, partition: u32) -> CommitOffset {
    let committed = CommittedOffset {
        offset: ClientOffset(7),
        leader_epoch: None,
        metadata: String::new(),
    };
    CommitOffset {
        group: "g".into(),
        generation_or_epoch: epoch,
        member: "a".into(),
        instance: None,
        retention_ms: None,
        offsets: vec![PartitionCommit {
            topic: "in".into(),
            partition,
            committed,
        }],
    }
}

#[test]
fn an_older_epoch_commits_only_tasks_owned_since_then() {
    let (mut rig, mut threads) = (Rig::stateful(2), ["a", "b"].map(thread));
    let errors =
        |rig: &mut Rig, epoch| [0, 1].map(|it| rig.call(Request::Commit(commit(epoch, it))).err());
    let first = rig.heartbeat(&mut threads[0]).member_epoch;
    rig.settle(&mut threads);
    assert_eq!(errors(&mut rig, first), [None, Some(StaleMemberEpoch)]);
    rig.leave(&threads[1]);
    let last = rig.heartbeat(&mut threads[0]).member_epoch;
    rig.log = rig.snapshot();
    rig.reload();
    assert_eq!(errors(&mut rig, first), [None, Some(StaleMemberEpoch)]);
    assert_eq!(errors(&mut rig, last), [None; 2]);
    assert_eq!(errors(&mut rig, last + 1), [Some(StaleMemberEpoch); 2]);
    for (partition, error) in [(0, None), (1, Some(IllegalGeneration))] {
        let request = TransactionalCommit {
            commit: commit(first, partition),
            producer: ProducerId(1),
            epoch: ProducerEpoch(0),
        };
        assert_eq!(rig.call(Request::CommitInTransaction(request)).err(), error);
    }
}
