//! Tests group members against a coordinator that the test controls.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "in tests a panic is the report"
)]

mod callbacks;

use crate::fake;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use fake::{FakeBroker, TOPIC};
use millrace_client::{
    ClientError, CommitMode, ErrorCode, GroupConsumer, GroupOptions, GroupPartition, GroupRecord,
    Offset, OffsetReset, OffsetSpec, PartitionId, ProducerOptions, ProducerRecord,
    RebalanceListener,
};

const TIMEOUT: Duration = Duration::from_secs(30);

fn options() -> GroupOptions {
    // Offsets are committed only on revocation and on close.
    GroupOptions::new("billing")
        .topic(TOPIC)
        .commit(CommitMode::Every(Duration::from_secs(3_600)))
}

async fn member(broker: &FakeBroker, options: GroupOptions) -> GroupConsumer {
    let client = broker.client().await;
    client.group_consumer(options).await.unwrap()
}

/// Stores `count` records in each partition, a few in a batch.
async fn fill(broker: &FakeBroker, partitions: u32, count: usize) {
    let client = broker.client().await;
    let options = ProducerOptions {
        batch_bytes: 300,
        ..ProducerOptions::new(TOPIC)
    };
    let producer = client.producer(options).await.unwrap();
    for index in 0..count {
        for partition in 0..partitions {
            let record = ProducerRecord::new(format!("{partition}:{index}"));
            let record = record.to_partition(PartitionId(partition));
            producer.send(record).await.unwrap();
        }
    }
    producer.close().await;
}

async fn next(consumer: &mut GroupConsumer) -> GroupRecord {
    let next = tokio::time::timeout(TIMEOUT, consumer.next()).await;
    next.expect("a record arrives").unwrap()
}

async fn drain(consumer: &mut GroupConsumer) -> Vec<(u32, u64)> {
    let mut read = Vec::new();
    let read_all = async {
        while let Some(record) = consumer.next_before_end().await.unwrap() {
            read.push((record.record.partition.0, record.record.offset.0));
        }
    };
    tokio::time::timeout(TIMEOUT, read_all)
        .await
        .expect("the consumer reaches the end");
    read
}

/// Polls, without receiving records, until the condition holds.
async fn run_until(
    consumer: &mut GroupConsumer,
    mut condition: impl FnMut(&GroupConsumer) -> bool,
) {
    let started_at = std::time::Instant::now();
    while !condition(consumer) {
        assert!(
            started_at.elapsed() < TIMEOUT,
            "timed out waiting for the condition"
        );
        let result = tokio::time::timeout(Duration::from_millis(10), consumer.next()).await;
        assert!(result.is_err(), "{result:?}");
    }
}

fn partition_ids(consumer: &GroupConsumer) -> BTreeSet<u32> {
    let assignment = consumer.assignment();
    assignment.map(|assigned| assigned.partition().0).collect()
}

#[derive(Clone, Default)]
struct RebalanceEvents(Arc<Mutex<Vec<String>>>);

impl RebalanceEvents {
    fn record(&self, event: &str, partitions: &[GroupPartition]) {
        let numbers: Vec<_> = partitions
            .iter()
            .map(|assigned| assigned.partition().to_string())
            .collect();
        let line = format!("{event} {}", numbers.join(" "));
        self.0.lock().unwrap().push(line);
    }

    fn lines(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }
}

impl RebalanceListener for RebalanceEvents {
    fn assigned(&mut self, partitions: &[GroupPartition]) {
        self.record("assigned", partitions);
    }

    fn revoked(&mut self, partitions: &[GroupPartition]) -> Vec<(GroupPartition, Offset)> {
        self.record("revoked", partitions);
        Vec::new()
    }

    fn lost(&mut self, partitions: &[GroupPartition]) {
        self.record("lost", partitions);
    }
}

