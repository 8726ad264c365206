//! Scripted tests of the states that random histories rarely reach.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::net::SocketAddr;
use std::time::Duration;

use millrace_engine::simulated::PROPOSAL;
use millrace_kafka::{
    DescribeTransactionsRequest, EndTxnRequest, InitProducerIdRequest, ProduceRequest, Response,
};
use millrace_model::{
    BatchBuilder, BatchSpec, ErrorCode, Header, ProducerEpoch, ProducerId, ProducerStamp, Sequence,
};
use millrace_runtime::simulated::ProcessId;
use millrace_storage::disk::memory::Operation;

use super::client::{CoordinatorType, Link, PRODUCE, retry};
use super::coordinator::Coordinator;
use super::machine::Termination;
use super::requests;
use super::scripted::{LITTLE_MEMORY, ScriptedCluster, TIMEOUT};
use super::topics::{code_of, produce_filler, ready_leader};

const TOPIC: &str = "scripted";
const TRANSACTIONAL_ID: &str = "transfer";

fn start(settings: &str) -> ScriptedCluster {
    ScriptedCluster::start("scenario", 1, 3, 1, &format!("{LITTLE_MEMORY}\n{settings}"))
}

impl ScriptedCluster {
    /// Creates a topic with one partition, which the first replica leads.
    fn create(&self, topic: &str, replicas: &[u32], settings: &[(&str, &str)]) {
        let are_serving = || self.machines.iter().all(|it| it.is_serving() == Ok(true));
        assert!(self.world.run_until(TIMEOUT, are_serving));
        let request = requests::create_topic_on(topic, 1, replicas, settings);
        let client = self.client.clone();
        let response =
            self.complete(async move { client.connect_to_any().await?.call(5, request).await });
        assert_eq!(response.unwrap().topics[0].error_code, 0);
        self.world.run_for(Duration::from_secs(1));
    }

    /// Kills broker 2, and waits until broker 1 is alone in the ISR.
    fn kill_follower(&self) {
        self.machines[1].terminate(
            &self.world,
            Termination::Kill,
            &mut fastrand::Rng::with_seed(1),
        );
        self.world.run_for(Duration::from_secs(15));
        assert_eq!(self.machines[0].replicas(TOPIC)[0].state.in_sync.len(), 1);
    }
}

fn one_record(header: Option<Header<'_>>, transaction: Option<ProducerStamp>) -> ProduceRequest {
    let mut builder = BatchBuilder::new();
    builder
        .append(None, None, header, requests::timestamp())
        .unwrap();
    builder.set_in_transaction(transaction.is_some());
    let spec = BatchSpec {
        producer: transaction,
        ..BatchSpec::default()
    };
    requests::produce(TOPIC, [0], builder.build(&spec).unwrap().into())
}

#[test]
fn brokers_whose_producers_hold_all_memory_still_replicate_each_other() {
    let cluster = start("");
    let topics = [("first", [1, 2]), ("second", [2, 1])];
    for (topic, replicas) in topics {
        cluster.create(topic, &replicas, &[("min.insync.replicas", "2")]);
    }
    let produce = |number: usize| {
        let (client, topic) = (cluster.client.clone(), topics[number % 2].0);
        cluster.spawn(async move {
            let (mut link, _) = client.leader(topic, 0).await?;
            Some(code_of(
                &link
                    .call(PRODUCE, produce_filler(topic, 0, 512 << 10))
                    .await?,
            ))
        })
    };
    for result in (0..64).map(produce).collect::<Vec<_>>() {
        cluster.world.run_until(TIMEOUT, || result.has_result());
        assert_eq!(result.take().flatten(), Some(ErrorCode::None));
    }
}

