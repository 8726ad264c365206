//! Reads the stored metadata without a quorum, as if all its entries were committed.

use millrace_replication::cluster::{Cluster, Command};
use millrace_replication::quorum::{Index, Payload, Recovered};

use super::ControllerError;

/// Returns the state at the end of a stopped broker's metadata log.
///
/// # Errors
/// The snapshot or a command cannot be decoded.
pub fn stored_cluster(recovered: &Recovered) -> Result<Cluster, ControllerError> {
    let snapshot = &recovered.snapshot;
    let cluster = match snapshot.meta.index {
        Index::ZERO => Cluster::default(),
        _ => Cluster::from_snapshot(&snapshot.data)?,
    };
    replay(cluster, recovered)
}

/// Applies the stored entries to `cluster`, the state in the snapshot.
pub(super) fn replay(
    mut cluster: Cluster,
    recovered: &Recovered,
) -> Result<Cluster, ControllerError> {
    for entry in recovered
        .entries
        .iter()
        .filter(|it| it.index > recovered.snapshot.meta.index)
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
