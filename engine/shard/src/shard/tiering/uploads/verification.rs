//! Checks a log against the store, because either may have been replaced by an older copy.
//!
//! **Invariant:** a replica evicts records only after it has found their objects in the store.
//! **Invariant:** a log that differs from the store is neither uploaded nor evicted.

use std::ops::Range;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{FrameHeader, LeaderEpoch, Offset};
use millrace_net::task_watch::{Work, named};
use millrace_runtime::sleep;
use millrace_tier::{
    Bucket, BucketError, Head, Priority, Seek, TierError, find, keys, load_frame_header, load_head,
    load_index,
};

use crate::partition::{BacklogCause, Comparison, Partition, UploadProgress};
use crate::shard::Shard;
use crate::{clock, join, tasks};

/// The bounds of the pause after a failure, which doubles each time up to the upload interval.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// The number of a partition's objects that are checked at a time.
const CONCURRENT_OBJECTS: usize = 8;

impl Shard {
    /// Starts a task if a comparison or an eviction is waiting and none is running.
    pub(in crate::shard) fn start_verification(self: &Rc<Self>, partition: &Rc<Partition>) {
        if let Some(progress) = partition.upload_progress()
            && needs_verification(partition)
            && let Some(bucket) = self.bucket()
            && !progress.is_verifying.replace(true)
        {
            let task = run(
                Rc::clone(self),
                bucket,
                Rc::downgrade(partition),
                Rc::clone(progress),
            );
            tasks::background(named(Work::Upload.on(partition.id()), task));
        }
    }

    /// Returns whether this cluster wrote the head, and has not purged it.
    pub(super) fn owns_head(&self, head: &Head) -> bool {
        !head.is_purged
            && self
                .founding()
                .is_ok_and(|it| it.to_bytes() == head.owner.founding)
    }
}

fn needs_verification(partition: &Partition) -> bool {
    partition.ended_with().is_none()
        && (needs_comparison(partition) || partition.log().unconfirmed_eviction().is_some())
}

/// The first leader of a partition has no predecessor whose uploads it could lack.
fn needs_comparison(partition: &Partition) -> bool {
    partition.comparison() == Comparison::Pending
        && partition.leads_in() > Some(LeaderEpoch(0))
        && partition.log().settings().tiers()
}

async fn run(
    shard: Rc<Shard>,
    bucket: Rc<dyn Bucket>,
    partition: Weak<Partition>,
    progress: Rc<UploadProgress>,
) {
    let mut backoff = MIN_BACKOFF;
    while let Some(partition) = partition.upgrade().filter(|it| needs_verification(it)) {
        let ended = async {
            partition.ended().await;
            Ok(())
        };
        let attempt = async {
            let _permit = shard.verification_permit().await;
            if needs_comparison(&partition) {
                Box::pin(compare(&shard, &*bucket, &partition)).await?;
                progress.wake.notify();
            }
            let result = Box::pin(confirm_eviction(&shard, &*bucket, &partition)).await;
            progress.eviction_failure.replace(result.clone().err());
            result
        };
        if let Err(cause) = or(ended, attempt).await {
            shard.uploads().warn(&partition, &cause);
            drop(partition);
            sleep(backoff).await;
            let longest = shard.tier_settings().upload_interval;
            backoff = longest.min(backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
        }
    }
    progress.eviction_failure.take();
    progress.is_verifying.set(false);
}

async fn confirm_eviction(
    shard: &Shard,
    bucket: &dyn Bucket,
    partition: &Partition,
) -> Result<(), BacklogCause> {
    let (log, id) = (partition.log(), partition.id());
    let Some(end) = log.unconfirmed_eviction() else {
        return Ok(());
    };
    let head = load_head(bucket, id, Priority::Upload).await?;
    let head = head.ok_or_else(|| TierError::Missing {
        key: keys::head(id),
    })?;
    if !shard.owns_head(&head) || head.tiered_end < end {
        return Err(BacklogCause::Stopped(format!(
            "the records before offset {end} are not evicted, because the store no longer lists them for this cluster"
        )));
    }
    check_objects(bucket, &head, log.local_start()..end).await?;
    log.confirm_eviction(end);
    shard.maintenance.note_deadline(id, clock::timestamp());
    Ok(())
}

/// Checks that the objects that the head lists for `offsets` exist and have valid indexes.
pub(super) async fn check_objects(
    bucket: &dyn Bucket,
    head: &Head,
    mut offsets: Range<Offset>,
) -> Result<(), TierError> {
    let mut entries = Vec::new();
    while !offsets.is_empty()
        && let Some(entry) =
            find(bucket, head, Seek::Offset(offsets.start), Priority::Upload).await?
    {
        offsets.start = entry.end;
        entries.push(entry);
    }
    for entries in entries.chunks(CONCURRENT_OBJECTS) {
        let reads = entries
            .iter()
            .map(|it| load_index(bucket, head.log, it, Priority::Upload));
        for index in join::all(reads, CONCURRENT_OBJECTS).await {
            index?;
        }
    }
    Ok(())
}

/// Checks whether a leader's log has all records of the store, and records the result.
pub(super) async fn compare(
    shard: &Shard,
    bucket: &dyn Bucket,
    partition: &Partition,
) -> Result<Comparison, TierError> {
    let epoch = partition.leads_in();
    let head = load_head(bucket, partition.id(), Priority::Upload).await?;
    // The claim reports a missing or foreign head.
    let comparison = match head.filter(|it| shard.owns_head(it)) {
        Some(head) if partition.log().accepted_end() < head.tiered_end => Comparison::Differs,
        Some(head) if has_diverged(bucket, &head, partition).await? => Comparison::Differs,
        _ => Comparison::Matches,
    };
    if partition.leads_in() == epoch {
        partition.set_comparison(comparison);
    }
    Ok(comparison)
}

/// Returns whether the log and the store have different batches at their last common offset. Leader
/// epochs cannot show that, because a cluster that starts from older metadata repeats them.
pub(super) async fn has_diverged(
    bucket: &dyn Bucket,
    head: &Head,
    partition: &Partition,
) -> Result<bool, TierError> {
    let log = partition.log();
    let end = head.tiered_end.min(log.accepted_end());
    if end <= log.tier().end.max(log.local_start()) {
        return Ok(false);
    }
    let last = Offset(end.0 - 1);
    let runs = log
        .read_for_replica(last, 1, Offset(u64::MAX))
        .await
        .map_err(|error| {
            BucketError::Unavailable(format!("the local log cannot be compared with it: {error}"))
        })?;
    let parse = |bytes| FrameHeader::parse(bytes, head.log.checksum_seed()).ok();
    // Compaction merges empty frames, so they do not identify a batch.
    let has_records = |frame: &FrameHeader| frame.record_count > 0;
    let Some(local) = runs
        .first()
        .and_then(|it| parse(it.as_bytes()))
        .filter(has_records)
    else {
        return Ok(false);
    };
    let remote = match load_frame_header(bucket, head, last, Priority::Upload).await {
        Err(error @ TierError::Bucket(_)) => return Err(error),
        result => result.ok().flatten().filter(has_records),
    };
    Ok(match remote {
        Some(remote) => {
            (remote.next_offset(), remote.append_timestamp)
                != (local.next_offset(), local.append_timestamp)
        }
        // A head cannot list a later batch, but only the times of one broker are comparable.
        None => partition.is_alone() && local.append_timestamp > head.committed_at,
    })
}
