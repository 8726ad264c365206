//! Reads the stored metadata without a quorum, as if all its entries were committed.

use std::collections::BTreeSet;
use std::sync::Arc;

use millrace_model::TopicId;
use millrace_replication::cluster::{Cluster, Command, RemoteChange};
use millrace_replication::quorum::{Entry, Index, Payload, Recovered};

use super::ControllerError;

/// The topics that the stored metadata named at startup. If later metadata lacks one of them, it
/// has been deleted.
pub type RecordedTopics = Arc<BTreeSet<TopicId>>;

pub(super) fn recorded_topics(snapshot: &Cluster, entries: &[Entry]) -> RecordedTopics {
    let created = |entry: &Entry| {
        let Payload::Command(bytes) = &entry.payload else {
            return None;
        };
        match Command::from_bytes(bytes).ok()? {
            Command::CreateTopic(topic) => Some(topic.id),
            Command::AlterRemote(change) => match *change {
                RemoteChange::Undelete(topic) | RemoteChange::Import { topic, .. } => {
                    Some(topic.id)
                }
                _ => None,
            },
            _ => None,
        }
    };
    let existing = snapshot.topics().map(|topic| topic.id);
    Arc::new(existing.chain(entries.iter().filter_map(created)).collect())
}

/// Returns the state at the end of a stopped broker's metadata log.
///
/// # Errors
/// The snapshot or a command cannot be decoded.
pub fn stored_cluster(recovered: &Recovered) -> Result<Cluster, ControllerError> {
    let snapshot = &recovered.snapshot;
    let mut cluster = match snapshot.meta.index {
        Index::ZERO => Cluster::default(),
        _ => Cluster::from_snapshot(&snapshot.data)?,
    };
    for entry in recovered
        .entries
        .iter()
        .filter(|it| it.index > snapshot.meta.index)
    {
        if let Payload::Command(bytes) = &entry.payload {
            let command = Command::from_bytes(bytes);
            let command = command.map_err(|error| ControllerError::Command(error.to_string()))?;
            // A command that the cluster rejected has no effect here either.
            let _ = cluster.apply(entry.index, &command);
        }
    }
    Ok(cluster)
}
