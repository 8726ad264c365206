//! Interprets a name in a configuration as a Millrace key, a Kafka alias of a key, or a Kafka-only
//! setting.
//!
//! A setting that asks for protection in an unsupported way is rejected with a reason, and so is an
//! unknown name that looks like such a setting. The broker therefore never starts with less
//! security than requested.

use millrace_model::MAX_BATCH_LEN;

use super::error::{ConfigError, Source};
use super::hints::{closest_key, closest_security_setting, implies_protection};
use super::keys::KEYS;
use super::sourced::{HIDDEN, Layer, Origin, Report, SourcedValue};
use super::{listeners, older_kafka, properties, variables};
use crate::catalogue::{self, Kind, Setting, Unit};

/// Kafka's built-in authorizers.
const AUTHORIZERS: [&str; 2] = [
    "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "kafka.security.authorizer.AclAuthorizer",
];

/// The interpretation of a name and its value.
#[derive(Debug, PartialEq, Eq)]
enum Interpretation {
    /// The entry sets a configuration key.
    Key {
        key: &'static str,
        text: String,
        rank: u8,
    },
    /// The entry is stored under its Kafka name.
    KafkaSetting { name: &'static str, text: String },
    /// The setting is not one of current Kafka brokers. The text says what to do instead.
    Removed(&'static str),
    /// The value is empty and sets nothing.
    Unset,
    /// The name is unknown.
    Unknown,
}

/// Applies one entry of a source to `layer`.
pub(super) fn apply(configured: &SourcedValue, layer: &mut Layer, report: &mut Report) {
    if configured.name.starts_with(listeners::PREFIX) {
        layer.prefixed.push(configured.clone());
        return;
    }
    if is_printed_as_unset(configured) {
        report.note_no_effect("`null` means that a setting is not set", &configured.name);
        return;
    }
    match interpret(&configured.name, value_of(configured, &configured.name)) {
        Err(reason) => report.reject(configured.rejected(reason)),
        Ok(Interpretation::Key { key, text, rank }) => {
            let configured = configured.with_text(text);
            layer.set(key, SourcedValue { rank, ..configured });
        }
        Ok(Interpretation::KafkaSetting { name, text }) => {
            if let Some(reason) = catalogue::broker(name).and_then(|it| it.no_effect_reason()) {
                report.note_no_effect(reason, name);
            }
            layer.set_kafka(name, configured.with_text(text));
        }
        // `port` is probably the `MILLRACE_PORT` that Kubernetes injects.
        Ok(Interpretation::Removed(advice)) if configured.origin != Origin::MillraceVariable => {
            report.note_no_effect(advice, &configured.name);
        }
        Ok(Interpretation::Removed(_) | Interpretation::Unknown) => {
            report_unknown(configured, report)
        }
        Ok(Interpretation::Unset) => {}
    }
}

/// Returns whether a properties file has `null`, which Kafka prints for a setting without a value,
/// for a Kafka-only setting that has no default. A password may be that word.
fn is_printed_as_unset(configured: &SourcedValue) -> bool {
    let name = configured.name.as_str();
    let has_no_default = |it: Setting| it.row.default.is_none() && it.row.alias_of.is_none();
    configured.origin == Origin::Properties
        && configured.text.trim() == "null"
        && name != "listeners"
        && !name.ends_with(".password")
        && KEYS.iter().all(|key| key.name != name)
        && catalogue::broker(name).is_some_and(has_no_default)
}

/// Returns the value of the setting `name`, without the quotes that people write in properties
/// files and lists of variables. Quotes around a password are part of it, as in Kafka.
pub(super) fn value_of<'a>(configured: &'a SourcedValue, name: &str) -> &'a str {
    let text = configured.text.trim();
    match configured.origin.is_kafka_source() && !name.ends_with(".password") {
        true => properties::unquoted(text),
        false => text,
    }
}

/// Validates the value of a Kafka setting and returns its canonical form.
///
/// # Errors
/// The value is invalid, or asks for something that Millrace does not do.
pub(super) fn canonical(setting: Setting, text: &str) -> Result<String, String> {
    let row = setting.row;
    if row.kind == Kind::Password && text == HIDDEN {
        return Err(format!(
            "{HIDDEN} is what `millrace config` prints in place of a secret; write the real value"
        ));
    }
    match (row.canonical(text), setting.no_effect_reason()) {
        (canonical, Some(reason)) => {
            let text = canonical.unwrap_or_else(|_| text.to_owned());
            match row.tolerates(&text) {
                true => Ok(text),
                false => Err(format!(
                    "`{text}` cannot be obeyed: {reason}. Remove the setting to start without it"
                )),
            }
        }
        (Ok(canonical), None) => Ok(canonical),
        (Err(constraint), None) => Err(format!("`{text}` is not a valid value: {constraint}")),
    }
}

