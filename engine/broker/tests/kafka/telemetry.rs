//! Tests client telemetry and the broker's export to a collector.

use std::io::{BufRead, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use bytes::Bytes;
use millrace_engine::config::{OptionalUrl, Period};
use millrace_kafka::{
    ApiKey, ApiVersionsRequest, ClientInstanceId, GetTelemetrySubscriptionsRequest,
    GetTelemetrySubscriptionsResponse, PushTelemetryRequest, Response,
};
use millrace_latency::ClientsDocument;
use millrace_model::ErrorCode;

use crate::client::{Kafka, batch};
use crate::dynamic_settings::alter;
use crate::rig::Rig;

const CLIENT_METRICS: i8 = 16;

fn connect(rig: &Rig) -> Kafka {
    Kafka::connect(rig.broker().kafka().unwrap())
}

/// Sends ApiVersions as a client library does, and returns whether telemetry is offered.
fn offers_telemetry(kafka: &mut Kafka) -> bool {
    let hello = ApiVersionsRequest {
        client_software_name: "test".to_owned(),
        client_software_version: "1.2".to_owned(),
        ..Default::default()
    };
    let Response::ApiVersions(response) = kafka.call(3, hello) else {
        panic!("unexpected response");
    };
    let key = ApiKey::PushTelemetry.key();
    response.api_keys.iter().any(|api| api.api_key == key)
}

fn call(
    kafka: &mut Kafka,
    client_instance_id: ClientInstanceId,
) -> GetTelemetrySubscriptionsResponse {
    let request = GetTelemetrySubscriptionsRequest { client_instance_id };
    let Response::GetTelemetrySubscriptions(response) = kafka.call(0, request) else {
        panic!("unexpected response");
    };
    assert_eq!(response.error_code, 0);
    response
}

/// Encodes one gauge without attributes as Protocol Buffers.
fn message(name: &str, value: f64) -> Vec<u8> {
    let field = |number: u8, content: &[u8]| {
        let mut out = vec![number << 3 | 2, content.len() as u8];
        out.extend(content);
        out
    };
    let mut point = vec![4 << 3 | 1];
    point.extend(value.to_bits().to_le_bytes());
    let metric = [field(1, name.as_bytes()), field(5, &field(1, &point))].concat();
    field(1, &field(2, &field(2, &metric)))
}

fn get(rig: &Rig, path: &str) -> String {
    let mut stream = TcpStream::connect(rig.broker().http().unwrap()).unwrap();
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nhost: broker\r\nconnection: close\r\n\r\n"
    )
    .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response.split_once("\r\n\r\n").unwrap().1.to_owned()
}

