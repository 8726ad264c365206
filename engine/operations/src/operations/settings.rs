//! Validates and applies dynamic configuration changes.
//!
//! A change lists settings with their new values; a setting without a value is reset to its
//! default. A change is atomic.
//!
//! Topic settings are validated by what the log supports ([`check_changes`]); settings of brokers,
//! groups and client metrics subscriptions by the [`catalogue`]. As in Kafka, any invalid broker or
//! subscription setting gives `INVALID_REQUEST`, and the others give `INVALID_CONFIG`.

use std::collections::BTreeMap;
use std::fmt;

use millrace_config::catalogue::{self, Kind, Setting};
use millrace_macros::boxed;
use millrace_model::{ErrorCode, TopicSettings};
use millrace_replication::cluster::{
    ClusterRequest, Command, NAMED_SETTINGS, NamedKind, NamedOwner, Operation,
};
use millrace_replication::{Override, Rejection};
use millrace_security::rules;
use millrace_shard::shard::cordon::CORDONED_LOG_DIRS;
use millrace_shard::shard::{Shard, check_changes, topic_settings_of};

use super::directories::check_cordons;
use super::layers::Layers;
use super::{Caller, Intent, change, tiering_settings};

/// A setting to set, or to reset to its default.
pub type Change = (String, Option<String>);

/// A resource whose settings can be read and changed at runtime.
pub struct Resource<'a> {
    shard: &'a Shard,
    subject: Subject,
}

/// The owner of a set of settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    Topic(String),
    Named(NamedOwner),
}

impl Subject {
    /// Returns the ACL resource. Client metrics subscriptions map to the cluster.
    pub fn resource(&self) -> rules::Resource<'_> {
        match self {
            Self::Topic(name) => rules::Resource::topic(name),
            Self::Named(owner) => match owner.kind {
                NamedKind::Group => rules::Resource::group(&owner.name),
                NamedKind::Broker | NamedKind::ClientMetrics => rules::Resource::CLUSTER,
            },
        }
    }
}

impl<'a> Resource<'a> {
    pub fn of(shard: &'a Shard, subject: Subject) -> Self {
        Self { shard, subject }
    }

    /// Returns the settings that were set explicitly.
    pub fn overrides(&self) -> BTreeMap<String, String> {
        let cluster = self.shard.metadata().cluster();
        let settings: &[Override] = match &self.subject {
            Subject::Topic(name) => {
                let topic = cluster.topic_by_name(name);
                topic.map_or(&[], |topic| &topic.overrides)
            }
            Subject::Named(owner) => cluster.named_configs(owner),
        };
        let pair = |entry: &Override| (entry.name.clone(), entry.value.clone());
        let visible = settings
            .iter()
            .filter(|it| !TopicSettings::is_internal(&it.name));
        visible.map(pair).collect()
    }

    /// Returns the effective settings, including defaults.
    pub fn effective(&self) -> BTreeMap<String, String> {
        match &self.subject {
            Subject::Topic(name) => {
                let cluster = self.shard.metadata().cluster();
                let settings = match cluster.topic_by_name(name) {
                    Some(topic) => topic_settings_of(self.shard, topic),
                    None => (*self.shard.metadata().defaults()).clone(),
                };
                let settings = settings.entries().into_iter();
                settings
                    .map(|(name, value)| (name.to_owned(), value))
                    .collect()
            }
            Subject::Named(owner) if owner.kind == NamedKind::Broker => {
                let layers = Layers::of(self.shard);
                let lists = catalogue::brokers().filter(|setting| setting.row.kind == Kind::List);
                let value = |setting: Setting| {
                    let chain = layers.chain(setting.row.name).into_iter();
                    let nearest = chain.take(1).next()?;
                    Some((nearest.name, nearest.value))
                };
                let mut effective: BTreeMap<_, _> = lists.filter_map(value).collect();
                effective.extend(self.overrides());
                effective
            }
            Subject::Named(_) => self.overrides(),
        }
    }

    /// Returns whether a setting is a list that supports append and subtract.
    pub fn is_list(&self, name: &str) -> bool {
        self.find_setting(name)
            .is_some_and(|setting| setting.row.kind == Kind::List)
    }

    /// Returns whether this kind of resource has such a setting.
    pub fn has_setting(&self, name: &str) -> bool {
        self.find_setting(name).is_some()
    }

    fn find_setting(&self, name: &str) -> Option<Setting> {
        match &self.subject {
            Subject::Topic(_) => catalogue::topic(name),
            Subject::Named(owner) => match owner.kind {
                NamedKind::Broker => catalogue::broker(name),
                NamedKind::Group => catalogue::group(name),
                NamedKind::ClientMetrics => {
                    catalogue::client_metrics().find(|setting| setting.row.name == name)
                }
            },
        }
    }

