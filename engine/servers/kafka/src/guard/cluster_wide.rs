//! Authorizes requests that need a cluster permission, as listed in the requirements table.

use millrace_kafka::{ApiKey, Response};
use millrace_operations::operations::Caller;
use millrace_replication::Refusal;
use millrace_replication::cluster::{Operation, ResourceType};
use millrace_security::requirements::{Need, On, Requirement, Right, When, needs_of};
use millrace_security::rules::Resource;

use super::{Verdict, allow, refuse};

/// Rejects a request if its client lacks the API's cluster permission. `deny` builds the response.
pub(crate) fn authorize_cluster(
    caller: &Caller<'_>,
    api: ApiKey,
    deny: impl FnOnce(&Refusal) -> Response,
) -> Verdict {
    // If the two tables disagree, close the connection instead of serving the request unchecked.
    let Some(operation) = cluster_permission(api) else {
        return Err(None);
    };
    match caller.may(operation, Resource::CLUSTER) {
        Ok(()) => allow(),
        Err(refusal) => refuse(deny(&refusal)),
    }
}

/// Returns the cluster permission that an API always requires, if that is its only requirement.
pub(crate) fn cluster_permission(api: ApiKey) -> Option<Operation> {
    let Requirement::Needs(needs) = needs_of(api) else {
        return None;
    };
    match needs {
        [
            Need {
                when: When::Always,
                any_of:
                    [
                        Right {
                            operation,
                            on: On::Named(ResourceType::Cluster),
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
