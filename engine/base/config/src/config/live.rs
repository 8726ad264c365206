//! The settings that a running broker can change when its configuration is reloaded.

use millrace_net::tls::ClientAuth;
use millrace_security::enforcement::{AccessSetup, Listeners, Mode};

use super::keys::Config;
use super::listeners::KafkaListener;
use super::security::Security;

/// Kafka-only settings that decide what is bound and announced at startup.
const ADDRESS_SETTINGS: [&str; 6] = [
    "advertised.listeners",
    "controller.listener.names",
    "inter.broker.listener.name",
    "listener.security.protocol.map",
    "listeners",
    "security.inter.broker.protocol",
];

/// The name under which changes to passwords, users and `listener.name.*` settings are reported.
const LISTENER_SETTINGS: &str = "the settings of listeners";

impl Config {
    /// Returns this configuration with all reloadable settings taken from `next`.
    ///
    /// The result is always valid: a new value that conflicts with a non-reloadable setting is not
    /// applied.
    #[must_use]
    pub fn updated(&self, next: &Self) -> Self {
        let mut updated = self.with_live_settings_of(next);
        if updated.shard_memory_bytes.0 < updated.message_max_bytes.0 {
            updated.message_max_bytes = self.message_max_bytes;
        }
        updated.keep_settings_of(self, |name| ADDRESS_SETTINGS.contains(&name));
        updated.http_tls_algorithms = next.http_tls_algorithms.clone();
        updated.tls_key_password = next.tls_key_password.clone();
        updated.delegation_key = next.delegation_key.clone();
        if self.has_peer_files() != next.has_peer_files() {
            updated.keep_certificate_of(self);
        }
        match self.updated_listeners(next) {
            Some(listeners) => {
                updated.named_listeners = listeners;
                updated.adaptive_listener = next.adaptive_listener.clone();
                updated.has_authorizer = next.has_authorizer;
            }
            // The security settings of `next` were validated for other listeners, and could leave
            // the running ones open.
            None => updated.keep_security_of(self),
        }
        updated
    }

    /// Returns whether `next` would end the login requirement of the default port under
    /// `security=auto`. Only the cluster's users and ACLs are taken from `stored`.
    #[must_use]
    pub fn is_opened_by(&self, next: &Self, stored: AccessSetup) -> bool {
        self.automatic_setup(stored)
            .zip(next.automatic_setup(stored))
            .is_some_and(|(running, next)| running.is_opened_by(next))
    }

    /// Returns `None` unless the broker has the default port and `security=auto`.
    fn automatic_setup(&self, stored: AccessSetup) -> Option<AccessSetup> {
        if self.security != Security::Auto || !self.named_listeners.is_empty() {
            return None;
        }
        let port = self.kafka_listeners();
        Some(AccessSetup {
            mode: Mode::Auto,
            listeners: match port.iter().all(KafkaListener::allows_anonymous) {
                true => Listeners::Adaptive,
                false => Listeners::AdaptiveWithCertificates,
            },
            has_authorizer: self.has_authorizer,
            has_issuer: self.has_issuer(),
            has_jaas_users: port.iter().any(|it| !it.plain_users.is_empty()),
            has_client_ca: port.iter().any(|it| it.tls.client_auth != ClientAuth::None),
            has_bootstrap_user: self.bootstrap_user.0.is_some(),
            has_super_users: !self.super_users.0.is_empty(),
            ..stored
        })
    }

    fn has_peer_files(&self) -> bool {
        self.tls_ca.0.is_some()
    }

    /// Returns the running named listeners with the settings of `next`, or `None` if `next` has
    /// other names or protocols.
    fn updated_listeners(&self, next: &Self) -> Option<Vec<KafkaListener>> {
        let updated = |running: &KafkaListener| {
            let mut listeners = next.named_listeners.iter();
            let next =
                listeners.find(|it| it.name == running.name && it.protocol == running.protocol)?;
            Some(KafkaListener {
                bind: running.bind.clone(),
                advertised: running.advertised.clone(),
                ..next.clone()
            })
        };
        if self.named_listeners.len() != next.named_listeners.len() {
            return None;
        }
        self.named_listeners.iter().map(updated).collect()
    }

    fn keep_certificate_of(&mut self, running: &Self) {
        self.tls_certificate = running.tls_certificate.clone();
        self.tls_key = running.tls_key.clone();
        self.tls_key_password_file = running.tls_key_password_file.clone();
        self.tls_key_password = running.tls_key_password.clone();
        self.tls_ca = running.tls_ca.clone();
    }

    fn keep_security_of(&mut self, running: &Self) {
        self.security = running.security;
        self.tls_client_ca = running.tls_client_ca.clone();
        let prefixes = ["authorizer.", "java.security.", "sasl.", "ssl."];
        self.keep_settings_of(running, |name| {
            prefixes.iter().any(|it| name.starts_with(it))
        });
    }

    fn keep_settings_of(&mut self, running: &Self, is_kept: impl Fn(&str) -> bool) {
        self.settings_of_kafka.retain(|name, _| !is_kept(name));
        let kept = running
            .settings_of_kafka
            .iter()
            .filter(|(name, _)| is_kept(name));
        self.settings_of_kafka
            .extend(kept.map(|(name, text)| (*name, text.clone())));
    }
}

