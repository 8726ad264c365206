//! Assigns `listener.name.LISTENER.[MECHANISM.]SETTING` to its listener.
//!
//! Dots, dashes and underscores are equivalent in the names of listeners and mechanisms, because
//! environment variables often cannot tell them apart. A security setting that matches no listener
//! is an error: the listener that it was meant for would be less protected than intended.

use millrace_model::sort;

use super::super::sourced::{Layer, Report, SourcedValue, display_value};
use super::super::{from_kafka, older_kafka};
use super::table::{Client, Table};
use crate::catalogue::{self, Setting};

/// The prefix of the settings of one listener.
pub(in super::super) const PREFIX: &str = "listener.name.";

const MECHANISMS: [&str; 5] = [
    "plain",
    "scram-sha-256",
    "scram-sha-512",
    "oauthbearer",
    "gssapi",
];

/// Settings that a listener can have, beside `ssl.*` and `sasl.*`.
const LIMITS: [&str; 3] = [
    "connections.max.reauth.ms",
    "max.connection.creation.rate",
    "max.connections",
];

/// Words that mark a prefixed name as a security setting or a limit.
const SECURITY_WORDS: [&str; 11] = [
    "auth",
    "connection",
    "connections",
    "jaas",
    "keystore",
    "principal",
    "sasl",
    "security",
    "ssl",
    "tls",
    "truststore",
];

/// A setting of one listener.
pub(super) struct Override {
    listener: String,
    pub(super) mechanism: Option<&'static str>,
    setting: &'static str,
    pub(super) configured: SourcedValue,
}

impl Override {
    /// Returns the setting as `millrace config` prints it.
    pub(super) fn display_entry(&self) -> SourcedValue {
        let mechanism = self
            .mechanism
            .map_or_else(String::new, |it| format!("{it}."));
        let listener = self.listener.to_ascii_lowercase();
        SourcedValue {
            name: format!("{PREFIX}{listener}.{mechanism}{}", self.setting),
            ..self
                .configured
                .with_text(display_value(self.setting, &self.configured))
        }
    }
}

/// The settings as one listener sees them.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) layer: &'a Layer,
    pub(super) overrides: &'a [Override],
    pub(super) listener: &'a str,
}

impl<'a> Scope<'a> {
    /// Returns the listener's own values of a setting, one for each mechanism.
    pub(super) fn all(self, setting: &str) -> impl Iterator<Item = &'a Override> {
        let overrides = self.overrides.iter();
        overrides.filter(move |it| it.listener == self.listener && it.setting == setting)
    }

    /// Returns the listener's own value of a setting.
    pub(super) fn override_value(self, setting: &str) -> Option<&'a SourcedValue> {
        let most_specific = self.all(setting).max_by_key(|it| it.mechanism.is_some());
        most_specific.map(|it| &it.configured)
    }

    /// Returns the listener's own value of a setting, or else the broker's.
    pub(super) fn get(self, setting: &str) -> Option<&'a SourcedValue> {
        self.override_value(setting)
            .or_else(|| self.layer.kafka(setting))
    }
}

/// Validates the prefixed settings and returns those that take effect.
pub(super) fn overrides(layer: &Layer, table: &Table, report: &mut Report) -> Vec<Override> {
    let mut prefixed: Vec<&SourcedValue> = layer.prefixed.iter().collect();
    sort::by_key(&mut prefixed, |configured| configured.origin);
    let mut overrides: Vec<Override> = Vec::new();
    for configured in prefixed {
        match assign(configured, table, report) {
            Err(reason) => report.reject(configured.rejected(reason)),
            Ok(None) => {}
            Ok(Some(new)) => {
                overrides.retain(|old| {
                    (&old.listener, old.mechanism, old.setting)
                        != (&new.listener, new.mechanism, new.setting)
                });
                overrides.push(new);
            }
        }
    }
    overrides
}

