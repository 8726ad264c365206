//! A shard's image of the cluster metadata, with a cache of parsed topic settings.

use millrace_runtime::collections::HashMap;
use std::cell::{Ref, RefCell};
use std::rc::Rc;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{
    BrokerId, CleanupPolicy, Companion, Companions, CompressionType, ErrorCode, LeaderEpoch, LogId,
    MAX_BATCH_LEN, MirrorStage, SHORT_BATCH_LEN, TimestampType, TopicId, TopicSettings,
    is_internal_topic,
};
use millrace_replication::cluster::{
    BrokerState, Changed, Cluster, ClusterTopic, ConfigOwner, FORMER_FOUNDINGS_SETTING,
    FOUNDING_SETTING, LONG_FRAMES, LeaderRecovery, NamedKind, Partition,
};
use millrace_replication::{Override, Rejection};
use millrace_runtime::sleep;

use super::dynamic;
use crate::notice::Notify;

/// How long producers wait for a leadership handover to this broker. A handover takes about 50 ms.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(500);

/// Identifies the partitions of a topic, or their companions of one kind.
type SettingsKey = (TopicId, Option<Companion>);

/// A shard's copy of the cluster metadata and the topic settings derived from it.
pub struct MetadataImage {
    broker: BrokerId,
    cluster: RefCell<Cluster>,
    settings: RefCell<HashMap<SettingsKey, Rc<TopicSettings>>>,
    /// The topic defaults from this broker's configuration.
    configured: RefCell<TopicSettings>,
    /// The same defaults with dynamic broker settings applied.
    defaults: RefCell<Rc<TopicSettings>>,
    /// Notified when the image is replaced.
    changed: Notify,
}

impl MetadataImage {
    /// Creates an image of `cluster` for a broker with these topic defaults.
    pub(super) fn new(broker: BrokerId, cluster: Cluster, defaults: TopicSettings) -> Self {
        let effective_defaults = defaults_in(&cluster, broker, &defaults);
        Self {
            broker,
            cluster: RefCell::new(cluster),
            settings: RefCell::default(),
            configured: RefCell::new(defaults),
            defaults: RefCell::new(Rc::new(effective_defaults)),
            changed: Notify::default(),
        }
    }

    /// Replaces the image with `next`. `changes` lists the differences.
    pub(super) fn replace_image(&self, next: &Cluster, changes: &[Changed]) {
        self.cluster.replace(next.clone());
        self.changed.notify();
        let mut have_defaults_changed = false;
        for change in changes {
            match change {
                Changed::TopicConfigs(id) | Changed::TopicDeleted { id, .. } => {
                    for kind in Companion::ALL.map(Some).into_iter().chain([None]) {
                        self.settings.borrow_mut().remove(&(*id, kind));
                    }
                }
                Changed::BrokerConfigs(_) => have_defaults_changed = true,
                Changed::NamedConfigs(owner)
                    if owner.kind == NamedKind::Broker
                        && !owner.holds_pins()
                        && !owner.holds_mirrors() =>
                {
                    have_defaults_changed = true;
                }
                _ => {}
            }
        }
        if have_defaults_changed {
            self.defaults_changed();
        }
    }

    /// Sets the topic defaults from a reloaded configuration.
    pub(super) fn configure(&self, defaults: TopicSettings) {
        self.configured.replace(defaults);
        self.defaults_changed();
    }

    fn defaults_changed(&self) {
        let configured = self.configured.borrow();
        let defaults = defaults_in(&self.cluster.borrow(), self.broker, &configured);
        self.defaults.replace(Rc::new(defaults));
        self.settings.borrow_mut().clear();
    }

    /// Returns a dynamic broker setting: the per-broker value, or else the cluster-wide one.
    pub fn broker_setting<T: FromStr>(&self, name: &str) -> Option<T> {
        let cluster = self.cluster.borrow();
        dynamic::broker_setting(&cluster, self.broker, name)?
            .parse()
            .ok()
    }

