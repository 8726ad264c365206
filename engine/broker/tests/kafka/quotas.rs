//! Tests client quotas and their enforcement.

use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::poll_once;
use millrace_client::{Client, ConnectOptions, ConsumerOptions, OffsetSpec, ProducerRecord};
use millrace_engine::config::Period;
use millrace_kafka::{
    AlterClientQuotasRequest, AlterQuotaEntry, AlterQuotaOperation, ApiVersionsRequest,
    CreatableTopic, CreateTopicsRequest, CreateTopicsResponse, DeleteTopicsRequest,
    DescribeClientQuotasRequest, FetchRequest, MetadataRequest, QuotaEntity, Response,
};
use millrace_model::ErrorCode;

use crate::client::{
    FETCH, Kafka, PRODUCE, batch, fetch_request, fetched, metadata, produce_request, produced,
    records, single_result,
};
use crate::logins::connect;
use crate::metrics::metric;
use crate::rig::{Rig, consume_all, produce, producer};

/// The client id that the quotas apply to.
const GREEDY: &str = "greedy";

fn start() -> (Rig, Kafka) {
    let rig = Rig::start_with(|config| {
        config.group_min_session_timeout = Period(Duration::from_millis(300));
        let windows = ("quota.window.num", "2".to_owned());
        config.settings_of_kafka.extend([windows]);
    });
    let mut admin = connect(&rig);
    admin.topic("t");
    (rig, admin)
}

fn greedy(rig: &Rig) -> Kafka {
    connect(rig).with_client_id(GREEDY)
}

/// Sets or removes a quota.
pub(crate) fn set_quota(
    admin: &mut Kafka,
    (kind, name): (&str, Option<&str>),
    key: &str,
    value: Option<f64>,
) {
    let request = AlterClientQuotasRequest {
        entries: vec![AlterQuotaEntry {
            entity: vec![QuotaEntity {
                entity_type: kind.to_owned(),
                entity_name: name.map(str::to_owned),
            }],
            ops: vec![AlterQuotaOperation {
                key: key.to_owned(),
                value: value.unwrap_or_default(),
                remove: value.is_none(),
            }],
        }],
        validate_only: false,
    };
    let Response::AlterClientQuotas(response) = admin.call(1, request) else {
        panic!("unexpected response");
    };
    let response = &response.entries[0];
    assert_eq!(
        (response.error_code, response.error_message.as_deref()),
        (0, None)
    );
}

fn limit_greedy(admin: &mut Kafka, key: &str, value: Option<f64>) {
    set_quota(admin, ("client-id", Some(GREEDY)), key, value);
}

/// Returns a batch that takes minutes at a quota of 1,000 bytes per second.
fn long_batch() -> Bytes {
    batch(&[&"x".repeat(500_000)])
}

#[test]
fn a_producer_over_quota_is_stored_and_muted_until_the_quota_is_removed() {
    let (rig, mut admin) = start();
    limit_greedy(&mut admin, "producer_byte_rate", Some(1_000.0));
    let mut greedy = greedy(&rig);
    let request = || produce_request(-1, "t", [(0, Some(long_batch()))]);
    let response = produced(greedy.call(PRODUCE, request()));
    // 500,000 bytes at 1,000 per second, minus one second of burst allowance.
    assert!((490_000..=500_000).contains(&response.throttle_time_ms));
    assert_eq!(single_result(response.into()).base_offset, 0);
    // Requests other than Produce are served after a short delay, so that no group loses a member.
    greedy.call(0, ApiVersionsRequest::default());
    greedy.send(PRODUCE, request());
    // Other clients are not throttled.
    let others = produce_request(-1, "t", [(0, Some(batch(&["of others"])))]);
    let response = produced(admin.call(PRODUCE, others));
    assert_eq!(response.throttle_time_ms, 0);
    assert_eq!(single_result(response.into()).base_offset, 1);
    limit_greedy(&mut admin, "producer_byte_rate", None);
    let (_, response) = greedy.receive(millrace_kafka::ApiKey::Produce, PRODUCE);
    let response = produced(response);
    assert_eq!(response.throttle_time_ms, 0);
    assert_eq!(single_result(response.into()).base_offset, 2);
    assert!(metric(&rig, "millrace_kafka_muted_milliseconds") > 0);
}

