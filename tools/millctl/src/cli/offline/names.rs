//! Reads topic names from a stopped broker's metadata, because logs on disk are named by topic id.

use std::collections::HashMap;
use std::path::Path;

use millrace_controller::{DiskMetadataLog, QUORUM_DIR};
use millrace_model::{Companion, LeaderEpoch, LogId, Timestamp, TopicId};
use millrace_replication::cluster::{Cluster, Command};
use millrace_replication::quorum::Payload;

use super::rehearsal::OverlayDisk;

/// The metadata's location in a data directory.
const METADATA_DIR: &str = "metadata";

/// The known topic names, by id.
#[derive(Debug, Default)]
pub(super) struct Names(HashMap<TopicId, String>);

impl Names {
    /// Reads the names from a data directory. If its metadata is unreadable, the result is empty
    /// and callers fall back to ids.
    pub(super) fn read(data_dir: &Path) -> Self {
        let directory = data_dir.join(METADATA_DIR).join(QUORUM_DIR);
        if !directory.is_dir() {
            return Self::default();
        }
        let Ok(runtime) = tokio::runtime::Builder::new_current_thread().build() else {
            return Self::default();
        };
        // Open the journal as a broker would, but keep all writes in memory.
        let disk = OverlayDisk::default();
        let opening = DiskMetadataLog::open(disk, directory, LeaderEpoch(0), || Timestamp(0));
        let Ok((_, recovered)) = runtime.block_on(opening) else {
            return Self::default();
        };
        let snapshot = &recovered.snapshot;
        let mut cluster = Cluster::from_snapshot(&snapshot.data).unwrap_or_default();
        let entries = recovered.entries.iter();
        for entry in entries.filter(|entry| entry.index > snapshot.meta.index) {
            if let Payload::Command(command) = &entry.payload
                && let Ok(command) = Command::from_bytes(command)
            {
                // A command that the cluster rejected has no effect here either.
                let _ = cluster.apply(entry.index, &command);
            }
        }
        let named = |topic: &millrace_replication::cluster::ClusterTopic| {
            (topic.id, topic.name.to_string())
        };
        Self(cluster.topics().map(named).collect())
    }

    /// Returns `topic-partition`, if the topic is known.
    pub(super) fn of(&self, log: LogId) -> Option<String> {
        let topic = self.0.get(&log.topic)?;
        let suffix = log.companion_kind().map_or("", Companion::suffix);
        Some(format!("{topic}-{}{suffix}", log.parent().partition))
    }
}
