//! Resolves the value of a broker setting and the values that it overrides.
//!
//! In order of precedence: dynamic per-broker, dynamic cluster-wide, static configuration, built-in
//! default.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use millrace_config::catalogue::{self, Kind, Unit};
use millrace_config::config::{Entry, KEYS};
use millrace_replication::Override;
use millrace_replication::cluster::NamedOwner;
use millrace_shard::shard::Shard;
use serde::{Deserialize, Serialize};

/// The source of a value, with Kafka's numbering.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConfigSource {
    Topic = 1,
    DynamicBroker = 2,
    DynamicDefaultBroker = 3,
    StaticBroker = 4,
    Default = 5,
    BrokerLogger = 6,
    ClientMetrics = 7,
    Group = 8,
}

/// A setting's value from one source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layer {
    pub name: String,
    pub value: String,
    pub source: ConfigSource,
}

impl Layer {
    pub fn new(name: &str, value: &str, source: ConfigSource) -> Self {
        Self {
            name: name.to_owned(),
            value: value.to_owned(),
            source,
        }
    }
}

/// A snapshot of this broker's settings from all sources.
pub struct Layers {
    broker_overrides: Vec<Override>,
    cluster_overrides: Vec<Override>,
    configured: Vec<Entry>,
    kafka_settings: BTreeMap<&'static str, String>,
    /// Cached chains for all topic defaults, because a request may describe thousands of topics.
    topic_defaults: OnceCell<BTreeMap<&'static str, Vec<Layer>>>,
}

impl Layers {
    pub fn of(shard: &Shard) -> Self {
        let cluster = shard.metadata().cluster();
        let owner = NamedOwner::broker(shard.broker());
        Self {
            broker_overrides: cluster.named_configs(&owner).to_vec(),
            cluster_overrides: cluster.named_configs(&NamedOwner::all_brokers()).to_vec(),
            configured: shard.config().entries(),
            kafka_settings: shard.config().settings_of_kafka.clone(),
            topic_defaults: OnceCell::new(),
        }
    }

    /// Returns the names of all broker settings: the configuration keys and Kafka's remaining
    /// settings.
    pub fn names(&self) -> BTreeSet<String> {
        let native_names = self.configured.iter().map(|entry| entry.name);
        let kafka_settings = catalogue::brokers().filter(|setting| !setting.row.is_internal);
        let names = native_names.chain(kafka_settings.map(|setting| setting.row.name));
        names.map(str::to_owned).collect()
    }

    /// Returns the values of a setting, the effective one first. Empty if it is unset and has no
    /// default.
    pub fn chain(&self, name: &str) -> Vec<Layer> {
        let dynamic = [
            (&self.broker_overrides, ConfigSource::DynamicBroker),
            (&self.cluster_overrides, ConfigSource::DynamicDefaultBroker),
        ];
        let dynamic = dynamic.into_iter().filter_map(|(settings, source)| {
            let entry = settings.iter().find(|entry| entry.name == name)?;
            Some(Layer::new(name, &entry.value, source))
        });
        let mut chain: Vec<Layer> = dynamic.collect();
        // Earlier releases stored dynamic security settings, which have no effect.
        chain.retain(|_| {
            catalogue::broker(name)
                .is_none_or(|it| it.row.update_mode != catalogue::DynamicUpdateMode::ReadOnly)
        });
        chain.extend(self.static_layers(name));
        chain
    }

    /// Returns the chain of the broker setting that provides a topic setting's default. Empty if
    /// there is no such broker setting.
    pub fn topic_default_chain(&self, setting: &str) -> &[Layer] {
        let topic_defaults = self.topic_defaults.get_or_init(|| {
            let with_default = catalogue::topics().filter_map(|setting| {
                let default = setting.row.defaults_from.first()?;
                Some((setting.row.name, self.chain(default)))
            });
            with_default.collect()
        });
        topic_defaults.get(setting).map_or(&[], Vec::as_slice)
    }

