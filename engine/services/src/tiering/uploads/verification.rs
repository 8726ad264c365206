//! Checks a log against the store, because either may have been replaced by an older copy.
//!
//! **Invariant:** a replica evicts records only after it has read them intact from the store.
//! **Invariant:** a log that differs from the store is neither uploaded nor evicted.

use std::ops::Range;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{FrameHeader, LeaderEpoch, LogId, Offset};
use millrace_net::task_watch::{Work, named};
use millrace_runtime::sleep;
use millrace_shard::partition::{Comparison, Partition};
use millrace_shard::shard::Shard;
use millrace_shard::{clock, join, tasks};
use millrace_tier::{
    Bucket, BucketError, Entry, Head, Priority, Seek, TierError, VERIFY_BYTES, find, keys,
    load_frame_header, load_head, verify_object,
};

use super::Uploads;
use crate::ShardServices;
use crate::TieredPartition;
use crate::tiering::status::{BacklogCause, StoreRepair, UploadProgress};

/// The bounds of the pause after a failure, which doubles each time up to the upload interval.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// The number of a partition's objects that are checked at a time.
const CONCURRENT_OBJECTS: usize = 8;

impl Uploads<'_> {
    /// Starts a task if a comparison or an eviction is waiting and none is running.
    pub(crate) fn start_verification(self, partition: &Rc<Partition>) {
        if let Some(progress) = partition.upload().progress()
            && needs_verification(partition)
            && let Some(bucket) = self.shard.tiering().bucket()
            && !progress.is_verifying.replace(true)
        {
            let task = run(
                self.shard.to_rc(),
                bucket,
                Rc::downgrade(partition),
                progress,
            );
            tasks::background(named(Work::Upload.on(partition.id()), task));
        }
    }

    /// Returns whether this cluster wrote the head, possibly before it lost its quorum, and has not purged it.
    pub(super) fn owns_head(self, head: &Head) -> bool {
        let cluster = self.shard.metadata().cluster();
        let mut founding_ids = cluster
            .founding_id()
            .into_iter()
            .chain(cluster.former_founding_ids());
        !head.is_purged && founding_ids.any(|it| it.to_bytes() == head.owner.founding_id)
    }

    /// Returns the first of a log's `offsets` that has no intact copy in the store, and the reason.
    /// Waits while the store is unavailable.
    pub(crate) async fn first_unstored(
        self,
        log: LogId,
        mut offsets: Range<Offset>,
    ) -> Option<(Offset, TierError)> {
        let missing = || TierError::Missing {
            key: keys::head(log),
        };
        let mut backoff = MIN_BACKOFF;
        while !offsets.is_empty() {
            let check = async {
                let _permit = self.state().restart_checks.reserve(1).await;
                let at_start = |error| (offsets.start, error);
                let bucket = self
                    .shard
                    .tiering()
                    .bucket()
                    .ok_or_else(|| at_start(missing()))?;
                let head = load_head(&*bucket, log, Priority::Upload).await;
                let head = head.map_err(at_start)?;
                let head = head.filter(|it| self.owns_head(it) && it.tiered_end >= offsets.end);
                let head = head.ok_or_else(|| at_start(missing()))?;
                check_next_objects(
                    self.shard,
                    &*bucket,
                    &head,
                    offsets.clone(),
                    CONCURRENT_OBJECTS,
                )
                .await
            };
            match check.await {
                Ok(checked) => (offsets.start, backoff) = (checked, MIN_BACKOFF),
                Err((at, error @ TierError::Bucket(_))) => {
                    if self.state().is_warning_due() {
                        millrace_log::warn!(%log, %error, "a replica keeps its outdated log until it has found the records in remote storage");
                    }
                    sleep(backoff).await;
                    (offsets.start, backoff) = (at, MAX_BACKOFF.min(backoff * 2));
                }
                Err(damage) => return Some(damage),
            }
        }
        None
    }

    /// Validates the part of an object that contains `offsets`, within the shard's download limit.
    pub(super) async fn check_object(
        self,
        bucket: &dyn Bucket,
        log: LogId,
        entry: &Entry,
        offsets: Range<Offset>,
    ) -> Result<(), TierError> {
        let bytes = entry.bytes.min(VERIFY_BYTES) as usize;
        let _memory = self.state().downloads.reserve(bytes).await;
        Box::pin(verify_object(bucket, log, entry, offsets)).await
    }
}

fn needs_verification(partition: &Partition) -> bool {
    partition.close_reason().is_none()
        && (needs_comparison(partition) || partition.log().unconfirmed_eviction().is_some())
}

/// The first leader of a partition has no predecessor whose uploads it could lack.
fn needs_comparison(partition: &Partition) -> bool {
    partition.tier().comparison() == Comparison::Pending
        && partition.leading_epoch() > Some(LeaderEpoch(0))
        && partition.log().settings().tiers()
}