#[test]
fn a_follower_opens_its_log_again_after_a_failure() {
    let cluster = start("");
    let follower = &cluster.machines[1];
    cluster.create("earlier", &[1, 2], &[]);
    follower
        .disk()
        .fail_at("/data/logs/", Operation::CreateDir, 0);
    cluster.create(TOPIC, &[1, 2], &[]);
    let is_open = || {
        follower
            .replicas(TOPIC)
            .iter()
            .any(|it| it.durable_end.is_some())
    };
    assert!(cluster.world.run_until(Duration::from_secs(20), is_open));
}

#[test]
fn a_named_leader_whose_log_has_failed_reports_no_end_offset() {
    let cluster = start("");
    cluster.create(TOPIC, &[1, 2], &[("min.insync.replicas", "1")]);
    cluster.kill_follower();
    let (client, disk) = (cluster.client.clone(), cluster.machines[0].disk());
    let response = cluster.complete(async move {
        let mut link = ready_leader(&client, TOPIC, 0).await;
        while code_of(&link.call(PRODUCE, one_record(None, None)).await?) == ErrorCode::None {
            disk.fail_at("/data/logs/", Operation::Write, 0);
        }
        link.call(7, requests::list_offsets(TOPIC, [0], -1, -1))
            .await
    });
    let code = response.unwrap().topics[0].partitions[0].error_code;
    assert_eq!(ErrorCode::from_i16(code), ErrorCode::KafkaStorageError);
}

#[test]
fn every_log_of_a_partition_waits_for_a_joining_follower() {
    let cluster = start("");
    let world = &cluster.world;
    let settings = [
        ("min.insync.replicas", "1"),
        ("delivery.delay.max.ms", "60000"),
    ];
    cluster.create(TOPIC, &[1, 2], &settings);
    cluster.kill_follower();
    let produce = || {
        let delay = Header {
            key: b"millrace-deliver-after",
            value: Some(b"20000"),
        };
        let leader = cluster.machines[0].kafka();
        let response = cluster.complete(async move {
            let mut link = Link::connect(leader, "scenario").await?;
            link.call(PRODUCE, one_record(Some(delay), None)).await
        });
        code_of(&response.unwrap())
    };
    assert_eq!(produce(), ErrorCode::None);
    world.set_fault_point(PROPOSAL, Some(Duration::from_secs(1 << 30)));
    cluster.machines[1].start(world);
    assert!(world.run_until(TIMEOUT, || world.has_fault_point_hit()));
    world.pause(ProcessId(2));
    let before = cluster.machines[0].replicas(TOPIC);
    // The waiting log gets a new record, and the partition's own log gets the first when it is due.
    assert_eq!(produce(), ErrorCode::RequestTimedOut);
    world.run_for(Duration::from_secs(30));
    let mut grown = 0;
    for (before, after) in before.iter().zip(cluster.machines[0].replicas(TOPIC)) {
        grown += usize::from(after.durable_end > before.durable_end);
        assert_eq!(after.high_watermark, before.high_watermark, "{after:?}");
    }
    assert!(grown >= 2, "{grown} logs have grown");
}

/// Creates the topic with the coordinator as its leader, and writes a record in a transaction.
/// Returns the producer, and the address and follower of that leader.
fn begin_transaction(cluster: &ScriptedCluster) -> (ProducerStamp, SocketAddr, u32) {
    let mut coordinator = Coordinator::new(
        &cluster.client,
        CoordinatorType::Transactions,
        TRANSACTIONAL_ID,
    );
    let (producer, address) = cluster.complete(async move {
        let request = InitProducerIdRequest {
            transactional_id: Some(TRANSACTIONAL_ID.to_owned()),
            transaction_timeout_ms: 20_000,
            producer_id: -1,
            producer_epoch: -1,
        };
        match coordinator.call(4, request).await {
            (Response::InitProducerId(it), ErrorCode::None) => (it, coordinator.broker().unwrap()),
            (_, code) => panic!("{code:?}"),
        }
    });
    let leader = cluster
        .machines
        .iter()
        .find(|it| it.kafka() == address)
        .unwrap()
        .id
        .0;
    let follower = leader % 3 + 1;
    let replicas = cluster.machines.len().min(2);
    cluster.create(TOPIC, &[leader, follower][..replicas], &[]);
    let stamp = ProducerStamp {
        id: ProducerId(producer.producer_id),
        epoch: ProducerEpoch(producer.producer_epoch),
        base_sequence: Sequence(0),
    };
    cluster.complete(retry(async move || {
        let mut request = one_record(None, Some(stamp));
        request.transactional_id = Some(TRANSACTIONAL_ID.to_owned());
        let response = Link::connect(address, TRANSACTIONAL_ID)
            .await?
            .call(12, request)
            .await?;
        (code_of(&response) == ErrorCode::None).then_some(())
    }));
    (stamp, address, follower)
}

