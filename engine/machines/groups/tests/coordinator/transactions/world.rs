//! A driver that maintains its log as the broker does, and clients that send every offset request.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use millrace_groups::{
    Client, ClientOffset, CommitOffset, CommittedOffset, Coordinator, DescribedOffset, Effect,
    Failure, FetchOffsets, GroupRecord, GroupSettings, Input, LogBatch, PartitionCommit, Request,
    Response, Ticket, TopicImage, TopicsImage, TransactionalCommit, WriteId,
};
use millrace_model::{
    CoordinatorEpoch, ErrorCode, ProducerEpoch, ProducerId, Timestamp, TopicId, TransactionFlow,
    TransactionMarker, TransactionResult,
};

use super::log::{self, replay};
use super::oracle::{Event, Key, Oracle};

const GROUPS: [&str; 3] = ["f", "g", "h"];
/// Topics and their partition counts. The second is deleted and recreated.
const TOPICS: [(&str, u32); 2] = [("a", 2), ("b", 1)];
const PRODUCERS: usize = 3;
const RETENTION_MS: i64 = 1_000;

pub(crate) struct World {
    random: fastrand::Rng,
    now: i64,
    settings: GroupSettings,
    coordinator: Coordinator,
    topics: Arc<TopicsImage>,
    log: Vec<LogBatch>,
    in_flight: VecDeque<(WriteId, LogBatch)>,
    /// The number of durable writes across all coordinator restarts.
    durable: u64,
    wake_at: Option<i64>,
    next_ticket: u64,
    /// The expected response, and the number of writes that must be durable before it.
    waiting: BTreeMap<Ticket, (Response, u64)>,
    epochs: [i16; PRODUCERS],
    /// An earlier commit that may be repeated.
    earlier_commit: Option<CommitOffset>,
    oracle: Oracle,
    pub(crate) trace: Vec<String>,
    pub(crate) event_counts: EventCounts,
}