async fn run(
    shard: Rc<Shard>,
    bucket: Rc<dyn Bucket>,
    partition: Weak<Partition>,
    progress: Rc<UploadProgress>,
) {
    let (mut backoff, mut suspect_offset) = (MIN_BACKOFF, None);
    while let Some(partition) = partition.upgrade().filter(|it| needs_verification(it)) {
        let ended = async {
            partition.closed().await;
            Ok(())
        };
        let attempt = async {
            let _permit = shard.uploads().verification_permit().await;
            if needs_comparison(&partition) {
                let epoch = partition.leading_epoch();
                let head = Box::pin(load_checked_head(&*bucket, &partition)).await?;
                Box::pin(compare(&shard, &*bucket, &partition, head, epoch)).await?;
                progress.wake.notify();
            }
            let confirmed = confirm_eviction(&shard, &*bucket, &partition, &mut suspect_offset);
            let result = Box::pin(confirmed).await;
            progress.eviction_failure.replace(result.clone().err());
            result
        };
        if let Err(cause) = or(ended, attempt).await {
            shard.uploads().state().warn(&partition, &cause);
            drop(partition);
            sleep(backoff).await;
            let max_backoff = shard.tiering().settings().upload_interval;
            backoff = max_backoff.min(backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
        }
    }
    progress.eviction_failure.take();
    progress.is_verifying.set(false);
}

/// Reads the head, and requests its repair if it is lost or older than the known one.
async fn load_checked_head(
    bucket: &dyn Bucket,
    partition: &Partition,
) -> Result<Option<Head>, TierError> {
    let known_serial = partition.log().tier().serial;
    let result = load_head(bucket, partition.id(), Priority::Upload).await;
    let needs_repair = match &result {
        Ok(head) => head.as_ref().map_or(0, |it| it.serial) < known_serial,
        Err(error) => matches!(error, TierError::Damaged { .. }),
    };
    if needs_repair {
        partition.upload().request_store_repair(StoreRepair::Head);
    }
    result
}

/// `suspect_offset` is the offset of the last damage. It is checked first, so that a retry does not
/// download the intact objects before it again.
async fn confirm_eviction(
    shard: &Shard,
    bucket: &dyn Bucket,
    partition: &Partition,
    suspect_offset: &mut Option<Offset>,
) -> Result<(), BacklogCause> {
    let (log, id) = (partition.log(), partition.id());
    let Some(end) = log.unconfirmed_eviction() else {
        return Ok(());
    };
    let head = load_checked_head(bucket, partition).await?;
    let head = head.ok_or_else(|| TierError::Missing {
        key: keys::head(id),
    })?;
    if !shard.uploads().owns_head(&head) || head.tiered_end < end {
        return Err(BacklogCause::Stopped(format!(
            "the records before offset {end} are not evicted, because the store no longer lists them for this cluster"
        )));
    }
    let mut next = log.local_start();
    let mut first = suspect_offset.take().filter(|at| (next..end).contains(at));
    while next < end {
        let offsets = first.unwrap_or(next)..end;
        let count = first.map_or(CONCURRENT_OBJECTS, |_| 1);
        match check_next_objects(shard, bucket, &head, offsets, count).await {
            Ok(_) if first.take().is_some() => {}
            Ok(checked) => {
                next = checked;
                log.confirm_eviction(checked);
                shard.maintenance().record_deadline(id, clock::timestamp());
            }
            Err((at, error)) => {
                if !matches!(error, TierError::Bucket(_)) {
                    *suspect_offset = Some(at);
                    partition
                        .upload()
                        .request_store_repair(StoreRepair::Object(at));
                }
                return Err(error.into());
            }
        }
    }
    Ok(())
}

/// Checks that the store has an intact copy of the records that the head lists for `offsets`.
pub(super) async fn check_objects(
    shard: &Shard,
    bucket: &dyn Bucket,
    head: &Head,
    mut offsets: Range<Offset>,
) -> Result<(), TierError> {
    while !offsets.is_empty() {
        let checked = check_next_objects(shard, bucket, head, offsets.clone(), CONCURRENT_OBJECTS);
        offsets.start = checked.await.map_err(|(_, error)| error)?;
    }
    Ok(())
}

/// Checks the first `count` objects of `offsets`. Returns where they end, or where a check has failed.
async fn check_next_objects(
    shard: &Shard,
    bucket: &dyn Bucket,
    head: &Head,
    offsets: Range<Offset>,
    count: usize,
) -> Result<Offset, (Offset, TierError)> {
    let (mut next, mut checks) = (offsets.start.max(head.log_start), Vec::new());
    while next < offsets.end && checks.len() < count {
        let found = find(bucket, head, Seek::Offset(next), Priority::Upload).await;
        let Some(entry) = found.map_err(|error| (next, error))? else {
            next = offsets.end;
            break;
        };
        let part = next..offsets.end;
        checks.push(async move {
            let checked = shard
                .uploads()
                .check_object(bucket, head.log, &entry, part.clone());
            checked.await.map_err(|error| (part.start, error))
        });
        next = entry.end;
    }
    for result in join::all(checks, count).await {
        result?;
    }
    Ok(next.min(offsets.end))
}

/// Checks whether the log has all records of a head that the leader of `epoch` has read, and
/// records the result.
pub(super) async fn compare(
    shard: &Shard,
    bucket: &dyn Bucket,
    partition: &Partition,
    head: Option<Head>,
    epoch: Option<LeaderEpoch>,
) -> Result<Comparison, TierError> {
    // The claim reports a missing or foreign head.
    let comparison = match head.filter(|it| shard.uploads().owns_head(it)) {
        Some(head) if partition.log().accepted_end() < head.tiered_end => Comparison::Differs,
        Some(head) if has_diverged(bucket, &head, partition).await? => Comparison::Differs,
        _ => Comparison::Matches,
    };
    if partition.leading_epoch() == epoch {
        partition.tier().set_comparison(comparison);
    }
    Ok(comparison)
}

/// Returns whether the log and the store have different batches at their last common offset. Leader
/// epochs cannot show that, because a cluster that starts from older metadata repeats them.
pub(in crate::tiering) async fn has_diverged(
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
        // A head cannot list a later batch, but only the times of one broker are comparable, and
        // only if its clock has not been set back.
        None => {
            partition.is_only_replica()
                && local.append_timestamp > head.committed_at
                && local.append_timestamp <= clock::timestamp()
        }
    })
}