#[test]
fn an_abandoned_transaction_is_aborted_after_a_disk_error_at_startup() {
    let operations = [Operation::Open, Operation::Read, Operation::List];
    for (operation, after) in operations
        .into_iter()
        .flat_map(|it| (0..16).map(move |n| (it, n)))
    {
        let cluster = ScriptedCluster::start("scenario", 1, 1, 1, LITTLE_MEMORY);
        let (world, broker) = (&cluster.world, &cluster.machines[0]);
        let (_, address, _) = begin_transaction(&cluster);
        let kill = || broker.terminate(world, Termination::Kill, &mut fastrand::Rng::with_seed(1));
        kill();
        broker.disk().fail_at("/data/logs", operation, after);
        broker.start(world);
        world.run_for(Duration::from_secs(40));
        // A log whose write has failed is read-only until a restart.
        let needs_restart = broker.needs_restart(world).unwrap();
        world.run_until(TIMEOUT, || needs_restart.has_result());
        if needs_restart.take() == Some(true) {
            kill();
            broker.start(world);
            world.run_for(Duration::from_secs(40));
        }
        let mut request = requests::list_offsets(TOPIC, [0], -1, -1);
        request.isolation_level = 1;
        let response = cluster.complete(async move {
            Link::connect(address, TRANSACTIONAL_ID)
                .await?
                .call(7, request)
                .await
        });
        let stable = &response.unwrap().topics[0].partitions[0];
        assert_eq!(stable.offset, 2, "{operation:?} after {after}: {stable:?}");
    }
}

#[test]
fn a_transaction_completes_only_when_its_marker_is_replicated() {
    let cluster = start("transaction.state.log.replication.factor = 1");
    let (stamp, address, follower) = begin_transaction(&cluster);
    cluster.world.pause(ProcessId(follower));
    let commit = EndTxnRequest {
        transactional_id: TRANSACTIONAL_ID.to_owned(),
        producer_id: stamp.id.0,
        producer_epoch: stamp.epoch.0,
        committed: true,
    };
    let _commit = cluster.spawn(async move {
        Link::connect(address, TRANSACTIONAL_ID)
            .await?
            .call(5, commit)
            .await
    });
    let later_state = || {
        cluster.world.run_for(Duration::from_millis(200));
        let request = DescribeTransactionsRequest {
            transactional_ids: vec![TRANSACTIONAL_ID.to_owned()],
        };
        let response = cluster.complete(async move {
            Link::connect(address, TRANSACTIONAL_ID)
                .await?
                .call(0, request)
                .await
        });
        response
            .unwrap()
            .transaction_states
            .remove(0)
            .transaction_state
    };
    assert_eq!(later_state(), "PrepareCommit");
    cluster.world.resume(ProcessId(follower));
    assert_eq!(later_state(), "CompleteCommit");
}

millrace_testkit::detected_faults! { millrace_engine::planted:
    detects_missing_retry_of_coordinator_load: FailedLoadForgotten by an_abandoned_transaction_is_aborted_after_a_disk_error_at_startup;
    detects_end_offset_reported_by_follower: FollowerReportsEndOffset by a_named_leader_whose_log_has_failed_reports_no_end_offset;
    detects_marker_ack_before_commit: MarkerAckBeforeCommit by a_transaction_completes_only_when_its_marker_is_replicated;
}
