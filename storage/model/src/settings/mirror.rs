//! The state of a mirror topic, which is stored as an internal override.
//!
//! The value is `STAGE MIRROR SOURCE_ID FIRST_EPOCH PROMOTED_EPOCH FIRST_PRODUCER_ID SINCE CAUSE`.

use std::fmt;

use crate::{LeaderEpoch, ProducerId, Timestamp, TopicId, TopicSettings};

/// The internal override of a topic that is a mirror or has been.
pub const MIRROR_STATE: &str = "mirror.state";

/// The settings that a mirror topic takes from its source.
pub const MIRRORED_SETTINGS: [&str; 17] = [
    "cleanup.policy",
    "compression.gzip.level",
    "compression.lz4.level",
    "compression.type",
    "compression.zstd.level",
    "delete.retention.ms",
    "errors.deadletterqueue.group.enable",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
    "segment.ms",
];

impl TopicSettings {
    /// Returns the settings of the log while its topic is a mirror. The log follows the source's log
    /// start offset instead of its own retention, which would cut other segments at other times and
    /// delete records that the source still serves. A tiered log evicts as usual.
    #[must_use]
    pub fn while_mirrored(self) -> Self {
        let declared = |limit: Option<u64>| limit.and_then(|it| it.try_into().ok()).unwrap_or(-1);
        Self {
            local_retention_ms: declared(self.local_retention_limit_ms()),
            local_retention_bytes: declared(self.local_retention_limit_bytes()),
            retention_ms: None,
            retention_bytes: None,
            ..self
        }
    }
}

/// The stages of a mirror topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum MirrorStage {
    /// Records are copied, and producers are rejected.
    Mirroring,
    /// An operator has stopped the copy.
    Paused,
    /// The source has other records at offsets that were copied.
    Diverged,
    /// The source may have removed tombstones or transaction markers that were not copied.
    Stale,
    /// Records are copied, and producers are told to retry.
    Draining,
    /// The copy has ended, and the leaders abort the open transactions.
    Sealing,
    /// The topic is writable.
    Promoted,
}

impl MirrorStage {
    const ALL: [Self; 7] = [
        Self::Mirroring,
        Self::Paused,
        Self::Diverged,
        Self::Stale,
        Self::Draining,
        Self::Sealing,
        Self::Promoted,
    ];

    /// Returns the name in stored values and reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Mirroring => "mirroring",
            Self::Paused => "paused",
            Self::Diverged => "diverged",
            Self::Stale => "stale",
            Self::Draining => "draining",
            Self::Sealing => "sealing",
            Self::Promoted => "promoted",
        }
    }

    /// Returns the stage in a value of [`MIRROR_STATE`], without allocating.
    #[must_use]
    pub fn of(value: &str) -> Option<Self> {
        let name = value.split(' ').next()?;
        Self::ALL.into_iter().find(|it| it.name() == name)
    }

    /// Returns whether records are copied.
    #[must_use]
    pub const fn copies(self) -> bool {
        matches!(self, Self::Mirroring | Self::Draining)
    }

    /// Returns whether the topic takes nothing from its source any more.
    #[must_use]
    pub const fn is_sealed(self) -> bool {
        matches!(self, Self::Sealing | Self::Promoted)
    }

    /// Returns whether a topic in this stage may enter `next`.
    #[must_use]
    pub const fn precedes(self, next: Self) -> bool {
        match next {
            Self::Mirroring => matches!(self, Self::Paused | Self::Diverged | Self::Draining),
            Self::Paused | Self::Diverged | Self::Stale => self.copies(),
            Self::Draining => matches!(self, Self::Mirroring | Self::Paused),
            Self::Sealing => !self.is_sealed(),
            Self::Promoted => matches!(self, Self::Sealing),
        }
    }
}

/// The state of a topic that is a mirror or has been.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorState {
    /// The stage.
    pub stage: MirrorStage,
    /// The name of the mirror, which has no spaces.
    pub mirror: String,
    /// The topic's ID at the source, or zero if the source has no topic IDs.
    pub source_id: TopicId,
    /// The first local leader epoch. Lower epochs are the source's.
    pub first_epoch: LeaderEpoch,
    /// The leader epoch that follows the copied records, once the topic is sealed.
    pub promoted_epoch: Option<LeaderEpoch>,
    /// The lowest producer ID that no producer of the source can have.
    pub first_producer_id: ProducerId,
    /// When the topic became a mirror.
    pub since: Timestamp,
    /// Why the topic is diverged or stale.
    pub cause: String,
}

impl MirrorState {
    /// Parses a value of [`MIRROR_STATE`].
    #[must_use]
    pub fn parse(value: &str) -> Option<Self> {
        let mut fields = value.splitn(8, ' ');
        Some(Self {
            stage: MirrorStage::of(fields.next()?)?,
            mirror: fields.next()?.to_owned(),
            source_id: fields.next()?.parse().ok()?,
            first_epoch: LeaderEpoch(fields.next()?.parse().ok()?),
            promoted_epoch: Some(LeaderEpoch(fields.next()?.parse().ok()?)).filter(|it| it.0 > 0),
            first_producer_id: ProducerId(fields.next()?.parse().ok()?),
            since: Timestamp(fields.next()?.parse().ok()?),
            cause: fields.next()?.to_owned(),
        })
    }
}

impl fmt::Display for MirrorState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} {} {} {} {} {} {}",
            self.stage.name(),
            self.mirror,
            self.source_id,
            self.first_epoch.0,
            self.promoted_epoch.map_or(0, |it| it.0),
            self.first_producer_id.0,
            self.since.0,
            self.cause
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SettingDefinition;

    #[test]
    fn the_stored_form_is_stable() {
        let value = "stale old 07070707070707070707070707070707 1048579 0 9 1700 partition 3: late";
        let state = MirrorState::parse(value).unwrap();
        assert_eq!(
            (state.stage, state.promoted_epoch),
            (MirrorStage::Stale, None)
        );
        assert_eq!(state.cause, "partition 3: late");
        assert_eq!(state.to_string(), value);
    }

    #[test]
    fn promotion_is_final() {
        for next in MirrorStage::ALL {
            assert!(!MirrorStage::Promoted.precedes(next));
            let is_promotion = next == MirrorStage::Promoted;
            assert_eq!(MirrorStage::Sealing.precedes(next), is_promotion);
        }
    }

    #[test]
    fn all_mirrored_settings_exist() {
        for name in MIRRORED_SETTINGS {
            assert!(SettingDefinition::find(name).is_some(), "{name}");
        }
    }
}
