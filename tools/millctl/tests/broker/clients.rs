//! Tests the commands that limit, observe and name clients.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use millrace_testkit::poll::eventually;
use millrace_testkit::ports::free_address;
use serde_json::{Value, json};

use crate::support::TestBroker;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn json_of(broker: &TestBroker, line: &str) -> Value {
    serde_json::from_slice(&broker.ok(&words(&format!("{line} --json")), b"")).unwrap()
}

#[test]
fn quotas_and_subscriptions_are_set_listed_and_removed() {
    let broker = TestBroker::start();
    let entity = "--default-user --client-id a&b";
    json_of(
        &broker,
        &format!("quota set {entity} producer_byte_rate=1MiB request_percentage=50"),
    );
    json_of(
        &broker,
        &format!("quota remove {entity} request_percentage"),
    );
    let quotas = json!([{
        "entity": {"user": null, "client-id": "a&b"}, "quotas": {"producer_byte_rate": 1_048_576.0},
    }]);
    assert_eq!(json_of(&broker, "quota list"), quotas);
    json_of(&broker, &format!("quota remove {entity}"));
    broker.fails(3, &words(&format!("quota remove {entity}")), b"");
    for without_entity in ["quota set producer_byte_rate=1", "quota remove"] {
        broker.fails(2, &words(without_entity), b"");
    }
    broker.fails(
        5,
        &words("quota set --default-ip producer_byte_rate=1"),
        b"",
    );

    json_of(&broker, "subscription set s --match client_id=x.*");
    json_of(&broker, "subscription set s --interval 1s");
    let subscriptions = json!([{"name": "s", "settings": {"interval.ms": "1000", "metrics": "*"}}]);
    assert_eq!(json_of(&broker, "subscription list"), subscriptions);
    json_of(&broker, "subscription delete s");
    assert_eq!(json_of(&broker, "subscription list"), json!([]));
}

#[test]
fn the_permission_to_observe_does_not_cover_quotas_or_subscriptions() {
    let (broker, dir) = (TestBroker::start(), tempfile::tempdir().unwrap());
    let file = dir.path().join("viewer");
    let file = file.to_str().unwrap();
    json_of(&broker, "user create admin");
    broker.ok(&["user", "create", "viewer", "--save", file], b"");
    json_of(&broker, "acl add viewer describe cluster");
    let as_viewer = |line| [words(line), vec!["--credentials", file]].concat();
    broker.ok(&as_viewer("clients --broker-id 0"), b"");
    for line in [
        "quota list",
        "quota set --user viewer producer_byte_rate=1G",
        "subscription list",
        "subscription set s",
    ] {
        let error = broker.fails(5, &as_viewer(line), b"");
        assert!(error.contains("not authorized"), "{line}: {error}");
    }
}

#[test]
fn the_doctor_names_a_client_that_keeps_reconnecting() {
    /// An ApiVersions request of version 0.
    const REQUEST: &[u8] = b"\0\0\0\x0e\0\x12\0\0\0\0\0\x01\0\x04cron";
    let kafka = free_address().to_string();
    let broker = TestBroker::start_with(&["--kafka", &kafka]);
    eventually("the client is named", || {
        let output = std::thread::scope(|scope| {
            let doctor = scope.spawn(|| broker.ok(&words("doctor --seconds 1"), b""));
            while !doctor.is_finished() {
                let mut connection = TcpStream::connect(&kafka).unwrap();
                connection.write_all(REQUEST).unwrap();
                connection.read_exact(&mut [0; 4]).unwrap();
                std::thread::sleep(std::time::Duration::from_millis(5));
            }
            String::from_utf8(doctor.join().unwrap()).unwrap()
        });
        output.contains(r#"connections/s (mainly client "cron" at 127.0.0.1)"#)
    });
}
