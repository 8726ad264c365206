//! Tests the handoff of connections to the shard that owns their partitions.

use std::ops::Range;

use millrace_engine::config::Cores;
use millrace_kafka::{ApiKey, FetchRequest, FetchResponse};
use millrace_model::ErrorCode;
use millrace_testkit::poll::eventually;

use crate::client::{
    FETCH, Kafka, PRODUCE, batch, fetch_request, fetched, from, produce_request, produced, records,
};
use crate::metrics::metric;
use crate::rig::Rig;

/// Enough connections that the kernel assigns some to the wrong shard.
const CONNECTIONS: u8 = 16;

fn start(connections: u32) -> (Rig, Vec<Kafka>) {
    let rig = Rig::start_with(|config| {
        config.num_partitions = 2.try_into().unwrap();
        config.max_connections = connections.try_into().unwrap();
    });
    let connect = |_| Kafka::connect(rig.broker().kafka().unwrap());
    let mut connections: Vec<_> = (0..CONNECTIONS).map(connect).collect();
    connections[0].topic("t");
    (rig, connections)
}

#[test]
fn a_connection_moves_once_and_everything_stays_in_order() {
    let (rig, mut connections) = start(10_000);
    let mut stored = [Vec::new(), Vec::new()];
    for (number, kafka) in (0..).zip(&mut connections) {
        let index = number % 2;
        // All requests are in flight before the first response or the handoff.
        let values: Vec<String> = (0..20).map(|sent| format!("{number} {sent}")).collect();
        let send = |value: &String| {
            let batch = Some(batch(&[value]));
            kafka.send(PRODUCE, produce_request(-1, "t", [(index, batch)]))
        };
        let ids: Vec<i32> = values.iter().map(send).collect();
        for (offset, id) in (stored[index as usize].len() as i64..).zip(ids) {
            let (received, response) = kafka.receive(ApiKey::Produce, PRODUCE);
            assert_eq!(received, id);
            let partition_response = &produced(response).responses[0].partition_responses[0];
            assert_eq!(
                (
                    partition_response.error_code,
                    partition_response.base_offset
                ),
                (0, offset)
            );
        }
        stored[index as usize].extend(values);
    }
    for (index, values) in (0..).zip(&stored) {
        let values: Vec<&str> = values.iter().map(String::as_str).collect();
        let kafka = &mut connections[index as usize];
        assert_eq!(records(&kafka.fetch("t", index, 0)), from(0, &values));
    }
    assert!(metric(&rig, "millrace_kafka_connections_moved") > 0);
    assert_eq!(metric(&rig, "millrace_kafka_partitions_foreign"), 0);
    assert_eq!(
        metric(&rig, "millrace_kafka_connections{"),
        u64::from(CONNECTIONS)
    );
}

#[test]
fn a_client_of_two_shards_is_served_from_either() {
    let (rig, mut connections) = start(10_000);
    let kafka = &mut connections[0];
    for round in 0..20 {
        for index in 0..2 {
            assert_eq!(kafka.produce("t", index, batch(&["x"])), round);
            assert_eq!(records(&kafka.fetch("t", index, round)).len(), 1);
        }
    }
    assert!(metric(&rig, "millrace_kafka_partitions_foreign") > 0);
}

#[test]
fn a_moved_connection_frees_its_slot_on_the_accepting_shard() {
    // Two for each shard.
    let rig = Rig::start_with(|config| config.max_connections = 4.try_into().unwrap());
    for _ in 0..50 {
        let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
        kafka.topic("t");
        kafka.produce("t", 0, batch(&["x"]));
        drop(kafka);
        let is_free = || metric(&rig, "millrace_kafka_connections{") == 0;
        eventually("a free slot", is_free);
    }
    assert!(metric(&rig, "millrace_kafka_connections_moved") > 0);
    assert_eq!(metric(&rig, "millrace_kafka_connections_refused"), 0);
}

/// Starts eight shards, each of which owns one partition of the topic.
fn start_wide() -> (Rig, Kafka) {
    let rig = Rig::start_with(|config| {
        config.cores = Cores::Count(8.try_into().unwrap());
        config.shard_pinned = false;
        config.num_partitions = 8.try_into().unwrap();
    });
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    (rig, kafka)
}

fn fetch(kafka: &mut Kafka, id: i32, epoch: i32, partitions: Range<i32>) -> FetchResponse {
    let request = FetchRequest {
        session_id: id,
        session_epoch: epoch,
        max_wait_ms: 0,
        ..fetch_request("t", partitions.map(|index| (index, 0)))
    };
    fetched(kafka.call(FETCH, request))
}

fn moves(rig: &Rig) -> u64 {
    metric(rig, "millrace_kafka_connections_moved")
}

#[test]
fn a_wide_fetch_returns_to_the_accepting_shard_and_starts_a_new_session() {
    let (rig, mut kafka) = start_wide();
    // The accepting shard owns at most one of the two partitions.
    let session = (0..2).find_map(|index| {
        let response = fetch(&mut kafka, 0, 0, index..index + 1);
        (moves(&rig) == 1).then_some(response.session_id)
    });
    let session = session.unwrap();
    assert_eq!(fetch(&mut kafka, session, 1, 0..7).error_code, 0);
    assert_eq!(moves(&rig), 1);

    let lost = fetch(&mut kafka, session, 2, 0..8);
    assert_eq!(lost.error_code, ErrorCode::FetchSessionIdNotFound as i16);
    assert_eq!(moves(&rig), 2);

    let full = fetch(&mut kafka, 0, 0, 0..8);
    assert_eq!(full.responses[0].partitions.len(), 8);
    assert_eq!(fetch(&mut kafka, full.session_id, 1, 0..8).error_code, 0);
    assert_eq!(moves(&rig), 2);
}

#[test]
fn a_connection_at_its_limit_of_moves_returns_once() {
    let (rig, mut kafka) = start_wide();
    let mut fetch_each_then_all = || {
        for index in 0..8 {
            fetch(&mut kafka, 0, -1, index..index + 1);
        }
        fetch(&mut kafka, 0, -1, 0..8);
        moves(&rig)
    };
    // There is no return if the fourth move happens to reach the accepting shard.
    let first = fetch_each_then_all();
    assert!(matches!(first, 4 | 5), "{first} moves");
    assert_eq!(fetch_each_then_all(), first);
}
