//! Fetches a group's committed offsets and the partitions' start and end offsets.

use std::collections::{BTreeMap, HashMap};

use millrace_client::Client;
use millrace_model::{ErrorCode, LogId, Offset, PartitionId};
use millrace_wire::{PartitionState, Topic};

use crate::cli::connect::failure;
use crate::cli::exit::{Exit, Failure};

/// Topic and partition.
pub(super) type TopicPartition = (String, u32);

/// Returns all committed offsets of a group.
pub(super) async fn committed(
    client: &Client,
    group: &str,
) -> Result<BTreeMap<TopicPartition, Offset>, Failure> {
    let fetched = client.group_offsets(group, None).await;
    let mut committed = BTreeMap::new();
    for offset in fetched.map_err(|error| failure(&error))? {
        let code = ErrorCode::from_i16(offset.code);
        if code != ErrorCode::None {
            return Err(Failure::new(
                Exit::Rejected,
                format!(
                    "cannot fetch the committed offset of partition {} of {}: {code}",
                    offset.partition, offset.topic
                ),
            ));
        }
        if let Some(commit) = offset.committed {
            committed.insert((offset.topic, offset.partition), commit.offset);
        }
    }
    Ok(committed)
}

/// Looks up topics by name.
pub(super) async fn topics<'a>(
    client: &Client,
    names: impl Iterator<Item = &'a str>,
) -> Result<HashMap<String, Topic>, Failure> {
    let mut names: Vec<_> = names.collect();
    names.sort_unstable();
    names.dedup();
    let metadata = client.metadata(Some(&names)).await;
    let topics = metadata.map_err(|error| failure(&error))?.topics;
    Ok(topics
        .into_iter()
        .map(|topic| (topic.name.clone(), topic))
        .collect())
}

/// Returns a partition's offsets, or `None` if it does not exist, for example because its topic was
/// deleted.
pub(super) async fn bounds(
    client: &Client,
    topics: &HashMap<String, Topic>,
    (topic, partition): &TopicPartition,
) -> Result<Option<PartitionState>, Failure> {
    let Some(topic) = topics
        .get(topic)
        .filter(|topic| *partition < topic.partitions())
    else {
        return Ok(None);
    };
    let log = log_of(topic, *partition);
    match client.describe_partition(log).await {
        Ok(state) => Ok(Some(state)),
        Err(error) if is_missing(error.code()) => Ok(None),
        Err(error) => Err(failure(&error)),
    }
}

/// Returns a partition's log id.
pub(super) fn log_of(topic: &Topic, partition: u32) -> LogId {
    LogId {
        topic: topic.id,
        partition: PartitionId(partition),
    }
}

fn is_missing(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::UnknownTopicId | ErrorCode::UnknownTopicOrPartition
    )
}
