//! Lets a task that serves several directories stop waiting for a stalled one.

use futures_lite::future::or;

use super::Directories;
use crate::partition::{Directory, Partition};

impl Directories<'_> {
    /// Returns whether the broker has more than one data directory.
    pub fn has_multiple(self) -> bool {
        self.state().directories.len() > 1
    }

    /// Resolves once a directory is stalled. A broker's only directory never is.
    pub async fn until_stalled(self, directory: &Directory) {
        while !directory.is_stalled() {
            self.state().ticked.notified().await;
        }
    }

    /// Resolves once a directory is not stalled. One that has failed during a stall stays stalled.
    pub async fn until_responsive(self, directory: &Directory) {
        while directory.is_stalled() {
            self.state().ticked.notified().await;
        }
    }

    /// Awaits `work`, or returns `None` if it has to wait while the partition's directory is stalled.
    ///
    /// The work then continues in its own task, because a cancelled operation would no longer be
    /// limited or timed. No further work of the partition starts until that task or the stall ends.
    pub async fn unless_stalled<T>(
        self,
        partition: &Partition,
        mut work: impl Future<Output = T> + Unpin + 'static,
    ) -> Option<T> {
        let is_stalled = || partition.directory().is_stalled();
        let detached = &self.state().detached;
        if is_stalled() && detached.borrow().contains(&partition.id()) {
            return None;
        }
        let stalled = async {
            while !is_stalled() {
                self.state().ticked.notified().await;
            }
            None
        };
        let result = or(async { Some((&mut work).await) }, stalled).await;
        if result.is_none() {
            detached.borrow_mut().insert(partition.id());
            let (shard, log) = (self.shard.to_rc(), partition.id());
            self.shard.spawn_catch_up_detached(async move {
                work.await;
                shard.directories.detached.borrow_mut().remove(&log);
            });
        }
        result
    }
}
