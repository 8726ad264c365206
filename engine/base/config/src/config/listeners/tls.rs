//! Reads the `ssl.*` settings of a listener, and checks the files that they name.

use std::path::PathBuf;

use millrace_net::tls::{ClientAuth, KeySource, Password, TlsOptions, TlsVersion, TrustSource};
use millrace_security::certificate::PrincipalMapping;

use super::super::keys::Config;
use super::super::properties;
use super::super::sourced::{Layer, Report, SourcedValue};
use super::super::value::{Expected, Setting};
use super::ListenerProtocol;
use super::scope::Scope;

const CLIENT_AUTH: &str = "ssl.client.auth";

/// Protocols that Java knows and Millrace never offers.
const OLD_PROTOCOLS: [&str; 4] = ["SSLv2Hello", "SSLv3", "TLSv1", "TLSv1.1"];

impl Setting for ClientAuth {
    fn parse(text: &str) -> Result<Self, Expected> {
        text.parse()
            .map_err(|_| "none, requested or required".into())
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

/// Returns the TLS settings of a listener whose protocol allows TLS.
pub(super) fn options(
    scope: Scope<'_>,
    protocol: ListenerProtocol,
    config: &Config,
    report: &mut Report,
) -> TlsOptions {
    let mut options = TlsOptions {
        key: key(scope, report),
        ..algorithms(scope, report)
    };
    if protocol.requires_tls() && options.key.is_none() && config.own_key().is_none() {
        report.add_warning(format!(
            "the listener {} has no key store, so it presents a self-signed certificate; set ssl.keystore.location",
            scope.listener
        ));
    }
    let Some((configured, client_auth)) = client_auth(scope, protocol, report) else {
        return options;
    };
    options.trust = trust(scope, report);
    let reason = "no CA verifies client certificates; set ssl.truststore.location, ssl.truststore.certificates or tls.client.ca.file";
    match (
        options.trust.is_some() || config.tls_client_ca.0.is_some(),
        client_auth,
    ) {
        (true, _) => options.client_auth = client_auth,
        (false, ClientAuth::Required) => report.reject(configured.rejected(reason)),
        (false, _) => report.note_no_effect(reason, &configured.name),
    }
    options
}

/// Returns options with only the TLS versions and cipher suites set.
pub(super) fn algorithms(scope: Scope<'_>, report: &mut Report) -> TlsOptions {
    let suites = scope.get("ssl.cipher.suites").into_iter();
    let versions = scope.get("ssl.enabled.protocols");
    TlsOptions {
        versions: versions.map_or_else(Vec::new, |configured| enabled_versions(configured, report)),
        cipher_suites: suites
            .flat_map(SourcedValue::elements)
            .map(str::to_owned)
            .collect(),
        ..TlsOptions::default()
    }
}

/// Parses `ssl.principal.mapping.rules`.
pub(super) fn principal_mapping(scope: Scope<'_>, report: &mut Report) -> PrincipalMapping {
    let Some(configured) = scope.get("ssl.principal.mapping.rules") else {
        return PrincipalMapping::default();
    };
    PrincipalMapping::parse(&configured.text).unwrap_or_else(|error| {
        report.reject(configured.rejected(error.to_string()));
        PrincipalMapping::default()
    })
}

/// Loads the key stores and trust stores, and reports those that cannot be used.
///
/// The files in `tls.*` settings are loaded only if the configuration is rejected anyway. Otherwise
/// the broker reports them, and on a reload it keeps the old certificate and applies the rest.
pub(in super::super) fn check_files(config: &Config, layer: &Layer, report: &mut Report) {
    let mut all = Vec::new();
    for listener in config.kafka_listeners() {
        let is_adaptive = listener.protocol == ListenerProtocol::Adaptive;
        let configured = &config.adaptive_listener.tls;
        let has_stores = configured.key.is_some() || configured.trust.is_some();
        let is_declared = !is_adaptive || has_stores || !configured.cipher_suites.is_empty();
        let owner = match is_adaptive {
            true => "the Kafka port".to_owned(),
            false => format!("the listener {}", listener.name),
        };
        all.push((owner, listener.tls, is_declared));
    }
    all.extend(
        config
            .https()
            .map(|options| ("HTTPS".to_owned(), options, true)),
    );
    let broker_options = TlsOptions {
        key: config.own_key(),
        ..TlsOptions::default()
    };
    all.push(("the broker's certificate".to_owned(), broker_options, false));
    let mut checked = vec![TlsOptions::default()];
    for (owner, options, is_declared) in all {
        if checked.contains(&options) || !(is_declared || report.has_errors()) {
            continue;
        }
        // Each part is loaded on its own, so that an error in one does not hide the others.
        for part in parts(&options) {
            if checked.contains(&part) {
                continue;
            }
            if let Err(error) = part.check() {
                report.conflict(format!("{owner}: {error}{}", quoted_password_hint(layer)));
            }
            checked.push(part);
        }
    }
}

fn parts(options: &TlsOptions) -> [TlsOptions; 2] {
    let server = TlsOptions {
        trust: None,
        client_auth: ClientAuth::None,
        ..options.clone()
    };
    let clients = TlsOptions {
        trust: options.trust.clone(),
        client_auth: options.client_auth,
        ..TlsOptions::default()
    };
    [server, clients]
}

fn quoted_password_hint(layer: &Layer) -> String {
    let mut configured = layer.others.values().chain(&layer.prefixed);
    let quoted = configured
        .find(|it| it.name.ends_with(".password") && properties::unquoted(&it.text) != it.text);
    quoted.map_or_else(String::new, |configured| {
        format!(
            " (the quotes around {} are part of the password, as in Kafka)",
            configured.name
        )
    })
}

/// Returns `ssl.client.auth` if it asks for certificates.
fn client_auth<'a>(
    scope: Scope<'a>,
    protocol: ListenerProtocol,
    report: &mut Report,
) -> Option<(&'a SourcedValue, ClientAuth)> {
    let configured = scope.get(CLIENT_AUTH)?;
    let client_auth = ClientAuth::parse(&configured.text).ok()?;
    if client_auth == ClientAuth::None {
        return None;
    }
    if protocol == ListenerProtocol::SaslSsl && scope.override_value(CLIENT_AUTH).is_none() {
        report.add_warning(format!(
            "as in Kafka, {CLIENT_AUTH} does not apply to the SASL_SSL listener {}; set listener.name.{}.{CLIENT_AUTH} to ask for certificates there",
            scope.listener,
            scope.listener.to_ascii_lowercase()
        ));
        return None;
    }
    Some((configured, client_auth))
}

fn enabled_versions(configured: &SourcedValue, report: &mut Report) -> Vec<TlsVersion> {
    let mut versions = Vec::new();
    for name in configured.elements() {
        match name.parse::<TlsVersion>() {
            Ok(version) => versions.push(version),
            Err(_)
                if OLD_PROTOCOLS
                    .iter()
                    .any(|old| old.eq_ignore_ascii_case(name)) =>
            {
                report.add_warning(format!(
                    "{}: {name} is not supported and stays off",
                    configured.name
                ));
            }
            Err(_) => {
                versions.clear();
                break;
            }
        }
    }
    if versions.is_empty() {
        report.reject(configured.invalid("TLSv1.2, TLSv1.3 or both"));
    }
    versions
}

/// A store that is given as a file or as PEM text.
enum Store<'a> {
    File(PathBuf),
    Inline(&'a SourcedValue),
}

/// Chooses between the two forms of a store. A listener's own store replaces the broker's.
fn store<'a>(
    scope: Scope<'a>,
    location: &str,
    inline: &str,
    report: &mut Report,
) -> Option<Store<'a>> {
    let configured = match (scope.override_value(location), scope.override_value(inline)) {
        (None, None) => (scope.get(location), scope.get(inline)),
        own => own,
    };
    match configured {
        (None, None) => None,
        (None, Some(text)) => Some(Store::Inline(text)),
        (Some(file), other) => {
            if let Some(other) = other {
                report
                    .reject(file.rejected(format!("{} is set too; keep one of them", other.name)));
            }
            Some(Store::File(path(file, report)))
        }
    }
}

