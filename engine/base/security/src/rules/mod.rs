//! Access control lists with Kafka's semantics (KIP-11, KIP-290, KIP-679).
//!
//! 1. A super user may do everything, regardless of deny rules.
//! 2. A rule applies if its pattern matches the resource by name, by prefix or by `*`; its
//!    principal is the caller or `User:*`; and its host is `*` or includes the caller's address.
//! 3. If any applicable rule denies, access is denied. Otherwise, if any allows, it is allowed.
//! 4. Otherwise it is denied, unless the resource has no rules at all and
//!    `allow.everyone.if.no.acl.found` is set.
//!
//! Allowing Read, Write, Delete or Alter implies Describe. Deny rules imply nothing.
//!
//! [`Rules`] is the index that shards query. It is immutable and rebuilt when the rules change, so
//! a request sees a change entirely or not at all. Lookup time depends only on the number of rules
//! for the resource and the caller.
//!
//! | file | contents |
//! | --- | --- |
//! | `index` | the index and its decisions |
//! | `patterns` | matching of patterns against a name |
//! | `explain` | the deciding rule, and how to change the decision |
//! | `operations` | the operations of each resource type, and their implications |
//! | `host` | addresses and ranges |
//! | `cache` | a connection's cache of decisions |
//! | `requests` | rules and filters in Kafka requests |

mod cache;
mod explain;
mod host;
mod index;
mod operations;
mod patterns;
mod requests;

use core::net::IpAddr;

use millrace_replication::cluster::{Acl, ResourceType};

use crate::Principal;

pub use cache::PermissionCache;
pub use explain::{AclFix, Explanation, Reason};
pub use host::{Host, HostError};
pub use index::{Policy, Rules, RulesVersion, Verdict};
pub use operations::operations_of;
pub(crate) use requests::filter;
pub use requests::{parse_acl_creation, parse_delete_filter, parse_describe_filter};

/// The caller of an operation.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// The caller's principal.
    pub principal: &'a Principal,
    /// The client's address. An IPv4-mapped IPv6 address counts as IPv4.
    pub address: IpAddr,
}

/// The resource of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resource<'a> {
    /// The resource type.
    pub kind: ResourceType,
    /// The resource name.
    pub name: &'a str,
}

impl<'a> Resource<'a> {
    /// The cluster.
    pub const CLUSTER: Self = Resource {
        kind: ResourceType::Cluster,
        name: Acl::CLUSTER,
    };

    /// Returns the resource for a topic.
    #[must_use]
    pub const fn topic(name: &'a str) -> Self {
        let kind = ResourceType::Topic;
        Self { kind, name }
    }

    /// Returns the resource for a consumer group.
    #[must_use]
    pub const fn group(name: &'a str) -> Self {
        let kind = ResourceType::Group;
        Self { kind, name }
    }

    /// Returns the resource for a transactional id.
    #[must_use]
    pub const fn transactional_id(name: &'a str) -> Self {
        let kind = ResourceType::TransactionalId;
        Self { kind, name }
    }
}
