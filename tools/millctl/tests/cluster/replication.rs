//! Tests replication on three real brokers when the leader's tail cache is too small for its
//! followers.

use millrace_kafka::*;
use millrace_testkit::client;
use millrace_testkit::poll::eventually;

use super::rig::Cluster;

const PARTITIONS: i32 = 30;
const REQUESTS: i32 = 20;

#[test]
fn followers_that_read_from_the_device_do_not_block_each_other() {
    // A blocked follower must stay in sync, or its removal would complete the requests.
    let cluster = Cluster::start_with(&[
        ("shard.tail.bytes", "\"64KiB\""),
        ("replica.lag.time.max.ms", "600000"),
    ]);
    let on_all_brokers = |partition_index| CreatableReplicaAssignment {
        partition_index,
        broker_ids: vec![1, 2, 3],
    };
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: "wide".to_owned(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: (0..PARTITIONS).map(on_all_brokers).collect(),
            configs: Vec::new(),
        }],
        ..Default::default()
    };
    let mut kafka = cluster.connect(1);
    let Response::CreateTopics(created) = kafka.call(7, request) else {
        panic!("unexpected response");
    };
    assert_eq!(created.topics[0].error_code, 0, "{created:?}");

    eventually("the leader of every partition", || {
        let batches = (0..PARTITIONS).map(|partition| (partition, Some(client::batch(&["a"]))));
        let request = client::produce_request(-1, "wide", batches);
        let codes = error_codes(kafka.call(client::PRODUCE, request));
        codes.iter().all(|code| *code == 0)
    });

    let batch = client::batch(&[&"x".repeat(50_000)]);
    for _ in 0..REQUESTS {
        let batches = (0..PARTITIONS).map(|partition| (partition, Some(batch.clone())));
        let request = client::produce_request(-1, "wide", batches);
        kafka.send(client::PRODUCE, request);
    }
    for _ in 0..REQUESTS {
        let (_, response) = kafka.receive(ApiKey::Produce, client::PRODUCE);
        assert_eq!(error_codes(response), [0; PARTITIONS as usize]);
    }
}

fn error_codes(response: Response) -> Vec<i16> {
    let topic = client::produced(response).responses.remove(0);
    let partitions = topic.partition_responses.iter();
    partitions.map(|partition| partition.error_code).collect()
}
