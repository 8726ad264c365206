//! Authorizes requests that need a cluster permission, as listed in the requirements table.

use millrace_kafka::{ApiKey, Response};
use millrace_operations::operations::Caller;
use millrace_replication::Rejection;
use millrace_replication::cluster::{Operation, ResourceType};
use millrace_security::requirements::{
    Condition, Need, RequiredPermission, Requirement, ResourceScope, required_permissions,
};
use millrace_security::rules::Resource;

use super::{Verdict, allow, reject};

/// Rejects a request if its client lacks the API's cluster permission. `deny` builds the response.
pub(crate) fn authorize_cluster(
    caller: &Caller<'_>,
    api: ApiKey,
    deny: impl FnOnce(&Rejection) -> Response,
) -> Verdict {
    // If the two tables disagree, close the connection instead of serving the request unchecked.
    let Some(operation) = cluster_permission(api) else {
        return Err(None);
    };
    match caller.authorize(operation, Resource::CLUSTER) {
        Ok(()) => allow(),
        Err(rejection) => reject(deny(&rejection)),
    }
}

/// Returns the cluster permission that an API always requires, if that is its only requirement.
pub(crate) fn cluster_permission(api: ApiKey) -> Option<Operation> {
    let Requirement::Needs(requirements) = required_permissions(api) else {
        return None;
    };
    match requirements {
        [
            Need {
                when: Condition::Always,
                any_of:
                    [
                        RequiredPermission {
                            operation,
                            resource: ResourceScope::Named(ResourceType::Cluster),
                        },
                    ],
                ..
            },
        ] => Some(*operation),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_permissions_match_the_table() {
        assert_eq!(
            cluster_permission(ApiKey::CreateAcls),
            Some(Operation::Alter)
        );
        assert_eq!(
            cluster_permission(ApiKey::DescribeQuorum),
            Some(Operation::Describe)
        );
        assert_eq!(
            cluster_permission(ApiKey::CreateTopics),
            None,
            "a topic permission is sufficient"
        );
        assert_eq!(cluster_permission(ApiKey::Metadata), None);
    }
}