    /// Borrows the image.
    pub fn cluster(&self) -> Ref<'_, Cluster> {
        self.cluster.borrow()
    }

    /// Returns the settings of a topic without overrides.
    pub fn defaults(&self) -> Rc<TopicSettings> {
        Rc::clone(&self.defaults.borrow())
    }

    /// Returns the name of a topic, or its id if the topic is unknown.
    pub fn name(&self, topic: TopicId) -> Arc<str> {
        let cluster = self.cluster.borrow();
        let name = cluster.topic(topic).map(|topic| Arc::clone(&topic.name));
        name.unwrap_or_else(|| topic.to_string().into())
    }

    /// Returns the companion logs that each partition of a topic has.
    pub fn companions(&self, topic: TopicId) -> Companions {
        self.cluster.borrow().companions(topic)
    }

    /// Returns the settings of a partition's topic, if the partition exists.
    pub fn settings(&self, log: LogId) -> Result<Rc<TopicSettings>, Rejection> {
        let cluster = self.cluster.borrow();
        let (topic, _) = find(&cluster, log)?;
        Ok(self.cached_settings(topic, log.companion_kind()))
    }

    /// Like `settings`, for a partition that clients may write to.
    ///
    /// # Errors
    /// The partition does not exist, or its topic is internal or read-only.
    pub fn settings_for_producers(&self, log: LogId) -> Result<Rc<TopicSettings>, Rejection> {
        let cluster = self.cluster.borrow();
        let (topic, _) = find(&cluster, log)?;
        // The partition rejects these batches, so that it keeps each producer's retries in order.
        if !matches!(
            topic.mirror_stage(),
            Some(MirrorStage::Draining | MirrorStage::Sealing)
        ) {
            check_writable(topic)?;
        }
        Ok(self.cached_settings(topic, log.companion_kind()))
    }

    /// Returns the log that takes a partition's produced batches and markers: its waiting log if the
    /// topic has delayed delivery, or else its own.
    pub fn log_for_producers(&self, log: LogId) -> LogId {
        match self.companions(log.topic).contains(Companion::Waiting) && log == log.parent() {
            true => log.companion(Companion::Waiting),
            false => log,
        }
    }

    fn cached_settings(&self, topic: &ClusterTopic, kind: Option<Companion>) -> Rc<TopicSettings> {
        if kind.is_none() && topic.overrides.is_empty() && !is_internal_topic(&topic.name) {
            return self.defaults();
        }
        let mut settings = self.settings.borrow_mut();
        let entry = settings.entry((topic.id, kind));
        Rc::clone(entry.or_insert_with(|| {
            let settings = resolve_topic_settings(&self.defaults(), topic);
            Rc::new(match kind {
                Some(kind) => companion_settings(settings, kind),
                None if topic.mirror_stage().is_some() => settings.while_mirrored(),
                None => settings,
            })
        }))
    }

    /// Returns the epoch in which this broker leads a partition.
    ///
    /// # Errors
    /// The partition does not exist, or this broker is not its leader.
    pub fn leading_epoch(&self, log: LogId) -> Result<LeaderEpoch, Rejection> {
        let cluster = self.cluster.borrow();
        let (topic, partition) = find(&cluster, log)?;
        match partition.leader {
            Some(leader) if leader == self.broker => {
                check_recovered(topic, partition).map(|()| partition.leader_epoch)
            }
            leader => Err(not_leader(topic, log, leader)),
        }
    }

    /// Checks that this broker has an in-sync replica of the partition.
    ///
    /// # Errors
    /// The partition does not exist, this broker has no replica, or its replica is out of sync.
    pub fn check_in_sync(&self, log: LogId) -> Result<(), Rejection> {
        let cluster = self.cluster.borrow();
        let (topic, partition) = find(&cluster, log)?;
        if partition.in_sync.contains(&self.broker) {
            return check_recovered(topic, partition);
        }
        // The only code that makes every client refresh its metadata.
        Err(match partition.replicas.contains(&self.broker) {
            true => {
                let (topic, partition) = (&topic.name, log.parent().partition);
                let message =
                    format!("this broker's replica of {topic}-{partition} is not in sync");
                Rejection::new(ErrorCode::NotLeaderOrFollower, message)
            }
            false => not_leader(topic, log, partition.leader),
        })
    }

    /// If this broker is the successor of a partition's stopping leader, waits for the handover,
    /// for at most [`HANDOVER_TIMEOUT`]. Otherwise returns at once.
    pub async fn wait_for_handover(&self, log: LogId) {
        let completed = async {
            loop {
                let changed = self.changed.notified();
                if !self.is_successor(log) {
                    return;
                }
                changed.await;
            }
        };
        or(completed, sleep(HANDOVER_TIMEOUT)).await;
    }

    /// Returns whether this broker is about to take over a partition from a stopping leader.
    pub fn is_successor(&self, log: LogId) -> bool {
        self.cluster.borrow().successor(log) == Some(self.broker)
    }

    /// Returns whether this broker is shutting down.
    pub fn is_shutting_down(&self) -> bool {
        let cluster = self.cluster.borrow();
        let broker = cluster.broker(self.broker);
        broker.is_some_and(|broker| broker.state == BrokerState::ShuttingDown)
    }

    /// Returns the state of a partition.
    ///
    /// # Errors
    /// The topic or the partition does not exist.
    pub fn partition(&self, log: LogId) -> Result<Partition, Rejection> {
        find(&self.cluster.borrow(), log).map(|(_, partition)| partition.clone())
    }

    /// Rejects a client's change to a partition of an internal or read-only topic.
    pub fn check_writable(&self, log: LogId) -> Result<(), Rejection> {
        let cluster = self.cluster.borrow();
        cluster.topic(log.topic).map_or(Ok(()), check_writable)
    }

    /// Returns whether the partition exists and this broker has a replica of it.
    pub fn has_replica(&self, log: LogId) -> bool {
        let cluster = self.cluster.borrow();
        cluster
            .partition_of(log)
            .is_some_and(|partition| partition.replicas.contains(&self.broker))
    }
}

