//! User and ACL administration in the native protocol.

use std::net::IpAddr;

use millrace_model::ErrorCode;
use millrace_operations::operations::users::{self, Role};
use millrace_operations::operations::{Caller, rules};
use millrace_replication::Rejection;
use millrace_replication::cluster::Acl;
use millrace_security::Principal;
use millrace_security::native::{
    explanation_to_wire, filter_from_wire, passwords_from_wire, permission_from_wire,
    rule_from_wire, rule_to_wire,
};
use millrace_security::rules::{Resource, Subject};
use millrace_shard::shard::Shard;
use millrace_wire::{AccessAsk, AccessTold, Response, UserEntry};

/// Handles one request.
pub(super) async fn respond(
    shard: &Shard,
    caller: &Caller<'_>,
    request: AccessAsk,
) -> Result<Response, Rejection> {
    let response = match request {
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
            users::create(shard, caller, &name, passwords_from_wire(passwords), role).await?;
            AccessTold::Done
        }
        AccessAsk::ChangePassword { name, passwords } => {
            users::change_password(shard, caller, &name, passwords_from_wire(passwords)).await?;
            AccessTold::Done
        }
        AccessAsk::DeleteUser { name } => {
            users::delete(shard, caller, &name).await?;
            AccessTold::Done
        }
        AccessAsk::FindRules(filter) => {
            let acls = filter_from_wire(&filter).and_then(|it| rules::find(shard, caller, &it))?;
            AccessTold::Rules(acls.iter().map(|acl| rule_to_wire(acl)).collect())
        }
        AccessAsk::ExchangeRules { remove, add } => {
            let remove: Result<_, _> = remove.iter().map(filter_from_wire).collect();
            let add: Result<_, _> = add.iter().map(rule_from_wire).collect();
            let removed = rules::replace(shard, caller, remove?, add?).await?;
            let response = |rules: &Vec<Acl>| rules.iter().map(rule_to_wire).collect();
            AccessTold::Removed(removed.iter().map(response).collect())
        }
        AccessAsk::Explain {
            principal,
            address,
            operation,
            resource,
            name,
        } => {
            let (operation, kind) = permission_from_wire(operation, resource)?;
            let principal: Principal = principal.parse().map_err(invalid)?;
            let address: Option<IpAddr> = address
                .map(|text| text.parse())
                .transpose()
                .map_err(invalid)?;
            let subject = Subject {
                principal: &principal,
                address: address.unwrap_or(caller.address),
            };
            let target = Resource { kind, name: &name };
            let explanation = rules::explain(shard, caller, subject, operation, target)?;
            let enforces_acls = shard.access().rules().is_some();
            AccessTold::Explained(explanation_to_wire(explanation, enforces_acls))
        }
    };
    Ok(Response::Access(Box::new(response)))
}

fn list(shard: &Shard, caller: &Caller<'_>) -> Result<Vec<UserEntry>, Rejection> {
    let entry = |name: String| {
        let credentials = users::credential_parameters(shard, caller, &name)?;
        Ok(UserEntry {
            mechanisms: credentials.iter().map(|it| it.mechanism.number()).collect(),
            is_super_user: users::is_super_user(shard, &name),
            name,
        })
    };
    users::names(shard, caller)?
        .into_iter()
        .map(entry)
        .collect()
}

fn invalid(error: impl std::fmt::Display) -> Rejection {
    Rejection::new(ErrorCode::InvalidRequest, error.to_string())
}
