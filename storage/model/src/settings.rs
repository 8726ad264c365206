//! Typed and validated topic settings, with Kafka's names.
//!
//! Values are strings externally (configuration files, requests, the metadata log) and numbers
//! internally. [`TopicSettings::resolve`] is the only conversion from one to the other.
//!
//! All Kafka topic settings are accepted, with Kafka's ranges. Values that Millrace ignores or
//! adjusts are kept in [`TopicSettings::requested`], so that clients read back what was set.

mod mirror;
mod names;
mod table;
mod throttled;
mod tiering;
mod values;

pub use mirror::{MIRROR_STATE, MIRRORED_SETTINGS, MirrorStage, MirrorState};
pub use table::{SettingDefinition, TOPIC_SETTINGS, TopicSettings};
pub use throttled::ThrottledReplicas;
pub use tiering::{TIERING_ACTIVATED, TIERING_ENABLE, TIERING_SOURCE};
pub use values::{Quantity, ValidValues};

use crate::{Compression, ProduceLimits};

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

/// An invalid setting. The error code is [`crate::ErrorCode::InvalidConfig`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name}={value}: {reason}")]
pub struct SettingError {
    /// The setting's name, as given.
    pub name: String,
    /// The value, as given.
    pub value: String,
    /// An explanation that includes the valid values.
    pub reason: String,
}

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
                return Err(setting_error(name, value, "is given more than once"));
            }
            settings.set(name, value)?;
        }
        settings.check_lags()?;
        let sets_caching = overrides.iter().any(|(name, _)| name == "write.caching");
        if settings.delays() && settings.write_caching && sets_caching {
            let reason = "must be false on a topic with delivery.delay.max.ms";
            return Err(setting_error("write.caching", "true", reason));
        }
        Ok(settings)
    }

    /// Returns whether the topic has delayed delivery.
    #[must_use]
    pub const fn delays(&self) -> bool {
        self.delivery_delay_max_ms > 0
    }

    /// Checks that `min.compaction.lag.ms` does not exceed `max.compaction.lag.ms`.
    fn check_lags(&self) -> Result<(), SettingError> {
        let (min, max) = (self.min_compaction_lag_ms, self.max_compaction_lag_ms);
        if min <= max {
            return Ok(());
        }
        let reason = format!("must be at most max.compaction.lag.ms, which is {max}");
        Err(setting_error(
            "min.compaction.lag.ms",
            &min.to_string(),
            reason,
        ))
    }

    /// Sets one setting by name.
    ///
    /// # Errors
    /// [`SettingError`] if the name is unknown or the value is invalid. The settings are unchanged.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), SettingError> {
        if self.set_internal(name, value) {
            return Ok(());
        }
        let error = |reason| setting_error(name, value, reason);
        let setting = SettingDefinition::find(name)
            .ok_or_else(|| error(names::unknown_name_message(name, value)))?;
        let canonical = setting.values.canonical(value.trim());
        let canonical = canonical.ok_or_else(|| error(format!("must be {}", setting.values)))?;
        (setting.store)(self, &canonical);
        match canonical == (setting.format)(self) {
            true => self.requested.remove(setting.name),
            false => self.requested.insert(setting.name, canonical),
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
        let setting = SettingDefinition::find(name);
        Ok(setting.map_or_else(|| value.to_owned(), |it| settings.reported(it)))
    }

    fn reported(&self, setting: &SettingDefinition) -> String {
        let requested = self.requested.get(setting.name);
        requested.cloned().unwrap_or_else(|| (setting.format)(self))
    }

    /// Returns the name and value of every setting, sorted by name.
    #[must_use]
    pub fn entries(&self) -> Vec<(&'static str, String)> {
        let entry = |setting: &SettingDefinition| (setting.name, self.reported(setting));
        let mut entries: Vec<_> = TOPIC_SETTINGS.iter().map(entry).collect();
        entries.sort_unstable();
        entries
    }

    /// Returns the limits that these settings place on a batch.
    #[must_use]
    pub fn produce_limits(&self) -> ProduceLimits {
        let to_long = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        ProduceLimits {
            max_message_bytes: self.max_message_bytes as usize,
            timestamp_type: self.message_timestamp_type,
            timestamp_before_max_ms: to_long(self.message_timestamp_before_max_ms),
            timestamp_after_max_ms: to_long(self.message_timestamp_after_max_ms),
        }
    }
}

/// The maximum number of characters of a name or value that an error quotes.
const QUOTED_CHARS: usize = 200;

fn setting_error(name: &str, value: &str, reason: impl Into<String>) -> SettingError {
    // The message must fit in one Kafka string, which the value alone could fill.
    let quoted = |text: &str| match text.char_indices().nth(QUOTED_CHARS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    };
    SettingError {
        name: quoted(name),
        value: quoted(value),
        reason: reason.into(),
    }
}
