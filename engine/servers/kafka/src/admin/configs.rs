//! DescribeConfigs and ListConfigResources.
//!
//! The [`catalogue`] defines each setting (type, documentation, whether it can be changed).
//! [`Layers`] resolves its value and source.

mod derived;

use std::convert::identity;
use std::rc::Rc;

use millrace_config::catalogue::{self, DynamicUpdateMode, Kind, Setting};
use millrace_config::logging;
use millrace_kafka::{
    ConfigResource, DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    DescribeConfigsResponse, DescribeConfigsResult, DescribeConfigsSynonym,
    ListConfigResourcesRequest, ListConfigResourcesResponse,
};
use millrace_model::{ErrorCode, MirrorStage, TopicName, TopicSettings};
use millrace_operations::mirror::MIRROR_ORIGIN;
use millrace_operations::operations::broker_settings::without_credentials;
use millrace_operations::operations::layers::{ConfigSource, Layer, Layers};
use millrace_operations::operations::names::is_valid_name;
use millrace_operations::operations::settings::Subject;
use millrace_replication::Rejection;
use millrace_replication::cluster::{Cluster, NamedKind, NamedOwner, Operation};
use millrace_runtime::collections::HashSet;
use millrace_security::rules::Resource;
use millrace_shard::shard::{Shard, overrides, topic_settings_of};

use super::code_and_message;
use crate::cluster::node_id;
use crate::context::RequestContext;
use crate::distinct::distinct;

/// A config resource type, with Kafka's numbering.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResourceType {
    Topic = 2,
    Broker = 4,
    BrokerLogger = 8,
    ClientMetrics = 16,
    Group = 32,
}

impl ResourceType {
    const ALL: [Self; 5] = [
        Self::Topic,
        Self::Broker,
        Self::BrokerLogger,
        Self::ClientMetrics,
        Self::Group,
    ];

    /// Returns the ACL resource. Everything but topics and groups maps to the cluster.
    fn resource(self, name: &str) -> Resource<'_> {
        match self {
            Self::Topic => Resource::topic(name),
            Self::Group => Resource::group(name),
            Self::Broker | Self::BrokerLogger | Self::ClientMetrics => Resource::CLUSTER,
        }
    }

    /// Returns whether the resource name is required. For brokers, an empty name means the
    /// cluster-wide default.
    pub(super) const fn needs_name(self) -> bool {
        matches!(self, Self::Topic | Self::ClientMetrics | Self::Group)
    }

    pub(super) fn from_i8(number: i8) -> Result<Self, Rejection> {
        let mut types = Self::ALL.into_iter();
        types.find(|types| *types as i8 == number).ok_or_else(|| {
            let message = format!("there is no resource of type {number}");
            Rejection::new(ErrorCode::InvalidRequest, message)
        })
    }
}

/// Resolves the resource whose settings are to be changed.
///
/// # Errors
/// The name is missing or invalid, the resource is a logger, or it is another broker.
pub(super) fn subject(shard: &Shard, kind: ResourceType, name: &str) -> Result<Subject, Rejection> {
    let reject = |message: &str| Err(Rejection::new(ErrorCode::InvalidRequest, message));
    let named_subject = |kind| {
        let name = name.to_owned();
        Ok(Subject::Named(NamedOwner { kind, name }))
    };
    match kind {
        _ if name.is_empty() && kind.needs_name() => reject("the resource has no name"),
        ResourceType::Topic if !is_valid_name(name) => {
            let message = format!("`{name}` is not a valid topic name");
            Err(Rejection::new(ErrorCode::InvalidTopicException, message))
        }
        ResourceType::Topic => Ok(Subject::Topic(name.to_owned())),
        ResourceType::Broker => {
            if !name.is_empty() {
                check_broker(shard, name)?;
            }
            named_subject(NamedKind::Broker)
        }
        ResourceType::BrokerLogger => reject("loggers have levels but no stored settings"),
        ResourceType::ClientMetrics => named_subject(NamedKind::ClientMetrics),
        ResourceType::Group => named_subject(NamedKind::Group),
    }
}

/// The effective value of a topic setting.
pub(super) struct TopicEntry {
    pub(super) name: String,
    pub(super) value: String,
    pub(super) source: ConfigSource,
}