#[tokio::test]
async fn a_member_commits_on_close_and_the_next_one_resumes() {
    let broker = FakeBroker::start(3);
    fill(&broker, 3, 100).await;
    let mut first = member(&broker, options()).await;
    for _ in 0..120 {
        next(&mut first).await;
    }
    let positions: HashMap<u32, u64> = first
        .positions()
        .map(|(assigned, position)| (assigned.partition().0, position.0))
        .collect();
    assert_eq!(positions.values().sum::<u64>(), 120);
    first.close().await.unwrap();
    assert_eq!(broker.state().group.committed, positions);
    assert!(
        broker.state().group.members.is_empty(),
        "the member left the group"
    );

    let mut second = member(&broker, options()).await;
    let read = drain(&mut second).await;
    assert_eq!(read.len(), 180);
    for (partition, offset) in read {
        assert!(offset >= positions[&partition]);
    }
    let lag: Vec<u64> = second
        .lag()
        .await
        .unwrap()
        .iter()
        .map(|l| l.lag())
        .collect();
    assert_eq!(lag, [0, 0, 0]);
    assert_eq!(second.position(TOPIC, PartitionId(0)), Some(Offset(100)));
    second.close().await.unwrap();
}

#[tokio::test]
async fn revoked_partitions_are_processed_and_committed_first() {
    let broker = FakeBroker::start(4);
    fill(&broker, 4, 50).await;
    let events = RebalanceEvents::default();
    let mut first = member(&broker, options().listener(events.clone())).await;
    let mut read_counts: BTreeMap<(u32, u64), usize> = BTreeMap::new();
    for _ in 0..70 {
        let record = next(&mut first).await.record;
        *read_counts
            .entry((record.partition.0, record.offset.0))
            .or_default() += 1;
    }
    let mut second = member(&broker, options()).await;
    let started_at = std::time::Instant::now();
    while read_counts.len() < 200 {
        assert!(
            started_at.elapsed() < TIMEOUT,
            "{} of 200",
            read_counts.len()
        );
        for consumer in [&mut first, &mut second] {
            let record = tokio::time::timeout(Duration::from_millis(5), consumer.next()).await;
            if let Ok(record) = record {
                let record = record.unwrap().record;
                *read_counts
                    .entry((record.partition.0, record.offset.0))
                    .or_default() += 1;
            }
        }
    }
    run_until(&mut first, |first| partition_ids(first).len() == 2).await;
    run_until(&mut second, |second| partition_ids(second).len() == 2).await;
    assert!(partition_ids(&first).is_disjoint(&partition_ids(&second)));
    assert!(
        read_counts.values().all(|&times| times == 1),
        "no record was read twice"
    );
    assert_eq!(events.lines()[0], "assigned 0 1 2 3");
    assert!(
        events.lines()[1].starts_with("revoked"),
        "{:?}",
        events.lines()
    );
    first.close().await.unwrap();
    run_until(&mut second, |second| partition_ids(second).len() == 4).await;
    second.close().await.unwrap();
    let committed = broker.state().group.committed.clone();
    assert!(committed.values().all(|&next| next == 50), "{committed:?}");
}

#[tokio::test]
async fn a_record_being_processed_is_not_committed() {
    let broker = FakeBroker::start(1);
    fill(&broker, 1, 10).await;
    let mut consumer = member(
        &broker,
        options().commit(CommitMode::Every(Duration::from_millis(1))),
    )
    .await;
    for offset in 0..10 {
        assert_eq!(next(&mut consumer).await.record.offset, Offset(offset));
        let commits = broker.state().group.commits.clone();
        assert!(
            commits.iter().all(|(_, _, next)| *next <= offset),
            "{commits:?}"
        );
    }
    drop(consumer);
    let committed = broker.state().group.committed.get(&0).copied();
    assert!(committed.is_none_or(|next| next < 10), "{committed:?}");
}

