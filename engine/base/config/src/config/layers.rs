//! Collects the sources of a configuration and builds it.
//!
//! Nothing is interpreted before [`Layers::build`], so settings that belong together may come from
//! different sources, and all errors are reported at once.

use std::collections::BTreeMap;
use std::path::Path;

use millrace_model::SettingError;

use super::effective::Effective;
use super::error::{ConfigError, Source};
use super::file::{self, FileFormat};
use super::from_kafka;
use super::hints::closest_key;
use super::images::Images;
use super::keys::{Config, KEYS};
use super::listeners::{self, Table};
use super::sourced::{Layer, Origin, Report, SourcedValue};
use super::{directories, quorum, stores, variables};
use crate::catalogue;

/// The keys that the constraints of a cluster member involve.
const CLUSTER_KEYS: [&str; 8] = [
    "advertised.quic",
    "cluster.id",
    "controller.quorum.voters",
    "node.id",
    "quic",
    "tls.ca.file",
    "tls.certificate.file",
    "tls.key.file",
];

/// The sources of a configuration. Flags override `MILLRACE_*` variables, which override Kafka's
/// variables, which override the file.
#[derive(Clone, Debug, Default)]
pub struct Layers {
    defaults: Layer,
    entries: Vec<SourcedValue>,
    images: Images,
    /// The path of the configuration file, if the file is empty.
    empty_file: Option<String>,
    checks_certificates: bool,
}

impl Layers {
    /// Replaces built-in defaults.
    #[must_use]
    pub fn defaults(
        mut self,
        defaults: impl IntoIterator<Item = (&'static str, &'static str)>,
    ) -> Self {
        for (key, text) in defaults {
            let configured = SourcedValue::new(key, text, Source::Default, Origin::Default);
            self.defaults.replace(key, configured);
        }
        self
    }

    /// Adds the TOML or Kafka properties file at `path`.
    ///
    /// # Errors
    /// The file cannot be read or is in neither format.
    pub fn file(mut self, path: &Path) -> Result<Self, ConfigError> {
        let text = file::read(path)?;
        self.empty_file = text.trim().is_empty().then(|| path.display().to_string());
        self.toml(&text, path)
    }

    /// Adds the text of a configuration file that was read from `path`.
    ///
    /// # Errors
    /// The text is neither TOML nor properties.
    pub fn toml(mut self, text: &str, path: &Path) -> Result<Self, ConfigError> {
        let content = file::parse_content(text, path)?;
        let origin = match content.format {
            FileFormat::Toml => Origin::Toml,
            FileFormat::Properties => Origin::Properties,
        };
        for (name, text) in &content.entries {
            let source = Source::File(path.to_owned());
            self.entries
                .push(SourcedValue::new(name, text, source, origin));
        }
        Ok(self)
    }

    /// Adds the `MILLRACE_*` variables and the variables of Kafka's container images.
    #[must_use]
    pub fn environment(mut self, variables: impl IntoIterator<Item = (String, String)>) -> Self {
        let variables: BTreeMap<String, String> = variables.into_iter().collect();
        let kafka_properties = variables::kafka_settings(&variables);
        self.images = Images::new(&variables, &kafka_properties);
        self.entries.extend(kafka_properties);
        self.entries
            .extend(variables::millrace_settings(&variables));
        self
    }

    /// Adds the value of a flag.
    ///
    /// # Errors
    /// The key is unknown.
    pub fn flag(mut self, key: &str, text: &str) -> Result<Self, ConfigError> {
        let source = Source::Flag(key.replace('.', "-"));
        let is_known = KEYS.iter().any(|entry| entry.name == key)
            || catalogue::broker(key).is_some()
            || key.starts_with(listeners::PREFIX);
        if !is_known {
            return Err(ConfigError::UnknownKey {
                key: key.to_owned(),
                source_of_value: source,
                closest: closest_key(key),
            });
        }
        self.entries
            .push(SourcedValue::new(key, text, source, Origin::Flag));
        Ok(self)
    }

    /// Makes [`Self::build`] load the key stores and trust stores, and report their errors too.
    #[must_use]
    pub fn with_certificate_checks(mut self) -> Self {
        self.checks_certificates = true;
        self
    }

