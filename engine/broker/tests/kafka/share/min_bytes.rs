//! Tests a ShareFetch that has records, but fewer than `MinBytes`.

use millrace_kafka::ShareFetchRequest;
use millrace_model::ErrorCode;
use millrace_testkit::poll::eventually;

use super::consumer::*;
use crate::client::batch;
use crate::logins::connect;
use crate::metrics::metric;
use crate::rig::Rig;

/// Starts a broker whose locks are too long to end a wait.
fn start_with_long_locks(records: usize) -> Rig {
    start_with(1, records, |config| {
        for name in [
            "group.share.max.record.lock.duration.ms",
            "group.share.record.lock.duration.ms",
        ] {
            config.settings_of_kafka.insert(name, "3600000".to_owned());
        }
    })
}

/// Sends a fetch for 1,000 bytes, and returns when it has locked one record.
fn start_waiting_fetch(rig: &Rig, change: impl FnOnce(&mut ShareFetchRequest)) -> ShareConsumer {
    let locks = || metric(rig, "millrace_share_records_in_flight");
    let (mut consumer, before) = (ShareConsumer::new(rig, "a", &[0]), locks());
    // This is longer than the socket's timeout.
    (consumer.next.min_bytes, consumer.next.max_wait_ms) = (1_000, 60_000);
    change(&mut consumer.next);
    consumer.send_fetch();
    eventually("a lock", || locks() == before + 1);
    consumer
}

#[test]
fn enough_bytes_or_a_limit_end_the_wait() {
    for (value_len, max_records, max_bytes, expected) in
        [(500, 500, 9_999, 3), (1, 2, 9_999, 2), (500, 500, 1_000, 1)]
    {
        let rig = start_with_long_locks(1);
        let mut a = start_waiting_fetch(&rig, |it| {
            (it.max_records, it.max_bytes) = (max_records, max_bytes)
        });
        let second = batch(&["x".repeat(value_len).as_str(); 2]);
        let len = batch(&["job"]).len() + if expected > 1 { second.len() } else { 0 };
        connect(&rig).produce("t", 0, second);
        let (response, all) = (a.receive_fetch(), [(0, 1), (1, 1), (2, 1)]);
        assert_eq!(acquired(&response), all[..expected]);
        assert_eq!(partitions(&response)[0].records.len(), len);
        assert_eq!(a.take(3 - expected), all[expected..]);
    }
}

#[test]
fn the_maximum_wait_or_a_part_of_the_lock_duration_ends_the_wait() {
    for (rig, max_wait_ms) in [(start_with_long_locks(2), 50), (start(1, 2), 60_000)] {
        let mut a = ShareConsumer::new(&rig, "a", &[0]);
        a.take(1);
        (a.next.min_bytes, a.next.max_wait_ms) = (1_000, max_wait_ms);
        assert_eq!(acquired(&a.fetch()), [(1, 1)]);
        assert_eq!(a.acknowledge(0, &[(0, 1, &[ACCEPT])]), ErrorCode::None);
    }
}

#[test]
fn a_redelivery_ends_the_wait_and_is_sent_separately() {
    let rig = start_with_long_locks(2);
    let mut b = ShareConsumer::new(&rig, "b", &[0]);
    b.take(1);
    let mut a = start_waiting_fetch(&rig, |_| {});
    drop(b);
    assert_eq!(acquired(&a.receive_fetch()), [(1, 1)]);
    assert_eq!(acquired(&a.fetch()), [(0, 2)]);
}

#[test]
fn a_disconnect_during_the_wait_does_not_count_as_a_delivery() {
    let rig = start_with_long_locks(1);
    drop(start_waiting_fetch(&rig, |_| {}));
    assert_eq!(ShareConsumer::new(&rig, "b", &[0]).take(1), [(0, 1)]);
}

#[test]
fn a_consumer_gets_only_its_share_of_a_backlog() {
    let rig = start_with_long_locks(3_000);
    let [a, b] = &mut ["a", "b"].map(|member| ShareConsumer::new(&rig, member, &[0]));
    b.take(1);
    (a.next.min_bytes, a.next.max_records, a.next.max_wait_ms) = (i32::MAX, 3_000, 60_000);
    assert_eq!(acquired(&a.fetch()).len(), 1_000);
}