/// Rejects the `${provider:...}` placeholders of Kafka's configuration providers. Unresolved, a
/// placeholder for a password would be the password.
pub(super) fn reject_placeholders(layer: &Layer, entries: &[SourcedValue], report: &mut Report) {
    let Some(providers) = layer.kafka("config.providers") else {
        return;
    };
    let placeholder_prefixes: Vec<String> =
        providers.elements().map(|it| format!("${{{it}:")).collect();
    for configured in entries {
        if placeholder_prefixes
            .iter()
            .any(|opening| configured.text.contains(opening))
        {
            let reason = "config.providers is not supported: write the value itself, or pass it in a variable";
            report.reject(configured.rejected(reason));
        }
    }
}

/// Lowers a `message.max.bytes` that Kafka accepts but no frame can hold.
pub(super) fn cap_batch_size(layer: &mut Layer, report: &mut Report) {
    const KEY: &str = "message.max.bytes";
    let configured = layer.effective(KEY);
    if configured
        .text
        .parse::<i32>()
        .is_ok_and(|it| i64::from(it) > MAX_BATCH_LEN as i64)
    {
        report.add_warning(format!(
            "{KEY} is lowered to {MAX_BATCH_LEN}, the size of the largest batch"
        ));
        layer.replace(KEY, configured.with_text(MAX_BATCH_LEN.to_string()));
    }
}

/// Omits the expected claims if OAUTHBEARER is one of several mechanisms and has no keys. Kafka then
/// accepts unsigned tokens and Millrace accepts none, so neither checks these claims.
pub(super) fn without_unused_claims<'a>(
    entries: &'a [SourcedValue],
    report: &mut Report,
) -> Vec<&'a SourcedValue> {
    let is_among_others = |it: &SourcedValue| {
        it.name.ends_with("sasl.enabled.mechanisms")
            && it.text.contains("OAUTHBEARER")
            && it.text.contains(',')
    };
    let is_off = entries.iter().any(is_among_others)
        && !entries
            .iter()
            .any(|it| it.name.contains("sasl.oauthbearer.jwks."));
    let (unused, used): (Vec<_>, _) = entries
        .iter()
        .partition(|it| is_off && it.name.contains("sasl.oauthbearer.expected."));
    for configured in unused {
        report.note_no_effect("OAUTHBEARER has no keys and stays off", &configured.name);
    }
    used
}

fn interpret(name: &str, text: &str) -> Result<Interpretation, String> {
    let known_key = KEYS.iter().find(|key| key.name == name);
    let Some(setting) = catalogue::broker(name) else {
        let removed_or_unknown = || {
            older_kafka::advice_for(name).map_or(Interpretation::Unknown, Interpretation::Removed)
        };
        return Ok(known_key.map_or_else(removed_or_unknown, |key| {
            interpret_key(key.name, text.to_owned(), 0)
        }));
    };
    let text = match (name, text) {
        // As in Kafka, an empty value means that the setting is not set, and so does the ID -1.
        (_, "") | ("broker.id", "-1") => return Ok(Interpretation::Unset),
        // These lists depend on other settings, so `listeners::Table` parses them.
        ("listeners" | "advertised.listeners", _) => {
            let (name, text) = (setting.row.name, text.to_owned());
            return Ok(Interpretation::KafkaSetting { name, text });
        }
        ("log.dirs" | "log.dir", _) => match one_directory(text) {
            Some(single) => single.to_owned(),
            None => {
                let rank = 1 + u8::from(name == "log.dir");
                return Ok(interpret_key("data.dirs", text.to_owned(), rank));
            }
        },
        ("authorizer.class.name", _) if !AUTHORIZERS.contains(&text) => {
            return Err(format!(
                "Java plugins are not supported: ACLs work as in {}",
                AUTHORIZERS[0]
            ));
        }
        _ => text.to_owned(),
    };
    match known_key {
        Some(key) => Ok(interpret_key(key.name, text, 0)),
        None => interpret_alias(setting, text),
    }
}

fn interpret_key(key: &'static str, text: String, rank: u8) -> Interpretation {
    Interpretation::Key { key, text, rank }
}

/// Interprets a Kafka setting whose name is not a configuration key.
fn interpret_alias(setting: Setting, text: String) -> Result<Interpretation, String> {
    let Some((target, unit)) = setting.row.alias_of else {
        let (name, text) = (setting.row.name, canonical(setting, &text)?);
        return Ok(Interpretation::KafkaSetting { name, text });
    };
    let text = in_unit(text, unit);
    if let Some(key) = KEYS.iter().find(|key| key.name == target) {
        let rank = match (unit, setting.row.name) {
            (Unit::Same, "log.dir") => 2,
            (Unit::Same, _) => 1,
            (Unit::Minutes, _) => 2,
            (Unit::Hours, _) => 3,
        };
        return Ok(interpret_key(key.name, text, rank));
    }
    match catalogue::broker(target) {
        Some(target) if target.row.alias_of.is_none() => interpret_alias(target, text),
        _ => Ok(Interpretation::Unknown),
    }
}

