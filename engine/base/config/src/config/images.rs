//! The variables that the container images of Apache, Confluent, Bitnami and Debezium interpret
//! themselves, converted to the settings that their start scripts would write.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use millrace_model::spelling;

use super::error::Source;
use super::keys::KEYS;
use super::listeners::{PREFIX, Table};
use super::sourced::{Layer, Origin, Report, SourcedValue};
use super::variables::BITNAMI_PREFIX;
use super::{file, jaas, properties};
use crate::catalogue;

/// The directory of key stores and password files in Apache's and Confluent's images.
const SECRETS: &str = "/etc/kafka/secrets";

/// The directories of Bitnami's certificates, in order of preference.
const BITNAMI_CERTIFICATES: [&str; 2] = [
    "/opt/bitnami/kafka/config/certs",
    "/bitnami/kafka/config/certs",
];

/// JVM options that restrict the TLS of a server.
const JVM_TLS_LIMITS: [&str; 3] = [
    "-Djdk.tls.server.",
    "-Djdk.tls.disabledAlgorithms",
    "-Djdk.tls.namedGroups",
];

/// A shell command that Bitnami's image runs to obtain `controller.quorum.voters`.
const VOTERS_COMMAND: &str = "KAFKA_CONTROLLER_QUORUM_VOTERS_COMMAND";

const CONTROLLER_PASSWORD: [&str; 2] = [
    "KAFKA_CONTROLLER_PASSWORD",
    "KAFKA_CONTROLLER_PASSWORD_FILE",
];

const INTERPRETED: [&str; 25] = [
    "KAFKA_ADVERTISED_HOST_NAME",
    "KAFKA_ADVERTISED_PORT",
    "KAFKA_CERTIFICATE_PASSWORD",
    "KAFKA_CERTIFICATE_PASSWORD_FILE",
    "KAFKA_CERTS_DIR",
    "KAFKA_CLIENT_PASSWORDS",
    "KAFKA_CLIENT_PASSWORDS_FILE",
    "KAFKA_CLIENT_USERS",
    "KAFKA_CLIENT_USERS_FILE",
    CONTROLLER_PASSWORD[0],
    CONTROLLER_PASSWORD[1],
    VOTERS_COMMAND,
    "KAFKA_CREATE_TOPICS",
    "KAFKA_INITIAL_CONTROLLERS",
    "KAFKA_INITIAL_CONTROLLERS_FILE",
    "KAFKA_KRAFT_CLUSTER_ID",
    "KAFKA_OPTS",
    "KAFKA_SSL_KEYSTORE_CREDENTIALS",
    "KAFKA_SSL_KEYSTORE_FILENAME",
    "KAFKA_SSL_KEY_CREDENTIALS",
    "KAFKA_SSL_TRUSTSTORE_CREDENTIALS",
    "KAFKA_SSL_TRUSTSTORE_FILENAME",
    "KAFKA_TLS_CLIENT_AUTH",
    "KAFKA_TLS_TRUSTSTORE_FILE",
    "KAFKA_TLS_TYPE",
];

/// Variables without a prefix. Other programs use these names too, so they are read only if there
/// is another sign that the environment was written for a Kafka image.
const UNPREFIXED: [&str; 7] = [
    "ADVERTISED_HOST_NAME",
    "ADVERTISED_PORT",
    "BROKER_ID",
    "CLUSTER_ID",
    "CREATE_TOPICS",
    "NODE_ID",
    "NODE_ROLE",
];

/// Returns whether a `KAFKA_` variable is interpreted here and is not a property.
pub(super) fn interprets(variable: &str) -> bool {
    INTERPRETED.contains(&variable) || listener_of_client_auth(variable).is_some()
}

/// Returns the listener in Bitnami's `KAFKA_TLS_<LISTENER>_CLIENT_AUTH`.
fn listener_of_client_auth(variable: &str) -> Option<&str> {
    let rest = variable.strip_prefix("KAFKA_TLS_")?;
    rest.strip_suffix("_CLIENT_AUTH")
}