/// Returns the names of the keys and Kafka-only settings that differ between two configurations.
#[must_use]
pub fn differences(config: &Config, other: &Config) -> Vec<&'static str> {
    let pairs = config.entries().into_iter().zip(other.entries());
    let keys = pairs.filter(|(config, other)| config.value != other.value);
    let mut names: Vec<&str> = keys.map(|(config, _)| config.name).collect();
    if config.named_listeners != other.named_listeners
        || config.adaptive_listener != other.adaptive_listener
    {
        names.push(LISTENER_SETTINGS);
    }
    if config.controller_password != other.controller_password {
        names.push("the password of the controller listener");
    }
    // Both values are `[hidden]` in the Kafka-only settings.
    if let (Some(config), Some(other)) = (&config.delegation_key, &other.delegation_key)
        && config != other
    {
        names.push(super::keys::DELEGATION_KEY);
    }
    let (config, other) = (&config.settings_of_kafka, &other.settings_of_kafka);
    let new = other.keys().filter(|name| !config.contains_key(*name));
    let all = config.keys().chain(new);
    names.extend(all.filter(|name| config.get(*name) != other.get(*name)));
    names
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use crate::config::Layers;

    fn config(flags: &[(&str, &str)]) -> Config {
        let mut layers = Layers::default();
        for (key, text) in flags {
            layers = layers.flag(key, text).unwrap();
        }
        layers.build().unwrap().config
    }

    #[test]
    fn only_dynamic_settings_are_reloaded() {
        let running = config(&[("log.roll.ms", "7d"), ("compression.type", "gzip")]);
        let next = config(&[
            ("log.roll.hours", "168"),
            ("log.retention.ms", "1h"),
            ("compression.type", "zstd"),
            ("cores", "1"),
        ]);
        let updated = running.updated(&next);
        assert_eq!(
            differences(&running, &updated),
            ["log.retention.ms", "compression.type"]
        );
        assert_eq!(differences(&updated, &next), ["cores"]);
    }

    #[test]
    fn users_are_reloaded_and_addresses_are_not() {
        let config_with = |listeners: &str, user: &str| {
            let module = "org.apache.kafka.common.security.plain.PlainLoginModule required";
            let users = format!("{module} user_{user}=\"secret\";");
            config(&[("listeners", listeners), ("sasl.jaas.config", &users)])
        };
        let running = config_with("SASL_PLAINTEXT://:1", "alice");
        let next = config_with("SASL_PLAINTEXT://:2", "bob");
        let updated = running.updated(&next);
        let listener = &updated.named_listeners[0];
        assert_eq!(listener.plain_users.keys().collect::<Vec<_>>(), ["bob"]);
        assert_eq!(listener.bind[0].port(), 1);
        assert_eq!(differences(&running, &updated), [LISTENER_SETTINGS]);
        assert!(differences(&updated, &next).contains(&"listeners"));
    }

    #[test]
    fn an_emptied_user_list_opens_the_default_port() {
        let module = "org.apache.kafka.common.security.plain.PlainLoginModule required";
        let running = config(&[("sasl.jaas.config", &format!("{module} user_a=b;"))]);
        let emptied = running.updated(&config(&[("sasl.jaas.config", &format!("{module};"))]));
        let empty_setup = AccessSetup::default();
        assert!(running.is_opened_by(&emptied, empty_setup));
        assert!(!running.is_opened_by(&running, empty_setup));
        assert!(!running.is_opened_by(&config(&[("security", "open")]), empty_setup));
        let with_users = AccessSetup {
            has_users: true,
            ..empty_setup
        };
        assert!(!running.is_opened_by(&emptied, with_users));
    }

    #[test]
    fn settings_for_other_listeners_do_not_open_the_running_ones() {
        let secured = config(&[("listeners", "SASL_SSL://:1")]);
        let updated = secured.updated(&config(&[("security", "open")]));
        assert_eq!(updated, secured);
        let required = config(&[("security", "required")]);
        assert_eq!(required.updated(&secured), required);
    }

    #[test]
    fn a_cluster_member_keeps_its_certificate_files() {
        let member = config(&[
            ("node.id", "1"),
            ("controller.quorum.voters", "1@localhost:9644"),
            ("cluster.id", "AAECAwQFBgcICQoLDA0ODw"),
            ("tls.certificate.file", "cert.pem"),
            ("tls.key.file", "key.pem"),
            ("tls.ca.file", "ca.pem"),
        ]);
        assert_eq!(member.updated(&config(&[])), member);
    }

    #[test]
    fn a_change_that_conflicts_with_a_static_setting_is_not_applied() {
        let running = config(&[("shard.memory.bytes", "2MiB")]);
        let next = config(&[
            ("shard.memory.bytes", "64MiB"),
            ("message.max.bytes", "10MiB"),
            ("num.partitions", "3"),
        ]);
        let updated = running.updated(&next);
        assert_eq!(differences(&running, &updated), ["num.partitions"]);
        assert_eq!(
            differences(&updated, &next),
            ["shard.memory.bytes", "message.max.bytes"]
        );
    }
}
