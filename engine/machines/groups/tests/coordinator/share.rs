//! Share groups: membership, and the changes that the coordinator sends to the leaders.

use std::sync::Arc;

use millrace_groups::share::StartOffset::{Earliest, EndAt};
use millrace_groups::share::StateChange::{Delete, Initialize};
use millrace_groups::share::{
    JOIN_WAIT_MS, PendingChange, STATE_CHANGE_TIMEOUT_MS, ShareHeartbeat, ShareOperation,
    StartOffset, StateChange,
};
use millrace_groups::{
    Client, Coordinator, Effect, GroupSettings, Input, LogBatch, Record, Request, Response, Ticket,
    TopicImage, TopicsImage,
};
use millrace_model::{ErrorCode, LeaderEpoch, LogId, Offset, PartitionId, Timestamp, TopicId};

/// A coordinator with the group `g` and the topic `t`, whose writes are durable at once.
struct World {
    coordinator: Coordinator,
    topics: Arc<TopicsImage>,
    log: Vec<Record>,
    log_start: usize,
    now: i64,
    tickets: u64,
    responses: Vec<(Ticket, Response)>,
    is_sending: bool,
}

fn coordinator() -> Coordinator {
    let mut settings = GroupSettings::default();
    settings.share.max_size = 2;
    Coordinator::new(settings, 1)
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            coordinator: coordinator(),
            topics: Arc::default(),
            log: Vec::new(),
            log_start: 0,
            now: 0,
            tickets: 0,
            responses: Vec::new(),
            is_sending: false,
        };
        world.fail_over();
        world.set_topic(1, 2);
        world
    }

    fn fail_over(&mut self) {
        let (before, now) = (self.coordinator.snapshot(), Timestamp(self.now));
        (self.coordinator, self.is_sending) = (coordinator(), false);
        for record in &self.log[self.log_start..] {
            self.coordinator
                .replay(&record.key, record.value.as_deref(), now)
                .expect("a valid record");
        }
        assert_eq!(self.coordinator.snapshot(), before);
        self.coordinator
            .replayed_to(LeaderEpoch(0), Offset(self.log.len() as u64));
        let mut effects = Vec::new();
        self.coordinator
            .loaded(now, Arc::clone(&self.topics), &mut effects);
        self.execute(effects);
    }

    fn checkpoint(&mut self) {
        self.log_start = self.log.len();
        for batch in self.coordinator.snapshot() {
            self.append(batch);
        }
    }

    fn append(&mut self, batch: LogBatch) {
        let LogBatch::Records(records) = batch else {
            panic!("{batch:?}")
        };
        self.log.extend(records);
    }

    fn set_topic(&mut self, id: u8, partitions: u32) {
        let (mut image, id) = (TopicsImage::default(), TopicId([id; 16]));
        image
            .by_name
            .insert("t".to_owned(), TopicImage { id, partitions });
        image.by_id.insert(id, "t".to_owned());
        self.topics = Arc::new(image);
        self.feed(Input::Topics(Arc::clone(&self.topics)));
    }

    fn feed(&mut self, input: Input) {
        let mut effects = Vec::new();
        self.coordinator
            .handle(Timestamp(self.now), input, &mut effects);
        self.execute(effects);
    }

    fn execute(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Append { write, batch } => {
                    self.append(batch);
                    self.feed(Input::Written(write));
                }
                Effect::Respond { ticket, response } => self.responses.push((ticket, response)),
                Effect::SendShareChanges { .. } => self.is_sending = true,
                Effect::WakeAt(_) => {}
            }
        }
    }

    fn advance(&mut self, ms: i64) {
        self.now += ms;
        self.feed(Input::Tick);
    }

    fn call(&mut self, request: Request) -> Option<Response> {
        self.tickets += 1;
        let (ticket, client) = (Ticket(self.tickets), Client::default());
        self.feed(Input::Request {
            ticket,
            client,
            request,
        });
        let at = self.responses.iter().position(|it| it.0 == ticket)?;
        Some(self.responses.remove(at).1)
    }

    fn operate(&mut self, operation: ShareOperation) -> Option<Response> {
        self.call(Request::Share {
            group: "g".to_owned(),
            operation,
        })
    }

    fn delete(&mut self) -> Option<Response> {
        self.call(Request::Delete {
            group: "g".to_owned(),
        })
    }

    /// Returns the member epoch, the interval and the assignment.
    fn heartbeat(
        &mut self,
        member: &str,
        member_epoch: i32,
    ) -> Result<(i32, u32, Option<Vec<u32>>), ErrorCode> {
        let heartbeat = ShareHeartbeat {
            group: "g".to_owned(),
            member: member.to_owned(),
            member_epoch,
            rack: None,
            subscribed_topics: (member_epoch == 0).then(|| vec!["t".to_owned()]),
        };
        match self.call(Request::ShareHeartbeat(heartbeat)) {
            Some(Response::ConsumerHeartbeat {
                member_epoch,
                heartbeat_interval_ms,
                assignment,
                ..
            }) => {
                let partitions = assignment
                    .map(|topics| topics.into_iter().flat_map(|it| it.partitions).collect());
                Ok((member_epoch, heartbeat_interval_ms, partitions))
            }
            other => Err(code(other)),
        }
    }

    /// Returns the changes that the caller would send now.
    fn pending(&mut self) -> Vec<PendingChange> {
        let response = self
            .is_sending
            .then(|| self.operate(ShareOperation::PendingChanges));
        let changes = match response.flatten() {
            Some(Response::ShareChanges(changes)) => changes,
            _ => Vec::new(),
        };
        self.is_sending = !changes.is_empty();
        changes
    }

    fn commit(&mut self) -> Vec<StateChange> {
        let pending = self.pending();
        self.operate(ShareOperation::Committed(pending.clone()));
        assert_eq!(self.pending(), []);
        pending.iter().map(|it| it.change).collect()
    }
}