/// The images' own variables that are set.
#[derive(Clone, Default)]
pub(super) struct Images {
    variables: BTreeMap<String, String>,
    is_bitnami: bool,
}

/// Omits the values, which include passwords.
impl fmt::Debug for Images {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.variables.keys()).finish()
    }
}

impl Images {
    /// Selects the images' variables. `kafka_properties` are the properties among the `KAFKA_` variables.
    pub(super) fn new(
        environment: &BTreeMap<String, String>,
        kafka_properties: &[SourcedValue],
    ) -> Self {
        let is_setting = |configured: &SourcedValue| {
            catalogue::broker(&configured.name).is_some()
                || KEYS.iter().any(|key| key.name == configured.name)
        };
        let is_compatible_image = environment
            .get("MILLRACE_LOG_KAFKA_READY_LINES")
            .is_some_and(|text| spelling::boolean(text) == Some(true));
        let reads_unprefixed = is_compatible_image || kafka_properties.iter().any(is_setting);
        let is_read = |(variable, text): &(&String, &String)| {
            let is_unprefixed = UNPREFIXED.contains(&variable.as_str());
            !text.trim().is_empty() && (interprets(variable) || (reads_unprefixed && is_unprefixed))
        };
        let to_owned =
            |(variable, text): (&String, &String)| (variable.clone(), text.trim().to_owned());
        let bitnami_prefixes = [
            BITNAMI_PREFIX,
            "KAFKA_TLS_TYPE",
            "KAFKA_CERTIFICATE_PASSWORD",
        ];
        let has_bitnami_prefix =
            |variable: &String| bitnami_prefixes.iter().any(|it| variable.starts_with(it));
        Self {
            variables: environment.iter().filter(is_read).map(to_owned).collect(),
            is_bitnami: environment.keys().any(has_bitnami_prefix),
        }
    }

    /// Returns the settings that do not depend on the listeners.
    pub(super) fn general_settings(&self, report: &mut Report) -> Vec<SourcedValue> {
        let renamed = [
            ("BROKER_ID", "node.id"),
            ("NODE_ID", "node.id"),
            ("CLUSTER_ID", "cluster.id"),
            ("KAFKA_KRAFT_CLUSTER_ID", "cluster.id"),
            ("CREATE_TOPICS", "bootstrap.topics"),
            ("KAFKA_CREATE_TOPICS", "bootstrap.topics"),
        ];
        let renamed = renamed.into_iter();
        let mut settings: Vec<_> = renamed
            .filter_map(|(variable, name)| self.setting(variable, name))
            .collect();
        if let Some(role) = self.setting("NODE_ROLE", "process.roles") {
            settings.push(match role.text.to_ascii_lowercase().as_str() {
                "combined" => role.with_text("broker,controller"),
                other => role.with_text(other),
            });
        }
        for prefix in ["", "KAFKA_"] {
            let variable = format!("{prefix}ADVERTISED_HOST_NAME");
            if let Some(host) = self.setting(&variable, "advertised.listeners") {
                let port = self.text("KAFKA_ADVERTISED_PORT");
                let port = port.or(self.text("ADVERTISED_PORT")).unwrap_or("9092");
                settings.push(host.with_text(format!("{}:{port}", host.text)));
            }
        }
        if self.text(VOTERS_COMMAND).is_some() {
            let reason =
                "the broker runs no commands; set KAFKA_CFG_CONTROLLER_QUORUM_VOTERS instead";
            report.conflict(format!("{VOTERS_COMMAND}: {reason}"));
        }
        for variable in CONTROLLER_PASSWORD
            .iter()
            .filter(|it| self.text(it).is_some())
        {
            let reason = "it applies only to several voters with a SASL_PLAINTEXT controller listener that has no JAAS configuration";
            report.note_no_effect(reason, variable);
        }
        settings.extend(self.initial_controllers(report));
        settings.extend(self.jaas_file(report));
        settings
    }

