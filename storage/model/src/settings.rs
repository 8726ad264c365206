//! Typed and validated topic settings, with Kafka's names.
//!
//! Values are strings externally (configuration files, requests, the metadata log) and numbers
//! internally. [`TopicSettings::resolve`] is the only conversion from one to the other.
//!
//! All Kafka topic settings are accepted, with Kafka's ranges. Values that Millrace ignores or
//! adjusts are kept in [`TopicSettings::asked`], so that clients read back what was set.

mod names;
mod table;
mod throttled;

use std::collections::BTreeMap;

pub use throttled::ThrottledReplicas;

use crate::{CleanupPolicy, Compression, DirtyRatio, ProduceLimits, TimestampType};

/// `compression.type` of a topic: how its batches are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum CompressionType {
    /// Keep the producer's compression.
    #[default]
    Producer,
    /// Store batches with this codec, recompressing those that use another.
    Codec(Compression),
}

impl CompressionType {
    /// Returns the name that Kafka uses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Producer => "producer",
            Self::Codec(Compression::None) => "uncompressed",
            Self::Codec(codec) => codec.name(),
        }
    }

    pub(crate) fn from_name(name: &str) -> Result<Self, String> {
        let known = Compression::ALL.into_iter().map(Self::Codec);
        let mut known = std::iter::once(Self::Producer).chain(known);
        known.find(|known| known.name() == name).ok_or_else(|| {
            "it is one of producer, uncompressed, gzip, snappy, lz4 and zstd".to_owned()
        })
    }
}

/// The compression level for each codec, used when [`CompressionType`] selects that codec.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompressionLevels {
    /// `compression.gzip.level`: 1 to 9, or -1 for gzip's own default.
    pub gzip: i32,
    /// `compression.lz4.level`: 1 to 17.
    pub lz4: i32,
    /// `compression.zstd.level`: -131072 to 22.
    pub zstd: i32,
}

impl CompressionLevels {
    /// Returns the level for `codec`, or `None` for the codec's default.
    #[must_use]
    pub fn of(self, codec: Compression) -> Option<i32> {
        match codec {
            Compression::Gzip => Some(self.gzip).filter(|level| *level > 0),
            Compression::Lz4 => Some(self.lz4),
            Compression::Zstd => Some(self.zstd),
            Compression::None | Compression::Snappy => None,
        }
    }
}

impl Default for CompressionLevels {
    fn default() -> Self {
        Self {
            gzip: -1,
            lz4: 9,
            zstd: 3,
        }
    }
}

/// The settings of one topic. `Default` gives every setting its default value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    /// `cleanup.policy`.
    pub cleanup_policy: CleanupPolicy,
    /// `compression.type`.
    pub compression_type: CompressionType,
    /// `compression.gzip.level`, `compression.lz4.level` and `compression.zstd.level`.
    pub compression_levels: CompressionLevels,
    /// `delete.retention.ms`: how long a tombstone is kept after it is first compacted, so that
    /// consumers can see it.
    pub delete_retention_ms: u64,
    /// `flush.bytes`: with write caching, unflushed bytes that start a flush.
    pub flush_bytes: u64,
    /// `flush.messages`: with write caching, unflushed records that start a flush.
    pub flush_messages: u64,
    /// `flush.ms`: with write caching, the age of unflushed data that starts a flush.
    pub flush_ms: u64,
    /// `follower.replication.throttled.replicas`: the replicas to which
    /// `follower.replication.throttled.rate` applies.
    pub follower_throttled: ThrottledReplicas,
    /// `leader.replication.throttled.replicas`: the replicas to which
    /// `leader.replication.throttled.rate` applies.
    pub leader_throttled: ThrottledReplicas,
    /// `max.compaction.lag.ms`: the maximum age of a record before it is compacted.
    pub max_compaction_lag_ms: u64,
    /// `max.message.bytes`: the maximum size of a record batch as sent. Capped at
    /// [`crate::MAX_BATCH_LEN`].
    pub max_message_bytes: u32,
    /// `message.timestamp.after.max.ms`: how far ahead of the broker a record may be.
    pub message_timestamp_after_max_ms: u64,
    /// `message.timestamp.before.max.ms`: how far behind the broker a record may be.
    pub message_timestamp_before_max_ms: u64,
    /// `message.timestamp.type`.
    pub message_timestamp_type: TimestampType,
    /// `min.cleanable.dirty.ratio`: compaction starts when more than this fraction of the log is
    /// uncompacted.
    pub min_cleanable_dirty_ratio: DirtyRatio,
    /// `min.compaction.lag.ms`: the minimum age of a record before it may be compacted.
    pub min_compaction_lag_ms: u64,
    /// `min.insync.replicas`: how many replicas must be in sync for an append.
    pub min_insync_replicas: u32,
    /// `retention.bytes`: the size to which a partition is limited; `None` (-1) means unlimited.
    pub retention_bytes: Option<u64>,
    /// `retention.ms`: how long data is kept; `None` (-1) means unlimited.
    pub retention_ms: Option<u64>,
    /// `segment.bytes`: the size at which a segment is sealed. Raised to at least
    /// [`MIN_SEGMENT_BYTES`].
    pub segment_bytes: u64,
    /// `segment.jitter.ms`: how much earlier a segment may be sealed, so that segments do not all
    /// roll at once.
    pub segment_jitter_ms: u64,
    /// `segment.ms`: the age at which a segment is sealed.
    pub segment_ms: u64,
    /// `unclean.leader.election.enable`: whether an out-of-sync replica may become leader when no
    /// other is available.
    pub unclean_leader_election: bool,
    /// `write.caching`: whether to acknowledge records once they are in memory, before they are
    /// durable.
    pub write_caching: bool,
    /// Configured values that differ from the effective ones: settings that Millrace ignores, and
    /// values outside the range that the log supports.
    pub asked: BTreeMap<&'static str, String>,
}

