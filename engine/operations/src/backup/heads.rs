//! Reads and fences the heads of partitions that have no leader in this cluster.

use std::collections::BTreeSet;
use std::ops::Range;

use millrace_model::{LogId, PartitionId, TopicId};
use millrace_services::tiering::document::StoreError;
use millrace_shard::clock;
use millrace_tier::{
    Bucket, ChangeAuthor, Head, KnownState, Owner, Priority, ReadCache, TierError, keys, load_head,
    preview_head, rebuild_head, take_over_once,
};
use serde::{Deserialize, Serialize};

use super::{RESTORE_TIMEOUT, retry};

/// The part of a head that a restore needs.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct HeadSummary {
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) last_timestamp: Option<i64>,
    pub(super) leader_epoch: u32,
    /// Why the head cannot be read. The partition is unavailable until it can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) failure: Option<String>,
    /// The offsets whose objects are missing.
    #[serde(skip)]
    pub(super) missing: Vec<Range<u64>>,
    /// The key of the head, if it was missing or damaged.
    #[serde(skip)]
    pub(super) rebuilt: Option<String>,
}

impl From<Head> for HeadSummary {
    fn from(head: Head) -> Self {
        Self {
            start: head.log_start.0,
            end: head.tiered_end.0,
            last_timestamp: Some(head.max_timestamp().0).filter(|ms| *ms >= 0),
            leader_epoch: head.leader_epoch.0,
            ..Self::default()
        }
    }
}

/// Reads a head, and with an `owner` fences the leaders of earlier ones. Fails only if the store
/// stays unavailable.
pub(super) async fn load(
    bucket: &dyn Bucket,
    log: LogId,
    owner: Option<Owner>,
) -> Result<HeadSummary, StoreError> {
    match retry(RESTORE_TIMEOUT, || load_once(bucket, log, owner)).await {
        Err(StoreError::Rejected(reason)) => Ok(HeadSummary {
            failure: Some(reason),
            ..HeadSummary::default()
        }),
        result => result,
    }
}

async fn load_once(
    bucket: &dyn Bucket,
    log: LogId,
    owner: Option<Owner>,
) -> Result<HeadSummary, StoreError> {
    let cache = &ReadCache::new(bucket, log);
    let intact = match load_head(cache, log, Priority::Upload).await {
        Err(TierError::Damaged { .. }) => None,
        result => result?,
    };
    let mut stored = stored_keys(cache, log).await?;
    let is_rebuilt = intact.is_none() && !stored.is_empty();
    let head = match (owner, intact) {
        (Some(owner), _) => {
            match rebuild_head(cache, change_author(log, owner), &KnownState::default()).await {
                // A head that its former owner still replaces is current.
                Ok(_) | Err(TierError::Superseded) => {}
                Err(error) => return Err(error.into()),
            }
            take_over_once(cache, change_author(log, owner)).await?
        }
        (None, Some(head)) => head,
        (None, None) if is_rebuilt => preview_head(cache, log, clock::timestamp())
            .await?
            .ok_or(TierError::Superseded)?,
        (None, None) => Head::default(),
    };
    if head.entries.iter().any(|it| !stored.contains(&it.key(log))) {
        // The former owner may have uploaded after the listing.
        stored = stored_keys(bucket, log).await?;
    }
    let mut missing: Vec<Range<u64>> = Vec::new();
    for entry in head
        .entries
        .iter()
        .filter(|it| !stored.contains(&it.key(log)))
    {
        let adjacent = missing.pop_if(|it| it.end == entry.base().0);
        missing.push(adjacent.map_or(entry.base().0, |it| it.start)..entry.end.0);
    }
    Ok(HeadSummary {
        missing,
        rebuilt: is_rebuilt.then(|| keys::head(log)),
        ..head.into()
    })
}

async fn stored_keys(bucket: &dyn Bucket, log: LogId) -> Result<BTreeSet<String>, StoreError> {
    let directory = keys::partition_directory(log);
    let names = bucket.list(&directory).await?.objects;
    Ok(names
        .iter()
        .map(|name| format!("{directory}/{name}"))
        .collect())
}

pub(super) fn change_author(log: LogId, owner: Owner) -> ChangeAuthor {
    ChangeAuthor {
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
