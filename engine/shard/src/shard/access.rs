//! Whether clients must log in on this broker, and the ACLs that apply to them.
//!
//! [`millrace_security::enforcement`] makes the decision. Each shard caches it, so a request needs
//! only one lookup, and recomputes it when users, ACLs or the configuration change. The ACLs are
//! indexed once for all shards, by the first shard that sees the change.
//!
//! Logins and ACLs are independent: a broker can require either without the other.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};

use millrace_config::config::{Config, KafkaListener, ListenerProtocol, Security};
use millrace_controller::AccessGuard;
use millrace_net::tls::ClientAuth;
use millrace_replication::cluster::{Changed, Cluster};
use millrace_security::enforcement::{AccessSetup, Enforcement, Listeners, Mode};
use millrace_security::rules::{Policy, Rules};
use millrace_security::sasl::JaasUsers;

use super::Shard;
use crate::notice::{Notified, Notify};

/// A shard's cached login requirement and ACLs.
pub struct Access {
    index: Arc<SharedRules>,
    setup: Cell<AccessSetup>,
    enforcement: Cell<Enforcement>,
    /// `None` if ACLs are not enforced.
    rules: RefCell<Option<Arc<Rules>>>,
    /// Rules that allow nothing.
    no_permissions: OnceCell<Arc<Rules>>,
    jaas_users: RefCell<Rc<JaasUsers>>,
    changed: Notify,
}

/// The ACL index, which all shards of a broker share.
#[derive(Default)]
pub struct SharedRules {
    indexed: Mutex<Option<IndexedRules>>,
}

struct IndexedRules {
    acls_version: u64,
    policy: Policy,
    rules: Arc<Rules>,
}

impl Access {
    pub(super) fn new(index: Arc<SharedRules>) -> Self {
        let setup = AccessSetup::default();
        Self {
            index,
            setup: Cell::new(setup),
            enforcement: Cell::new(setup.enforcement()),
            rules: RefCell::default(),
            no_permissions: OnceCell::new(),
            jaas_users: RefCell::default(),
            changed: Notify::default(),
        }
    }

    /// Returns the settings and stored data that determine access.
    pub fn setup(&self) -> AccessSetup {
        self.setup.get()
    }

    /// Returns whether clients must authenticate on the default Kafka port, the native port and
    /// the HTTP port. If not, no named listener requires authentication either.
    pub fn requires_logins(&self) -> bool {
        self.enforcement.get().requires_logins
    }

    /// Returns whether clients of a Kafka listener must authenticate, by SASL or by certificate.
    pub fn requires_login_on(&self, listener: &KafkaListener) -> bool {
        match listener.protocol {
            ListenerProtocol::Adaptive => self.requires_logins(),
            _ => !listener.allows_anonymous() || self.setup.get().mode == Mode::Required,
        }
    }

    /// Returns whether native and HTTP clients on the broker's machine have full access without a
    /// login.
    pub fn trusts_local_callers(&self) -> bool {
        self.enforcement.get().trusts_local_callers
    }

    /// Returns the enforced ACLs, or `None` if admitted clients may do everything.
    pub fn rules(&self) -> Option<Arc<Rules>> {
        self.rules.borrow().clone()
    }

    /// Returns whether [`Self::rules`] would still return these rules.
    pub fn has_rules(&self, rules: Option<&Arc<Rules>>) -> bool {
        self.rules.borrow().as_ref().map(Arc::as_ptr) == rules.map(Arc::as_ptr)
    }

    /// Returns the rules for a native or HTTP client that has not logged in and is not exempt. If
    /// logins are required, they allow nothing, whatever the ACLs grant to `User:*`.
    pub fn rules_without_login(&self) -> Option<Arc<Rules>> {
        if !self.requires_logins() {
            return self.rules();
        }
        let empty = || Arc::new(Rules::new(&Cluster::default(), Policy::default()));
        Some(Arc::clone(self.no_permissions.get_or_init(empty)))
    }

    /// Returns the ACLs, whether or not they are enforced.
    pub fn rules_of(&self, cluster: &Cluster, config: &Config) -> Arc<Rules> {
        self.index.of(cluster, policy(config))
    }

    /// Returns the JAAS users of all listeners.
    pub fn jaas_users(&self) -> Rc<JaasUsers> {
        Rc::clone(&self.jaas_users.borrow())
    }