/// The number of a topic's partitions.
pub fn partition_count(topic: &ClusterTopic) -> u32 {
    u32::try_from(topic.partitions.len()).expect("the metadata limits the number of partitions")
}

fn find(cluster: &Cluster, log: LogId) -> Result<(&ClusterTopic, &Partition), Rejection> {
    let Some(topic) = cluster.topic(log.topic) else {
        let message = format!("no topic has the id {}", log.topic);
        return Err(Rejection::new(ErrorCode::UnknownTopicId, message));
    };
    let missing = || {
        let (name, count) = (&topic.name, topic.partitions.len());
        let message = format!(
            "`{name}` has {count} partitions; partition {} does not exist",
            log.partition
        );
        Rejection::new(ErrorCode::UnknownTopicOrPartition, message)
    };
    Ok((topic, topic.partition_of(log).ok_or_else(missing)?))
}

/// Returns whether a partition must not be served until its leader has recovered.
pub fn needs_recovery(topic: &ClusterTopic, state: &Partition) -> bool {
    state.recovery == LeaderRecovery::Recovering && topic.is_tiered()
}

/// Rejects a request for a partition whose leader has not recovered.
fn check_recovered(topic: &ClusterTopic, state: &Partition) -> Result<(), Rejection> {
    match needs_recovery(topic, state) {
        true => {
            let message = "the partition's leader is recovering its log from the remote store";
            Err(Rejection::new(ErrorCode::NotLeaderOrFollower, message))
        }
        false => Ok(()),
    }
}

