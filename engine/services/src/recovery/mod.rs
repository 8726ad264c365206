//! Protects records against a disk that loses or changes data.
//!
//! | module | purpose |
//! | --- | --- |
//! | `bucket` | reads uploaded records for a repair |
//! | `candidates` | keeps a restarted replica from leading until its logs are compared |
//! | `catch_up` | adopts a better log, or hands the leadership to its replica |
//! | `differences` | compares a follower's records with its leader's, and starts their repair |
//! | `later_epochs` | makes older metadata skip the leader epochs that logs already have |
//! | `outages` | tracks how long the sources of a repair have failed |
//! | `rebuild` | copies the damaged ranges of a log, and skips those that no source has |
//! | `requests` | describes and reads logs across brokers |
//! | `scrubber` | validates all stored records periodically |
//! | `sources` | reads frames for one attempt at a repair |
//! | `unverified_epochs` | records that a leader may have begun without committed records |
//! | `warnings` | describes the files that logs have set aside |

mod bucket;
mod candidates;
mod catch_up;
mod differences;
mod later_epochs;
mod outages;
mod rebuild;
mod requests;
mod scrubber;
mod sources;
mod unverified_epochs;
mod warnings;

pub use requests::respond;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use millrace_model::LogId;
use millrace_replication::{Rejection, cluster};
use millrace_shard::partition::{OtherReplicas, Partition, PartitionLog};
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::ServiceFuture;
use millrace_shard::shard::storage_services::{RecoveryService, WaitingLeader};
use millrace_shard::tasks;

use candidates::Candidates;
use requests::PeerReplicas;
use scrubber::Scrubber;
use unverified_epochs::EpochMark;

use crate::ShardServices;

/// A shard's state for comparing and repairing logs.
#[derive(Default)]
pub struct Recovery {
    candidates: Candidates,
    scrubber: Scrubber,
    /// The marks of unverified epochs that are not stored yet. `None` while no task stores any.
    pending_marks: RefCell<Option<Vec<EpochMark>>>,
    /// The warnings about files that logs had set aside when they were last opened.
    warnings_at_opening: RefCell<BTreeMap<LogId, Vec<String>>>,
}

impl RecoveryService for Recovery {
    fn start(&self, shard: &Rc<Shard>) {
        tasks::background(scrubber::run(Rc::clone(shard)));
    }

    fn other_replicas(&self, shard: &Rc<Shard>) -> Rc<dyn OtherReplicas> {
        Rc::new(PeerReplicas(Rc::downgrade(shard)))
    }

    fn broker_registered(&self, shard: &Rc<Shard>) {
        Candidates::register(shard);
    }

    fn repair_only_replica<'a>(
        &self,
        shard: &'a Rc<Shard>,
        name: &'a str,
        log: &'a PartitionLog,
    ) -> ServiceFuture<'a, Result<(), Rejection>> {
        Box::pin(bucket::repair_only_replica(shard, name, log))
    }

    fn partition_opened(&self, shard: &Rc<Shard>, partition: &Partition) {
        warnings::record_opening(shard, partition);
    }

    fn prepare_assignment(
        &self,
        shard: &Shard,
        partition: &Partition,
        state: &cluster::Partition,
    ) -> bool {
        self.candidates.assign(shard.broker(), partition, state);
        !later_epochs::check_own_log(shard, partition, state)
    }

    fn partition_changed(&self, shard: &Rc<Shard>, log: LogId) {
        unverified_epochs::mark_if_unclean(shard, log);
    }

    fn waiting_leaders(&self) -> Vec<WaitingLeader> {
        self.candidates.waiting()
    }
}

/// Describes the records that the shard keeps without serving them, or that its leaders have lost.
pub fn set_aside(shard: &Shard) -> Vec<(LogId, String)> {
    let unknown = shard.deleted_logs().unexplained().into_iter();
    let unknown = unknown.filter(|log| !shard.metadata().has_replica(*log));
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
        entries.extend(partition.repair().differs_from().map(|from| {
            let name = partition.name();
            let message = format!("the records of {name} from offset {from} on differ from the leader's, and are being replaced");
            (partition.id(), message)
        }));
    }
    entries.extend(shard.recovery().candidates.losses.borrow().iter().cloned());
    entries
}