/// Returns a topic's settings, each with its source.
pub(super) fn topic_entries(
    layers: &Layers,
    settings: &TopicSettings,
    is_override: impl Fn(&str) -> bool,
) -> impl Iterator<Item = TopicEntry> {
    settings.entries().into_iter().map(move |(name, value)| {
        let chain = topic_chain(layers, name, &value, is_override(name));
        TopicEntry {
            name: name.to_owned(),
            value,
            source: source_of(&chain),
        }
    })
}

/// Returns the sources of a topic setting, highest precedence first.
fn topic_chain(layers: &Layers, name: &str, value: &str, is_override: bool) -> Vec<Layer> {
    let mut chain = layers.topic_default_chain(name).to_vec();
    let nearest = match chain.first() {
        _ if is_override => Layer::new(name, value, ConfigSource::Topic),
        // The metadata leader is configured differently, and its default applies to all brokers.
        Some(default) if default.value != value => {
            Layer::new(&default.name, value, ConfigSource::StaticBroker)
        }
        _ => return chain,
    };
    chain.insert(0, nearest);
    chain
}

fn source_of(chain: &[Layer]) -> ConfigSource {
    chain
        .first()
        .map_or(ConfigSource::Default, |layer| layer.source)
}

/// Handles DescribeConfigs.
pub(crate) async fn describe_configs(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let (caller, layers) = (context.caller(), Layers::of(shard));
    let describe = |resource: DescribeConfigsResource| {
        let keys = resource.configuration_keys.iter().flatten();
        let options = DescribeOptions {
            keys: keys.map(String::as_str).collect(),
            synonyms: request.include_synonyms,
            documentation: request.include_documentation,
        };
        let name = &resource.resource_name;
        let kind = ResourceType::from_i8(resource.resource_type);
        let kind = kind.and_then(|kind| {
            let allowed = caller.authorize(Operation::DescribeConfigs, kind.resource(name));
            allowed.map(|()| kind)
        });
        let described = kind.and_then(|kind| match kind {
            ResourceType::Topic => topic_configs(shard, &layers, name, &options),
            ResourceType::Broker => broker_configs(shard, &layers, name, &options),
            ResourceType::BrokerLogger => check_broker(shard, name).map(|()| loggers(&options)),
            ResourceType::ClientMetrics => {
                named_configs(shard, &layers, NamedKind::ClientMetrics, name, &options)
            }
            ResourceType::Group => named_configs(shard, &layers, NamedKind::Group, name, &options),
        });
        let (configs, result) = match described {
            Ok(configs) => (configs, Ok(())),
            Err(rejection) => (Vec::new(), Err(rejection)),
        };
        let (error_code, error_message) = code_and_message(result);
        DescribeConfigsResult {
            error_code,
            error_message,
            resource_type: resource.resource_type,
            resource_name: resource.resource_name,
            configs,
        }
    };
    let resource_key = |resource: &DescribeConfigsResource| {
        (resource.resource_type, resource.resource_name.clone())
    };
    let resources = distinct(request.resources, resource_key);
    DescribeConfigsResponse {
        results: shard.pace().map(resources, describe).await,
        ..DescribeConfigsResponse::default()
    }
}

/// The options of a DescribeConfigs request for one resource.
struct DescribeOptions<'a> {
    /// The settings to return. As in Kafka, an empty list means all.
    keys: HashSet<&'a str>,
    synonyms: bool,
    documentation: bool,
}

impl DescribeOptions<'_> {
    fn is_requested(&self, name: &str) -> bool {
        self.keys.is_empty() || self.keys.contains(name)
    }

    /// Builds the response entry for a setting, with its value and source.
    fn config_entry(
        &self,
        setting: SettingAttributes,
        value: Option<String>,
        chain: Vec<Layer>,
    ) -> DescribeConfigsResourceResult {
        let is_sensitive = setting.kind == Kind::Password;
        let source = source_of(&chain);
        let synonyms = chain.into_iter().filter(|_| self.synonyms);
        DescribeConfigsResourceResult {
            name: setting.name,
            value: value.filter(|_| !is_sensitive).map(without_credentials),
            read_only: setting.read_only,
            config_source: source as i8,
            is_sensitive,
            synonyms: synonyms.map(|layer| synonym(layer, is_sensitive)).collect(),
            config_type: setting.kind as i8,
            documentation: setting.documentation.filter(|_| self.documentation),
        }
    }
}

