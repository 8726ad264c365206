//! Reads the SASL settings of a listener: its mechanisms, its users and its session lifetime.

use std::collections::BTreeMap;
use std::path::Path;

use millrace_net::tls::Password;
use millrace_security::sasl::Mechanism;

use super::super::file;
use super::super::jaas::{self, Section};
use super::super::sourced::{Layer, Report, SourcedValue};
use super::scope::Scope;
use super::table::Table;
use super::{KafkaListener, ListenerProtocol};

/// The section of a JAAS file that brokers read.
pub(super) const SERVER_SECTION: &str = "KafkaServer";

/// Sections with users that a file shared with ZooKeeper has.
const ZOOKEEPER_SECTIONS: [&str; 2] = ["Server", "QuorumServer"];

/// KafkaJS re-authenticates before every request while less than this remains of its session.
const SHORT_REAUTH_MS: u64 = 10_000;

type Users = BTreeMap<String, Password>;

/// The users in the JAAS file, by the listener that their section names.
#[derive(Default)]
pub(super) struct JaasFile {
    per_listener: BTreeMap<String, Users>,
    shared: Option<Users>,
    /// The setting and the error of a file that does not exist.
    absent: Option<(SourcedValue, String)>,
}

impl JaasFile {
    /// Reads the file, if one is configured.
    pub(super) fn read(layer: &Layer, table: &Table, report: &mut Report) -> Self {
        let mut file = Self::default();
        let Some(configured) = layer.kafka(jaas::FILE) else {
            return file;
        };
        let in_file = |reason: String| format!("{}: {reason}", configured.text);
        let sections = file::read_secret(Path::new(&configured.text))
            .and_then(|text| jaas::parse_file(&text).map_err(in_file));
        let errors = match sections {
            Ok(sections) => {
                let results = sections.iter().map(|section| file.add(section, table));
                results.filter_map(Result::err).map(in_file).collect()
            }
            Err(reason) if Path::new(&configured.text).try_exists().is_ok_and(|it| !it) => {
                file.absent = Some((configured.clone(), reason));
                Vec::new()
            }
            Err(reason) => vec![reason],
        };
        for reason in errors {
            report.reject(configured.rejected(reason));
        }
        file
    }

    /// Reports a file that does not exist, which Bitnami's image would have written. That is an error
    /// only if a listener that offers PLAIN has no users elsewhere.
    pub(super) fn check_absence(&self, listeners: &[KafkaListener], report: &mut Report) {
        let Some((configured, reason)) = &self.absent else {
            return;
        };
        let needs_file = |it: &KafkaListener| {
            let offers_plain = |all: &Vec<Mechanism>| all.contains(&Mechanism::Plain);
            // Without users, the adaptive port would serve every client.
            let is_open = it.protocol == ListenerProtocol::Adaptive;
            let is_unusable =
                it.protocol.requires_sasl() && it.mechanisms.as_ref().is_none_or(offers_plain);
            it.plain_users.is_empty() && (is_open || is_unusable)
        };
        if !listeners.iter().any(needs_file) {
            report.add_warning(format!(
                "the JAAS file {} does not exist, so only the users in the other settings can log in",
                configured.text
            ));
        } else {
            report.reject(configured.rejected(reason.clone()));
        }
    }

    pub(super) fn has_users(&self) -> bool {
        let mut sections = self.per_listener.values().chain(&self.shared);
        sections.any(|users| !users.is_empty())
    }

    fn add(&mut self, section: &Section, table: &Table) -> Result<(), String> {
        let name = section.name.as_str();
        let listener = name
            .strip_suffix(".KafkaServer")
            .map(str::to_ascii_uppercase);
        let client = table
            .clients
            .iter()
            .find(|it| Some(&it.name) == listener.as_ref());
        let before = match client {
            Some(client) if client.protocol.allows_sasl() => {
                let users = jaas::users(&section.modules)?;
                self.per_listener.insert(client.name.clone(), users)
            }
            _ if name == SERVER_SECTION => self.shared.replace(jaas::users(&section.modules)?),
            _ if listener.is_some_and(|it| table.controller.names.contains(&it))
                || ZOOKEEPER_SECTIONS.contains(&name)
                || !table.is_complete
                || !section.modules.iter().any(jaas::Module::has_users) =>
            {
                None
            }
            _ => {
                return Err(format!(
                    "the section {name} has users, but no listener reads it; name it {SERVER_SECTION}, or <listener>.{SERVER_SECTION} for a SASL listener"
                ));
            }
        };
        match before {
            Some(_) => Err(format!("there are two sections named {name}")),
            None => Ok(()),
        }
    }
}

