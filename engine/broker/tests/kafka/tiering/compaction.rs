//! The partitions of a shard take turns to compact their objects.

use millrace_model::{BatchBuilder, BatchSpec, Timestamp};
use millrace_testkit::poll::eventually;

use super::{Store, connect, create, records, value};

const PARTITIONS: i32 = 6;
const RECORDS: u64 = 40;

#[test]
fn every_partition_keeps_only_the_latest_record_of_a_key() {
    let store = Store::new();
    let rig = store.broker();
    let mut kafka = connect(&rig);
    let settings = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "500"),
    ];
    create(&mut kafka, "table", PARTITIONS, &settings);
    for base in (0..RECORDS).step_by(8) {
        let mut batch = BatchBuilder::new();
        for offset in base..base + 8 {
            batch
                .append(
                    Some(b"key"),
                    Some(value(offset).as_bytes()),
                    [],
                    Timestamp(1),
                )
                .unwrap();
        }
        let batch = batch.build(&BatchSpec::default()).unwrap();
        for partition in 0..PARTITIONS {
            kafka.produce("table", partition, batch.clone().into());
        }
    }
    for partition in 0..PARTITIONS {
        eventually("compaction", || {
            records(&kafka.fetch("table", partition, 0)) == [(RECORDS - 1, value(RECORDS - 1))]
        });
    }
}
