//! Reloads the configuration on SIGHUP.
//!
//! The file is read again and combined with the process's original environment and flags.
//! Reloadable settings take effect immediately ([`Config::updated`]) and are logged. Other changed
//! settings are logged as requiring a restart. An invalid configuration changes nothing, and an
//! invalid certificate leaves the old one in use; both log an error. A configuration that would
//! open the default port without saying so in `security` is refused too.

use crate::broker::RunningBroker;
use millrace_config::command_line::{Invocation, environment};
use millrace_config::config::{Config, MemoryLimit, Resources, differences};
use millrace_config::logging;
use millrace_shard::audit::ChangeKind;

/// Settings for which the whole cluster uses the values of the metadata quorum's leader.
const CLUSTER_WIDE: [&str; 3] = [
    "min.insync.replicas",
    "unclean.leader.election.enable",
    "log.write.caching",
];

/// The original invocation and the configuration in effect.
pub(crate) struct Reloader {
    invocation: Invocation,
    effective: Config,
    /// The resources at startup, from which the budgets were derived.
    resources: Resources,
}

impl Reloader {
    pub(crate) fn new(invocation: Invocation, effective: Config, resources: Resources) -> Self {
        Self {
            invocation,
            effective,
            resources,
        }
    }

    /// Reloads the configuration and logs the changes.
    pub(crate) fn reload(&mut self, broker: &RunningBroker) {
        let mut next = match self.invocation.configure(environment()) {
            Ok(next) => next,
            Err(error) => {
                tracing::error!(%error, "SIGHUP: the configuration cannot be used; nothing was changed");
                return;
            }
        };
        if next.has_empty_file {
            // Falling back to the default retention could delete data.
            tracing::error!(
                "SIGHUP: the configuration file is empty; nothing was changed. To use the defaults, add a comment to the file"
            );
            return;
        }
        if let Err(shortfall) = next.fit(&self.resources)
            && let MemoryLimit::Cgroup(_) = shortfall.limit
        {
            tracing::error!(%shortfall, "SIGHUP: the configuration cannot be used; nothing was changed");
            return;
        }
        let mut updated = self.effective.updated(&next.config);
        let stored = broker.on_first_shard(|shard| std::future::ready(shard.access().setup()));
        if self
            .effective
            .is_opened_by(&updated, stored.unwrap_or_default())
        {
            tracing::error!(
                "SIGHUP: the configuration removes the last way to log in (JAAS users, the token issuer or required certificates), which would admit anonymous clients; nothing was changed. To open the broker on purpose, set security=open"
            );
            return;
        }
        for warning in &next.warnings {
            tracing::warn!("{warning}");
        }
        logging::configure(&next);
        // Changing how brokers authenticate each other requires a restart, and so do its files.
        let peers = |config: &Config| (config.cluster().is_some(), config.derives_peer_keys);
        if peers(&next.config) != peers(&self.effective) {
            updated.tls_certificate = self.effective.tls_certificate.clone();
            updated.tls_key = self.effective.tls_key.clone();
            updated.tls_ca = self.effective.tls_ca.clone();
        }
        self.apply_reload(broker, updated);
        let unapplied = differences(&self.effective, &next.config);
        if !unapplied.is_empty() {
            let names = unapplied.join(", ");
            tracing::warn!("these changed settings take effect only after a restart: {names}");
        }
    }

    fn apply_reload(&mut self, broker: &RunningBroker, updated: Config) {
        let changed = differences(&self.effective, &updated);
        // Apply even if nothing changed, because the referenced files may have new content.
        let overridden = broker.reconfigure(&updated);
        broker.reopen_audit(&updated);
        self.effective = updated;
        if changed.is_empty() {
            tracing::info!("SIGHUP: the configuration was reloaded, and no setting has changed");
            return;
        }
        let names = changed.join(", ");
        let change_kind = ChangeKind {
            message: "settings changed",
            operation: "Alter",
            resource: "setting",
        };
        broker.audit_signal_change(change_kind, &names);
        tracing::info!("SIGHUP: the configuration was reloaded; changed settings: {names}");
        if self.effective.cluster().is_some() && changed.iter().any(|it| CLUSTER_WIDE.contains(it))
        {
            let names = CLUSTER_WIDE.join(", ");
            tracing::info!(
                "a cluster uses the metadata quorum leader's values of {names}: change them on all brokers"
            );
        }
        if !overridden.is_empty() {
            let names = overridden.join(", ");
            tracing::warn!(
                "these settings have no effect for now, because dynamic broker settings override the configuration: {names}"
            );
        }
    }
}
