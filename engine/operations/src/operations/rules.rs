//! Lists, adds and removes ACLs.

use std::sync::Arc;

use millrace_model::ErrorCode;
use millrace_replication::Refusal;
use millrace_replication::cluster::{
    ACCESS_CONTROL, Acl, AclFilter, Answer, ClusterRequest, Operation,
};
use millrace_security::rules::{Explanation, Resource, Subject};
use millrace_shard::shard::Shard;

use super::Caller;
use super::users::allow_access_control;

/// The log message for a new ACL.
pub(super) const ADDED: &str = "ACL added";

/// Returns the ACLs that match a filter.
///
/// # Errors
/// The caller is not authorized.
pub fn find(
    shard: &Shard,
    caller: &Caller<'_>,
    filter: &AclFilter,
) -> Result<Vec<Arc<Acl>>, Refusal> {
    caller.may(Operation::Describe, Resource::CLUSTER)?;
    let cluster = shard.metadata().cluster();
    let found = cluster.acls().filter(|acl| filter.matches(acl));
    Ok(found.map(Arc::clone).collect())
}

/// Atomically removes the ACLs that match the filters and adds new ones. Returns the ACLs that each
/// filter removed.
///
/// # Errors
/// There are too many ACLs, or a broker is too old to support them.
pub async fn exchange(
    shard: &Shard,
    caller: &Caller<'_>,
    remove: Vec<AclFilter>,
    add: Vec<Acl>,
) -> Result<Vec<Vec<Acl>>, Refusal> {
    caller.may(Operation::Alter, Resource::CLUSTER)?;
    let nothing = vec![Vec::new(); remove.len()];
    if add.is_empty() {
        let has_any = shard.metadata().cluster().feature_level() >= ACCESS_CONTROL;
        if remove.is_empty() || !has_any {
            return Ok(nothing);
        }
    } else {
        allow_access_control(shard).await?;
    }
    let added: Vec<String> = add.iter().map(told).collect();
    let request = ClusterRequest::AlterAcls { remove, add };
    let removed = match shard.controller().request(request).await? {
        Answer::AclsRemoved(removed) => removed,
        Answer::Done => nothing,
        _ => {
            let message = "unexpected response from the controller";
            return Err(Refusal::new(ErrorCode::UnknownServerError, message));
        }
    };
    for rule in added {
        caller.audit_change(ADDED, Operation::Create, "rule", rule);
    }
    for rule in removed.iter().flatten() {
        caller.audit_change("ACL removed", Operation::Delete, "rule", told(rule));
    }
    Ok(removed)
}

/// Explains which ACL decides whether a subject may perform an operation, and what would change the
/// result.
///
/// # Errors
/// The caller may not describe ACLs.
pub fn explain(
    shard: &Shard,
    caller: &Caller<'_>,
    who: Subject<'_>,
    operation: Operation,
    with: Resource<'_>,
) -> Result<Explanation, Refusal> {
    caller.may(Operation::Describe, Resource::CLUSTER)?;
    let cluster = shard.metadata().cluster();
    let rules = shard.access().rules_of(&cluster, &shard.config());
    Ok(rules.explain(who, operation, with))
}

/// Formats an ACL for the log.
pub(super) fn told(acl: &Acl) -> String {
    let Acl {
        resource,
        name,
        pattern,
        principal,
        host,
        operation,
        permission,
    } = acl;
    format!(
        "{permission} {principal:?} from {host} to {operation} for {resource} {name:?} ({pattern})"
    )
}
