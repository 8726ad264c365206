//! Applies the metadata changes of one request in batches.
//!
//! The changes of a batch are submitted together, so they share one write to the metadata log and
//! one new image for the shards.

use millrace_net::TimeSlice;
use millrace_shard::join::all;

use crate::context::RequestContext;

/// Maximum changes per batch: as many as the controller accepts in one round.
pub(super) const CHANGES_PER_BATCH: usize = 256;

/// A batch ends once it has this many partitions, because placing and applying them does not yield.
const PARTITIONS_PER_BATCH: u32 = 5_000;

/// Returns how many topics a client may create, grow or delete in one batch. With a quota it is
/// one, because the quota is checked before each topic and charged after it.
pub(super) fn topics_per_batch(context: &RequestContext) -> usize {
    match context.limits_mutations() {
        true => 1,
        false => CHANGES_PER_BATCH,
    }
}

/// Runs the changes and returns their results in order. Each change is paired with the number of
/// partitions that it creates or deletes.
pub(super) async fn in_batches<T, F: Future<Output = T>>(
    changes: impl IntoIterator<Item = (u32, F)>,
    batch_len: usize,
) -> Vec<T> {
    let (mut results, mut time_slice) = (Vec::new(), TimeSlice::default());
    let mut changes = changes.into_iter().peekable();
    while changes.peek().is_some() {
        let (mut batch, mut partitions) = (Vec::new(), 0_u32);
        while batch.len() < batch_len
            && partitions < PARTITIONS_PER_BATCH
            && let Some((count, change)) = changes.next()
        {
            partitions = partitions.saturating_add(count);
            batch.push(change);
        }
        results.extend(time_slice.wait_for(all(batch, batch_len)).await);
        time_slice.proceed().await;
    }
    results
}
