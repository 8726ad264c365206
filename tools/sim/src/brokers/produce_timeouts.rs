//! Pipelined Produce requests with different timeouts, while the followers are suspended.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use millrace_kafka::ProduceRequest;
use millrace_model::ErrorCode;
use millrace_runtime::simulated::ProcessId;
use millrace_runtime::sleep;

use super::client::{Client, Link, MAX_RESPONSE_TIME, PRODUCE};
use super::scripted::{LITTLE_MEMORY, ScriptedCluster, TIMEOUT};
use super::topics::{code_of, create, produce_filler, ready_leader};

const BROKERS: u32 = 3;

const TOPIC: &str = "waiting";

/// Sends one request for each timeout on one connection, and returns the error codes.
///
/// # Panics
/// If a request gets no response.
#[must_use]
pub fn run(seed: u64, timeouts_ms: &'static [i32], suspension: Duration) -> Vec<ErrorCode> {
    let prepare = async |client: Client| {
        create(&client, TOPIC, 1, 3, &[]).await;
        ready_leader(&client, TOPIC, 0).await
    };
    while_suspended(seed, 1, suspension, prepare, async move |link| {
        produce(link, timeouts_ms).await
    })
}

/// Sends one request with a timeout of a second to a broker with two shards. Each shard leads a
/// partition with three replicas and one with a single replica. Returns their error codes, those of
/// the replicated partitions first.
///
/// # Panics
/// If the request gets no response.
#[must_use]
pub fn run_on_two_shards(seed: u64, suspension: Duration) -> Vec<ErrorCode> {
    const TOPICS: [(&str, i16); 2] = [(TOPIC, 3), ("single", 1)];
    const PARTITIONS: i32 = 6;
    let prepare = async |client: Client| {
        for (topic, replicas) in TOPICS {
            create(&client, topic, PARTITIONS, replicas, &[]).await;
            for partition in 0..PARTITIONS {
                ready_leader(&client, topic, partition).await;
            }
        }
        ready_leader(&client, TOPIC, 0).await
    };
    while_suspended(seed, 2, suspension, prepare, async |mut link| {
        let mut request = ProduceRequest {
            acks: -1,
            timeout_ms: 1_000,
            ..ProduceRequest::default()
        };
        for (topic, _) in TOPICS {
            for partition in 0..PARTITIONS {
                let single = produce_filler(topic, partition, 1);
                request.topic_data.extend(single.topic_data);
            }
        }
        link.send(PRODUCE, &request.into())
            .await
            .expect("the broker reads");
        let response = link
            .receive::<ProduceRequest>(PRODUCE, MAX_RESPONSE_TIME)
            .await;
        let response = response.expect("the broker responds");
        // The late results arrive after the connection has closed.
        drop(link);
        sleep(Duration::from_secs(1)).await;
        let results = response
            .responses
            .iter()
            .flat_map(|it| &it.partition_responses);
        let codes = results.map(|it| ErrorCode::from_i16(it.error_code));
        codes
            .filter(|code| *code != ErrorCode::NotLeaderOrFollower)
            .collect()
    })
}

/// Runs `produce` on the connection from `prepare`, while the other brokers are suspended.
fn while_suspended(
    seed: u64,
    shards: u8,
    suspension: Duration,
    prepare: impl AsyncFnOnce(Client) -> Link + 'static,
    produce: impl AsyncFnOnce(Link) -> Vec<ErrorCode> + 'static,
) -> Vec<ErrorCode> {
    let cluster = ScriptedCluster::start("timeouts", seed, BROKERS, shards, LITTLE_MEMORY);
    let (world, client) = (&cluster.world, cluster.client.clone());
    let leader = Rc::new(Cell::new(None));
    let leader_slot = Rc::clone(&leader);
    let codes = cluster.spawn(async move {
        let link = prepare(client).await;
        leader_slot.set(Some(link.address()));
        produce(link).await
    });
    world.run_until(TIMEOUT, || leader.get().is_some());
    let followers = (1..).map(ProcessId).zip(&cluster.machines);
    let followers = followers.filter(|(_, it)| Some(it.kafka()) != leader.get());
    followers.clone().for_each(|(it, _)| world.pause(it));
    world.run_for(suspension);
    followers.for_each(|(it, _)| world.resume(it));
    world.run_until(TIMEOUT, || codes.has_result());
    codes.take().expect("the client finishes")
}

async fn produce(mut link: Link, timeouts_ms: &[i32]) -> Vec<ErrorCode> {
    for &timeout_ms in timeouts_ms {
        // The broker sets its timer for the previous request in the meantime.
        sleep(Duration::from_millis(5)).await;
        let request = ProduceRequest {
            timeout_ms,
            ..produce_filler(TOPIC, 0, 1)
        };
        link.send(PRODUCE, &request.into())
            .await
            .expect("the broker reads");
    }
    let mut codes = Vec::new();
    for _ in timeouts_ms {
        let response = link
            .receive::<ProduceRequest>(PRODUCE, MAX_RESPONSE_TIME)
            .await;
        codes.push(code_of(&response.expect("the broker responds")));
    }
    codes
}
