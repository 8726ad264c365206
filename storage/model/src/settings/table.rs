//! The table of topic settings, with a parser and a formatter for each.

use super::{CompressionType, MAX_LONG, MIN_SEGMENT_BYTES, ThrottledReplicas, TopicSettings};
use crate::{CleanupPolicy, MAX_BATCH_LEN, TimestampType, spelling};

/// One setting.
pub(super) struct Setting {
    pub(super) name: &'static str,
    /// Formats the effective value as Kafka does.
    pub(super) show: fn(&TopicSettings) -> String,
    /// Parses and applies a trimmed value, and returns it in Kafka's canonical form.
    pub(super) read: Read,
}

type Read = fn(&mut TopicSettings, &str) -> Result<String, String>;

pub(super) fn find(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name == name)
}

/// Defines a numeric setting that takes effect unchanged.
macro_rules! number {
    ($name:literal, $($field:ident).+: $type:ty, $least:expr, $most:expr, $what:expr) => {
        Setting {
            name: $name,
            show: |settings| settings.$($field).+.to_string(),
            read: |settings, value| {
                let number = number(value, $least, $most, $what)?;
                settings.$($field).+ = <$type>::try_from(number).expect("it is in its range");
                Ok(number.to_string())
            },
        }
    };
}

macro_rules! truth {
    ($name:literal, $field:ident) => {
        Setting {
            name: $name,
            show: |settings| settings.$field.to_string(),
            read: |settings, value| {
                settings.$field = truth(value)?;
                Ok(settings.$field.to_string())
            },
        }
    };
}

/// Defines a setting that is stored and reported but has no effect.
macro_rules! kept {
    ($name:literal, $default:literal, $read:expr) => {
        Setting {
            name: $name,
            show: |_| $default.to_owned(),
            read: |_, value| $read(value),
        }
    };
}

const LONG: i64 = i64::MAX;
const INT: i64 = i32::MAX as i64;
const _: () = assert!(MAX_LONG == LONG as u64);

/// All settings, sorted by name.
pub(super) const SETTINGS: [Setting; 35] = [
    Setting {
        name: "cleanup.policy",
        show: |settings| settings.cleanup_policy.name().to_owned(),
        read: |settings, value| {
            settings.cleanup_policy = CleanupPolicy::from_names(value)?;
            let mut names = Vec::new();
            for name in value.split(',').map(str::trim) {
                if !names.contains(&name) {
                    names.push(name);
                }
            }
            Ok(names.join(","))
        },
    },
    Setting {
        name: "compression.gzip.level",
        show: |settings| settings.compression_levels.gzip.to_string(),
        read: |settings, value| {
            settings.compression_levels.gzip = match value {
                "-1" => -1,
                _ => level(value, 1, 9).map_err(|why| format!("{why}, or -1"))?,
            };
            Ok(settings.compression_levels.gzip.to_string())
        },
    },
    number!("compression.lz4.level", compression_levels.lz4: i32, 1, 17, What::Number),
    Setting {
        name: "compression.type",
        show: |settings| settings.compression_type.name().to_owned(),
        read: |settings, value| {
            settings.compression_type = CompressionType::from_name(value)?;
            Ok(value.to_owned())
        },
    },
    number!("compression.zstd.level", compression_levels.zstd: i32, -131_072, 22, What::Number),
    number!("delete.retention.ms", delete_retention_ms: u64, 0, LONG, What::Time),
    kept!("file.delete.delay.ms", "60000", |value| long(
        value,
        What::Time
    )),
    number!("flush.bytes", flush_bytes: u64, 1, LONG, What::Size),
    number!("flush.messages", flush_messages: u64, 1, LONG, What::Records),
    number!("flush.ms", flush_ms: u64, 0, LONG, What::Time),
    Setting {
        name: "follower.replication.throttled.replicas",
        show: |settings| settings.follower_throttled.text(),
        read: |settings, value| {
            settings.follower_throttled = ThrottledReplicas::parse(value)?;
            Ok(settings.follower_throttled.text())
        },
    },
    kept!("index.interval.bytes", "4096", |value| int(value, 0)),
    Setting {
        name: "leader.replication.throttled.replicas",
        show: |settings| settings.leader_throttled.text(),
        read: |settings, value| {
            settings.leader_throttled = ThrottledReplicas::parse(value)?;
            Ok(settings.leader_throttled.text())
        },
    },
    kept!("local.retention.bytes", "-2", |value| local(
        value,
        What::Size
    )),
    kept!("local.retention.ms", "-2", |value| local(value, What::Time)),
    number!("max.compaction.lag.ms", max_compaction_lag_ms: u64, 1, LONG, What::Time),
    Setting {
        name: "max.message.bytes",
        show: |settings| settings.max_message_bytes.to_string(),
        read: |settings, value| {
            let bytes = number(value, 0, INT, What::Size)?;
            let most = u32::try_from(MAX_BATCH_LEN).expect("a frame is below 4 GiB");
            settings.max_message_bytes = u32::try_from(bytes).unwrap_or(most).min(most);
            Ok(bytes.to_string())
        },
    },
    number!("message.timestamp.after.max.ms", message_timestamp_after_max_ms: u64, 0, LONG, What::Time),
    number!("message.timestamp.before.max.ms", message_timestamp_before_max_ms: u64, 0, LONG, What::Time),
    Setting {
        name: "message.timestamp.type",
        show: |settings| settings.message_timestamp_type.name().to_owned(),
        read: |settings, value| {
            settings.message_timestamp_type = timestamp_type(value)?;
            Ok(value.to_owned())
        },
    },
    Setting {
        name: "min.cleanable.dirty.ratio",
        show: |settings| settings.min_cleanable_dirty_ratio.to_string(),
        read: |settings, value| {
            let ratio = value.parse().map_err(|_| "it is a number from 0 to 1")?;
            settings.min_cleanable_dirty_ratio = ratio;
            Ok(ratio.to_string())
        },
    },
    number!("min.compaction.lag.ms", min_compaction_lag_ms: u64, 0, LONG, What::Time),
    number!("min.insync.replicas", min_insync_replicas: u32, 1, INT, What::Replicas),
    kept!("preallocate", "false", |value| truth(value)
        .map(|value| value.to_string())),
    kept!("remote.log.copy.disable", "false", |value| truth(value)
        .map(|value| value.to_string())),
    kept!("remote.log.delete.on.disable", "false", |value| truth(
        value
    )
    .map(|value| value.to_string())),
    kept!("remote.storage.enable", "false", |value| truth(value)
        .map(|value| value.to_string())),
    Setting {
        name: "retention.bytes",
        show: |settings| or_unlimited(settings.retention_bytes),
        read: |settings, value| {
            let bytes = number(value, i64::MIN, LONG, What::Size)?;
            settings.retention_bytes = u64::try_from(bytes).ok();
            Ok(bytes.to_string())
        },
    },
    Setting {
        name: "retention.ms",
        show: |settings| or_unlimited(settings.retention_ms),
        read: |settings, value| {
            let ms = match value {
                "-1" => -1,
                _ => number(value, 0, LONG, What::Time)
                    .map_err(|why| why.replacen("it is ", "it is -1 for no limit, or ", 1))?,
            };
            settings.retention_ms = u64::try_from(ms).ok();
            Ok(ms.to_string())
        },
    },
    Setting {
        name: "segment.bytes",
        show: |settings| settings.segment_bytes.to_string(),
        read: |settings, value| {
            let bytes = number(value, LEAST_SEGMENT, INT, What::Size)?;
            settings.segment_bytes =
                u64::try_from(bytes).map_or(0, |bytes| bytes.max(MIN_SEGMENT_BYTES));
            Ok(bytes.to_string())
        },
    },
    kept!("segment.index.bytes", "10485760", |value| int(value, 4)),
    number!("segment.jitter.ms", segment_jitter_ms: u64, 0, LONG, What::Time),
    number!("segment.ms", segment_ms: u64, 1, LONG, What::Time),
    truth!("unclean.leader.election.enable", unclean_leader_election),
    truth!("write.caching", write_caching),
];