/// Event counts, which let a test check its coverage.
#[derive(Debug, Default)]
pub(crate) struct EventCounts {
    pub(crate) restarts: usize,
    pub(crate) checkpoints: usize,
    pub(crate) interrupted_checkpoints: usize,
    pub(crate) expired: usize,
    pub(crate) committed_by_marker: usize,
    pub(crate) superseded: usize,
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let settings = GroupSettings {
            offsets_retention_ms: RETENTION_MS.unsigned_abs(),
            ..GroupSettings::default()
        };
        let mut world = Self {
            random: fastrand::Rng::with_seed(seed),
            now: 1_000_000,
            coordinator: Coordinator::new(settings.clone(), seed),
            settings,
            topics: Arc::new(topics(TOPICS.len())),
            log: Vec::new(),
            in_flight: VecDeque::new(),
            durable: 0,
            wake_at: None,
            next_ticket: 0,
            waiting: BTreeMap::new(),
            epochs: [0; PRODUCERS],
            earlier_commit: None,
            oracle: Oracle::default(),
            trace: Vec::new(),
            event_counts: EventCounts::default(),
        };
        world.load();
        world
    }

    /// Performs one random action, advances time and compares the state with the oracle.
    pub(crate) fn step(&mut self) {
        match self.random.u32(..100) {
            0..25 => self.commit(),
            25..55 => self.stage(),
            55..70 => {
                let producer = self.random.usize(..PRODUCERS);
                let is_commit = self.random.u8(..4) > 0;
                self.end_transaction(producer, is_commit);
            }
            70..74 => self.delete_offsets(),
            74..76 => self.delete_group(),
            76..78 => self.toggle_topic(),
            78..84 => self.checkpoint(),
            84..88 => self.crash(),
            _ => {}
        }
        // Most steps happen within the same millisecond.
        let is_long = self.random.u8(..16) == 0;
        let max_ms = if is_long { RETENTION_MS } else { 1 };
        self.advance_time(max_ms);
        let group = self.random_group();
        self.fetch(group);
        self.check();
    }

    /// Checks that no state remains after all transactions have ended and all offsets have expired.
    pub(crate) fn finish(&mut self) {
        for producer in 0..PRODUCERS {
            self.end_transaction(producer, true);
        }
        self.event_counts.committed_by_marker = self.oracle.current.committed_by_marker;
        self.event_counts.superseded = self.oracle.current.superseded;
        let end = self.now + 3 * RETENTION_MS;
        while self.now < end {
            self.advance_time(RETENTION_MS / 4);
        }
        assert_eq!(self.coordinator.groups(), 0);
        assert!(self.coordinator.snapshot().is_empty());
        self.complete_writes(self.in_flight.len());
        assert!(self.waiting.is_empty(), "{:?}", self.waiting);
    }

    fn commit(&mut self) {
        let (commit, results) = self.random_offsets();
        let events = offset_events(&commit, &results, Event::Commit);
        self.write(
            Request::Commit(commit),
            Response::Committed(results),
            &events,
        );
    }

    fn stage(&mut self) {
        let producer = self.random.usize(..PRODUCERS);
        let (id, epoch) = (producer_id(producer), ProducerEpoch(self.epochs[producer]));
        let (commit, results) = self.random_offsets();
        let stage = |key, offset| Event::Stage(id.0, key, offset);
        let events = offset_events(&commit, &results, stage);
        let request = Request::CommitInTransaction(TransactionalCommit {
            commit,
            producer: id,
            epoch,
        });
        self.write(request, Response::Committed(results), &events);
    }

    /// Ends a transaction in either transaction version, even if none is open.
    fn end_transaction(&mut self, producer: usize, is_commit: bool) {
        let flow = match self.random.bool() {
            true => TransactionFlow::Tv1,
            false => TransactionFlow::Tv2,
        };
        self.epochs[producer] += i16::from(flow == TransactionFlow::Tv2);
        let marker = TransactionMarker {
            producer: producer_id(producer),
            epoch: ProducerEpoch(self.epochs[producer]),
            result: match is_commit {
                true => TransactionResult::Commit,
                false => TransactionResult::Abort,
            },
            coordinator_epoch: CoordinatorEpoch(0),
        };
        let event = Event::End {
            producer: marker.producer.0,
            is_commit,
        };
        let request = Request::EndTransaction { marker, flow };
        self.write(request, Response::Done, &[event]);
    }

    fn delete_offsets(&mut self) {
        let group = self.random_group();
        let key = self.random_key(group);
        let existing = self.keys_of(|(key_group, ..)| *key_group == group);
        let response = match existing.is_empty() {
            true => failed(ErrorCode::GroupIdNotFound),
            false => Response::OffsetsDeleted(vec![ErrorCode::None]),
        };
        let removed = existing.get(&key).map(|key| Event::Remove(*key));
        let request = Request::DeleteOffsets {
            group: group.to_owned(),
            partitions: vec![(key.1.to_owned(), key.2)],
        };
        self.write(request, response, removed.as_slice());
    }

    fn delete_group(&mut self) {
        let group = self.random_group();
        let existing = self.keys_of(|(key_group, ..)| *key_group == group);
        let response = match existing.is_empty() {
            true => failed(ErrorCode::GroupIdNotFound),
            false => Response::Done,
        };
        let removed: Vec<Event> = existing.into_iter().map(Event::Remove).collect();
        let group = group.to_owned();
        self.write(Request::Delete { group }, response, &removed);
    }

    /// Deletes a topic, or recreates it once the deletion is durable.
    fn toggle_topic(&mut self) {
        let exists = self.topics.by_name.len() == TOPICS.len();
        if exists {
            self.topics = Arc::new(topics(TOPICS.len() - 1));
        } else {
            self.complete_writes(self.in_flight.len());
            self.topics = Arc::new(topics(TOPICS.len()));
        }
        let appended = self.handle_input(Input::Topics(Arc::clone(&self.topics)));
        self.check_topic_deletion(appended);
    }

    /// Appends a checkpoint when no write is in flight, and trims the earlier log. A crash may
    /// interrupt it.
    fn checkpoint(&mut self) {
        self.complete_writes(self.in_flight.len());
        let max = self.random.usize(1..5);
        let parts = log::split_checkpoint(self.coordinator.snapshot(), max);
        let written = match self.random.bool() {
            true => parts.len(),
            false => self.random.usize(..=parts.len()),
        };
        self.trace
            .push(format!("{} checkpoint, {written} of {parts:?}", self.now));
        if written == parts.len() {
            self.log = parts;
            self.event_counts.checkpoints += 1;
        } else {
            self.log.extend(parts.into_iter().take(written));
            self.event_counts.interrupted_checkpoints += usize::from(written > 0);
            self.crash();
        }
    }

    /// Kills the coordinator. Writes in flight may or may not reach the log.
    fn crash(&mut self) {
        let surviving_writes = self.random.usize(..=self.in_flight.len());
        self.make_durable(surviving_writes);
        self.in_flight.clear();
        self.waiting.clear();
        self.oracle.crash();
        self.trace.push(format!("{} crash", self.now));
        self.event_counts.restarts += 1;
        self.coordinator = replay(&self.settings, 0, &self.log);
        self.load();
    }

    fn load(&mut self) {
        self.wake_at = None;
        let mut effects = Vec::new();
        let topics = Arc::clone(&self.topics);
        self.coordinator
            .loaded(Timestamp(self.now), topics, &mut effects);
        let appended = self.apply_effects(effects);
        self.check_topic_deletion(appended);
    }

    fn advance_time(&mut self, max_ms: i64) {
        self.now += self.random.i64(0..=max_ms);
        let count = self.random.usize(..=self.in_flight.len());
        self.complete_writes(count);
        if self.wake_at.is_some_and(|at| at <= self.now) {
            self.wake_at = None;
            let oracle = &self.oracle.current;
            let committed = oracle.committed.iter();
            let old = committed.filter(|(_, sent)| self.now - sent.at >= RETENTION_MS);
            let may_expire: BTreeSet<Key> = old
                .map(|(key, _)| *key)
                .filter(|key| !oracle.is_pending(*key))
                .collect();
            let appended = self.handle_input(Input::Tick);
            let expired = self.record_removals(appended);
            assert!(
                expired.is_subset(&may_expire),
                "{expired:?} of {may_expire:?}"
            );
            self.event_counts.expired += expired.len();
        }
    }

    fn fetch(&mut self, group: &'static str) {
        let require_stable = self.random.bool();
        let fetches_all = self.random.bool();
        let offsets = &self.oracle.current;
        let keys: Vec<Key> = match fetches_all {
            true => offsets.keys().into_iter().collect(),
            false => TOPICS.map(|(topic, _)| (group, topic, 0)).to_vec(),
        };
        let described = keys.iter().filter(|key| key.0 == group).map(|key| {
            let is_unstable = require_stable && offsets.is_pending(*key);
            let sent = offsets.committed.get(key).filter(|_| !is_unstable);
            DescribedOffset {
                topic: key.1.to_owned(),
                partition: key.2,
                committed: sent.map(|sent| committed(sent.offset)),
                error: match is_unstable {
                    true => ErrorCode::UnstableOffsetCommit,
                    false => ErrorCode::None,
                },
            }
        });
        let is_reported = |offset: &DescribedOffset| {
            let is_empty = offset.committed.is_none() && offset.error == ErrorCode::None;
            !fetches_all || !is_empty
        };
        let response = Response::Offsets(described.filter(is_reported).collect());
        let partitions = keys.iter().map(|key| (key.1.to_owned(), vec![key.2]));
        let request = Request::FetchOffsets(FetchOffsets {
            group: group.to_owned(),
            member: None,
            member_epoch: -1,
            partitions: (!fetches_all).then(|| partitions.collect()),
            require_stable,
        });
        let required_writes = self.oracle.required_writes(group);
        let appended = self.call(request, response, required_writes);
        assert_eq!(appended, [], "reading changes nothing");
    }

    /// Checks the current state, and the state that a successor would have at every crash point.
    fn check(&self) {
        assert_eq!(visible(&self.coordinator), self.oracle.current.visible());
        for surviving_writes in 0..=self.in_flight.len() {
            let in_flight = self
                .in_flight
                .iter()
                .take(surviving_writes)
                .map(|(_, batch)| batch);
            let recovered = replay(&self.settings, 0, self.log.iter().chain(in_flight));
            let expected = self.oracle.after(self.durable + surviving_writes as u64);
            assert_eq!(visible(&recovered), expected.visible(), "after a crash");
            if surviving_writes == self.in_flight.len() {
                let is_same = recovered.snapshot() == self.coordinator.snapshot();
                assert!(is_same, "a replay differs");
            }
        }
    }

    /// Sends a request that changes offsets. A request without effect must write nothing.
    fn write(&mut self, request: Request, response: Response, events: &[Event]) {
        let write = self.durable + self.in_flight.len() as u64;
        let required_writes = write + u64::from(!events.is_empty());
        let required_writes = if events.is_empty() {
            0
        } else {
            required_writes
        };
        let appended = self.call(request, response, required_writes);
        assert_eq!(appended.len(), usize::from(!events.is_empty()));
        for event in events {
            self.oracle.append(write, *event, self.now);
        }
    }

    fn call(
        &mut self,
        request: Request,
        response: Response,
        required_writes: u64,
    ) -> Vec<(u64, LogBatch)> {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.waiting.insert(ticket, (response, required_writes));
        self.handle_input(Input::Request {
            ticket,
            client: Client::default(),
            request,
        })
    }

    fn handle_input(&mut self, input: Input) -> Vec<(u64, LogBatch)> {
        self.trace.push(format!("{} {input:?}", self.now));
        let mut effects = Vec::new();
        let now = Timestamp(self.now);
        self.coordinator.handle(now, input, &mut effects);
        self.apply_effects(effects)
    }

    /// Applies the effects and returns the appended batches with their numbers.
    fn apply_effects(&mut self, effects: Vec<Effect>) -> Vec<(u64, LogBatch)> {
        let mut appended = Vec::new();
        for effect in effects {
            self.trace.push(format!("{} {effect:?}", self.now));
            match effect {
                Effect::Append { write, batch } => {
                    let number = self.durable + self.in_flight.len() as u64;
                    appended.push((number, batch.clone()));
                    self.in_flight.push_back((write, batch));
                }
                Effect::Respond { ticket, response } => {
                    let (expected, required_writes) = self.waiting.remove(&ticket).unwrap();
                    assert_eq!(response, expected);
                    assert!(
                        self.durable >= required_writes,
                        "{response:?} is not durable"
                    );
                }
                Effect::SendShareChanges { .. } => panic!("the model has no share groups"),
                Effect::WakeAt(at) => self.wake_at = Some(at.0),
            }
        }
        appended
    }

    fn complete_writes(&mut self, count: usize) {
        for _ in 0..count {
            let (write, _) = self.in_flight[0];
            self.make_durable(1);
            self.handle_input(Input::Written(write));
        }
    }

    fn make_durable(&mut self, count: usize) {
        let written = self.in_flight.drain(..count).map(|(_, batch)| batch);
        self.log.extend(written);
        self.durable += count as u64;
        self.oracle.mark_durable(self.durable);
    }

    /// Checks that exactly the offsets of deleted topics are removed.
    fn check_topic_deletion(&mut self, appended: Vec<(u64, LogBatch)>) {
        let topics = Arc::clone(&self.topics);
        let expected = self.keys_of(|(_, topic, _)| !topics.by_name.contains_key(*topic));
        assert_eq!(self.record_removals(appended), expected);
    }

    /// Records the offsets that the state machine removed on its own.
    fn record_removals(&mut self, appended: Vec<(u64, LogBatch)>) -> BTreeSet<Key> {
        let mut removed = BTreeSet::new();
        for (write, batch) in appended {
            let (_, records) = log::read(&batch);
            for record in records {
                let GroupRecord::Offset {
                    group,
                    topic,
                    partition,
                    value: None,
                } = record
                else {
                    panic!("{record:?} removes no offset");
                };
                let key = key(&group, &topic, partition);
                self.oracle.append(write, Event::Remove(key), self.now);
                removed.insert(key);
            }
        }
        removed
    }

    /// Returns new or repeated offsets and their expected error codes.
    fn random_offsets(&mut self) -> (CommitOffset, Vec<ErrorCode>) {
        let earlier_commit = self.earlier_commit.take_if(|_| self.random.bool());
        let commit = earlier_commit.unwrap_or_else(|| self.new_offsets());
        if self.random.bool() {
            self.earlier_commit = Some(commit.clone());
        }
        let result_of =
            |offset: &PartitionCommit| match self.topics.by_name.contains_key(&offset.topic) {
                true => ErrorCode::None,
                false => ErrorCode::UnknownTopicOrPartition,
            };
        let results = commit.offsets.iter().map(result_of).collect();
        (commit, results)
    }

    /// Returns one to three new offsets.
    fn new_offsets(&mut self) -> CommitOffset {
        let group = self.random_group();
        let count = self.random.usize(1..4);
        let keys: Vec<Key> = (0..count).map(|_| self.random_key(group)).collect();
        let offsets = keys.iter().map(|(_, topic, partition)| PartitionCommit {
            topic: (*topic).to_owned(),
            partition: *partition,
            committed: committed(self.random.i64(0..4)),
        });
        CommitOffset {
            group: group.to_owned(),
            generation_or_epoch: -1,
            member: String::new(),
            instance: None,
            retention_ms: None,
            offsets: offsets.collect(),
        }
    }

    fn random_group(&mut self) -> &'static str {
        GROUPS[self.random.usize(..GROUPS.len())]
    }

    fn random_key(&mut self, group: &'static str) -> Key {
        let (topic, partitions) = TOPICS[self.random.usize(..TOPICS.len())];
        (group, topic, self.random.u32(..partitions))
    }

    fn keys_of(&self, predicate: impl Fn(&Key) -> bool) -> BTreeSet<Key> {
        let keys = self.oracle.current.keys();
        keys.into_iter().filter(predicate).collect()
    }
}

