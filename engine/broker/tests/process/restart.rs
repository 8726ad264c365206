//! Tests that records acknowledged over the Kafka protocol survive a process crash.

use std::path::Path;

use millrace_kafka::ApiKey;
use millrace_testkit::client::{Kafka, PRODUCE, batch, produce_request, records, single_result};
use millrace_testkit::process::{BrokerProcess, Launcher};

use crate::seccomp::reject_io_uring;

fn start(data_dir: &Path, has_io_uring: bool) -> BrokerProcess {
    let mut launcher = Launcher::new(env!("CARGO_BIN_EXE_millrace"))
        .arg("serve")
        .data_dir(data_dir)
        .ephemeral_ports()
        .args(["--cores", "2"]);
    if !has_io_uring {
        launcher = launcher.configure(reject_io_uring);
    }
    launcher.start()
}

#[test]
fn acknowledged_records_survive_a_kill() {
    assert_acknowledged_records_survive(&[true; 4]);
}

#[test]
fn acknowledged_records_survive_kills_across_runtimes() {
    assert_acknowledged_records_survive(&[false, false, true, false]);
}

/// Repeatedly starts and kills a broker, with or without io_uring, and reads from the last
/// instance.
fn assert_acknowledged_records_survive(has_io_uring: &[bool; 4]) {
    let directory = tempfile::tempdir().unwrap();
    let mut acknowledged = Vec::new();
    let [incarnations @ .., last] = has_io_uring;
    for (round, has_io_uring) in incarnations.iter().enumerate() {
        let broker = start(directory.path(), *has_io_uring);
        let mut kafka = Kafka::connect(broker.kafka());
        kafka.topic("t");
        for number in 0..30 {
            let value = format!("{round} {number}");
            let request = produce_request(-1, "t", [(0, Some(batch(&[&value])))]);
            kafka.send(PRODUCE, request);
        }
        // Killed with requests in flight.
        for number in 0..20 {
            let stored = single_result(kafka.receive(ApiKey::Produce, PRODUCE).1);
            assert_eq!(stored.error_code, 0);
            let offset = u64::try_from(stored.base_offset).unwrap();
            acknowledged.push((offset, format!("{round} {number}")));
        }
    }
    let broker = start(directory.path(), *last);
    let recovered = records(&Kafka::connect(broker.kafka()).fetch("t", 0, 0));
    for record in &acknowledged {
        assert!(recovered.contains(record), "{record:?} of {recovered:?}");
    }
}