fn code(response: Option<Response>) -> ErrorCode {
    let Some(Response::Failed(failure)) = response else {
        panic!("{response:?}")
    };
    failure.code
}

fn reset(offset: u64) -> ShareOperation {
    let log = LogId {
        topic: TopicId([1; 16]),
        partition: PartitionId(0),
    };
    ShareOperation::Reset(vec![(log, StartOffset::Offset(Offset(offset)))])
}

#[test]
fn partitions_are_assigned_once_initialized_and_again_after_a_lost_response() {
    let mut world = World::new();
    assert_eq!(world.heartbeat("a", 1), Err(ErrorCode::GroupIdNotFound));
    assert_eq!(world.heartbeat("", 0), Err(ErrorCode::InvalidRequest));
    assert_eq!(world.coordinator.groups(), 0);
    assert_eq!(world.heartbeat("a", 0), Ok((1, 100, Some(vec![]))));
    assert_eq!(world.heartbeat("a", 1), Ok((1, 100, None)));
    assert_eq!(world.commit(), [Initialize(EndAt(Timestamp(0))); 2]);
    for _ in 0..2 {
        assert_eq!(world.heartbeat("a", 1), Ok((2, 5_000, Some(vec![0, 1]))));
    }
    assert_eq!(world.heartbeat("a", 2), Ok((2, 5_000, None)));
    assert_eq!(world.heartbeat("b", 0), Ok((3, 5_000, Some(vec![1]))));
    assert_eq!(world.heartbeat("a", 2), Ok((3, 5_000, Some(vec![0]))));
    assert_eq!(world.heartbeat("a", 1), Err(ErrorCode::FencedMemberEpoch));
    assert_eq!(world.heartbeat("c", 0), Err(ErrorCode::GroupMaxSizeReached));
    world.fail_over();
    world.advance(44_000);
    assert_eq!(world.heartbeat("a", 3), Ok((4, 5_000, Some(vec![0]))));
    world.advance(1_000);
    assert_eq!(world.heartbeat("b", 3), Err(ErrorCode::UnknownMemberId));
    assert_eq!(world.heartbeat("a", 4), Ok((5, 5_000, Some(vec![0, 1]))));
}

#[test]
fn only_a_recent_subscription_waits_for_its_start_offsets() {
    let mut world = World::new();
    world.advance(7);
    assert!(world.heartbeat("a", 0).is_ok());
    assert_eq!(world.operate(ShareOperation::AwaitStartOffsets), None);
    world.advance(JOIN_WAIT_MS);
    assert_eq!(
        world.operate(ShareOperation::AwaitStartOffsets),
        Some(Response::Done)
    );
    assert_eq!(world.responses, []);
    assert_eq!(world.commit(), [Initialize(EndAt(Timestamp(7))); 2]);
    assert!(matches!(world.responses[..], [(_, Response::Done)]));
}

#[test]
fn added_partitions_and_recreated_topics_start_at_their_beginning() {
    let mut world = World::new();
    assert!(world.heartbeat("a", 0).is_ok() && world.heartbeat("a", -1).is_ok());
    assert_eq!(world.commit(), [Initialize(EndAt(Timestamp(0))); 2]);
    world.set_topic(1, 3);
    world.checkpoint();
    world.fail_over();
    world.advance(1 << 40);
    assert!(world.heartbeat("b", 0).is_ok());
    assert_eq!(world.commit(), [Initialize(Earliest)]);
    world.set_topic(1, 4);
    assert_eq!(world.commit(), [Initialize(Earliest)]);
    world.set_topic(2, 1);
    assert_eq!(world.commit(), [Initialize(Earliest)]);
    let listed = world.operate(ShareOperation::ListPartitions);
    assert!(matches!(listed, Some(Response::SharePartitions(logs)) if logs.len() == 1));
}

