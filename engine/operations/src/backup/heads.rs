//! Reads and fences the heads of partitions that have no leader in this cluster.

use millrace_model::{LogId, PartitionId, TopicId};
use millrace_shard::clock;
use millrace_shard::shard::tiering::document::StoreError;
use millrace_tier::{Authority, Bucket, Head, Owner, Priority, TierError, keys, load_head};
use serde::{Deserialize, Serialize};

/// The part of a head that a restore needs.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct HeadSummary {
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) last_timestamp: Option<i64>,
    pub(super) leader_epoch: u32,
}

impl From<Head> for HeadSummary {
    fn from(head: Head) -> Self {
        Self {
            start: head.log_start.0,
            end: head.tiered_end.0,
            last_timestamp: Some(head.max_timestamp().0).filter(|ms| *ms >= 0),
            leader_epoch: head.leader_epoch.0,
        }
    }
}

/// Reads a head. A partition without any object is empty.
pub(super) async fn read(bucket: &dyn Bucket, log: LogId) -> Result<HeadSummary, StoreError> {
    if let Some(head) = load_head(bucket, log, Priority::Upload).await? {
        return Ok(head.into());
    }
    if bucket
        .list(&keys::partition_directory(log))
        .await?
        .objects
        .is_empty()
    {
        return Ok(HeadSummary::default());
    }
    // A head precedes all other objects, so it has either just been created or been lost.
    let head = load_head(bucket, log, Priority::Upload).await?;
    Ok(head
        .ok_or_else(|| TierError::Missing {
            key: keys::head(log),
        })?
        .into())
}

/// Fences the leaders of earlier owners.
pub(super) async fn take_over(
    bucket: &dyn Bucket,
    log: LogId,
    owner: Owner,
) -> Result<HeadSummary, StoreError> {
    // An empty head in place of a lost one would let the sweep delete the partition's records.
    read(bucket, log).await?;
    Ok(millrace_tier::take_over(bucket, authority(log, owner))
        .await?
        .into())
}

pub(super) fn authority(log: LogId, owner: Owner) -> Authority {
    Authority {
        log,
        owner,
        nonce: millrace_runtime::random(),
        now: clock::timestamp(),
    }
}

pub(super) fn logs(topic: TopicId, partitions: u32) -> impl Iterator<Item = LogId> {
    (0..partitions).map(move |number| LogId {
        topic,
        partition: PartitionId(number),
    })
}
