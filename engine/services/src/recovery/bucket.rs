//! Repairs a damaged local log with the records that it has uploaded.

use std::rc::Rc;

use millrace_model::{ErrorCode, FrameHeader, Gap, GapCause, LogId, Offset};
use millrace_replication::Rejection;
use millrace_shard::partition::{PartitionLog, skip_damage};
use millrace_shard::shard::Shard;
use millrace_storage::{CopyRequest, CopyResult};
use millrace_tier::{Bucket, Priority, Seek, TierError, find, load_head, load_object};

use super::PeerReplicas;
use super::sources::Sources;
use crate::ShardServices;

/// Repairs a partition's only replica while it is opened, and skips what the bucket lacks too.
///
/// # Errors
/// A block or the bucket may have the records, but cannot be read.
pub(crate) async fn repair_only_replica(
    shard: &Rc<Shard>,
    name: &str,
    log: &PartitionLog,
) -> Result<(), Rejection> {
    log.check_readable().await.map_err(|error| {
        Rejection::new(
            ErrorCode::KafkaStorageError,
            format!("the log of {name} cannot be opened: {error}"),
        )
    })?;
    if !log.settings().tiers() {
        skip_damage(name, log, None).await;
    }
    // A rebuild also separates a damaged compacted segment from the leftovers that it overlaps.
    let sources = Sources::for_opening(Rc::new(PeerReplicas(Rc::downgrade(shard))), log.id());
    while log.has_damage() && matches!(log.rebuild(&sources).await, Ok(Some(_))) {}
    if log.has_damage() && sources.bucket_error.borrow().is_none() {
        skip_damage(name, log, Some(&sources)).await;
    }
    sources
        .bucket_error
        .take()
        .filter(|_| log.has_damage())
        .map_or(Ok(()), Err)
}

/// Returns an object's frames from the one with the first requested offset.
pub(super) async fn read(
    shard: &Shard,
    log: LogId,
    request: &CopyRequest,
) -> Result<CopyResult, Rejection> {
    let mut gap = GapCause::Missing.until(request.offsets.end);
    let is_tiered = shard.metadata().settings(log).is_ok_and(|it| it.tiers());
    let Some(bucket) = shard.tiering().bucket().filter(|_| is_tiered) else {
        return Ok(Err(gap));
    };
    match read_object(&*bucket, log, request, &mut gap).await {
        Err(error @ TierError::Bucket(_)) => {
            let message = format!("a damaged log waits for its records in remote storage: {error}");
            Err(Rejection::new(ErrorCode::KafkaStorageError, message))
        }
        frames => Ok(frames.unwrap_or_default().ok_or(gap)),
    }
}

/// Shortens `gap` at each step of the lookup, in case the next object is missing or damaged.
async fn read_object(
    bucket: &dyn Bucket,
    log: LogId,
    request: &CopyRequest,
    gap: &mut Gap,
) -> Result<Option<Vec<u8>>, TierError> {
    let from = request.offsets.start;
    let mut end_gap_at = |offset: Offset| {
        if offset > from {
            gap.end = gap.end.min(offset);
        }
    };
    let Some(head) = load_head(bucket, log, Priority::Read).await? else {
        return Ok(None);
    };
    let epochs = head.epochs.starts();
    epochs.iter().for_each(|it| end_gap_at(it.start));
    head.entries.iter().for_each(|it| end_gap_at(it.base()));
    let epoch_at = |offset| {
        epochs
            .iter()
            .rfind(|it| it.start <= offset)
            .map(|it| it.epoch)
    };
    let matches = request
        .anchor
        .is_none_or(|(at, epoch)| [epoch_at(at), epoch_at(from)].contains(&Some(epoch)));
    let entry = find(bucket, &head, Seek::Offset(from), Priority::Read).await?;
    let Some(entry) = entry.filter(|it| matches && it.base() <= from) else {
        return Ok(None);
    };
    end_gap_at(entry.end);
    let (_, object) = load_object(bucket, log, &entry, Priority::Read).await?;
    let mut frames = &object[..];
    while let Ok(header) = FrameHeader::parse(frames, log.checksum_seed())
        && header.next_offset() <= from
    {
        frames = &frames[header.len()..];
    }
    Ok(Some(frames.to_vec()))
}
