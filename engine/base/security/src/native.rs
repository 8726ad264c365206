//! Converts credentials and ACLs to and from their wire form in the native protocol, where a
//! credential is a [`StoredPassword`] and an ACL is a rule ([`AccessRule`]).

use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    Acl, AclFilter, CredentialChange, Operation, ResourceType, ScramCredential, ScramMechanism,
};
use millrace_wire::{AccessRule, DecidedBy, Explained, RuleFilter, StoredPassword};

use crate::credentials::ITERATIONS;
use crate::rules::{AclFix, Explanation, Reason, filter, parse_acl_creation};

/// Converts credentials to stored passwords, skipping deletions.
#[must_use]
pub fn passwords_to_wire(changes: Vec<CredentialChange>) -> Vec<StoredPassword> {
    let stored = changes.into_iter().filter_map(|change| {
        let credential = change.credential?;
        Some(StoredPassword {
            mechanism: change.mechanism.number(),
            iterations: credential.iterations,
            salt: credential.salt,
            stored_key: credential.stored_key,
            server_key: credential.server_key,
        })
    });
    stored.collect()
}

/// Validates the stored passwords that a client sets for a user.
///
/// # Errors
/// `UNSUPPORTED_SASL_MECHANISM` for an unknown mechanism. `UNACCEPTABLE_CREDENTIAL` for an empty
/// list or an iteration count out of range.
pub fn passwords_from_wire(
    stored: Vec<StoredPassword>,
) -> Result<Vec<CredentialChange>, Rejection> {
    if stored.is_empty() {
        let message = "a user needs a password for at least one mechanism";
        return Err(Rejection::new(ErrorCode::UnacceptableCredential, message));
    }
    stored.into_iter().map(password_from_wire).collect()
}

fn password_from_wire(stored: StoredPassword) -> Result<CredentialChange, Rejection> {
    let reject = |code, message: String| Err(Rejection::new(code, message));
    let Some(mechanism) = ScramMechanism::from_code(stored.mechanism) else {
        let message = format!("there is no mechanism {}", stored.mechanism);
        return reject(ErrorCode::UnsupportedSaslMechanism, message);
    };
    if !ITERATIONS.contains(&stored.iterations) {
        let (min, max) = (ITERATIONS.start(), ITERATIONS.end());
        let message = format!(
            "{} iterations: the allowed range is {min} to {max}",
            stored.iterations
        );
        return reject(ErrorCode::UnacceptableCredential, message);
    }
    Ok(CredentialChange {
        mechanism,
        credential: Some(ScramCredential {
            iterations: stored.iterations,
            salt: stored.salt,
            stored_key: stored.stored_key,
            server_key: stored.server_key,
        }),
    })
}

/// Converts an ACL to a rule.
#[must_use]
pub fn rule_to_wire(acl: &Acl) -> AccessRule {
    AccessRule {
        resource: acl.resource.number(),
        name: acl.name.clone(),
        pattern: acl.pattern.number(),
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation.number(),
        permission: acl.permission.number(),
    }
}

/// Validates a rule from a client.
///
/// # Errors
/// `INVALID_REQUEST` if the rule is invalid.
pub fn rule_from_wire(rule: &AccessRule) -> Result<Acl, Rejection> {
    parse_acl_creation(&millrace_kafka::AclCreation {
        resource_type: rule.resource,
        resource_name: rule.name.clone(),
        resource_pattern_type: rule.pattern,
        principal: rule.principal.clone(),
        host: rule.host.clone(),
        operation: rule.operation,
        permission_type: rule.permission,
    })
}

/// Validates a rule filter from a client.
///
/// # Errors
/// `INVALID_REQUEST` if a numeric code is unknown.
pub fn filter_from_wire(wire_filter: &RuleFilter) -> Result<AclFilter, Rejection> {
    let codes = [
        wire_filter.resource,
        wire_filter.pattern,
        wire_filter.operation,
        wire_filter.permission,
    ];
    filter(
        codes,
        [&wire_filter.name, &wire_filter.principal, &wire_filter.host],
    )
}

/// Decodes an operation and a resource type.
///
/// # Errors
/// `INVALID_REQUEST` if a numeric code is unknown.
pub fn permission_from_wire(
    operation: i8,
    resource: i8,
) -> Result<(Operation, ResourceType), Rejection> {
    let permission = Operation::from_code(operation).zip(ResourceType::from_code(resource));
    permission.ok_or_else(|| {
        let message = format!("there is no operation {operation}, or no resource {resource}");
        Rejection::new(ErrorCode::InvalidRequest, message)
    })
}

/// Converts an explanation to its wire form. `enforces_acls` is true if ACLs are enforced.
#[must_use]
pub fn explanation_to_wire(explanation: Explanation, enforces_acls: bool) -> Explained {
    let (mut blocking, mut missing) = (Vec::new(), Vec::new());
    for fix in &explanation.fixes {
        match fix {
            AclFix::Remove(acl) => blocking.push(rule_to_wire(acl)),
            AclFix::Add(acl) => missing.push(rule_to_wire(acl)),
        }
    }
    Explained {
        is_allowed: explanation.is_allowed,
        rules_hold: enforces_acls,
        decided_by: match &explanation.reason {
            Reason::SuperUser => DecidedBy::SuperUsers,
            Reason::Rule(acl) => DecidedBy::Rule(rule_to_wire(acl)),
            Reason::NotAllowed => DecidedBy::NoRuleAllows,
            Reason::NoRules => DecidedBy::NoRules,
        },
        in_the_way: blocking,
        missing,
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use millrace_replication::cluster::{PatternType, Permission};

    use super::*;
    use crate::Secret;
    use crate::credentials::for_every_mechanism;

    #[test]
    fn passwords_and_acls_round_trip() {
        let password = Secret::from("secret".to_owned());
        let iterations = NonZeroU32::new(4_096).unwrap();
        let changes = for_every_mechanism(&password, [[1; 24], [2; 24]], iterations);
        let stored = passwords_to_wire(changes.clone());
        assert_eq!(passwords_from_wire(stored.clone()), Ok(changes));
        let code = |stored| passwords_from_wire(stored).unwrap_err().code;
        assert_eq!(code(Vec::new()), ErrorCode::UnacceptableCredential);
        let weak = StoredPassword {
            iterations: 1,
            ..stored[0].clone()
        };
        assert_eq!(code(vec![weak]), ErrorCode::UnacceptableCredential);
        let unknown = StoredPassword {
            mechanism: 3,
            ..stored[0].clone()
        };
        assert_eq!(code(vec![unknown]), ErrorCode::UnsupportedSaslMechanism);
        let acl = Acl {
            resource: ResourceType::Topic,
            name: "pay".to_owned(),
            pattern: PatternType::Prefixed,
            principal: "User:alice".to_owned(),
            host: "10.0.0.0/8".to_owned(),
            operation: Operation::Write,
            permission: Permission::Deny,
        };
        assert_eq!(rule_from_wire(&rule_to_wire(&acl)), Ok(acl));
        assert_eq!(filter_from_wire(&RuleFilter::default()), Ok(AclFilter::ALL));
    }
}
