//! The table of configuration keys. Each row has a field, a type, a key, a default as text, an
//! update mode and a help text. The `Config` struct, the flags, the printed configuration, the
//! errors and the reference page are generated from it.
//!
//! A key provides the default of the topic setting that names it as its broker setting.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;

use millrace_groups::MigrationPolicy;
use millrace_model::{ClusterId, SettingDefinition, SettingError, TopicSettings};
use millrace_net::tls::{ClientAuth, Password, TlsOptions};
use millrace_replication::Override;
use millrace_security::delegation::DelegationKey;

use super::addresses::{Advertised, Listener};
use super::budgets::Budgets;
use super::cluster::{Rack, ReplicaSelector, VoterTarget, Voters};
use super::cordons::Cordons;
use super::directories::{DirectoryIds, Paths};
use super::groups::Assignors;
use super::hosts::Hosts;
use super::listeners::KafkaListener;
use super::log_level::LogLevel;
use super::mirrors::MirrorSources;
use super::security::{Security, SuperUsers};
use super::sourced::{Layer, Report};
use super::stores::{
    StoreCredentials, StoreEncryption, StoreEndpoint, StoreRegion, StoreSources, StoreUrl,
};
use super::topics::BootstrapTopics;
use super::value::{
    Age, ByteSize, Cores, DiskMode, Io, JournalUse, LogFormat, MemorySize, Minutes, OptionalPath,
    OptionalUrl, Period, Setting, Unlimited,
};
use crate::cpu_list::Cpus;

/// The name of [`Config::delegation_key`].
pub(super) const DELEGATION_KEY: &str = "delegation.token.secret.key";

/// A configuration key.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The name, as written in the TOML file.
    pub name: &'static str,
    /// The default value, as text.
    pub default: &'static str,
    /// The help text.
    pub help: &'static str,
    /// When a changed value takes effect.
    pub update: UpdateMode,
    /// Formats the key's value in a configuration.
    value: fn(&Config) -> String,
}

/// When a changed value of a key takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateMode {
    /// When the configuration is reloaded. The value is read on each use or pushed to its users.
    Live,
    /// After a restart. The value determines what is bound, opened, announced to other brokers or
    /// allocated at startup.
    Restart,
}