    /// Returns Bitnami's password for the controller listener.
    pub(super) fn controller_password(&self, report: &mut Report) -> Option<SourcedValue> {
        for variable in CONTROLLER_PASSWORD {
            report.mark_used(variable);
        }
        self.setting_or_file(CONTROLLER_PASSWORD[0], jaas::INLINE, report)
    }

    /// Converts the first voters of a dynamic quorum, `id@host:port:directory`, to static voters.
    fn initial_controllers(&self, report: &mut Report) -> Option<SourcedValue> {
        let name = "controller.quorum.voters";
        let configured = self.setting_or_file("KAFKA_INITIAL_CONTROLLERS", name, report)?;
        let voters = configured.elements();
        let voters = voters.map(|it| it.rsplit_once(':').map_or(it, |(voter, _)| voter));
        let voters = voters.collect::<Vec<_>>().join(",");
        (!voters.is_empty()).then(|| configured.with_text(voters))
    }

    /// Returns the settings for key stores and users, which depend on the listeners' protocols.
    pub(super) fn security(
        &self,
        table: &Table,
        layer: &Layer,
        report: &mut Report,
    ) -> Vec<SourcedValue> {
        let mut settings = self.bitnami_users(report);
        settings.extend(self.bitnami_client_auth());
        if !table.has_tls_listener() {
            let unused = ["KAFKA_SSL_KEYSTORE_FILENAME", "KAFKA_TLS_TYPE"];
            for variable in unused.iter().filter(|it| self.text(it).is_some()) {
                report.note_no_effect("no listener has the protocol SSL or SASL_SSL", variable);
            }
            return settings;
        }
        if self.is_bitnami {
            settings.extend(self.bitnami_tls(layer, report));
        }
        settings.extend(self.secrets(layer, report));
        settings
    }

    fn text(&self, variable: &str) -> Option<&str> {
        let text = self.variables.get(variable)?;
        Some(match variable.ends_with("_PASSWORD") {
            true => text,
            false => properties::unquoted(text),
        })
    }

    /// Returns a variable as the setting `name`, with the precedence of a default.
    fn setting(&self, variable: &str, name: &str) -> Option<SourcedValue> {
        let source = Source::Environment(variable.to_owned());
        let text = self.text(variable)?;
        Some(SourcedValue::new(name, text, source, Origin::Image))
    }

    /// Returns a variable, or the content of the file in its `_FILE` twin, as the setting `name`.
    fn setting_or_file(
        &self,
        variable: &str,
        name: &str,
        report: &mut Report,
    ) -> Option<SourcedValue> {
        match self.setting(&format!("{variable}_FILE"), name) {
            Some(file) => content_of(&file, report),
            None => self.setting(variable, name),
        }
    }

    fn jaas_file(&self, report: &mut Report) -> Option<SourcedValue> {
        let options = self.setting("KAFKA_OPTS", jaas::FILE)?;
        let mut file = None;
        for option in options.text.split_whitespace().map(properties::unquoted) {
            match option.strip_prefix("-Djava.security.auth.login.config=") {
                // With a second `=`, Java reads no other file.
                Some(path) => file = Some(properties::unquoted(path.trim_start_matches('='))),
                None if JVM_TLS_LIMITS.iter().any(|it| option.starts_with(it)) => {
                    let reason = "the JVM's TLS options cannot be obeyed; use ssl.enabled.protocols and ssl.cipher.suites";
                    report.conflict(format!("KAFKA_OPTS: {reason}"));
                }
                None => {}
            }
        }
        let path = file?;
        Some(options.with_text(path.strip_prefix("file:").unwrap_or(path)))
    }

