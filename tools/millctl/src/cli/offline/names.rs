//! Reads topic names from a stopped broker's metadata, because logs on disk are named by topic id.

use std::collections::HashMap;
use std::path::Path;

use millrace_controller::{DiskMetadataLog, QUORUM_DIR, stored_cluster};
use millrace_model::{Companion, LeaderEpoch, LogId, Timestamp, TopicId};
use millrace_replication::cluster::Cluster;

use super::super::exit::{Exit, Failure};
use super::block_on;
use super::overlay::OverlayDisk;

/// The metadata's location in a data directory.
pub(super) const METADATA_DIR: &str = "metadata";

/// Reads the metadata of a data directory. The result has no cluster ID if there is none.
pub(super) fn read_metadata(data_dir: &Path) -> Result<Cluster, Failure> {
    let directory = data_dir.join(METADATA_DIR).join(QUORUM_DIR);
    if !directory.is_dir() {
        return Ok(Cluster::default());
    }
    // Open the log as a broker would, but keep all writes in memory.
    let disk = OverlayDisk::default();
    let opened = block_on(DiskMetadataLog::open(
        disk,
        directory,
        LeaderEpoch(0),
        || Timestamp(0),
    ))?;
    let cluster = opened
        .map_err(Into::into)
        .and_then(|(_, it)| stored_cluster(&it));
    cluster.map_err(|error| Failure::new(Exit::Damage, error.to_string()))
}

/// The known topic names, by id.
#[derive(Debug, Default)]
pub(super) struct Names(HashMap<TopicId, String>);

impl Names {
    /// Reads the names from a data directory. If its metadata is unreadable, the result is empty
    /// and callers fall back to ids.
    pub(super) fn read(data_dir: &Path) -> Self {
        let cluster = read_metadata(data_dir).unwrap_or_default();
        let name_entry = |topic: &millrace_replication::cluster::ClusterTopic| {
            (topic.id, topic.name.to_string())
        };
        Self(cluster.topics().map(name_entry).collect())
    }

    /// Returns `topic-partition`, if the topic is known.
    pub(super) fn log_name(&self, log: LogId) -> Option<String> {
        let topic = self.0.get(&log.topic)?;
        let suffix = log.companion_kind().map_or("", Companion::suffix);
        Some(format!("{topic}-{}{suffix}", log.parent().partition))
    }
}
