//! Lists users and changes their passwords.
//!
//! On the default port, clients must log in once the first user exists, so one user must still be
//! able to grant access afterwards. [`millrace_security::enforcement`] decides what that means for
//! the first user, and whether the last one may be deleted.

use millrace_macros::boxed;
use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    ACCESS_CONTROL, Acl, Cluster, ClusterRequest, Command, CredentialChange, Operation,
    PatternType, Permission, ResourceType, ScramMechanism, UserCredential,
};
use millrace_security::Principal;
use millrace_security::enforcement::{LastUserReason, NewUserPolicy};
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;

use super::{Caller, Intent, change};

/// The public parameters of a user's credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CredentialParameters {
    pub mechanism: ScramMechanism,
    /// The SCRAM iteration count.
    pub iterations: u32,
}

/// Returns a user's credential parameters, or an empty list if the user does not exist.
///
/// # Errors
/// The caller is not authorized.
pub fn credential_parameters(
    shard: &Shard,
    caller: &Caller<'_>,
    user: &str,
) -> Result<Vec<CredentialParameters>, Rejection> {
    caller.authorize(Operation::Describe, Resource::CLUSTER)?;
    let cluster = shard.metadata().cluster();
    let credentials = cluster.credentials(user).iter();
    let parameters = |stored: &UserCredential| CredentialParameters {
        mechanism: stored.mechanism,
        iterations: stored.credential.iterations,
    };
    Ok(credentials.map(parameters).collect())
}

