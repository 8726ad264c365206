//! Keeps the metadata in line with the directories of a shard's replicas, and recreates the
//! replicas of retired directories.
//!
//! Each round compares the two and proposes the differences, so a lost or repeated command is
//! corrected by the next round. A recreated replica passes through these steps, each durable before
//! the next: offline, lost, placed in another directory, healthy. A corrupt replica gives up its
//! eligibility by the same steps, but stays in its directory.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use millrace_config::data_dir::{DirectoryIndex, DirectoryState, Retirement};
use millrace_model::LogId;
use millrace_replication::Rejection;
use millrace_replication::cluster::{Command, ReplicaFault, ReplicaReport, TIERED_STORAGE};
use millrace_shard::shard::Shard;

use super::{DirectoryTasks, TICK, withdrawals};

/// Maximum number of partitions in one command, about 20 KiB of the metadata log.
const PARTITIONS_PER_COMMAND: usize = 1000;

/// The next step for a replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Report(ReplicaReport),
    Recreate,
}

/// Runs a round whenever there is a fault and its inputs have changed. Never returns.
pub(super) async fn run(shard: Rc<Shard>) {
    // An earlier image may have the faults of the broker's previous run.
    shard.joined().wait().await;
    let (mut settled, mut has_warned) = (None, false);
    loop {
        let faults: Vec<_> = shard
            .directories()
            .iter()
            .map(|it| fault_of(it.state()))
            .collect();
        let withdrawing = withdrawals::due(&shard).await;
        let unable_to_lead = withdrawals::unable_to_lead(&shard);
        let has_faults = faults.iter().any(Option::is_some)
            || !withdrawing.is_empty()
            || !unable_to_lead.is_empty()
            || shard.metadata().cluster().has_replica_faults();
        let inputs = Some((
            faults,
            withdrawing.clone(),
            unable_to_lead.clone(),
            shard.metadata().cluster().applied(),
            shard.directories().placement().changes(),
        ));
        if has_faults && inputs != settled {
            match round(&shard, &withdrawing, &unable_to_lead).await {
                Ok(()) => (settled, has_warned) = (inputs, false),
                Err(_) if has_warned => {}
                Err(rejection) => {
                    millrace_log::warn!(refusal = %rejection, "cannot report the state of a data directory or corrupt replica yet");
                    has_warned = true;
                }
            }
        }
        match shard.directories().placement().has_multiple() {
            true => shard.directories().ticked().notified().await,
            false => millrace_runtime::sleep(TICK).await,
        }
    }
}

async fn round(
    shard: &Rc<Shard>,
    withdrawing: &BTreeSet<LogId>,
    unable_to_lead: &BTreeSet<LogId>,
) -> Result<(), Rejection> {
    let mut steps: BTreeMap<Step, Vec<LogId>> = BTreeMap::new();
    let partitions = if shard.directories().placement().has_multiple() {
        shard.directories().placed_partitions().await
    } else {
        let logs = DirectoryTasks::of(shard).withdrawn.borrow();
        logs.iter().map(|log| log.parent()).collect()
    };
    let add = |log| {
        let own_fault = unable_to_lead
            .contains(&log)
            .then_some(ReplicaFault::Offline);
        if let Some(step) = next_step(shard, log, own_fault, withdrawing.contains(&log)) {
            steps.entry(step).or_default().push(log);
        }
    };
    shard.pace().for_each(partitions, add).await;
    for (step, logs) in steps {
        match step {
            Step::Report(report) => propose(shard, report, &logs).await?,
            Step::Recreate => recreate(shard, &logs).await?,
        }
    }
    Ok(())
}

fn fault_of(directory: &DirectoryState) -> Option<ReplicaFault> {
    let offline = directory.failure().map(|_| ReplicaFault::Offline);
    offline.or(directory.fault().map(|_| ReplicaFault::Degraded))
}

fn next_step(
    shard: &Shard,
    log: LogId,
    own_fault: Option<ReplicaFault>,
    is_withdrawing: bool,
) -> Option<Step> {
    let (cluster, directory) = (
        shard.metadata().cluster(),
        shard.directories().of(log)?.state(),
    );
    let partition = cluster
        .partition(log)
        .filter(|it| it.replicas.contains(&shard.broker()))?;
    // No other broker could relieve a sole replica.
    let actual = own_fault
        .or(fault_of(directory))
        .filter(|it| *it == ReplicaFault::Offline || partition.replicas.len() > 1);
    let report = match (
        cluster.replica_fault(log, shard.broker()),
        directory.retirement(),
    ) {
        (Some(ReplicaFault::Lost), Some(_)) => return Some(Step::Recreate),
        (Some(ReplicaFault::Offline), Some(Retirement::Lost)) => ReplicaReport::Lost,
        (Some(ReplicaFault::Offline), Some(Retirement::Removed)) if partition.leader.is_some() => {
            ReplicaReport::Removed
        }
        (Some(ReplicaFault::Offline), None) if is_withdrawing => ReplicaReport::Removed,
        (_, None) if is_withdrawing => ReplicaReport::Offline,
        (recorded, _) if recorded == actual => return None,
        _ => match actual {
            None => ReplicaReport::Healthy,
            Some(ReplicaFault::Degraded) => ReplicaReport::Degraded,
            Some(_) => ReplicaReport::Offline,
        },
    };
    Some(Step::Report(report))
}

async fn propose(shard: &Shard, report: ReplicaReport, logs: &[LogId]) -> Result<(), Rejection> {
    shard.require_feature_level(TIERED_STORAGE).await?;
    for partitions in logs.chunks(PARTITIONS_PER_COMMAND) {
        let command = Command::ReportReplicas {
            report,
            broker: shard.broker(),
            epoch: shard.broker_epoch()?,
            partitions: partitions.to_vec(),
        };
        shard.controller().propose(command).await?;
    }
    Ok(())
}

/// Places lost replicas in online directories, if there are any.
async fn recreate(shard: &Rc<Shard>, logs: &[LogId]) -> Result<(), Rejection> {
    for &log in logs {
        let Some(target) = target_of(shard, log).await else {
            continue;
        };
        shard.directories().placement().assign(log, target);
        millrace_log::warn!(
            partition = &*shard.replicas().name_of(log),
            "recreating a replica whose data directory is gone"
        );
    }
    let saved = shard.directories().save_placement().await;
    // An opening retries the write if it has failed.
    shard
        .pace()
        .for_each(logs, |log| shard.assignments().partition_changed(*log))
        .await;
    saved
}

/// Prefers a directory into which the operator has copied the log.
async fn target_of(shard: &Shard, log: LogId) -> Option<DirectoryIndex> {
    for directory in shard.directories().online() {
        if directory.storage().may_have_log(log).await && directory.is_online() {
            return Some(directory.index());
        }
    }
    let next = shard.directories().placement().next_directory();
    shard
        .directories()
        .online()
        .map(|it| it.index())
        .find(|it| *it == next)
}
