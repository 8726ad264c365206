//! Tests many connections, idle and slow connections, and broker shutdown.

use std::io::Write as _;
use std::time::Duration;

use millrace_engine::config::Period;
use millrace_kafka::{ApiKey, FetchRequest, MetadataRequest};
use millrace_model::ErrorCode;

use crate::client::{
    FETCH, Kafka, PRODUCE, batch, fetch_request, fetched, from, produce_request, records,
};
use crate::dynamic_settings::{BROKER, alter};
use crate::metrics::{metric, metrics};
use crate::rig::Rig;

fn connect(rig: &Rig) -> Kafka {
    Kafka::connect(rig.broker().kafka().unwrap())
}

/// Returns how many connections this process can open, counting both ends.
fn max_connections(requested: usize) -> usize {
    let open = std::fs::read_to_string("/proc/self/limits").unwrap();
    let line = open.lines().find(|line| line.starts_with("Max open files"));
    let soft = line
        .and_then(|line| line.split_whitespace().nth(3))
        .unwrap();
    let soft: usize = soft.parse().unwrap_or(usize::MAX);
    requested.min(soft.saturating_sub(400) / 2)
}

#[test]
fn a_thousand_idle_connections_do_not_affect_other_clients() {
    let rig = Rig::start();
    let idle: Vec<Kafka> = (0..max_connections(1_000)).map(|_| connect(&rig)).collect();
    assert!(!idle.is_empty());
    let mut kafka = connect(&rig);
    kafka.topic("t");
    for number in 0..50 {
        assert_eq!(kafka.produce("t", 0, batch(&["x"])), number);
    }
    drop(idle);
    assert_eq!(kafka.produce("t", 0, batch(&["x"])), 50);
}

#[test]
fn connections_over_the_limit_are_closed() {
    let rig = Rig::start_with(|config| {
        config.max_connections = 1.try_into().unwrap();
        config.cores = millrace_engine::config::Cores::Count(1.try_into().unwrap());
    });
    let mut first = connect(&rig);
    first.topic("t");
    assert!(connect(&rig).is_closed());
    first.topic("t");
    drop(first);
    // The slot is free once the broker has seen the close.
    let served = (0..200).any(|_| {
        let mut next = connect(&rig);
        let (_, frame) = next.frame(12, &MetadataRequest::default().into());
        next.stream().write_all(&frame).unwrap();
        let served = next.receive_frame().is_ok();
        std::thread::sleep(Duration::from_millis(10));
        served
    });
    assert!(served);
}

#[test]
fn the_connection_limit_is_dynamic() {
    let rig = Rig::start_with(|config| {
        config.cores = millrace_engine::config::Cores::Count(1.try_into().unwrap());
    });
    let mut first = connect(&rig);
    let mut set = |value| {
        let code = alter(&mut first, (BROKER, ""), "max.connections", value);
        assert_eq!(code, ErrorCode::None);
    };
    set(Some("1"));
    assert!(connect(&rig).is_closed());
    set(Some("2"));
    connect(&rig).topic("t");
}

#[test]
fn idle_timeout_skips_connections_with_pending_requests() {
    let rig = Rig::start_with(|config| {
        config.connections_max_idle = Period(Duration::from_millis(300));
    });
    let mut idle = connect(&rig);
    let mut waiting = connect(&rig);
    waiting.topic("t");
    let request = FetchRequest {
        max_wait_ms: 1_500,
        ..fetch_request("t", [(0, 0)])
    };
    let id = waiting.send(FETCH, request);
    assert!(idle.is_closed());
    assert_eq!(waiting.receive(ApiKey::Fetch, FETCH).0, id);
}

#[test]
fn a_client_that_never_reads_costs_little_and_does_not_affect_others() {
    let rig = Rig::start();
    let mut other = connect(&rig);
    other.topic("t");
    let long = "x".repeat(900_000);
    for _ in 0..8 {
        other.produce("t", 0, batch(&[&long]));
    }
    let mut non_reading = connect(&rig);
    let timeout = Some(Duration::from_millis(200));
    non_reading.stream().set_write_timeout(timeout).unwrap();
    let (_, fetch) = non_reading.frame(FETCH, &fetch_request("t", [(0, 0)]).into());
    let (_, metadata) = non_reading.frame(12, &MetadataRequest::default().into());
    // Send until the broker stops reading.
    let mut sent = 0;
    for _ in 0..1_000_000 {
        if non_reading.stream().write_all(&fetch).is_err()
            || non_reading.stream().write_all(&metadata).is_err()
        {
            break;
        }
        sent += 1;
    }
    assert!(sent < 1_000_000, "the broker must apply backpressure");
    for number in 8..20 {
        assert_eq!(other.produce("t", 0, batch(&["y"])), number);
    }
}

