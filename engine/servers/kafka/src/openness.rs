//! Logs who is admitted on each listener, at startup and whenever that changes.

use std::net::SocketAddr;
use std::rc::Rc;

use millrace_config::config::{KafkaListener, ListenerProtocol};
use millrace_operations::operations::rules;
use millrace_security::enforcement::{AccessSetup, Listeners, Mode};
use millrace_security::sasl::Mechanism;
use millrace_shard::shard::Shard;

use crate::logins;

/// A message about access to the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Message {
    Info(String),
    Warning(String),
    Error(String),
}

/// Logs the messages once the broker has joined its cluster, and new ones later. Never returns.
pub(super) async fn log_changes(shard: Rc<Shard>) {
    shard.joined().wait().await;
    let (mut logged, mut required_logins) = (Vec::new(), false);
    let mut is_starting = true;
    loop {
        let changed = shard.access().changed();
        let (config, setup) = (shard.config(), shard.access().setup());
        // A later change of the ACLs logs this warning itself.
        if std::mem::take(&mut is_starting) && rules::overrides_allow_everyone(&shard) {
            millrace_log::warn!("{}", rules::ALLOW_EVERYONE_IS_OVERRIDDEN);
        }
        if required_logins && !shard.access().requires_logins() {
            millrace_log::warn!("clients no longer have to authenticate");
        }
        required_logins = shard.access().requires_logins();
        let listeners = config.kafka_listeners();
        let mut messages = messages(setup, &listeners, config.allow_everyone);
        messages.extend(open_native_port(setup, &listeners, config.quic));
        for message in messages.iter().filter(|it| !logged.contains(*it)) {
            match message {
                Message::Info(text) => millrace_log::info!("{text}"),
                Message::Warning(text) => millrace_log::warn!("{text}"),
                Message::Error(text) => millrace_log::error!("{text}"),
            }
        }
        logged = messages;
        drop(config);
        changed.await;
    }
}

fn messages(setup: AccessSetup, listeners: &[KafkaListener], allow_everyone: bool) -> Vec<Message> {
    let mut messages = Vec::new();
    for listener in listeners {
        let requires_login = match listener.protocol {
            ListenerProtocol::Adaptive => setup.enforcement().requires_logins,
            _ => !listener.allows_anonymous(),
        };
        match requires_login {
            true => messages.push(authenticated(setup, listener)),
            false => messages.extend(anonymous(setup, listener, allow_everyone)),
        }
        messages.extend(unencrypted_secrets(listener));
    }
    if setup.listeners != Listeners::Adaptive {
        messages.push(other_ports(setup));
    }
    messages
}

/// Describes a listener that serves clients without a login.
fn anonymous(
    setup: AccessSetup,
    listener: &KafkaListener,
    allow_everyone: bool,
) -> Option<Message> {
    let (label, address) = (label(listener), listener.bind.first()?);
    let is_unintended = is_reachable(listener) && setup.mode == Mode::Auto;
    if setup.enforcement().enforces_acls {
        let text = format!("{label}: clients without a login are User:ANONYMOUS, and ACLs apply");
        return Some(match allow_everyone {
            false => Message::Info(text),
            true => Message::Info(format!(
                "{text}; they may use every resource that has no ACL"
            )),
        });
    }
    let text = format!("any client that can reach {address} may read and delete everything");
    match (listener.protocol, is_unintended) {
        (ListenerProtocol::Adaptive, true) => Some(Message::Warning(format!(
            "{text}: create a user to require authentication (docs/security.md), and set security = open if open access is intended"
        ))),
        (ListenerProtocol::Adaptive, false) => None,
        (_, true) => Some(Message::Warning(format!(
            "{label}: {text}, because the listener requires no login and no authorizer is configured (docs/security.md)"
        ))),
        (_, false) => Some(Message::Info(format!("{label}: {text}"))),
    }
}