#[tokio::test]
async fn auto_commit_runs_while_idle() {
    let broker = FakeBroker::start(1);
    fill(&broker, 1, 3).await;
    let mut consumer = member(
        &broker,
        options().commit(CommitMode::Every(Duration::from_millis(20))),
    )
    .await;
    for _ in 0..3 {
        next(&mut consumer).await;
    }
    broker
        .state()
        .group
        .commit_errors
        .push_back(ErrorCode::CoordinatorNotAvailable);
    run_until(&mut consumer, |_| {
        broker.state().group.committed.get(&0) == Some(&3)
    })
    .await;
}

#[tokio::test]
async fn a_manual_commit_commits_only_the_given_offsets() {
    let broker = FakeBroker::start(1);
    fill(&broker, 1, 10).await;
    let mut consumer = member(&broker, options().commit(CommitMode::Manual)).await;
    for _ in 0..4 {
        next(&mut consumer).await;
    }
    let committed = || broker.state().group.committed.get(&0).copied();
    consumer.commit().await.unwrap();
    assert_eq!(committed(), Some(4));
    let partition = consumer.assignment().next().unwrap().clone();
    let stale = ErrorCode::StaleMemberEpoch;
    broker.state().group.commit_errors.push_back(stale);
    consumer
        .commit_offsets(&[(partition, Offset(2))])
        .await
        .unwrap();
    assert_eq!(committed(), Some(2));
    broker
        .state()
        .group
        .commit_errors
        .push_back(ErrorCode::FencedMemberEpoch);
    let error = consumer.commit().await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::FencedMemberEpoch);
    next(&mut consumer).await;
    consumer.close().await.unwrap();
    assert_eq!(committed(), Some(2));
}

#[tokio::test]
async fn without_a_committed_offset_the_options_set_the_start() {
    let broker = FakeBroker::start(1);
    fill(&broker, 1, 5).await;
    let mut latest = member(&broker, options().offset_reset(OffsetReset::Latest)).await;
    assert_eq!(drain(&mut latest).await, []);
    // The next consumer starts at the same position, although nothing was read.
    latest.close().await.unwrap();
    assert_eq!(broker.state().group.committed.get(&0), Some(&5));
    broker.state().group.committed.clear();
    let mut no_reset = member(&broker, options().offset_reset(OffsetReset::None)).await;
    let error = no_reset.next().await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::OffsetOutOfRange);
    no_reset.close().await.unwrap();
}

#[tokio::test]
async fn a_fenced_member_rejoins_at_the_committed_offsets() {
    let broker = FakeBroker::start(2);
    fill(&broker, 2, 20).await;
    let events = RebalanceEvents::default();
    let mut consumer = member(&broker, options().listener(events.clone())).await;
    assert_eq!(drain(&mut consumer).await.len(), 40);
    consumer.commit().await.unwrap();
    let id = consumer.member().to_owned();
    broker.state().group.fence(&id);
    run_until(&mut consumer, |_| events.lines().len() == 3).await;
    assert_eq!(events.lines(), ["assigned 0 1", "lost 0 1", "assigned 0 1"]);
    fill(&broker, 2, 1).await;
    let mut offsets = [next(&mut consumer).await, next(&mut consumer).await];
    offsets.sort_by_key(|record| record.record.partition);
    assert!(
        offsets
            .iter()
            .all(|record| record.record.offset == Offset(20))
    );
    consumer.close().await.unwrap();
}

#[tokio::test]
async fn an_unavailable_coordinator_is_retried() {
    let broker = FakeBroker::start(1);
    fill(&broker, 1, 5).await;
    let coordinator_errors = [
        ErrorCode::CoordinatorLoadInProgress,
        ErrorCode::NotCoordinator,
    ];
    broker
        .state()
        .group
        .heartbeat_errors
        .extend(coordinator_errors);
    let mut consumer = member(&broker, options()).await;
    assert_eq!(drain(&mut consumer).await.len(), 5);
    broker
        .state()
        .group
        .heartbeat_errors
        .extend(coordinator_errors);
    let heartbeats = broker.state().group.epochs_seen.len();
    run_until(&mut consumer, |_| {
        broker.state().group.epochs_seen.len() > heartbeats + 4
    })
    .await;
    assert_eq!(
        partition_ids(&consumer).len(),
        1,
        "the member kept its partition"
    );
    let joins = |epochs: &[i32]| epochs.iter().filter(|&&epoch| epoch == 0).count();
    assert_eq!(joins(&broker.state().group.epochs_seen), 3);
    consumer.close().await.unwrap();
}