#[test]
fn an_empty_group_follows_its_topic_until_its_offsets_are_deleted() {
    let mut world = World::new();
    assert!(world.heartbeat("a", 0).is_ok() && world.heartbeat("a", -1).is_ok());
    world.commit();
    world.topics = Arc::default();
    world.fail_over();
    world.checkpoint();
    world.fail_over();
    for partitions in [1, 2] {
        world.set_topic(2, partitions);
        assert_eq!(world.commit(), [Initialize(Earliest)]);
    }
    world.operate(ShareOperation::DeleteTopics(vec![TopicId([2; 16])]));
    assert_eq!(world.commit(), [Delete; 2]);
    world.set_topic(3, 1);
    assert_eq!(world.pending(), []);
}

#[test]
fn a_reset_outlives_its_request_and_its_coordinator() {
    let mut world = World::new();
    assert_eq!(world.operate(reset(5)), None);
    let first = world.pending();
    world.advance(STATE_CHANGE_TIMEOUT_MS);
    assert_eq!(
        code(world.responses.pop().map(|it| it.1)),
        ErrorCode::RequestTimedOut
    );
    world.fail_over();
    assert_eq!(world.pending(), first);
    assert_eq!(world.operate(reset(7)), None);
    world.operate(ShareOperation::Committed(first));
    assert_eq!(world.responses, []);
    assert_eq!(world.commit(), [Initialize(StartOffset::Offset(Offset(7)))]);
    assert!(matches!(world.responses[..], [(_, Response::Done)]));
    assert!(world.heartbeat("a", 0).is_ok());
    assert_eq!(
        world.commit(),
        [Initialize(EndAt(Timestamp(STATE_CHANGE_TIMEOUT_MS)))]
    );
    assert_eq!(code(world.operate(reset(1))), ErrorCode::NonEmptyGroup);
    assert_eq!(code(world.delete()), ErrorCode::NonEmptyGroup);
    assert!(world.heartbeat("a", -1).is_ok());
    assert_eq!(world.delete(), None);
    assert_eq!(world.commit(), [Delete; 2]);
    assert_eq!(world.coordinator.snapshot(), []);
}

#[test]
fn state_epochs_never_decrease_and_no_state_outlives_its_group() {
    for seed in 0..300 {
        let (mut world, mut random) = (World::new(), fastrand::Rng::with_seed(seed));
        let mut leaders = [(0, Delete); 2];
        for _ in 0..100 {
            match random.u8(..8) {
                0 => drop(world.operate(reset(random.u64(..9)))),
                1 => drop(world.delete()),
                2 => drop(world.operate(ShareOperation::DeleteTopics(vec![TopicId([1; 16])]))),
                3 => world.checkpoint(),
                4 => world.fail_over(),
                5 => drop(world.heartbeat("a", -1)),
                6 => {
                    let assigned = world
                        .heartbeat("a", 0)
                        .ok()
                        .and_then(|it| it.2)
                        .expect("an assignment");
                    assert!(
                        assigned.iter().all(|at| leaders[*at as usize].1 != Delete),
                        "seed {seed}"
                    );
                }
                _ => {}
            }
            for sent in world.pending() {
                let (leader, next) = (
                    &mut leaders[sent.log.partition.0 as usize],
                    (sent.state_epoch, sent.change),
                );
                assert!(next == *leader || next.0 > leader.0, "seed {seed}");
                if random.bool() {
                    *leader = next;
                    if random.bool() {
                        world.operate(ShareOperation::Committed(vec![sent]));
                    }
                }
            }
            assert!(
                world.coordinator.groups() > 0 || leaders.iter().all(|it| it.1 == Delete),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn only_initialized_partitions_are_restored_and_a_deletion_fences_that() {
    let mut world = World::new();
    world.operate(reset(5));
    let first = world.pending()[0];
    let restore = || ShareOperation::Restore(vec![first.log]);
    let no_changes = Some(Response::ShareChanges(Vec::new()));
    assert_eq!(world.operate(restore()), no_changes);
    world.commit();
    let Some(Response::ShareChanges(restored)) = world.operate(restore()) else {
        panic!("no changes")
    };
    assert!(restored[0].state_epoch > first.state_epoch);
    assert_eq!(world.pending(), []);
    world.delete();
    assert!(world.pending()[0].state_epoch > restored[0].state_epoch);
    assert_eq!(world.operate(restore()), no_changes);
    world.commit();
    assert_eq!(code(world.operate(restore())), ErrorCode::GroupIdNotFound);
}
