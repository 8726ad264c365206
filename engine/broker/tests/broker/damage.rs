//! Tests that corruption loses only the corrupt records, not those before or after them.

use std::path::PathBuf;

use millrace_client::{ClientError, ConsumerOptions, Offset};

use crate::rig::{Rig, produce, producer, texts};

const RECORDS: usize = 20;

/// The only segment of the only partition.
fn segment(rig: &Rig) -> PathBuf {
    let logs = rig.data_dir().join("logs");
    let partition = std::fs::read_dir(logs).unwrap().next().unwrap().unwrap();
    partition.path().join("00000000000000000000.log")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corruption_loses_only_the_affected_batch() {
    let mut rig = Rig::start();
    let client = rig.client().await;
    client.create_topic("t", Some(1), &[]).await.unwrap();
    let first = producer(&client, "t").await;
    for number in 0..RECORDS {
        // Use separate writes, because each one proves that the earlier ones were complete.
        produce(&first, [number.to_string()]).await;
    }
    first.close().await;
    drop(client);
    rig.shut_down();

    let path = segment(&rig);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[1_000] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    rig.restart();

    let client = rig.client().await;
    let second = producer(&client, "t").await;
    produce(&second, ["after".to_owned()]).await;
    let mut consumer = client.consumer(ConsumerOptions::new("t")).await.unwrap();
    let (mut records, mut reported) = (Vec::new(), Vec::new());
    loop {
        match consumer.next_before_end().await {
            Ok(Some(record)) => records.push(record),
            Ok(None) => break,
            Err(ClientError::Lost { from, to, .. }) => reported.push((from, to)),
            Err(error) => panic!("{error}"),
        }
    }
    let read = texts(&records);
    let mut expected: Vec<String> = (0..RECORDS).map(|number| number.to_string()).collect();
    expected.push("after".to_owned());
    let total = expected.len();
    expected.retain(|value| read.contains(value));
    let lost = total - expected.len();
    assert!(lost <= 1, "{lost} records are lost");
    let missing = (0_u64..).zip(&records).find(|(at, it)| it.offset.0 != *at);
    let missing = missing.map(|(at, _)| (Offset(at), Offset(at)));
    assert_eq!(
        reported,
        Vec::from_iter(missing),
        "each gap is reported once"
    );
    assert_eq!(read, expected, "the records are in order");
    let lost_records_dir = path.parent().unwrap().join("lost-records");
    assert_eq!(lost_records_dir.exists(), lost > 0);
}