fn offset_events(
    commit: &CommitOffset,
    results: &[ErrorCode],
    event: impl Fn(Key, i64) -> Event,
) -> Vec<Event> {
    let pairs = commit.offsets.iter().zip(results);
    pairs
        .filter(|(_, result)| **result == ErrorCode::None)
        .map(|(offset, _)| {
            let key = key(&commit.group, &offset.topic, offset.partition);
            event(key, offset.committed.offset.0)
        })
        .collect()
}

fn visible(coordinator: &Coordinator) -> Vec<(Key, i64)> {
    let offsets = coordinator.committed();
    offsets
        .map(|it| (key(it.group, it.topic, it.partition), it.committed.offset.0))
        .collect()
}

fn key(group: &str, topic: &str, partition: u32) -> Key {
    let group = GROUPS.into_iter().find(|name| *name == group);
    let topic = TOPICS.into_iter().find(|(name, _)| *name == topic);
    (group.unwrap(), topic.unwrap().0, partition)
}

fn producer_id(producer: usize) -> ProducerId {
    ProducerId(i64::try_from(producer).unwrap())
}

fn committed(offset: i64) -> CommittedOffset {
    CommittedOffset {
        offset: ClientOffset(offset),
        leader_epoch: None,
        metadata: String::new(),
    }
}

fn failed(code: ErrorCode) -> Response {
    Response::Failed(Failure {
        code,
        message: None,
    })
}

/// Returns an image of the first `count` topics.
fn topics(count: usize) -> TopicsImage {
    let mut image = TopicsImage::default();
    for (name, partitions) in TOPICS.into_iter().take(count) {
        let id = TopicId([name.as_bytes()[0]; 16]);
        let topic = TopicImage { id, partitions };
        image.by_name.insert(name.to_owned(), topic);
        image.by_id.insert(id, name.to_owned());
    }
    image
}
