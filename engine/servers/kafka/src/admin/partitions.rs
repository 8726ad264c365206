//! CreatePartitions.

use std::rc::Rc;

use millrace_kafka::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
    CreatePartitionsTopicResult,
};
use millrace_model::ErrorCode;
use millrace_operations::operations::names::{self, TopicRef};
use millrace_operations::operations::{Intent, topics};
use millrace_replication::Rejection;
use millrace_shard::shard::Shard;

use super::batches::{in_batches, topics_per_batch};
use super::{assignments, code_and_message, duplicates};
use crate::context::RequestContext;
use crate::distinct::distinct;

/// The first version whose clients understand the error for exceeding `controller_mutation_rate`.
const FIRST_WITH_QUOTA_ERROR: i16 = 3;

/// Handles CreatePartitions.
pub(crate) async fn create_partitions(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let duplicates = duplicates(request.topics.iter().map(|topic| topic.name.as_str()));
    let result = async |topic: &CreatePartitionsTopic| {
        let result = match duplicates.contains(topic.name.as_str()) {
            true => Err(Rejection::new(
                ErrorCode::InvalidRequest,
                "the topic is in the request twice",
            )),
            false => add_partitions(shard, context, topic, request.validate_only).await,
        };
        let (error_code, error_message) = code_and_message(result);
        CreatePartitionsTopicResult {
            name: topic.name.clone(),
            error_code,
            error_message,
        }
    };
    let topics = distinct(&request.topics, |topic| topic.name.clone());
    let changes = topics.map(|topic| (topic.count.unsigned_abs(), result(topic)));
    let results = in_batches(changes, topics_per_batch(context)).await;
    CreatePartitionsResponse {
        results,
        ..CreatePartitionsResponse::default()
    }
}

async fn add_partitions(
    shard: &Shard,
    context: &RequestContext,
    topic: &CreatePartitionsTopic,
    validate_only: bool,
) -> Result<(), Rejection> {
    let chosen = topic.assignments.as_ref();
    let chosen = chosen.map(|chosen| assignments(chosen.iter().map(|a| &a.broker_ids[..])));
    let caller = context.caller();
    let total = u32::try_from(topic.count).unwrap_or(0);
    let intent = Intent::from_validate_only(validate_only);
    match chosen.transpose() {
        Ok(chosen) => {
            let present = names::find(shard, TopicRef::Name(&topic.name));
            let present = present.map_or(0, |existing| existing.partitions);
            context.admit_mutation(intent, FIRST_WITH_QUOTA_ERROR)?;
            topics::add_partitions(shard, &caller, &topic.name, total, chosen, intent).await?;
            context.record_mutations(
                intent,
                FIRST_WITH_QUOTA_ERROR,
                total.saturating_sub(present),
            );
            Ok(())
        }
        // An unknown topic or an invalid partition count takes precedence over this error.
        Err(rejection) => topics::add_partitions(
            shard,
            &caller,
            &topic.name,
            total,
            None,
            Intent::ValidateOnly,
        )
        .await
        .and(Err(rejection)),
    }
}
