//! A topic's settings, by Kafka's names, typed and checked.
//!
//! Values are text at the edges (configuration files, requests, the metadata log) and
//! numbers inside. [`TopicSettings::resolve`] is the only way from one to the other.

//!
//! All settings of Kafka's topics are taken, with its ranges. What is not heeded here, or not to the letter, is
//! remembered in [`TopicSettings::asked`], so that everybody is told what was set.

mod names;
mod table;
mod throttled;

use std::collections::BTreeMap;

pub use throttled::ThrottledReplicas;

use crate::{CleanupPolicy, Compression, DirtyRatio, ProduceLimits, TimestampType};

/// `compression.type` of a topic: how its batches are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum CompressionType {
    /// As the producer has compressed them.
    #[default]
    Producer,
    /// In this codec: batches that come otherwise are compressed anew.
    Codec(Compression),
}

impl CompressionType {
    /// Kafka's name of it.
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

/// How much time each codec spends on a better ratio, where [`CompressionType`] names it.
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
    /// The level of a codec, or none for its own default.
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

/// The settings of one topic. The default is the default of every setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    /// `cleanup.policy`.
    pub cleanup_policy: CleanupPolicy,
    /// `compression.type`.
    pub compression_type: CompressionType,
    /// `compression.gzip.level` and its likes.
    pub compression_levels: CompressionLevels,
    /// `delete.retention.ms`: for how long the mark of a deletion (a record without a value) is kept in a
    /// compacted log after it was first compacted, so that whoever reads the log sees it.
    pub delete_retention_ms: u64,
    /// `flush.bytes`: with write caching, unflushed bytes that start a flush.
    pub flush_bytes: u64,
    /// `flush.messages`: with write caching, unflushed records that start a flush.
    pub flush_messages: u64,
    /// `flush.ms`: with write caching, the age of unflushed data that starts a flush.
    pub flush_ms: u64,
    /// `follower.replication.throttled.replicas`: which replicas `follower.replication.throttled.rate` is for.
    pub follower_throttled: ThrottledReplicas,
    /// `leader.replication.throttled.replicas`: which replicas `leader.replication.throttled.rate` is for.
    pub leader_throttled: ThrottledReplicas,
    /// `max.compaction.lag.ms`: a record is compacted at the latest when it is so old.
    pub max_compaction_lag_ms: u64,
    /// `max.message.bytes`: the longest record batch, as it is sent. What is set above [`crate::MAX_BATCH_LEN`] counts as that.
    pub max_message_bytes: u32,
    /// `message.timestamp.after.max.ms`: how far ahead of the broker a record may be.
    pub message_timestamp_after_max_ms: u64,
    /// `message.timestamp.before.max.ms`: how far behind the broker a record may be.
    pub message_timestamp_before_max_ms: u64,
    /// `message.timestamp.type`.
    pub message_timestamp_type: TimestampType,
    /// `min.cleanable.dirty.ratio`: the part of the log that was not compacted yet from which on it is.
    pub min_cleanable_dirty_ratio: DirtyRatio,
    /// `min.compaction.lag.ms`: a record is not compacted before it is so old.
    pub min_compaction_lag_ms: u64,
    /// `min.insync.replicas`: how many replicas must be in sync for an append.
    pub min_insync_replicas: u32,
    /// `retention.bytes`: how much of a partition is kept; `None` (-1) for all.
    pub retention_bytes: Option<u64>,
    /// `retention.ms`: for how long data is kept; `None` (-1) for ever.
    pub retention_ms: Option<u64>,
    /// `segment.bytes`: the length at which a segment is sealed. What is set below [`MIN_SEGMENT_BYTES`] counts as that.
    pub segment_bytes: u64,
    /// `segment.jitter.ms`: how much earlier a segment may be sealed, so that not all are at once.
    pub segment_jitter_ms: u64,
    /// `segment.ms`: the age at which a segment is sealed.
    pub segment_ms: u64,
    /// `unclean.leader.election.enable`: whether a replica out of sync may lead where no other is left.
    pub unclean_leader_election: bool,
    /// `write.caching`: acknowledge when in memory, before durable.
    pub write_caching: bool,
    /// What was set and is not what counts: settings without a meaning here, and values out of what the log can do.
    pub asked: BTreeMap<&'static str, String>,
}

/// A setting that cannot be. The code is [`crate::ErrorCode::InvalidConfig`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name}={value}: {why}")]
pub struct SettingError {
    /// The setting's name, as given.
    pub name: String,
    /// Its value, as given.
    pub value: String,
    /// What is wrong, and what would be right.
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

/// Kafka's `long` settings end here.
const MAX_LONG: u64 = i64::MAX as u64;

/// Below this a segment is little but its footer.
pub const MIN_SEGMENT_BYTES: u64 = 64 << 10;

impl TopicSettings {
    /// `defaults` with `overrides` set. No setting may be given twice.
    ///
    /// # Errors
    /// [`SettingError`] for the first one that is unknown, given twice, or has a value that
    /// is not legal; then for what contradicts itself.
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

    /// A record cannot be too young to be compacted when it has to be.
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

    /// Sets one setting by its name.
    ///
    /// # Errors
    /// [`SettingError`] when it is unknown or the value is not legal; nothing is changed.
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

    /// A value as Kafka writes it: `604800000` for `7 days`, `true` for ` True`.
    ///
    /// # Errors
    /// As [`TopicSettings::set`].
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

    /// Every setting's name and value, by name.
    #[must_use]
    pub fn entries(&self) -> Vec<(&'static str, String)> {
        let settings = table::SETTINGS.iter();
        settings
            .map(|setting| (setting.name, self.told(setting)))
            .collect()
    }

    /// What these settings allow in a batch.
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

/// Characters of a name or a value that an error repeats.
const QUOTED_CHARS: usize = 200;

fn setting_error(name: &str, value: &str, why: impl Into<String>) -> SettingError {
    // The message goes to a client as one Kafka string, and a value alone may fill that.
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
