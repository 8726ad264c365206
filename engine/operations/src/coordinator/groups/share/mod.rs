//! Connects the coordinator of share groups to the cluster.

pub(crate) mod peer;
pub(crate) mod restore;
mod sender;

use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_lite::future::or;
use millrace_groups::share::{JOIN_WAIT_MS, PendingChange, Placement, ShareOperation};
use millrace_groups::{Client, Failure, Request, Response};
use millrace_model::{ErrorCode, ShardCount};
use millrace_replication::cluster::QUEUES;
use millrace_runtime::sleep;
use millrace_shard::shard::Shard;

use super::{GroupMachine, call, failed};
use crate::coordinator::Coordinator;

/// Starts a task that sends a group's pending changes.
pub(super) fn send_changes(
    shard: &Rc<Shard>,
    coordinator: &Rc<Coordinator<GroupMachine>>,
    group: String,
) {
    let coordinator = Rc::downgrade(coordinator);
    shard.spawn(sender::run(
        Rc::clone(shard),
        ShareChanges { coordinator, group },
    ));
}

/// Waits up to [`JOIN_WAIT_MS`] for the leaders to resolve `latest` for a new subscription, so that
/// the group receives every record that is produced after the response.
pub(super) async fn await_start_offsets(
    shard: &Shard,
    coordinator: &Rc<Coordinator<GroupMachine>>,
    group: String,
) {
    let operation = ShareOperation::AwaitStartOffsets;
    let resolved = async {
        let request = Request::Share { group, operation };
        call(shard, coordinator, Client::default(), request).await;
    };
    or(
        resolved,
        sleep(Duration::from_millis(JOIN_WAIT_MS.unsigned_abs())),
    )
    .await;
}

/// Access to the pending state changes of one share group.
struct ShareChanges {
    coordinator: Weak<Coordinator<GroupMachine>>,
    group: String,
}

impl ShareChanges {
    /// Returns the durable changes to send, or `None` if sending must stop.
    async fn pending(&self, shard: &Shard) -> Option<Vec<PendingChange>> {
        match self.call(shard, ShareOperation::PendingChanges).await? {
            Response::ShareChanges(changes) if !changes.is_empty() => Some(changes),
            _ => None,
        }
    }

    /// Reports committed changes. If that fails, the next coordinator sends them again.
    async fn report_committed(&self, shard: &Shard, changes: Vec<PendingChange>) {
        self.call(shard, ShareOperation::Committed(changes)).await;
    }

    async fn call(&self, shard: &Shard, operation: ShareOperation) -> Option<Response> {
        let (coordinator, group) = (self.coordinator.upgrade()?, self.group.clone());
        let request = Request::Share { group, operation };
        Some(call(shard, &coordinator, Client::default(), request).await)
    }
}

/// Returns a lookup in this shard's current metadata.
pub(super) fn placement(shard: &Rc<Shard>) -> Box<Placement> {
    let shard = Rc::downgrade(shard);
    Box::new(move |log| {
        let shard = shard.upgrade()?;
        let cluster = shard.metadata().cluster();
        let leader = cluster.broker(cluster.partition(log)?.leader?)?;
        Some((leader.id, log.shard(ShardCount::new(leader.shards)?)))
    })
}

/// Raises the feature level before the first share group or Streams group is stored. Returns the
/// response if that fails.
pub(super) async fn enable(shard: &Shard) -> Option<Response> {
    let rejection = shard.require_feature_level(QUEUES).await.err()?;
    Some(match rejection.code {
        ErrorCode::FeatureUpdateFailed | ErrorCode::UnsupportedVersion => {
            Response::Failed(Failure {
                code: ErrorCode::UnsupportedVersion,
                message: Some(rejection.message),
            })
        }
        _ => failed(rejection),
    })
}
