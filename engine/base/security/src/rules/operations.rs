//! The operations of each resource type, and which ones imply others.

use millrace_replication::cluster::{Acl, Operation, Permission, ResourceType};

/// Returns the operations of a resource type, as Kafka reports them in `authorized_operations`.
#[must_use]
pub const fn operations_of(kind: ResourceType) -> &'static [Operation] {
    use Operation as O;
    match kind {
        ResourceType::Topic => &[
            O::Read,
            O::Write,
            O::Create,
            O::Delete,
            O::Alter,
            O::Describe,
            O::DescribeConfigs,
            O::AlterConfigs,
        ],
        ResourceType::Group => &[
            O::Read,
            O::Delete,
            O::Describe,
            O::DescribeConfigs,
            O::AlterConfigs,
        ],
        ResourceType::Cluster => &[
            O::Create,
            O::Alter,
            O::Describe,
            O::ClusterAction,
            O::DescribeConfigs,
            O::AlterConfigs,
            O::IdempotentWrite,
        ],
        ResourceType::TransactionalId => &[O::Write, O::Describe],
        ResourceType::DelegationToken => &[O::Describe],
        ResourceType::User => &[O::CreateTokens, O::DescribeTokens],
    }
}

/// Returns whether a rule covers an operation. Only allow rules imply further operations.
pub(super) fn covers_operation(acl: &Acl, requested: Operation) -> bool {
    use Operation as O;
    if acl.operation == requested || acl.operation == O::All {
        return true;
    }
    let implies = match requested {
        O::Describe => matches!(acl.operation, O::Read | O::Write | O::Delete | O::Alter),
        O::DescribeConfigs => acl.operation == O::AlterConfigs,
        _ => false,
    };
    implies && acl.permission == Permission::Allow
}