    /// Resolves at the next change of users, ACLs or the configuration. Long-lived streams then
    /// recheck their permissions.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Recomputes the state from the current metadata and configuration.
    pub(super) fn recompute(&self, cluster: &Cluster, config: &Config) {
        let listeners = config.kafka_listeners();
        let setup = setup(cluster, config, &listeners);
        let enforcement = setup.enforcement();
        let rules = enforcement.enforces_acls;
        self.rules
            .replace(rules.then(|| self.rules_of(cluster, config)));
        self.jaas_users.replace(Rc::new(jaas_users_of(&listeners)));
        self.setup.set(setup);
        self.enforcement.set(enforcement);
        self.changed.notify();
    }
}

/// Returns the deletions that the controller must reject with this configuration.
pub(super) fn guard(config: &Config) -> AccessGuard {
    let configured = setup(&Cluster::default(), config, &config.kafka_listeners());
    let setup_with = |has_users, has_acls| AccessSetup {
        has_users,
        has_acls,
        ..configured
    };
    AccessGuard {
        keeps_last_user: [false, true].map(|acls| setup_with(true, acls).last_user().is_some()),
        keeps_last_acl: [false, true].map(|users| setup_with(users, true).needs_an_acl()),
    }
}

/// Returns the JAAS users of these listeners.
pub fn jaas_users_of(listeners: &[KafkaListener]) -> JaasUsers {
    let users = listeners.iter().flat_map(|listener| &listener.plain_users);
    JaasUsers::new(users.map(|(name, password)| (name.as_str(), password.expose())))
}

fn setup(cluster: &Cluster, config: &Config, listeners: &[KafkaListener]) -> AccessSetup {
    let accepts_certificates = |listener: &KafkaListener| {
        listener.tls.client_auth != ClientAuth::None
            && matches!(
                listener.protocol,
                ListenerProtocol::Adaptive | ListenerProtocol::Ssl
            )
    };
    AccessSetup {
        mode: match config.security {
            Security::Auto => Mode::Auto,
            Security::Open => Mode::Open,
            Security::Optional => Mode::Optional,
            Security::Required => Mode::Required,
        },
        listeners: classify(listeners),
        has_authorizer: config.has_authorizer,
        has_issuer: config.has_issuer(),
        has_jaas_users: listeners.iter().any(|it| !it.plain_users.is_empty()),
        has_client_ca: listeners.iter().any(accepts_certificates),
        has_bootstrap_user: config.bootstrap_user.0.is_some(),
        has_super_users: !config.super_users.0.is_empty(),
        has_users: cluster.users().len() > 0,
        has_acls: cluster.acls().next().is_some(),
    }
}

fn classify(listeners: &[KafkaListener]) -> Listeners {
    let is_adaptive = |it: &KafkaListener| it.protocol == ListenerProtocol::Adaptive;
    let anonymous = listeners.iter().filter(|it| it.allows_anonymous()).count();
    match (listeners.iter().all(is_adaptive), anonymous) {
        (true, _) if anonymous == listeners.len() => Listeners::Adaptive,
        (true, _) => Listeners::AdaptiveWithCertificates,
        (false, 0) => Listeners::Authenticated,
        (false, _) if anonymous == listeners.len() => Listeners::Anonymous,
        (false, _) => Listeners::Mixed,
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
        let lock = || self.indexed.lock().unwrap_or_else(PoisonError::into_inner);
        let acls_version = cluster.acls_version();
        let is_same =
            |cached: &&IndexedRules| cached.acls_version == acls_version && cached.policy == policy;
        if let Some(cached) = lock().as_ref().filter(is_same) {
            return Arc::clone(&cached.rules);
        }
        let rules = Arc::new(Rules::new(cluster, policy.clone()));
        *lock() = Some(IndexedRules {
            acls_version,
            policy,
            rules: Arc::clone(&rules),
        });
        rules
    }
}

/// Applies changes of users, ACLs and the configuration.
pub(super) fn apply_changes(shard: &Shard) {
    shard
        .access
        .recompute(&shard.metadata.cluster(), &shard.config());
}

/// Returns whether a change affects users or ACLs.
pub(super) fn affects_access(change: &Changed) -> bool {
    matches!(change, Changed::Acls | Changed::User(_))
}