fn check_writable(topic: &ClusterTopic) -> Result<(), Rejection> {
    topic.reject_read_only()?;
    if !is_internal_topic(&topic.name) {
        return Ok(());
    }
    let message = format!(
        "`{}` is an internal topic and is read-only for clients",
        topic.name
    );
    Err(Rejection::new(ErrorCode::InvalidTopicException, message))
}

fn not_leader(topic: &ClusterTopic, log: LogId, leader: Option<BrokerId>) -> Rejection {
    let (topic, partition) = (&topic.name, log.parent().partition);
    let message = match leader {
        Some(leader) => format!("broker {leader} leads {topic}-{partition}"),
        None => format!("{topic}-{partition} has no leader at present"),
    };
    Rejection::new(ErrorCode::NotLeaderOrFollower, message)
}

/// Returns whether the topic overrides this setting.
pub fn overrides(topic: &ClusterTopic, name: &str) -> bool {
    topic.overrides.iter().any(|entry| entry.name == name)
}

/// Returns the default replication factor.
pub fn default_replication(shard: &super::Shard) -> usize {
    usize::try_from(shard.config().default_replication_factor.get()).unwrap_or(usize::MAX)
}

/// Returns a topic's current maximum batch size: `max.message.bytes`, or less while some brokers
/// may not support long frames.
pub fn max_batch_len(shard: &super::Shard, settings: &TopicSettings) -> usize {
    let has_long_frames = shard.metadata().cluster().feature_level() >= LONG_FRAMES;
    let max_len = settings.max_message_bytes as usize;
    match has_long_frames {
        true => max_len,
        false => max_len.min(SHORT_BATCH_LEN),
    }
}

/// Returns the effective settings of a topic.
pub fn settings_of(shard: &super::Shard, topic: &ClusterTopic) -> TopicSettings {
    resolve_topic_settings(&shard.metadata.defaults(), topic)
}

/// Resolves the settings of a topic. Internal topics ignore the settings that could delete or alter
/// their records, so only the broker decides when those are obsolete. Setting `retention.ms` on all
/// topics must not make groups lose their offsets.
fn resolve_topic_settings(defaults: &TopicSettings, topic: &ClusterTopic) -> TopicSettings {
    let settings = resolve(defaults, &topic.overrides);
    match is_internal_topic(&topic.name) {
        true => broker_written_settings(settings),
        // A checkpoint of delayed delivery must not outlive the records that it describes.
        false if settings.delays() => TopicSettings {
            write_caching: false,
            ..settings
        },
        false => settings,
    }
}

/// Derives a companion's settings from its topic's. `min.insync.replicas` must stay the same,
/// because it decides which replicas are eligible to lead all logs of the partition.
fn companion_settings(settings: TopicSettings, kind: Companion) -> TopicSettings {
    match kind {
        Companion::ShareState => TopicSettings {
            segment_bytes: SHARE_STATE_SEGMENT_BYTES,
            segment_ms: i64::MAX as u64,
            ..broker_written_settings(settings)
        },
        Companion::Waiting => broker_trimmed_settings(settings),
        Companion::Schedule => TopicSettings {
            max_message_bytes: MAX_BATCH_LEN as u32,
            ..broker_written_settings(settings)
        },
    }
}

/// Returns the settings of a log that keeps its batches durable and unchanged until the broker
/// advances the log start offset.
fn broker_trimmed_settings(settings: TopicSettings) -> TopicSettings {
    TopicSettings {
        cleanup_policy: CleanupPolicy::Delete,
        compression_type: CompressionType::Producer,
        remote_storage_activated: false,
        remote_storage_source: None,
        mirror: None,
        retention_bytes: None,
        retention_ms: None,
        write_caching: false,
        ..settings
    }
}

