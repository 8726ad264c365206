//! Changes to a head that are not made by the partition's leader: restore and deletion.
//!
//! Each operation starts a new term, takes over a head of an earlier generation, and can be
//! repeated after an error.

use millrace_model::{LeaderEpoch, LeaderEpochs, LogId, Timestamp};

use crate::garbage::{delete, stored_objects};
use crate::swap::begin_term;
use crate::{Bucket, Head, KnownState, Owner, ReadCache, TierError, keys, rebuild_head};

/// Identifies a change to a partition's head and the cluster that makes it.
#[derive(Clone, Copy, Debug)]
pub struct ChangeAuthor {
    /// The partition.
    pub log: LogId,
    /// The cluster, which must own the prefix.
    pub owner: Owner,
    /// A new random number.
    pub nonce: u64,
    /// The current time.
    pub now: Timestamp,
}

/// Fences the clusters of earlier generations. A missing head is created empty.
///
/// # Errors
/// [`TierError`] if a request fails, or the head is damaged or belongs to another cluster.
pub async fn take_over(bucket: &dyn Bucket, author: ChangeAuthor) -> Result<Head, TierError> {
    let keep = |head: Option<Head>| Ok(head.unwrap_or_default());
    Ok(begin_term(bucket, author, keep).await?.0)
}

/// Like [`take_over`], but a head that the cluster already owns is returned without a write.
///
/// # Errors
/// Same as [`take_over`].
pub async fn take_over_once(bucket: &dyn Bucket, author: ChangeAuthor) -> Result<Head, TierError> {
    let mut owned = None;
    let keep = |head: Option<Head>| match head {
        Some(head) if head.owner == author.owner => {
            Err(TierError::Fenced(owned.insert(head).leader_epoch))
        }
        head => Ok(head.unwrap_or_default()),
    };
    let result = begin_term(bucket, author, keep).await;
    owned.map_or(result.map(|(head, _)| head), Ok)
}

/// Marks a partition as deleted for the leaders up to `leader_epoch`. Its objects remain, and the
/// claim of a later leader restores it. A head that such a leader has claimed is returned unchanged.
///
/// # Errors
/// Same as [`take_over`].
pub async fn tombstone(
    bucket: &dyn Bucket,
    author: ChangeAuthor,
    leader_epoch: LeaderEpoch,
) -> Result<Head, TierError> {
    let bucket = &ReadCache::new(bucket, author.log);
    // An empty tombstone in place of a lost head would make a restore sweep the objects.
    rebuild_head(bucket, author, &KnownState::default()).await?;
    let mut restored = None;
    let mark = |head: Option<Head>| match head {
        Some(head) if head.leader_epoch > leader_epoch => {
            Err(TierError::Fenced(restored.insert(head).leader_epoch))
        }
        head => {
            let head = mark_deleted(head, author.now);
            Ok(Head {
                leader_epoch: leader_epoch.max(head.leader_epoch),
                ..head
            })
        }
    };
    let result = begin_term(bucket, author, mark).await;
    restored.map_or(result.map(|(head, _)| head), Ok)
}

/// Deletes a partition's objects, and then its head. A deposed leader's write can arrive
/// afterwards, so the caller repeats the purge later.
///
/// # Errors
/// [`TierError::Fenced`] if a leader after `leader_epoch` has restored the partition, and those of
/// [`take_over`].
pub async fn purge(
    bucket: &dyn Bucket,
    author: ChangeAuthor,
    leader_epoch: LeaderEpoch,
) -> Result<(), TierError> {
    let log = author.log;
    let listing = bucket.list(&keys::partition_directory(log)).await?;
    if listing.objects.is_empty() {
        return Ok(());
    }
    let empty = |head: Option<Head>| {
        if let Some(head) = head.as_ref().filter(|it| it.is_live_after(leader_epoch)) {
            return Err(TierError::Fenced(head.leader_epoch));
        }
        let head = mark_deleted(head, author.now);
        Ok(Head {
            is_purged: true,
            log_start: head.tiered_end,
            epochs: LeaderEpochs::default(),
            entries: Vec::new(),
            trash: Vec::new(),
            ..head
        })
    };
    begin_term(bucket, author, empty).await?;
    delete(bucket, log, &stored_objects(&listing)).await?;
    Ok(bucket.delete(vec![keys::head(log)]).await?)
}

fn mark_deleted(head: Option<Head>, now: Timestamp) -> Head {
    let mut head = head.unwrap_or_default();
    head.deleted_at.get_or_insert(now);
    head
}
