//! Tracks batches of idempotent producers that were rejected because this broker did not know the
//! topic or partition yet, although another broker had reported it to the client. The producer's
//! next batch carries this record to the log's shard. See [`millrace_shard::refused_sequences`].

use millrace_kafka::{PartitionProduceData, TopicProduceData};
use millrace_model::{ErrorCode, ProducerStamp};
use millrace_operations::operations::names::is_valid_name;
use millrace_shard::partition::stamp_of;
use millrace_shard::shard::Shard;

use crate::KafkaShard;

/// Records a rejected batch. Invalid topic names are ignored, because they can be 32 KiB long.
pub(super) fn record_rejected(
    shard: &Shard,
    topic: &TopicProduceData,
    partition: &PartitionProduceData,
    code: ErrorCode,
) {
    if !topic.name.is_empty() && !is_valid_name(&topic.name) {
        return;
    }
    if let Some(stamp) = partition.records.as_deref().and_then(stamp_of) {
        let unresolved = shard.service::<KafkaShard>().unresolved();
        unresolved.record(key(topic, partition), stamp, code);
    }
}

/// Takes the rejection recorded for this batch's producer, if any.
pub(super) fn take_rejection(
    shard: &Shard,
    topic: &TopicProduceData,
    partition: &PartitionProduceData,
) -> Option<(ProducerStamp, ErrorCode)> {
    let unresolved = shard.service::<KafkaShard>().unresolved();
    if unresolved.is_empty() {
        return None;
    }
    let stamp = partition.records.as_deref().and_then(stamp_of)?;
    unresolved.take(key(topic, partition), stamp.id)
}

/// Returns the partition's key: the topic name, or from version 13 the topic id, and the index.
fn key(topic: &TopicProduceData, partition: &PartitionProduceData) -> (String, i32) {
    let name = match topic.name.is_empty() {
        true => topic.topic_id.to_string(),
        false => topic.name.clone(),
    };
    (name, partition.index)
}
