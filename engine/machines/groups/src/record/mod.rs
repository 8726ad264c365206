//! The records of `__consumer_offsets`, in Kafka's format. A key starts with its record type and a
//! value with its version. A record replaces earlier ones with the same key, and a tombstone
//! deletes the key.
//!
//! | type | content | value version written / read |
//! | --- | --- | --- |
//! | 1 (and 0) | a committed offset | 3, or 1 with an explicit retention / 0 to 4 |
//! | 2 | a classic group with its members | 3 / 0 to 4 |
//! | 3 | a consumer-protocol group | 0 |
//! | 5 | a member of such a group | 0 |
//! | 6 | the epoch of the target assignment | 0 |
//! | 7 | a member's target assignment | 0 |
//! | 8 | a member's current assignment | 0 |
//! | 16 | a resolved regular expression | 0 |
//! | 17, 19 to 23 | a Streams group ([`StreamsRecord`]) | 0 |
//!
//! An offset in a transactional batch takes effect when the transaction commits (KIP-98). An offset
//! tombstone, which appears only in ordinary batches, deletes both the partition's committed offset
//! and its pending ones.
//!
//! **Invariant:** decoding an encoded record yields the same record.
//!
//! `Coordinator::replay` defines how records change the state.

mod classic;
mod consumer;
mod offset;

pub use classic::{ClassicGroupValue, ClassicMemberValue};
pub use consumer::{
    ClassicWithinConsumer, ConsumerGroupValue, ConsumerMemberValue, CurrentMemberValue,
    MemberState, RegexValue, TargetMemberValue, TargetMetadataValue,
};
pub use millrace_model::coordinator::RecordError;
pub(crate) use millrace_model::coordinator::{LengthEncoding, Reader, Writer};
pub use offset::OffsetValue;

use crate::Record;
use crate::streams::StreamsRecord;

const OFFSET_KEY_LEGACY: i16 = 0;
const OFFSET_KEY: i16 = 1;
const CLASSIC_GROUP_KEY: i16 = 2;
const CONSUMER_GROUP_KEY: i16 = 3;
const CONSUMER_MEMBER_KEY: i16 = 5;
const TARGET_METADATA_KEY: i16 = 6;
const TARGET_MEMBER_KEY: i16 = 7;
const CURRENT_MEMBER_KEY: i16 = 8;
const REGEX_KEY: i16 = 16;

/// A decoded record. A value of `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupRecord {
    /// A group's committed offset for one partition.
    Offset {
        /// The group.
        group: String,
        /// The topic's name.
        topic: String,
        /// The partition.
        partition: u32,
        /// The committed offset.
        value: Option<OffsetValue>,
    },
    /// A part of a Streams group.
    Streams {
        /// The group.
        group: String,
        /// The rest of the key, and the value.
        record: Box<StreamsRecord>,
    },
    /// A classic group.
    ClassicGroup {
        /// The group.
        group: String,
        /// The generation and its members.
        value: Option<ClassicGroupValue>,
    },
    /// A consumer-protocol group.
    ConsumerGroup {
        /// The group.
        group: String,
        /// The group's metadata.
        value: Option<ConsumerGroupValue>,
    },
    /// A member of a consumer-protocol group.
    ConsumerMember {
        /// The group.
        group: String,
        /// The member.
        member: String,
        /// The member's metadata and subscription.
        value: Option<ConsumerMemberValue>,
    },
    /// The epoch of a group's target assignment.
    TargetMetadata {
        /// The group.
        group: String,
        /// The epoch.
        value: Option<TargetMetadataValue>,
    },
    /// A member's target assignment.
    TargetMember {
        /// The group.
        group: String,
        /// The member.
        member: String,
        /// The partitions.
        value: Option<TargetMemberValue>,
    },
    /// A member's current assignment.
    CurrentMember {
        /// The group.
        group: String,
        /// The member.
        member: String,
        /// The partitions and epochs.
        value: Option<CurrentMemberValue>,
    },
    /// A resolved regular expression.
    Regex {
        /// The group.
        group: String,
        /// The expression.
        regex: String,
        /// The topics that match it.
        value: Option<RegexValue>,
    },
}

impl GroupRecord {
    /// Returns the record's group id.
    #[must_use]
    pub fn group(&self) -> &str {
        match self {
            Self::Offset { group, .. }
            | Self::Streams { group, .. }
            | Self::ClassicGroup { group, .. }
            | Self::ConsumerGroup { group, .. }
            | Self::ConsumerMember { group, .. }
            | Self::TargetMetadata { group, .. }
            | Self::TargetMember { group, .. }
            | Self::CurrentMember { group, .. }
            | Self::Regex { group, .. } => group,
        }
    }