/// Returns a listener's users: those of its own `sasl.jaas.config`, or else of its section in the
/// JAAS file, or else of the section `KafkaServer`, or else of the broker's `sasl.jaas.config`.
pub(super) fn users(scope: Scope<'_>, file: &JaasFile, report: &mut Report) -> Users {
    let mut listener_users = None;
    for setting in scope.all(jaas::INLINE) {
        // The modules of the other mechanisms are parsed to reject plugins.
        let users = inline_users(&setting.configured, report);
        if setting.mechanism == Some("plain") || (listener_users.is_none() && !users.is_empty()) {
            listener_users = Some(users);
        }
    }
    let file_users = file
        .per_listener
        .get(scope.listener)
        .or(file.shared.as_ref());
    let broker_users = scope
        .layer
        .kafka(jaas::INLINE)
        .map(|it| inline_users(it, report));
    let file_users = file_users.filter(|users| !users.is_empty()).cloned();
    listener_users
        .or(file_users)
        .or(broker_users)
        .unwrap_or_default()
}

/// Returns the users in a value of `sasl.jaas.config`.
pub(super) fn inline_users(configured: &SourcedValue, report: &mut Report) -> Users {
    let users = jaas::parse_modules(&configured.text).and_then(|modules| jaas::users(&modules));
    users.unwrap_or_else(|reason| {
        report.reject(configured.rejected(reason));
        Users::new()
    })
}

/// Returns the enabled mechanisms, or `None` if they are not stated.
pub(super) fn mechanisms(
    scope: Scope<'_>,
    protocol: ListenerProtocol,
    report: &mut Report,
) -> Option<Vec<Mechanism>> {
    let configured = scope.get("sasl.enabled.mechanisms")?;
    // This is Kafka's default, which asks for nothing on a listener without SASL.
    if !protocol.requires_sasl() && configured.text.eq_ignore_ascii_case("GSSAPI") {
        let reason = "GSSAPI is not supported, so the default mechanisms are offered";
        report.note_no_effect(reason, &configured.name);
        return None;
    }
    let mut mechanisms = Vec::new();
    for name in configured.elements().map(str::to_ascii_uppercase) {
        match Mechanism::from_name(&name) {
            Some(mechanism) if mechanisms.contains(&mechanism) => {}
            Some(mechanism) => mechanisms.push(mechanism),
            None if name == "GSSAPI" => {
                report.add_warning(format!(
                    "{}: GSSAPI is not supported and stays off",
                    configured.name
                ));
            }
            None => {
                mechanisms.clear();
                break;
            }
        }
    }
    if mechanisms.is_empty() {
        let constraint = "some of PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 and OAUTHBEARER; Kerberos (GSSAPI) is not supported";
        report.reject(configured.invalid(constraint));
    }
    Some(mechanisms)
}

/// Returns the session lifetime. If mechanisms have different ones, the shortest applies to all.
pub(super) fn max_reauth_ms(scope: Scope<'_>, report: &mut Report) -> Option<u64> {
    const SETTING: &str = "connections.max.reauth.ms";
    let mut configured: Vec<_> = scope.all(SETTING).map(|it| &it.configured).collect();
    if scope.all(SETTING).all(|it| it.mechanism.is_some()) {
        configured.extend(scope.layer.kafka(SETTING));
    }
    let lifetimes = configured
        .iter()
        .filter_map(|it| it.text.parse::<u64>().ok());
    let shortest = lifetimes.filter(|ms| *ms > 0).min()?;
    if shortest <= SHORT_REAUTH_MS {
        report.add_warning(format!(
            "{SETTING} is so short that some clients re-authenticate before every request"
        ));
    }
    Some(shortest)
}
