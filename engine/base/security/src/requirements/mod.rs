//! The permissions that each request requires, and how a denial is reported.
//!
//! The tables are the tests' oracle: the tests send each request with and without each listed
//! permission, and compare the broker's behaviour with the row. The reference page of the Kafka APIs
//! is generated from them. They are exhaustive: a new API does not compile without its row.
//!
//! The broker reads only the rows of Kafka APIs that need a single cluster permission. All other
//! permissions are enforced by guards, handlers and operations, so changing such a row does not
//! change what the broker allows.
//!
//! **Order:** authorization always precedes existence checks. Otherwise the error code would reveal
//! which topics exist.

/// Builds a constant list of needs.
macro_rules! needs {
    ($($need:expr),* $(,)?) => { const { &[$($need),*] } };
}

mod kafka;
mod native;

use millrace_model::ErrorCode;
use millrace_replication::cluster::{Operation, ResourceType};

pub use kafka::required_permissions;
pub use native::{NATIVE_APIS, NativeApi, required_native_permissions};

/// The authorization that a request requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// No authorization, as for version negotiation and login.
    Unrestricted,
    /// Every listed need that applies to the request.
    Needs(&'static [Need]),
    /// An authenticated broker of the cluster. No user can be granted this.
    Broker,
}

/// A permission that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Need {
    /// The requests, or parts of a request, that it applies to.
    pub when: Condition,
    /// The permissions, any one of which is sufficient.
    pub any_of: &'static [RequiredPermission],
    /// How a denial is reported.
    pub denial: DenialMode,
}

/// An operation on a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequiredPermission {
    /// The operation.
    pub operation: Operation,
    /// The resource.
    pub resource: ResourceScope,
}

/// The resource that a permission applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResourceScope {
    /// The resource of this type that the request names.
    Named(ResourceType),
    /// Any resource of this type, even one that does not exist.
    Any(ResourceType),
}

/// The requests, or parts of a request, that a need applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// All requests.
    Always,
    /// Requests that name topics.
    NamesTopics,
    /// Requests for all topics, or for those that match a pattern.
    FindsTopics,
    /// Requests that would auto-create a topic.
    CreatesTopics,
    /// Requests for the configuration of topics.
    OfTopics,
    /// Requests that name groups.
    OfGroups,
    /// Requests that name brokers or their loggers.
    OfBrokers,
    /// Requests for the delegation tokens of other users.
    OfOtherUsers,
    /// Requests with a transactional id or transactional batches.
    Transactional,
    /// Requests without a transactional id.
    NotTransactional,
    /// The configuration in the response.
    ReturnsSettings,
    /// The `authorized_operations` in the response.
    ReturnsOperations,
    /// Requests that change the number of partitions.
    ChangesPartitions,
    /// Requests that change the configuration.
    ChangesSettings,
}

/// How a denial is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DenialMode {
    /// Each denied item gets this code, and the others are served.
    Each(ErrorCode),
    /// The response gets this code, or every item does if there is no top-level code.
    Whole(ErrorCode),
    /// The withheld part gets this code, and the rest of the request is served.
    Part(ErrorCode),
    /// Denied items are silently omitted.
    Omitted,
}

/// Returns the permission for an operation on the resource that the request names.
const fn permission(operation: Operation, kind: ResourceType) -> RequiredPermission {
    let resource = ResourceScope::Named(kind);
    RequiredPermission {
        operation,
        resource,
    }
}

/// Returns a need that applies to all requests.
const fn always(any_of: &'static [RequiredPermission], denial: DenialMode) -> Need {
    when(Condition::Always, any_of, denial)
}

const fn when(
    condition: Condition,
    any_of: &'static [RequiredPermission],
    denial: DenialMode,
) -> Need {
    Need {
        when: condition,
        any_of,
        denial,
    }
}

/// The permissions used in the tables.
mod permissions {
    use millrace_replication::cluster::Operation as O;
    use millrace_replication::cluster::ResourceType::{
        Cluster, DelegationToken, Group, Topic, TransactionalId, User,
    };

    use super::{RequiredPermission, ResourceScope, permission};

