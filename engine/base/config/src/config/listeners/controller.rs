//! Finds the password with which a Kafka node logs in on a SASL controller listener.

use std::path::Path;

use millrace_net::tls::Password;

use super::super::images::Images;
use super::super::sourced::{Layer, Report};
use super::super::{file, from_kafka, jaas};
use super::sasl::SERVER_SECTION;
use super::scope::{PREFIX, dotted};
use super::table::Table;

const MECHANISM: &str = "sasl.mechanism.controller.protocol";

const HINT: &str = "or create certificates with `millctl certs`";

/// Returns the `password` in the listener's own `sasl.jaas.config`, or else in the JAAS file, or
/// else `KAFKA_CONTROLLER_PASSWORD`. The listener's setting is removed from `layer`.
///
/// # Errors
/// The mechanism has no passwords, or no usable password is configured.
pub(in super::super) fn controller_password(
    layer: &mut Layer,
    table: &Table,
    images: &Images,
    report: &mut Report,
) -> Result<Password, String> {
    let mechanism = layer.kafka(MECHANISM).map(|it| it.text.to_lowercase());
    let mechanism = mechanism.unwrap_or_default();
    let class = match mechanism.as_str() {
        "plain" => jaas::PLAIN_MODULE,
        "scram-sha-256" | "scram-sha-512" => jaas::SCRAM_MODULE,
        _ => {
            return Err(format!(
                "the controller listener uses SASL, so the brokers need a shared password; set {MECHANISM} to PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512, {HINT}"
            ));
        }
    };
    report.mark_used(MECHANISM);
    let listener = table.controller.names.first();
    let listener = listener.map(|it| it.to_lowercase()).unwrap_or_default();
    let setting = format!("{PREFIX}{listener}.{mechanism}.{}", jaas::INLINE);
    let is_own = |name: &str| dotted(name) == dotted(&setting);
    let overrides = layer.prefixed.extract_if(.., |it| is_own(&it.name));
    let modules = match overrides.max_by_key(|configured| configured.origin) {
        Some(configured) => {
            let modules = jaas::parse_modules(from_kafka::value_of(&configured, jaas::INLINE));
            Some(modules.map_err(|reason| format!("{setting}: {reason}"))?)
        }
        None => modules_in_file(layer, &listener),
    };
    let password = match modules {
        Some(modules) => jaas::own_password(&modules, class),
        None => images
            .controller_password(report)
            .map(|it| Password::new(it.text)),
    };
    let is_usable = |it: &Password| !it.expose().is_empty() && !jaas::is_placeholder(it);
    password.filter(is_usable).ok_or_else(|| {
        format!(
            "the controller listener uses SASL, so the brokers need a shared password; add password=\"...\" to {setting}, {HINT}"
        )
    })
}

/// Returns the listener's section of the JAAS file. The listeners for clients report its errors.
fn modules_in_file(layer: &Layer, listener: &str) -> Option<Vec<jaas::Module>> {
    let text = file::read_secret(Path::new(&layer.kafka(jaas::FILE)?.text)).ok()?;
    let mut sections = jaas::parse_file(&text).ok()?;
    let position = |name: &str| {
        sections
            .iter()
            .position(|it| it.name.eq_ignore_ascii_case(name))
    };
    let at =
        position(&format!("{listener}.{SERVER_SECTION}")).or_else(|| position(SERVER_SECTION))?;
    Some(sections.swap_remove(at).modules)
}