#[test]
fn a_burst_within_the_default_windows_is_not_throttled() {
    let rig = Rig::start();
    let mut admin = connect(&rig);
    admin.topic("t");
    for key in ["producer_byte_rate", "consumer_byte_rate"] {
        limit_greedy(&mut admin, key, Some(110_000.0));
    }
    let mut greedy = greedy(&rig);
    for offset in 0..2 {
        let request = produce_request(-1, "t", [(0, Some(long_batch()))]);
        assert_eq!(produced(greedy.call(PRODUCE, request)).throttle_time_ms, 0);
        let response = fetched(greedy.call(FETCH, fetch_request("t", [(0, offset)])));
        assert_eq!(response.throttle_time_ms, 0);
        assert_eq!(records(&response.responses[0].partitions[0]).len(), 1);
    }
}

#[test]
fn a_producer_that_has_waited_is_served_despite_the_debt_of_other_connections() {
    let (rig, mut admin) = start();
    limit_greedy(&mut admin, "producer_byte_rate", Some(1_000.0));
    let send = |kafka: &mut Kafka, version, batch| {
        let response = produced(kafka.call(version, produce_request(-1, "t", [(0, Some(batch))])));
        u64::try_from(response.throttle_time_ms).unwrap()
    };
    let (mut waiting, mut other) = (greedy(&rig), greedy(&rig));
    let wait = send(&mut waiting, PRODUCE, batch(&[&"x".repeat(1_200)]));
    // A version before KIP-219 gets the same response.
    assert!(send(&mut other, 3, long_batch()) > 400_000);
    std::thread::sleep(Duration::from_millis(wait));
    // Holding this request for the shared debt would take minutes.
    assert!(send(&mut waiting, PRODUCE, batch(&["x"])) > 200_000);
}

#[test]
fn a_pipelined_produce_is_held_for_the_stated_wait_and_then_served() {
    let (rig, mut admin) = start();
    limit_greedy(&mut admin, "producer_byte_rate", Some(10_000.0));
    let mut greedy = greedy(&rig);
    for len in [15_000, 1] {
        let batch = batch(&[&"x".repeat(len)]);
        greedy.send(PRODUCE, produce_request(-1, "t", [(0, Some(batch))]));
    }
    let mut receive = || produced(greedy.receive(millrace_kafka::ApiKey::Produce, PRODUCE).1);
    let (first, second) = (receive(), receive());
    assert!((400..=520).contains(&first.throttle_time_ms));
    // The first request's debt was paid before the second was read.
    assert!(second.throttle_time_ms < 20);
}

#[test]
fn a_consumer_over_quota_gets_no_records_and_keeps_its_session() {
    let (rig, mut admin) = start();
    for _ in 0..2 {
        admin.produce("t", 0, long_batch());
    }
    limit_greedy(&mut admin, "consumer_byte_rate", Some(1_000.0));
    let mut greedy = greedy(&rig);
    let initial_fetch = FetchRequest {
        session_epoch: 0,
        ..fetch_request("t", [(0, 0)])
    };
    // A batch that exceeds the quota is returned alone.
    let first = fetched(greedy.call(FETCH, initial_fetch.clone()));
    assert_eq!(records(&first.responses[0].partitions[0]).len(), 1);
    assert_eq!(first.throttle_time_ms, 0);
    let next = |session_epoch| FetchRequest {
        session_id: first.session_id,
        session_epoch,
        ..fetch_request("t", [(0, 1)])
    };
    let second = fetched(greedy.call(FETCH, next(1)));
    assert_eq!(second.error_code, 0);
    assert!(second.throttle_time_ms > 400_000);
    assert_eq!(
        (second.session_id, second.responses.len()),
        (first.session_id, 0)
    );
    limit_greedy(&mut admin, "consumer_byte_rate", None);
    let third = fetched(greedy.call(FETCH, next(2)));
    assert_eq!(records(&third.responses[0].partitions[0]).len(), 1);
}

/// The error code, and whether the stated wait is that for at least ten partitions at 0.01 a second.
fn create(kafka: &mut Kafka, version: i16, name: &str) -> (ErrorCode, bool) {
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: name.to_owned(),
            num_partitions: 20,
            replication_factor: 1,
            ..CreatableTopic::default()
        }],
        timeout_ms: 10_000,
        validate_only: false,
    };
    let Response::CreateTopics(CreateTopicsResponse {
        throttle_time_ms,
        topics,
    }) = kafka.call(version, request)
    else {
        panic!("unexpected response");
    };
    let code = ErrorCode::from_i16(topics[0].error_code);
    (code, throttle_time_ms > 1_000_000)
}

