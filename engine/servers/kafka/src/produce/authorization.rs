//! Authorizes Produce requests.

use millrace_kafka::{
    PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceData,
    TopicProduceResponse,
};
use millrace_model::{ErrorCode, TopicId};
use millrace_operations::operations::Caller;
use millrace_operations::operations::names::{self, TopicRef};
use millrace_replication::cluster::Operation;
use millrace_shard::shard::Shard;

use crate::guard::{self, Verdict};

/// Authorizes a Produce request, including its transactional id if it has one. With `acks=0`, a
/// rejection closes the connection.
pub(crate) fn authorize(
    shard: &Shard,
    caller: &Caller<'_>,
    request: &mut ProduceRequest,
) -> Verdict {
    let id = request.transactional_id.as_deref();
    let allowed = id.map_or(Ok(()), |id| guard::may_write_transaction(caller, id));
    let may_write = |topic: &TopicProduceData| {
        let topic_ref = match topic.topic_id == TopicId::default() {
            true => TopicRef::Name(&topic.name),
            false => TopicRef::Id(topic.topic_id),
        };
        let resolved = names::find_authorized(shard, caller, Operation::Write, topic_ref);
        // The handler reports unknown topics with their own error code.
        resolved.map_or_else(
            |it| it.code != ErrorCode::TopicAuthorizationFailed,
            |_| true,
        )
    };
    let rejected = match allowed {
        Ok(()) => guard::take_denied(&mut request.topic_data, may_write),
        Err(_) => std::mem::take(&mut request.topic_data),
    };
    if rejected.is_empty() {
        return guard::allow();
    }
    if request.acks == 0 {
        return Err(None);
    }
    let code = allowed.err().unwrap_or(guard::TOPIC_DENIED);
    let responses = rejected.into_iter().map(|it| TopicProduceResponse {
        partition_responses: guard::map_items(it.partition_data, |partition| {
            PartitionProduceResponse {
                index: partition.index,
                error_code: code,
                base_offset: -1,
                ..Default::default()
            }
        }),
        name: it.name,
        topic_id: it.topic_id,
    });
    let rejections = ProduceResponse {
        responses: responses.collect(),
        ..Default::default()
    };
    match request.topic_data.is_empty() {
        true => guard::reject(rejections),
        false => guard::allow_partially(rejections),
    }
}
