//! Whether clients must log in on this broker, and the ACLs that apply to them.
//!
//! Each shard caches both, so a request needs only one lookup. They are recomputed when users, ACLs
//! or the configuration change. The ACLs are indexed once for all shards, by the first shard that
//! sees the change.
//!
//! **Invariant:** if logins are required, ACLs are enforced.

use std::cell::{Cell, RefCell};
use std::sync::{Arc, Mutex, PoisonError};

use millrace_config::config::Config;
use millrace_replication::cluster::{Changed, Cluster};
use millrace_security::rules::{Policy, Rules};

use super::Shard;
use crate::notice::{Notice, Notified};

/// A shard's cached login requirement and ACLs.
pub struct Access {
    index: Arc<SharedRules>,
    asks_for_logins: Cell<bool>,
    /// `None` if ACLs are not enforced.
    rules: RefCell<Option<Arc<Rules>>>,
    changed: Notice,
}

/// The ACL index shared by all shards of a broker.
#[derive(Default)]
pub struct SharedRules(Mutex<Option<Indexed>>);

struct Indexed {
    acls_version: u64,
    policy: Policy,
    rules: Arc<Rules>,
}

impl Access {
    pub(super) fn new(index: Arc<SharedRules>) -> Self {
        Self {
            index,
            asks_for_logins: Cell::default(),
            rules: RefCell::default(),
            changed: Notice::default(),
        }
    }

    /// Returns whether clients must authenticate.
    pub fn asks_for_logins(&self) -> bool {
        self.asks_for_logins.get()
    }

    /// Returns the enforced ACLs, or `None` if everything is allowed.
    pub fn rules(&self) -> Option<Arc<Rules>> {
        self.rules.borrow().clone()
    }

    /// Returns the ACLs, whether or not they are enforced.
    pub fn rules_of(&self, cluster: &Cluster, config: &Config) -> Arc<Rules> {
        self.index.of(cluster, policy(config))
    }

    /// Resolves at the next change of users, ACLs or the configuration. Long-lived streams then
    /// recheck their permissions.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Recomputes the state from the current metadata and configuration.
    pub(super) fn learn(&self, cluster: &Cluster, config: &Config) {
        let (security, has_users) = (config.security, cluster.users().len() > 0);
        let has_rules = security.has_rules(has_users);
        let rules = has_rules.then(|| self.rules_of(cluster, config));
        self.rules.replace(rules);
        self.asks_for_logins
            .set(security.asks_for_logins(has_users));
        self.changed.notify();
    }
}

fn policy(config: &Config) -> Policy {
    Policy {
        super_users: config.super_users.0.clone(),
        allow_everyone_if_no_acl_found: config.allow_everyone,
    }
}

impl SharedRules {
    /// Returns the index for this image and policy, building it if necessary.
    fn of(&self, cluster: &Cluster, policy: Policy) -> Arc<Rules> {
        // The lock guards only two assignments, so it cannot be poisoned.
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let acls_version = cluster.acls_version();
        let is_same =
            |known: &&Indexed| known.acls_version == acls_version && known.policy == policy;
        if let Some(known) = lock().as_ref().filter(is_same) {
            return Arc::clone(&known.rules);
        }
        let rules = Arc::new(Rules::new(cluster, policy.clone()));
        *lock() = Some(Indexed {
            acls_version,
            policy,
            rules: Arc::clone(&rules),
        });
        rules
    }
}

impl Shard {
    /// Returns the login requirement and the ACLs.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Applies changes of users, ACLs and the configuration.
    pub(super) fn learn_access(&self) {
        self.access.learn(&self.metadata.cluster(), &self.config());
    }
}

/// Returns whether a change affects users or ACLs.
pub(super) fn is_about_access(change: &Changed) -> bool {
    matches!(change, Changed::Acls | Changed::User(_))
}
