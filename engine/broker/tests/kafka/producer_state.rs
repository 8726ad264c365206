//! The bound on producer state and `producer.id.expiration.ms`, as a client sees them.

use std::time::Duration;

use millrace_engine::config::{ByteSize, Period};
use millrace_kafka::{ApiKey, PartitionProduceResponse};
use millrace_model::{ErrorCode, ProducerEpoch, ProducerId, ProducerStamp, Sequence};

use crate::client::{Kafka, PRODUCE, batch, produce_request, single_result, stamped};
use crate::logins::connect;
use crate::metrics::metric;
use crate::rig::Rig;

/// Sends the first batch of each producer, all at once.
fn first_batches(kafka: &mut Kafka, ids: std::ops::Range<i64>) -> Vec<PartitionProduceResponse> {
    for id in ids.clone() {
        let stamp = ProducerStamp {
            id: ProducerId(id),
            epoch: ProducerEpoch(0),
            base_sequence: Sequence(0),
        };
        let batch = stamped(&["x"], stamp);
        kafka.send(PRODUCE, produce_request(-1, "t", [(0, Some(batch))]));
    }
    ids.map(|_| single_result(kafka.receive(ApiKey::Produce, PRODUCE).1))
        .collect()
}

#[test]
fn at_the_bound_new_producers_get_a_retriable_error_and_known_ones_are_served() {
    let rig = Rig::start_with(|config| config.shard_memory_bytes = ByteSize(2 << 20));
    let mut kafka = connect(&rig);
    kafka.topic("t");
    let rounds =
        (0..40).flat_map(|round| first_batches(&mut kafka, round * 100..round * 100 + 100));
    let rejected: Vec<_> = rounds.filter(|response| response.error_code != 0).collect();
    assert!((1..1_000).contains(&rejected.len()), "{}", rejected.len());
    assert!(ErrorCode::from_i16(rejected[0].error_code).is_retriable());
    let refused_count = metric(&rig, "millrace_new_producers_refused");
    assert_eq!(refused_count, rejected.len() as u64);
    let retry = first_batches(&mut kafka, 0..1).remove(0);
    assert_eq!((retry.error_code, retry.base_offset), (0, 0));
    kafka.produce("t", 0, batch(&["not idempotent"]));
}

#[test]
fn producer_state_expires_after_the_configured_time() {
    let rig = Rig::start_with(|config| {
        config.producer_id_expiration = Period(Duration::from_millis(1));
        config.log_retention_check = Period(Duration::from_millis(20));
    });
    let mut kafka = connect(&rig);
    kafka.topic("t");
    let is_stored_again = (0..1_000).any(|_| {
        std::thread::sleep(Duration::from_millis(20));
        first_batches(&mut kafka, 0..1)[0].base_offset > 0
    });
    assert!(is_stored_again);
}