#[test]
fn a_client_that_reads_late_gets_every_response_in_order() {
    let rig = Rig::start();
    let mut kafka = connect(&rig);
    kafka.topic("t");
    let long = "x".repeat(500_000);
    for _ in 0..4 {
        kafka.produce("t", 0, batch(&[&long]));
    }
    let ids: Vec<i32> = (0..20)
        .map(|_| kafka.send(FETCH, fetch_request("t", [(0, 0)])))
        .collect();
    std::thread::sleep(Duration::from_millis(50));
    for id in ids {
        let (received, response) = kafka.receive(ApiKey::Fetch, FETCH);
        assert_eq!(received, id);
        let data = fetched(response).responses.remove(0).partitions.remove(0);
        assert_eq!(records(&data), from(0, &[&long[..]; 2]), "1 MiB at a time");
    }
}

/// Pipelines requests with lengths near the broker's read size, split at arbitrary points.
#[test]
fn fragmented_frames_are_reassembled() {
    let rig = Rig::start();
    let mut kafka = connect(&rig);
    kafka.topic("t");
    let lengths = [
        1, 250, 256, 8_100, 8_192, 65_000, 73_500, 73_700, 150_000, 900_000, 3,
    ];
    let values: Vec<String> = lengths.iter().map(|len| "v".repeat(*len)).collect();
    for piece in [1_000, 8_192, 70_001, usize::MAX] {
        let mut bytes = Vec::new();
        let mut ids = Vec::new();
        for value in &values {
            let request = produce_request(1, "t", [(0, Some(batch(&[value])))]);
            let (id, frame) = kafka.frame(PRODUCE, &request.into());
            bytes.extend_from_slice(&frame);
            ids.push(id);
        }
        let mut stream = kafka.stream().try_clone().unwrap();
        let sending = std::thread::spawn(move || {
            for piece in bytes.chunks(piece) {
                stream.write_all(piece).unwrap();
            }
        });
        for id in ids {
            assert_eq!(kafka.receive(ApiKey::Produce, PRODUCE).0, id);
        }
        sending.join().unwrap();
    }
    let sent = values.iter().cycle().take(4 * values.len());
    for (offset, value) in (0..).zip(sent) {
        let read = records(&kafka.fetch("t", 0, offset));
        assert!(read[0] == (offset as u64, value.clone()), "record {offset}");
    }
}

#[test]
fn shutdown_completes_started_requests_and_closes() {
    let mut rig = Rig::start();
    let mut producing = connect(&rig);
    producing.topic("t");
    let mut waiting = connect(&rig);
    let mut idle = connect(&rig);
    waiting.send(FETCH, fetch_request("t", [(0, 0)]));
    std::thread::sleep(Duration::from_millis(50));
    let request = produce_request(1, "t", [(0, Some(batch(&["x"])))]);
    producing.send(PRODUCE, request);
    assert_eq!(producing.receive(ApiKey::Produce, PRODUCE).0, 8);
    waiting.receive(ApiKey::Fetch, FETCH);
    waiting.send(FETCH, fetch_request("t", [(0, 1)]));
    std::thread::sleep(Duration::from_millis(50));
    rig.shut_down();
    let data = fetched(waiting.receive(ApiKey::Fetch, FETCH).1);
    assert!(data.responses[0].partitions[0].records.is_empty());
    assert!(waiting.is_closed() && idle.is_closed() && producing.is_closed());
    rig.restart();
    assert_eq!(records(&connect(&rig).fetch("t", 0, 0)), from(0, &["x"]));
}

#[test]
fn a_half_closed_connection_gets_its_responses() {
    let rig = Rig::start();
    let mut kafka = connect(&rig);
    kafka.topic("t");
    let ids: Vec<i32> = (0..20)
        .map(|_| kafka.send(PRODUCE, produce_request(1, "t", [(0, Some(batch(&["x"])))])))
        .collect();
    kafka.stream().shutdown(std::net::Shutdown::Write).unwrap();
    for id in ids {
        assert_eq!(kafka.receive(ApiKey::Produce, PRODUCE).0, id);
    }
    assert!(kafka.is_closed());
}

#[test]
fn connections_and_requests_are_counted() {
    let rig = Rig::start();
    let mut kafka = connect(&rig);
    kafka.topic("t");
    assert_eq!(metric(&rig, "millrace_kafka_connections{"), 1);
    let text = metrics(&rig);
    assert!(text.contains("api=\"Metadata\"} 1"), "{text}");
    assert!(metric(&rig, "millrace_kafka_received_bytes_total") > 0);
    assert!(metric(&rig, "millrace_kafka_sent_bytes_total") > 0);
}