    /// Returns whether the record is a tombstone.
    #[must_use]
    pub const fn is_tombstone(&self) -> bool {
        match self {
            Self::Offset { value, .. } => value.is_none(),
            Self::Streams { record, .. } => record.is_tombstone(),
            Self::ClassicGroup { value, .. } => value.is_none(),
            Self::ConsumerGroup { value, .. } => value.is_none(),
            Self::ConsumerMember { value, .. } => value.is_none(),
            Self::TargetMetadata { value, .. } => value.is_none(),
            Self::TargetMember { value, .. } => value.is_none(),
            Self::CurrentMember { value, .. } => value.is_none(),
            Self::Regex { value, .. } => value.is_none(),
        }
    }

    /// Encodes the key and the value.
    #[must_use]
    pub fn encode(&self) -> Record {
        let (kind, names, value) = match self {
            Self::Offset {
                group,
                topic,
                partition,
                value,
            } => {
                let mut key = Writer::new(OFFSET_KEY, LengthEncoding::Classic);
                key.string(group);
                key.string(topic);
                key.i32(i32::try_from(*partition).expect("a partition number fits in 31 bits"));
                return Record {
                    key: key.finish(),
                    value: value.as_ref().map(OffsetValue::encode),
                };
            }
            Self::Streams { group, record } => return record.encode(group),
            Self::ClassicGroup { group, value } => (
                CLASSIC_GROUP_KEY,
                [Some(group), None],
                value.as_ref().map(ClassicGroupValue::encode),
            ),
            Self::ConsumerGroup { group, value } => (
                CONSUMER_GROUP_KEY,
                [Some(group), None],
                value.as_ref().map(ConsumerGroupValue::encode),
            ),
            Self::ConsumerMember {
                group,
                member,
                value,
            } => (
                CONSUMER_MEMBER_KEY,
                [Some(group), Some(member)],
                value.as_ref().map(ConsumerMemberValue::encode),
            ),
            Self::TargetMetadata { group, value } => (
                TARGET_METADATA_KEY,
                [Some(group), None],
                value.as_ref().map(TargetMetadataValue::encode),
            ),
            Self::TargetMember {
                group,
                member,
                value,
            } => (
                TARGET_MEMBER_KEY,
                [Some(group), Some(member)],
                value.as_ref().map(TargetMemberValue::encode),
            ),
            Self::CurrentMember {
                group,
                member,
                value,
            } => (
                CURRENT_MEMBER_KEY,
                [Some(group), Some(member)],
                value.as_ref().map(CurrentMemberValue::encode),
            ),
            Self::Regex {
                group,
                regex,
                value,
            } => (
                REGEX_KEY,
                [Some(group), Some(regex)],
                value.as_ref().map(RegexValue::encode),
            ),
        };
        let mut key = Writer::new(kind, LengthEncoding::Classic);
        names
            .into_iter()
            .flatten()
            .for_each(|name| key.string(name));
        Record {
            key: key.finish(),
            value,
        }
    }

    /// Decodes a record from its key and value.
    ///
    /// # Errors
    /// The record is malformed or has an unknown type or version.
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Self, RecordError> {
        let (kind, mut key) = Reader::versioned(key)?;
        let value = value.map(Reader::versioned).transpose()?;
        match kind {
            OFFSET_KEY_LEGACY | OFFSET_KEY => Ok(Self::Offset {
                group: key.string()?,
                topic: key.string()?,
                partition: key.index()?,
                value: value.map(OffsetValue::decode).transpose()?,
            }),
            _ if StreamsRecord::has_kind(kind) => Ok(Self::Streams {
                group: key.string()?,
                record: Box::new(StreamsRecord::decode(kind, key, value)?),
            }),
            CLASSIC_GROUP_KEY => Ok(Self::ClassicGroup {
                group: key.string()?,
                value: value.map(ClassicGroupValue::decode).transpose()?,
            }),
            CONSUMER_GROUP_KEY => Ok(Self::ConsumerGroup {
                group: key.string()?,
                value: value.map(ConsumerGroupValue::decode).transpose()?,
            }),
            CONSUMER_MEMBER_KEY => Ok(Self::ConsumerMember {
                group: key.string()?,
                member: key.string()?,
                value: value.map(ConsumerMemberValue::decode).transpose()?,
            }),
            TARGET_METADATA_KEY => Ok(Self::TargetMetadata {
                group: key.string()?,
                value: value.map(TargetMetadataValue::decode).transpose()?,
            }),
            TARGET_MEMBER_KEY => Ok(Self::TargetMember {
                group: key.string()?,
                member: key.string()?,
                value: value.map(TargetMemberValue::decode).transpose()?,
            }),
            CURRENT_MEMBER_KEY => Ok(Self::CurrentMember {
                group: key.string()?,
                member: key.string()?,
                value: value.map(CurrentMemberValue::decode).transpose()?,
            }),
            REGEX_KEY => Ok(Self::Regex {
                group: key.string()?,
                regex: key.string()?,
                value: value.map(RegexValue::decode).transpose()?,
            }),
            other => Err(RecordError::UnknownKind(other)),
        }
    }
}
