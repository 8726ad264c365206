//! DeleteRecords.

use std::rc::Rc;

use millrace_kafka::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteRecordsTopicResult,
};
use millrace_model::{ErrorCode, Offset};
use millrace_operations::operations::Caller;
use millrace_operations::operations::names::{self, TopicRef};
use millrace_operations::operations::records;
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_shard::shard::Shard;

use super::context::RequestContext;
use super::fetch::signed;
use super::guard::{self, Verdict};

/// Handles DeleteRecords.
pub(super) async fn delete_records(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let mut queries = Vec::new();
    for topic in &request.topics {
        let resolved = names::find(shard, TopicRef::Name(&topic.name));
        for partition in &topic.partitions {
            let log = resolved
                .as_ref()
                .map_err(Clone::clone)
                .and_then(|resolved| resolved.partition(partition.partition_index));
            queries.push(log.and_then(|log| Ok((log, delete_before(partition.offset)?))));
        }
    }
    let deleted = records::delete_before(shard, &context.caller(), queries).await;
    let mut responses = deleted.into_iter();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let partitions = topic.partitions.iter().map(|requested| {
            let response = responses.next().expect("there is one result per partition");
            let (code, low_watermark) = match response {
                Ok(start) => (ErrorCode::None, signed(start.offset)),
                Err(rejection) => (rejection.code, -1),
            };
            DeleteRecordsPartitionResult {
                partition_index: requested.partition_index,
                low_watermark,
                error_code: code as i16,
            }
        });
        topics.push(DeleteRecordsTopicResult {
            partitions: partitions.collect(),
            name: topic.name,
        });
    }
    DeleteRecordsResponse {
        topics,
        ..Default::default()
    }
}

/// The offset that means "up to the high watermark".
const TO_HIGH_WATERMARK: i64 = -1;

/// Returns the first offset to keep, or `None` for the high watermark.
fn delete_before(offset: i64) -> Result<Option<Offset>, Rejection> {
    match (offset, u64::try_from(offset)) {
        (TO_HIGH_WATERMARK, _) => Ok(None),
        (_, Ok(offset)) => Ok(Some(Offset(offset))),
        _ => Err(Rejection::new(
            ErrorCode::OffsetOutOfRange,
            "the offset is negative",
        )),
    }
}

/// Authorizes the topics of a DeleteRecords request.
pub(super) fn authorize_delete_records(
    caller: &Caller<'_>,
    request: &mut DeleteRecordsRequest,
) -> Verdict {
    let denied = guard::take_denied_topics(caller, Operation::Delete, &mut request.topics, |it| {
        &it.name
    });
    let topics = guard::map_items(denied, |topic| DeleteRecordsTopicResult {
        partitions: guard::map_items(topic.partitions, |it| DeleteRecordsPartitionResult {
            partition_index: it.partition_index,
            low_watermark: -1,
            error_code: guard::TOPIC_DENIED,
        }),
        name: topic.name,
    });
    guard::allow_partially(DeleteRecordsResponse {
        topics,
        ..Default::default()
    })
}
