//! Recreates share-partitions that this broker lacks after an unclean election or a lost disk.
//!
//! Only the coordinator can distinguish lost state from a deleted or unknown group. It issues a new
//! state epoch, which any later reset or deletion fences. The next fetch repeats a failed attempt.

use std::rc::Rc;
use std::time::Duration;

use millrace_model::LogId;
use millrace_runtime::sleep;
use millrace_shard::shard::Shard;

use super::peer::{MAX_PARTITIONS, PeerRequest, call_coordinator};
use crate::queues::{Queues, StateChange, StateEpoch, change_state};

/// Maximum concurrent attempts on a shard.
const MAX_ATTEMPTS: usize = 64;

/// The pause after an attempt, which keeps fetches from flooding the coordinator.
const PAUSE: Duration = Duration::from_secs(1);

/// Starts an attempt for the partitions in which a fetch found no state.
pub(crate) fn start(shard: &Rc<Shard>, group: &str, logs: impl Iterator<Item = LogId>) {
    let logs: Vec<_> = logs.take(MAX_PARTITIONS).collect();
    let Some(key) = logs.iter().min().map(|log| (group.to_owned(), *log)) else {
        return;
    };
    let attempts = &shard.service::<Queues>().restoring;
    if attempts.borrow().len() >= MAX_ATTEMPTS || !attempts.borrow_mut().insert(key.clone()) {
        return;
    }
    let task_shard = Rc::clone(shard);
    shard.spawn(async move {
        Box::pin(attempt(&task_shard, &key.0, logs)).await;
        sleep(PAUSE).await;
        task_shard
            .service::<Queues>()
            .restoring
            .borrow_mut()
            .remove(&key);
    });
}

async fn attempt(shard: &Rc<Shard>, group: &str, logs: Vec<LogId>) {
    let request = PeerRequest::Restore(logs.into_iter().map(Into::into).collect());
    if let Ok(response) = call_coordinator(shard, group, request).await {
        let changes = response
            .restorable
            .into_iter()
            .map(|(log, epoch)| (log.into(), StateEpoch(epoch), StateChange::Restore));
        change_state(shard, group, changes.collect()).await;
    }
}
