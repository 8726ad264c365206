//! Faults that leave all partitions with a leader and all replicas.

use millrace_testkit::poll::eventually;
use serde_json::Value;

use super::rig::Cluster;

#[test]
fn unwritable_dead_letters_are_unhealthy_until_their_topic_exists() {
    const CREATE: &str =
        "topic create dlq.jobs --partitions 1 --config errors.deadletterqueue.group.enable=true";
    let cluster = Cluster::start();
    cluster.create("jobs", &[2]);
    for command in [
        CREATE,
        "queue alter workers --config errors.deadletterqueue.topic.name=dlq.jobs",
        "topic delete dlq.jobs",
        "queue reset workers --topic jobs --to earliest --execute",
        "produce jobs",
        "queue consume workers --topic jobs --ack reject --count 1 --idle 60",
    ] {
        cluster.run(2, command, "job").unwrap();
    }
    eventually("the console of another broker names the cause", || {
        let overview = cluster.api(1, "GET cluster", &Value::Null).1.to_string();
        overview.contains("jobs-0 on broker 2: a share group cannot write its dead letters")
    });
    assert!(
        cluster
            .run(1, "cluster health", "")
            .unwrap_err()
            .contains("not healthy")
    );
    assert_eq!(cluster.metric(2, "millrace_blocked_partitions"), 1);
    cluster.run(2, CREATE, "").unwrap();
    eventually("a healthy cluster", || {
        cluster.run(1, "cluster health", "").ok()
    });
}
