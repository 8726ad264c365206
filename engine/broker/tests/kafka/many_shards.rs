//! Tests a broker with many more shards than this machine has cores, as on a large server.

use millrace_engine::config::Cores;
use millrace_kafka::ApiKey;

use crate::client::{Kafka, PRODUCE, batch, from, produce_request, produced, records};
use crate::metrics::{metric, metrics};
use crate::rig::Rig;

/// Enough connections that the kernel assigns them to several shards.
const CONNECTIONS: usize = 6;

/// Each connection writes to all partitions in one request and reads them, before and after a
/// restart.
fn assert_all_shards_serve(shards: u8) {
    let partitions = 2 * i32::from(shards);
    let mut rig = Rig::start_with(|config| {
        config.cores = Cores::Count(shards.try_into().unwrap());
        config.shard_pinned = false;
        config.num_partitions = partitions.cast_unsigned().try_into().unwrap();
    });
    let connect = |rig: &Rig| Kafka::connect(rig.broker().kafka().unwrap());
    let mut connections: Vec<Kafka> = (0..CONNECTIONS).map(|_| connect(&rig)).collect();
    // Every shard knows the topic once the response has arrived.
    connections[0].topic("t");
    let values: Vec<String> = (0..CONNECTIONS).map(|number| number.to_string()).collect();
    let values: Vec<&str> = values.iter().map(String::as_str).collect();
    for (offset, (kafka, value)) in (0..).zip(connections.iter_mut().zip(&values)) {
        let batches = (0..partitions).map(|partition| (partition, Some(batch(&[value]))));
        kafka.send(PRODUCE, produce_request(-1, "t", batches));
        let response = produced(kafka.receive(ApiKey::Produce, PRODUCE).1);
        let results = response.responses[0].partition_responses.iter();
        let results: Vec<_> = results
            .map(|result| (result.index, result.error_code, result.base_offset))
            .collect();
        let expected: Vec<_> = (0..partitions).map(|index| (index, 0, offset)).collect();
        assert_eq!(results, expected);
    }
    let text = metrics(&rig);
    for shard in 0..shards {
        let line = format!("millrace_open_partitions{{shard=\"{shard}\"}} 2\n");
        assert!(text.contains(&line), "{line} is not in {text}");
    }
    let stored = metric(&rig, "millrace_produced_batches_total");
    assert_eq!(stored, 2 * u64::from(shards) * CONNECTIONS as u64);
    drop(connections);
    rig.shut_down();
    rig.restart();
    let mut kafka = connect(&rig);
    for partition in 0..partitions {
        assert_eq!(records(&kafka.fetch("t", partition, 0)), from(0, &values));
    }
}

#[test]
fn sixteen_shards_serve() {
    assert_all_shards_serve(16);
}

#[test]
fn sixty_four_shards_serve() {
    assert_all_shards_serve(64);
}
