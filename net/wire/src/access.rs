//! Admin messages for users and access rules.

use std::fmt;

use rkyv::{Archive, Deserialize, Serialize};

/// A request that reads or changes users and access rules. Numeric codes are those of the Kafka
/// protocol.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum AccessAsk {
    /// Lists the users that have a password: [`AccessTold::Users`].
    ListUsers,
    /// Creates a user: [`AccessTold::Done`].
    CreateUser {
        /// The name.
        name: String,
        /// The password verifier for each mechanism.
        passwords: Vec<StoredPassword>,
        /// Whether the user has all permissions.
        is_admin: bool,
    },
    /// Changes a user's password: [`AccessTold::Done`].
    ChangePassword {
        /// The user name.
        name: String,
        /// The password verifier for each mechanism.
        passwords: Vec<StoredPassword>,
    },
    /// Deletes a user's passwords: [`AccessTold::Done`].
    DeleteUser {
        /// The user name.
        name: String,
    },
    /// Lists the rules that match a filter: [`AccessTold::Rules`].
    FindRules(RuleFilter),
    /// Atomically removes the rules that match the filters and adds new rules:
    /// [`AccessTold::Removed`].
    ExchangeRules {
        /// Filters for the rules to remove.
        remove: Vec<RuleFilter>,
        /// The rules to add.
        add: Vec<AccessRule>,
    },
    /// Finds the rule that decides whether a principal may perform an operation:
    /// [`AccessTold::Explained`].
    Explain {
        /// The principal, such as `User:alice`.
        principal: String,
        /// The client address; `None` for the requester's address.
        address: Option<String>,
        /// The operation.
        operation: i8,
        /// The resource type.
        resource: i8,
        /// The resource's name.
        name: String,
    },
}

/// The response to an `AccessAsk`.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum AccessTold {
    /// The change was applied.
    Done,
    /// The users, sorted by name.
    Users(Vec<UserEntry>),
    /// The matching rules.
    Rules(Vec<AccessRule>),
    /// The rules removed by each filter.
    Removed(Vec<Vec<AccessRule>>),
    /// The explanation of an access decision.
    Explained(Explained),
}

/// A user who has a password.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct UserEntry {
    /// The name.
    pub name: String,
    /// The numbers of the mechanisms with which the user can log in.
    pub mechanisms: Vec<i8>,
    /// Whether the user is in `super.users`.
    pub is_super_user: bool,
}

/// A password verifier for one SCRAM mechanism. `Debug` hides its content.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StoredPassword {
    /// The mechanism: 1 is SCRAM-SHA-256, 2 is SCRAM-SHA-512.
    pub mechanism: i8,
    /// The PBKDF2 iteration count.
    pub iterations: u32,
    /// The random salt.
    pub salt: Vec<u8>,
    /// The hash of the client's key.
    pub stored_key: Vec<u8>,
    /// The key by which the broker proves that it knows the user.
    pub server_key: Vec<u8>,
}

impl fmt::Debug for StoredPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

/// An access rule.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AccessRule {
    /// The resource type.
    pub resource: i8,
    /// The resource name or prefix.
    pub name: String,
    /// The pattern type: 3 for literal, 4 for prefixed.
    pub pattern: i8,
    /// The principal, such as `User:alice`.
    pub principal: String,
    /// The client host: an address, a range or `*`.
    pub host: String,
    /// The operation.
    pub operation: i8,
    /// The permission type: 3 to allow, 2 to deny.
    pub permission: i8,
}

/// A filter for access rules. A rule matches if all fields match; 1 and `None` match any value.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RuleFilter {
    /// The resource type.
    pub resource: i8,
    /// The resource name.
    pub name: Option<String>,
    /// The pattern type: 2 matches all rules that apply to the name; 3 and 4 match literal and
    /// prefixed rules with exactly that name.
    pub pattern: i8,
    /// The principal.
    pub principal: Option<String>,
    /// The host, exactly as written in the rule.
    pub host: Option<String>,
    /// The operation.
    pub operation: i8,
    /// The permission type.
    pub permission: i8,
}

impl Default for RuleFilter {
    /// Matches every rule.
    fn default() -> Self {
        Self {
            resource: 1,
            name: None,
            pattern: 1,
            principal: None,
            host: None,
            operation: 1,
            permission: 1,
        }
    }
}

/// The explanation of an access decision.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Explained {
    /// Whether the rules allow the operation.
    pub is_allowed: bool,
    /// Whether rules are enforced. They are not if no login is required.
    pub rules_hold: bool,
    /// The basis of the decision.
    pub decided_by: DecidedBy,
    /// The rules that must be removed to allow the operation.
    pub in_the_way: Vec<AccessRule>,
    /// The rules that must be added to allow the operation.
    pub missing: Vec<AccessRule>,
}

/// The basis of an access decision.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum DecidedBy {
    /// The principal is in `super.users`.
    SuperUsers,
    /// This rule.
    Rule(AccessRule),
    /// The resource has rules, but none allows the operation.
    NoRuleAllows,
    /// The resource has no rules, so `allow.everyone.if.no.acl.found` applies.
    NoRules,
}