/// An invalid setting. The error code is [`crate::ErrorCode::InvalidConfig`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name}={value}: {why}")]
pub struct SettingError {
    /// The setting's name, as given.
    pub name: String,
    /// The value, as given.
    pub value: String,
    /// An explanation that includes the valid values.
    pub why: String,
}

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

impl Default for TopicSettings {
    fn default() -> Self {
        Self {
            cleanup_policy: CleanupPolicy::Delete,
            compression_type: CompressionType::Producer,
            compression_levels: CompressionLevels::default(),
            delete_retention_ms: DAY_MS,
            flush_bytes: 256 << 10,
            flush_messages: MAX_LONG,
            flush_ms: 100,
            follower_throttled: ThrottledReplicas::None,
            leader_throttled: ThrottledReplicas::None,
            max_compaction_lag_ms: MAX_LONG,
            max_message_bytes: 1_048_588,
            message_timestamp_after_max_ms: 3_600_000,
            message_timestamp_before_max_ms: MAX_LONG,
            message_timestamp_type: TimestampType::CreateTime,
            min_cleanable_dirty_ratio: DirtyRatio::HALF,
            min_compaction_lag_ms: 0,
            min_insync_replicas: 1,
            retention_bytes: None,
            retention_ms: Some(7 * DAY_MS),
            segment_bytes: 128 << 20,
            segment_jitter_ms: 0,
            segment_ms: 7 * DAY_MS,
            unclean_leader_election: false,
            write_caching: false,
            asked: BTreeMap::new(),
        }
    }
}

/// The maximum of Kafka's `long` settings.
const MAX_LONG: u64 = i64::MAX as u64;

/// The minimum segment size. A smaller segment would consist mostly of its footer.
pub const MIN_SEGMENT_BYTES: u64 = 64 << 10;

impl TopicSettings {
    /// Returns `defaults` with `overrides` applied.
    ///
    /// # Errors
    /// [`SettingError`] for the first override that is unknown, duplicated or invalid, or if the
    /// resulting settings conflict.
    pub fn resolve(defaults: &Self, overrides: &[(String, String)]) -> Result<Self, SettingError> {
        let mut settings = defaults.clone();
        for (at, (name, value)) in overrides.iter().enumerate() {
            if overrides[..at].iter().any(|(earlier, _)| earlier == name) {
                return Err(setting_error(name, value, "it is given twice"));
            }
            settings.set(name, value)?;
        }
        settings.check_lags()?;
        Ok(settings)
    }

    /// Checks that `min.compaction.lag.ms` does not exceed `max.compaction.lag.ms`.
    fn check_lags(&self) -> Result<(), SettingError> {
        let (least, most) = (self.min_compaction_lag_ms, self.max_compaction_lag_ms);
        if least <= most {
            return Ok(());
        }
        let why = format!("it is at most max.compaction.lag.ms, which is {most}");
        Err(setting_error(
            "min.compaction.lag.ms",
            &least.to_string(),
            why,
        ))
    }

    /// Sets one setting by name.
    ///
    /// # Errors
    /// [`SettingError`] if the name is unknown or the value is invalid. The settings are unchanged.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), SettingError> {
        let error = |why| setting_error(name, value, why);
        let setting = table::find(name).ok_or_else(|| error(names::unknown(name, value)))?;
        let told = (setting.read)(self, value.trim()).map_err(error)?;
        match told == (setting.show)(self) {
            true => self.asked.remove(setting.name),
            false => self.asked.insert(setting.name, told),
        };
        Ok(())
    }

    /// Returns a value in Kafka's canonical form: `604800000` for `7 days`, `true` for ` True`.
    ///
    /// # Errors
    /// Same as [`TopicSettings::set`].
    pub fn canonical(name: &str, value: &str) -> Result<String, SettingError> {
        let mut settings = Self::default();
        settings.set(name, value)?;
        let setting = table::find(name).expect("it was set");
        Ok(settings.told(setting))
    }

    fn told(&self, setting: &table::Setting) -> String {
        let asked = self.asked.get(setting.name);
        asked.cloned().unwrap_or_else(|| (setting.show)(self))
    }

    /// Returns the name and value of every setting, sorted by name.
    #[must_use]
    pub fn entries(&self) -> Vec<(&'static str, String)> {
        let settings = table::SETTINGS.iter();
        settings
            .map(|setting| (setting.name, self.told(setting)))
            .collect()
    }

    /// Returns the limits that these settings place on a batch.
    #[must_use]
    pub fn produce_limits(&self) -> ProduceLimits {
        let long = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        ProduceLimits {
            max_message_bytes: self.max_message_bytes as usize,
            timestamp_type: self.message_timestamp_type,
            timestamp_before_max_ms: long(self.message_timestamp_before_max_ms),
            timestamp_after_max_ms: long(self.message_timestamp_after_max_ms),
        }
    }
}

/// The maximum number of characters of a name or value that an error quotes.
const QUOTED_CHARS: usize = 200;

fn setting_error(name: &str, value: &str, why: impl Into<String>) -> SettingError {
    // The message must fit in one Kafka string, which the value alone could fill.
    let quoted = |text: &str| match text.char_indices().nth(QUOTED_CHARS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    };
    SettingError {
        name: quoted(name),
        value: quoted(value),
        why: why.into(),
    }
}
