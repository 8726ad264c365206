//! Applies settings that change while the broker runs.
//!
//! Changes come from two sources. Broker and group settings made with Kafka's tools are stored in
//! the metadata under Kafka's names ([`millrace_replication::cluster::NamedOwner`]). Every shard
//! reads them from its image, so they take effect everywhere once published, and survive restarts.
//! The configuration that SIGHUP reloads is sent to each shard ([`Shard::reconfigure`]). Settings
//! in the metadata take precedence.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::rc::Rc;
use std::time::Duration;

use millrace_config::catalogue;
use millrace_config::config::{Config, Unlimited, differences};
use millrace_controller::{ControllerSettings, Rebalance};
use millrace_model::{BrokerId, ErrorCode, LogId, TopicSettings};
use millrace_replication::cluster::{Cluster, NamedOwner, VoterSettings};
use millrace_replication::{Override, Rejection};

use super::Shard;
use super::access;
use super::quotas;
use crate::notice::{Notified, Notify};
use crate::partition::replicas::{ReplicationRates, Throttle};

const LEADER_RATE: &str = "leader.replication.throttled.rate";
const FOLLOWER_RATE: &str = "follower.replication.throttled.rate";

/// A shard's copy of the current configuration.
pub(super) struct LiveConfig {
    current: RefCell<Rc<Config>>,
    changed: Notify,
}

impl LiveConfig {
    pub(super) fn new(config: Config) -> Self {
        Self {
            current: RefCell::new(Rc::new(config)),
            changed: Notify::default(),
        }
    }

    pub(super) fn current(&self) -> Rc<Config> {
        Rc::clone(&self.current.borrow())
    }

    /// Resolves at the next change.
    pub(super) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }
}

impl Shard {
    /// Applies a new configuration that differs only in reloadable settings. Returns the changed
    /// settings that have no effect, because a dynamic per-broker or cluster-wide value overrides
    /// them.
    pub fn reconfigure(self: &Rc<Self>, config: Config) -> Vec<&'static str> {
        let before = self.config();
        self.metadata.configure(configured_defaults(&config));
        self.config.current.replace(Rc::new(config));
        self.config.changed.notify();
        let config = self.config();
        access::apply_changes(self);
        self.apply_settings(None);
        limit_connections(self);
        quotas::reload(self);
        apply_producer_expiration(self);
        let hold = self.config().clock_step_hold.0;
        self.clock.with(|clock| clock.set_hold(hold));
        self.cordons().apply();
        for service in self.services.iter() {
            service.config_reloaded(self);
        }
        apply_catch_up_limits(&self.throttle, &config);
        for directory in self.directories().iter() {
            directory.configure(&config);
        }
        if self.id().0 == 0 {
            let (controller, settings) = (self.controller.clone(), controller_settings(&config));
            self.spawn(async move { controller.configure(settings).await });
        }
        let cluster = self.metadata.cluster();
        let mut overridden = differences(&before, &config);
        overridden.retain(|name| broker_setting(&cluster, self.broker(), name).is_some());
        overridden
    }
}

/// Applies `producer.id.expiration.ms`, which may also be set for this broker or for all while the cluster runs.
pub(super) fn apply_producer_expiration(shard: &Shard) {
    let cluster = shard.metadata.cluster();
    let dynamic = broker_setting(&cluster, shard.broker(), "producer.id.expiration.ms");
    let configured = shard.config().producer_id_expiration.0.as_millis();
    let configured = i64::try_from(configured).unwrap_or(i64::MAX);
    let ms = dynamic.and_then(|ms| ms.parse().ok()).unwrap_or(configured);
    shard.directories().storage().set_producer_expiration_ms(ms);
}

/// Applies the limit on native connections. Kafka connections are checked against the current
/// limit when they are accepted.
pub(super) fn limit_connections(shard: &Shard) {
    shard.endpoints.limit_connections(shard.connections_limit());
}

/// Applies the configured limit on follower catch-up.
pub fn apply_catch_up_limits(throttle: &Throttle, config: &Config) {
    let bytes_per_second = match config.replica_catch_up_bytes {
        Unlimited::Unlimited => None,
        Unlimited::Limit(bytes) => NonZeroU64::new(bytes.0),
    };
    throttle.set_limit(bytes_per_second);
}

/// Extracts the controller's settings from the configuration.
pub fn controller_settings(config: &Config) -> ControllerSettings {
    let replace_after: Duration = config.controller_quorum_voter_replace.0;
    ControllerSettings {
        voter_settings: VoterSettings {
            target: usize::from(config.controller_quorum_voter_target.0),
            replace_after_ms: u64::try_from(replace_after.as_millis()).unwrap_or(u64::MAX),
        },
        topic_defaults: config.metadata_defaults(),
        internal_replicas: config.offsets_topic_replication_factor.get() as usize,
        rebalance: Rebalance {
            leaders: config.auto_leader_rebalance,
            replicas: config.auto_replica_rebalance,
            window_ms: config.auto_rebalance_window.as_millis(),
        },
        access_guard: super::access::guard(config),
        isolation_timeout_ms: match config.broker_isolation_timeout {
            Unlimited::Unlimited => None,
            Unlimited::Limit(timeout) => u64::try_from(timeout.0.as_millis()).ok(),
        },
    }
}

