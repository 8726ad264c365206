//! Tests delayed delivery while leaders are killed.

use bytes::Bytes;
use millrace_kafka::MetadataRequest;
use millrace_model::delay_headers::DELIVER_AT;
use millrace_model::{
    BatchBuilder, BatchSpec, Compression, ProducerEpoch, ProducerId, ProducerStamp, Sequence,
};
use millrace_testkit::client::{PRODUCE, metadata, only, produce_request};
use millrace_testkit::delays::{TOPIC, YEAR_MS, append, builder, create, visible};
use millrace_testkit::transactional_producer::{UNCOMMITTED, read};

use super::{Node, connect, nodes, partition, start_from_properties, voters};
use crate::process::{Process, eventually};

struct Cluster {
    brokers: [Process; 3],
    nodes: [Node; 3],
    leader: usize,
    sequence: i32,
}

impl Cluster {
    fn start() -> Self {
        let nodes = nodes();
        let mut brokers = nodes
            .each_ref()
            .map(|it| start_from_properties(it, &voters(&nodes), ""));
        for broker in &mut brokers {
            broker.ready();
        }
        eventually("three brokers", || {
            let response = metadata(connect(&nodes[0]).ask(12, MetadataRequest::default()));
            (response.brokers.len() == 3).then_some(())
        });
        create(&mut connect(&nodes[0]), &[]);
        let leader = partition(&nodes[0], 3).leader_id as usize - 1;
        Self {
            brokers,
            nodes,
            leader,
            sequence: 0,
        }
    }

    fn leader(&self) -> &Node {
        &self.nodes[self.leader]
    }

    fn kill_leader(&mut self) {
        let killed = self.leader;
        self.brokers[killed].signal("KILL");
        self.leader = eventually("a new leader", || {
            let leader = partition(&self.nodes[(killed + 1) % 3], 2).leader_id as usize - 1;
            (leader != killed).then_some(leader)
        });
    }

    /// Builds the next compressed batch of an idempotent producer.
    fn batch(&mut self, mut builder: BatchBuilder) -> Bytes {
        let producer = Some(ProducerStamp {
            id: ProducerId(7),
            epoch: ProducerEpoch(0),
            base_sequence: Sequence(self.sequence),
        });
        self.sequence += builder.record_count().cast_signed();
        let spec = BatchSpec {
            compression: Compression::Zstd,
            level: None,
            producer,
        };
        builder.build(&spec).unwrap().into()
    }

    /// Returns the ticket.
    fn produce(&self, batch: &Bytes) -> i64 {
        eventually("the acknowledgement", || {
            let request = produce_request(-1, TOPIC, [(0, Some(batch.clone()))]);
            let response = only(connect(self.leader()).ask(PRODUCE, request));
            (response.error_code == 0).then_some(response.base_offset)
        })
    }

    /// Returns the `count` visible values. A duplicate would precede the record that this adds.
    fn all(&mut self, count: usize) -> Vec<String> {
        let mut kafka = connect(self.leader());
        let values = visible(&mut kafka, 0, count);
        let last = self.batch(builder([("last", 1)]));
        self.produce(&last);
        assert_eq!(visible(&mut kafka, count as u64, 1), ["last"]);
        values
    }
}

#[test]
fn a_mixed_batch_that_is_resent_after_a_failover_keeps_its_tickets() {
    let mut cluster = Cluster::start();
    let first = cluster.batch(builder([("far", YEAR_MS), ("a", 0)]));
    let second = cluster.batch(builder([("e", 1500), ("b", 0), ("d", 1000), ("c", 0)]));
    assert_eq!([cluster.produce(&first), cluster.produce(&second)], [0, 2]);
    cluster.kill_leader();
    assert_eq!([cluster.produce(&first), cluster.produce(&second)], [0, 2]);
    assert_eq!(cluster.all(5), ["a", "b", "c", "d", "e"]);
}

#[test]
fn a_burst_is_delivered_once_although_its_leader_dies() {
    // More than fit in memory, so that most are in a run.
    let values: Vec<_> = (0..100_000).map(|n| n.to_string()).collect();
    let mut cluster = Cluster::start();
    let due = (std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() + 3000).to_string();
    for some in values.chunks(10_000) {
        let mut builder = BatchBuilder::new();
        for value in some {
            append(&mut builder, value, &[(DELIVER_AT, &due)]);
        }
        let batch = cluster.batch(builder);
        cluster.produce(&batch);
    }
    let mut kafka = connect(cluster.leader());
    eventually("the first delivery", || {
        (read(&mut kafka, TOPIC, 0, UNCOMMITTED).high_watermark > 0).then_some(())
    });
    cluster.kill_leader();
    assert!(cluster.all(values.len()) == values);
}
