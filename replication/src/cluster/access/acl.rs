//! Access control list (ACL) data: which principals may perform which operations on which
//! resources.
//!
//! This module stores, filters and removes ACLs; `millrace-security` evaluates them for a request.
//! The numeric codes and their meanings are those of the Kafka protocol (KIP-11, KIP-290).

use std::fmt;

use millrace_model::ErrorCode;

use super::super::reject;
use crate::metadata::Rejection;

/// Maximum length of a principal or resource name in bytes. Certificate subjects can be long.
pub const MAX_ACL_TEXT_LEN: usize = 1_024;

/// The name that matches every resource, host or user.
const WILDCARD: &str = "*";

/// Defines a protocol enum whose values each have a wire code and the name that Kafka's tools use.
macro_rules! numbered {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $value:ident = $number:literal, $text:literal;)* }) => {
        $(#[$meta])*
        #[derive(
            Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
        )]
        pub enum $name { $($(#[$doc])* $value,)* }

        impl $name {
            /// All values, ordered by code.
            pub const ALL: &'static [Self] = &[$(Self::$value),*];

            /// Returns the code in the Kafka protocol.
            #[must_use]
            pub const fn number(self) -> i8 {
                match self { $(Self::$value => $number,)* }
            }

            /// Returns the value with this code. The codes 0 (unknown) and 1 (any) have no value.
            #[must_use]
            pub const fn from_code(number: i8) -> Option<Self> {
                match number {
                    $($number => Some(Self::$value),)*
                    _ => None,
                }
            }

            /// Returns the name that Kafka's tools use.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$value => $text,)* }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}

numbered! {
    /// The type of resource that an ACL applies to.
    ResourceType {
        /// A topic, identified by name.
        Topic = 2, "topic";
        /// A consumer group.
        Group = 3, "group";
        /// The cluster, whose only name is [`Acl::CLUSTER`].
        Cluster = 4, "cluster";
        /// A transactional id.
        TransactionalId = 5, "transactional-id";
        /// A delegation token.
        DelegationToken = 6, "delegation-token";
        /// A user, as the owner of delegation tokens.
        User = 7, "user-principal";
    }
}

numbered! {
    /// The way in which an ACL matches resource names.
    PatternType {
        /// Matches the exact name, or every name if it is `*`.
        Literal = 3, "literal";
        /// Matches names with this prefix (KIP-290).
        Prefixed = 4, "prefixed";
    }
}

numbered! {
    /// An operation on a resource.
    Operation {
        /// All operations.
        All = 2, "All";
        /// Read records, or join a group.
        Read = 3, "Read";
        /// Write records.
        Write = 4, "Write";
        /// Create the resource.
        Create = 5, "Create";
        /// Delete the resource.
        Delete = 6, "Delete";
        /// Modify the resource.
        Alter = 7, "Alter";
        /// See that the resource exists, and its state.
        Describe = 8, "Describe";
        /// Send inter-broker requests.
        ClusterAction = 9, "ClusterAction";
        /// Read the resource's configuration.
        DescribeConfigs = 10, "DescribeConfigs";
        /// Change the resource's configuration.
        AlterConfigs = 11, "AlterConfigs";
        /// Produce idempotently, regardless of the topic.
        IdempotentWrite = 12, "IdempotentWrite";
        /// Create delegation tokens.
        CreateTokens = 13, "CreateTokens";
        /// List delegation tokens.
        DescribeTokens = 14, "DescribeTokens";
        /// Prepare a transaction that another system commits.
        TwoPhaseCommit = 15, "TwoPhaseCommit";
    }
}

numbered! {
    /// The effect of an ACL.
    Permission {
        /// Denies the operation, overriding any ACL that allows it.
        Deny = 2, "Deny";
        /// Allows the operation.
        Allow = 3, "Allow";
    }
}

/// An access control rule.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub struct Acl {
    /// The resource type.
    pub resource: ResourceType,
    /// The resource name or name prefix.
    pub name: String,
    /// Whether `name` is a literal or a prefix.
    pub pattern: PatternType,
    /// The principal, such as `User:alice`. `User:*` matches all users.
    pub principal: String,
    /// The client host as given: an address, a range or `*`.
    pub host: String,
    /// The operation.
    pub operation: Operation,
    /// Whether the operation is allowed or denied.
    pub permission: Permission,
}

/// The resource patterns that a filter selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum PatternFilter {
    /// Patterns of either type with exactly the filter's name.
    Any,
    /// Patterns that apply to the resource with the filter's name.
    Match,
    /// Patterns of this type with exactly the filter's name.
    Only(PatternType),
}

/// Selects the ACLs that match all given fields. `None` matches any value.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct AclFilter {
    /// The resource type.
    pub resource: Option<ResourceType>,
    /// The resource name, interpreted according to [`Self::pattern`].
    pub name: Option<String>,
    /// The patterns to select.
    pub pattern: PatternFilter,
    /// The principal, compared literally.
    pub principal: Option<String>,
    /// The host, compared literally.
    pub host: Option<String>,
    /// The operation. [`Operation::All`] selects only ACLs whose operation is `All`.
    pub operation: Option<Operation>,
    /// The permission.
    pub permission: Option<Permission>,
}

impl Acl {
    /// The resource name of the cluster.
    pub const CLUSTER: &'static str = "kafka-cluster";

    /// Rejects a malformed ACL. Every version applies the same checks, so that all brokers agree.
    ///
    /// # Errors
    /// `INVALID_REQUEST`, as in Kafka.
    pub fn check(&self) -> Result<(), Rejection> {
        let invalid = |message: String| reject(ErrorCode::InvalidRequest, message);
        if self.name.is_empty() {
            return invalid("an ACL must have a resource name".to_owned());
        }
        let is_cluster = self.name == Self::CLUSTER && self.pattern == PatternType::Literal;
        if self.resource == ResourceType::Cluster && !is_cluster {
            return invalid(format!(
                "the cluster resource must have the literal name `{}`",
                Self::CLUSTER
            ));
        }
        if !self.principal.contains(':') {
            return invalid(format!(
                "`{}` is not a valid principal: expected `User:name`",
                self.principal
            ));
        }
        if self.host.is_empty() {
            return invalid("an ACL must have a host, or `*` for all".to_owned());
        }
        let texts = [&self.name, &self.principal, &self.host];
        match texts.iter().all(|text| text.len() <= MAX_ACL_TEXT_LEN) {
            true => Ok(()),
            false => invalid(format!(
                "a name in an ACL may have at most {MAX_ACL_TEXT_LEN} bytes"
            )),
        }
    }

    /// Returns the total length of the ACL's strings in bytes.
    pub(super) fn text_len(&self) -> usize {
        self.name.len() + self.principal.len() + self.host.len()
    }

    /// Returns whether the ACL's pattern matches the resource `name`.
    #[must_use]
    pub fn applies_to(&self, name: &str) -> bool {
        match self.pattern {
            PatternType::Literal => self.name == name || self.name == WILDCARD,
            PatternType::Prefixed => name.starts_with(&self.name),
        }
    }
}

impl AclFilter {
    /// The filter that matches every ACL.
    pub const ALL: Self = Self {
        resource: None,
        name: None,
        pattern: PatternFilter::Any,
        principal: None,
        host: None,
        operation: None,
        permission: None,
    };

    /// Returns a filter that matches only this ACL.
    #[must_use]
    pub fn exact(acl: &Acl) -> Self {
        Self {
            resource: Some(acl.resource),
            name: Some(acl.name.clone()),
            pattern: PatternFilter::Only(acl.pattern),
            principal: Some(acl.principal.clone()),
            host: Some(acl.host.clone()),
            operation: Some(acl.operation),
            permission: Some(acl.permission),
        }
    }

    /// Returns whether the filter matches `acl`.
    #[must_use]
    pub fn matches(&self, acl: &Acl) -> bool {
        let is_resource = self
            .resource
            .is_none_or(|resource| resource == acl.resource);
        is_resource
            && self.matches_name(acl)
            && matches_optional(self.principal.as_deref(), &acl.principal)
            && matches_optional(self.host.as_deref(), &acl.host)
            && self
                .operation
                .is_none_or(|operation| operation == acl.operation)
            && self
                .permission
                .is_none_or(|permission| permission == acl.permission)
    }

    /// Splits filters into runs that each fit in one command.
    pub fn runs(filters: &[Self]) -> impl Iterator<Item = &[Self]> {
        let mut wide = 0;
        filters.split_inclusive(move |filter| {
            wide = wide % super::MAX_WIDE_FILTERS + usize::from(filter.single_match().is_none());
            wide == super::MAX_WIDE_FILTERS
        })
    }

    /// Returns the only ACL that the filter can match, if it specifies every field.
    pub(super) fn single_match(&self) -> Option<Acl> {
        let PatternFilter::Only(pattern) = self.pattern else {
            return None;
        };
        Some(Acl {
            resource: self.resource?,
            name: self.name.clone()?,
            pattern,
            principal: self.principal.clone()?,
            host: self.host.clone()?,
            operation: self.operation?,
            permission: self.permission?,
        })
    }

    fn matches_name(&self, acl: &Acl) -> bool {
        match (self.pattern, self.name.as_deref()) {
            (PatternFilter::Only(pattern), _) if pattern != acl.pattern => false,
            (_, None) => true,
            (PatternFilter::Match, Some(name)) => acl.applies_to(name),
            (_, Some(name)) => name == acl.name,
        }
    }
}

fn matches_optional(expected: Option<&str>, actual: &str) -> bool {
    expected.is_none_or(|expected| expected == actual)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acl(name: &str, pattern: PatternType) -> Acl {
        Acl {
            resource: ResourceType::Topic,
            name: name.to_owned(),
            pattern,
            principal: "User:alice".to_owned(),
            host: "*".to_owned(),
            operation: Operation::Read,
            permission: Permission::Allow,
        }
    }

    #[test]
    fn numeric_codes_round_trip() {
        for operation in Operation::ALL {
            assert_eq!(Operation::from_code(operation.number()), Some(*operation));
        }
        assert_eq!(Operation::ALL.len(), 14);
        for invalid_code in [-1, 0, 1] {
            assert_eq!(Operation::from_code(invalid_code), None);
            assert_eq!(ResourceType::from_code(invalid_code), None);
            assert_eq!(Permission::from_code(invalid_code), None);
        }
        assert_eq!(PatternType::from_code(2), None, "match is for filters");
        assert_eq!(ResourceType::from_code(7), Some(ResourceType::User));
    }

    #[test]
    fn filters_match_as_in_kafka() {
        use PatternType::{Literal, Prefixed};
        let rules = [
            acl("app-one", Literal),
            acl("*", Literal),
            acl("app-", Prefixed),
            acl("app-one", Prefixed),
            acl("other", Literal),
        ];
        let matching = |name: Option<&str>, pattern| -> Vec<usize> {
            let filter = AclFilter {
                name: name.map(str::to_owned),
                pattern,
                ..AclFilter::ALL
            };
            let indexed = rules.iter().enumerate();
            let matching = indexed.filter(|(_, acl)| filter.matches(acl));
            matching.map(|(at, _)| at).collect()
        };
        assert_eq!(matching(Some("app-one"), PatternFilter::Any), [0, 3]);
        assert_eq!(
            matching(Some("app-one"), PatternFilter::Match),
            [0, 1, 2, 3]
        );
        assert_eq!(matching(Some("app-one"), PatternFilter::Only(Literal)), [0]);
        assert_eq!(matching(Some("*"), PatternFilter::Only(Literal)), [1]);
        assert_eq!(matching(None, PatternFilter::Only(Prefixed)), [2, 3]);
        assert_eq!(matching(None, PatternFilter::Match), [0, 1, 2, 3, 4]);
        for rule in &rules {
            let exact = AclFilter::exact(rule);
            assert_eq!(exact.single_match().as_ref(), Some(rule));
            assert_eq!(rules.iter().filter(|acl| exact.matches(acl)).count(), 1);
        }
        let all_operation_filter = AclFilter {
            operation: Some(Operation::All),
            ..AclFilter::ALL
        };
        assert!(!all_operation_filter.matches(&rules[0]));
    }

    #[test]
    fn invalid_acls_are_rejected() {
        let valid = acl("orders", PatternType::Literal);
        assert_eq!(valid.check(), Ok(()));
        let cluster = Acl {
            resource: ResourceType::Cluster,
            name: Acl::CLUSTER.to_owned(),
            ..valid.clone()
        };
        assert_eq!(cluster.check(), Ok(()));
        for bad in [
            acl("", PatternType::Literal),
            acl(&"x".repeat(MAX_ACL_TEXT_LEN + 1), PatternType::Literal),
            Acl {
                principal: "alice".to_owned(),
                ..valid.clone()
            },
            Acl {
                host: String::new(),
                ..valid.clone()
            },
            Acl {
                name: "my-cluster".to_owned(),
                ..cluster.clone()
            },
            Acl {
                pattern: PatternType::Prefixed,
                ..cluster
            },
        ] {
            let rejected = bad.check().map_err(|rejection| rejection.code);
            assert_eq!(rejected, Err(ErrorCode::InvalidRequest), "{bad:?}");
        }
    }
}
