//! Tests delayed delivery while leaders are killed and replicas are replaced.

use bytes::Bytes;
use millrace_kafka::{
    AlterPartitionReassignmentsRequest, MetadataRequest, ReassignablePartition, ReassignableTopic,
};
use millrace_model::delay_headers::DELIVER_AT;
use millrace_model::{
    BatchBuilder, BatchSpec, Compression, ProducerEpoch, ProducerId, ProducerStamp, Sequence,
};
use millrace_testkit::client::{PRODUCE, metadata, produce_request, single_result};
use millrace_testkit::delays::{TOPIC, YEAR_MS, append, builder, create, delayed, visible};
use millrace_testkit::poll::eventually;
use millrace_testkit::process::BrokerProcess;
use millrace_testkit::transactional_producer::{UNCOMMITTED, read};

use super::{Node, connect, nodes, partition, start_from_properties, voters};

/// Makes a mover write a run after each MiB of input.
const SMALL_MEMORY: &str = "shard.memory.bytes=4MiB\n";

struct Cluster {
    brokers: [BrokerProcess; 3],
    nodes: [Node; 3],
    leader: usize,
    sequence: i32,
}

impl Cluster {
    fn start() -> Self {
        Self::start_with("", &[])
    }

    fn start_with(properties: &str, settings: &[(&str, &str)]) -> Self {
        let nodes = nodes();
        let mut brokers = nodes
            .each_ref()
            .map(|it| start_from_properties(it, &voters(&nodes), properties));
        for broker in &mut brokers {
            broker.wait_for_ready();
        }
        eventually("three brokers", || {
            let response = metadata(connect(&nodes[0]).call(12, MetadataRequest::default()));
            response.brokers.len() == 3
        });
        create(&mut connect(&nodes[0]), settings);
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
        self.brokers[killed].kill();
        self.leader = eventually("a new leader", || {
            let leader = partition(&self.nodes[(killed + 1) % 3], 2).leader_id as usize - 1;
            (leader != killed).then_some(leader)
        });
    }

    /// Moves the partition to these brokers, and waits until exactly they are in sync.
    fn reassign(&mut self, brokers: &[usize]) {
        let replicas: Vec<_> = brokers.iter().map(|it| self.nodes[*it].id).collect();
        let request = AlterPartitionReassignmentsRequest {
            topics: vec![ReassignableTopic {
                name: TOPIC.to_owned(),
                partitions: vec![ReassignablePartition {
                    partition_index: 0,
                    replicas: Some(replicas.clone()),
                }],
            }],
            ..Default::default()
        };
        let node = &self.nodes[brokers[0]];
        self.leader = eventually("the reassignment", || {
            connect(node).call(0, request.clone());
            let now = connect(node).topic(TOPIC).partitions.pop()?;
            let is_done = now.replica_nodes == replicas
                && now.isr_nodes.len() == replicas.len()
                && replicas.contains(&now.leader_id);
            is_done.then(|| now.leader_id as usize - 1)
        });
    }

    fn kill_follower(&mut self, broker: usize) {
        self.brokers[broker].kill();
        partition(self.leader(), 1);
    }

    fn start_follower(&mut self, broker: usize) {
        self.brokers[broker] =
            start_from_properties(&self.nodes[broker], &voters(&self.nodes), SMALL_MEMORY);
        self.brokers[broker].wait_for_ready();
        partition(self.leader(), 2);
    }

    /// Returns whether the leader has deleted the first segment of its waiting log.
    fn is_trimmed(&self) -> bool {
        let logs = std::fs::read_dir(self.leader().directory.path().join("data/logs"));
        logs.unwrap().flatten().any(|log| {
            log.file_name().to_string_lossy().ends_with("waiting")
                && !log.path().join("00000000000000000000.log").exists()
        })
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
            let response = single_result(connect(self.leader()).call(PRODUCE, request));
            (response.error_code == 0).then_some(response.base_offset)
        })
    }

    /// Returns the `count` visible values. A duplicate would precede the record that this adds.
    fn visible_values(&mut self, count: usize) -> Vec<String> {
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
    assert_eq!(cluster.visible_values(5), ["a", "b", "c", "d", "e"]);
}

#[test]
fn a_burst_is_delivered_once_although_its_leader_dies() {
    // More than fit in memory, so that most are in a run.
    let values: Vec<_> = (0..100_000).map(|n| n.to_string()).collect();
    let mut cluster = Cluster::start();
    let due = (std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() + 3000).to_string();
    for chunk in values.chunks(10_000) {
        let mut builder = BatchBuilder::new();
        for value in chunk {
            append(&mut builder, value, &[(DELIVER_AT, &due)]);
        }
        let batch = cluster.batch(builder);
        cluster.produce(&batch);
    }
    let mut kafka = connect(cluster.leader());
    eventually("the first delivery", || {
        read(&mut kafka, TOPIC, 0, UNCOMMITTED).high_watermark > 0
    });
    cluster.kill_leader();
    assert!(cluster.visible_values(values.len()) == values);
}

#[test]
fn absent_added_and_wiped_replicas_recognize_a_resent_batch_that_was_deleted() {
    let settings = [("segment.bytes", "1048576"), ("min.insync.replicas", "1")];
    let mut cluster = Cluster::start_with(SMALL_MEMORY, &settings);
    let [first, absent, added] = [0, 1, 2].map(|n| (cluster.leader + n) % 3);
    cluster.reassign(&[first, absent]);
    cluster.kill_follower(absent);
    let batch = cluster.batch(builder([("far", YEAR_MS), ("now", 0), ("soon", 5000)]));
    assert_eq!(cluster.produce(&batch), 0);
    let mut last_ticket = 0;
    for _ in 0..8 {
        last_ticket = cluster.produce(&delayed([("x".repeat(600_000), 0)]));
    }
    eventually("the deletion", || cluster.is_trimmed());

    cluster.start_follower(absent);
    cluster.reassign(&[absent]);
    assert_eq!(cluster.produce(&batch), 0, "the absent replica");

    cluster.reassign(&[absent, added]);
    cluster.reassign(&[added]);
    assert_eq!(cluster.produce(&batch), 0, "the added replica");

    cluster.reassign(&[added, first]);
    cluster.kill_follower(first);
    std::fs::remove_dir_all(cluster.nodes[first].directory.path().join("data")).unwrap();
    cluster.start_follower(first);
    cluster.reassign(&[first]);
    assert_eq!(cluster.produce(&batch), 0, "the wiped replica");

    assert!(cluster.is_trimmed());
    let mut values = cluster.visible_values(last_ticket as usize);
    values.retain(|value| !value.starts_with('x'));
    assert_eq!(values, ["now", "soon"]);
}
