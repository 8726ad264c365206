//! Authorization of callers.
//!
//! Every operation calls [`Caller::authorize`] first, whatever the protocol. If no ACLs apply, a check
//! costs one branch.

use std::cell::RefCell;
use std::sync::OnceLock;

use millrace_model::{ErrorCode, TopicId};
use millrace_replication::Rejection;
use millrace_replication::cluster::{Operation, ResourceType};
use millrace_security::Principal;
use millrace_security::rules::{PermissionCache, Resource, Rules, Subject, operations_of};
use millrace_shard::audit::DeniedOperation;

use super::{Caller, CallerIdentity};

/// The ACLs that apply to a caller.
#[derive(Clone, Copy)]
pub struct Permissions<'a> {
    pub rules: &'a Rules,
    /// The connection's cache of topic permissions, if it has one.
    pub permission_cache: Option<&'a RefCell<PermissionCache>>,
}

impl<'a> Permissions<'a> {
    /// Creates permissions without a cache.
    pub fn uncached(rules: &'a Rules) -> Self {
        Self {
            rules,
            permission_cache: None,
        }
    }
}

impl Caller<'_> {
    /// Authorizes an operation on a resource. A denial is audited.
    pub fn authorize(&self, operation: Operation, resource: Resource<'_>) -> Result<(), Rejection> {
        match self.can(operation, resource) {
            true => Ok(()),
            false => Err(self.deny(operation, resource)),
        }
    }

    /// Like `authorize`, but the same permission on the cluster also suffices.
    pub(crate) fn authorize_resource_or_cluster(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), Rejection> {
        match self.can(operation, Resource::CLUSTER) {
            true => Ok(()),
            false => self.authorize(operation, resource),
        }
    }

    /// Like `authorize`, for an existing topic. Uses the connection's cache.
    pub(crate) fn authorize_topic(
        &self,
        operation: Operation,
        id: TopicId,
        name: &str,
    ) -> Result<(), Rejection> {
        let Some(Permissions {
            rules,
            permission_cache,
        }) = self.permissions
        else {
            return Ok(());
        };
        let is_allowed = match permission_cache {
            Some(cache) => {
                let mut cache = cache.borrow_mut();
                cache.allows(rules, self.subject(), operation, id, name)
            }
            None => rules.allows(self.subject(), operation, Resource::topic(name)),
        };
        match is_allowed {
            true => Ok(()),
            false => Err(self.deny(operation, Resource::topic(name))),
        }
    }

    /// Like `authorize`, but returns a `bool`. For one of several explicitly named resources.
    pub fn has_permission(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.authorize(operation, resource).is_ok()
    }

    /// Returns whether the ACLs allow the operation, without auditing a denial. Used to filter
    /// listings silently.
    pub fn can(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let permissions = self.permissions.as_ref();
        permissions.is_none_or(|permissions| {
            permissions
                .rules
                .allows(self.subject(), operation, resource)
        })
    }

    /// Returns whether the ACLs allow the operation on any resource of this type.
    pub(crate) fn can_access_any(&self, operation: Operation, kind: ResourceType) -> bool {
        let permissions = self.permissions.as_ref();
        permissions.is_none_or(|permissions| {
            permissions
                .rules
                .allows_any(self.subject(), operation, kind)
        })
    }

    /// Returns whether the caller may use some group, and must therefore find coordinators.
    pub fn can_find_coordinators(&self) -> bool {
        [Operation::Read, Operation::Describe, Operation::Delete]
            .into_iter()
            .any(|operation| self.can_access_any(operation, ResourceType::Group))
    }

    /// Returns the allowed operations on a resource, one bit per operation code. Returns 0 if the
    /// caller may not describe it.
    pub fn operations(&self, resource: Resource<'_>) -> i32 {
        match &self.permissions {
            None => {
                let supported = operations_of(resource.kind).iter();
                supported.fold(0, |bits, operation| bits | 1 << operation.number())
            }
            Some(_) if !self.can(Operation::Describe, resource) => 0,
            Some(permissions) => permissions
                .rules
                .authorized_operations(self.subject(), resource),
        }
    }

    fn deny(&self, operation: Operation, resource: Resource<'_>) -> Rejection {
        let rejection = self.rejection(operation, resource);
        let denied = DeniedOperation {
            operation: operation.name(),
            resource: resource.kind.name(),
            name: resource.name,
        };
        let rule = || {
            let explained = self.permissions.map(|permissions| {
                let explanation = permissions
                    .rules
                    .explain(self.subject(), operation, resource);
                explanation.reason.to_string()
            });
            explained.unwrap_or_default()
        };
        self.audit
            .record_denial(self, self.origin(), denied, &rejection.message, rule);
        rejection
    }

    /// Builds the authorization error for the caller.
    pub fn rejection(&self, operation: Operation, resource: Resource<'_>) -> Rejection {
        let code = match resource.kind {
            ResourceType::Topic => ErrorCode::TopicAuthorizationFailed,
            ResourceType::Group => ErrorCode::GroupAuthorizationFailed,
            ResourceType::TransactionalId => ErrorCode::TransactionalIdAuthorizationFailed,
            ResourceType::Cluster => ErrorCode::ClusterAuthorizationFailed,
            ResourceType::DelegationToken | ResourceType::User => {
                ErrorCode::DelegationTokenAuthorizationFailed
            }
        };
        let (user, kind, name) = (self.principal(), resource.kind, resource.name);
        let message = format!("{user} is not authorized to {operation} the {kind} `{name}`");
        Rejection::new(code, message)
    }

    fn subject(&self) -> Subject<'_> {
        Subject {
            principal: self.principal(),
            address: self.address,
        }
    }

    pub(crate) fn principal(&self) -> &Principal {
        static ANONYMOUS: OnceLock<Principal> = OnceLock::new();
        match self.identity {
            CallerIdentity::User(user) => user,
            CallerIdentity::Anonymous | CallerIdentity::Broker(_) => {
                ANONYMOUS.get_or_init(Principal::anonymous)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_replication::cluster::Cluster;
    use millrace_security::rules::Policy;

    use super::*;
    use crate::operations::Protocol;
    use millrace_shard::audit::Audit;

    #[test]
    fn access_is_open_without_acls_and_denied_without_permission() {
        let audit = Audit::default();
        let open = Caller {
            identity: CallerIdentity::Anonymous,
            client_id: None,
            address: "10.0.0.1".parse().expect("an address"),
            protocol: Protocol::Kafka,
            listener: "KAFKA",
            permissions: None,
            audit: &audit,
        };
        let topic = Resource::topic("t");
        assert!(open.authorize(Operation::Read, topic).is_ok());
        assert_eq!(open.operations(topic), 3_576);
        assert_eq!(open.operations(Resource::CLUSTER), 8_096);
        let rules = Rules::new(&Cluster::default(), Policy::default());
        let closed = Caller {
            permissions: Some(Permissions::uncached(&rules)),
            ..open
        };
        assert_eq!(closed.operations(topic), 0);
        let code = |resource| {
            closed
                .authorize(Operation::Read, resource)
                .map_err(|it| it.code)
        };
        let rejected = [
            (topic, ErrorCode::TopicAuthorizationFailed),
            (Resource::group("g"), ErrorCode::GroupAuthorizationFailed),
            (Resource::CLUSTER, ErrorCode::ClusterAuthorizationFailed),
        ];
        for (resource, expected) in rejected {
            assert_eq!(code(resource), Err(expected));
        }
    }
}