    /// Returns the static and built-in values.
    fn static_layers(&self, name: &str) -> Vec<Layer> {
        let row = catalogue::broker(name).map(|setting| setting.row);
        // With named listeners, the keys describe only the first one.
        let is_list = matches!(name, "listeners" | "advertised.listeners");
        if let Some(list) = self.kafka_settings.get(name).filter(|_| is_list) {
            return vec![Layer::new(name, list, ConfigSource::StaticBroker)];
        }
        if let Some(entry) = self.configured.iter().find(|entry| entry.name == name) {
            let default = KEYS.iter().find(|key| key.name == name);
            let default = default.map_or(entry.value.as_str(), |key| key.default);
            let default = row.and_then(|row| row.canonical(default).ok());
            let default = default.unwrap_or_else(|| entry.value.clone());
            let configured = Layer::new(name, &entry.value, ConfigSource::StaticBroker);
            return match entry.is_default {
                true => vec![Layer::new(name, &entry.value, ConfigSource::Default)],
                false => vec![
                    configured,
                    Layer::new(name, &default, ConfigSource::Default),
                ],
            };
        }
        let Some(row) = row else {
            return Vec::new();
        };
        match row.alias_of {
            Some((key, unit)) => {
                let supported = self.static_layers(key).into_iter();
                let equivalent = supported.filter_map(|layer| {
                    let value = to_kafka_value(name, &layer.value, unit)?;
                    Some(Layer::new(name, &value, layer.source))
                });
                equivalent.take(1).collect()
            }
            None => {
                let configured = self.kafka_settings.get(name).into_iter();
                let configured =
                    configured.map(|value| Layer::new(name, value, ConfigSource::StaticBroker));
                let default = row.default.into_iter();
                let default = default.map(|value| Layer::new(name, value, ConfigSource::Default));
                configured.chain(default).collect()
            }
        }
    }

    /// Returns the help text of a key that Kafka does not have.
    pub fn help_of(&self, name: &str) -> Option<&'static str> {
        let mut entries = self.configured.iter();
        let entry = entries.find(|entry| entry.name == name);
        entry.map(|entry| entry.help.trim())
    }

    /// Infers the type of such a key from its value.
    pub fn kind_of(&self, name: &str) -> Kind {
        let mut entries = self.configured.iter();
        let value = entries.find(|entry| entry.name == name);
        let value = value.map_or("", |entry| entry.value.as_str());
        if value.parse::<bool>().is_ok() {
            Kind::Boolean
        } else if value.parse::<i64>().is_ok() {
            Kind::Long
        } else {
            Kind::String
        }
    }
}

/// Converts the value of a Millrace key to the format of the equivalent Kafka setting, if possible.
fn to_kafka_value(name: &str, value: &str, unit: Unit) -> Option<String> {
    match unit {
        Unit::Same if name == "listeners" => match value {
            "none" => Some(String::new()),
            address => Some(format!("PLAINTEXT://{address}")),
        },
        Unit::Same => Some(value.to_owned()),
        Unit::Minutes | Unit::Hours => {
            let number: i64 = value.parse().ok()?;
            let is_exact_multiple = number > 0 && number % unit.factor() == 0;
            match number {
                -1 => Some("-1".to_owned()),
                _ => is_exact_multiple.then(|| (number / unit.factor()).to_string()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_use_the_unit_of_the_requested_name() {
        let translate = |name, value, unit| to_kafka_value(name, value, unit);
        let hours = translate("log.retention.hours", "604800000", Unit::Hours);
        assert_eq!(hours.as_deref(), Some("168"));
        assert_eq!(translate("log.retention.hours", "5", Unit::Hours), None);
        assert_eq!(
            translate("log.retention.minutes", "-1", Unit::Minutes).as_deref(),
            Some("-1")
        );
        let listeners = translate("listeners", "0.0.0.0:9092", Unit::Same);
        assert_eq!(listeners.as_deref(), Some("PLAINTEXT://0.0.0.0:9092"));
    }
}