/// Returns a dynamic broker setting: the per-broker value, or else the cluster-wide one.
pub fn broker_setting<'a>(cluster: &'a Cluster, broker: BrokerId, name: &str) -> Option<&'a str> {
    let broker_value = find(cluster.named_configs(&NamedOwner::broker(broker)), name);
    broker_value.or_else(|| find(cluster.named_configs(&NamedOwner::all_brokers()), name))
}

/// Returns the value of a setting.
pub fn find<'a>(settings: &'a [Override], name: &str) -> Option<&'a str> {
    let found = settings.iter().find(|entry| entry.name == name);
    found.map(|entry| entry.value.as_str())
}

/// Returns the topic defaults from the configuration, including Kafka settings that are not
/// configuration keys.
pub(super) fn configured_defaults(config: &Config) -> TopicSettings {
    let mut defaults = config.topic_defaults();
    for (name, value) in &config.settings_of_kafka {
        set_default(&mut defaults, name, value);
    }
    defaults
}

fn set_default(defaults: &mut TopicSettings, broker_setting: &str, value: &str) {
    let setting = catalogue::topic_with_default_from(broker_setting);
    if let Some(Err(error)) = setting.map(|setting| defaults.set(setting, value)) {
        millrace_log::warn!(%error, "ignoring an invalid topic default");
    }
}

/// Returns the topic defaults with dynamic broker settings applied.
pub(super) fn effective_topic_defaults(
    cluster: &Cluster,
    broker: BrokerId,
    mut defaults: TopicSettings,
) -> TopicSettings {
    let cluster_wide = cluster.named_configs(&NamedOwner::all_brokers());
    let overrides = cluster.named_configs(&NamedOwner::broker(broker));
    for entry in cluster_wide.iter().chain(overrides) {
        set_default(&mut defaults, &entry.name, &entry.value);
    }
    defaults
}

/// Checks that `delete.topic.enable` allows clients to delete topics.
///
/// # Errors
/// `TOPIC_DELETION_DISABLED` if it does not.
pub fn check_deletion(config: &Config) -> Result<(), Rejection> {
    match config.settings_of_kafka.get("delete.topic.enable") {
        Some(enabled) if enabled == "false" => {
            let message = "delete.topic.enable is false in the broker's configuration";
            Err(Rejection::new(ErrorCode::TopicDeletionDisabled, message))
        }
        _ => Ok(()),
    }
}

/// Returns the catch-up rates for throttled replicas of the partitions that this broker leads.
///
/// A follower has one rate for all its leaders. The leaders do not coordinate, so each uses an
/// equal share.
pub(super) fn replication_rates(cluster: &Cluster, leader: BrokerId) -> ReplicationRates {
    let rate = |broker, name| -> Option<u64> {
        let rate = broker_setting(cluster, broker, name)?.parse().ok()?;
        (rate < i64::MAX as u64).then_some(rate)
    };
    let followers = cluster.brokers().filter(|broker| broker.id != leader);
    let followers = followers.filter_map(|broker| {
        let rate = rate(broker.id, FOLLOWER_RATE)?;
        let leaders = count_leaders(cluster, broker.id).max(1);
        Some((broker.id, rate / leaders))
    });
    ReplicationRates {
        leader: rate(leader, LEADER_RATE),
        followers: followers.collect(),
    }
}

/// Counts the leaders from which a broker's throttled replicas are catching up.
fn count_leaders(cluster: &Cluster, follower: BrokerId) -> u64 {
    let partitions = cluster.throttled_topics().flat_map(|topic| topic.logs());
    let lagging = partitions.filter(|(_, partition)| {
        partition.replicas.contains(&follower) && !partition.in_sync.contains(&follower)
    });
    let leaders: BTreeSet<_> = lagging
        .filter_map(|(_, partition)| partition.leader)
        .collect();
    leaders.len() as u64
}

/// Returns a log's settings with `segment.jitter.ms` applied, so that partitions roll their
/// segments at different times.
pub(super) fn with_jitter(settings: &TopicSettings, log: LogId) -> Option<TopicSettings> {
    let max = settings.segment_jitter_ms.min(settings.segment_ms - 1);
    if max == 0 {
        return None;
    }
    let id = log.topic.0.into_iter().chain(log.partition.0.to_le_bytes());
    // FNV-1a: stable across restarts and different for each partition.
    let hash = id.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    });
    Some(TopicSettings {
        segment_ms: settings.segment_ms - hash % (max + 1),
        ..settings.clone()
    })
}

#[cfg(test)]
mod tests {
    use millrace_model::{PartitionId, TopicId};

    use super::*;

    #[test]
    fn partitions_seal_their_segments_at_different_times() {
        let log = |partition| LogId {
            topic: TopicId([7; 16]),
            partition: PartitionId(partition),
        };
        let settings = TopicSettings {
            segment_ms: 1000,
            segment_jitter_ms: 5000,
            ..TopicSettings::default()
        };
        let ages: BTreeSet<u64> = (0..100)
            .filter_map(|partition| with_jitter(&settings, log(partition)))
            .map(|settings| settings.segment_ms)
            .collect();
        assert!(ages.len() > 50 && ages.first() >= Some(&1) && ages.last() <= Some(&1000));
        assert_eq!(with_jitter(&TopicSettings::default(), log(0)), None);
    }
}