/// Describes a listener that requires a login.
fn authenticated(setup: AccessSetup, listener: &KafkaListener) -> Message {
    let label = label(listener);
    let has_passwords =
        setup.has_users || setup.has_bootstrap_user || !listener.plain_users.is_empty();
    let is_usable = |mechanism: &Mechanism| match mechanism {
        Mechanism::OauthBearer => setup.has_issuer,
        Mechanism::Plain | Mechanism::Scram(_) => has_passwords,
    };
    let offered = logins::offered_mechanisms(listener, setup.has_issuer, true).into_iter();
    let mut methods: Vec<&str> = offered.filter(is_usable).map(Mechanism::name).collect();
    let accepts_certificates = match listener.protocol {
        ListenerProtocol::Adaptive => setup.has_client_ca,
        protocol => protocol == ListenerProtocol::Ssl,
    };
    if setup.listeners == Listeners::AdaptiveWithCertificates {
        methods.clear();
    }
    methods.extend(accepts_certificates.then_some("a client certificate"));
    if methods.is_empty() {
        return Message::Error(format!(
            "{label}: a login is required, but no client can log in because there is no user: set bootstrap.user.file, or see docs/security.md"
        ));
    }
    let (methods, permissions) = (methods.join(" or "), permissions(setup));
    Message::Info(format!(
        "{label}: clients must authenticate with {methods}; {permissions}"
    ))
}

fn unencrypted_secrets(listener: &KafkaListener) -> Option<Message> {
    let offered = logins::offered_mechanisms(listener, false, false);
    let exposed = offered.into_iter().find(|it| it.sends_secret())?;
    (listener.protocol == ListenerProtocol::SaslPlaintext && is_reachable(listener)).then(|| {
        Message::Warning(format!(
            "{}: {exposed} sends credentials unencrypted; use SASL_SSL unless the network is trusted",
            label(listener)
        ))
    })
}

/// Warns if the Kafka listeners are confined to this machine, but the native port is not.
fn open_native_port(
    setup: AccessSetup,
    listeners: &[KafkaListener],
    quic: SocketAddr,
) -> Option<Message> {
    let enforcement = setup.enforcement();
    let is_open =
        setup.mode == Mode::Auto && !enforcement.requires_logins && !enforcement.enforces_acls;
    let is_confined = !listeners.is_empty() && !listeners.iter().any(is_reachable);
    (is_open && is_confined && !quic.ip().is_loopback()).then(|| {
        Message::Warning(format!(
            "Kafka clients can connect only from this machine, but any native client that can reach {quic} (UDP) may read and delete everything: set quic to a loopback address, or create a user (docs/security.md)"
        ))
    })
}

fn other_ports(setup: AccessSetup) -> Message {
    let enforcement = setup.enforcement();
    let admitted = match (
        enforcement.requires_logins,
        enforcement.trusts_local_callers,
    ) {
        (false, _) => "need no login",
        (true, true) => "must authenticate, except on this machine",
        (true, false) => "must authenticate",
    };
    let permissions = permissions(setup);
    Message::Info(format!("native and HTTP clients {admitted}; {permissions}"))
}

fn permissions(setup: AccessSetup) -> &'static str {
    match setup.enforcement().enforces_acls {
        true => "ACLs apply",
        false => "ACLs are not enforced, so they have full access",
    }
}

fn label(listener: &KafkaListener) -> String {
    match listener.protocol {
        ListenerProtocol::Adaptive => "the Kafka port".to_owned(),
        protocol => format!("listener {} ({})", listener.name, protocol.name()),
    }
}

