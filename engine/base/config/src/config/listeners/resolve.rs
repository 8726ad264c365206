//! Builds the listeners of a configuration, and rejects protection that no listener would give.

use std::net::{Ipv4Addr, SocketAddr};

use millrace_net::tls::{ClientAuth, Password};

use super::super::addresses::{Advertised, Listener, advertised_address};
use super::super::keys::Config;
use super::super::security::Security;
use super::super::sourced::{Layer, Origin, Report, SourcedValue};
use super::super::value::{Setting as _, is_none};
use super::super::{file, jaas};
use super::sasl::{self, JaasFile};
use super::scope::{self, Override, Scope};
use super::table::{Client, Table};
use super::{KafkaListener, ListenerProtocol, tls, tokens};

const CREATION_RATE: &str = "max.connection.creation.rate";

/// Sets the listeners and HTTPS in `config`. Returns the `listener.name.*` settings that take
/// effect, without their secrets.
pub(in super::super) fn resolve(
    config: &mut Config,
    layer: &Layer,
    table: &Table,
    report: &mut Report,
) -> Vec<SourcedValue> {
    let overrides = scope::overrides(layer, table, report);
    let jaas_file = JaasFile::read(layer, table, report);
    let broker_scope = Scope {
        layer,
        overrides: &overrides,
        listener: "",
    };
    let scopes = table.clients.iter().map(|client| Scope {
        listener: &client.name,
        ..broker_scope
    });
    let listeners: Vec<KafkaListener> = (table.clients.iter().zip(scopes.clone()))
        .map(|(client, scope)| listener(client, scope, &jaas_file, config, report))
        .collect();
    jaas_file.check_absence(&listeners, report);
    let scoped: Vec<_> = scopes.zip(&listeners).collect();
    tokens::resolve(config, &scoped, report);
    tls::principal_mapping(broker_scope, report);
    https(config, broker_scope, report);
    if table.is_named() {
        if table.is_complete {
            check_unused(layer, table, &jaas_file, report);
        }
        set_named(config, listeners, layer, report);
    } else {
        set_adaptive(config, listeners);
    }
    check_ports(config, report);
    check_security(config, layer, report);
    overrides.iter().map(Override::display_entry).collect()
}

/// Moves the native port of a standalone broker to loopback if `listeners` admits only this machine.
/// A configuration that was written for Kafka relies on that, and does not mention the native port.
pub(in super::super) fn confine_native_port(
    config: &mut Config,
    layer: &mut Layer,
    table: &Table,
    report: &mut Report,
) {
    let Some(configured) = table.clients.first().and_then(|it| it.address.as_ref()) else {
        return;
    };
    let listeners = config.kafka_listeners();
    let mut addresses = listeners.iter().flat_map(|it| &it.bind);
    let is_local =
        !listeners.is_empty() && addresses.all(|it| it.ip().to_canonical().is_loopback());
    if is_local
        && !config.quic.ip().is_loopback()
        && layer.is_default("quic")
        && layer.is_default("advertised.quic")
        && is_none(&layer.effective("controller.quorum.voters").text)
    {
        config.quic.set_ip(Ipv4Addr::LOCALHOST.into());
        layer.replace("quic", configured.with_text(config.quic.to_string()));
        report.add_warning(
            "all listeners are on loopback addresses, so the native port is too; set quic to serve native clients on other machines",
        );
    }
}

