//! Removes deleted topics from the store: tombstones first, and the objects after a grace period.
//!
//! **Invariant:** objects are deleted only after both the metadata and the descriptor say that the
//! topic is being purged. The first excludes a restore in this cluster, and the second in another.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{ErrorCode, Timestamp, TopicId};
use millrace_replication::Rejection;
use millrace_replication::cluster::{DeletedTopic, DeletionStage, RemoteChange};
use millrace_runtime::sleep;
use millrace_services::ShardServices;
use millrace_services::tiering::document::StoreError;
use millrace_shard::clock;
use millrace_shard::shard::Shard;
use millrace_tier::{Bucket, Owner, Priority, keys, load_head, purge, tombstone};

use super::{Backups, MAX_RETRY_BACKOFF, Task, heads, is_responsible, report, try_all};

/// Bounds the delay after a jump of the clock.
const MAX_PAUSE: Duration = Duration::from_secs(3_600);

/// The expiry time of each topic's second purge, which removes what former leaders wrote late.
type SecondPurges = BTreeMap<TopicId, Timestamp>;

/// Advances all deletions. Has no timer while there are none.
pub(super) async fn run(shard: Rc<Shard>) {
    shard.joined().wait().await;
    let mut second_purges = SecondPurges::new();
    loop {
        let changed = shard.service::<Backups>().changed.notified();
        let cluster = shard.metadata().cluster().clone();
        second_purges.retain(|id, _| cluster.deleted_topic(*id).is_some());
        let retry = shard
            .tiering()
            .settings()
            .snapshot_interval
            .min(MAX_RETRY_BACKOFF);
        let (mut result, mut pauses) = (Ok(()), Vec::new());
        for topic in cluster.deleted_topics() {
            let due = purge_time(&shard, topic).or_else(|| second_purges.get(&topic.id).copied());
            let now = shard.clock().now();
            let due = due.filter(|at| *at > now.expiry);
            // A hold may end at any time, so a grace period that is over by the wall clock is polled.
            let pause = due.filter(|at| *at > now.wall).and_then(clock::until);
            pauses.push(pause.unwrap_or(retry).min(MAX_PAUSE));
            if due.is_none() && is_responsible(&shard) {
                result = advance(&shard, topic, &mut second_purges).await.and(result);
            }
            if result.as_ref().is_err_and(|it| {
                it.code == ErrorCode::KafkaStorageError
                    || shard.tiering().store_rejection().is_some()
            }) {
                break;
            }
        }
        drop(cluster);
        report(&shard, Task::Deletions, &result);
        match pauses.into_iter().min() {
            Some(pause) => or(changed, sleep(pause)).await,
            None => changed.await,
        }
    }
}

/// Returns the end of a topic's grace period, if it is in that stage.
pub(super) fn purge_time(shard: &Shard, topic: &DeletedTopic) -> Option<Timestamp> {
    let DeletionStage::Retained { since_ms } = topic.stage else {
        return None;
    };
    Some(after(
        Timestamp(since_ms),
        shard.tiering().settings().deleted_topic_grace,
    ))
}

async fn advance(
    shard: &Shard,
    topic: &DeletedTopic,
    second_purges: &mut SecondPurges,
) -> Result<(), Rejection> {
    let (bucket, owner) = (
        &*shard.tiering().require_bucket()?,
        shard
            .tiering()
            .owner_in(&shard.tiering().verify_store().await?)?,
    );
    if shard.metadata().cluster().deleted_topic(topic.id) != Some(topic) {
        return Ok(());
    }
    let partitions =
        heads::logs(topic.id, topic.partitions).map(|log| heads::change_author(log, owner));
    let stage = match topic.stage {
        DeletionStage::Pending => {
            write_descriptor(shard, topic.id, owner).await?;
            try_all(partitions.map(async |it| tombstone(bucket, it, topic.epoch).await.map(drop)))
                .await
                .map_err(StoreError::from)?;
            DeletionStage::Retained {
                since_ms: clock::timestamp().0,
            }
        }
        DeletionStage::Retained { .. } => {
            check_not_restored(bucket, topic).await?;
            DeletionStage::Purging
        }
        DeletionStage::Purging | DeletionStage::Purged => {
            write_descriptor(shard, topic.id, owner).await?;
            // A cluster that takes over after this check sees the descriptor.
            shard.tiering().verify_store().await?;
            try_all(partitions.map(|it| purge(bucket, it, topic.epoch)))
                .await
                .map_err(StoreError::from)?;
            let second_pass_at = after(
                shard.clock().expiry(),
                shard.tiering().settings().trash_grace,
            );
            if second_purges.insert(topic.id, second_pass_at).is_none() {
                return Ok(());
            }
            bucket
                .delete(vec![keys::topic(topic.id)])
                .await
                .map_err(StoreError::from)?;
            millrace_log::info!(topic = topic.name, id = %topic.id, "purged a deleted topic from the store");
            DeletionStage::Purged
        }
    };
    let change = RemoteChange::Advance {
        topic: topic.id,
        epoch: topic.epoch,
        stage,
    };
    match shard.controller().propose(change.into()).await {
        // The topic was restored, or another broker finished the purge.
        Err(rejection) if rejection.code == ErrorCode::UnknownTopicId => Ok(()),
        result => result.map(drop),
    }
}

/// Fails if the store shows a restore of the topic, which older metadata does not record.
async fn check_not_restored(bucket: &dyn Bucket, topic: &DeletedTopic) -> Result<(), StoreError> {
    let check = async |log| match load_head(bucket, log, Priority::Background).await? {
        Some(head) if head.is_live_after(topic.epoch) => Err(StoreError::Rejected(format!(
            "topic `{0}` was restored after the deletion that the metadata records, so its objects are kept; run `millctl storage restore-topic {0}`",
            topic.name
        ))),
        _ => Ok(()),
    };
    try_all(heads::logs(topic.id, topic.partitions).map(&check))
        .await
        .map(drop)
}

async fn write_descriptor(shard: &Shard, id: TopicId, owner: Owner) -> Result<(), StoreError> {
    match shard.tiering().descriptor(id, owner.generation) {
        Some(descriptor) => {
            descriptor
                .write(&*shard.tiering().require_bucket()?, id)
                .await
        }
        None => Ok(()),
    }
}

fn after(time: Timestamp, period: Duration) -> Timestamp {
    Timestamp(
        time.0
            .saturating_add(i64::try_from(period.as_millis()).unwrap_or(i64::MAX)),
    )
}
