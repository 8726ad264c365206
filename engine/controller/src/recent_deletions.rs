//! Keeps a delayed or repeated request from recreating a deleted topic under the same ID. Brokers
//! could mistake the old logs and leader epochs for those of the new topic.

use std::collections::VecDeque;

use millrace_model::{ErrorCode, TopicId};
use millrace_replication::Rejection;
use millrace_replication::cluster::{ClusterRequest, Command};

/// Maximum number of remembered deletions. A request is retried for only a few seconds.
const MAX_DELETIONS: usize = 10_000;

/// The topics whose deletion this node has most recently proposed or applied.
#[derive(Debug, Default)]
pub(crate) struct RecentDeletions(VecDeque<TopicId>);

impl RecentDeletions {
    pub(crate) fn record(&mut self, command: &Command) {
        if let Command::DeleteTopic { id } = command
            && !self.0.contains(id)
        {
            self.0.truncate(MAX_DELETIONS - 1);
            self.0.push_front(*id);
        }
    }

    /// Rejects the creation of such a topic. A client's retry gets a new ID.
    pub(crate) fn check(&self, request: &ClusterRequest) -> Result<(), Rejection> {
        match request {
            ClusterRequest::CreateTopic { name, id, .. }
            | ClusterRequest::CreateAssignedTopic { name, id, .. }
                if self.0.contains(id) =>
            {
                let message = format!("topic `{name}` was deleted before this request completed");
                Err(Rejection::new(ErrorCode::RequestTimedOut, message))
            }
            _ => Ok(()),
        }
    }
}