    /// Applies or validates changes. With no changes, it only checks that the topic exists.
    ///
    /// # Errors
    /// The caller is not authorized, or a change is invalid.
    #[boxed]
    pub async fn change(
        &self,
        caller: &Caller<'_>,
        mut changes: Vec<Change>,
        intent: Intent,
    ) -> Result<(), Rejection> {
        caller.authorize(Operation::AlterConfigs, self.subject.resource())?;
        let names: Vec<&str> = changes.iter().map(|(name, _)| name.as_str()).collect();
        let names = names.join(", ");
        let request = match &self.subject {
            Subject::Topic(name) => {
                self.check_resets(&changes)?;
                let after = check_changes(self.shard, name, &changes)?;
                let names = changes.iter().map(|(name, _)| name);
                let activation = tiering_settings::check(self.shard, name, names, &after)?;
                changes.extend(activation.clone().map(|(name, value)| (name, Some(value))));
                let name = name.clone();
                let request = ClusterRequest::AlterTopicConfigs { name, changes };
                if activation.is_some() {
                    tiering_settings::raise_level(self.shard, &request, intent).await?;
                }
                request
            }
            Subject::Named(owner) => {
                let changes = self.validate_changes(caller, owner, changes)?;
                if changes.is_empty() {
                    return Ok(());
                }
                self.enable_named_settings(intent).await?;
                let owner = owner.clone();
                ClusterRequest::AlterNamedConfigs { owner, changes }
            }
        };
        change(self.shard, request, intent).await?;
        if intent == Intent::Apply && names.contains(CORDONED_LOG_DIRS) {
            // The next assignment must see the change. A failed report is retried in the background.
            let _ = self.shard.cordons().report().await;
        }
        if intent == Intent::Apply && !names.is_empty() {
            let subject = &self.subject;
            caller.audit_change(
                "settings changed",
                Operation::Alter,
                "setting",
                format_args!("{subject}: {names}"),
            );
        }
        Ok(())
    }

    /// Rejects a reset of an unknown setting, which is probably a typo.
    fn check_resets(&self, changes: &[Change]) -> Result<(), Rejection> {
        let mut resets = changes.iter().filter(|(_, value)| value.is_none());
        match resets.find(|(name, _)| !self.has_setting(name)) {
            None => Ok(()),
            Some((name, _)) => {
                let message = format!("unknown topic setting `{name}`");
                Err(Rejection::new(ErrorCode::InvalidConfig, message))
            }
        }
    }

    /// Validates the changes and returns them with canonical values.
    fn validate_changes(
        &self,
        caller: &Caller<'_>,
        owner: &NamedOwner,
        changes: Vec<Change>,
    ) -> Result<Vec<Change>, Rejection> {
        let code = match owner.kind {
            NamedKind::Broker | NamedKind::ClientMetrics => ErrorCode::InvalidRequest,
            NamedKind::Group => ErrorCode::InvalidConfig,
        };
        let overrides = self.overrides();
        let changes = changes.into_iter();
        let validated = changes.map(|(name, value)| {
            let Some(setting) = self.find_setting(&name) else {
                return Err(Rejection::new(
                    code,
                    format!("there is no setting `{name}`"),
                ));
            };
            let Some(value) = value else {
                return Ok((name, None));
            };
            let mut legal = validate_value(setting, owner, &value);
            if name == CORDONED_LOG_DIRS {
                legal = legal.and_then(|it| check_cordons(self.shard, owner, &it).map(|()| it));
            }
            let value = legal
                .map_err(|reason| Rejection::new(code, format!("{name}={value}: {reason}")))?;
            Ok((name, Some(value)))
        });
        let validated: Vec<Change> = validated.collect::<Result<_, _>>()?;
        if owner.kind == NamedKind::Group {
            let mut merged = overrides;
            for (name, value) in &validated {
                match value {
                    Some(value) => merged.insert(name.clone(), value.clone()),
                    None => merged.remove(name),
                };
            }
            self.check_group(&validated, &merged)?;
            super::share_settings::check(self.shard, caller, &validated, &merged)?;
        }
        Ok(validated)
    }

    /// Checks that a group's settings are within the broker's limits, and that the resulting
    /// session timeout exceeds the heartbeat interval.
    fn check_group(
        &self,
        changes: &[Change],
        overrides: &BTreeMap<String, String>,
    ) -> Result<(), Rejection> {
        let layers = Layers::of(self.shard);
        let broker = |name: &str| -> Option<u64> { layers.chain(name).first()?.value.parse().ok() };
        let reject = |message| Err(Rejection::new(ErrorCode::InvalidConfig, message));
        for (name, number) in changes {
            let number: Option<u64> = number.as_ref().and_then(|value| value.parse().ok());
            let (Some((kind, suffix)), Some(number)) = (name.split_once('.'), number) else {
                continue;
            };
            let broker_value = broker(&format!("group.{kind}.{suffix}"));
            let suffix = suffix.trim_start_matches("num.");
            let [min, max] = ["min", "max"].map(|end| format!("group.{kind}.{end}.{suffix}"));
            // The broker's default may be outside its own limits, so widen them to include it.
            let from = broker(&min).map(|from| from.min(broker_value.unwrap_or(from)));
            let to = broker(&max).map(|to| to.max(broker_value.unwrap_or(to)));
            if let Some(from) = from.filter(|from| number < *from) {
                return reject(format!("{name}={number}: must be at least {from} ({min})"));
            }
            if let Some(to) = to.filter(|to| number > *to) {
                return reject(format!("{name}={number}: must be at most {to} ({max})"));
            }
        }
        for kind in ["consumer", "share", "streams"] {
            let time = |suffix: &str| {
                let number = overrides.get(&format!("{kind}.{suffix}"));
                let number: Option<u64> = number.and_then(|value| value.parse().ok());
                number.or_else(|| broker(&format!("group.{kind}.{suffix}")))
            };
            let times = (time("session.timeout.ms"), time("heartbeat.interval.ms"));
            let is_changed = changes.iter().any(|(name, _)| name.starts_with(kind));
            if let (Some(session), Some(heartbeat)) = times
                && heartbeat >= session
                && is_changed
            {
                return reject(format!(
                    "{kind}.heartbeat.interval.ms={heartbeat}: must be below {kind}.session.timeout.ms, which is {session}"
                ));
            }
        }
        Ok(())
    }

