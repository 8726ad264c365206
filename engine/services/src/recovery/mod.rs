//! Protects records against a disk that loses or changes data.
//!
//! | module | purpose |
//! | --- | --- |
//! | `bucket` | reads uploaded records for a repair |
//! | `candidates` | keeps a restarted replica from leading until its logs are compared |
//! | `catch_up` | adopts a better log, or hands the leadership to its replica |
//! | `differences` | compares a follower's records with its leader's, and starts their repair |
//! | `high_watermarks` | reveals a log that has lost its end, and restores its high watermark |
//! | `later_epochs` | makes older metadata skip the leader epochs that logs already have |
//! | `requests` | describes and reads logs across brokers |
//! | `scrubber` | validates all stored records periodically |
//! | `unverified_epochs` | records that a leader may have begun without committed records |
//! | `warnings` | describes the files that logs have set aside |

mod bucket;
mod candidates;
mod catch_up;
mod differences;
pub(super) mod high_watermarks;
pub(super) mod later_epochs;
mod requests;
pub(super) mod scrubber;
pub(super) mod unverified_epochs;
pub(super) mod warnings;

pub(super) use bucket::repair_only_replica;
pub(super) use candidates::Candidates;
pub(super) use requests::PeerReplicas;
pub use requests::respond;

use millrace_model::{LogId, Timestamp};

use super::Shard;

/// Returns the partitions whose elected leader waits for another replica, with the time of the
/// election and a message for operators.
pub fn waiting_leaders(shard: &Shard) -> Vec<(LogId, Timestamp, String)> {
    shard.candidates.waiting()
}

/// Describes the records that the shard keeps without serving them, or that its leaders have lost.
pub fn set_aside(shard: &Shard) -> Vec<(LogId, String)> {
    let unknown = shard.deleted_logs.unexplained().into_iter();
    let unknown = unknown.filter(|log| !shard.metadata.has_replica(*log));
    let mut entries: Vec<_> = unknown
        .map(|log| {
            (
                log,
                format!("the log {log} is kept although it is not assigned to this broker"),
            )
        })
        .collect();
    entries.extend(warnings::all(shard));
    for partition in shard.open_partitions() {
        entries.extend(partition.differs_from().map(|from| {
            let name = partition.name();
            let message = format!("the records of {name} from offset {from} on differ from the leader's, and are being replaced");
            (partition.id(), message)
        }));
    }
    entries.extend(shard.candidates.losses.borrow().iter().cloned());
    entries
}