#[tokio::test]
async fn a_join_that_is_rejected_is_an_error_at_once() {
    let broker = FakeBroker::start(1);
    let rejections = [
        ErrorCode::InvalidRegularExpression,
        ErrorCode::UnreleasedInstanceId,
        ErrorCode::GroupMaxSizeReached,
    ];
    for code in rejections {
        broker.state().group.heartbeat_errors.push_back(code);
        let client = broker.client().await;
        let error = client.group_consumer(options()).await.unwrap_err();
        assert_eq!(error.code(), code);
    }
    let client = broker.client().await;
    for invalid in [GroupOptions::new("").topic(TOPIC), GroupOptions::new("g")] {
        let error = client.group_consumer(invalid).await.unwrap_err();
        assert!(matches!(error, ClientError::Options { .. }), "{error}");
    }
}

#[tokio::test]
async fn a_stalled_application_loses_its_partitions() {
    let broker = FakeBroker::start(2);
    fill(&broker, 2, 5).await;
    let options = |timeout| GroupOptions {
        rebalance_timeout: timeout,
        instance: None,
        ..options()
    };
    let mut slow = member(&broker, options(Duration::from_millis(100))).await;
    next(&mut slow).await;
    let mut other = member(&broker, options(TIMEOUT)).await;
    let mut count = 0;
    while count < 10 {
        next(&mut other).await;
        count += 1;
    }
    assert_eq!(partition_ids(&other).len(), 2);
    // The member gets its share after rejoining. Records that it buffered earlier are not returned.
    let rejoin = async {
        let mut first = None;
        while first.is_none() {
            fill(&broker, 2, 1).await;
            for consumer in [&mut slow, &mut other] {
                let short_timeout = Duration::from_millis(10);
                let _ = tokio::time::timeout(short_timeout, consumer.next()).await;
            }
            first =
                (partition_ids(&slow).len() == 1 && partition_ids(&other).len() == 1).then_some(());
        }
    };
    tokio::time::timeout(TIMEOUT, rejoin).await.unwrap();
}

#[tokio::test]
async fn a_static_member_leaves_temporarily() {
    let broker = FakeBroker::start(1);
    let consumer = member(&broker, options().instance("till-1")).await;
    let id = consumer.member().to_owned();
    let instance = broker.state().group.members[&id].last.instance.clone();
    assert_eq!(instance.as_deref(), Some("till-1"));
    consumer.close().await.unwrap();
    assert_eq!(broker.state().group.epochs_seen.last(), Some(&-2));
}

#[tokio::test]
async fn a_dropped_member_leaves_without_committing() {
    let broker = FakeBroker::start(1);
    fill(&broker, 1, 5).await;
    let mut consumer = member(&broker, options()).await;
    assert_eq!(drain(&mut consumer).await.len(), 5);
    drop(consumer);
    let group_empty = async {
        while !broker.state().group.members.is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, group_empty).await.unwrap();
    assert!(broker.state().group.commits.is_empty());
}

#[tokio::test]
async fn a_member_can_seek() {
    let broker = FakeBroker::start(1);
    fill(&broker, 1, 20).await;
    let mut consumer = member(&broker, options()).await;
    assert_eq!(drain(&mut consumer).await.len(), 20);
    let to = OffsetSpec::At(Offset(15));
    consumer.seek(TOPIC, PartitionId(0), to).unwrap();
    assert_eq!(next(&mut consumer).await.record.offset, Offset(15));
    let unknown = consumer.seek(TOPIC, PartitionId(1), to).unwrap_err();
    assert_eq!(unknown.code(), ErrorCode::UnknownTopicOrPartition);
    // Only the returned records count as processed.
    consumer.close().await.unwrap();
    let mut consumer = member(&broker, options()).await;
    assert_eq!(next(&mut consumer).await.record.offset, Offset(16));
}

