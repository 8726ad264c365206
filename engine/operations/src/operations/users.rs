//! Lists users and changes their passwords.
//!
//! Once the first user exists, clients must log in, so that user must be able to grant access to
//! others: it is either listed in `super.users` or gets ACLs that allow everything. With
//! `security = open` no client is locked out, and the first user is not special.

use millrace_config::config::Config;
use millrace_model::ErrorCode;
use millrace_replication::Refusal;
use millrace_replication::cluster::{
    ACCESS_CONTROL, Acl, Cluster, ClusterRequest, Command, CredentialChange, Operation,
    PatternType, Permission, ResourceType, ScramMechanism, UserCredential,
};
use millrace_security::Principal;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;

use super::{Caller, Intent, change};

/// The public parameters of a user's credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Login {
    pub mechanism: ScramMechanism,
    /// The SCRAM iteration count.
    pub iterations: u32,
}

/// Returns a user's credential parameters, or an empty list if the user does not exist.
///
/// # Errors
/// The caller is not authorized.
pub fn logins(shard: &Shard, caller: &Caller<'_>, user: &str) -> Result<Vec<Login>, Refusal> {
    caller.may(Operation::Describe, Resource::CLUSTER)?;
    let cluster = shard.metadata().cluster();
    let credentials = cluster.credentials(user).iter();
    let login = |known: &UserCredential| Login {
        mechanism: known.mechanism,
        iterations: known.credential.iterations,
    };
    Ok(credentials.map(login).collect())
}

/// Returns the names of all users.
///
/// # Errors
/// The caller is not authorized.
pub fn names(shard: &Shard, caller: &Caller<'_>) -> Result<Vec<String>, Refusal> {
    caller.may(Operation::Describe, Resource::CLUSTER)?;
    let cluster = shard.metadata().cluster();
    Ok(cluster.users().map(|(name, _)| name.to_owned()).collect())
}

/// Returns whether `super.users` lists this user.
pub fn is_super_user(shard: &Shard, name: &str) -> bool {
    let super_users = &shard.config().super_users.0;
    super_users.contains(&Principal::user(name))
}

/// The role of a new user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The user has only the permissions that ACLs grant.
    Ordinary,
    /// The user has all permissions.
    Administrator,
}

/// Creates a user.
///
/// # Errors
/// The user already exists, or [`alter`] fails.
pub async fn create(
    shard: &Shard,
    caller: &Caller<'_>,
    name: &str,
    passwords: Result<Vec<CredentialChange>, Refusal>,
    role: Role,
) -> Result<(), Refusal> {
    caller.may(Operation::Alter, Resource::CLUSTER)?;
    let passwords = passwords?;
    let (exists, closes) = {
        let cluster = shard.metadata().cluster();
        let exists = !cluster.credentials(name).is_empty();
        (exists, closes_cluster(shard, &cluster))
    };
    if exists {
        let message = format!("user `{name}` already exists; change its password instead");
        return Err(Refusal::new(ErrorCode::DuplicateResource, message));
    }
    if !closes && role == Role::Administrator && !is_super_user(shard, name) {
        super::rules::exchange(shard, caller, Vec::new(), all_rights(name)).await?;
    }
    alter(shard, caller, name, passwords).await
}

/// Resets a user's password and grants all permissions, to recover lost access.
///
/// # Errors
/// The same as [`alter`].
pub(crate) async fn restore(
    shard: &Shard,
    caller: &Caller<'_>,
    name: &str,
    passwords: Vec<CredentialChange>,
) -> Result<(), Refusal> {
    if !is_super_user(shard, name) {
        super::rules::exchange(shard, caller, Vec::new(), all_rights(name)).await?;
    }
    alter(shard, caller, name, passwords).await
}

/// Changes a user's password.
///
/// # Errors
/// The user does not exist, or [`alter`] fails.
pub async fn change_password(
    shard: &Shard,
    caller: &Caller<'_>,
    name: &str,
    passwords: Result<Vec<CredentialChange>, Refusal>,
) -> Result<(), Refusal> {
    existing(shard, caller, name)?;
    alter(shard, caller, name, passwords?).await
}

/// Deletes a user by removing all its credentials.
///
/// # Errors
/// The user does not exist or is the last one.
pub async fn delete(shard: &Shard, caller: &Caller<'_>, name: &str) -> Result<(), Refusal> {
    let known = existing(shard, caller, name)?;
    let gone = known.into_iter().map(|mechanism| CredentialChange {
        mechanism,
        credential: None,
    });
    alter(shard, caller, name, gone.collect()).await
}

/// Authorizes a change and returns the mechanisms of an existing user.
fn existing(
    shard: &Shard,
    caller: &Caller<'_>,
    name: &str,
) -> Result<Vec<ScramMechanism>, Refusal> {
    caller.may(Operation::Alter, Resource::CLUSTER)?;
    let cluster = shard.metadata().cluster();
    let known = cluster.credentials(name).iter();
    let known: Vec<_> = known.map(|known| known.mechanism).collect();
    match known.is_empty() {
        false => Ok(known),
        true => Err(Refusal::new(
            ErrorCode::ResourceNotFound,
            format!("there is no user `{name}`"),
        )),
    }
}

