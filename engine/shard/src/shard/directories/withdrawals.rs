//! Selects the corrupt replicas that give up their eligibility, so that they can truncate their
//! logs and copy them again. [`reports`] sends the commands.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{LogId, ShardCount};
use millrace_wire::{OffsetSpec, Request, Response};

use super::reports;
use crate::shard::Shard;

/// Timeout for all requests to leaders in one round, which delay the reports of directory faults.
const TIMEOUT: Duration = Duration::from_secs(1);

impl Shard {
    /// Gives up the eligibility of a corrupt replica, for as long as its repair waits for that.
    pub(in crate::shard) fn withdraw(self: &Rc<Self>, log: LogId) {
        let directories = &self.directories;
        let is_running = directories.set.is_several() || !directories.withdrawn.borrow().is_empty();
        directories.withdrawn.borrow_mut().insert(log);
        if !is_running {
            self.spawn(reports::run(Rc::clone(self)));
        }
    }
}

/// Returns the partitions that wait for a withdrawal and whose leader serves requests. If the
/// leader's log has failed, the corrupt replica has the only usable copy.
pub(super) async fn due(shard: &Shard) -> BTreeSet<LogId> {
    let mut waiting = shard.directories.withdrawn.borrow().clone();
    waiting.retain(|log| {
        shard
            .open_partition(*log)
            .is_some_and(|it| it.awaits_withdrawal())
    });
    let mut due = BTreeSet::new();
    let asking = async {
        for log in waiting.into_iter().map(LogId::parent) {
            if ask_leader(shard, log).await.is_some() {
                due.insert(log);
            }
        }
    };
    or(asking, async { millrace_runtime::sleep(TIMEOUT).await }).await;
    due
}

async fn ask_leader(shard: &Shard, log: LogId) -> Option<Response> {
    let leader = shard.metadata.partition(log).ok()?.leader?;
    let shards = ShardCount::new(shard.metadata.cluster().broker(leader)?.shards)?;
    let at = OffsetSpec::Earliest;
    let request = Request::ListOffset { log, at };
    let response = shard.peers()?.ask(leader, log.shard(shards), &request);
    response.await.ok()
}
