//! `GET access`, and changes to users and ACLs.
//!
//! A dry run checks the permission and the input. The operations check the rest, such as the
//! protection of the last user, when the change is applied.

use std::num::NonZeroU32;

use millrace_console::responses::{Access, Rule, User};
use millrace_console::{commands, summaries};
use millrace_model::ErrorCode;
use millrace_operations::operations::users::Role;
use millrace_operations::operations::{Intent, logins, rules, users};
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    Acl, AclFilter, CredentialChange, Operation, PatternType, Permission, ResourceType,
};
use millrace_runtime::blocking;
use millrace_security::Secret;
use millrace_security::credentials::{DEFAULT_ITERATIONS, for_every_mechanism};
use millrace_security::native::{rule_from_wire, rule_to_wire};
use millrace_security::rules::Resource;
use millrace_security::sasl::Mechanism;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::changes::{change_response, intent};
use super::problem::Problem;
use super::{ApiResult, Request, body, json};

/// Maximum number of users, and of rules, in a response.
const MAX_LISTED: usize = 1_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewUser {
    name: String,
    password: String,
    #[serde(default)]
    admin: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewPassword {
    name: String,
    password: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UserName {
    name: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AclFields {
    principal: String,
    permission: String,
    operation: String,
    resource_type: String,
    resource_name: String,
    pattern_type: String,
    host: String,
}

pub(super) async fn respond(request: &Request<'_>) -> ApiResult {
    let (shard, caller) = (request.shard, request.caller());
    let names = users::names(shard, &caller)?;
    let acls = rules::find(shard, &caller, &AclFilter::ALL)?;
    let user = |name: &String| {
        let logins = users::credential_parameters(shard, &caller, name)?;
        Ok(User {
            name: name.clone(),
            mechanisms: logins
                .iter()
                .map(|it| Mechanism::Scram(it.mechanism).name())
                .collect(),
            is_super_user: users::is_super_user(shard, name),
        })
    };
    let users = names.iter().take(MAX_LISTED).map(user);
    let users: Result<_, Rejection> = users.collect();
    Ok(json(&Access {
        logins: shard.access().requires_logins(),
        rules_hold: shard.access().rules().is_some(),
        total_users: names.len(),
        users: users?,
        total_rules: acls.len(),
        rules: acls.iter().take(MAX_LISTED).map(|acl| rule(acl)).collect(),
    }))
}

/// `POST users`.
pub(super) async fn create_user(request: &Request<'_>) -> ApiResult {
    let NewUser {
        name,
        password,
        admin,
    } = authorized_body(request)?;
    let (role, flags): (_, &[&str]) = match admin {
        true => (Role::Administrator, &["--admin"]),
        false => (Role::Ordinary, &[]),
    };
    // Basic authentication and credentials files separate the name from the password by a colon.
    if name.is_empty() || name.contains(|c: char| c == ':' || c.is_control()) {
        return Err(Problem::bad_request(
            "a user name must not be empty or contain colons or control characters",
        ));
    }
    let password = secret(password)?;
    if intent(request) == Intent::Apply {
        let credentials = credentials(password).await;
        users::create(request.shard, &request.caller(), &name, credentials, role).await?;
    }
    let command = commands::with_name("user create", &name, flags);
    Ok(json(&change_response(request, Some(command))))
}

/// `PATCH users`.
pub(super) async fn change_password(request: &Request<'_>) -> ApiResult {
    let NewPassword { name, password } = authorized_body(request)?;
    let password = secret(password)?;
    if intent(request) == Intent::Apply {
        let credentials = credentials(password).await;
        users::change_password(request.shard, &request.caller(), &name, credentials).await?;
    }
    let command = commands::with_name("user password", &name, &[]);
    Ok(json(&change_response(request, Some(command))))
}

/// `DELETE users`.
pub(super) async fn delete_user(request: &Request<'_>) -> ApiResult {
    let UserName { name } = authorized_body(request)?;
    if intent(request) == Intent::Apply {
        users::delete(request.shard, &request.caller(), &name).await?;
    }
    let command = commands::with_name("user delete", &name, &[]);
    Ok(json(&change_response(request, Some(command))))
}

/// `POST acls`.
pub(super) async fn add_acl(request: &Request<'_>) -> ApiResult {
    // This applies the validation of the other protocols.
    let acl = rule_from_wire(&rule_to_wire(&parse_acl(authorized_body(request)?)?))?;
    let command = commands::acl("add", describe(&acl));
    if intent(request) == Intent::Apply {
        rules::replace(request.shard, &request.caller(), Vec::new(), vec![acl]).await?;
    }
    Ok(json(&change_response(request, command)))
}

/// `DELETE acls`.
pub(super) async fn remove_acl(request: &Request<'_>) -> ApiResult {
    let acl = parse_acl(authorized_body(request)?)?;
    if intent(request) == Intent::Apply {
        let filters = vec![AclFilter::exact(&acl)];
        let removed = rules::replace(request.shard, &request.caller(), filters, Vec::new()).await?;
        if removed.iter().all(Vec::is_empty) {
            return Err(Rejection::new(ErrorCode::ResourceNotFound, "there is no such ACL").into());
        }
    }
    Ok(json(&change_response(
        request,
        commands::acl("remove", describe(&acl)),
    )))
}

/// Authorizes the caller before the operation does, so that dry runs and hashing need permission too.
fn authorized_body<T: DeserializeOwned>(request: &Request<'_>) -> Result<T, Problem> {
    request
        .caller()
        .authorize(Operation::Alter, Resource::CLUSTER)?;
    body(request)
}

fn secret(password: String) -> Result<Secret, Problem> {
    match password.is_empty() || password.contains(char::is_control) {
        true => Err(Problem::bad_request(
            "a password must not be empty or contain control characters",
        )),
        false => Ok(Secret::new(password.into_bytes())),
    }
}

/// Derives the stored credentials on a blocking thread.
async fn credentials(password: Secret) -> Result<Vec<CredentialChange>, Rejection> {
    let [Ok(first), Ok(other)] = [logins::nonce(), logins::nonce()] else {
        let message = "cannot obtain random bytes from the system";
        return Err(Rejection::new(ErrorCode::UnknownServerError, message));
    };
    let iterations = NonZeroU32::new(DEFAULT_ITERATIONS).expect("the default is not zero");
    Ok(blocking(move || for_every_mechanism(&password, [first, other], iterations)).await)
}

fn parse_acl(fields: AclFields) -> Result<Acl, Problem> {
    Ok(Acl {
        resource: one_of(ResourceType::ALL, "resource_type", &fields.resource_type)?,
        pattern: one_of(PatternType::ALL, "pattern_type", &fields.pattern_type)?,
        operation: one_of(Operation::ALL, "operation", &fields.operation)?,
        permission: one_of(Permission::ALL, "permission", &fields.permission)?,
        name: fields.resource_name,
        principal: fields.principal,
        host: fields.host,
    })
}

fn one_of<T: Copy + ToString>(choices: &[T], field: &str, text: &str) -> Result<T, Problem> {
    let names: Vec<String> = choices.iter().map(T::to_string).collect();
    match names.iter().position(|it| it.eq_ignore_ascii_case(text)) {
        Some(at) => Ok(choices[at]),
        None => Err(Problem::bad_request(format!(
            "`{field}` must be one of {}",
            names.join(", ")
        ))),
    }
}

fn describe(acl: &Acl) -> summaries::Rule<'_> {
    summaries::Rule {
        principal: &acl.principal,
        is_allowed: acl.permission == Permission::Allow,
        operation: acl.operation.name(),
        resource: acl.resource.name(),
        name: &acl.name,
        is_prefix: acl.pattern == PatternType::Prefixed,
        host: &acl.host,
    }
}

fn rule(acl: &Acl) -> Rule {
    Rule {
        text: summaries::rule(describe(acl)),
        principal: acl.principal.clone(),
        permission: acl.permission.name(),
        operation: acl.operation.name(),
        resource_type: acl.resource.name(),
        resource_name: acl.name.clone(),
        pattern_type: acl.pattern.name(),
        host: acl.host.clone(),
    }
}
