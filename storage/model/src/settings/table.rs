//! The table of topic settings.
//!
//! One row declares a setting. The field of [`TopicSettings`], validation, the broker-level
//! default, the DescribeConfigs entry and the reference page are all derived from it.

use std::collections::BTreeMap;

use super::values::ValidValues::{Boolean, Fraction, ListOf, OneOf, Replicas};
use super::values::{FieldValue, ValidValues, bytes, count, millis, millis_up_to, number};
use super::{CompressionLevels, CompressionType, MIN_SEGMENT_BYTES, ThrottledReplicas};
use crate::{CleanupPolicy, DirtyRatio, MAX_BATCH_LEN, TimestampType};

/// The definition of a topic setting.
#[derive(Clone, Copy, Debug)]
pub struct SettingDefinition {
    /// The setting's name.
    pub name: &'static str,
    /// The description.
    pub help: &'static str,
    /// The values that are accepted.
    pub values: ValidValues,
    /// The broker setting that provides the default, followed by its aliases in other units.
    pub broker_names: &'static [&'static str],
    /// The reason the setting has no effect, or `None` if it is implemented.
    pub without_effect: Option<&'static str>,
    /// Formats the effective value as Kafka does.
    pub(super) format: fn(&TopicSettings) -> String,
    /// Applies a valid value in canonical form.
    pub(super) store: fn(&mut TopicSettings, &str),
}

impl SettingDefinition {
    /// Looks up a topic setting by name.
    #[must_use]
    pub fn find(name: &str) -> Option<&'static Self> {
        TOPIC_SETTINGS.iter().find(|setting| setting.name == name)
    }

    /// Looks up the topic setting whose default a broker setting provides. Aliases do not match.
    #[must_use]
    pub fn with_broker_name(name: &str) -> Option<&'static Self> {
        let mut settings = TOPIC_SETTINGS.iter();
        settings.find(|setting| setting.broker_name() == Some(name))
    }

    /// Returns the broker setting that provides the default, if there is one.
    #[must_use]
    pub fn broker_name(&self) -> Option<&'static str> {
        self.broker_names.first().copied()
    }

    /// Returns the built-in default in canonical form.
    #[must_use]
    pub fn default_value(&self) -> String {
        (self.format)(&TopicSettings::default())
    }
}

fn parsed<T: FieldValue>(text: &str) -> T {
    T::from_canonical(text).expect("every valid value fits the setting's field")
}