#[tokio::test]
async fn a_paused_partition_stays_assigned_and_returns_no_records() {
    let broker = FakeBroker::start(2);
    fill(&broker, 2, 50).await;
    let mut consumer = member(&broker, options()).await;
    let first = next(&mut consumer).await.record;
    consumer.pause(TOPIC, first.partition).unwrap();
    let others = drain(&mut consumer).await;
    assert_eq!(others.len(), 50);
    assert!(
        others
            .iter()
            .all(|(partition, _)| *partition != first.partition.0)
    );
    assert_eq!(consumer.assignment().count(), 2);
    consumer.resume(TOPIC, first.partition).unwrap();
    let expected: Vec<_> = (1..50).map(|offset| (first.partition.0, offset)).collect();
    assert_eq!(drain(&mut consumer).await, expected);
}

#[tokio::test]
async fn a_partition_reports_each_interruption_once_and_then_continues() {
    let broker = FakeBroker::start(2);
    let mut consumer = member(&broker, options()).await;
    assert_eq!(drain(&mut consumer).await, []);
    let (denied, unreadable) = (
        ErrorCode::TopicAuthorizationFailed,
        ErrorCode::KafkaStorageError,
    );
    // The client retries a storage error 20 times before it reports it.
    for (offset, (code, attempts)) in (0..).zip([(denied, 2), (unreadable, 22), (denied, 1)]) {
        broker.state().consume_error = Some((code, 0));
        broker.disconnect();
        let error = tokio::time::timeout(TIMEOUT, consumer.next()).await;
        assert_eq!(error.unwrap().unwrap_err().code(), code);
        while broker.state().consume_error.unwrap().1 < attempts {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        fill(&broker, 2, 1).await;
        for partition in [1, 0] {
            let record = next(&mut consumer).await.record;
            assert_eq!((record.partition.0, record.offset.0), (partition, offset));
            broker.state().consume_error = None;
        }
    }
}

#[tokio::test]
async fn the_longest_durations_mean_never() {
    let broker = FakeBroker::start(1);
    let connect = millrace_client::ConnectOptions {
        connect_timeout: Duration::MAX,
        request_timeout: Duration::MAX,
        reconnect_backoff_max: Duration::MAX,
        ..broker.options()
    };
    let client = millrace_client::Client::connect(connect).await.unwrap();
    let options = options().commit(CommitMode::Every(Duration::MAX));
    let options = options.rebalance_timeout(Duration::MAX);
    let mut consumer = client.group_consumer(options).await.unwrap();
    let options = ProducerOptions {
        delivery_timeout: Duration::MAX,
        ..ProducerOptions::new(TOPIC).linger(Duration::MAX)
    };
    let producer = client.producer(options).await.unwrap();
    producer.send(ProducerRecord::new("a")).await.unwrap();
    producer.close().await;
    assert_eq!(next(&mut consumer).await.record.offset, Offset::ZERO);
    consumer.close().await.unwrap();
}

#[tokio::test]
async fn calls_that_are_cancelled_before_any_response_still_make_progress() {
    let broker = FakeBroker::start(1);
    fill(&broker, 1, 200).await;
    let frequent_commits = options().commit(CommitMode::Every(Duration::from_millis(1)));
    let (mut consumer, mut read) = (member(&broker, frequent_commits).await, 0);
    let polling = async {
        while read < 200 || broker.state().group.committed.get(&0) != Some(&200) {
            let mut context = Context::from_waker(Waker::noop());
            let polled = pin!(consumer.next()).poll(&mut context);
            if let Poll::Ready(record) = polled {
                assert_eq!(record.unwrap().record.offset, Offset(read));
                read += 1;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, polling).await.unwrap();
}