fn synonym(layer: Layer, is_sensitive: bool) -> DescribeConfigsSynonym {
    DescribeConfigsSynonym {
        name: layer.name,
        value: Some(layer.value)
            .filter(|_| !is_sensitive)
            .map(without_credentials),
        source: layer.source as i8,
    }
}

/// The attributes of a setting that do not depend on its value.
struct SettingAttributes {
    name: String,
    kind: Kind,
    read_only: bool,
    documentation: Option<String>,
}

impl SettingAttributes {
    fn of(setting: Setting, options: &DescribeOptions<'_>) -> Self {
        Self {
            name: setting.row.name.to_owned(),
            kind: setting.row.kind,
            read_only: false,
            documentation: options.documentation.then(|| setting.documentation()),
        }
    }
}

fn topic_configs(
    shard: &Shard,
    layers: &Layers,
    name: &str,
    options: &DescribeOptions<'_>,
) -> Result<Vec<DescribeConfigsResourceResult>, Rejection> {
    TopicName::parse(name)
        .map_err(|error| Rejection::new(ErrorCode::InvalidTopicException, error.to_string()))?;
    let cluster = shard.metadata().cluster();
    let Some(topic) = cluster.topic_by_name(name) else {
        let message = format!("there is no topic `{name}`");
        return Err(Rejection::new(ErrorCode::UnknownTopicOrPartition, message));
    };
    let entries = topic_settings_of(shard, topic).entries().into_iter();
    let requested = entries.filter(|(name, _)| options.is_requested(name));
    let described = requested.map(|(name, value)| {
        let setting = catalogue::topic(name).expect("a test compares both lists");
        let chain = topic_chain(layers, name, &value, overrides(topic, name));
        options.config_entry(SettingAttributes::of(setting, options), Some(value), chain)
    });
    // Only a cluster that mirrors back asks for the origin, and does so by name.
    let origin = (topic.mirror())
        .filter(|state| {
            state.stage == MirrorStage::Promoted && options.keys.contains(MIRROR_ORIGIN)
        })
        .map(|state| {
            let setting = SettingAttributes {
                name: MIRROR_ORIGIN.to_owned(),
                kind: Kind::String,
                read_only: true,
                documentation: None,
            };
            options.config_entry(setting, Some(state.source_id.to_string()), Vec::new())
        });
    Ok(described.chain(origin).collect())
}

fn broker_configs(
    shard: &Shard,
    layers: &Layers,
    name: &str,
    options: &DescribeOptions<'_>,
) -> Result<Vec<DescribeConfigsResourceResult>, Rejection> {
    let is_cluster_default = name.is_empty();
    if !is_cluster_default {
        check_broker(shard, name)?;
    }
    let derived = derived::settings(&shard.config());
    let mut names = layers.names();
    names.extend(derived.iter().map(|layer| layer.name.clone()));
    let described = names.into_iter().filter(|name| options.is_requested(name));
    let described = described.filter_map(|name| {
        let computed = derived.iter().find(|layer| layer.name == name);
        let mut chain = computed.map_or_else(|| layers.chain(&name), |it| vec![it.clone()]);
        if is_cluster_default {
            // Keep only cluster-wide dynamic defaults.
            chain.retain(|layer| layer.source == ConfigSource::DynamicDefaultBroker);
            chain.first()?;
        }
        let value = chain.first().map(|layer| layer.value.clone());
        let setting = match catalogue::broker(&name) {
            Some(setting) => SettingAttributes {
                read_only: setting.row.update_mode == DynamicUpdateMode::ReadOnly
                    || setting.row.alias_of.is_some(),
                ..SettingAttributes::of(setting, options)
            },
            None => SettingAttributes {
                kind: layers.kind_of(&name),
                read_only: true,
                documentation: layers
                    .help_of(&name)
                    .or(derived::help_of(&name))
                    .map(str::to_owned),
                name,
            },
        };
        Some(options.config_entry(setting, value, chain))
    });
    Ok(described.collect())
}

/// Returns the broker's log levels by module.
fn loggers(options: &DescribeOptions<'_>) -> Vec<DescribeConfigsResourceResult> {
    let loggers = logging::loggers().into_iter();
    let requested = loggers.filter(|(name, _)| options.is_requested(name));
    let described = requested.map(|(name, level)| DescribeConfigsResourceResult {
        name,
        value: Some(level),
        read_only: false,
        config_source: ConfigSource::BrokerLogger as i8,
        is_sensitive: false,
        synonyms: Vec::new(),
        config_type: Kind::String as i8,
        documentation: None,
    });
    described.collect()
}