/// Like [`broker_trimmed_settings`], for a log that must accept the broker's own batches.
fn broker_written_settings(settings: TopicSettings) -> TopicSettings {
    TopicSettings {
        max_message_bytes: settings.max_message_bytes.max(MAX_INTERNAL_BATCH_LEN),
        message_timestamp_after_max_ms: NO_TIMESTAMP_LIMIT,
        message_timestamp_before_max_ms: NO_TIMESTAMP_LIMIT,
        message_timestamp_type: TimestampType::CreateTime,
        ..broker_trimmed_settings(settings)
    }
}

/// The segment size of share state. It is small because a checkpoint frees only whole segments.
const SHARE_STATE_SEGMENT_BYTES: u64 = 16 << 20;

/// The maximum size of the batches that the broker writes to internal topics.
const MAX_INTERNAL_BATCH_LEN: u32 = SHORT_BATCH_LEN as u32;

/// Disables the timestamp checks for internal topics.
const NO_TIMESTAMP_LIMIT: u64 = i64::MAX as u64;

/// Validates changes to a topic's settings, each a new value or a reset. If the topic does not
/// exist, only the values are checked. Returns the resulting settings.
///
/// # Errors
/// `INVALID_CONFIG` if the resulting settings are invalid.
pub fn check_changes(
    shard: &super::Shard,
    topic: &str,
    changes: &[(String, Option<String>)],
) -> Result<TopicSettings, Rejection> {
    let cluster = shard.metadata.cluster();
    let present = cluster.topic_by_name(topic).into_iter();
    let present = present.flat_map(|topic| &topic.overrides);
    let unchanged = |entry: &&Override| changes.iter().all(|(name, _)| *name != entry.name);
    let unchanged: Vec<Override> = present.filter(unchanged).cloned().collect();
    let set = changes.iter();
    let set = set.filter_map(|(name, value)| Some((name.clone(), value.clone()?)));
    let changed = TopicSettings::resolve(
        &resolve(&shard.metadata.defaults(), &unchanged),
        &set.collect::<Vec<_>>(),
    )
    .map_err(|error| Rejection::new(ErrorCode::InvalidConfig, error.to_string()))?;
    let is_switched = |it: &ClusterTopic| it.has_companion(Companion::Waiting) != changed.delays();
    if cluster.topic_by_name(topic).is_some_and(is_switched) {
        let message =
            "delivery.delay.max.ms cannot change from or to 0; create a new topic instead";
        return Err(Rejection::new(ErrorCode::InvalidConfig, message));
    }
    Ok(changed)
}

/// Returns a broker's topic defaults: its configuration with dynamic settings applied.
fn defaults_in(cluster: &Cluster, broker: BrokerId, configured: &TopicSettings) -> TopicSettings {
    let defaults = resolve(configured, cluster.configs(ConfigOwner::AllBrokers));
    dynamic::effective_topic_defaults(cluster, broker, defaults)
}

