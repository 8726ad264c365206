//! Reads the configuration again while the broker serves, when SIGHUP asks for it.
//!
//! The file is read again, with the environment and the flags that the process was started with. What a running broker can
//! take counts at once ([`Config::updated`]), and the log names it; the rest is named, too, with the hint that it needs a restart.
//! A configuration that cannot be used leaves everything as it was, and a certificate that cannot be used leaves the old one,
//! each with an error in the log.

use crate::audit::Deed;
use crate::broker::RunningBroker;
use crate::command_line::{Invocation, environment};
use crate::config::{Config, MemoryLimit, Resources, differences};
use crate::logging;

/// In a cluster these are in force everywhere as the broker has them that leads the metadata.
const OF_WHO_LEADS: [&str; 3] = [
    "min.insync.replicas",
    "unclean.leader.election.enable",
    "log.write.caching",
];

/// What the process was started with, and what is in force.
pub(crate) struct Reloader {
    invocation: Invocation,
    in_force: Config,
    /// As they were at the start, when the budgets were allotted.
    resources: Resources,
}

impl Reloader {
    pub(crate) fn new(invocation: Invocation, in_force: Config, resources: Resources) -> Self {
        Self {
            invocation,
            in_force,
            resources,
        }
    }

    /// Takes what the configuration says now, and says in the log what that was.
    pub(crate) fn reload(&mut self, broker: &RunningBroker) {
        let mut next = match self.invocation.configure(environment()) {
            Ok(next) => next,
            Err(error) => {
                tracing::error!(%error, "SIGHUP: the configuration cannot be used, and all stays as it was");
                return;
            }
        };
        if next.has_empty_file {
            // Defaults of retention would remove what was to be kept.
            tracing::error!(
                "SIGHUP: the configuration file is empty, and all stays as it was; a comment in it says that defaults are meant"
            );
            return;
        }
        if let Err(shortfall) = next.fit(&self.resources)
            && let MemoryLimit::Group(_) = shortfall.limit
        {
            tracing::error!(%shortfall, "SIGHUP: the configuration cannot be used, and all stays as it was");
            return;
        }
        for remark in &next.remarks {
            tracing::warn!("{remark}");
        }
        logging::configure(&next);
        let mut updated = self.in_force.updated(&next.config);
        match broker.renew_certificates(&next.config) {
            Ok(certificate) => {
                tracing::info!(certificate = %certificate.display(), "SIGHUP: the certificates are in force");
            }
            Err(error) => {
                tracing::error!(%error, "SIGHUP: the new certificate cannot be used, and the old one stays");
                let Config {
                    tls_certificate,
                    tls_key,
                    tls_ca,
                    ..
                } = self.in_force.clone();
                updated = Config {
                    tls_certificate,
                    tls_key,
                    tls_ca,
                    ..updated
                };
            }
        }
        self.take_up(broker, updated);
        let mut left = differences(&self.in_force, &next.config);
        // Why files of certificates are not taken was said.
        left.retain(|name| !name.starts_with("tls."));
        if !left.is_empty() {
            let names = left.join(", ");
            tracing::warn!(
                "changed in the configuration, but in force only after a restart: {names}"
            );
        }
    }

    fn take_up(&mut self, broker: &RunningBroker, updated: Config) {
        let changed = differences(&self.in_force, &updated);
        // Also without a change: files that it names may have others in them.
        let outranked = broker.reconfigure(&updated);
        broker.reopen_audit(&updated);
        self.in_force = updated;
        if changed.is_empty() {
            tracing::info!("SIGHUP: the configuration was read again, and no setting has changed");
            return;
        }
        let names = changed.join(", ");
        let deed = Deed {
            told: "settings are changed",
            operation: "Alter",
            resource: "setting",
        };
        broker.changed_by_signal(deed, &names);
        tracing::info!("SIGHUP: the configuration was read again; in force from now on: {names}");
        if self.in_force.cluster().is_some() && changed.iter().any(|it| OF_WHO_LEADS.contains(it)) {
            let names = OF_WHO_LEADS.join(", ");
            tracing::info!(
                "of {names} a cluster has what the broker that leads its metadata says: change them on all brokers"
            );
        }
        if !outranked.is_empty() {
            let names = outranked.join(", ");
            tracing::warn!(
                "without effect for now, because Kafka's tools have set them for this broker or for all, which goes before \
                 the configuration: {names}"
            );
        }
    }
}