/// Returns whether other machines can connect to the listener.
fn is_reachable(listener: &KafkaListener) -> bool {
    listener.bind.iter().any(|it| !it.ip().is_loopback())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use millrace_net::tls::Password;

    use super::*;

    fn listener(name: &str, protocol: ListenerProtocol) -> KafkaListener {
        KafkaListener::new(name, protocol, vec!["0.0.0.0:9092".parse().unwrap()])
    }

    fn lines(setup: AccessSetup, listeners: &[KafkaListener]) -> Vec<String> {
        let line = |message| match message {
            Message::Info(text) => format!("info {text}"),
            Message::Warning(text) => format!("warning {text}"),
            Message::Error(text) => format!("error {text}"),
        };
        let messages = messages(setup, listeners, false);
        messages.into_iter().map(line).collect()
    }

    #[test]
    fn the_default_port_is_reported_as_open_or_unusable_only_if_it_is() {
        let port = [listener("KAFKA", ListenerProtocol::Adaptive)];
        let text = |setup| lines(setup, &port).join("\n");
        let open = AccessSetup::default();
        assert!(text(open).starts_with("warning any client that can reach 0.0.0.0:9092 may read"));
        let with_issuer = AccessSetup {
            has_issuer: true,
            ..open
        };
        assert_eq!(
            text(with_issuer),
            "info the Kafka port: clients must authenticate with OAUTHBEARER; ACLs are not enforced, so they have full access"
        );
        let required = AccessSetup {
            mode: Mode::Required,
            ..open
        };
        assert!(text(required).starts_with("error the Kafka port: a login is required"));
        let with_certificates = AccessSetup {
            has_client_ca: true,
            ..required
        };
        assert_eq!(
            text(with_certificates),
            "info the Kafka port: clients must authenticate with a client certificate; ACLs apply"
        );
    }

    #[test]
    fn an_open_native_port_is_reported_beside_a_local_listener() {
        let bind = vec!["127.0.0.1:9092".parse().unwrap()];
        let local = [KafkaListener::new(
            "KAFKA",
            ListenerProtocol::Adaptive,
            bind,
        )];
        let warns = |setup: AccessSetup, quic: &str| {
            open_native_port(setup, &local, quic.parse().unwrap()).is_some()
        };
        let open = AccessSetup::default();
        let closed = AccessSetup {
            has_users: true,
            ..open
        };
        assert!(warns(open, "0.0.0.0:9644"));
        assert!(!warns(open, "127.0.0.1:9644"));
        assert!(!warns(closed, "0.0.0.0:9644"));
    }

    #[test]
    fn an_anonymous_listener_is_reported_beside_a_secured_one() {
        let mut outside = listener("OUTSIDE", ListenerProtocol::SaslPlaintext);
        outside.mechanisms = Some(vec![Mechanism::Plain]);
        outside.plain_users = [("app".to_owned(), Password::new("secret"))].into();
        let setup = AccessSetup {
            listeners: Listeners::Mixed,
            has_jaas_users: true,
            has_users: true,
            ..AccessSetup::default()
        };
        let internal = listener("INSIDE", ListenerProtocol::Plaintext);
        let lines = lines(setup, &[internal, outside]);
        let expected = [
            "warning listener INSIDE (PLAINTEXT): any client that can reach",
            "info listener OUTSIDE (SASL_PLAINTEXT): clients must authenticate with PLAIN;",
            "warning listener OUTSIDE (SASL_PLAINTEXT): PLAIN sends credentials unencrypted",
            "info native and HTTP clients must authenticate, except on this machine;",
        ];
        assert_eq!(lines.len(), expected.len(), "{lines:?}");
        for (line, start) in lines.iter().zip(expected) {
            assert!(line.starts_with(start), "{line}");
        }
    }

    #[test]
    fn secrets_cross_the_network_unencrypted_only_where_a_listener_enables_that() {
        let offered = |protocol, mechanisms: Option<Vec<Mechanism>>| {
            let listener = KafkaListener {
                mechanisms,
                ..listener("A", protocol)
            };
            let offered = logins::offered_mechanisms(&listener, true, false).into_iter();
            offered.map(Mechanism::name).collect::<Vec<_>>().join(" ")
        };
        let plain = || Some(vec![Mechanism::Plain]);
        let scram = "SCRAM-SHA-512 SCRAM-SHA-256";
        assert_eq!(offered(ListenerProtocol::Adaptive, None), scram);
        assert_eq!(offered(ListenerProtocol::Adaptive, plain()), "");
        assert_eq!(offered(ListenerProtocol::SaslPlaintext, None), scram);
        assert_eq!(offered(ListenerProtocol::SaslPlaintext, plain()), "PLAIN");
        assert_eq!(offered(ListenerProtocol::Plaintext, plain()), "");
    }
}