    pub(super) const READ_TOPIC: RequiredPermission = permission(O::Read, Topic);
    pub(super) const WRITE_TOPIC: RequiredPermission = permission(O::Write, Topic);
    pub(super) const CREATE_TOPIC: RequiredPermission = permission(O::Create, Topic);
    pub(super) const DELETE_TOPIC: RequiredPermission = permission(O::Delete, Topic);
    pub(super) const ALTER_TOPIC: RequiredPermission = permission(O::Alter, Topic);
    pub(super) const DESCRIBE_TOPIC: RequiredPermission = permission(O::Describe, Topic);
    pub(super) const DESCRIBE_TOPIC_CONFIGS: RequiredPermission =
        permission(O::DescribeConfigs, Topic);
    pub(super) const ALTER_TOPIC_CONFIGS: RequiredPermission = permission(O::AlterConfigs, Topic);
    pub(super) const WRITE_ANY_TOPIC: RequiredPermission = RequiredPermission {
        operation: O::Write,
        resource: ResourceScope::Any(Topic),
    };
    pub(super) const READ_GROUP: RequiredPermission = permission(O::Read, Group);
    pub(super) const DELETE_GROUP: RequiredPermission = permission(O::Delete, Group);
    pub(super) const DESCRIBE_GROUP: RequiredPermission = permission(O::Describe, Group);
    pub(super) const DESCRIBE_GROUP_CONFIGS: RequiredPermission =
        permission(O::DescribeConfigs, Group);
    pub(super) const ALTER_GROUP_CONFIGS: RequiredPermission = permission(O::AlterConfigs, Group);
    pub(super) const WRITE_TRANSACTION: RequiredPermission = permission(O::Write, TransactionalId);
    pub(super) const DESCRIBE_TRANSACTION: RequiredPermission =
        permission(O::Describe, TransactionalId);
    pub(super) const DESCRIBE_TOKEN: RequiredPermission = permission(O::Describe, DelegationToken);
    pub(super) const CREATE_TOKENS: RequiredPermission = permission(O::CreateTokens, User);
    pub(super) const DESCRIBE_TOKENS: RequiredPermission = permission(O::DescribeTokens, User);
    pub(super) const CREATE_CLUSTER: RequiredPermission = permission(O::Create, Cluster);
    pub(super) const DELETE_CLUSTER: RequiredPermission = permission(O::Delete, Cluster);
    pub(super) const ALTER_CLUSTER: RequiredPermission = permission(O::Alter, Cluster);
    pub(super) const DESCRIBE_CLUSTER: RequiredPermission = permission(O::Describe, Cluster);
    pub(super) const CLUSTER_ACTION: RequiredPermission = permission(O::ClusterAction, Cluster);
    pub(super) const DESCRIBE_CLUSTER_CONFIGS: RequiredPermission =
        permission(O::DescribeConfigs, Cluster);
    pub(super) const ALTER_CLUSTER_CONFIGS: RequiredPermission =
        permission(O::AlterConfigs, Cluster);
    pub(super) const IDEMPOTENT_WRITE: RequiredPermission = permission(O::IdempotentWrite, Cluster);
}

/// The kinds of denial used in the tables, by resource type.
mod rejections {
    use millrace_model::ErrorCode as Code;

    use super::DenialMode::{self, Each, Whole};

    pub(super) const EACH_TOPIC: DenialMode = Each(Code::TopicAuthorizationFailed);
    pub(super) const EACH_GROUP: DenialMode = Each(Code::GroupAuthorizationFailed);
    pub(super) const EACH_TRANSACTION: DenialMode = Each(Code::TransactionalIdAuthorizationFailed);
    pub(super) const EACH_CLUSTER: DenialMode = Each(Code::ClusterAuthorizationFailed);
    pub(super) const BY_TOPIC: DenialMode = Whole(Code::TopicAuthorizationFailed);
    pub(super) const BY_GROUP: DenialMode = Whole(Code::GroupAuthorizationFailed);
    pub(super) const BY_TRANSACTION: DenialMode = Whole(Code::TransactionalIdAuthorizationFailed);
    pub(super) const BY_TOKEN: DenialMode = Whole(Code::DelegationTokenAuthorizationFailed);
    pub(super) const BY_CLUSTER: DenialMode = Whole(Code::ClusterAuthorizationFailed);
}