    /// Parses and validates the configuration. Reads the JAAS file and files with passwords.
    ///
    /// # Errors
    /// A name is unknown, a value is invalid, settings conflict, or a setting asks for protection
    /// that the broker cannot give. Several errors are returned as [`ConfigError::Multiple`].
    pub fn build(self) -> Result<Effective, ConfigError> {
        let (mut layer, mut report) = (self.defaults, Report::default());
        if let Some(path) = &self.empty_file {
            report.add_warning(format!(
                "the configuration file {path} is empty, so the defaults apply"
            ));
        }
        let entries = from_kafka::without_unused_claims(&self.entries, &mut report);
        for configured in self
            .images
            .general_settings(&mut report)
            .iter()
            .chain(entries)
        {
            from_kafka::apply(configured, &mut layer, &mut report);
        }
        let table = Table::parse(&mut layer, &mut report);
        for configured in &self.images.security(&table, &layer, &mut report) {
            from_kafka::apply(configured, &mut layer, &mut report);
        }
        from_kafka::reject_placeholders(&layer, &self.entries, &mut report);
        let quorum = quorum::resolve(&mut layer, &table, &self.images, &mut report);
        directories::resolve(&mut layer, &mut report);
        from_kafka::cap_batch_size(&mut layer, &mut report);
        let mut config = Config::parse(&layer, &mut report);
        config.derives_peer_keys = quorum.derives_peer_keys;
        config.controller_password = quorum.controller_password;
        if config.prints_kafka_ready_lines {
            config.probe_address = quorum::probe_address(&table);
        }
        config.kafka_cluster_id = quorum.kafka_cluster_id;
        let prefixed = listeners::resolve(&mut config, &layer, &table, &mut report);
        listeners::confine_native_port(&mut config, &mut layer, &table, &mut report);
        stores::resolve(&mut config, &layer, &mut report);
        check(&config, &layer, &mut report);
        if report.are_valid(&CLUSTER_KEYS) {
            let node_id_is_set = !layer.is_default("node.id");
            if let Some(conflict) =
                config.membership_conflict(node_id_is_set, quorum.is_written_for_kafka)
            {
                report.conflict(conflict);
            }
        }
        if self.checks_certificates {
            listeners::check_files(&config, &layer, &mut report);
        }
        Ok(Effective {
            config,
            warnings: report.finish()?,
            has_empty_file: self.empty_file.is_some(),
            layer,
            prefixed,
        })
    }
}

/// Validates the topic defaults and the constraints between settings.
fn check(config: &Config, layer: &Layer, report: &mut Report) {
    let (defaults, errors) = config.resolve_topic_defaults();
    for (key, SettingError { reason, .. }) in errors {
        let configured = layer.effective(key);
        report.reject(ConfigError::TopicDefault {
            key: configured.name.clone(),
            text: configured.text.clone(),
            source_of_value: configured.source.clone(),
            why: reason,
        });
    }
    if config.tls_certificate.0.is_some() != config.tls_key.0.is_some() {
        report.conflict("tls.certificate.file and tls.key.file must be set together or not at all");
    }
    if config.shard_memory_bytes.0 < config.message_max_bytes.0 {
        report.conflict(
            "shard.memory.bytes is below message.max.bytes: a shard could not buffer a single batch",
        );
    }
    let directories = match config.data_dirs.0.as_slice() {
        [] => std::slice::from_ref(&config.data_dir),
        multiple => multiple,
    };
    if let Err(reason) = config.cordoned_log_dirs.check(directories) {
        report.reject(layer.effective("cordoned.log.dirs").rejected(reason));
    }
    if config.log_dir_failure_timeout.0.is_zero() {
        report.reject(
            layer
                .effective("log.dir.failure.timeout.ms")
                .invalid("a time greater than 0"),
        );
    }
    if config.otlp_interval.0.is_zero() {
        let expected = "an interval greater than 0; to disable exports, set otlp.endpoint = none";
        report.reject(layer.effective("otlp.interval.ms").invalid(expected));
    }
    if defaults.min_compaction_lag_ms > defaults.max_compaction_lag_ms {
        report.conflict(
            "log.cleaner.min.compaction.lag.ms is above log.cleaner.max.compaction.lag.ms",
        );
    }
    if let Some(conflict) = config.group_conflict() {
        report.conflict(conflict);
    }
    for conflict in config.replication_conflicts() {
        report.conflict(conflict);
    }
}