fn key(scope: Scope<'_>, report: &mut Report) -> Option<KeySource> {
    const CHAIN: &str = "ssl.keystore.certificate.chain";
    const KEY_FILE: &str = "ssl.keystore.key.file";
    const LOCATION: &str = "ssl.keystore.location";
    let key_password = password(scope, "ssl.key.password");
    match store(scope, LOCATION, "ssl.keystore.key", report) {
        Some(Store::File(location)) => {
            // The broker's key file does not belong to a listener's own store.
            let key_file = match scope.override_value(LOCATION) {
                Some(_) => scope.override_value(KEY_FILE),
                None => scope.get(KEY_FILE),
            };
            Some(match key_file {
                Some(key) => KeySource::PemFiles {
                    certificate: location,
                    key: path(key, report),
                    key_password,
                },
                None => KeySource::Store {
                    path: location,
                    password: password(scope, "ssl.keystore.password"),
                    key_password,
                },
            })
        }
        Some(Store::Inline(key)) => {
            let Some(chain) = scope.get(CHAIN) else {
                report.reject(key.rejected(format!("{CHAIN} must be set too")));
                return None;
            };
            Some(KeySource::InlinePem {
                certificate: pem(chain),
                key: Password::new(pem(key)),
                key_password,
            })
        }
        None => {
            if let Some(part) = scope.get(CHAIN) {
                report.reject(part.rejected("ssl.keystore.key must be set too"));
            } else if let Some(part) = scope
                .get(KEY_FILE)
                .or(scope.override_value("ssl.keystore.password"))
            {
                report.reject(part.rejected(format!("{LOCATION} must be set too")));
            }
            None
        }
    }
}

fn trust(scope: Scope<'_>, report: &mut Report) -> Option<TrustSource> {
    let store = store(
        scope,
        "ssl.truststore.location",
        "ssl.truststore.certificates",
        report,
    );
    Some(match store? {
        Store::File(path) => TrustSource::Store {
            path,
            password: password(scope, "ssl.truststore.password"),
        },
        Store::Inline(certificates) => TrustSource::InlinePem(pem(certificates)),
    })
}

fn password(scope: Scope<'_>, setting: &str) -> Option<Password> {
    scope.get(setting).map(|it| Password::new(it.text.clone()))
}

/// Returns PEM text, in which line breaks may be written as `\n`.
fn pem(configured: &SourcedValue) -> String {
    configured.text.replace("\\r", "").replace("\\n", "\n")
}

fn path(configured: &SourcedValue, report: &mut Report) -> PathBuf {
    <PathBuf as Setting>::parse(&configured.text).unwrap_or_else(|expected| {
        report.reject(configured.invalid(&expected));
        PathBuf::from(&configured.text)
    })
}