/// Appends the setting's unit to a bare number. A negative number means unlimited in any unit.
fn in_unit(text: String, unit: Unit) -> String {
    let suffix = match unit {
        Unit::Same => return text,
        Unit::Minutes => "m",
        Unit::Hours => "h",
    };
    match text.parse::<i64>() {
        Ok(0..) => format!("{text}{suffix}"),
        Ok(_) => "-1".to_owned(),
        Err(_) => text,
    }
}

/// Returns the only element of a list of directories.
fn one_directory(text: &str) -> Option<&str> {
    let mut directories = text
        .split(',')
        .map(str::trim)
        .filter(|directory| !directory.is_empty());
    let first = directories.next().unwrap_or_default();
    directories.next().is_none().then_some(first)
}

/// Reports an unknown name. It is an error in a source that only Millrace reads. Elsewhere it may
/// belong to a plugin or another program, and is an error only if it looks like a security setting
/// or, in a file, like a typo.
fn report_unknown(configured: &SourcedValue, report: &mut Report) {
    if matches!(configured.source, Source::File(_))
        && let Some(variable) = variables::protective_variable(configured)
    {
        report.reject(configured.rejected(format!(
            "{variable} is an environment variable and has no effect in a file; set it in the environment, or write the name of the setting"
        )));
        return;
    }
    let name = configured.name.as_str();
    let variable = match &configured.source {
        Source::Environment(variable) => Some(variable),
        _ => None,
    };
    let is_service_link =
        variable.is_some_and(|it| variables::is_service_link(it, &configured.text));
    let is_protection = !is_service_link && implies_protection(name);
    let closest = closest_key(name).or_else(|| closest_security_setting(name));
    let is_error = match configured.origin {
        Origin::Properties => is_protection || closest.is_some(),
        _ => is_protection || variable.is_none(),
    };
    match (variable, closest) {
        _ if is_error => report.reject(ConfigError::UnknownKey {
            key: name.to_owned(),
            source_of_value: configured.source.clone(),
            closest,
        }),
        // A line of a PEM key that lost its continuation is parsed as a name.
        (None, _) if name.len() > 32 && !name.contains('.') => report.ignore(HIDDEN),
        (None, _) => report.ignore(name),
        (Some(variable), None) if configured.origin != Origin::MillraceVariable => {
            report.ignore(variable);
        }
        (Some(variable), _) => {
            let hint = closest.map_or_else(
                || "`millrace config` lists all settings".to_owned(),
                |key| format!("did you mean {}?", variables::variable_of(key)),
            );
            report.add_warning(format!(
                "the environment variable {variable} is not a setting; {hint}"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn aliases_are_converted_to_the_unit_of_their_key() {
        for (name, text, key, value, rank) in [
            ("broker.id", "3", "node.id", "3", 1),
            ("log.dirs", "/kafka", "data.dir", "/kafka", 1),
            ("log.retention.hours", "168", "log.retention.ms", "168h", 3),
            ("log.retention.minutes", "-1", "log.retention.ms", "-1", 2),
            ("log.roll.hours", "7 days", "log.roll.ms", "7 days", 3),
            ("log.retention.ms", "5", "log.retention.ms", "5", 0),
        ] {
            let expected = interpret_key(key, value.to_owned(), rank);
            assert_eq!(interpret(name, text), Ok(expected));
        }
        assert_eq!(interpret("broker.rack", ""), Ok(Interpretation::Unset));
        assert_eq!(interpret("broker.id", "-1"), Ok(Interpretation::Unset));
        assert_eq!(
            interpret("log.retention.hour", "1"),
            Ok(Interpretation::Unknown)
        );
        let jitter = Interpretation::KafkaSetting {
            name: "log.roll.jitter.ms",
            text: "3600000".to_owned(),
        };
        assert_eq!(interpret("log.roll.jitter.hours", "1"), Ok(jitter));
    }

    #[test]
    fn unsupported_requests_are_rejected() {
        for (name, text, reason) in [
            ("authorizer.class.name", "a.B", "Java plugins"),
            ("principal.builder.class", "a.B", "Java plugins"),
            ("create.topic.policy.class.name", "a.B", "Java plugins"),
            ("sasl.server.callback.handler.class", "a.B", "Java plugins"),
            ("max.connections.per.ip", "10", "max.connections"),
            ("ssl.keystore.type", "PKCS11", "JKS"),
            ("ssl.keystore.password", HIDDEN, "real value"),
        ] {
            let error = interpret(name, text).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn every_default_of_kafka_is_accepted() {
        for setting in catalogue::brokers() {
            if let Some(default) = setting.row.default {
                let name = setting.row.name;
                assert!(interpret(name, default).is_ok(), "{name}");
            }
        }
    }
}