    /// Converts the `_FILENAME` and `_CREDENTIALS` variables of Apache's and Confluent's images.
    fn secrets(&self, layer: &Layer, report: &mut Report) -> Vec<SourcedValue> {
        let mut configured = layer.others.values().chain(&layer.prefixed);
        let requests_certificates = configured.any(|it| {
            it.name.ends_with("ssl.client.auth") && it.text.to_lowercase().contains("requ")
        });
        // With `SSL://` among the advertised listeners, the images overwrite these settings.
        let advertised = layer.kafka("advertised.listeners");
        let origin = match advertised.is_some_and(|it| it.text.contains("SSL://")) {
            true => Origin::KafkaVariable,
            false => Origin::Image,
        };
        let mut settings = Vec::new();
        for (variable, name) in [
            ("KAFKA_SSL_KEYSTORE_FILENAME", "ssl.keystore.location"),
            ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "ssl.keystore.password"),
            ("KAFKA_SSL_KEY_CREDENTIALS", "ssl.key.password"),
            ("KAFKA_SSL_TRUSTSTORE_FILENAME", "ssl.truststore.location"),
            (
                "KAFKA_SSL_TRUSTSTORE_CREDENTIALS",
                "ssl.truststore.password",
            ),
        ] {
            let is_needed = (requests_certificates || !name.contains("truststore"))
                && (origin == Origin::KafkaVariable || layer.kafka(name).is_none());
            let Some(configured) = self.setting(variable, name).filter(|_| is_needed) else {
                continue;
            };
            let path = Path::new(SECRETS).join(&configured.text);
            let file = configured.with_text(path.display().to_string());
            let file = SourcedValue { origin, ..file };
            settings.extend(match name.ends_with(".password") {
                true => content_of(&file, report),
                false => Some(file),
            });
        }
        settings
    }

    fn bitnami_users(&self, report: &mut Report) -> Vec<SourcedValue> {
        let users = self.setting_or_file("KAFKA_CLIENT_USERS", jaas::INLINE, report);
        let passwords = self.setting_or_file("KAFKA_CLIENT_PASSWORDS", jaas::INLINE, report);
        let (names, password_list) = (
            bitnami_list(users.as_ref()),
            bitnami_list(passwords.as_ref()),
        );
        if names.len() != password_list.len() {
            report.conflict(format!(
                "KAFKA_CLIENT_USERS names {} users, but KAFKA_CLIENT_PASSWORDS has {} passwords",
                names.len(),
                password_list.len()
            ));
            return Vec::new();
        }
        let Some(users) = &users else {
            return Vec::new();
        };
        let mechanisms = SourcedValue {
            name: "sasl.enabled.mechanisms".to_owned(),
            ..users.with_text("PLAIN,SCRAM-SHA-256,SCRAM-SHA-512")
        };
        let module = jaas::plain_module(names.into_iter().zip(password_list));
        vec![users.with_text(module), mechanisms]
    }

    fn bitnami_client_auth(&self) -> Vec<SourcedValue> {
        let setting = |variable: &String| {
            let name = match listener_of_client_auth(variable) {
                Some(listener) => format!("{PREFIX}{}.ssl.client.auth", listener.to_lowercase()),
                None if variable == "KAFKA_TLS_CLIENT_AUTH" => "ssl.client.auth".to_owned(),
                None => return None,
            };
            Some(SourcedValue {
                origin: Origin::KafkaVariable,
                ..self.setting(variable, &name)?
            })
        };
        self.variables.keys().filter_map(setting).collect()
    }

    /// Returns the TLS defaults of Bitnami's image. It requires client certificates unless it is
    /// configured otherwise, wherever the key comes from.
    fn bitnami_tls(&self, layer: &Layer, report: &mut Report) -> Vec<SourcedValue> {
        let mut configured = layer.others.values().chain(&layer.prefixed);
        let has_store = configured.any(|it| {
            it.name.ends_with("ssl.keystore.location") || it.name.ends_with("ssl.keystore.key")
        });
        let has_own_certificate = !layer.is_default("tls.certificate.file");
        let has_bitnami_listeners = layer.kafka("listeners").is_some_and(is_bitnami_variable);
        if (has_store || has_own_certificate) && !has_bitnami_listeners {
            return Vec::new();
        }
        let mut settings = self.bitnami_stores(report);
        // Millrace's own files replace those of Bitnami that are not mounted.
        let is_replaced = |file: &SourcedValue, own: &str| {
            !layer.is_default(own) && !Path::new(&file.text).exists()
        };
        settings.retain(|it| match it.name.as_str() {
            "ssl.keystore.location" | "ssl.keystore.key.file" => {
                !has_store && !is_replaced(it, "tls.certificate.file")
            }
            "ssl.truststore.location" => {
                layer.kafka("ssl.truststore.certificates").is_none()
                    && !is_replaced(it, "tls.client.ca.file")
            }
            _ => true,
        });
        let source = Source::Environment("the default of KAFKA_TLS_CLIENT_AUTH".to_owned());
        let required = SourcedValue::new("ssl.client.auth", "required", source, Origin::Image);
        settings.push(required);
        settings
    }

    fn bitnami_stores(&self, report: &mut Report) -> Vec<SourcedValue> {
        let source = Source::Environment("KAFKA_TLS_TYPE".to_owned());
        let configured =
            |name: &str, text: &str| SourcedValue::new(name, text, source.clone(), Origin::Image);
        let file = |name: &str, file: &str| {
            configured(name, &self.bitnami_file(file).display().to_string())
        };
        let kind = self.text("KAFKA_TLS_TYPE").unwrap_or("JKS");
        let mut passwords = vec!["ssl.key.password"];
        let mut settings = match kind.to_ascii_uppercase().as_str() {
            "JKS" => {
                passwords.extend(["ssl.keystore.password", "ssl.truststore.password"]);
                vec![
                    file("ssl.keystore.location", "kafka.keystore.jks"),
                    file("ssl.truststore.location", "kafka.truststore.jks"),
                ]
            }
            "PEM" => vec![
                file("ssl.keystore.location", "kafka.keystore.pem"),
                file("ssl.keystore.key.file", "kafka.keystore.key"),
                file("ssl.truststore.location", "kafka.truststore.pem"),
            ],
            _ => {
                report.reject(configured("ssl.keystore.type", kind).invalid("JKS or PEM"));
                return Vec::new();
            }
        };
        settings.extend(self.setting("KAFKA_TLS_TRUSTSTORE_FILE", "ssl.truststore.location"));
        for name in passwords {
            settings.extend(self.setting_or_file("KAFKA_CERTIFICATE_PASSWORD", name, report));
        }
        settings
    }

    /// Returns the path of a mounted certificate file, or where it should be if it is missing.
    fn bitnami_file(&self, name: &str) -> PathBuf {
        if let Some(directory) = self.text("KAFKA_CERTS_DIR") {
            return Path::new(directory).join(name);
        }
        let [preferred, other] = BITNAMI_CERTIFICATES.map(|it| Path::new(it).join(name));
        match !preferred.exists() && other.exists() {
            true => other,
            false => preferred,
        }
    }
}

/// Returns whether a setting comes from a `KAFKA_CFG_` variable.
pub(super) fn is_bitnami_variable(configured: &SourcedValue) -> bool {
    matches!(&configured.source, Source::Environment(it) if it.starts_with(BITNAMI_PREFIX))
}

/// Splits a list at commas, semicolons and white space.
fn bitnami_list(configured: Option<&SourcedValue>) -> Vec<&str> {
    let text = configured.map_or("", |configured| &configured.text);
    let elements = text.split(|c: char| c == ',' || c == ';' || c.is_whitespace());
    elements.filter(|element| !element.is_empty()).collect()
}

/// Replaces the path in `configured` with the content of that file.
fn content_of(configured: &SourcedValue, report: &mut Report) -> Option<SourcedValue> {
    match file::read_secret(Path::new(&configured.text)) {
        Ok(text) => Some(configured.with_text(text.trim())),
        Err(reason) => {
            report.reject(configured.rejected(reason));
            None
        }
    }
}
