//! Reads the stored metadata without a quorum, as if all its entries were committed.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_model::{BrokerId, LogId, PartitionId, TopicId};
use millrace_replication::cluster::{Cluster, Command, RemoteChange};
use millrace_replication::quorum::{Entry, Index, Payload, Recovered, Write};

use super::ControllerError;

/// The last known assignment of each partition to this broker. A majority with an older disk can
/// lose even committed assignments, and an earlier removal then is no decision about the present log.
#[derive(Clone, Debug)]
pub struct RecordedReplicas {
    broker: BrokerId,
    assigned_at: Arc<BTreeMap<LogId, Index>>,
    /// The last stored entry that no leader has replaced since.
    last_kept: Index,
}

impl RecordedReplicas {
    pub(super) fn new(broker: BrokerId, snapshot: &Cluster, entries: &[Entry]) -> Self {
        let mut assigned_at = BTreeMap::new();
        for entry in entries {
            let Some((topic, first, assignments)) = assignments(entry) else {
                continue;
            };
            let numbered = (first..u32::MAX).map(PartitionId).zip(assignments);
            let own = numbered.filter(|(_, replicas)| replicas.contains(&broker));
            assigned_at.extend(own.map(|(partition, _)| (LogId { topic, partition }, entry.index)));
        }
        let mut recorded = Self {
            broker,
            assigned_at: Arc::new(assigned_at),
            last_kept: entries.last().map_or(Index::ZERO, |it| it.index),
        };
        recorded.add_assignments(snapshot);
        recorded
    }

    /// Returns whether `cluster` records a deletion or reassignment of this broker's replica after
    /// its last assignment.
    #[must_use]
    pub fn is_removed(&self, cluster: &Cluster, log: LogId) -> bool {
        cluster.removed_at(log, self.broker) > self.assigned_at.get(&log).copied()
    }

    /// Records the assignments of a state that a snapshot may replace.
    pub(super) fn add_assignments(&mut self, cluster: &Cluster) {
        let assigned_at = Arc::make_mut(&mut self.assigned_at);
        for (log, partition) in cluster.topics().flat_map(|topic| topic.logs()) {
            if partition.replicas.contains(&self.broker) {
                let at = assigned_at.entry(log).or_default();
                *at = cluster.applied().max(*at);
            }
        }
    }

    /// Dates the assignments in the entries that `write` replaces before their replacements.
    pub(super) fn note_replaced(&mut self, write: &Write) {
        if let Some(first) = write.entries.first()
            && first.index <= self.last_kept
        {
            self.last_kept = Index(first.index.0 - 1);
            for at in Arc::make_mut(&mut self.assigned_at).values_mut() {
                *at = self.last_kept.min(*at);
            }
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
