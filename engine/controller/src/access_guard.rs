//! Keeps the last user and the last ACL while access control depends on them.
//!
//! Each broker checks a deletion before it forwards it, but two brokers can each rely on the user
//! or ACL that the other deletes. Only the quorum leader sees both requests.

use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_replication::cluster::{Cluster, ClusterRequest};

/// The deletions that a broker rejects as the quorum leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct AccessGuard {
    /// Whether the last user must stay, in a cluster without ACLs and in one with ACLs.
    pub keeps_last_user: [bool; 2],
    /// Whether the last ACL must stay, in a cluster without users and in one with users.
    pub keeps_last_acl: [bool; 2],
}

impl AccessGuard {
    /// Rejects a request that would remove the last user or ACL of `cluster`, if that must stay.
    pub(crate) fn check(
        self,
        cluster: &Cluster,
        request: &ClusterRequest,
    ) -> Result<(), Rejection> {
        let has_acls = || cluster.acls().next().is_some();
        let last = match request {
            ClusterRequest::AlterUser { name, changes }
                if self.keeps_last_user[usize::from(has_acls())]
                    && cluster.users().len() == 1
                    && changes.iter().all(|change| change.credential.is_none())
                    && changes.len() == cluster.credentials(name).len() =>
            {
                "user"
            }
            ClusterRequest::AlterAcls { remove, add }
                if self.keeps_last_acl[usize::from(cluster.users().len() > 0)]
                    && add.is_empty()
                    && has_acls()
                    && cluster
                        .acls()
                        .all(|acl| remove.iter().any(|filter| filter.matches(acl))) =>
            {
                "ACL"
            }
            _ => return Ok(()),
        };
        let message = format!(
            "the last {last} cannot be deleted, because access control on the controller depends on it"
        );
        Err(Rejection::new(ErrorCode::InvalidRequest, message))
    }
}
