//! Tests `millctl queue` and the Rust client's queue consumer on three real brokers.

use std::time::Duration;

use millrace_client::{Client, QueueOptions};
use millrace_testkit::poll::eventually;
use serde_json::Value;

use super::rig::Cluster;

#[test]
fn dead_letters_return_once_and_a_consumer_follows_the_leaders() {
    let cluster = Cluster::start();
    let json = |broker, command: &str| -> Value {
        serde_json::from_str(&cluster.run(broker, command, "").unwrap()).unwrap()
    };
    json(
        1,
        "topic create jobs --partitions 3 --config max.message.bytes=2000",
    );
    json(
        1,
        "topic create dlq.jobs --partitions 3 --config errors.deadletterqueue.group.enable=true",
    );
    json(
        1,
        "queue alter workers --config errors.deadletterqueue.topic.name=dlq.jobs",
    );
    json(
        1,
        "queue reset workers --topic jobs --to earliest --execute",
    );
    let lines: String = (0..250).map(|it| format!("{it}={it:040}\n")).collect();
    cluster
        .run(1, "produce jobs --key-separator =", &lines)
        .unwrap();
    let rejection = cluster
        .run(1, "produce jobs --deliver-after 1m", "job\n")
        .unwrap_err();
    assert!(rejection.contains("delivery.delay.max.ms"), "{rejection}");

    let rejected = cluster.run(
        2,
        "queue consume workers --topic jobs --ack reject --count 250 --idle 30",
        "",
    );
    assert_eq!(rejected.unwrap().lines().count(), 250);
    eventually("all dead letters", || {
        let records = &json(3, "queue list")[0]["records"];
        records["dead"] == 250 && records["pending_dead_letters"] == 0
    });
    assert_eq!(
        json(2, "queue dead-letters workers --count 999")
            .as_array()
            .unwrap()
            .len(),
        250
    );
    for (broker, sent) in [(1, 250), (2, 0), (3, 0)] {
        assert_eq!(json(broker, "queue redrive workers")["sent"], sent);
        assert_eq!(
            json(broker, "queue dead-letters workers"),
            Value::Array(Vec::new())
        );
    }
    assert_eq!(json(1, "queue describe workers")["records"]["waiting"], 250);
    let described = json(1, "group describe workers");
    let lags = described["offsets"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["lag"].as_u64().unwrap());
    assert_eq!(lags.sum::<u64>(), 250);

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.unwrap().block_on(async {
        let client = Client::connect(cluster.options(1)).await.unwrap();
        let mut queue = client
            .queue_consumer(QueueOptions::new("workers").topic("jobs"))
            .await
            .unwrap();
        let mut values = std::collections::BTreeSet::new();
        while values.len() < 250 {
            let job = tokio::time::timeout(Duration::from_secs(60), queue.receive())
                .await
                .unwrap()
                .unwrap();
            if values.insert(job.record.value.clone()) && values.len() == 50 {
                cluster.signal(2, "-KILL");
            }
            if let Err(error) = job.accept().await {
                assert!(error.is_retriable(), "{error}");
            }
        }
    });
}