fn assign(
    configured: &SourcedValue,
    table: &Table,
    report: &mut Report,
) -> Result<Option<Override>, String> {
    let written = configured.name[PREFIX.len()..].to_ascii_lowercase();
    let rest = dotted(&written);
    let mut matches: Vec<_> = table
        .clients
        .iter()
        .filter_map(|client| Some((client, setting_of(strip_name(&rest, &client.name)?)?)))
        .collect();
    if matches.len() > 1 {
        let is_exact = |name: &str| written.starts_with(&format!("{}.", name.to_ascii_lowercase()));
        matches.retain(|(client, _)| is_exact(&client.name));
    }
    let [(client, (mechanism, setting))] = matches[..] else {
        return handle_unmatched(configured, &rest, table, report).map(|()| None);
    };
    let name = setting.row.name;
    let text = from_kafka::value_of(configured, name);
    if text.is_empty() {
        return Ok(None);
    }
    let text = from_kafka::canonical(setting, text)?;
    let is_listener_setting =
        name.starts_with("ssl.") || name.starts_with("sasl.") || LIMITS.contains(&name);
    let broker_only_reason =
        (!is_listener_setting).then_some("they can only be set for the whole broker");
    if let Some(reason) = setting.no_effect_reason().or(broker_only_reason) {
        report.note_no_effect(reason, &configured.name);
        return Ok(None);
    }
    check_protocol(client, name, &text)?;
    Ok(Some(Override {
        listener: client.name.clone(),
        mechanism,
        setting: name,
        configured: configured.with_text(text),
    }))
}

/// Rejects TLS and SASL settings on a listener whose protocol lacks them.
fn check_protocol(client: &Client, setting: &str, text: &str) -> Result<(), String> {
    let is_off = setting == "ssl.client.auth" && text.eq_ignore_ascii_case("none");
    let missing = match setting.split('.').next() {
        Some("ssl") if !client.protocol.allows_tls() && !is_off => "TLS",
        Some("sasl") if !client.protocol.allows_sasl() => "SASL",
        _ => return Ok(()),
    };
    Err(format!(
        "the listener {} is {}, which has no {missing}; change its protocol in listener.security.protocol.map, or remove the setting",
        client.name,
        client.protocol.name()
    ))
}

/// Handles a name that is not a setting of a listener for clients.
fn handle_unmatched(
    configured: &SourcedValue,
    rest: &str,
    table: &Table,
    report: &mut Report,
) -> Result<(), String> {
    let client_setting = table
        .clients
        .iter()
        .find_map(|it| strip_name(rest, &it.name));
    let mut controllers = table.controller.names.iter();
    let reason = if controllers.any(|name| strip_name(rest, name).is_some()) {
        "brokers communicate over QUIC, and there is no controller listener"
    } else if let Some(reason) = client_setting.and_then(older_kafka::advice_for) {
        reason
    } else if !table.is_complete {
        return Ok(());
    } else if !implies_protection(rest, &configured.text) {
        "they name an unknown listener or setting"
    } else {
        let names: Vec<&str> = table.clients.iter().map(|it| it.name.as_str()).collect();
        return Err(format!(
            "expected {PREFIX}LISTENER.[MECHANISM.]SETTING with one of Kafka's settings and one of these listeners: {}",
            names.join(", ")
        ));
    };
    report.note_no_effect(reason, &configured.name);
    Ok(())
}

fn implies_protection(rest: &str, text: &str) -> bool {
    let is_off = rest.ends_with(".ssl.client.auth") && text.trim().eq_ignore_ascii_case("none");
    !is_off && rest.split('.').any(|word| SECURITY_WORDS.contains(&word))
}

pub(super) fn dotted(name: &str) -> String {
    name.to_ascii_lowercase().replace(['_', '-'], ".")
}

/// Returns what follows `name` and a dot in the dotted name `rest`.
fn strip_name<'a>(rest: &'a str, name: &str) -> Option<&'a str> {
    rest.strip_prefix(&dotted(name))?.strip_prefix('.')
}

fn setting_of(rest: &str) -> Option<(Option<&'static str>, Setting)> {
    let mechanism_setting = |mechanism: &'static str| {
        Some((
            Some(mechanism),
            catalogue::broker(strip_name(rest, mechanism)?)?,
        ))
    };
    let listener_setting = catalogue::broker(rest).map(|setting| (None, setting));
    listener_setting.or_else(|| MECHANISMS.into_iter().find_map(mechanism_setting))
}
