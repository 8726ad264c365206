//! Tests that a new leader continues the share state of a killed one.

use std::net::Ipv4Addr;
use std::time::{Duration, SystemTime};

use millrace_kafka::MetadataRequest;
use millrace_testkit::client::metadata;
use millrace_testkit::poll::eventually;
use millrace_testkit::queue_worker::*;

use super::{Node, connect, nodes, partition, start_from_properties, voters};

fn worker(node: &Node) -> Worker {
    Worker::new((Ipv4Addr::LOCALHOST, node.external_port).into(), "g", "a")
}

#[test]
fn acknowledgements_backoff_and_dead_letters_survive_a_failover() {
    let nodes = nodes();
    let start = |node: &Node| {
        start_from_properties(node, &voters(&nodes), "offsets.topic.num.partitions=1\n")
    };
    let mut brokers = nodes.each_ref().map(start);
    for broker in &mut brokers {
        broker.wait_for_ready();
    }
    let mut kafka = connect(&nodes[0]);
    eventually("three brokers", || {
        metadata(kafka.call(12, MetadataRequest::default()))
            .brokers
            .len()
            == 3
    });
    create_topic(&mut kafka, "t", &[1, 2, 3], &[]);
    assert_eq!(partition(&nodes[0], 3).leader_id, 1);
    configure_missing_dead_letter_topic(&mut kafka);
    create_group(&mut kafka, "g", &[("share.retry.backoff.ms", "1000")]);
    produce(&mut kafka, 0..10);
    let mut a = worker(&nodes[0]);
    assert_eq!(a.take(), [(0..10, 1)]);
    for (offsets, kind) in [
        (0..3, ACCEPT),
        (4..5, REJECT),
        (5..9, ACCEPT),
        (9..10, RELEASE),
    ] {
        a.ack(offsets, kind).unwrap();
    }
    assert_eq!(a.take(), [(9..10, 2)]);
    let not_before = SystemTime::now() + Duration::from_millis(1999);
    a.ack(9..10, RELEASE).unwrap();
    brokers[0].kill();

    let leader = eventually("a new leader", || {
        Some(partition(&nodes[1], 2).leader_id).filter(|it| *it != 1)
    });
    let (leader, other) = (&nodes[leader as usize - 1], &nodes[4 - leader as usize]);
    let mut a = worker(leader);
    a.max_records = 1;
    for expected in [(3..4, 1), (9..10, 3)] {
        assert_eq!(a.take(), std::slice::from_ref(&expected));
        a.ack(expected.0, ACCEPT).unwrap();
    }
    assert!(SystemTime::now() >= not_before, "the backoff was lost");

    let mut kafka = connect(other);
    assert_eq!(progress(&mut kafka), (4, 1));
    create_topic(&mut kafka, "dlq.t", &[other.id], &[ACCEPTS_DEAD_LETTERS]);
    assert_eq!(letters(&mut kafka, 1)[0]["value"], "4");
    eventually("the start offset", || progress(&mut kafka) == (10, 0));
}
