//! Cluster operations: partition replicas and leaders, broker membership, and metadata voters.

use millrace_controller::ControllerStatus;
use millrace_macros::boxed;
use millrace_model::{BrokerId, ErrorCode, LogId};
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    Command, CommandResult, ConfigChange, ElectionKind, MetadataSummary, NamedOwner, Operation,
    TRANSACTIONS, VoterChange,
};
use millrace_replication::quorum::QuorumReport;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;

use super::{Caller, Protocol, pins};
use crate::coordinator::transactions::TRANSACTION_VERSION;

/// Maximum partitions per command, because its result holds a few hundred bytes of state for each.
pub(crate) const ELECTIONS_PER_COMMAND: usize = 1_000;

/// Reassigns a partition to these brokers, preferred leader first. `None` cancels an ongoing
/// reassignment.
///
/// # Errors
/// The partition or a broker does not exist, or there is no reassignment to cancel.
#[boxed]
pub async fn reassign(
    shard: &Shard,
    caller: &Caller<'_>,
    log: LogId,
    target: Option<Vec<BrokerId>>,
) -> Result<(), Rejection> {
    caller.authorize(Operation::Alter, Resource::CLUSTER)?;
    {
        let cluster = shard.metadata().cluster();
        let is_new = |id: &&BrokerId| {
            cluster
                .partition(log)
                .is_some_and(|it| !it.replicas.contains(id))
        };
        cluster.check_directories(target.iter().flatten().filter(is_new))?;
    }
    let description = format!(
        "{}-{}: {target:?}",
        shard.metadata().name(log.topic),
        log.partition
    );
    // `millctl cluster replicate` changes only the number of replicas, and chooses them itself.
    let count = shard
        .metadata()
        .cluster()
        .partition(log)
        .map(|it| it.target().len());
    let is_manual = target
        .as_ref()
        .is_some_and(|it| !matches!(caller.protocol, Protocol::Native) || Some(it.len()) == count);
    let command = Command::Reassign {
        partition: log,
        target,
    };
    shard.controller().propose(command).await?;
    caller.audit_change(
        "partition reassignment requested",
        Operation::Alter,
        "partition",
        description,
    );
    if is_manual {
        pins::keep_assignment(shard, log.topic).await;
    }
    Ok(())
}

/// Runs preferred or unclean leader elections. Returns one result per partition, in order.
///
/// # Errors
/// Per partition: it already has that leader (`ELECTION_NOT_NEEDED`), or no replica is available to
/// lead.
#[boxed]
pub async fn elect(
    shard: &Shard,
    caller: &Caller<'_>,
    kind: ElectionKind,
    logs: &[LogId],
) -> Vec<Result<(), Rejection>> {
    if let Err(rejection) = caller.authorize(Operation::Alter, Resource::CLUSTER) {
        return vec![Err(rejection); logs.len()];
    }
    let mut results = Vec::with_capacity(logs.len());
    for partitions in logs.chunks(ELECTIONS_PER_COMMAND) {
        let command = Command::ElectLeaders {
            kind,
            partitions: partitions.to_vec(),
        };
        let rejected = match shard.controller().propose(command).await {
            Ok(CommandResult::Partitions(outcomes)) if outcomes.len() == partitions.len() => {
                results.extend(outcomes.iter().map(|outcome| election_result(outcome.code)));
                continue;
            }
            Ok(_) => {
                let message = "unexpected response from the controller";
                Rejection::new(ErrorCode::UnknownServerError, message)
            }
            Err(rejection) => rejection,
        };
        results.extend(partitions.iter().map(|_| Err(rejected.clone())));
    }
    let elected = results.iter().filter(|result| result.is_ok()).count();
    if elected > 0 {
        caller.audit_change(
            "partition leaders elected",
            Operation::Alter,
            "partition",
            elected,
        );
    }
    results
}

fn election_result(code: ErrorCode) -> Result<(), Rejection> {
    let message = match code {
        ErrorCode::None => return Ok(()),
        ErrorCode::ElectionNotNeeded => "the partition already has the requested leader",
        ErrorCode::PreferredLeaderNotAvailable => {
            "the preferred leader is not in sync or is unavailable"
        }
        ErrorCode::EligibleLeadersNotAvailable => "no eligible replica is available",
        ErrorCode::UnknownTopicOrPartition => "there is no such partition",
        _ => "no leader was elected",
    };
    Err(Rejection::new(code, message))
}

