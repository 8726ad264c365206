//! A Fetch with a large `min_bytes` is answered as soon as the log has that much. These fetches may wait for longer than the test
//! client waits for a response, so one that waits fails.

use millrace_kafka::{ApiKey, FetchRequest, Response};

use crate::client::{FETCH, Kafka, batch, fetch_request, fetched, records};
use crate::logins::connect;
use crate::rig::Rig;

const BATCH: i32 = 100_000;

fn produce(kafka: &mut Kafka, partition: i32, batches: i32) {
    let batch = batch(&[&"x".repeat(BATCH as usize)]);
    for _ in 0..batches {
        kafka.produce("t", partition, batch.clone());
    }
}

/// Starts a broker whose partitions have these numbers of batches, none of them in memory.
fn start(batches: &[i32]) -> (Rig, Kafka) {
    let partitions = u32::try_from(batches.len()).unwrap();
    let mut rig = Rig::start_with(|config| config.num_partitions = partitions.try_into().unwrap());
    let mut kafka = connect(&rig);
    kafka.topic("t");
    for (partition, batches) in (0..).zip(batches) {
        produce(&mut kafka, partition, *batches);
    }
    rig.shut_down();
    rig.restart();
    let kafka = connect(&rig);
    (rig, kafka)
}

/// Limits are in batches.
fn request(partitions: i32, min: i32, partition_max: i32) -> FetchRequest {
    let mut request = FetchRequest {
        max_wait_ms: 60_000,
        min_bytes: min * BATCH,
        ..fetch_request("t", (0..partitions).map(|partition| (partition, 0)))
    };
    for partition in &mut request.topics[0].partitions {
        partition.partition_max_bytes = partition_max * BATCH + BATCH / 2;
    }
    request
}

/// Counts the batches in a response and checks that each partition has no gap.
fn count(response: Response) -> usize {
    let response = fetched(response);
    let counts = response.responses[0].partitions.iter().map(|data| {
        let offsets: Vec<u64> = records(data).into_iter().map(|(at, _)| at).collect();
        assert!(offsets.iter().copied().eq(0..offsets.len() as u64));
        offsets.len()
    });
    counts.sum()
}

#[test]
fn min_bytes_counts_disk_records_beyond_the_response_limits() {
    let (_rig, mut kafka) = start(&[110]);
    assert!(count(kafka.call(FETCH, request(1, 40, 200))) >= 40);
    // The broker's limit is 8 MiB.
    assert_eq!(count(kafka.call(FETCH, request(1, 100, 200))), 83);
    assert_eq!(count(kafka.call(FETCH, request(1, 50, 2))), 2);
    let small = FetchRequest {
        max_bytes: 1,
        ..request(1, 50, 200)
    };
    assert_eq!(count(kafka.call(FETCH, small)), 1);
}

#[test]
fn min_bytes_counts_partitions_of_all_shards() {
    let (_rig, mut kafka) = start(&[12, 12, 0, 12, 12]);
    assert_eq!(count(kafka.call(FETCH, request(5, 48, 200))), 48);
    assert_eq!(count(kafka.call(FETCH, request(5, 48, 1))), 4);
}

#[test]
fn a_waiting_fetch_grows_to_its_minimum() {
    let (rig, mut kafka) = start(&[6]);
    let waiting = FetchRequest {
        max_bytes: 11 * BATCH,
        ..request(1, 10, 200)
    };
    kafka.send(FETCH, waiting);
    produce(&mut connect(&rig), 0, 4);
    assert_eq!(count(kafka.receive(ApiKey::Fetch, FETCH).1), 10);
}
