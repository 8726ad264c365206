//! Admin APIs: topics, partitions and their replicas, settings, features, the cluster, the metadata
//! quorum and log directories.
//!
//! The handlers only translate requests. Authorization and semantics are in [`millrace_operations::operations`].

mod acls;
mod alter_configs;
mod batches;
mod cluster;
mod configs;
mod delegation_tokens;
mod elections;
mod features;
mod log_dirs;
mod partitions;
mod quorum;
mod quotas;
mod reassignments;
mod topics;
mod transactions;
mod users;
mod voters;

use millrace_model::{BrokerId, ErrorCode};
use millrace_replication::Rejection;

use super::distinct::duplicates;

pub(super) use acls::{
    create_acls, delete_acls, deny_create_acls, deny_delete_acls, describe_acls,
};
pub(super) use alter_configs::{alter_configs, incremental_alter_configs};
pub(super) use cluster::{describe_cluster, describe_topic_partitions};
pub(super) use configs::{describe_configs, list_config_resources};
pub(super) use delegation_tokens::{create_token, describe_tokens, expire_token, renew_token};
pub(super) use elections::elect_leaders;
pub(super) use features::{update_features, with_features};
pub(super) use log_dirs::{alter_replica_log_dirs, deny_alter_replica_log_dirs, describe_log_dirs};
pub(super) use partitions::create_partitions;
pub(super) use quorum::{describe_quorum, unregister_broker};
pub(super) use quotas::{alter_client_quotas, deny_alter_client_quotas, describe_client_quotas};
pub(super) use reassignments::{alter_partition_reassignments, list_partition_reassignments};
pub(super) use topics::{create_topics, delete_topics};
pub(super) use transactions::{
    authorize_describe_transactions, describe_transactions, list_transactions,
};
pub(super) use users::{alter_users, deny_alter_users, describe_users};
pub(super) use voters::{add_voter, remove_voter};

/// Converts a result to an error code and message.
fn code_and_message(result: Result<(), Rejection>) -> (i16, Option<String>) {
    match result {
        Ok(()) => (ErrorCode::None as i16, None),
        Err(rejection) => (rejection.code as i16, Some(rejection.message)),
    }
}

/// Parses the replica assignments of a request. Whether the brokers exist is checked when the
/// change is applied.
fn assignments<'a>(
    assignments: impl Iterator<Item = &'a [i32]>,
) -> Result<Vec<Vec<BrokerId>>, Rejection> {
    let broker = |id: &i32| {
        let id = u32::try_from(*id).map_err(|_| {
            let message = format!("no broker has the id {id}");
            Rejection::new(ErrorCode::InvalidReplicaAssignment, message)
        });
        id.map(BrokerId)
    };
    assignments
        .map(|replicas| replicas.iter().map(broker).collect())
        .collect()
}
