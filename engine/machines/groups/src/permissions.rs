//! The permissions with which a member's regular expression is resolved.

use core::net::IpAddr;
use std::any::Any;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// The identity to which ACLs are applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The principal, such as `User:alice`.
    pub principal: String,
    /// The client's address.
    pub address: IpAddr,
}

/// One immutable version of the cluster's ACLs.
pub trait TopicAcls: Any + Send + Sync {
    /// Returns those of `topics` that `identity` may not describe.
    fn denied(&self, identity: &Identity, topics: &[String]) -> BTreeSet<String>;

    /// Returns whether `other` is the same version.
    fn is_same(&self, other: &dyn TopicAcls) -> bool;
}

impl fmt::Debug for dyn TopicAcls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TopicAcls")
    }
}

/// The sender of a heartbeat and the ACLs that apply to it.
#[derive(Clone, Debug)]
pub struct TopicPermissions {
    /// The sender.
    pub identity: Identity,
    /// The current ACLs.
    pub acls: Arc<dyn TopicAcls>,
}

impl PartialEq for TopicPermissions {
    fn eq(&self, other: &Self) -> bool {
        self.identity == other.identity && self.acls.is_same(&*other.acls)
    }
}

impl Eq for TopicPermissions {}
