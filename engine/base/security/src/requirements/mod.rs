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

pub use kafka::needs_of;
pub use native::{NATIVE_APIS, NativeApi, needs_of_native};

/// The authorization that a request requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// No authorization, as for version negotiation and login.
    Nothing,
    /// Every listed need that applies to the request.
    Needs(&'static [Need]),
    /// An authenticated broker of the cluster. No user can be granted this.
    Broker,
}

/// A permission that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Need {
    /// The requests, or parts of a request, that it applies to.
    pub when: When,
    /// The permissions, any one of which is sufficient.
    pub any_of: &'static [Right],
    /// How a denial is reported.
    pub refusal: RefusedBy,
}

/// An operation on a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Right {
    /// The operation.
    pub operation: Operation,
    /// The resource.
    pub on: On,
}

/// The resource that a permission applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum On {
    /// The resource of this type that the request names.
    Named(ResourceType),
    /// Any resource of this type, even one that does not exist.
    Any(ResourceType),
}

/// The requests, or parts of a request, that a need applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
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
pub enum RefusedBy {
    /// Each denied item gets this code, and the others are served.
    Each(ErrorCode),
    /// The response gets this code, or every item does if there is no top-level code.
    Whole(ErrorCode),
    /// The withheld part gets this code, and the rest of the request is served.
    Part(ErrorCode),
    /// Denied items are silently omitted.
    LeftOut,
}

/// Returns the permission for an operation on the resource that the request names.
const fn right(operation: Operation, kind: ResourceType) -> Right {
    let on = On::Named(kind);
    Right { operation, on }
}

/// Returns a need that applies to all requests.
const fn always(any_of: &'static [Right], refusal: RefusedBy) -> Need {
    when(When::Always, any_of, refusal)
}

const fn when(when: When, any_of: &'static [Right], refusal: RefusedBy) -> Need {
    Need {
        when,
        any_of,
        refusal,
    }
}

/// The permissions used in the tables.
mod rights {
    use millrace_replication::cluster::Operation as O;
    use millrace_replication::cluster::ResourceType::{
        Cluster, DelegationToken, Group, Topic, TransactionalId, User,
    };

    use super::{On, Right, right};

    pub(super) const READ_TOPIC: Right = right(O::Read, Topic);
    pub(super) const WRITE_TOPIC: Right = right(O::Write, Topic);
    pub(super) const CREATE_TOPIC: Right = right(O::Create, Topic);
    pub(super) const DELETE_TOPIC: Right = right(O::Delete, Topic);
    pub(super) const ALTER_TOPIC: Right = right(O::Alter, Topic);
    pub(super) const DESCRIBE_TOPIC: Right = right(O::Describe, Topic);
    pub(super) const DESCRIBE_TOPIC_CONFIGS: Right = right(O::DescribeConfigs, Topic);
    pub(super) const ALTER_TOPIC_CONFIGS: Right = right(O::AlterConfigs, Topic);
    pub(super) const WRITE_ANY_TOPIC: Right = Right {
        operation: O::Write,
        on: On::Any(Topic),
    };
    pub(super) const READ_GROUP: Right = right(O::Read, Group);
    pub(super) const DELETE_GROUP: Right = right(O::Delete, Group);
    pub(super) const DESCRIBE_GROUP: Right = right(O::Describe, Group);
    pub(super) const DESCRIBE_GROUP_CONFIGS: Right = right(O::DescribeConfigs, Group);
    pub(super) const ALTER_GROUP_CONFIGS: Right = right(O::AlterConfigs, Group);
    pub(super) const WRITE_TRANSACTION: Right = right(O::Write, TransactionalId);
    pub(super) const DESCRIBE_TRANSACTION: Right = right(O::Describe, TransactionalId);
    pub(super) const DESCRIBE_TOKEN: Right = right(O::Describe, DelegationToken);
    pub(super) const CREATE_TOKENS: Right = right(O::CreateTokens, User);
    pub(super) const DESCRIBE_TOKENS: Right = right(O::DescribeTokens, User);
    pub(super) const CREATE_CLUSTER: Right = right(O::Create, Cluster);
    pub(super) const DELETE_CLUSTER: Right = right(O::Delete, Cluster);
    pub(super) const ALTER_CLUSTER: Right = right(O::Alter, Cluster);
    pub(super) const DESCRIBE_CLUSTER: Right = right(O::Describe, Cluster);
    pub(super) const CLUSTER_ACTION: Right = right(O::ClusterAction, Cluster);
    pub(super) const DESCRIBE_CLUSTER_CONFIGS: Right = right(O::DescribeConfigs, Cluster);
    pub(super) const ALTER_CLUSTER_CONFIGS: Right = right(O::AlterConfigs, Cluster);
    pub(super) const IDEMPOTENT_WRITE: Right = right(O::IdempotentWrite, Cluster);
}

/// The kinds of denial used in the tables, by resource type.
mod refusals {
    use millrace_model::ErrorCode as Code;

    use super::RefusedBy::{self, Each, Whole};

    pub(super) const EACH_TOPIC: RefusedBy = Each(Code::TopicAuthorizationFailed);
    pub(super) const EACH_GROUP: RefusedBy = Each(Code::GroupAuthorizationFailed);
    pub(super) const EACH_TRANSACTION: RefusedBy = Each(Code::TransactionalIdAuthorizationFailed);
    pub(super) const EACH_CLUSTER: RefusedBy = Each(Code::ClusterAuthorizationFailed);
    pub(super) const BY_TOPIC: RefusedBy = Whole(Code::TopicAuthorizationFailed);
    pub(super) const BY_GROUP: RefusedBy = Whole(Code::GroupAuthorizationFailed);
    pub(super) const BY_TRANSACTION: RefusedBy = Whole(Code::TransactionalIdAuthorizationFailed);
    pub(super) const BY_TOKEN: RefusedBy = Whole(Code::DelegationTokenAuthorizationFailed);
    pub(super) const BY_CLUSTER: RefusedBy = Whole(Code::ClusterAuthorizationFailed);
}