macro_rules! settings {
    ($($(#[doc = $doc:literal])+ $field:ident: $type:ty = $name:literal, $default:literal, $update:ident;)*) => {
        /// The effective configuration. Each setting field corresponds to a [`Key`] in [`KEYS`].
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Config {
            $($(#[doc = $doc])+ pub $field: $type,)*
            /// The Kafka-only settings that were set, by name, for the code that implements them
            /// and for admin tools. Secrets are replaced with `[hidden]`.
            pub settings_of_kafka: BTreeMap<&'static str, String>,
            /// The named listeners, the inter-broker listener first. If there are any, `kafka` and
            /// `advertised_listeners` only repeat the addresses of the first. Read them through
            /// [`Config::kafka_listeners`].
            pub named_listeners: Vec<KafkaListener>,
            /// The settings of the adaptive port, without its addresses. Read them through
            /// [`Config::kafka_listeners`].
            pub adaptive_listener: KafkaListener,
            /// Whether `authorizer.class.name` is set.
            pub has_authorizer: bool,
            /// Whether the brokers of the cluster derive their keys from the cluster ID.
            pub derives_peer_keys: bool,
            /// The password of a SASL controller listener, on which the derived keys also depend.
            pub controller_password: Option<Password>,
            /// In the Kafka-compatible image, the TCP address of the controller listener.
            pub probe_address: Option<SocketAddr>,
            /// The cluster ID as it was written, if that was in Kafka's form.
            pub kafka_cluster_id: Option<String>,
            /// The content of `tls.key.password.file`, or else `ssl.key.password`.
            pub tls_key_password: Option<Password>,
            /// `delegation.token.secret.key`, which enables delegation tokens.
            pub delegation_key: Option<DelegationKey>,
            /// The TLS versions and cipher suites of the HTTP port. Read them through
            /// [`Config::https`].
            pub http_tls_algorithms: TlsOptions,
            /// The budgets that are derived from the memory limit and have no key.
            pub budgets: Budgets,
        }

        /// All keys, in the order in which they are printed.
        pub const KEYS: &[Key] = &[
            $(Key {
                name: $name,
                default: $default,
                help: concat!($($doc),+),
                update: UpdateMode::$update,
                value: |config| config.$field.text(),
            },)*
        ];

        impl Config {
            /// Parses the highest-precedence value of each key. An invalid value is reported and
            /// replaced with the default, so that the remaining errors can be found.
            pub(super) fn parse(layer: &Layer, report: &mut Report) -> Self {
                Self {
                    $($field: layer.parse($name, $default, report),)*
                    settings_of_kafka: layer.settings_of_kafka(),
                    named_listeners: Vec::new(),
                    adaptive_listener: KafkaListener::adaptive(),
                    has_authorizer: layer.kafka("authorizer.class.name").is_some(),
                    derives_peer_keys: false,
                    controller_password: None,
                    probe_address: None,
                    kafka_cluster_id: None,
                    tls_key_password: None,
                    delegation_key: layer
                        .kafka(DELEGATION_KEY)
                        .and_then(|configured| DelegationKey::new(&configured.text)),
                    http_tls_algorithms: TlsOptions::default(),
                    budgets: Budgets::default(),
                }
            }

            /// Returns this configuration with the values of `next` for the keys that are
            /// [`UpdateMode::Live`] and for the Kafka-only settings.
            pub(super) fn with_live_settings_of(&self, next: &Self) -> Self {
                let source = |update: UpdateMode| match update {
                    UpdateMode::Live => next,
                    UpdateMode::Restart => self,
                };
                Self {
                    $($field: Clone::clone(&source(UpdateMode::$update).$field),)*
                    settings_of_kafka: next.settings_of_kafka.clone(),
                    ..self.clone()
                }
            }

            /// Returns every key with its effective value, formatted as Kafka tools show it.
            #[must_use]
            pub fn entries(&self) -> Vec<Entry> {
                vec![$(Entry::new($name, &self.$field, $default, concat!($($doc),+)),)*]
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

impl Entry {
    /// Inlining it for every key would add over 100 kB of code.
    #[inline(never)]
    fn new<T: Setting + PartialEq>(
        name: &'static str,
        value: &T,
        default: &str,
        help: &'static str,
    ) -> Self {
        Self {
            name,
            value: value.text(),
            is_default: T::parse(default).as_ref() == Ok(value),
            help,
        }
    }
}

/// Returns each key that provides a topic default, with the name of the topic setting.
pub(super) fn topic_default_keys() -> impl Iterator<Item = (&'static Key, &'static str)> {
    let keys = KEYS.iter();
    keys.filter_map(|key| Some((key, SettingDefinition::with_broker_name(key.name)?.name)))
}

/// Returns the key that provides the default of a topic setting.
pub(super) fn topic_default_of(setting: &str) -> Option<&'static Key> {
    let name = SettingDefinition::find(setting)?.broker_name()?;
    KEYS.iter().find(|key| key.name == name)
}

impl Config {
    /// Returns the topic defaults that affect decisions in the cluster metadata.
    pub fn metadata_defaults(&self) -> Vec<Override> {
        let names = [
            "min.insync.replicas",
            "unclean.leader.election.enable",
            "write.caching",
        ];
        let default = |setting: &str| {
            let key = topic_default_of(setting).expect("each of these topic settings has a key");
            Override {
                name: setting.to_owned(),
                value: (key.value)(self),
            }
        };
        names.into_iter().map(default).collect()
    }

    /// Returns the settings of a topic that has no overrides, and the keys whose values are invalid
    /// for a topic.
    pub(super) fn resolve_topic_defaults(
        &self,
    ) -> (TopicSettings, Vec<(&'static str, SettingError)>) {
        let (mut settings, mut errors) = (TopicSettings::default(), Vec::new());
        for (key, setting) in topic_default_keys() {
            if let Err(error) = settings.set(setting, &(key.value)(self)) {
                errors.push((key.name, error));
            }
        }
        (settings, errors)
    }

    /// Returns the settings of a topic that has no overrides.
    #[must_use]
    pub fn topic_defaults(&self) -> TopicSettings {
        let (settings, errors) = self.resolve_topic_defaults();
        assert!(
            errors.is_empty(),
            "a built configuration has valid topic defaults"
        );
        settings
    }
}

settings! {
    /// Directory in which the broker stores its data. With several data directories it holds the
    /// metadata, and defaults to the first of them.
    data_dir: PathBuf = "data.dir", "./data", Restart;
    /// Comma-separated directories for partitions, one for each disk, or none to use data.dir. A
    /// list in log.dirs sets this.
    data_dirs: Paths = "data.dirs", "none", Restart;
    /// Comma-separated data directories that keep their replicas but get no new ones, or * for all.
    cordoned_log_dirs: Cordons = "cordoned.log.dirs", "", Live;
    /// Comma-separated IDs of data directories whose data is permanently lost, or none. An empty
    /// directory may take their place, and their replicas are recreated empty, even the last replica
    /// of a partition.
    lost_log_dirs: DirectoryIds = "lost.log.dirs", "none", Restart;
    /// With several data directories, a directory fails if one operation takes this long. The broker
    /// exits if it then cannot hand over that directory's leaderships within this time.
    log_dir_failure_timeout: Period = "log.dir.failure.timeout.ms", "30s", Restart;
    /// Listen address of the native protocol (QUIC over UDP). 0.0.0.0 listens on all IPv4 and IPv6
    /// addresses. Port 0 selects a free port.
    quic: SocketAddr = "quic", "0.0.0.0:9644", Restart;
    /// Whether the native port accepts the client certificates that the default Kafka port or an
    /// SSL listener trusts, with the same principals.
    native_client_certificates: bool = "native.client.certificates", "false", Restart;
    /// Listen address of the Kafka protocol (TCP), or none. 0.0.0.0 listens on all IPv4 and IPv6
    /// addresses. Port 0 selects a free port. For several listeners or a secured one, set listeners
    /// instead.
    kafka: Listener = "kafka", "0.0.0.0:9092", Restart;
    /// Host and port advertised to Kafka clients, or none to advertise the address that each client
    /// connected to. With named listeners, a list of NAME://host:port.
    advertised_listeners: Advertised = "advertised.listeners", "none", Restart;
    /// HTTP listen address for the console, metrics and health checks, or none. The default is
    /// localhost because HTTP is not encrypted without https.enable.
    http: Listener = "http", "127.0.0.1:9645", Restart;
    /// Whether the HTTP port serves HTTPS instead of plain HTTP. Setting https.certificate.file
    /// also enables it.
    http_tls: bool = "https.enable", "false", Restart;
    /// PEM file of the certificate chain for HTTPS, or none to use the broker's own certificate.
    http_tls_certificate: OptionalPath = "https.certificate.file", "none", Live;
    /// PEM file of the private key of https.certificate.file.
    http_tls_key: OptionalPath = "https.key.file", "none", Live;
    /// Whether HTTPS clients present a certificate, which is verified against tls.client.ca.file:
    /// none, requested or required.
    http_tls_client_auth: ClientAuth = "https.client.auth", "none", Live;
    /// Comma-separated host names that browsers use to reach the console, for example
    /// console.example.com behind a proxy. IP addresses and localhost are always allowed.
    http_hosts: Hosts = "console.hosts", "none", Live;
    /// URL of a Confluent-compatible schema registry with which the console decodes records, or
    /// none.
    schema_registry: OptionalUrl = "schema.registry.url", "none", Live;
    /// File with the credentials for the schema registry, as name:password or Bearer TOKEN, or
    /// none.
    schema_registry_credentials: OptionalPath = "schema.registry.credentials.file", "none", Live;
    /// URL of a Kafka Connect worker whose connectors the console lists, or none.
    connect_url: OptionalUrl = "console.connect.url", "none", Live;
    /// Number of shards, one per core: 1 to 255, or all for as many as the process's CPU set, CPU
    /// quota and memory limit allow.
    cores: Cores = "cores", "all", Restart;
    /// CPUs on which the broker runs, for example 2-5,8, or all for every CPU that the process may
    /// use. Shards fill physical cores first, near the disks and the network card.
    cpu_list: Cpus = "cpu.list", "all", Restart;
    /// The ID of this broker.
    node_id: u32 = "node.id", "0", Restart;

    /// Initial voters of the metadata quorum, with their QUIC addresses:
    /// 1@host:9644,2@host:9644,3@host:9644. A broker that joins later can list any brokers of the
    /// cluster. Use none for a standalone broker.
    controller_quorum_voters: Voters = "controller.quorum.voters", "none", Restart;
    /// Target number of voters in the metadata quorum: an odd number, which the cluster maintains
    /// as brokers are added and decommissioned, or 0 to manage the voters manually.
    controller_quorum_voter_target: VoterTarget = "controller.quorum.voter.target", "3", Live;
    /// Time after which an unresponsive voter is replaced by another broker, if one is available. 0
    /// disables replacement.
    controller_quorum_voter_replace: Period = "controller.quorum.voter.replace.ms", "300000", Live;
    /// The cluster ID, as 32 hexadecimal digits or as any text that Kafka accepts. Use none for a
    /// standalone broker, which generates its own.
    cluster_id: Option<ClusterId> = "cluster.id", "none", Restart;
    /// Host and port advertised to other brokers and native clients. With none, the broker uses its
    /// entry in controller.quorum.voters, or else its listen address.
    advertised_quic: Advertised = "advertised.quic", "none", Restart;
    /// Rack of this broker, or none. The replicas of a partition are spread across
    /// racks, and consumers can fetch from their own rack.
    broker_rack: Rack = "broker.rack", "none", Restart;
    /// Replica that serves consumers that specify a rack: `rack` (an in-sync replica in the same
    /// rack) or `leader`. Kafka's class names are also accepted.
    replica_selector: ReplicaSelector = "replica.selector.class", "rack", Live;
    /// Time without a heartbeat after which the controller fences a broker and moves the leadership
    /// of its partitions to other brokers.
    broker_session_timeout: Period = "broker.session.timeout.ms", "900", Restart;
    /// Interval between a broker's heartbeats to the controller. At most half of
    /// broker.session.timeout.ms.
    broker_heartbeat_interval: Period = "broker.heartbeat.interval.ms", "200", Restart;
    /// Time after which a broker with an expired lease that cannot reach a majority of the voters
    /// disconnects its clients, so that they use other brokers. With -1 it keeps serving them.
    broker_isolation_timeout: Unlimited<Period> = "broker.isolation.timeout.ms", "1s", Live;

    /// Maximum bytes of produced data that a shard buffers before it stops reading from producers.
    /// A shard buffers up to the same amount again for the replicas that it follows. The default is
    /// lowered to fit the memory limit.
    shard_memory_bytes: ByteSize = "shard.memory.bytes", "128MiB", Restart;
    /// Size of each shard's cache for reads of older data, or auto for 32 MiB (less under a low
    /// memory limit) plus a share of reader.memory.bytes.
    shard_cache_bytes: MemorySize = "shard.cache.bytes", "auto", Restart;
    /// Size of each shard's cache of recent writes, which serves consumers at the end of the log,
    /// or auto for 32 MiB (less under a low memory limit) plus a share of reader.memory.bytes.
    shard_tail_bytes: MemorySize = "shard.tail.bytes", "auto", Restart;
    /// Additional free memory that the broker may use to cache recently written and read data, and
    /// that it releases when other processes need it: 0 to disable, a maximum size, or auto for up
    /// to half of the free memory of the host or container.
    reader_memory_bytes: MemorySize = "reader.memory.bytes", "auto", Restart;
    /// Maximum number of segment files that each shard keeps open.
    shard_open_files: NonZeroU32 = "shard.open.files", "2048", Restart;
    /// Bytes of deleted segment files that each shard keeps for reuse, because overwriting a file
    /// is cheaper than growing a new one.
    shard_recycle_bytes: ByteSize = "shard.recycle.bytes", "2GiB", Restart;
    /// Whether each shard is pinned to its own core. Set it to false if the host is shared with
    /// other brokers or workloads. The default is false if a CPU quota or the memory limit leaves
    /// cores unused.
    shard_pinned: bool = "shard.pinned", "true", Restart;
    /// Time that an active shard polls for work before it sleeps, or up to four times as long for
    /// events that usually arrive soon. An idle shard always sleeps.
    shard_spin: Period = "shard.spin", "0s", Restart;
    /// Time after which a task that blocks its shard is logged by name. 0 disables the check,
    /// and the detection of pauses.
    shard_stall: Period = "shard.stall.ms", "500", Restart;
    /// I/O backend: uring (io_uring), portable (epoll and threads, which uses more CPU), or auto
    /// for io_uring on x86-64 if the host or container allows it.
    io: Io = "io", "auto", Restart;
    /// How files are written: direct (O_DIRECT), or buffered (through the page cache, for
    /// development on file systems without O_DIRECT).
    disk_mode: DiskMode = "disk.mode", "direct", Restart;
    /// Maximum factor by which background I/O may increase the mean time that producers wait for a
    /// disk, or -1 for no limit. It covers consumers that are behind, flushes of the journal,
    /// compaction, moves, uploads and scrubbing, each of which keeps a minimum rate.
    disk_background_slowdown: Unlimited<NonZeroU32> = "disk.background.max.slowdown", "2", Live;
    /// Whether small batches of many partitions are made durable by one write to a shared journal
    /// and written to their logs later: auto (when small writes overlap or IOPS run out), on, or off. Each
    /// shard allocates 64 MiB of disk for its journal on first use, or when many partitions are
    /// created. Beyond 512 MiB in total, new journals get only what the disk writes in 500 ms,
    /// and at most 2% of its free space.
    journal: JournalUse = "journal", "auto", Restart;

    /// Maximum number of connections to the broker. Further connections are rejected. The default
    /// is lowered to fit a container's memory limit.
    max_connections: NonZeroU32 = "max.connections", "10000", Live;
    /// Idle time after which a connection is closed. QUIC connections are closed after at most 60s,
    /// because native clients send keep-alives.
    connections_max_idle: Period = "connections.max.idle.ms", "10m", Live;
    /// Maximum size of a Kafka request. A connection that announces a larger request is closed. The
    /// default is lowered to fit the memory limit.
    socket_request_max_bytes: ByteSize = "socket.request.max.bytes", "100MiB", Live;
    /// Maximum time that a clean shutdown waits for requests in flight.
    shutdown_timeout: Period = "shutdown.timeout.ms", "10s", Live;
    /// PEM file of the certificate chain, or none to generate a self-signed certificate on first
    /// start.
    tls_certificate: OptionalPath = "tls.certificate.file", "none", Live;
    /// PEM file of the certificate's private key.
    tls_key: OptionalPath = "tls.key.file", "none", Live;
    /// File with the password of an encrypted key in tls.key.file or https.key.file, or none.
    tls_key_password_file: OptionalPath = "tls.key.password.file", "none", Live;
    /// PEM file of the CA that signs the certificates with which a cluster's brokers authenticate
    /// each other.
    tls_ca: OptionalPath = "tls.ca.file", "none", Live;

    /// PEM file of the CA that verifies client certificates for HTTPS and on Kafka listeners
    /// without a trust store, or none.
    tls_client_ca: OptionalPath = "tls.client.ca.file", "none", Live;
    /// Authentication mode: auto (named listeners follow their protocol, and otherwise it is
    /// required once the cluster has a user or a token issuer), required (always required), optional (not required, but access rules apply to all clients), or open (not
    /// required, and access rules do not apply).
    security: Security = "security", "auto", Live;
    /// Time after which a delegation token expires unless it is renewed.
    delegation_token_expiry_time: Period = "delegation.token.expiry.time.ms", "1d", Live;
    /// Maximum lifetime of a delegation token, including renewals.
    delegation_token_max_lifetime: Period = "delegation.token.max.lifetime.ms", "7d", Live;
    /// File with the name:password of a user with full access, who is created when a cluster
    /// without users starts, or none.
    bootstrap_user: OptionalPath = "bootstrap.user.file", "none", Restart;
    /// Semicolon-separated users that are exempt from access rules, for example
    /// User:alice;User:bob, or none.
    super_users: SuperUsers = "super.users", "none", Live;
    /// Whether all users may access resources that no access rule matches.
    allow_everyone: bool = "allow.everyone.if.no.acl.found", "false", Live;
    /// File to which logins, denied operations and changes are written as JSON lines, or none.
    /// SIGHUP reopens it.
    audit_file: OptionalPath = "audit.file", "none", Live;
    /// URL of an OpenTelemetry collector that receives metrics and the slowest batches over HTTP,
    /// for example http://localhost:4318, or none.
    otlp_endpoint: OptionalUrl = "otlp.endpoint", "none", Restart;
    /// File with HTTP headers for the OpenTelemetry collector, such as credentials, one per line,
    /// or none.
    otlp_headers: OptionalPath = "otlp.headers.file", "none", Restart;
    /// Interval between exports to the OpenTelemetry collector. It must be greater than 0.
    otlp_interval: Period = "otlp.interval.ms", "15s", Restart;

    /// Comma-separated topics that are created at startup unless they exist, each as
    /// name:partitions:replicas with an optional :compact or :delete, or none.
    create_topics: BootstrapTopics = "bootstrap.topics", "none", Restart;
    /// Default number of partitions of a new topic.
    num_partitions: NonZeroU32 = "num.partitions", "1", Live;
    /// Default replication factor of a new topic.
    default_replication_factor: NonZeroU32 = "default.replication.factor", "1", Live;
    /// Whether a topic is created automatically when a Kafka client requests one that does not
    /// exist.
    auto_create_topics: bool = "auto.create.topics.enable", "true", Live;
    /// Default of retention.ms: the age at which segments are deleted, or -1 for no limit.
    log_retention: Unlimited<Age> = "log.retention.ms", "7d", Live;
    /// Default of retention.bytes: the partition size above which the oldest segments are deleted,
    /// or -1 for no limit.
    log_retention_bytes: Unlimited<ByteSize> = "log.retention.bytes", "-1", Live;
    /// Default of segment.bytes: the size at which a new segment is started.
    log_segment_bytes: ByteSize = "log.segment.bytes", "128MiB", Live;
    /// Default of segment.ms: the age at which a new segment is started.
    log_roll: Age = "log.roll.ms", "7d", Live;
    /// Default of max.message.bytes: the maximum size of a record batch.
    message_max_bytes: ByteSize = "message.max.bytes", "1048588", Live;
    /// Default of message.timestamp.type: CreateTime (set by the producer) or LogAppendTime (set by
    /// the broker).
    log_message_timestamp_type: String = "log.message.timestamp.type", "CreateTime", Live;
    /// Default of message.timestamp.before.max.ms: how far a record's timestamp may be behind the
    /// broker's clock.
    log_message_timestamp_before_max: Age = "log.message.timestamp.before.max.ms", "9223372036854775807", Live;
    /// Default of message.timestamp.after.max.ms: how far a record's timestamp may be ahead of the
    /// broker's clock.
    log_message_timestamp_after_max: Age = "log.message.timestamp.after.max.ms", "1h", Live;
    /// Default of min.insync.replicas: the minimum number of in-sync replicas for a write with
    /// acks=all. A cluster uses the value of the broker that leads the metadata quorum.
    min_insync_replicas: u32 = "min.insync.replicas", "1", Live;
    /// Default of write.caching: whether writes are acknowledged from memory, before they are on
    /// disk.
    log_write_caching: bool = "log.write.caching", "false", Live;
    /// Default of flush.ms: with write.caching, the maximum time before acknowledged data is
    /// flushed to disk.
    log_flush_interval: Age = "log.flush.interval.ms", "100", Live;
    /// Default of flush.bytes: with write.caching, the maximum amount of acknowledged data that is
    /// not yet flushed to disk.
    log_flush_bytes: ByteSize = "log.flush.interval.bytes", "256KiB", Live;
    /// Interval at which each shard checks for segments to delete under the retention settings.
    log_retention_check: Period = "log.retention.check.interval.ms", "5m", Live;
    /// Time for which deletion by age keeps to the earlier clock after a step of the wall clock or a
    /// disagreement between brokers. With 0, it follows a step at once.
    clock_step_hold: Period = "clock.step.hold.ms", "1h", Live;
    /// Interval at which all stored records are read and validated, so that damage is repaired while
    /// other copies exist. With -1, only `millctl cluster verify` does so.
    log_scrub_interval: Unlimited<Period> = "log.scrub.interval.ms", "7d", Live;
    /// Maximum bytes per second that the periodic validation reads, for the whole broker.
    log_scrub_rate: ByteSize = "log.scrub.bytes.per.second", "8MiB", Live;
    /// Clusters that can be mirrored, or none: a comma-separated list of NAME=FILE. Each file has the
    /// settings of a Kafka client, and is read again for every new connection.
    mirror_sources: MirrorSources = "mirror.sources", "none", Live;
    /// Maximum bytes per second that the broker copies from the sources of mirrors, or -1.
    mirror_rate: Unlimited<ByteSize> = "mirror.max.bytes.per.second", "-1", Live;

    /// Default of cleanup.policy: delete (old segments are deleted), compact (the latest record of
    /// each key is kept), or compact,delete.
    log_cleanup_policy: String = "log.cleanup.policy", "delete", Live;
    /// Whether log compaction runs. Without it, compacted topics grow without limit.
    log_cleaner: bool = "log.cleaner.enable", "true", Restart;
    /// Memory for tracking keys during compaction, divided evenly among the shards. Each key takes
    /// 24 bytes. A log whose keys do not fit is compacted in several passes. The default is lowered
    /// to fit the memory limit.
    log_cleaner_buffer: ByteSize = "log.cleaner.dedupe.buffer.size", "128MiB", Live;
    /// Default of min.cleanable.dirty.ratio: compaction starts when this fraction of a log has not
    /// been compacted.
    log_cleaner_ratio: String = "log.cleaner.min.cleanable.ratio", "0.5", Live;
    /// Default of min.compaction.lag.ms: the minimum age of a record before it can be compacted.
    log_cleaner_min_lag: Age = "log.cleaner.min.compaction.lag.ms", "0", Live;
    /// Default of max.compaction.lag.ms: the maximum time that a record remains uncompacted.
    log_cleaner_max_lag: Age = "log.cleaner.max.compaction.lag.ms", "9223372036854775807", Live;
    /// Default of delete.retention.ms: how long a tombstone (a record without a value, which
    /// deletes its key) is kept after it is first compacted.
    log_cleaner_delete_retention: Age = "log.cleaner.delete.retention.ms", "1d", Live;

    /// Object store for tiered storage, the same on every broker: `s3://BUCKET/PREFIX`,
    /// `gs://BUCKET/PREFIX`, `az://ACCOUNT/CONTAINER/PREFIX`, `file:///DIRECTORY`, or none. The
    /// bucket or directory must exist.
    remote_url: Option<StoreUrl> = "remote.storage.url", "none", Restart;
    /// Source of the object store's credentials: file:PATH, environment, web-identity, container,
    /// instance or anonymous. No other source is tried. Use none for a directory.
    remote_credentials: Option<StoreCredentials> = "remote.storage.credentials", "none", Restart;
    /// HTTP or HTTPS address of the object store, or none for the provider's default. For S3, a host that
    /// begins with `{bucket}.` selects virtual-hosted addresses.
    remote_endpoint: Option<StoreEndpoint> = "remote.storage.endpoint", "none", Restart;
    /// Region of the S3 bucket, or none for `AWS_REGION` and then us-east-1.
    remote_region: Option<StoreRegion> = "remote.storage.region", "none", Restart;
    /// Server-side encryption that uploads to S3 request: AES256, aws:kms, aws:kms:KEY, or none for
    /// the bucket's default.
    remote_encryption: Option<StoreEncryption> = "remote.storage.encryption", "none", Restart;
    /// PEM file of a CA that is trusted for the object store in addition to the system's, or none.
    remote_ca: OptionalPath = "remote.storage.ca.file", "none", Restart;
    /// Stores of other clusters for read-only topics, or none: a comma-separated list of
    /// NAME=URL?OPTION=VALUE&OPTION=VALUE with the options credentials, endpoint, region and ca.file.
    remote_sources: StoreSources = "remote.storage.sources", "none", Restart;
    /// Size of the objects that records are uploaded in, from 1KiB to 64MiB.
    remote_object_bytes: ByteSize = "remote.storage.object.bytes", "16MiB", Live;
    /// Time after which records are uploaded even if they do not fill an object.
    remote_upload_interval: Period = "remote.storage.upload.interval.ms", "10m", Live;
    /// Minimum interval between updates of a partition's list of objects, unless a disk is filling.
    remote_commit_interval: Period = "remote.storage.commit.interval.ms", "10s", Live;
    /// Usage of a data directory, in percent, at which tiered partitions whose uploads have fallen
    /// behind reject producers. From 5 points below it, all uploaded segments are evicted. A value
    /// of 100 disables both.
    remote_disk_limit: u32 = "remote.storage.disk.limit.percent", "90", Live;
    /// Time for which expired and replaced objects are kept for reads in progress.
    remote_delete_delay: Period = "remote.storage.delete.delay.ms", "10m", Live;
    /// Time for which the objects of a deleted topic are kept, so that it can be restored.
    remote_deleted_topic_retention: Period = "remote.storage.deleted.topic.retention.ms", "1d", Live;
    /// Interval at which changed metadata and group offsets are saved to the object store.
    remote_snapshot_interval: Period = "remote.storage.snapshot.interval.ms", "1m", Live;
    /// Interval at which a read-only topic is checked for new records while it is read.
    remote_poll_interval: Period = "remote.storage.poll.interval.ms", "5s", Live;
    /// Time for which a read from the object store is retried before consumers receive an error.
    remote_read_timeout: Period = "remote.storage.read.timeout.ms", "30s", Live;
    /// Maximum time that a Fetch request waits for records from the object store.
    remote_fetch_max_wait: Period = "remote.fetch.max.wait.ms", "500", Live;
    /// Timeout for searching the object store by timestamp, if the request specifies none.
    remote_list_offsets_timeout: Period = "remote.list.offsets.request.timeout.ms", "30s", Live;

    /// Time after which a follower that has not caught up with its leader is removed from the
    /// in-sync replicas.
    replica_lag_time_max: Period = "replica.lag.time.max.ms", "30s", Restart;
    /// Time after which a follower that is disconnected from its leader and is missing a record is
    /// removed from the in-sync replicas, provided that at least min.insync.replicas remain.
    replica_disconnect_timeout: Period = "replica.disconnect.timeout.ms", "1s", Restart;
    /// Default of unclean.leader.election.enable: whether an out-of-sync replica may become leader
    /// as a last resort, which loses the records that it does not have. A cluster uses the value of
    /// the broker that leads the metadata quorum.
    unclean_leader_election: bool = "unclean.leader.election.enable", "false", Live;
    /// Maximum bytes per second sent to replicas that are far behind, or -1 for no limit.
    replica_catch_up_bytes: Unlimited<ByteSize> = "replica.catch.up.bytes.per.second", "-1", Live;
    /// Like disk.background.max.slowdown, for the reads and writes of replicas that are catching up.
    replica_catch_up_slowdown: Unlimited<NonZeroU32> = "replica.catch.up.max.slowdown", "2", Live;
    /// Whether leadership automatically returns to the preferred replica, which keeps brokers
    /// balanced.
    auto_leader_rebalance: bool = "auto.leader.rebalance.enable", "true", Live;
    /// Whether replicas and preferred leaders are automatically moved to balance racks, disk space,
    /// topics and traffic.
    auto_replica_rebalance: bool = "auto.replica.rebalance.enable", "true", Live;
    /// Minimum time for which traffic must be uneven before it is balanced, and the interval at
    /// which a broker compares its data directories.
    auto_rebalance_window: Period = "auto.rebalance.window.ms", "30s", Live;

    /// Replication factor with which the consumer offsets topic is created, capped at the number of
    /// brokers.
    offsets_topic_replication_factor: NonZeroU32 = "offsets.topic.replication.factor", "3", Live;
    /// Number of partitions with which the consumer offsets topic is created. Each partition has
    /// its own group coordinator.
    offsets_topic_num_partitions: NonZeroU32 = "offsets.topic.num.partitions", "50", Live;
    /// Segment size of the consumer offsets topic. It is small because the topic is read when
    /// groups are loaded.
    offsets_topic_segment_bytes: ByteSize = "offsets.topic.segment.bytes", "16MiB", Live;
    /// Replication factor with which the transaction state topic is created, capped at the number
    /// of brokers.
    transaction_state_log_replication_factor: NonZeroU32 = "transaction.state.log.replication.factor", "3", Live;
    /// Number of partitions with which the transaction state topic is created. Each partition has
    /// its own transaction coordinator.
    transaction_state_log_num_partitions: NonZeroU32 = "transaction.state.log.num.partitions", "50", Live;
    /// Segment size of the transaction state topic. It is small because the topic is read when
    /// transactions are loaded.
    transaction_state_log_segment_bytes: ByteSize = "transaction.state.log.segment.bytes", "16MiB", Live;
    /// Maximum transaction timeout that a producer may request.
    transaction_max_timeout: Period = "transaction.max.timeout.ms", "15m", Live;
    /// Maximum time that a request to add a partition to a transaction, or to reinitialize a
    /// producer, waits for the previous transaction to complete. With 0, the request is rejected
    /// immediately and the client retries.
    add_partitions_to_txn_retry_backoff_max: Period = "add.partitions.to.txn.retry.backoff.max.ms", "100", Live;
    /// Time for which a partition keeps an idempotent producer's state after its last batch, in
    /// order to detect retries.
    producer_id_expiration: Period = "producer.id.expiration.ms", "1d", Live;
    /// Time after which an unused transactional ID expires.
    transactional_id_expiration: Period = "transactional.id.expiration.ms", "7d", Live;
    /// Maximum number of transactional IDs that each transaction coordinator keeps. Further IDs are
    /// rejected until others expire.
    max_transactional_ids: NonZeroU32 = "transaction.coordinator.max.ids", "100000", Live;
    /// Minutes for which the committed offsets of an empty group are retained.
    offsets_retention_minutes: Minutes = "offsets.retention.minutes", "10080", Live;
    /// Maximum size of the metadata that a client may commit with an offset.
    offset_metadata_max_bytes: ByteSize = "offset.metadata.max.bytes", "4096", Live;
    /// Minimum session timeout that a member of a classic group may request.
    group_min_session_timeout: Period = "group.min.session.timeout.ms", "6s", Live;
    /// Maximum session timeout that a member of a classic group may request.
    group_max_session_timeout: Period = "group.max.session.timeout.ms", "30m", Live;
    /// Time that an empty classic group waits for more members after the first one joins.
    group_initial_rebalance_delay: Period = "group.initial.rebalance.delay.ms", "100", Live;
    /// Maximum time that the heartbeat response to a classic group member is held, so that the
    /// member learns of a rebalance immediately, or 0 to disable. It applies only to clients known
    /// to keep consuming meanwhile, and is limited to a fraction of the session timeout.
    group_heartbeat_hold_max: Period = "group.heartbeat.hold.max.ms", "5s", Live;
    /// Maximum number of members of a classic group.
    group_max_size: NonZeroU32 = "group.max.size", "10000", Live;
    /// Session timeout for members of a Streams group (KIP-1071).
    group_streams_session_timeout: Period = "group.streams.session.timeout.ms", "45s", Live;
    /// Heartbeat interval for members of a Streams group. It is shortened during a rebalance.
    group_streams_heartbeat_interval: Period = "group.streams.heartbeat.interval.ms", "5s", Live;
    /// Time that an empty Streams group waits for more members after the first one joins.
    group_streams_initial_rebalance_delay: Period = "group.streams.initial.rebalance.delay.ms", "3s", Live;
    /// Number of standby replicas of each stateful task in a Streams group.
    group_streams_num_standby_replicas: u32 = "group.streams.num.standby.replicas", "0", Live;
    /// Maximum number of members of a Streams group. Each stream thread is a member.
    group_streams_max_size: NonZeroU32 = "group.streams.max.size", "10000", Live;
    /// Session timeout for members that use the consumer group protocol (KIP-848).
    group_consumer_session_timeout: Period = "group.consumer.session.timeout.ms", "45s", Live;
    /// Heartbeat interval for members that use the consumer group protocol (KIP-848).
    group_consumer_heartbeat_interval: Period = "group.consumer.heartbeat.interval.ms", "1s", Live;
    /// Maximum number of members of a group that uses the consumer group protocol (KIP-848).
    group_consumer_max_size: NonZeroU32 = "group.consumer.max.size", "10000", Live;
    /// Server-side assignors for the consumer group protocol (KIP-848): uniform, range. The first
    /// is the default.
    group_consumer_assignors: Assignors = "group.consumer.assignors", "uniform,range", Live;
    /// Allowed migrations of a non-empty group between the classic and consumer protocols:
    /// bidirectional, upgrade, downgrade or disabled.
    group_consumer_migration_policy: MigrationPolicy = "group.consumer.migration.policy", "bidirectional", Live;

    /// Log level: error, warn, info, debug, trace or off, or directives in RUST_LOG syntax. If this
    /// setting is not set, RUST_LOG overrides the default.
    log_level: LogLevel = "log.level", "info", Live;
    /// Format of the log on standard error: text or json.
    log_format: LogFormat = "log.format", "text", Restart;
    /// Whether the broker also prints the lines with which Kafka announces that it has started,
    /// for tools that wait for them. The Kafka-compatible image sets it.
    prints_kafka_ready_lines: bool = "log.kafka.ready.lines", "false", Restart;
}
