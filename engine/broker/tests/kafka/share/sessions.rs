//! Tests how share sessions are opened, replaced and closed.

use std::time::Duration;

use millrace_client::QueueOptions;
use millrace_kafka::{ShareFetchRequest, ShareForgottenTopic};
use millrace_model::ErrorCode;
use millrace_testkit::poll::eventually;
use tokio::time::timeout;

use super::consumer::*;
use crate::metrics::metric;

fn fetch_error(consumer: &mut ShareConsumer, epoch: i32) -> ErrorCode {
    consumer.next.share_session_epoch = epoch;
    ErrorCode::from_i16(consumer.fetch().error_code)
}

#[test]
fn an_invalid_request_opens_no_session() {
    let rig = start(1, 1);
    let changes: [fn(&mut ShareFetchRequest); 7] = [
        |it| it.group_id = None,
        |it| it.member_id = Some(String::new()),
        |it| it.member_id = Some("m".repeat(37)),
        |it| it.topics[0] = acknowledgements(it.topics[0].topic_id, 0, &[(0, 0, &[ACCEPT])]),
        |it| it.is_renew_ack = true,
        |it| it.share_acquire_mode = 2,
        |it| it.topics = vec![it.topics[0].clone(); 10_001],
    ];
    let other = &mut ShareConsumer::new(&rig, "a", &[0]);
    for change in changes {
        let consumer = &mut ShareConsumer::new(&rig, "a", &[0]);
        change(&mut consumer.next);
        assert_eq!(fetch_error(consumer, 0), ErrorCode::InvalidRequest);
        assert_eq!(fetch_error(other, 1), ErrorCode::ShareSessionNotFound);
    }
}

#[test]
fn both_apis_and_all_connections_share_one_epoch() {
    let rig = start(1, 2);
    let [a, second_connection] = &mut ["a"; 2].map(|member| ShareConsumer::new(&rig, member, &[0]));
    assert_eq!(a.acknowledge(0, &[]), ErrorCode::InvalidShareSessionEpoch);
    assert_eq!(
        fetch_error(second_connection, -1),
        ErrorCode::ShareSessionNotFound
    );
    a.take(2);
    // Reopening keeps the locks.
    a.next = initial_fetch("g", "a", a.topic, &[0]);
    assert_eq!(acquired(&a.fetch()), []);
    assert_eq!(a.acknowledge(0, &[(0, 0, &[ACCEPT])]), ErrorCode::None);
    for epoch in [1, 3, -2] {
        assert_eq!(fetch_error(a, epoch), ErrorCode::InvalidShareSessionEpoch);
    }
    second_connection.next.share_session_epoch = 2;
    assert_eq!(
        second_connection.acknowledge(0, &[(1, 1, &[ACCEPT])]),
        ErrorCode::None
    );
    assert_eq!(fetch_error(a, 3), ErrorCode::None);
}

#[test]
fn the_final_epoch_acknowledges_and_releases_the_rest() {
    let rig = start(1, 4);
    let [a, b, c] = &mut ["a", "b", "c"].map(|member| ShareConsumer::new(&rig, member, &[0]));
    a.take(2);
    a.next.share_session_epoch = -1;
    a.next.topics = vec![acknowledgements(a.topic, 0, &[(0, 0, &[ACCEPT])])];
    assert_eq!(acquired(&a.fetch()), []);
    assert_eq!(fetch_error(a, 1), ErrorCode::ShareSessionNotFound);
    assert_eq!(b.take(3), [(1, 2), (2, 1), (3, 1)]);
    b.next.share_session_epoch = -1;
    assert_eq!(b.acknowledge(0, &[(2, 2, &[ACCEPT])]), ErrorCode::None);
    assert_eq!(c.take(2), [(1, 3), (3, 2)]);
}

#[test]
fn the_session_limit_applies_to_the_whole_broker() {
    let rig = start_with(2, 0, |config| {
        config
            .settings_of_kafka
            .insert("group.share.max.share.sessions", "2".to_owned());
    });
    let [mut a, mut b, mut c] = [("a", 0), ("b", 1), ("c", 0)]
        .map(|(member, partition)| ShareConsumer::new(&rig, member, &[partition]));
    assert_eq!(
        [
            fetch_error(&mut a, 0),
            fetch_error(&mut b, 0),
            fetch_error(&mut a, 0)
        ],
        [ErrorCode::None; 3]
    );
    assert_eq!(fetch_error(&mut c, 0), ErrorCode::ShareSessionLimitReached);
    drop(b);
    eventually("a free session", || {
        fetch_error(&mut c, 0) == ErrorCode::None
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn native_and_kafka_sessions_have_one_limit() {
    let rig = start_with(1, 2, |config| {
        config
            .settings_of_kafka
            .insert("group.share.max.share.sessions", "1".to_owned());
    });
    let [mut a, mut b] = ["a", "b"].map(|member| ShareConsumer::new(&rig, member, &[0]));
    a.take(1);
    let client = rig.client().await;
    let options = QueueOptions::new("g").topic("t");
    let mut native = client.queue_consumer(options).await.unwrap();
    assert!(
        timeout(Duration::from_millis(500), native.receive())
            .await
            .is_err()
    );
    drop(a);
    timeout(Duration::from_secs(60), native.receive())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(fetch_error(&mut b, 0), ErrorCode::ShareSessionLimitReached);
    native.close().await;
    eventually("a free session", || {
        fetch_error(&mut b, 0) == ErrorCode::None
    });
}

#[test]
fn the_end_of_an_old_connection_releases_only_its_own_records() {
    let rig = start(2, 5);
    let [mut old, mut b] = ["a", "b"].map(|member| ShareConsumer::new(&rig, member, &[0]));
    assert_eq!(
        [old.take(1), b.take(1), old.take(1), b.take(1)].concat(),
        [(0, 1), (1, 1), (2, 1), (3, 1)]
    );
    // The other partition takes the new connection to the other shard.
    let mut new = ShareConsumer::new(&rig, "a", &[1]);
    new.take(5);
    new.next.topics = vec![acknowledgements(new.topic, 0, &[])];
    assert_eq!(new.take(1), [(4, 1)]);
    drop(old);
    assert_eq!(b.take(2), [(0, 2), (2, 2)]);
    assert_eq!(b.acknowledge(0, &[(0, 3, &[ACCEPT])]), ErrorCode::None);
    assert_eq!(new.acknowledge(0, &[(4, 4, &[ACCEPT])]), ErrorCode::None);
}

#[test]
fn a_session_moves_with_its_connection_and_ends_during_a_wait() {
    let rig = start(2, 1);
    let mut a = ShareConsumer::new(&rig, "a", &[0]);
    a.take(1);
    let moves = metric(&rig, "millrace_kafka_connections_moved");
    a.next.topics = vec![acknowledgements(a.topic, 1, &[])];
    a.next.forgotten_topics_data = vec![ShareForgottenTopic {
        topic_id: a.topic,
        partitions: vec![0],
    }];
    assert_eq!(a.take(1), [(0, 1)]);
    assert_eq!(metric(&rig, "millrace_kafka_connections_moved"), moves + 1);
    let mut b = ShareConsumer::new(&rig, "b", &[0, 1]);
    assert_eq!(acquired(&b.fetch()), []);
    a.next.max_wait_ms = 60_000;
    a.send_fetch();
    drop(a);
    assert_eq!(b.take(2), [(0, 2); 2]);
    assert_eq!(metric(&rig, "millrace_share_lock_timeouts"), 0);
}
