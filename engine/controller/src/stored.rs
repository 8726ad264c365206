//! Reads the stored metadata without a quorum, as if all its entries were committed.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_model::{BrokerId, LogId, PartitionId, TopicId};
use millrace_replication::cluster::{Cluster, Command, RemoteChange};
use millrace_replication::quorum::{Entry, Index, Payload, Recovered, Write};

use super::ControllerError;

/// The partitions that the stored metadata had assigned to this broker at startup. If later
/// metadata does not, they have been deleted or reassigned.
#[derive(Clone, Debug)]
pub struct RecordedReplicas {
    /// The index of each partition's last assignment, or zero for the snapshot.
    assigned_at: Arc<BTreeMap<LogId, Index>>,
    /// The last stored entry that no leader has replaced since. A majority with an older disk can
    /// replace even committed entries, which is not a decision to delete their logs.
    last_kept: Index,
}

impl RecordedReplicas {
    pub(super) fn new(broker: BrokerId, snapshot: &Cluster, entries: &[Entry]) -> Self {
        let logs = snapshot.topics().flat_map(|topic| topic.logs());
        let mut assigned_at: BTreeMap<_, _> = logs
            .filter_map(|(log, it)| it.replicas.contains(&broker).then_some((log, Index::ZERO)))
            .collect();
        for entry in entries {
            let Some((topic, first, assignments)) = assignments(entry) else {
                continue;
            };
            let numbered = (first..u32::MAX).map(PartitionId).zip(assignments);
            let own = numbered.filter(|(_, replicas)| replicas.contains(&broker));
            assigned_at.extend(own.map(|(partition, _)| (LogId { topic, partition }, entry.index)));
        }
        Self {
            assigned_at: Arc::new(assigned_at),
            last_kept: entries.last().map_or(Index::ZERO, |it| it.index),
        }
    }

    /// Returns whether the current metadata descends from an assignment of `log` to this broker.
    #[must_use]
    pub fn contains(&self, log: LogId) -> bool {
        self.assigned_at
            .get(&log)
            .is_some_and(|it| *it <= self.last_kept)
    }

    /// Forgets the assignments in the entries that `write` replaces.
    pub(super) fn forget_replaced(&mut self, write: &Write) {
        if let Some(first) = write.entries.first() {
            self.last_kept = self.last_kept.min(Index(first.index.0 - 1));
        }
    }
}

/// Returns the topic, the first partition and the replicas that an entry assigns.
fn assignments(entry: &Entry) -> Option<(TopicId, u32, Vec<Vec<BrokerId>>)> {
    let Payload::Command(bytes) = &entry.payload else {
        return None;
    };
    match Command::from_bytes(bytes).ok()? {
        Command::CreateTopic(topic) => Some((topic.id, 0, topic.assignments)),
        Command::CreatePartitions {
            topic,
            present,
            assignments,
        } => Some((topic, present, assignments)),
        Command::Reassign { partition, target } => {
            Some((partition.topic, partition.partition.0, vec![target?]))
        }
        Command::AlterRemote(change) => match *change {
            RemoteChange::Undelete(topic) | RemoteChange::Import { topic, .. } => {
                Some((topic.id, 0, topic.assignments))
            }
            _ => None,
        },
        _ => None,
    }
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
