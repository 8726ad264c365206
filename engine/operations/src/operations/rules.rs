//! Lists, adds and removes ACLs.

use std::sync::Arc;

use millrace_macros::boxed;
use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    ACCESS_CONTROL, Acl, AclFilter, ClusterRequest, CommandResult, Operation, PatternType,
    ResourceType,
};
use millrace_security::rules::{Explanation, Resource, Subject};
use millrace_shard::shard::Shard;

use super::Caller;
use super::users::enable_access_control;

/// The log message for a new ACL.
const ADDED: &str = "ACL added";

/// How to make a broker enforce ACLs.
const ENFORCEMENT_HINT: &str =
    "set authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// The warning for [`overrides_allow_everyone`].
pub const ALLOW_EVERYONE_IS_OVERRIDDEN: &str = "allow.everyone.if.no.acl.found=true has no effect on topics or groups, because an ACL for `*` applies to all of them: \
     the first user and administrators get such ACLs unless they are in super.users";

/// Returns the ACLs that match a filter.
///
/// # Errors
/// The caller is not authorized.
pub fn find(
    shard: &Shard,
    caller: &Caller<'_>,
    filter: &AclFilter,
) -> Result<Vec<Arc<Acl>>, Rejection> {
    caller.authorize(Operation::Describe, Resource::CLUSTER)?;
    let cluster = shard.metadata().cluster();
    let matches = cluster.acls().filter(|acl| filter.matches(acl));
    Ok(matches.map(Arc::clone).collect())
}

/// Atomically removes the ACLs that match the filters and adds new ones. Returns the ACLs that each
/// filter removed.
///
/// # Errors
/// The ACLs would not be enforced, enforcement would end with the removed ones, there are too many
/// ACLs, or a broker is too old to support them.
#[boxed]
pub async fn replace(
    shard: &Shard,
    caller: &Caller<'_>,
    remove: Vec<AclFilter>,
    add: Vec<Acl>,
) -> Result<Vec<Vec<Acl>>, Rejection> {
    caller.authorize(Operation::Alter, Resource::CLUSTER)?;
    let no_matches = vec![Vec::new(); remove.len()];
    if add.is_empty() {
        let supports_acls = shard.metadata().cluster().feature_level() >= ACCESS_CONTROL;
        if remove.is_empty() || !supports_acls {
            return Ok(no_matches);
        }
        check_remaining(shard, &remove)?;
    } else {
        check_authorizer(shard)?;
        enable_access_control(shard).await?;
    }
    let was_overridden = overrides_allow_everyone(shard);
    let added: Vec<String> = add.iter().map(format_acl).collect();
    let request = ClusterRequest::AlterAcls { remove, add };
    let removed = match shard.controller().request(request).await? {
        CommandResult::AclsRemoved(removed) => removed,
        CommandResult::Done => no_matches,
        _ => {
            let message = "unexpected response from the controller";
            return Err(Rejection::new(ErrorCode::UnknownServerError, message));
        }
    };
    for acl in added {
        caller.audit_change(ADDED, Operation::Create, "rule", acl);
    }
    for acl in removed.iter().flatten() {
        caller.audit_change("ACL removed", Operation::Delete, "rule", format_acl(acl));
    }
    if !was_overridden && overrides_allow_everyone(shard) {
        millrace_log::warn!("{ALLOW_EVERYONE_IS_OVERRIDDEN}");
    }
    Ok(removed)
}

/// Returns whether `allow.everyone.if.no.acl.found` is set, but an ACL for `*` keeps it from applying
/// to any topic or to any group.
pub fn overrides_allow_everyone(shard: &Shard) -> bool {
    let is_for_all = |acl: &Arc<Acl>| {
        matches!(acl.resource, ResourceType::Topic | ResourceType::Group)
            && acl.pattern == PatternType::Literal
            && acl.name == "*"
    };
    shard.config().allow_everyone && shard.metadata().cluster().acls().any(is_for_all)
}

/// Rejects new ACLs that this broker would not enforce, with the error code that Kafka uses.
fn check_authorizer(shard: &Shard) -> Result<(), Rejection> {
    if shard.access().setup().accepts_acls() {
        return Ok(());
    }
    let message =
        format!("ACLs are not enforced because no authorizer is configured; {ENFORCEMENT_HINT}");
    Err(Rejection::new(ErrorCode::SecurityDisabled, message))
}

/// Rejects the removal of all ACLs if they are enforced only because they exist.
fn check_remaining(shard: &Shard, remove: &[AclFilter]) -> Result<(), Rejection> {
    let is_removed = |acl: &Arc<Acl>| remove.iter().any(|filter| filter.matches(acl));
    if shard.access().setup().needs_an_acl() && shard.metadata().cluster().acls().all(is_removed) {
        let message = format!(
            "removing the last ACL gives all admitted clients full access, because no authorizer is configured; {ENFORCEMENT_HINT}"
        );
        return Err(Rejection::new(ErrorCode::InvalidRequest, message));
    }
    Ok(())
}

/// Explains which ACL decides whether a subject may perform an operation, and what would change the
/// result.
///
/// # Errors
/// The caller may not describe ACLs.
pub fn explain(
    shard: &Shard,
    caller: &Caller<'_>,
    subject: Subject<'_>,
    operation: Operation,
    resource: Resource<'_>,
) -> Result<Explanation, Rejection> {
    caller.authorize(Operation::Describe, Resource::CLUSTER)?;
    let cluster = shard.metadata().cluster();
    let rules = shard.access().rules_of(&cluster, &shard.config());
    Ok(rules.explain(subject, operation, resource))
}

/// Formats an ACL for the log.
pub(crate) fn format_acl(acl: &Acl) -> String {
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