/// Cordons or uncordons a broker. A cordoned broker gets no new replicas, and its existing ones are
/// moved away.
///
/// # Errors
/// The broker does not exist, or the other brokers cannot take its replicas.
#[boxed]
pub async fn cordon(
    shard: &Shard,
    caller: &Caller<'_>,
    broker: BrokerId,
    cordoned: bool,
) -> Result<(), Rejection> {
    caller.authorize(Operation::Alter, Resource::CLUSTER)?;
    if cordoned {
        shard.metadata().cluster().check_drain(broker)?;
    }
    let command = Command::Cordon { broker, cordoned };
    shard.controller().propose(command).await?;
    let message = match cordoned {
        true => "broker cordoned",
        false => "broker uncordoned",
    };
    caller.audit_change(message, Operation::Alter, "broker", broker);
    Ok(())
}

/// Unregisters a stopped broker that has no replicas.
///
/// # Errors
/// The broker does not exist, is running, or has replicas.
#[boxed]
pub async fn unregister(
    shard: &Shard,
    caller: &Caller<'_>,
    broker: BrokerId,
) -> Result<(), Rejection> {
    caller.authorize(Operation::Alter, Resource::CLUSTER)?;
    let command = Command::Unregister { broker };
    shard.controller().propose(command).await?;
    caller.audit_change("broker unregistered", Operation::Delete, "broker", broker);
    Ok(())
}

/// Adds or removes a metadata voter.
///
/// # Errors
/// The broker does not exist, or the change would endanger the quorum.
#[boxed]
pub async fn change_voters(
    shard: &Shard,
    caller: &Caller<'_>,
    change: VoterChange,
) -> Result<(), Rejection> {
    caller.authorize(Operation::Alter, Resource::CLUSTER)?;
    shard.controller().change_voters(change).await?;
    caller.audit_change(
        "metadata quorum voters changed",
        Operation::Alter,
        "voters",
        format_args!("{change:?}"),
    );
    Ok(())
}

/// Raises the cluster's feature level.
///
/// # Errors
/// A broker does not support the level, or the cluster has already reached it.
#[boxed]
pub async fn set_feature_level(
    shard: &Shard,
    caller: &Caller<'_>,
    level: u16,
) -> Result<(), Rejection> {
    caller.authorize(Operation::Alter, Resource::CLUSTER)?;
    shard.metadata().cluster().check_feature_level(level)?;
    let command = Command::SetFeatureLevel { level };
    shard.controller().propose(command).await?;
    caller.audit_change("feature level changed", Operation::Alter, "feature", level);
    Ok(())
}

/// Sets Kafka's `transaction.version` feature. It can be raised and lowered.
///
/// # Errors
/// The caller may not alter the cluster, or a broker does not support transactions.
#[boxed]
pub async fn set_transaction_version(
    shard: &Shard,
    caller: &Caller<'_>,
    level: u8,
) -> Result<(), Rejection> {
    caller.authorize(Operation::Alter, Resource::CLUSTER)?;
    let current_level = shard.metadata().cluster().feature_level();
    let required_level = current_level.max(TRANSACTIONS);
    if current_level < required_level {
        set_feature_level(shard, caller, required_level).await?;
    }
    let command = Command::AlterNamedConfigs {
        owner: NamedOwner::all_brokers(),
        changes: vec![ConfigChange {
            name: TRANSACTION_VERSION.to_owned(),
            value: Some(level.to_string()),
        }],
    };
    shard.controller().propose(command).await?;
    caller.audit_change(
        "transaction version changed",
        Operation::Alter,
        "feature",
        format_args!("version {level}"),
    );
    Ok(())
}

/// Returns the status of this broker's metadata controller.
///
/// # Errors
/// The broker is stopping.
#[boxed]
pub async fn status(shard: &Shard, caller: &Caller<'_>) -> Result<ControllerStatus, Rejection> {
    caller.authorize(Operation::Describe, Resource::CLUSTER)?;
    shard.controller().status().await
}

/// Returns a metadata summary for each known broker, this one first; `None` for brokers that do not
/// respond.
///
/// # Errors
/// The broker is stopping, or there are too many concurrent requests.
#[boxed]
pub async fn compare_metadata(
    shard: &Shard,
    caller: &Caller<'_>,
) -> Result<Vec<(BrokerId, Option<MetadataSummary>)>, Rejection> {
    caller.authorize(Operation::Describe, Resource::CLUSTER)?;
    shard.controller().compare_metadata().await
}

/// Returns the state of the metadata quorum as seen by its leader.
///
/// # Errors
/// The quorum currently has no leader.
#[boxed]
pub async fn quorum(shard: &Shard, caller: &Caller<'_>) -> Result<QuorumReport, Rejection> {
    caller.authorize(Operation::Describe, Resource::CLUSTER)?;
    shard.controller().quorum_report().await
}
