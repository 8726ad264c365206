//! User and ACL administration in the native protocol.

use std::net::IpAddr;

use millrace_model::ErrorCode;
use millrace_operations::operations::users::{self, Role};
use millrace_operations::operations::{Caller, rules};
use millrace_replication::Refusal;
use millrace_replication::cluster::Acl;
use millrace_security::Principal;
use millrace_security::native::{
    asked_filter, asked_passwords, asked_right, asked_rule, told_explanation, told_rule,
};
use millrace_security::rules::{Resource, Subject};
use millrace_shard::shard::Shard;
use millrace_wire::{AccessAsk, AccessTold, Response, UserEntry};

/// Handles one request.
pub(super) async fn answer(
    shard: &Shard,
    caller: &Caller<'_>,
    ask: AccessAsk,
) -> Result<Response, Refusal> {
    let told = match ask {
        AccessAsk::ListUsers => AccessTold::Users(list(shard, caller)?),
        AccessAsk::CreateUser {
            name,
            passwords,
            is_admin,
        } => {
            let role = match is_admin {
                true => Role::Administrator,
                false => Role::Ordinary,
            };
            users::create(shard, caller, &name, asked_passwords(passwords), role).await?;
            AccessTold::Done
        }
        AccessAsk::ChangePassword { name, passwords } => {
            users::change_password(shard, caller, &name, asked_passwords(passwords)).await?;
            AccessTold::Done
        }
        AccessAsk::DeleteUser { name } => {
            users::delete(shard, caller, &name).await?;
            AccessTold::Done
        }
        AccessAsk::FindRules(filter) => {
            let found = asked_filter(&filter).and_then(|it| rules::find(shard, caller, &it))?;
            AccessTold::Rules(found.iter().map(|acl| told_rule(acl)).collect())
        }
        AccessAsk::ExchangeRules { remove, add } => {
            let remove: Result<_, _> = remove.iter().map(asked_filter).collect();
            let add: Result<_, _> = add.iter().map(asked_rule).collect();
            let removed = rules::exchange(shard, caller, remove?, add?).await?;
            let told = |rules: &Vec<Acl>| rules.iter().map(told_rule).collect();
            AccessTold::Removed(removed.iter().map(told).collect())
        }
        AccessAsk::Explain {
            principal,
            address,
            operation,
            resource,
            name,
        } => {
            let (operation, kind) = asked_right(operation, resource)?;
            let principal: Principal = principal.parse().map_err(invalid)?;
            let address: Option<IpAddr> = address
                .map(|text| text.parse())
                .transpose()
                .map_err(invalid)?;
            let who = Subject {
                principal: &principal,
                address: address.unwrap_or(caller.address),
            };
            let with = Resource { kind, name: &name };
            let explained = rules::explain(shard, caller, who, operation, with)?;
            let rules_hold = shard.access().rules().is_some();
            AccessTold::Explained(told_explanation(explained, rules_hold))
        }
    };
    Ok(Response::Access(Box::new(told)))
}

fn list(shard: &Shard, caller: &Caller<'_>) -> Result<Vec<UserEntry>, Refusal> {
    let entry = |name: String| {
        let logins = users::logins(shard, caller, &name)?;
        Ok(UserEntry {
            mechanisms: logins.iter().map(|it| it.mechanism.number()).collect(),
            is_super_user: users::is_super_user(shard, &name),
            name,
        })
    };
    users::names(shard, caller)?
        .into_iter()
        .map(entry)
        .collect()
}

fn invalid(error: impl std::fmt::Display) -> Refusal {
    Refusal::new(ErrorCode::InvalidRequest, error.to_string())
}