fn listener(
    client: &Client,
    scope: Scope<'_>,
    jaas_file: &JaasFile,
    config: &Config,
    report: &mut Report,
) -> KafkaListener {
    let mut listener = KafkaListener::new(&client.name, client.protocol, Vec::new());
    // The adaptive port's address is parsed as the key `kafka`.
    if let (Some(configured), false) = (
        &client.address,
        client.protocol == ListenerProtocol::Adaptive,
    ) {
        match SocketAddr::parse(&configured.text) {
            Ok(address) => listener.bind.push(address),
            Err(expected) => report.reject(configured.invalid(&expected.replace("{port}", "9092"))),
        }
    }
    if let Some(configured) = &client.advertised {
        listener.advertised = advertised_address(&configured.text);
        if listener.advertised.is_none() {
            let constraint = "a host and a port that clients can reach, for example broker-1.example.com:9092, or none";
            report.reject(configured.invalid(constraint));
        }
    }
    if client.protocol.allows_tls() {
        listener.tls = tls::options(scope, client.protocol, config, report);
        listener.principal_mapping = tls::principal_mapping(scope, report);
    }
    if client.protocol.allows_sasl() {
        listener.mechanisms = sasl::mechanisms(scope, client.protocol, report);
        listener.plain_users = sasl::users(scope, jaas_file, report);
        listener.max_reauth_ms = sasl::max_reauth_ms(scope, report);
    }
    listener.max_connections = limit(scope.override_value("max.connections"));
    let rates = [
        scope.override_value(CREATION_RATE),
        scope.layer.kafka(CREATION_RATE),
    ];
    listener.max_connection_creation_rate = rates.into_iter().filter_map(limit).min();
    listener
}

/// Returns a limit, unless it is Kafka's value for no limit.
fn limit(configured: Option<&SourcedValue>) -> Option<u32> {
    let limit: u32 = configured?.text.parse().ok()?;
    (limit < i32::MAX.unsigned_abs()).then_some(limit)
}

fn set_adaptive(config: &mut Config, mut listeners: Vec<KafkaListener>) {
    let mut listener = listeners.swap_remove(0);
    if let Some(advertised) = listener.advertised.take() {
        config.advertised_listeners = Advertised(Some(advertised));
    }
    listener.name = config.adaptive_listener.name.clone();
    config.adaptive_listener = listener;
    // Admin tools are shown the keys `kafka` and `advertised.listeners` instead.
    config.settings_of_kafka.remove("listeners");
    config.settings_of_kafka.remove("advertised.listeners");
}

fn set_named(
    config: &mut Config,
    listeners: Vec<KafkaListener>,
    layer: &Layer,
    report: &mut Report,
) {
    let kafka = layer.effective("kafka");
    if is_none(&kafka.text) {
        let reason =
            "it turns off the Kafka protocol, but listeners names listeners; remove one of the two";
        report.reject(kafka.rejected(reason));
    } else if !layer.is_default("kafka") {
        match layer.kafka("listeners").map(|it| it.origin) {
            Some(Origin::Image) => {
                report.add_warning("the listeners use the host in kafka, and the advertised ports");
            }
            _ => report.note_no_effect("the addresses in listeners apply", "kafka"),
        }
    }
    if let Some(rate) = layer.kafka(CREATION_RATE)
        && limit(Some(rate)).is_some()
        && listeners.len() > 1
    {
        report.reject(rate.rejected(format!(
            "the rate is limited for each listener, not for their sum; set listener.name.LISTENER.{CREATION_RATE} instead"
        )));
    }
    if let Some(first) = listeners.first() {
        config.kafka = Listener(first.bind.first().copied());
        config.advertised_listeners = Advertised(first.advertised.clone());
    }
    config.named_listeners = listeners;
}

