//! Releases the segment files that are kept for reuse, when their space is needed.

use std::rc::Rc;

use super::Shard;
use crate::tasks;

/// Removes the spare files of all shards in the background, unless that is in progress.
pub(super) fn release_all(shard: &Rc<Shard>) {
    if shard.is_releasing_spares.replace(true) {
        return;
    }
    let shard = Rc::clone(shard);
    tasks::background(async move {
        shard.on_all(release).await;
        shard.is_releasing_spares.set(false);
    });
}

async fn release(shard: Rc<Shard>) {
    if shard
        .directories()
        .online()
        .all(|it| it.storage().stats().recycled_bytes == 0)
    {
        return;
    }
    for partition in shard.open_partitions() {
        if !partition.directory().is_stalled() {
            partition.log().release_spares().await;
        }
    }
}
