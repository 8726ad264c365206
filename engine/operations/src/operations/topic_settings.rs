//! Describes the settings of a topic, with their documentation and defaults.

use millrace_config::catalogue::{self, Kind};
use millrace_replication::cluster::{ClusterTopic, Operation};
use millrace_security::rules::Resource;
use millrace_shard::shard::{Shard, overrides, topic_settings_of};

use super::Caller;

/// The effective value of a topic setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSetting {
    pub name: &'static str,
    pub value: String,
    /// Whether the topic has no override.
    pub is_default: bool,
    /// The value for topics without an override.
    pub default: String,
    pub kind: &'static str,
    pub documentation: String,
}

/// Returns the settings of a topic, or an empty list if the caller may not describe them.
pub fn describe(shard: &Shard, caller: &Caller<'_>, topic: &ClusterTopic) -> Vec<TopicSetting> {
    if !caller.can(Operation::DescribeConfigs, Resource::topic(&topic.name)) {
        return Vec::new();
    }
    let defaults = shard.metadata().defaults().entries().into_iter();
    let settings = topic_settings_of(shard, topic).entries().into_iter();
    let described = settings.zip(defaults).map(|((name, value), (_, default))| {
        let setting = catalogue::topic(name).expect("a test compares both lists");
        TopicSetting {
            name,
            value,
            is_default: !overrides(topic, name),
            default,
            kind: kafka_name(setting.row.kind),
            documentation: setting.documentation(),
        }
    });
    described.collect()
}

/// Returns the type name used in Kafka's documentation.
const fn kafka_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Boolean => "boolean",
        Kind::String => "string",
        Kind::Int => "int",
        Kind::Short => "short",
        Kind::Long => "long",
        Kind::Double => "double",
        Kind::List => "list",
        Kind::Class => "class",
        Kind::Password => "password",
    }
}