/// Returns the names of all users.
///
/// # Errors
/// The caller is not authorized.
pub fn names(shard: &Shard, caller: &Caller<'_>) -> Result<Vec<String>, Rejection> {
    caller.authorize(Operation::Describe, Resource::CLUSTER)?;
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
#[boxed]
pub async fn create(
    shard: &Shard,
    caller: &Caller<'_>,
    name: &str,
    passwords: Result<Vec<CredentialChange>, Rejection>,
    role: Role,
) -> Result<(), Rejection> {
    caller.authorize(Operation::Alter, Resource::CLUSTER)?;
    let passwords = passwords?;
    let exists = !shard.metadata().cluster().credentials(name).is_empty();
    if exists {
        let message = format!("user `{name}` already exists; change its password instead");
        return Err(Rejection::new(ErrorCode::DuplicateResource, message));
    }
    set(shard, caller, name, passwords, role).await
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
) -> Result<(), Rejection> {
    set(shard, caller, name, passwords, Role::Administrator).await
}

/// Changes a user's password.
///
/// # Errors
/// The user does not exist, or [`alter`] fails.
#[boxed]
pub async fn change_password(
    shard: &Shard,
    caller: &Caller<'_>,
    name: &str,
    passwords: Result<Vec<CredentialChange>, Rejection>,
) -> Result<(), Rejection> {
    existing_mechanisms(shard, caller, name)?;
    alter(shard, caller, name, passwords?).await
}

/// Deletes a user by removing all its credentials.
///
/// # Errors
/// The user does not exist or is the last one.
#[boxed]
pub async fn delete(shard: &Shard, caller: &Caller<'_>, name: &str) -> Result<(), Rejection> {
    let mechanisms = existing_mechanisms(shard, caller, name)?;
    let deletions = mechanisms.into_iter().map(|mechanism| CredentialChange {
        mechanism,
        credential: None,
    });
    alter(shard, caller, name, deletions.collect()).await
}

/// Authorizes a change and returns the mechanisms of an existing user.
fn existing_mechanisms(
    shard: &Shard,
    caller: &Caller<'_>,
    name: &str,
) -> Result<Vec<ScramMechanism>, Rejection> {
    caller.authorize(Operation::Alter, Resource::CLUSTER)?;
    let cluster = shard.metadata().cluster();
    let mechanisms = cluster.credentials(name).iter();
    let mechanisms: Vec<_> = mechanisms.map(|mechanisms| mechanisms.mechanism).collect();
    match mechanisms.is_empty() {
        false => Ok(mechanisms),
        true => Err(Rejection::new(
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
#[boxed]
pub async fn alter(
    shard: &Shard,
    caller: &Caller<'_>,
    name: &str,
    changes: Vec<CredentialChange>,
) -> Result<(), Rejection> {
    caller.authorize(Operation::Alter, Resource::CLUSTER)?;
    match changes.iter().any(|change| change.credential.is_some()) {
        true => set(shard, caller, name, changes, Role::Ordinary).await,
        false => remove(shard, caller, name, changes).await,
    }
}

/// Applies changes that set at least one credential, and grants the permissions of the role.
async fn set(
    shard: &Shard,
    caller: &Caller<'_>,
    name: &str,
    changes: Vec<CredentialChange>,
    role: Role,
) -> Result<(), Rejection> {
    check_deletions(&shard.metadata().cluster(), name, &changes)?;
    let required_logins = shard.access().requires_logins();
    let needs_acls = needs_acls(shard, name, role)?;
    enable_access_control(shard).await?;
    if needs_acls {
        // Add the ACLs first: a crash in between must not lock everyone out.
        super::rules::replace(shard, caller, Vec::new(), all_permissions(shard, name)).await?;
    }
    store(shard, name, changes).await?;
    let message = "user credential changed";
    caller.audit_change(message, Operation::Alter, "user", name.escape_debug());
    if !required_logins && shard.access().requires_logins() {
        let ports = match shard.access().setup().listeners.are_named() {
            true => "native and HTTP clients",
            false => "clients",
        };
        millrace_log::info!(
            user = name,
            "the first user was created; {ports} must authenticate from now on"
        );
    }
    Ok(())
}

/// Applies changes that only remove credentials.
async fn remove(
    shard: &Shard,
    caller: &Caller<'_>,
    name: &str,
    changes: Vec<CredentialChange>,
) -> Result<(), Rejection> {
    let is_last = {
        let cluster = shard.metadata().cluster();
        check_deletions(&cluster, name, &changes)?;
        cluster.users().len() == 1 && cluster.credentials(name).len() == changes.len()
    };
    // The controller checks this again, because another deletion may be in progress.
    if let Some(reason) = shard.access().setup().last_user().filter(|_| is_last) {
        return Err(last_user_error(name, reason));
    }
    store(shard, name, changes).await?;
    let message = "user credential deleted";
    caller.audit_change(message, Operation::Delete, "user", name.escape_debug());
    Ok(())
}

async fn store(shard: &Shard, name: &str, changes: Vec<CredentialChange>) -> Result<(), Rejection> {
    let name = name.to_owned();
    let request = ClusterRequest::AlterUser { name, changes };
    change(shard, request, Intent::Apply).await
}

/// Returns whether a user who gets a password also needs ACLs that allow everything.
///
/// # Errors
/// The user would be the only one who can log in, and could not grant access to others.
fn needs_acls(shard: &Shard, name: &str, role: Role) -> Result<bool, Rejection> {
    let setup = shard.access().setup();
    match (role, setup.new_user()) {
        _ if is_super_user(shard, name) => Ok(false),
        // Where ACLs cannot be created, every user has full access.
        (Role::Administrator, _) => Ok(setup.accepts_acls()),
        (Role::Ordinary, NewUserPolicy::Ordinary) => Ok(false),
        (Role::Ordinary, NewUserPolicy::GetsAllPermissions) => Ok(true),
        (Role::Ordinary, NewUserPolicy::MustBeSuperUser) => Err(Rejection::new(
            ErrorCode::InvalidRequest,
            format!(
                "clients must authenticate once the first user exists, so it must be in super.users; `{name}` is not"
            ),
        )),
    }
}

/// Rejects the removal of a missing credential before anything else is changed.
fn check_deletions(
    cluster: &Cluster,
    name: &str,
    changes: &[CredentialChange],
) -> Result<(), Rejection> {
    let is_missing = |change: &&CredentialChange| {
        change.credential.is_none() && cluster.credential(name, change.mechanism).is_none()
    };
    match changes.iter().find(is_missing) {
        None => Ok(()),
        Some(_) => Err(Rejection::new(
            ErrorCode::ResourceNotFound,
            format!("user `{name}` has no password for this mechanism"),
        )),
    }
}

fn last_user_error(name: &str, reason: LastUserReason) -> Rejection {
    let consequence = match reason {
        LastUserReason::KeepsClusterClosed => {
            "deleting it gives all clients full access; set security = open to allow this"
        }
        LastUserReason::IsOnlyLogin => {
            "no client could log in without it; create another user first"
        }
    };
    let message = format!("`{name}` is the last user, and {consequence}");
    Rejection::new(ErrorCode::InvalidRequest, message)
}

/// Returns ACLs that allow a user everything.
fn all_permissions(shard: &Shard, name: &str) -> Vec<Acl> {
    let user = Principal::user(name);
    let kinds = [
        (ResourceType::Cluster, Acl::CLUSTER),
        (ResourceType::Topic, "*"),
        (ResourceType::Group, "*"),
        (ResourceType::TransactionalId, "*"),
    ];
    let acl = |(resource, name): (ResourceType, &str)| Acl {
        resource,
        name: name.to_owned(),
        pattern: PatternType::Literal,
        principal: user.to_string(),
        host: "*".to_owned(),
        operation: Operation::All,
        permission: Permission::Allow,
    };
    // Older clients do not know this resource type, so it appears only where it has an effect.
    let has_tokens = shard.config().delegation_key.is_some();
    let users = has_tokens.then_some((ResourceType::User, "*"));
    kinds.into_iter().chain(users).map(acl).collect()
}

/// Raises the feature level to enable users and ACLs, which earlier broker versions do not support.
///
/// # Errors
/// A broker of such a version is registered.
pub(super) async fn enable_access_control(shard: &Shard) -> Result<(), Rejection> {
    {
        let cluster = shard.metadata().cluster();
        if cluster.feature_level() >= ACCESS_CONTROL {
            return Ok(());
        }
        let level_check = cluster.check_feature_level(ACCESS_CONTROL);
        level_check.map_err(|rejection| {
            let message = format!(
                "users and access rules need feature level {ACCESS_CONTROL}, and {}",
                rejection.message
            );
            Rejection::new(ErrorCode::InvalidRequest, message)
        })?;
    }
    let level = ACCESS_CONTROL;
    let command = Command::SetFeatureLevel { level };
    shard.controller().propose(command).await.map(drop)
}