/// Returns the settings of a group or a client metrics subscription. Neither has to exist.
fn named_configs(
    shard: &Shard,
    layers: &Layers,
    kind: NamedKind,
    name: &str,
    options: &DescribeOptions<'_>,
) -> Result<Vec<DescribeConfigsResourceResult>, Rejection> {
    if name.is_empty() {
        let message = "the resource has no name";
        return Err(Rejection::new(ErrorCode::InvalidRequest, message));
    }
    let (settings, own_source): (Vec<Setting>, _) = match kind {
        NamedKind::Group => (catalogue::groups().collect(), ConfigSource::Group),
        _ => (
            catalogue::client_metrics().collect(),
            ConfigSource::ClientMetrics,
        ),
    };
    let owner = NamedOwner {
        kind,
        name: name.to_owned(),
    };
    let cluster = shard.metadata().cluster();
    let overrides = cluster.named_configs(&owner);
    let settings = settings.into_iter();
    let requested = settings.filter(|setting| options.is_requested(setting.row.name));
    let described = requested.map(|setting| {
        let row = setting.row;
        let default = row.defaults_from.first();
        let mut chain = default.map_or_else(Vec::new, |default| layers.chain(default));
        if chain.is_empty() && kind == NamedKind::Group {
            let default = row.default.unwrap_or_default();
            chain.push(Layer::new(row.name, default, ConfigSource::Default));
        }
        if let Some(overrides) = overrides.iter().find(|entry| entry.name == row.name) {
            chain.insert(0, Layer::new(row.name, &overrides.value, own_source));
        }
        let value = chain.first().map(|layer| layer.value.clone());
        let value = value.or_else(|| row.default.map(str::to_owned));
        options.config_entry(SettingAttributes::of(setting, options), value, chain)
    });
    Ok(described.collect())
}

/// Checks that `name` is this broker's id.
pub(super) fn check_broker(shard: &Shard, name: &str) -> Result<(), Rejection> {
    if name.parse() == Ok(node_id(shard)) {
        return Ok(());
    }
    let message = format!("this is broker {}, not `{name}`", node_id(shard));
    Err(Rejection::new(ErrorCode::InvalidRequest, message))
}

/// Handles ListConfigResources. Version 0 lists client metrics only.
pub(crate) async fn list_config_resources(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let requested = match (context.version, request.resource_types.as_slice()) {
        (0, _) => Ok(vec![ResourceType::ClientMetrics]),
        (_, []) => Ok(ResourceType::ALL.to_vec()),
        (_, types) => {
            let types = distinct(types.iter().copied(), |number| *number);
            types.map(ResourceType::from_i8).collect()
        }
    };
    let Ok(requested) = requested else {
        return ListConfigResourcesResponse {
            error_code: ErrorCode::UnsupportedVersion as i16,
            ..ListConfigResourcesResponse::default()
        };
    };
    let cluster = shard.metadata().cluster().clone();
    let resources = requested.into_iter().flat_map(|kind| {
        names_of(&cluster, kind).map(move |resource_name| ConfigResource {
            resource_name,
            resource_type: kind as i8,
        })
    });
    ListConfigResourcesResponse {
        config_resources: shard.pace().map(resources, identity).await,
        ..ListConfigResourcesResponse::default()
    }
}

fn names_of(cluster: &Cluster, kind: ResourceType) -> Box<dyn Iterator<Item = String> + '_> {
    let owner_names = |kind| {
        let owners = cluster
            .named_owners()
            .filter(move |owner| owner.kind == kind);
        Box::new(owners.map(|owner| owner.name.clone()))
    };
    match kind {
        ResourceType::Topic => Box::new(cluster.topics().map(|topic| topic.name.to_string())),
        ResourceType::Broker | ResourceType::BrokerLogger => {
            Box::new(cluster.brokers().map(|broker| broker.id.to_string()))
        }
        ResourceType::ClientMetrics => owner_names(NamedKind::ClientMetrics),
        ResourceType::Group => owner_names(NamedKind::Group),
    }
}