/// Kafka's minimum until 4.0. Later versions require 1 MiB.
const LEAST_SEGMENT: i64 = 14;

/// The kind of quantity that a number represents.
#[derive(Clone, Copy)]
enum What {
    Number,
    Records,
    Replicas,
    /// Bytes, optionally with a unit suffix.
    Size,
    /// Milliseconds, optionally with a unit suffix.
    Time,
}

impl What {
    fn noun(self) -> &'static str {
        match self {
            Self::Number => "",
            Self::Records => " records",
            Self::Replicas => " replicas",
            Self::Size => " bytes",
            Self::Time => " milliseconds",
        }
    }

    fn in_units(self, value: &str) -> Option<i64> {
        let number = match self {
            Self::Number | Self::Records | Self::Replicas => return None,
            Self::Size => spelling::bytes(value)?,
            Self::Time => {
                let period = spelling::period(value)?;
                (period.subsec_nanos() % 1_000_000 == 0).then_some(())?;
                u64::try_from(period.as_millis()).ok()?
            }
        };
        i64::try_from(number).ok()
    }
}

fn number(value: &str, least: i64, most: i64, what: What) -> Result<i64, String> {
    let number = value.parse().ok().or_else(|| what.in_units(value));
    let number = number.filter(|number| (least..=most).contains(number));
    number.ok_or_else(|| format!("it is a whole number from {least} to {most}{}", what.noun()))
}

fn level(value: &str, least: i64, most: i64) -> Result<i32, String> {
    let level = number(value, least, most, What::Number)?;
    Ok(i32::try_from(level).expect("levels are small"))
}

fn long(value: &str, what: What) -> Result<String, String> {
    number(value, 0, LONG, what).map(|number| number.to_string())
}

fn int(value: &str, least: i64) -> Result<String, String> {
    number(value, least, INT, What::Size).map(|number| number.to_string())
}

/// Parses a `local.retention.*` value: -1 means unlimited, and -2 means the topic's overall
/// retention limit.
fn local(value: &str, what: What) -> Result<String, String> {
    number(value, -2, LONG, what).map(|number| number.to_string())
}

fn truth(value: &str) -> Result<bool, String> {
    spelling::boolean(value).ok_or_else(|| "it is either true or false".to_owned())
}

fn timestamp_type(value: &str) -> Result<TimestampType, String> {
    [TimestampType::CreateTime, TimestampType::LogAppendTime]
        .into_iter()
        .find(|known| known.name() == value)
        .ok_or_else(|| "it is either CreateTime or LogAppendTime".to_owned())
}

fn or_unlimited(limit: Option<u64>) -> String {
    limit.map_or_else(|| "-1".to_owned(), |limit| limit.to_string())
}