    /// Raises the feature level for named settings if needed. This is automatic only for a single
    /// broker, where no older broker can be affected.
    async fn enable_named_settings(&self, intent: Intent) -> Result<(), Rejection> {
        let is_needed = {
            let cluster = self.shard.metadata().cluster();
            cluster.feature_level() < NAMED_SETTINGS && cluster.brokers().len() == 1
        };
        if !is_needed || intent == Intent::ValidateOnly {
            return Ok(());
        }
        let level = NAMED_SETTINGS;
        let command = Command::SetFeatureLevel { level };
        self.shard.controller().propose(command).await.map(drop)
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, name) = match self {
            Self::Topic(name) => ("topic", name),
            Self::Named(owner) => match owner.kind {
                NamedKind::Broker if owner.name.is_empty() => return f.write_str("all brokers"),
                NamedKind::Broker => ("broker", &owner.name),
                NamedKind::Group => ("group", &owner.name),
                NamedKind::ClientMetrics => ("subscription", &owner.name),
            },
        };
        // Quote the name: a group id may contain any characters.
        write!(f, "{kind} {name:?}")
    }
}

/// Validates a value for this owner and returns the form in which it is stored.
fn validate_value(setting: Setting, owner: &NamedOwner, value: &str) -> Result<String, String> {
    let row = setting.row;
    if owner.kind == NamedKind::Broker {
        let is_cluster_wide = owner.name.is_empty();
        match row.update_mode {
            _ if row.alias_of.is_some() => {
                return Err("it is read from the configuration when the broker starts".to_owned());
            }
            catalogue::DynamicUpdateMode::ReadOnly => {
                return Err("it cannot be changed while the broker runs: change the configuration, and reload or restart it".to_owned());
            }
            catalogue::DynamicUpdateMode::PerBroker if is_cluster_wide => {
                return Err("it can only be set per broker, not for all brokers".to_owned());
            }
            catalogue::DynamicUpdateMode::ClusterWide
                if !is_cluster_wide && CLUSTER_SETTINGS.contains(&row.name) =>
            {
                return Err(
                    "it affects leader election, so it must be set for all brokers, not for one"
                        .to_owned(),
                );
            }
            _ => {}
        }
    }
    row.canonical(value)
}

/// Settings that the metadata state machine itself uses.
const CLUSTER_SETTINGS: [&str; 2] = ["min.insync.replicas", "unclean.leader.election.enable"];

#[cfg(test)]
mod tests {
    use millrace_model::BrokerId;

    use super::*;

    fn validated(owner: &NamedOwner, name: &str, value: &str) -> Result<String, String> {
        let setting = catalogue::broker(name).ok_or("there is none")?;
        validate_value(setting, owner, value)
    }

    #[test]
    fn dynamic_settings_can_be_set_at_run_time() {
        let (all_brokers, one_broker) =
            (NamedOwner::all_brokers(), NamedOwner::broker(BrokerId(7)));
        for (owner, name, value, stored) in [
            (&one_broker, "log.retention.ms", "7 days", "604800000"),
            (&all_brokers, "num.io.threads", " 16 ", "16"),
            (&all_brokers, "min.insync.replicas", "2", "2"),
        ] {
            assert_eq!(validated(owner, name, value).as_deref(), Ok(stored));
        }
        for (owner, name, value) in [
            (&one_broker, "node.id", "5"),
            (&one_broker, "log.retention.hours", "5"),
            (&one_broker, "listeners", "PLAINTEXT://:9093"),
            (&one_broker, "min.insync.replicas", "2"),
            (&all_brokers, "cordoned.log.dirs", "/a"),
            (&one_broker, "ssl.keystore.password", "secret"),
            (&one_broker, "ssl.client.auth", "required"),
            (&one_broker, "sasl.enabled.mechanisms", "PLAIN"),
            (&all_brokers, "max.connections.per.ip", "10"),
            (&all_brokers, "log.retention.ms", "many"),
            (&all_brokers, "num.io.threads", "0"),
        ] {
            assert!(validated(owner, name, value).is_err(), "{name}={value}");
        }
    }
}