/// Applies overrides that were validated when they were stored. One that this version rejects is
/// skipped with a warning, so that the topic can still be served and altered.
fn resolve(defaults: &TopicSettings, overrides: &[Override]) -> TopicSettings {
    let mut settings = defaults.clone();
    // The cluster's founding IDs are stored among the broker settings, but are not settings.
    let is_setting = |entry: &&Override| {
        ![FOUNDING_SETTING, FORMER_FOUNDINGS_SETTING].contains(&entry.name.as_str())
    };
    for entry in overrides.iter().filter(is_setting) {
        if let Err(error) = settings.set(&entry.name, &entry.value) {
            millrace_log::warn!(%error, "ignoring an invalid topic setting");
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_model::{BrokerEpoch, ClusterId, IncarnationId, PartitionId};
    use millrace_replication::cluster::{
        Command, ConfigChange, FEATURE_LEVELS, NewTopic, Registration,
    };
    use millrace_replication::quorum::Index;

    const BROKER: BrokerId = BrokerId(1);

    fn topics(partitions: u32) -> MetadataImage {
        let cluster = ClusterId([1; 16]);
        let registration = |id| {
            Command::Register(Registration {
                cluster,
                id,
                incarnation: IncarnationId([id.0 as u8; 16]),
                clean_from: None,
                rack: None,
                endpoints: Vec::new(),
                shards: 1,
                features: FEATURE_LEVELS,
            })
        };
        let assignments = (0..partitions).map(|_| vec![BROKER]).collect();
        let commands = [
            Command::CreateCluster {
                cluster,
                level: FEATURE_LEVELS.most,
            },
            registration(BROKER),
            registration(BrokerId(2)),
            Command::Unfence {
                broker: BROKER,
                epoch: BrokerEpoch(2),
            },
            Command::Unfence {
                broker: BrokerId(2),
                epoch: BrokerEpoch(3),
            },
            Command::CreateTopic(NewTopic {
                name: "t".to_owned(),
                id: TopicId([7; 16]),
                overrides: vec![Override {
                    name: "retention.ms".to_owned(),
                    value: "5".to_owned(),
                }],
                assignments,
            }),
            Command::CreateTopic(NewTopic {
                name: "elsewhere".to_owned(),
                id: TopicId([9; 16]),
                overrides: Vec::new(),
                assignments: vec![vec![BrokerId(2)]],
            }),
        ];
        let mut image = Cluster::default();
        for (index, command) in (1..).zip(&commands) {
            image.apply(Index(index), command).unwrap();
        }
        MetadataImage::new(BROKER, image, TopicSettings::default())
    }

    fn log(partition: u32) -> LogId {
        LogId {
            topic: TopicId([7; 16]),
            partition: PartitionId(partition),
        }
    }

    fn log_on_other_broker() -> LogId {
        LogId {
            topic: TopicId([9; 16]),
            partition: PartitionId(0),
        }
    }

    #[test]
    fn topic_settings_apply_only_to_existing_partitions() {
        let topics = topics(2);
        assert_eq!(topics.settings(log(1)).unwrap().retention_ms, Some(5));
        let rejection = topics.settings(log(2)).unwrap_err();
        assert_eq!(rejection.code, ErrorCode::UnknownTopicOrPartition);
        let unknown = LogId {
            topic: TopicId([8; 16]),
            partition: PartitionId(0),
        };
        assert_eq!(
            topics.settings(unknown).unwrap_err().code,
            ErrorCode::UnknownTopicId
        );
    }

    #[test]
    fn cluster_defaults_rank_between_configuration_and_topic() {
        let topics = topics(1);
        assert_eq!(topics.settings(log(0)).unwrap().min_insync_replicas, 1);
        let mut next = topics.cluster().clone();
        let change = |name: &str, value: &str| ConfigChange {
            name: name.to_owned(),
            value: Some(value.to_owned()),
        };
        let command = Command::AlterConfigs {
            owner: ConfigOwner::AllBrokers,
            changes: vec![
                change("min.insync.replicas", "2"),
                change("retention.ms", "7"),
            ],
        };
        let applied = next.apply(Index(100), &command).unwrap();
        topics.replace_image(&next, &applied.changes);
        let settings = topics.settings(log(0)).unwrap();
        assert_eq!(settings.min_insync_replicas, 2);
        assert_eq!(
            settings.retention_ms,
            Some(5),
            "the topic setting takes precedence"
        );
        assert_eq!(topics.defaults().retention_ms, Some(7));
    }

    #[test]
    fn only_the_assigned_leader_has_a_leading_epoch() {
        let topics = topics(1);
        assert!(topics.leading_epoch(log(0)).is_ok() && topics.has_replica(log(0)));
        let rejection = topics.leading_epoch(log_on_other_broker()).unwrap_err();
        assert_eq!(rejection.code, ErrorCode::NotLeaderOrFollower);
        assert_eq!(rejection.message, "broker 2 leads elsewhere-0");
        assert!(!topics.has_replica(log_on_other_broker()));
    }
}
