//! `GET access`: the authentication mode, the users and the access rules.

use millrace_console::answers::{Access, Rule, User};
use millrace_console::sentences;
use millrace_operations::operations::{rules, users};
use millrace_replication::cluster::{Acl, AclFilter, PatternFilter, PatternType, Permission};
use millrace_security::sasl::Mechanism;

use super::{ApiResult, Request, json};

/// Maximum number of users, and of rules, in a response.
const MAX_TOLD: usize = 1_000;

/// A filter that matches all rules.
const EVERY: AclFilter = AclFilter {
    resource: None,
    name: None,
    pattern: PatternFilter::Any,
    principal: None,
    host: None,
    operation: None,
    permission: None,
};

pub(super) async fn answer(request: &Request<'_>) -> ApiResult {
    let (shard, caller) = (request.shard, request.caller());
    let names = users::names(shard, &caller)?;
    let found = rules::find(shard, &caller, &EVERY)?;
    let user = |name: &String| {
        let logins = users::logins(shard, &caller, name)?;
        Ok(User {
            name: name.clone(),
            mechanisms: logins
                .iter()
                .map(|it| Mechanism::Scram(it.mechanism).name())
                .collect(),
            is_super_user: users::is_super_user(shard, name),
        })
    };
    let known = names.iter().take(MAX_TOLD).map(user);
    let known: Result<_, millrace_replication::Refusal> = known.collect();
    Ok(json(&Access {
        logins: shard.access().asks_for_logins(),
        rules_hold: shard.access().rules().is_some(),
        total_users: names.len(),
        users: known?,
        total_rules: found.len(),
        rules: found.iter().take(MAX_TOLD).map(|acl| rule(acl)).collect(),
    }))
}

fn rule(acl: &Acl) -> Rule {
    let is_prefix = acl.pattern == PatternType::Prefixed;
    Rule {
        text: sentences::rule(sentences::Rule {
            principal: &acl.principal,
            is_allowed: acl.permission == Permission::Allow,
            operation: acl.operation.name(),
            resource: acl.resource.name(),
            name: &acl.name,
            is_prefix,
            host: &acl.host,
        }),
        principal: acl.principal.clone(),
        permission: acl.permission.name(),
        operation: acl.operation.name(),
        resource_type: acl.resource.name(),
        resource_name: acl.name.clone(),
        pattern_type: acl.pattern.name(),
        host: acl.host.clone(),
    }
}