/// Sets or removes a user's credentials.
///
/// # Errors
/// A credential to remove does not exist, the user may not be the first one, the last user would be
/// removed, or a broker is too old to support users.
pub async fn alter(
    shard: &Shard,
    caller: &Caller<'_>,
    name: &str,
    changes: Vec<CredentialChange>,
) -> Result<(), Refusal> {
    caller.may(Operation::Alter, Resource::CLUSTER)?;
    let is_first = {
        let cluster = shard.metadata().cluster();
        check_deletions(&cluster, name, &changes)?;
        let stays = changes.iter().any(|change| change.credential.is_some());
        if !stays && shard.config().security.depends_on_users() {
            check_others(&cluster, name, &changes)?;
        }
        closes_cluster(shard, &cluster)
    };
    allow_access_control(shard).await?;
    if is_first {
        let rules = rules_of_the_first(&shard.config(), name)?;
        let told: Vec<String> = rules.iter().map(super::rules::told).collect();
        let request = ClusterRequest::AlterAcls {
            remove: Vec::new(),
            add: rules,
        };
        // Add the ACLs first: a crash in between must not lock everyone out.
        change(shard, request, Intent::Make).await?;
        for rule in told {
            caller.audit_change(super::rules::ADDED, Operation::Create, "rule", rule);
        }
    }
    let is_gone = changes.iter().all(|change| change.credential.is_none());
    let request = ClusterRequest::AlterUser {
        name: name.to_owned(),
        changes,
    };
    change(shard, request, Intent::Make).await?;
    let (message, operation) = match is_gone {
        true => ("user credential deleted", Operation::Delete),
        false => ("user credential changed", Operation::Alter),
    };
    caller.audit_change(message, operation, "user", name.escape_debug());
    if is_first {
        millrace_log::info!(
            user = name,
            "the first user was created; clients must authenticate from now on"
        );
    }
    Ok(())
}

/// Returns whether creating the next user makes logins mandatory.
fn closes_cluster(shard: &Shard, cluster: &Cluster) -> bool {
    cluster.users().len() == 0 && shard.config().security.depends_on_users()
}

/// Rejects the removal of a missing credential before anything else is changed.
fn check_deletions(
    cluster: &Cluster,
    name: &str,
    changes: &[CredentialChange],
) -> Result<(), Refusal> {
    let is_missing = |change: &&CredentialChange| {
        change.credential.is_none() && cluster.credential(name, change.mechanism).is_none()
    };
    match changes.iter().find(is_missing) {
        None => Ok(()),
        Some(_) => Err(Refusal::new(
            ErrorCode::ResourceNotFound,
            format!("user `{name}` has no password for this mechanism"),
        )),
    }
}

/// Rejects the removal of the last user, which would open the cluster to all clients or lock all of
/// them out.
fn check_others(
    cluster: &Cluster,
    name: &str,
    changes: &[CredentialChange],
) -> Result<(), Refusal> {
    let is_last = cluster.users().len() == 1 && cluster.credentials(name).len() == changes.len();
    match is_last {
        false => Ok(()),
        true => Err(Refusal::new(
            ErrorCode::InvalidRequest,
            format!(
                "`{name}` is the last user, and deleting it gives all clients full access; set security = open to allow this"
            ),
        )),
    }
}

/// Returns the ACLs that the first user needs to grant access to others.
fn rules_of_the_first(config: &Config, name: &str) -> Result<Vec<Acl>, Refusal> {
    let super_users = &config.super_users.0;
    let user = Principal::user(name);
    if super_users.contains(&user) {
        return Ok(Vec::new());
    }
    if !super_users.is_empty() {
        let message = format!(
            "clients must authenticate once the first user exists, so it must be in super.users; `{name}` is not"
        );
        return Err(Refusal::new(ErrorCode::InvalidRequest, message));
    }
    Ok(all_rights(name))
}

/// Returns ACLs that allow a user everything.
fn all_rights(name: &str) -> Vec<Acl> {
    let user = Principal::user(name);
    let kinds = [
        (ResourceType::Cluster, Acl::CLUSTER),
        (ResourceType::Topic, "*"),
        (ResourceType::Group, "*"),
        (ResourceType::TransactionalId, "*"),
    ];
    let rule = |(resource, name): (ResourceType, &str)| Acl {
        resource,
        name: name.to_owned(),
        pattern: PatternType::Literal,
        principal: user.to_string(),
        host: "*".to_owned(),
        operation: Operation::All,
        permission: Permission::Allow,
    };
    kinds.map(rule).into()
}

/// Raises the feature level to enable users and ACLs, which earlier broker versions do not support.
///
/// # Errors
/// A broker of such a version is registered.
pub(super) async fn allow_access_control(shard: &Shard) -> Result<(), Refusal> {
    {
        let cluster = shard.metadata().cluster();
        if cluster.feature_level() >= ACCESS_CONTROL {
            return Ok(());
        }
        let is_known = cluster.check_feature_level(ACCESS_CONTROL);
        is_known.map_err(|refusal| {
            let message = format!(
                "users and access rules need feature level {ACCESS_CONTROL}, and {}",
                refusal.message
            );
            Refusal::new(ErrorCode::InvalidRequest, message)
        })?;
    }
    let level = ACCESS_CONTROL;
    let command = Command::SetFeatureLevel { level };
    shard.controller().propose(command).await.map(drop)
}
