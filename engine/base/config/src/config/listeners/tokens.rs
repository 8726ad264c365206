//! Combines the `sasl.oauthbearer.*` settings of all listeners. A broker has one issuer.

use millrace_security::sasl::Mechanism;
use millrace_security::token::IssuerSettings;

use super::super::keys::Config;
use super::super::sourced::Report;
use super::scope::Scope;
use super::{KafkaListener, ListenerProtocol};
use crate::catalogue;

/// The setting that enables OAUTHBEARER.
pub(super) const KEYS_URL: &str = "sasl.oauthbearer.jwks.endpoint.url";

/// Stores the listeners' token settings under their names without a prefix, and validates them.
pub(super) fn resolve(
    config: &mut Config,
    listeners: &[(Scope<'_>, &KafkaListener)],
    report: &mut Report,
) {
    let enables_tokens = |listener: &KafkaListener| {
        let mechanisms = listener.mechanisms.as_ref();
        listener.protocol.allows_sasl()
            && mechanisms.is_none_or(|it| it.contains(&Mechanism::OauthBearer))
    };
    let token_listeners: Vec<_> = listeners
        .iter()
        .filter(|(_, it)| enables_tokens(it))
        .collect();
    let settings = catalogue::brokers().filter(|it| it.no_effect_reason().is_none());
    let names = settings.map(|setting| setting.row.name);
    for name in names.filter(|name| name.starts_with("sasl.oauthbearer.")) {
        for (scope, _) in listeners.iter().filter(|(_, it)| !enables_tokens(it)) {
            if let Some(unused) = scope.override_value(name) {
                report.note_no_effect("their listener does not enable OAUTHBEARER", &unused.name);
            }
        }
        let Some(listener_value) = token_listeners
            .iter()
            .find_map(|(scope, _)| scope.override_value(name))
        else {
            continue;
        };
        let differs = |scope: &Scope<'_>| {
            scope
                .get(name)
                .is_none_or(|it| it.text != listener_value.text)
        };
        if let Some((other, _)) = token_listeners.iter().find(|(scope, _)| differs(scope)) {
            report.reject(listener_value.rejected(format!(
                "the listener {} also enables OAUTHBEARER and has another value, but a broker has one issuer; set {name} without a prefix",
                other.listener
            )));
        }
        config
            .settings_of_kafka
            .insert(name, listener_value.text.clone());
    }
    let configured = |name: &str| config.settings_of_kafka.get(name).map(String::as_str);
    for error in IssuerSettings::parse(configured)
        .err()
        .into_iter()
        .flatten()
    {
        report.conflict(error.to_string());
    }
    if !config.has_issuer() {
        for (scope, listener) in token_listeners {
            check_without_issuer(*scope, listener, report);
        }
    }
}

fn check_without_issuer(scope: Scope<'_>, listener: &KafkaListener, report: &mut Report) {
    let (Some(configured), Some(mechanisms)) =
        (scope.get("sasl.enabled.mechanisms"), &listener.mechanisms)
    else {
        return;
    };
    let reason = format!("OAUTHBEARER needs {KEYS_URL}; unsigned tokens are not accepted");
    // The adaptive port requires logins only if there is a way to log in.
    match mechanisms.len() == 1 || listener.protocol == ListenerProtocol::Adaptive {
        true => report.reject(configured.rejected(reason)),
        false => report.add_warning(format!("{}: {reason}", configured.name)),
    }
}
