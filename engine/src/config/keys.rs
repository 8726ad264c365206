//! The table of configuration keys. Each row has a field, a type, a key, a default as text and a
//! help text. The `Config` struct, the flags, the printed configuration and the errors are
//! generated from it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;

use millrace_groups::MigrationPolicy;
use millrace_model::{ClusterId, SettingError, TopicSettings};
use millrace_replication::Override;

use super::addresses::{Advertised, Listener};
use super::budgets::Budgets;
use super::cluster::{Rack, ReplicaSelector, VoterTarget, Voters};
use super::error::ConfigError;
use super::groups::Assignors;
use super::hosts::Hosts;
use super::layers::Layer;
use super::log_level::LogLevel;
use super::security::{Security, SuperUsers};
use super::value::{
    Age, ByteSize, Cores, DiskMode, Io, JournalUse, LogFormat, MemorySize, Minutes, OptionalPath,
    OptionalUrl, Period, Setting, Unlimited,
};

/// A configuration key.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The name, as written in the TOML file.
    pub name: &'static str,
    /// The default value, as text.
    pub default: &'static str,
    /// The help text.
    pub help: &'static str,
}

macro_rules! settings {
    ($($(#[doc = $doc:literal])+ $field:ident: $type:ty = $name:literal, $default:literal;)*) => {
        /// The effective configuration. Each setting field corresponds to a [`Key`] in [`KEYS`].
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Config {
            $($(#[doc = $doc])+ pub $field: $type,)*
            /// The Kafka-only settings that were set, by name, for the code that implements them
            /// and for admin tools.
            pub settings_of_kafka: BTreeMap<&'static str, String>,
            /// The budgets that are derived from the memory limit and have no key.
            pub budgets: Budgets,
        }

        /// All keys, in the order in which they are printed.
        pub const KEYS: &[Key] = &[
            $(Key { name: $name, default: $default, help: concat!($($doc),+) },)*
        ];

        impl Config {
            /// Parses the highest-precedence value of each key.
            pub(super) fn parse(layer: &Layer) -> Result<Self, ConfigError> {
                Ok(Self {
                    $($field: {
                        let stated = layer.winner($name);
                        <$type as Setting>::parse(stated.text.trim())
                            .map_err(|expected| stated.refused($name, &expected, $default))?
                    },)*
                    settings_of_kafka: layer.settings_of_kafka(),
                    budgets: Budgets::default(),
                })
            }

            /// Returns every key with its effective value, formatted as Kafka tools show it.
            #[must_use]
            pub fn entries(&self) -> Vec<Entry> {
                vec![$(Entry {
                    name: $name,
                    value: self.$field.text(),
                    is_default: <$type as Setting>::parse($default).as_ref() == Ok(&self.$field),
                    help: concat!($($doc),+),
                },)*]
            }
        }
    };
}

/// A key and its effective value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key's name.
    pub name: &'static str,
    /// The effective value.
    pub value: String,
    /// Whether the value equals the built-in default.
    pub is_default: bool,
    /// The help text.
    pub help: &'static str,
}

/// Pairs of a broker key and the topic setting whose default it provides.
pub(super) const TOPIC_DEFAULTS: [(&str, &str); 18] = [
    ("log.retention.ms", "retention.ms"),
    ("log.retention.bytes", "retention.bytes"),
    ("log.segment.bytes", "segment.bytes"),
    ("log.roll.ms", "segment.ms"),
    ("message.max.bytes", "max.message.bytes"),
    ("log.message.timestamp.type", "message.timestamp.type"),
    (
        "log.message.timestamp.before.max.ms",
        "message.timestamp.before.max.ms",
    ),
    (
        "log.message.timestamp.after.max.ms",
        "message.timestamp.after.max.ms",
    ),
    ("min.insync.replicas", "min.insync.replicas"),
    (
        "unclean.leader.election.enable",
        "unclean.leader.election.enable",
    ),
    ("log.write.caching", "write.caching"),
    ("log.flush.interval.ms", "flush.ms"),
    ("log.flush.interval.bytes", "flush.bytes"),
    ("log.cleanup.policy", "cleanup.policy"),
    (
        "log.cleaner.min.cleanable.ratio",
        "min.cleanable.dirty.ratio",
    ),
    ("log.cleaner.min.compaction.lag.ms", "min.compaction.lag.ms"),
    ("log.cleaner.max.compaction.lag.ms", "max.compaction.lag.ms"),
    ("log.cleaner.delete.retention.ms", "delete.retention.ms"),
];

/// Returns the broker key that provides the default of a topic setting.
pub(crate) fn topic_default_of(setting: &str) -> Option<&'static str> {
    let mut rows = TOPIC_DEFAULTS.iter();
    rows.find_map(|(key, name)| (*name == setting).then_some(*key))
}

impl Config {
    /// Returns the value of a key in [`TOPIC_DEFAULTS`], formatted for the topic setting.
    fn topic_default(&self, key: &str) -> String {
        match key {
            "log.retention.ms" => self.log_retention.text(),
            "log.retention.bytes" => self.log_retention_bytes.text(),
            "log.segment.bytes" => self.log_segment_bytes.0.to_string(),
            "log.roll.ms" => self.log_roll.text(),
            "message.max.bytes" => self.message_max_bytes.0.to_string(),
            "log.message.timestamp.type" => self.log_message_timestamp_type.clone(),
            "log.message.timestamp.before.max.ms" => self.log_message_timestamp_before_max.text(),
            "log.message.timestamp.after.max.ms" => self.log_message_timestamp_after_max.text(),
            "min.insync.replicas" => self.min_insync_replicas.to_string(),
            "unclean.leader.election.enable" => self.unclean_leader_election.to_string(),
            "log.write.caching" => self.log_write_caching.to_string(),
            "log.flush.interval.ms" => self.log_flush_interval.text(),
            "log.flush.interval.bytes" => self.log_flush_bytes.0.to_string(),
            "log.cleanup.policy" => self.log_cleanup_policy.clone(),
            "log.cleaner.min.cleanable.ratio" => self.log_cleaner_ratio.clone(),
            "log.cleaner.min.compaction.lag.ms" => self.log_cleaner_min_lag.text(),
            "log.cleaner.max.compaction.lag.ms" => self.log_cleaner_max_lag.text(),
            "log.cleaner.delete.retention.ms" => self.log_cleaner_delete_retention.text(),
            _ => unreachable!("each row of TOPIC_DEFAULTS has an arm; a test sets them all"),
        }
    }

    /// Returns the topic defaults that affect decisions in the cluster metadata.
    pub(crate) fn defaults_of_the_metadata(&self) -> Vec<Override> {
        let acts_on = [
            "min.insync.replicas",
            "unclean.leader.election.enable",
            "write.caching",
        ];
        let defaults = TOPIC_DEFAULTS.into_iter();
        let defaults = defaults.filter(|(_, setting)| acts_on.contains(setting));
        let default = |(key, setting): (&str, &str)| Override {
            name: setting.to_owned(),
            value: self.topic_default(key),
        };
        defaults.map(default).collect()
    }

    /// Returns the settings of a topic that has no overrides.
    ///
    /// # Errors
    /// A broker key has a value that is invalid for a topic. The error contains the key and the
    /// reason.
    pub(super) fn resolve_topic_defaults(
        &self,
    ) -> Result<TopicSettings, (&'static str, SettingError)> {
        let mut settings = TopicSettings::default();
        for (key, setting) in TOPIC_DEFAULTS {
            settings
                .set(setting, &self.topic_default(key))
                .map_err(|error| (key, error))?;
        }
        Ok(settings)
    }

    /// Returns the settings of a topic that has no overrides.
    #[must_use]
    pub fn topic_defaults(&self) -> TopicSettings {
        self.resolve_topic_defaults()
            .expect("they were resolved when the configuration was built")
    }
}

settings! {
    /// Directory of everything the broker stores.
    data_dir: PathBuf = "data.dir", "./data";
    /// Address of the native protocol, QUIC over UDP; 0.0.0.0 is every address of this machine, of IPv6 too. Port 0 picks a free one.
    quic: SocketAddr = "quic", "0.0.0.0:9644";
    /// Address of the Kafka protocol over TCP, or none; 0.0.0.0 is every address of this machine, of IPv6 too. Port 0 picks a free one.
    kafka: Listener = "kafka", "0.0.0.0:9092";
    /// Host and port that Kafka clients are told to connect to, or none for the address that each of them has reached this broker at.
    advertised_listeners: Advertised = "advertised.listeners", "none";
    /// Address of the console, metrics and health over HTTP, or none. Local by default, for it has no encryption.
    http: Listener = "http", "127.0.0.1:9645";
    /// Names under which browsers reach the console, with commas between: console.example.com, for example where a proxy stands before it. Addresses and localhost need no mention.
    http_hosts: Hosts = "console.hosts", "none";
    /// Number of shards, one per core: 1 to 255, or all for as many as the CPU set, the CPU quota and the memory limit of this process allow.
    cores: Cores = "cores", "all";
    /// Identity of this broker.
    node_id: u32 = "node.id", "0";

    /// Brokers that keep the metadata of a new cluster, with their QUIC addresses: 1@host:9644,2@host:9644,3@host:9644. A broker that joins one later names any of it. None for a broker alone.
    controller_quorum_voters: Voters = "controller.quorum.voters", "none";
    /// How many brokers shall keep the metadata: an odd number, which the cluster sees to by itself as brokers come and are decommissioned, or 0 to see to it by hand.
    controller_quorum_voter_target: VoterTarget = "controller.quorum.voter.target", "3";
    /// A broker that keeps the metadata and was silent for so long is replaced by another in that, if one stands by; 0 for never.
    controller_quorum_voter_replace: Period = "controller.quorum.voter.replace.ms", "300000";
    /// Identity of the cluster that this broker is one of, 32 hexadecimal digits; none for a broker alone, which draws one.
    cluster_id: Option<ClusterId> = "cluster.id", "none";
    /// Host and port at which peers and native clients find this broker, or none for what the voters say of it, or the address it listens on.
    advertised_quic: Advertised = "advertised.quic", "none";
    /// Rack that this broker stands in, or none. Replicas of a partition are spread over racks, and consumers may read in their own.
    broker_rack: Rack = "broker.rack", "none";
    /// Where consumers that say their rack read: `rack`, from a replica in it that is in sync, or `leader`. Kafka's names of classes are taken as well.
    replica_selector: ReplicaSelector = "replica.selector.class", "rack";
    /// A broker that the controller has not heard of for so long is fenced: others lead its partitions.
    broker_session_timeout: Period = "broker.session.timeout.ms", "900";
    /// How often a broker tells the controller that it lives. At most half of broker.session.timeout.ms.
    broker_heartbeat_interval: Period = "broker.heartbeat.interval.ms", "200";
    /// A broker whose lease has run out and that reaches no majority of the voters for this long disconnects its clients, so that they use other brokers. With -1 it keeps serving them.
    broker_isolation_timeout: Unlimited<Period> = "broker.isolation.timeout.ms", "1s";

    /// Bytes of produced frames that a shard holds at a time before it stops reading from its streams; and as many of what it
    /// follows, where topics have several replicas. The default is lowered to fit the memory limit.
    shard_memory_bytes: ByteSize = "shard.memory.bytes", "128MiB";
    /// Bytes of log that a shard keeps in memory for readers of history: a size, or auto for 32 MiB (less under a low memory limit) and what reader.memory.bytes adds.
    shard_cache_bytes: MemorySize = "shard.cache.bytes", "auto";
    /// Bytes of the newest writes that a shard keeps in memory for readers of the tail: a size, or auto for 32 MiB (less under a low memory limit) and what
    /// reader.memory.bytes adds.
    shard_tail_bytes: MemorySize = "shard.tail.bytes", "auto";
    /// Free memory that the broker may take besides for what was written and read lately, and gives back when others need it: 0 for none,
    /// a size at most, or auto for up to half of what the machine or its container has free.
    reader_memory_bytes: MemorySize = "reader.memory.bytes", "auto";
    /// Segment files that a shard holds open at a time.
    shard_open_files: NonZeroU32 = "shard.open.files", "2048";
    /// Bytes of removed segment files that a shard keeps to overwrite, which is cheaper than growing new ones.
    shard_recycle_bytes: ByteSize = "shard.recycle.bytes", "2GiB";
    /// Whether each shard keeps to a core of its own. Where several brokers, or much else, share a machine: false, and the system places them. The default is false where a CPU quota or the memory limit leaves cores unused.
    shard_pinned: bool = "shard.pinned", "true";
    /// Time an active shard looks for work before it sleeps, and up to four times as long for what usually comes soon. An idle one sleeps whatever this is.
    shard_spin: Period = "shard.spin", "0s";
    /// Time after which a task that keeps a shard from all else is reported by name, or 0 for never.
    shard_stall: Period = "shard.stall.ms", "500";
    /// What the shards run on: uring (io_uring), portable (epoll and threads, which takes more processor time), or auto for io_uring where the machine and its containers let the broker have it.
    io: Io = "io", "auto";
    /// How files are written: direct (O_DIRECT), or buffered through the page cache, for development where O_DIRECT is missing.
    disk_mode: DiskMode = "disk.mode", "direct";
    /// Whether small batches of many partitions become durable by one write to a journal, from which they reach their logs later: auto (while the device has no operations left for a write each), on, or off. A shard takes 64 MiB of the disk for it when it first needs one.
    journal: JournalUse = "journal", "auto";

    /// Connections of the whole broker. More are refused. The default is lowered to fit the memory limit of a container.
    max_connections: NonZeroU32 = "max.connections", "10000";
    /// A connection on which nothing arrives for this long is closed, over QUIC after 60s at most: its clients say that they are there.
    connections_max_idle: Period = "connections.max.idle.ms", "10m";
    /// Largest request of the Kafka protocol. A connection that announces a larger one is closed. The default is lowered to fit the memory limit.
    socket_request_max_bytes: ByteSize = "socket.request.max.bytes", "100MiB";
    /// Longest time that a clean shutdown waits for requests in flight.
    shutdown_timeout: Period = "shutdown.timeout.ms", "10s";
    /// PEM file of the certificate chain, or none for a self-signed one made on first start.
    tls_certificate: OptionalPath = "tls.certificate.file", "none";
    /// PEM file of the certificate's private key.
    tls_key: OptionalPath = "tls.key.file", "none";
    /// PEM file of the authority that signs the certificates of a cluster's brokers, by which they know each other.
    tls_ca: OptionalPath = "tls.ca.file", "none";

    /// PEM file of the authority whose certificates prove to the Kafka listener who a client is, or none for clients that have none.
    tls_client_ca: OptionalPath = "tls.client.ca.file", "none";
    /// Who has to log in: auto (everybody once the cluster has its first user, until then nobody), required (everybody), optional (nobody, but access rules hold for everybody), or open (nobody, and no access rule holds).
    security: Security = "security", "auto";
    /// File with name:password of the user who is made, and may do everything, when a cluster without users starts; or none.
    bootstrap_user: OptionalPath = "bootstrap.user.file", "none";
    /// Users to whom no access rule forbids anything, with semicolons between: User:alice;User:bob. Or none.
    super_users: SuperUsers = "super.users", "none";
    /// Whether everybody may use what no access rule is about.
    allow_everyone: bool = "allow.everyone.if.no.acl.found", "false";
    /// File that logins, refusals and changes are written into, as lines of JSON, or none. SIGHUP opens it anew.
    audit_file: OptionalPath = "audit.file", "none";
    /// Collector of OpenTelemetry that is sent metrics and the slowest batches over HTTP, as http://localhost:4318, or none.
    otlp_endpoint: OptionalUrl = "otlp.endpoint", "none";
    /// How often it is sent them.
    otlp_interval: Period = "otlp.interval.ms", "15s";

    /// Partitions of a topic that is created without a number.
    num_partitions: NonZeroU32 = "num.partitions", "1";
    /// Replicas of a topic that is created without a number.
    default_replication_factor: NonZeroU32 = "default.replication.factor", "1";
    /// Whether a topic that a Kafka client asks for and that does not exist is created.
    auto_create_topics: bool = "auto.create.topics.enable", "true";
    /// Default of retention.ms: age at which segments are removed, or -1.
    log_retention: Unlimited<Age> = "log.retention.ms", "7d";
    /// Default of retention.bytes: size of a partition above which its oldest segments are removed, or -1.
    log_retention_bytes: Unlimited<ByteSize> = "log.retention.bytes", "-1";
    /// Default of segment.bytes: size at which a segment is sealed.
    log_segment_bytes: ByteSize = "log.segment.bytes", "128MiB";
    /// Default of segment.ms: age at which a segment is sealed.
    log_roll: Age = "log.roll.ms", "7d";
    /// Default of max.message.bytes: largest record batch.
    message_max_bytes: ByteSize = "message.max.bytes", "1048588";
    /// Default of message.timestamp.type: CreateTime (the producer's) or LogAppendTime (the broker's).
    log_message_timestamp_type: String = "log.message.timestamp.type", "CreateTime";
    /// Default of message.timestamp.before.max.ms: how far behind the broker's clock a record may be.
    log_message_timestamp_before_max: Age = "log.message.timestamp.before.max.ms", "9223372036854775807";
    /// Default of message.timestamp.after.max.ms: how far ahead of the broker's clock a record may be.
    log_message_timestamp_after_max: Age = "log.message.timestamp.after.max.ms", "1h";
    /// Default of min.insync.replicas: how many replicas must be in sync for an append with acks=all. In a cluster that of the broker that leads the metadata's quorum counts for all.
    min_insync_replicas: u32 = "min.insync.replicas", "1";
    /// Default of write.caching: acknowledge from memory, before the device has the data.
    log_write_caching: bool = "log.write.caching", "false";
    /// Default of flush.ms: with write.caching, the longest time that acknowledged data is not durable.
    log_flush_interval: Age = "log.flush.interval.ms", "100";
    /// Default of flush.bytes: with write.caching, the most acknowledged data that is not durable.
    log_flush_bytes: ByteSize = "log.flush.interval.bytes", "256KiB";
    /// How often a shard looks for segments that retention removes.
    log_retention_check: Period = "log.retention.check.interval.ms", "5m";

    /// Default of cleanup.policy: delete (old segments are removed), compact (of each key the newest record is kept), or compact,delete.
    log_cleanup_policy: String = "log.cleanup.policy", "delete";
    /// Whether logs are compacted. Without it compacted topics grow for ever.
    log_cleaner: bool = "log.cleaner.enable", "true";
    /// Memory that the broker takes to remember keys while it compacts, shared out evenly to its shards: 24 bytes a key. Where it does not hold all of a log, the log is compacted in several passes. The default is lowered to fit the memory limit.
    log_cleaner_buffer: ByteSize = "log.cleaner.dedupe.buffer.size", "128MiB";
    /// Default of min.cleanable.dirty.ratio: the part of a log that was not compacted yet from which on it is.
    log_cleaner_ratio: String = "log.cleaner.min.cleanable.ratio", "0.5";
    /// Default of min.compaction.lag.ms: a record is not compacted before it is so old.
    log_cleaner_min_lag: Age = "log.cleaner.min.compaction.lag.ms", "0";
    /// Default of max.compaction.lag.ms: a record is compacted at the latest when it is so old.
    log_cleaner_max_lag: Age = "log.cleaner.max.compaction.lag.ms", "9223372036854775807";
    /// Default of delete.retention.ms: for how long a record without a value, which deletes its key, is kept after it was first compacted.
    log_cleaner_delete_retention: Age = "log.cleaner.delete.retention.ms", "1d";

    /// A replica that has not caught up with its leader for so long is no longer in sync.
    replica_lag_time_max: Period = "replica.lag.time.max.ms", "30s";
    /// A replica that is disconnected from its leader and lacks a record for this long leaves the in-sync set, if at least min.insync.replicas remain.
    replica_disconnect_timeout: Period = "replica.disconnect.timeout.ms", "1s";
    /// Default of unclean.leader.election.enable: whether a replica out of sync may lead where no other is left, which loses what it does not have. In a cluster that of the broker that leads the metadata's quorum counts for all.
    unclean_leader_election: bool = "unclean.leader.election.enable", "false";
    /// Bytes a second that go to replicas that are far behind, or -1.
    replica_catch_up_bytes: Unlimited<ByteSize> = "replica.catch.up.bytes.per.second", "-1";
    /// How many times as long as usual the slowest of a hundred produced batches may wait for the device while replicas that are far behind catch up, or -1 for as long as it takes. What is sent to these replicas is slowed down for that.
    replica_catch_up_slowdown: Unlimited<NonZeroU32> = "replica.catch.up.max.slowdown", "2";
    /// Whether leaders move back by themselves to the replica that is to lead, which keeps brokers balanced.
    auto_leader_rebalance: bool = "auto.leader.rebalance.enable", "true";
    /// Whether replicas move by themselves to brokers that hold much less than their share, as one does that has joined.
    auto_replica_rebalance: bool = "auto.replica.rebalance.enable", "true";

    /// Replicas of the topic that keeps consumer groups, when it is made: at most as many as there are brokers.
    offsets_topic_replication_factor: NonZeroU32 = "offsets.topic.replication.factor", "3";
    /// Partitions of the topic that keeps consumer groups, when it is made. Each is a coordinator.
    offsets_topic_num_partitions: NonZeroU32 = "offsets.topic.num.partitions", "50";
    /// Segment size of the topic that keeps consumer groups. Small, for it is read when groups are loaded.
    offsets_topic_segment_bytes: ByteSize = "offsets.topic.segment.bytes", "16MiB";
    /// Replicas of the topic that keeps transactions, when it is made: at most as many as there are brokers.
    transaction_state_log_replication_factor: NonZeroU32 = "transaction.state.log.replication.factor", "3";
    /// Partitions of the topic that keeps transactions, when it is made. Each is a coordinator.
    transaction_state_log_num_partitions: NonZeroU32 = "transaction.state.log.num.partitions", "50";
    /// Segment size of the topic that keeps transactions. Small, for it is read when transactions are loaded.
    transaction_state_log_segment_bytes: ByteSize = "transaction.state.log.segment.bytes", "16MiB";
    /// Longest time that a producer may keep a transaction open.
    transaction_max_timeout: Period = "transaction.max.timeout.ms", "15m";
    /// How long a partition that is to join a transaction, or a producer that begins anew, waits for the end of the transaction before. 0: it is refused at once, and its client comes again.
    add_partitions_to_txn_retry_backoff_max: Period = "add.partitions.to.txn.retry.backoff.max.ms", "100";
    /// How long a partition remembers an idempotent producer after its last batch, and so recognises its retries.
    producer_id_expiration: Period = "producer.id.expiration.ms", "1d";
    /// How long a transactional id is remembered that nobody uses.
    transactional_id_expiration: Period = "transactional.id.expiration.ms", "7d";
    /// Minutes for which the offsets of a group without members are kept.
    offsets_retention_minutes: Minutes = "offsets.retention.minutes", "10080";
    /// Longest text that a client may commit with an offset.
    offset_metadata_max_bytes: ByteSize = "offset.metadata.max.bytes", "4096";
    /// Shortest session timeout that a member of a classic group may ask for.
    group_min_session_timeout: Period = "group.min.session.timeout.ms", "6s";
    /// Longest session timeout that a member of a classic group may ask for.
    group_max_session_timeout: Period = "group.max.session.timeout.ms", "30m";
    /// How long a classic group without members waits for more of them after the first has come.
    group_initial_rebalance_delay: Period = "group.initial.rebalance.delay.ms", "100";
    /// How long the answer to a heartbeat of a classic member waits, so that the member hears of a rebalance at once; 0: not
    /// at all. Only for clients that are known to read on meanwhile, and for a part of the session.
    group_heartbeat_hold_max: Period = "group.heartbeat.hold.max.ms", "5s";
    /// Members of a classic group.
    group_max_size: NonZeroU32 = "group.max.size", "10000";
    /// Session timeout of members of the broker-driven protocol (KIP-848).
    group_consumer_session_timeout: Period = "group.consumer.session.timeout.ms", "45s";
    /// Heartbeat interval that members of the broker-driven protocol are told.
    group_consumer_heartbeat_interval: Period = "group.consumer.heartbeat.interval.ms", "1s";
    /// Members of a group of the broker-driven protocol.
    group_consumer_max_size: NonZeroU32 = "group.consumer.max.size", "10000";
    /// Assignors of the broker-driven protocol: uniform, range. The first is the default.
    group_consumer_assignors: Assignors = "group.consumer.assignors", "uniform,range";
    /// Between which protocols a group with members may move: bidirectional, upgrade, downgrade, disabled.
    group_consumer_migration_policy: MigrationPolicy = "group.consumer.migration.policy", "bidirectional";

    /// What is logged: error, warn, info, debug, trace or off, or directives as in RUST_LOG, which wins over this default.
    log_level: LogLevel = "log.level", "info";
    /// Shape of the log on standard error: text or json.
    log_format: LogFormat = "log.format", "text";
}