macro_rules! table {
    (
        implemented {$(
            $(#[doc = $doc:literal])+
            $name:literal => $field:ident: $type:ty = $default:expr,
            $values:expr, $brokers:expr $(, $adjust:expr)?;
        )*}
        compression_levels {$(
            $(#[doc = $level_doc:literal])+
            $level:literal => $codec:ident, $level_values:expr;
        )*}
        ignored {$(
            $ignored:literal = $ignored_default:literal,
            $ignored_values:expr, $ignored_brokers:expr, $feature:ident;
        )*}
    ) => {
        /// The settings of one topic. `Default` gives every setting its default value.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct TopicSettings {
            $(
                #[doc = concat!(" `", $name, "`:")]
                $(#[doc = $doc])+
                pub $field: $type,
            )*
            /// `compression.gzip.level`, `compression.lz4.level` and `compression.zstd.level`.
            pub compression_levels: CompressionLevels,
            /// Whether the topic is tiered or has been; see [`crate::TIERING_ACTIVATED`].
            pub remote_storage_activated: bool,
            /// The name of the store that a read-only topic is read from.
            pub remote_storage_source: Option<String>,
            /// The state of a topic that is a mirror or has been.
            pub mirror: Option<Box<super::MirrorState>>,
            /// Configured values that differ from the effective ones: settings that Millrace
            /// ignores, and values outside the range that the log supports.
            pub requested: BTreeMap<&'static str, String>,
        }

        impl Default for TopicSettings {
            fn default() -> Self {
                Self {
                    $($field: $default,)*
                    compression_levels: CompressionLevels::default(),
                    remote_storage_activated: false,
                    remote_storage_source: None,
                    mirror: None,
                    requested: BTreeMap::new(),
                }
            }
        }

        /// All topic settings.
        #[allow(clippy::redundant_closure_call, reason = "a row supplies the closure")]
        pub const TOPIC_SETTINGS: &[SettingDefinition] = &[
            $(SettingDefinition {
                name: $name,
                help: concat!($($doc),+).trim_ascii(),
                values: $values,
                broker_names: &$brokers,
                without_effect: None,
                format: |settings| settings.$field.canonical(),
                store: |settings, text| {
                    settings.$field = parsed(text);
                    $(
                        let adjust: fn($type) -> $type = $adjust;
                        settings.$field = adjust(settings.$field);
                    )?
                },
            },)*
            $(SettingDefinition {
                name: $level,
                help: concat!($($level_doc),+).trim_ascii(),
                values: $level_values,
                broker_names: &[$level],
                without_effect: None,
                format: |settings| settings.compression_levels.$codec.canonical(),
                store: |settings, text| settings.compression_levels.$codec = parsed(text),
            },)*
            $(SettingDefinition {
                name: $ignored,
                help: $feature.help,
                values: $ignored_values,
                broker_names: &$ignored_brokers,
                without_effect: Some($feature.reason),
                format: |_| $ignored_default.to_owned(),
                store: |_, _| {},
            },)*
        ];
    };
}

const LONG: i64 = i64::MAX;
const INT: i64 = i32::MAX as i64;
const MAX_LONG: u64 = i64::MAX as u64;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Kafka's minimum segment size until 4.0. Later versions require 1 MiB.
const KAFKA_MIN_SEGMENT: i64 = 14;

/// A Kafka feature whose settings are stored and reported but have no effect.
struct MissingFeature {
    help: &'static str,
    reason: &'static str,
}

const LOG_FILES: MissingFeature = MissingFeature {
    help: "Log files and indexes.",
    reason: "Millrace has its own log format, to which this does not apply",
};

table! {
    // Each row has a description, then:
    //     "name" => field: type = default,
    //         valid values, [broker setting that provides the default];
    // An optional last column limits the effective value to what the log supports.
    implemented {
        /// Retention policy: `delete` deletes old segments, and `compact` keeps the latest record
        /// of each key. Both can be combined.
        "cleanup.policy" => cleanup_policy: CleanupPolicy = CleanupPolicy::Delete,
            ListOf(&["compact", "delete"]), ["log.cleanup.policy"];
        /// Compression of stored batches: `producer` keeps the producer's codec, a codec name
        /// recompresses batches that use another codec, and `uncompressed` decompresses them.
        "compression.type" => compression_type: CompressionType = CompressionType::Producer,
            OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]), ["compression.type"];
        /// How long a tombstone (a record without a value, which deletes its key) is kept after it
        /// is first compacted.
        "delete.retention.ms" => delete_retention_ms: u64 = DAY_MS,
            millis(0), ["log.cleaner.delete.retention.ms"];
        /// With delayed delivery, the size of a partition's waiting records at which producers are
        /// rejected until some are delivered. Kafka does not have this setting.
        "delivery.delay.max.bytes" => delivery_delay_max_bytes: u64 = 16 << 30,
            bytes(1 << 20, 64 << 30), [];
        /// The longest delay that a record may request, or 0 for a topic without delayed delivery.
        /// It cannot change from or to 0 after the topic is created. Kafka does not have this
        /// setting.
        "delivery.delay.max.ms" => delivery_delay_max_ms: u64 = 0,
            millis_up_to(366 * DAY_MS as i64), [];
        /// Whether share groups may use this topic as their dead-letter topic.
        "errors.deadletterqueue.group.enable" => dead_letter_group_enable: bool = false,
            Boolean, [];
        /// With write.caching, the maximum amount of acknowledged data that is not yet flushed to
        /// disk. Kafka does not have this setting.
        "flush.bytes" => flush_bytes: u64 = 256 << 10,
            bytes(1, LONG), ["log.flush.interval.bytes"];
        /// With write.caching, the number of records after which a log is flushed to disk. Without
        /// it, every record is flushed before it is acknowledged.
        "flush.messages" => flush_messages: u64 = MAX_LONG,
            count(1, LONG, "records"), ["log.flush.interval.messages"];
        /// With write.caching, the maximum time before acknowledged data is flushed to disk.
        /// Without it, all data is flushed before it is acknowledged.
        "flush.ms" => flush_ms: u64 = 100,
            millis(0), ["log.flush.interval.ms"];
        /// Replicas whose catch-up is throttled on the follower by
        /// follower.replication.throttled.rate: a comma-separated list of partition:broker, or *.
        "follower.replication.throttled.replicas" => follower_throttled: ThrottledReplicas = ThrottledReplicas::None,
            Replicas, [];
        /// Replicas whose catch-up is throttled on the leader by leader.replication.throttled.rate:
        /// a comma-separated list of partition:broker, or *.
        "leader.replication.throttled.replicas" => leader_throttled: ThrottledReplicas = ThrottledReplicas::None,
            Replicas, [];
        /// With tiered storage, the local partition size above which uploaded segments are removed
        /// from disk: -1 for no limit, or -2 for the value of retention.bytes.
        "local.retention.bytes" => local_retention_bytes: i64 = -2,
            bytes(-2, LONG), ["log.local.retention.bytes"];
        /// With tiered storage, the age at which uploaded segments are removed from disk: -1 for no
        /// limit, or -2 for the value of retention.ms.
        "local.retention.ms" => local_retention_ms: i64 = -2,
            millis(-2), ["log.local.retention.ms"];
        /// The maximum time that a record remains uncompacted.
        "max.compaction.lag.ms" => max_compaction_lag_ms: u64 = MAX_LONG,
            millis(1), ["log.cleaner.max.compaction.lag.ms"];
        /// Maximum size of a record batch, as sent by the producer. It is capped at the maximum
        /// size of a log frame.
        "max.message.bytes" => max_message_bytes: u32 = 1_048_588,
            bytes(0, INT), ["message.max.bytes"],
            |size| size.min(MAX_BATCH_LEN as u32);
        /// How far a record's timestamp may be ahead of the broker's clock.
        "message.timestamp.after.max.ms" => message_timestamp_after_max_ms: u64 = 3_600_000,
            millis(0), ["log.message.timestamp.after.max.ms"];
        /// How far a record's timestamp may be behind the broker's clock.
        "message.timestamp.before.max.ms" => message_timestamp_before_max_ms: u64 = MAX_LONG,
            millis(0), ["log.message.timestamp.before.max.ms"];
        /// Whether record timestamps are set by the producer (CreateTime) or by the broker
        /// (LogAppendTime).
        "message.timestamp.type" => message_timestamp_type: TimestampType = TimestampType::CreateTime,
            OneOf(&["CreateTime", "LogAppendTime"]), ["log.message.timestamp.type"];
        /// Compaction starts when this fraction of the log has not been compacted.
        "min.cleanable.dirty.ratio" => min_cleanable_dirty_ratio: DirtyRatio = DirtyRatio::HALF,
            Fraction, ["log.cleaner.min.cleanable.ratio"];
        /// The minimum age of a record before it can be compacted.
        "min.compaction.lag.ms" => min_compaction_lag_ms: u64 = 0,
            millis(0), ["log.cleaner.min.compaction.lag.ms"];
        /// Minimum number of in-sync replicas for a write with acks=all.
        "min.insync.replicas" => min_insync_replicas: u32 = 1,
            count(1, INT, "replicas"), ["min.insync.replicas"];
        /// Size of newer records at which a record may be uploaded before remote.copy.lag.ms has
        /// passed, or -1 for the value of local.retention.bytes.
        "remote.copy.lag.bytes" => remote_copy_lag_bytes: Option<u64> = None,
            bytes(-1, LONG), ["log.remote.copy.lag.bytes"];
        /// Age at which a record may be uploaded, or -1 for the value of local.retention.ms.
        "remote.copy.lag.ms" => remote_copy_lag_ms: Option<u64> = Some(0),
            millis(-1), ["log.remote.copy.lag.ms"];
        /// Whether uploads are stopped. Uploaded records remain readable until they expire.
        "remote.log.copy.disable" => remote_log_copy_disable: bool = false,
            Boolean, [];
        /// Whether remote.storage.enable may change to false, which deletes the records that are
        /// only in the object store.
        "remote.log.delete.on.disable" => remote_log_delete_on_disable: bool = false,
            Boolean, [];
        /// Whether records are uploaded to the object store at remote.storage.url. A value from a
        /// release without tiered storage takes effect when it is set again.
        "remote.storage.enable" => remote_storage_requested: bool = false,
            Boolean, [];
        /// Partition size above which the oldest segments are deleted. A negative value means no
        /// limit.
        "retention.bytes" => retention_bytes: Option<u64> = None,
            bytes(i64::MIN, LONG), ["log.retention.bytes"];
        /// Age at which segments are deleted, or -1 for no limit.
        "retention.ms" => retention_ms: Option<u64> = Some(7 * DAY_MS),
            millis(0).or_minus_one(), ["log.retention.ms", "log.retention.minutes", "log.retention.hours"];
        /// Size at which a new segment is started. Values below 64 KiB are treated as 64 KiB.
        "segment.bytes" => segment_bytes: u64 = 128 << 20,
            bytes(KAFKA_MIN_SEGMENT, INT), ["log.segment.bytes"],
            |size| size.max(MIN_SEGMENT_BYTES);
        /// Maximum jitter subtracted from segment.ms, so that segments do not all roll at once.
        "segment.jitter.ms" => segment_jitter_ms: u64 = 0,
            millis(0), ["log.roll.jitter.ms", "log.roll.jitter.hours"];
        /// Age at which a new segment is started.
        "segment.ms" => segment_ms: u64 = 7 * DAY_MS,
            millis(1), ["log.roll.ms", "log.roll.hours"];
        /// Whether an out-of-sync replica may become leader as a last resort, which loses the
        /// records that it does not have.
        "unclean.leader.election.enable" => unclean_leader_election: bool = false,
            Boolean, ["unclean.leader.election.enable"];
        /// Whether writes are acknowledged from memory, before they are on disk. Kafka does not
        /// have this setting.
        "write.caching" => write_caching: bool = false,
            Boolean, ["log.write.caching"];
    }
    compression_levels {
        /// Compression level used if compression.type is gzip. Higher levels compress better and
        /// use more CPU.
        "compression.gzip.level" => gzip, number(1, 9).or_minus_one();
        /// It has no effect: Millrace has only one lz4 level.
        "compression.lz4.level" => lz4, number(1, 17);
        /// Compression level used if compression.type is zstd. Higher levels compress better and
        /// use more CPU.
        "compression.zstd.level" => zstd, number(-131_072, 22);
    }
    ignored {
        "file.delete.delay.ms" = "60000", millis(0), ["log.segment.delete.delay.ms"], LOG_FILES;
        "index.interval.bytes" = "4096", bytes(0, INT), ["log.index.interval.bytes"], LOG_FILES;
        "preallocate" = "false", Boolean, ["log.preallocate"], LOG_FILES;
        "segment.index.bytes" = "10485760", bytes(4, INT), ["log.index.size.max.bytes"], LOG_FILES;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_and_extreme_values_fit_their_fields() {
        for setting in TOPIC_SETTINGS {
            let mut values = vec![setting.default_value()];
            match setting.values {
                ValidValues::Integer { min, max, .. } => {
                    values.extend([min.to_string(), max.to_string()]);
                }
                OneOf(names) | ListOf(names) => {
                    values.extend(names.iter().copied().map(String::from))
                }
                Boolean | Fraction | Replicas => {}
            }
            for value in values {
                assert_eq!(TopicSettings::canonical(setting.name, &value), Ok(value));
            }
        }
    }
}
