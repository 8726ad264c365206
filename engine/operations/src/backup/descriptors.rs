//! Lists the topics in an object store's bucket.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use millrace_console::restore::{StoredTopic, StoredTopics};
use millrace_model::TopicId;
use millrace_replication::Rejection;
use millrace_services::ShardServices;
use millrace_services::tiering::descriptor::{Descriptor, TopicState};
use millrace_services::tiering::document::{self, StoreError};
use millrace_shard::shard::Shard;
use millrace_tier::{Bucket, keys};

use super::deletion::purge_time;
use super::{invalid, retry, try_all};

/// Maximum topics per page. Each costs one request.
const PAGE_LEN: usize = 500;

/// The descriptors that were read, and the errors of damaged ones.
#[derive(Default)]
pub(super) struct Descriptors {
    pub(super) topics: BTreeMap<TopicId, Descriptor>,
    pub(super) damaged: BTreeMap<TopicId, String>,
}

impl Descriptors {
    /// Reads descriptors. With a `fence`, also raises their generation to it, so that earlier
    /// owners can no longer purge the topics. Failed requests are retried until `timeout`.
    pub(super) async fn read(
        bucket: &dyn Bucket,
        ids: impl IntoIterator<Item = TopicId>,
        fence: Option<u64>,
        timeout: Duration,
    ) -> Result<Self, StoreError> {
        let raise = |stored: Option<&Descriptor>| {
            let outdated = stored
                .zip(fence)
                .filter(|(it, generation)| it.generation < *generation);
            Ok(outdated.map(|(it, generation)| Descriptor {
                generation,
                ..it.clone()
            }))
        };
        let read = async |id| {
            let key = keys::topic(id);
            match retry(timeout, || document::update(bucket, &key, raise)).await {
                Err(error @ StoreError::Unavailable(_)) => Err(error),
                result => Ok((id, result)),
            }
        };
        let mut descriptors = Self::default();
        for (id, result) in try_all(ids.into_iter().map(&read)).await? {
            match result {
                Ok(descriptor) => descriptors.topics.extend(descriptor.map(|it| (id, it))),
                Err(error) => descriptors.damaged.extend([(id, error.to_string())]),
            }
        }
        Ok(descriptors)
    }
}

/// Returns the IDs of the topics that have objects.
pub(super) async fn ids(bucket: &dyn Bucket) -> Result<BTreeSet<TopicId>, StoreError> {
    let names = bucket.list(keys::TOPICS).await?.directories;
    Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
}

/// Returns the bucket of a source in `remote.storage.sources`, or the cluster's own.
pub(super) fn bucket(shard: &Shard, source: Option<&str>) -> Result<Rc<dyn Bucket>, Rejection> {
    let Some(name) = source else {
        return Ok(shard.tiering().require_bucket()?);
    };
    // The name is not repeated, because a URL given by mistake may contain credentials.
    let unknown = || {
        invalid(format!(
            "the source must be a name in remote.storage.sources of broker {}",
            shard.broker()
        ))
    };
    shard.tiering().source_bucket(name).ok_or_else(unknown)
}

/// Lists a page of topics. For the cluster's own bucket, the metadata takes precedence.
pub(super) async fn list(
    shard: &Shard,
    source: Option<&str>,
    after: Option<&str>,
) -> Result<StoredTopics, Rejection> {
    let (bucket, is_own) = (bucket(shard, source)?, source.is_none());
    let after = after.map(parse_id).transpose()?;
    let mut ids = ids(&*bucket).await?;
    ids.extend(
        shard
            .metadata()
            .cluster()
            .deleted_topics()
            .map(|it| it.id)
            .filter(|_| is_own),
    );
    let ids = Vec::from_iter(
        ids.into_iter()
            .filter(|id| Some(*id) > after)
            .take(PAGE_LEN),
    );
    let known = ids
        .iter()
        .filter(|_| is_own)
        .filter_map(|id| Some((*id, shard.tiering().descriptor(*id, 0)?)));
    let known = BTreeMap::from_iter(known);
    let stored = Descriptors::read(
        &*bucket,
        ids.iter().copied().filter(|id| !known.contains_key(id)),
        None,
        Duration::ZERO,
    )
    .await?;
    let topics = ids.iter().filter_map(|id| {
        let topic = &known.get(id).or_else(|| stored.topics.get(id))?.topic;
        let state = match topic.state {
            TopicState::Live if is_own && !known.contains_key(id) => "unrestored",
            TopicState::Live => "live",
            TopicState::Deleted => "deleted",
            TopicState::Purging => "purging",
        };
        let purge_at = shard
            .metadata()
            .cluster()
            .deleted_topic(*id)
            .and_then(|it| purge_time(shard, it));
        Some(StoredTopic {
            topic: topic.name.clone(),
            id: id.to_string(),
            partitions: topic.partitions,
            state: state.to_owned(),
            purge_at_ms: purge_at.map(|it| it.0),
        })
    });
    Ok(StoredTopics {
        topics: topics.collect(),
        warnings: stored.damaged.into_values().collect(),
        next: ids.get(PAGE_LEN - 1).map(ToString::to_string),
    })
}

pub(super) fn parse_id(text: &str) -> Result<TopicId, Rejection> {
    text.parse::<TopicId>()
        .map_err(|error| invalid(error.to_string()))
}
