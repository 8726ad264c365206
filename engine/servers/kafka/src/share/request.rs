//! Validates the parts of ShareFetch and ShareAcknowledge requests.

use std::collections::BTreeMap;

use millrace_kafka::{AcknowledgementBatch, ShareFetchRequest, ShareTopic};
use millrace_model::{ErrorCode, LogId, Offset, PartitionId, TopicId};
use millrace_operations::operations::queues::{
    AcknowledgeType, Acknowledgement, AcquireMode, FetchLimits,
};
use millrace_replication::Rejection;

use super::session::SessionKey;

/// Maximum number of partitions in a request, and in a session.
const MAX_PARTITIONS: usize = 10_000;

/// Maximum number of acknowledge types in a request, which are converted without yielding.
const MAX_ACKNOWLEDGE_TYPES: usize = 200_000;

/// Maximum length of a member id: that of a UUID, as in Kafka.
const MAX_MEMBER_ID_LEN: usize = 36;

/// A partition as the client names it. It may not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PartitionKey {
    pub(crate) topic: TopicId,
    pub(crate) index: i32,
}

/// The partitions of a request, each with its acknowledgements or the reason why they are invalid.
pub(super) type RequestedPartitions =
    BTreeMap<PartitionKey, Result<Vec<Acknowledgement>, Rejection>>;

impl PartitionKey {
    pub(super) fn from_log(log: LogId) -> Self {
        Self {
            topic: log.topic,
            index: log.partition.0.cast_signed(),
        }
    }

    /// Returns `None` if no partition can have this index.
    pub(crate) fn log(self) -> Option<LogId> {
        let index = u32::try_from(self.index)
            .ok()
            .filter(|index| *index < millrace_replication::MAX_PARTITIONS)?;
        Some(LogId {
            topic: self.topic,
            partition: PartitionId(index),
        })
    }
}

pub(super) fn invalid(message: impl Into<String>) -> Rejection {
    Rejection::new(ErrorCode::InvalidRequest, message)
}

pub(super) fn session_key(
    group: Option<String>,
    member: Option<String>,
) -> Result<SessionKey, Rejection> {
    let (group, member) = (group.unwrap_or_default(), member.unwrap_or_default());
    if group.is_empty() || !(1..=MAX_MEMBER_ID_LEN).contains(&member.len()) {
        return Err(invalid(format!(
            "a group id and a member id of 1 to {MAX_MEMBER_ID_LEN} bytes are required"
        )));
    }
    Ok(SessionKey { group, member })
}

pub(super) fn limits(request: &ShareFetchRequest) -> Result<FetchLimits, Rejection> {
    let amounts = [
        request.max_wait_ms,
        request.min_bytes,
        request.max_bytes,
        request.max_records,
    ];
    if request.is_renew_ack && amounts != [0; 4] {
        return Err(invalid(
            "IsRenewAck requires MaxWaitMs, MinBytes, MaxBytes and MaxRecords to be 0",
        ));
    }
    Ok(FetchLimits {
        max_records: request.max_records.try_into().unwrap_or(0),
        max_bytes: request.max_bytes.try_into().unwrap_or(0),
        batch_size: request.batch_size.try_into().unwrap_or(0),
        mode: match request.share_acquire_mode {
            0 => AcquireMode::WholeBatches,
            1 => AcquireMode::RecordLimit,
            other => return Err(invalid(format!("unknown ShareAcquireMode {other}"))),
        },
    })
}

/// Returns the partitions that a request removes from its session.
pub(crate) fn forgotten(request: &ShareFetchRequest) -> Result<Vec<LogId>, Rejection> {
    let topics = &request.forgotten_topics_data;
    check_partition_count(topics.iter().map(|topic| topic.partitions.len()).sum())?;
    let keys = topics.iter().flat_map(|it| {
        it.partitions.iter().map(|&index| PartitionKey {
            topic: it.topic_id,
            index,
        })
    });
    Ok(keys.filter_map(PartitionKey::log).collect())
}

/// Merges repeated topics and partitions, which librdkafka sends.
pub(super) fn partitions(
    topics: Vec<ShareTopic>,
    is_renew_ack: bool,
) -> Result<RequestedPartitions, Rejection> {
    check_partition_count(topics.iter().map(|topic| topic.partitions.len()).sum())?;
    let mut merged = BTreeMap::<_, Vec<_>>::new();
    for ShareTopic {
        topic_id,
        partitions,
    } in topics
    {
        for partition in partitions {
            let key = PartitionKey {
                topic: topic_id,
                index: partition.partition_index,
            };
            merged
                .entry(key)
                .or_default()
                .extend(partition.acknowledgement_batches);
        }
    }
    let types = merged
        .values()
        .flatten()
        .map(|batch| batch.acknowledge_types.len());
    if types.sum::<usize>() > MAX_ACKNOWLEDGE_TYPES {
        return Err(invalid(format!(
            "a request may have at most {MAX_ACKNOWLEDGE_TYPES} acknowledge types"
        )));
    }
    let parsed = merged
        .into_iter()
        .map(|(key, batches)| (key, acknowledgements(&batches, is_renew_ack)));
    Ok(parsed.collect())
}

pub(super) fn has_acknowledgements(requested: &RequestedPartitions) -> bool {
    !requested
        .values()
        .all(|ranges| ranges.as_ref().is_ok_and(Vec::is_empty))
}

pub(super) fn check_partition_count(count: usize) -> Result<(), Rejection> {
    match count <= MAX_PARTITIONS {
        true => Ok(()),
        false => Err(invalid(format!(
            "a share session or request may have at most {MAX_PARTITIONS} partitions"
        ))),
    }
}

/// Converts the batches of one partition to ranges of one type each.
fn acknowledgements(
    batches: &[AcknowledgementBatch],
    is_renew_ack: bool,
) -> Result<Vec<Acknowledgement>, Rejection> {
    let (mut ranges, mut end) = (Vec::new(), 0);
    for batch in batches {
        let (mut start, last) = match (
            u64::try_from(batch.first_offset),
            u64::try_from(batch.last_offset),
        ) {
            (Ok(first), Ok(last)) if end <= first && first <= last => (first, last),
            _ => {
                return Err(invalid(
                    "acknowledged offsets must be ascending and not negative",
                ));
            }
        };
        end = last + 1;
        let offsets_per_type = match batch.acknowledge_types.len() as u64 {
            1 => end - start,
            count if count == end - start => 1,
            _ => {
                return Err(invalid(
                    "a batch needs one acknowledge type, or one for each offset",
                ));
            }
        };
        for run in batch.acknowledge_types.chunk_by(|a, b| a == b) {
            let kind = match run[0] {
                0 => AcknowledgeType::Gap,
                1 => AcknowledgeType::Accept,
                2 => AcknowledgeType::Release,
                3 => AcknowledgeType::Reject,
                4 if is_renew_ack => AcknowledgeType::Renew,
                4 => return Err(invalid("a renewal requires version 2 and IsRenewAck")),
                other => return Err(invalid(format!("unknown acknowledge type {other}"))),
            };
            let next = start + run.len() as u64 * offsets_per_type;
            ranges.push(Acknowledgement {
                offsets: Offset(start)..Offset(next),
                kind,
            });
            start = next;
        }
    }
    Ok(ranges)
}