#[test]
fn clients_push_subscribed_metrics() {
    let rig = Rig::start();
    let mut kafka = connect(&rig);
    assert!(
        !offers_telemetry(&mut kafka),
        "telemetry is not offered without a subscription"
    );
    for (name, value) in [
        ("metrics", "org.apache.kafka.producer.record"),
        ("match", "client_software_name=te.*"),
        ("interval.ms", "60000"),
    ] {
        let code = alter(&mut kafka, (CLIENT_METRICS, "queues"), name, Some(value));
        assert_eq!(code, ErrorCode::None);
    }
    let mut kafka = connect(&rig).with_client_id("billing");
    assert!(offers_telemetry(&mut kafka));
    let response = call(&mut kafka, ClientInstanceId::default());
    assert_eq!(
        response.requested_metrics,
        ["org.apache.kafka.producer.record"]
    );
    assert_eq!(response.push_interval_ms, 60_000);
    let id = response.client_instance_id;
    assert_ne!(id, ClientInstanceId::default());

    let mut push = |id, subscription_id, compression_type, metrics: Vec<u8>| {
        let request = PushTelemetryRequest {
            client_instance_id: id,
            subscription_id,
            terminating: false,
            compression_type,
            metrics: Bytes::from(metrics),
        };
        let Response::PushTelemetry(response) = kafka.call(0, request) else {
            panic!("unexpected response");
        };
        ErrorCode::from_i16(response.error_code)
    };
    let name = "org.apache.kafka.producer.record.queue.time.avg";
    let (uncompressed, gzip) = (0, 1);
    let subscription = response.subscription_id;
    let rejected = [
        (
            ErrorCode::InvalidRequest,
            push(
                ClientInstanceId::default(),
                subscription,
                uncompressed,
                message(name, 1.0),
            ),
        ),
        (
            ErrorCode::UnknownSubscriptionId,
            push(id, subscription + 1, uncompressed, message(name, 1.0)),
        ),
        (
            ErrorCode::UnsupportedCompressionType,
            push(id, subscription, 9, message(name, 1.0)),
        ),
        (
            ErrorCode::InvalidRecord,
            push(id, subscription, uncompressed, vec![0xff; 9]),
        ),
        (
            ErrorCode::InvalidRecord,
            push(id, subscription, gzip, message(name, 1.0)),
        ),
    ];
    for (expected, code) in rejected {
        assert_eq!(code, expected);
    }
    assert_eq!(
        push(id, subscription, uncompressed, message(name, 12.5)),
        ErrorCode::None
    );
    let repeated = push(id, subscription, uncompressed, message(name, 13.0));
    assert_eq!(repeated, ErrorCode::ThrottlingQuotaExceeded);

    let page = get(&rig, "/clients?format=json");
    let document: ClientsDocument = serde_json::from_str(&page).unwrap();
    let client = &document.clients[0];
    assert_eq!(client.client_id.as_deref(), Some("billing"));
    assert_eq!(client.software.as_deref(), Some("test"));
    assert_eq!(
        (client.metrics[0].name.as_str(), client.metrics[0].value),
        (name, 12.5)
    );
    let text = get(&rig, "/clients");
    assert!(
        text.contains("12.5 ms") && text.contains("billing, test 1.2"),
        "{text}"
    );
}

/// Returns the path and body of the next request to a collector.
fn next_request(collector: &TcpListener) -> (String, serde_json::Value) {
    let (stream, _) = collector.accept().unwrap();
    let mut reader = BufReader::new(stream);
    let (mut first, mut len) = (String::new(), 0);
    reader.read_line(&mut first).unwrap();
    loop {
        let mut header = String::new();
        reader.read_line(&mut header).unwrap();
        let header = header.trim().to_ascii_lowercase();
        if let Some(value) = header.strip_prefix("content-length:") {
            len = value.trim().parse().unwrap();
        }
        if header.is_empty() {
            break;
        }
    }
    let mut body = vec![0; len];
    reader.read_exact(&mut body).unwrap();
    let response = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{}";
    reader.get_mut().write_all(response).unwrap();
    let path = first.split(' ').nth(1).unwrap().to_owned();
    (path, serde_json::from_slice(&body).unwrap())
}

#[test]
fn a_collector_is_sent_metrics_and_slow_batches() {
    let collector = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}/", collector.local_addr().unwrap());
    let rig = Rig::start_with(|config| {
        config.otlp_endpoint = OptionalUrl(Some(endpoint.clone()));
        config.otlp_interval = Period(std::time::Duration::from_millis(50));
    });
    let mut kafka = connect(&rig);
    kafka.topic("t");
    kafka.produce("t", 0, batch(&["x"]));
    loop {
        let (path, body) = next_request(&collector);
        let (kind, scopes, items) = match path.as_str() {
            "/v1/metrics" => ("resourceMetrics", "scopeMetrics", "metrics"),
            "/v1/traces" => ("resourceSpans", "scopeSpans", "spans"),
            other => panic!("{other}"),
        };
        let items = body[kind][0][scopes][0][items].as_array().unwrap();
        let has_name = |name: &str| items.iter().any(|it| it["name"] == name);
        if path == "/v1/metrics" {
            assert!(has_name("millrace_stage_duration_seconds"));
        } else {
            assert!(has_name("produce t") && has_name("device"), "{items:?}");
            break;
        }
    }
}