/// Reports settings without a prefix that no named listener can apply.
fn check_unused(layer: &Layer, table: &Table, jaas_file: &JaasFile, report: &mut Report) {
    let protocols = || table.clients.iter().map(|client| client.protocol);
    let controller_protocol = table.controller.protocol;
    let mut requested: Vec<(&SourcedValue, &'static str)> = Vec::new();
    if !protocols().any(ListenerProtocol::requires_tls) {
        const REASON: &str = "no listener for clients has the protocol SSL or SASL_SSL";
        let required = layer.kafka("ssl.client.auth");
        let required = required.filter(|it| it.text.eq_ignore_ascii_case("required"));
        if !controller_protocol.is_some_and(ListenerProtocol::requires_tls) {
            requested.extend(required.map(|configured| (configured, REASON)));
        }
        let is_store_setting = |name: &str| name.starts_with("ssl.") && name.contains("store.");
        for name in layer.others.keys().filter(|it| is_store_setting(it)) {
            report.note_no_effect(REASON, name);
        }
    }
    if !protocols().any(ListenerProtocol::requires_sasl) {
        const REASON: &str = "no listener for clients has the protocol SASL_PLAINTEXT or SASL_SSL";
        let inline = layer.kafka(jaas::INLINE);
        let inline = inline.filter(|it| !sasl::inline_users(it, report).is_empty());
        let file = layer.kafka(jaas::FILE).filter(|_| jaas_file.has_users());
        if !controller_protocol.is_some_and(ListenerProtocol::requires_sasl) {
            requested.extend(
                inline
                    .into_iter()
                    .chain(file)
                    .map(|configured| (configured, REASON)),
            );
        }
        for name in ["sasl.enabled.mechanisms", jaas::INLINE, jaas::FILE] {
            if layer.kafka(name).is_some() {
                report.note_no_effect(REASON, name);
            }
        }
    }
    for (configured, reason) in requested {
        report.reject(configured.rejected(format!(
            "{reason}, so clients would be served without it; change listener.security.protocol.map, or remove the setting"
        )));
    }
}

fn https(config: &mut Config, broker_scope: Scope<'_>, report: &mut Report) {
    let has_certificate = config.http_tls_certificate.0.is_some();
    if has_certificate != config.http_tls_key.0.is_some() {
        report.conflict(
            "https.certificate.file and https.key.file must be set together or not at all",
        );
    }
    config.http_tls |= has_certificate;
    config.http_tls_algorithms = tls::algorithms(broker_scope, report);
    if config.http_tls_client_auth != ClientAuth::None {
        let configured = broker_scope.layer.effective("https.client.auth");
        if !config.http_tls {
            report.reject(configured.rejected("the HTTP port has no TLS; set https.enable = true"));
        }
        if config.tls_client_ca.0.is_none() {
            report.reject(
                configured.rejected("no CA verifies client certificates; set tls.client.ca.file"),
            );
        }
    }
    let key_password = broker_scope.get("ssl.key.password");
    config.tls_key_password = key_password.map(|configured| Password::new(configured.text.clone()));
    if let Some(path) = &config.tls_key_password_file.0 {
        match file::read_secret(path) {
            Ok(text) => config.tls_key_password = Some(Password::new(text.trim())),
            Err(reason) => report.reject(
                broker_scope
                    .layer
                    .effective("tls.key.password.file")
                    .rejected(reason),
            ),
        }
    }
}

/// Rejects named listeners that share a port with each other or with HTTP.
fn check_ports(config: &Config, report: &mut Report) {
    let mut bound: Vec<(String, SocketAddr)> = Vec::new();
    bound.extend(config.http.0.map(|address| ("http".to_owned(), address)));
    for listener in &config.named_listeners {
        for address in listener.bind.iter().filter(|address| address.port() != 0) {
            let mut others = bound.iter();
            let other = others.find(|(_, other)| {
                other.port() == address.port() && other.is_ipv4() == address.is_ipv4()
            });
            if let Some((other, _)) = other {
                report.conflict(format!(
                    "listeners: {} and {other} both use port {}; each needs its own",
                    listener.name,
                    address.port()
                ));
            }
            bound.push((listener.name.to_string(), *address));
        }
    }
}

/// Rejects a value of `security` that contradicts a listener, and warns if it disables the
/// authorizer.
fn check_security(config: &Config, layer: &Layer, report: &mut Report) {
    let configured = layer.effective("security");
    if config.security == Security::Open && config.has_authorizer {
        report.add_warning(
            "security = open overrides authorizer.class.name: ACLs are NOT enforced, and every client has full access. Remove security = open to enforce them",
        );
    }
    for listener in config.kafka_listeners() {
        let (name, is_named) = (
            &listener.name,
            listener.protocol != ListenerProtocol::Adaptive,
        );
        match (config.security, listener.allows_anonymous()) {
            (Security::Required, true) if is_named => report.reject(configured.rejected(format!(
                "required contradicts the listener {name}, which serves anonymous clients; give it SASL or ssl.client.auth=required, or use auto"
            ))),
            (Security::Open, false) => report.reject(configured.rejected(format!(
                "open contradicts the listener {name}, which requires SASL or a certificate (ssl.client.auth); use auto"
            ))),
            _ => {}
        }
    }
}
