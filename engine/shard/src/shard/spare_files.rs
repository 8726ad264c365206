//! Releases the segment files that are kept for reuse, when their space is needed.

use std::cell::Cell;
use std::rc::Rc;

use super::Shard;
use crate::tasks;

/// The state of the task that releases spare files. At most one such task runs.
#[derive(Default)]
pub(super) struct SpareFiles {
    is_releasing: Cell<bool>,
}

/// Removes the spare files of all shards in the background, unless that is in progress.
pub(super) fn release_all(shard: &Rc<Shard>) {
    if shard.spare_files.is_releasing.replace(true) {
        return;
    }
    let shard = Rc::clone(shard);
    tasks::background(async move {
        shard.on_all(release).await;
        shard.spare_files.is_releasing.set(false);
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