#[test]
fn excess_topic_changes_are_rejected_if_the_client_knows_the_error_code() {
    let (rig, mut admin) = start();
    limit_greedy(&mut admin, "controller_mutation_rate", Some(0.01));
    let mut greedy = greedy(&rig);
    // A request is applied in full.
    assert_eq!(create(&mut greedy, 6, "a"), (ErrorCode::None, false));
    let rejected = (ErrorCode::ThrottlingQuotaExceeded, true);
    assert_eq!(create(&mut greedy, 6, "b"), rejected);
    assert_eq!(create(&mut greedy, 5, "b"), (ErrorCode::None, true));
    let request = DeleteTopicsRequest {
        topic_names: vec!["a".to_owned()],
        ..DeleteTopicsRequest::default()
    };
    let Response::DeleteTopics(response) = greedy.call(5, request) else {
        panic!("unexpected response");
    };
    let code = ErrorCode::from_i16(response.responses[0].error_code);
    assert_eq!((code, response.throttle_time_ms > 1_000_000), rejected);
    // Auto-created topics count too.
    let response = greedy.topic("c");
    let retriable = ErrorCode::LeaderNotAvailable;
    assert_eq!(ErrorCode::from_i16(response.error_code), retriable);
    assert_eq!(create(&mut admin, 6, "c"), (ErrorCode::None, false));
}

#[test]
fn request_quotas_apply_and_survive_a_restart() {
    let (mut rig, mut admin) = start();
    let default_user = ("user", None);
    set_quota(&mut admin, default_user, "request_percentage", Some(1e-6));
    limit_greedy(&mut admin, "producer_byte_rate", Some(5.0));
    rig.shut_down();
    rig.restart();
    let mut kafka = connect(&rig);
    kafka.topic("t");
    let response = metadata(kafka.call(12, MetadataRequest::default()));
    // As in Kafka, the wait for this quota is at most a second.
    assert_eq!(response.throttle_time_ms, 1_000);
    let Response::DescribeClientQuotas(response) =
        kafka.call(1, DescribeClientQuotasRequest::default())
    else {
        panic!("unexpected response");
    };
    let entries = response.entries.unwrap().into_iter().map(|mut entry| {
        let (entity, value) = (entry.entity.remove(0), entry.values.remove(0));
        (
            entity.entity_type,
            entity.entity_name,
            value.key,
            value.value,
        )
    });
    let entry = |kind: &str, name: Option<&str>, key: &str, value| {
        let name = name.map(str::to_owned);
        (kind.to_owned(), name, key.to_owned(), value)
    };
    let expected = [
        entry("user", None, "request_percentage", 1e-6),
        entry("client-id", Some(GREEDY), "producer_byte_rate", 5.0),
    ];
    assert_eq!(entries.collect::<Vec<_>>(), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn native_clients_pause_until_they_are_within_quota() {
    let (rig, mut admin) = start();
    let greedy = ConnectOptions {
        client_id: Some(GREEDY.to_owned()),
        ..rig.options()
    };
    let greedy = Client::connect(greedy).await.unwrap();
    let sender = producer(&greedy, "t").await;
    let send_large = || async {
        let record = ProducerRecord::new("x".repeat(500_000));
        sender.send(record).await?.await
    };
    limit_greedy(&mut admin, "producer_byte_rate", Some(1_000.0));
    send_large().await.unwrap();
    let mut second = std::pin::pin!(send_large());
    assert!(poll_once(&mut second).await.is_none());
    // Other clients are not throttled.
    produce(
        &producer(&rig.client().await, "t").await,
        ["of others".to_owned()],
    )
    .await;
    assert!(poll_once(&mut second).await.is_none());
    limit_greedy(&mut admin, "producer_byte_rate", None);
    second.await.unwrap();
    limit_greedy(&mut admin, "consumer_byte_rate", Some(1_000.0));
    let options = ConsumerOptions::new("t").from(OffsetSpec::Earliest);
    let mut consumer = greedy.consumer(options).await.unwrap();
    consumer.next().await.unwrap();
    {
        let mut next = std::pin::pin!(consumer.next());
        assert_eq!(consume_all(&rig.client().await, "t").await.len(), 3);
        assert!(poll_once(&mut next).await.is_none());
        limit_greedy(&mut admin, "consumer_byte_rate", None);
        next.await.unwrap();
    }
    consumer.next().await.unwrap();
    assert!(metric(&rig, "millrace_native_muted_milliseconds") > 0);
}

#[test]
fn connections_above_the_ip_quota_are_closed() {
    let (rig, mut admin) = start();
    let localhost = ("ip", Some("127.0.0.1"));
    set_quota(&mut admin, localhost, "connection_creation_rate", Some(1.0));
    let mut opened: Vec<Kafka> = (0..100).map(|_| connect(&rig)).collect();
    // Some connections are closed, because serving all of them would take over a minute.
    assert!(opened.last_mut().unwrap().is_closed());
    set_quota(&mut admin, localhost, "connection_creation_rate", None);
    connect(&rig).call(0, ApiVersionsRequest::default());
}
