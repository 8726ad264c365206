//! Converts environment variables to settings.
//!
//! `KAFKA_X` follows the rule of Apache's and Confluent's images, and `KAFKA_CFG_X` that of
//! Bitnami's. Variables that those images interpret themselves are left to `images`.

use std::collections::BTreeMap;

use millrace_model::sort;

use super::error::Source;
use super::hints::implies_protection;
use super::keys::Key;
use super::sourced::{Origin, SourcedValue};
use super::{images, jaas, older_kafka, properties};

const MILLRACE_PREFIX: &str = "MILLRACE_";
const KAFKA_PREFIX: &str = "KAFKA_";
pub(super) const BITNAMI_PREFIX: &str = "KAFKA_CFG_";

/// `MILLRACE_` variables that are not keys: the path of the configuration file, and variables of
/// the client tools and tests.
const OTHER_VARIABLES: [&str; 10] = [
    "MILLRACE_BIN",
    "MILLRACE_BROKER",
    "MILLRACE_CA",
    "MILLRACE_CONFIG",
    "MILLRACE_CREDENTIALS",
    "MILLRACE_KNOWN_BROKERS",
    "MILLRACE_PASSWORD",
    "MILLRACE_TEST_KERNEL",
    "MILLRACE_TRUST",
    "MILLRACE_USER",
];

/// `KAFKA_` variables that configure Kafka's scripts and the JVM.
const NOT_PROPERTIES: [&str; 11] = [
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_HOME",
    "KAFKA_JMX_HOSTNAME",
    "KAFKA_JMX_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_LOG4J_LOGGERS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_LOG4J_ROOT_LOGLEVEL",
    "KAFKA_TOOLS_LOG4J_LOGLEVEL",
    "KAFKA_VERSION",
];

impl Key {
    /// Returns the environment variable that sets this key.
    #[must_use]
    pub fn variable(&self) -> String {
        variable_of(self.name)
    }

    /// Returns the flag that sets this key, without the leading dashes.
    #[must_use]
    pub fn flag(&self) -> String {
        self.name.replace('.', "-")
    }
}

/// Returns the `MILLRACE_` variable that sets a key.
pub(super) fn variable_of(key: &str) -> String {
    format!("{MILLRACE_PREFIX}{}", key.replace('.', "_").to_uppercase())
}

/// Returns the settings in `MILLRACE_` variables.
pub(super) fn millrace_settings(environment: &BTreeMap<String, String>) -> Vec<SourcedValue> {
    let setting = |(variable, text): (&String, &String)| {
        let name = variable.strip_prefix(MILLRACE_PREFIX)?;
        // The broker's variables are uppercase, so a name with lowercase letters is not converted.
        let name = match name.contains(char::is_lowercase) {
            true => name.to_owned(),
            false => property_name(name),
        };
        let source = Source::Environment(variable.clone());
        let is_other = OTHER_VARIABLES.contains(&variable.as_str());
        (!is_other).then(|| SourcedValue::new(&name, text, source, Origin::MillraceVariable))
    };
    environment.iter().filter_map(setting).collect()
}

/// Returns the settings in `KAFKA_` variables. Those with `KAFKA_CFG_` come last, so that they take
/// precedence.
pub(super) fn kafka_settings(environment: &BTreeMap<String, String>) -> Vec<SourcedValue> {
    let mut variables: Vec<_> = environment.iter().collect();
    sort::by_key(&mut variables, |(variable, _)| {
        variable.starts_with(BITNAMI_PREFIX)
    });
    let setting = |(variable, text): (&String, &String)| {
        let name = variable.strip_prefix(BITNAMI_PREFIX);
        let name = name.or_else(|| variable.strip_prefix(KAFKA_PREFIX))?;
        let is_skipped = text.trim().is_empty()
            || NOT_PROPERTIES.contains(&variable.as_str())
            || images::interprets(variable)
            || is_service_link(variable, text);
        (!is_skipped).then(|| {
            let source = Source::Environment(variable.clone());
            // The images write the value into a properties file, where Java's escapes apply.
            let text = properties::value(text);
            SourcedValue::new(&property_name(name), &text, source, Origin::KafkaVariable)
        })
    };
    variables.into_iter().filter_map(setting).collect()
}

/// Returns the variable that a line of a file sets, if the variable would set listeners or protect
/// the broker. The line may be copied from a shell script or a YAML list.
pub(super) fn protective_variable(line: &SourcedValue) -> Option<String> {
    let (variable, text) = match line.name.as_str() {
        "export" | "-" => line.text.split_once('=')?,
        name => (name, line.text.as_str()),
    };
    let variable = variable.trim_matches(['"', '\'', ' ']).to_ascii_uppercase();
    let prefixes = [BITNAMI_PREFIX, KAFKA_PREFIX, MILLRACE_PREFIX];
    let name = property_name(
        prefixes
            .into_iter()
            .find_map(|it| variable.strip_prefix(it))?,
    );
    let is_protective = match name.as_str() {
        "opts" => text.contains(jaas::FILE),
        "client.users" | "client.users.file" | "http" | "kafka" | "quic" => true,
        other => implies_protection(other) && older_kafka::advice_for(other).is_none(),
    };
    let has_effect = !text.trim().is_empty() && !is_service_link(&variable, text);
    (is_protective && has_effect).then_some(variable)
}

/// Converts a variable's name without its prefix: `___` is a dash, `__` an underscore and `_` a
/// dot. Bitnami has no escapes, and needs none, because the names of listeners and mechanisms are
/// matched regardless of their separators.
fn property_name(variable: &str) -> String {
    let dotted = variable.to_lowercase().replace('_', ".");
    dotted.replace("...", "-").replace("..", "_")
}

/// Returns whether Kubernetes or Docker added the variable to describe a service, as in
/// `KAFKA_PORT=tcp://10.0.0.1:9092`.
pub(super) fn is_service_link(variable: &str, text: &str) -> bool {
    let is_url = ["tcp://", "udp://", "sctp://"]
        .iter()
        .any(|scheme| text.starts_with(scheme));
    let mut after_port = variable.split("_PORT_").skip(1);
    variable.ends_with("_SERVICE_HOST")
        || variable.contains("_SERVICE_PORT")
        || (variable.ends_with("_PORT") && is_url)
        || after_port.any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn underscores_encode_dots_underscores_and_dashes() {
        assert_eq!(
            property_name("LISTENER_NAME_SASL__SSL_SCRAM___SHA___256_SASL_JAAS_CONFIG"),
            "listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config"
        );
    }

    #[test]
    fn variables_of_services_are_recognized() {
        for (variable, text, is_link) in [
            ("KAFKA_PORT", "tcp://10.0.0.1:9092", true),
            ("KAFKA_SSL_PORT_9093_TCP_ADDR", "10.0.0.1", true),
            ("KAFKA_SSL_SERVICE_HOST", "10.0.0.1", true),
            ("KAFKA_SERVICE_PORT_CLIENT", "9092", true),
            ("KAFKA_JMX_PORT", "9101", false),
            ("KAFKA_SASL_KERBEROS_SERVICE_NAME", "kafka", false),
        ] {
            assert_eq!(is_service_link(variable, text), is_link, "{variable}");
        }
    }
}
