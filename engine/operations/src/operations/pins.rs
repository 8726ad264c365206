//! Pins, which keep the balancer from changing an operator's assignment of a topic.

use millrace_macros::boxed;
use millrace_model::{ErrorCode, TopicId};
use millrace_replication::Rejection;
use millrace_replication::cluster::{Command, NAMED_SETTINGS, Operation};
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;

use super::Caller;

/// Pins or unpins a topic.
///
/// # Errors
/// The caller may not alter the cluster, the topic does not exist, or the pin cannot be stored.
#[boxed]
pub async fn set(
    shard: &Shard,
    caller: &Caller<'_>,
    topic: TopicId,
    is_pinned: bool,
) -> Result<(), Rejection> {
    caller.authorize(Operation::Alter, Resource::CLUSTER)?;
    store(shard, topic, is_pinned).await?;
    let action = if is_pinned {
        "topic pinned"
    } else {
        "topic unpinned"
    };
    caller.audit_change(
        action,
        Operation::Alter,
        "topic",
        shard.metadata().name(topic),
    );
    Ok(())
}

/// Pins a topic whose replicas were just assigned. The assignment stands even if this fails.
pub(super) async fn keep_assignment(shard: &Shard, topic: TopicId) {
    let had_choice = shard.peers().is_some() || shard.directories().all().len() > 1;
    let is_pinned = shard.metadata().cluster().is_pinned(topic);
    if had_choice
        && !is_pinned
        && let Err(rejection) = Box::pin(store(shard, topic, true)).await
    {
        let topic = shard.metadata().name(topic);
        millrace_log::warn!(%topic, refusal = %rejection, "cannot pin a manual assignment, so the balancer may change it; run `millctl cluster pin`");
    }
}

async fn store(shard: &Shard, topic: TopicId, is_pinned: bool) -> Result<(), Rejection> {
    if shard.metadata().cluster().topic(topic).is_none() {
        return Err(Rejection::new(
            ErrorCode::UnknownTopicId,
            format!("there is no topic {topic}"),
        ));
    }
    if shard.metadata().cluster().feature_level() < NAMED_SETTINGS {
        let message = format!("pins require millrace.version={NAMED_SETTINGS}");
        return Err(Rejection::new(ErrorCode::InvalidRequest, message));
    }
    shard
        .controller()
        .propose(Command::pin(topic, is_pinned))
        .await
        .map(drop)
}
