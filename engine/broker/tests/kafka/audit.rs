//! Tests the audit events of large requests.

use millrace_kafka::*;

use crate::logins::connect;
use crate::rig::Rig;

#[test]
fn large_requests_write_few_and_short_events() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("audit");
    let mut rig = Rig::start_with(|config| config.audit_file.0 = Some(file.clone()));
    let mut kafka = connect(&rig);
    let topics = vec![CreatableTopic {
        name: "t".to_owned(),
        num_partitions: 66,
        replication_factor: 1,
        ..Default::default()
    }];
    kafka.call(
        5,
        CreateTopicsRequest {
            topics,
            timeout_ms: 60_000,
            ..Default::default()
        },
    );
    let partitions = (0..66).map(|partition_index| DeleteRecordsPartition {
        partition_index,
        offset: 0,
    });
    let topics = vec![DeleteRecordsTopic {
        name: "t".to_owned(),
        partitions: partitions.collect(),
    }];
    kafka.call(
        2,
        DeleteRecordsRequest {
            topics,
            timeout_ms: 60_000,
        },
    );
    let topics = vec![WritableTxnMarkerTopic {
        name: "u".repeat(5_000),
        partition_indexes: (0..2_000).collect(),
    }];
    let markers = vec![WritableTxnMarker {
        topics,
        ..Default::default()
    }];
    kafka.call(1, WriteTxnMarkersRequest { markers });
    drop(kafka);
    rig.shut_down();
    let text = std::fs::read_to_string(&file).unwrap();
    for (expected, count) in [
        ("request for records before 0", 66),
        ("request for records before 0\"", 5),
        ("t-64: request for records before 0; t-65: ", 1),
        ("u: abort for producer", 1),
        (", 63] and 1936 more", 1),
    ] {
        assert_eq!(text.matches(expected).count(), count, "{text}");
    }
    assert!(text.lines().all(|line| line.len() < 4_000), "{text}");
}
