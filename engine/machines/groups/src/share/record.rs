//! The records of share groups in `__consumer_offsets`, described in `storage/FORMAT.md`. Their
//! content differs from Kafka's, so they have types that Kafka's tools skip.

use bytes::Bytes;
use millrace_model::{LogId, Offset, PartitionId, Timestamp, TopicId};

use super::{StartOffset, StateChange};
use crate::record::{LengthEncoding, Reader, Writer};
use crate::{Client, Record, RecordError};

const GROUP_KEY: i16 = 1000;
const MEMBER_KEY: i16 = 1001;
const TOPIC_KEY: i16 = 1002;
const PARTITION_KEY: i16 = 1003;
const SUBSCRIPTION_KEY: i16 = 1004;
const VERSION: i16 = 0;

/// A record without its group id. A value of `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ShareRecord {
    Group(Option<GroupValue>),
    Member(String, Option<MemberValue>),
    /// The number of partitions that existed when the group first used the topic.
    Topic(TopicId, Option<u32>),
    Partition(LogId, Option<PartitionValue>),
    /// The topics that the group follows without members. An empty list is a tombstone.
    Subscription(Vec<String>),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupValue {
    pub(super) epoch: i32,
    /// Whether the group is removed once the leaders have deleted its state.
    pub(super) is_deleted: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberValue {
    pub(super) epoch: i32,
    pub(super) previous_epoch: i32,
    pub(super) rack: Option<String>,
    pub(super) client: Client,
    /// Sorted, without duplicates.
    pub(super) topics: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PartitionValue {
    Initialized,
    /// A change with its state epoch.
    Pending(u64, StateChange),
}

impl ShareRecord {
    pub(crate) fn encode(&self, group: &str) -> Record {
        let kind = match self {
            Self::Group(_) => GROUP_KEY,
            Self::Member(..) => MEMBER_KEY,
            Self::Topic(..) => TOPIC_KEY,
            Self::Partition(..) => PARTITION_KEY,
            Self::Subscription(_) => SUBSCRIPTION_KEY,
        };
        let mut key = Writer::new(kind, LengthEncoding::Classic);
        key.string(group);
        let value = match self {
            Self::Group(value) => encode(*value, GroupValue::write),
            Self::Member(member, value) => {
                key.string(member);
                encode(value.as_ref(), MemberValue::write)
            }
            Self::Subscription(topics) => {
                encode((!topics.is_empty()).then_some(topics), |topics, writer| {
                    writer.count(topics.len());
                    topics.iter().for_each(|topic| writer.string(topic));
                })
            }
            Self::Topic(topic, value) => {
                key.uuid(*topic);
                encode(*value, |count, writer| writer.i32(count.cast_signed()))
            }
            Self::Partition(log, value) => {
                key.uuid(log.topic);
                key.i32(log.partition.0.cast_signed());
                encode(*value, PartitionValue::write)
            }
        };
        Record {
            key: key.finish(),
            value,
        }
    }

    /// Returns the group id and the record, or `None` if the record has another type.
    pub(crate) fn decode(
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<Option<(String, Self)>, RecordError> {
        let (kind @ GROUP_KEY..=SUBSCRIPTION_KEY, mut key) = Reader::versioned(key)? else {
            return Ok(None);
        };
        let group = key.string()?;
        let record = match kind {
            GROUP_KEY => Self::Group(decode(kind, value, GroupValue::read)?),
            MEMBER_KEY => Self::Member(key.string()?, decode(kind, value, MemberValue::read)?),
            SUBSCRIPTION_KEY => Self::Subscription(
                decode(kind, value, |it| it.array_of(Reader::string))?.unwrap_or_default(),
            ),
            TOPIC_KEY => Self::Topic(key.uuid()?, decode(kind, value, Reader::index)?),
            _ => {
                let log = LogId {
                    topic: key.uuid()?,
                    partition: PartitionId(key.index()?),
                };
                Self::Partition(log, decode(kind, value, PartitionValue::read)?)
            }
        };
        Ok(Some((group, record)))
    }
}

impl GroupValue {
    fn write(self, writer: &mut Writer) {
        writer.i32(self.epoch);
        writer.i8(i8::from(self.is_deleted));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, RecordError> {
        Ok(Self {
            epoch: reader.i32()?,
            is_deleted: reader.i8()? != 0,
        })
    }
}

impl MemberValue {
    fn write(&self, writer: &mut Writer) {
        writer.i32(self.epoch);
        writer.i32(self.previous_epoch);
        writer.nullable_string(self.rack.as_deref());
        writer.string(&self.client.id);
        writer.string(&self.client.host);
        writer.count(self.topics.len());
        self.topics.iter().for_each(|topic| writer.string(topic));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, RecordError> {
        Ok(Self {
            epoch: reader.i32()?,
            previous_epoch: reader.i32()?,
            rack: reader.nullable_string()?,
            client: Client {
                id: reader.string()?,
                host: reader.string()?,
            },
            topics: reader.array_of(Reader::string)?,
        })
    }
}

impl PartitionValue {
    fn write(self, writer: &mut Writer) {
        let Self::Pending(state_epoch, change) = self else {
            return writer.i8(0);
        };
        let (status, argument) = match change {
            StateChange::Delete => (1, None),
            StateChange::Initialize(StartOffset::Earliest) => (2, None),
            StateChange::Initialize(StartOffset::Latest) => (3, None),
            StateChange::Initialize(StartOffset::Timestamp(time)) => (4, Some(time.0)),
            StateChange::Initialize(StartOffset::Offset(at)) => (5, Some(at.0.cast_signed())),
            StateChange::Initialize(StartOffset::EndAt(time)) => (6, Some(time.0)),
        };
        writer.i8(status);
        if let Some(argument) = argument {
            writer.i64(argument);
        }
        writer.i64(state_epoch.cast_signed());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, RecordError> {
        let start = match reader.i8()? {
            0 => return Ok(Self::Initialized),
            1 => None,
            2 => Some(StartOffset::Earliest),
            3 => Some(StartOffset::Latest),
            4 => Some(StartOffset::Timestamp(Timestamp(reader.i64()?))),
            5 => Some(StartOffset::Offset(Offset(reader.i64()?.cast_unsigned()))),
            6 => Some(StartOffset::EndAt(Timestamp(reader.i64()?))),
            _ => return Err(RecordError::Malformed),
        };
        let change = start.map_or(StateChange::Delete, StateChange::Initialize);
        Ok(Self::Pending(reader.i64()?.cast_unsigned(), change))
    }
}

fn encode<T>(value: Option<T>, write: impl FnOnce(T, &mut Writer)) -> Option<Bytes> {
    let mut writer = Writer::new(VERSION, LengthEncoding::Compact);
    write(value?, &mut writer);
    writer.end();
    Some(writer.finish())
}

fn decode<'a, T>(
    kind: i16,
    value: Option<&'a [u8]>,
    read: impl FnOnce(&mut Reader<'a>) -> Result<T, RecordError>,
) -> Result<Option<T>, RecordError> {
    let mut reader = match value.map(Reader::versioned).transpose()? {
        None => return Ok(None),
        Some((VERSION, reader)) => reader.with_encoding(LengthEncoding::Compact),
        Some((version, _)) => return Err(RecordError::UnknownVersion { kind, version }),
    };
    let value = read(&mut reader)?;
    reader.end()?;
    Ok(Some(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records of the group `g`, with their keys and values.
    fn golden() -> Vec<(ShareRecord, &'static [u8], &'static [u8])> {
        let topic = TopicId(*b"0123456789abcdef");
        let partition = |value| {
            ShareRecord::Partition(
                LogId {
                    topic,
                    partition: PartitionId(2),
                },
                Some(value),
            )
        };
        let pending = |change| partition(PartitionValue::Pending(9, change));
        let start = |start| pending(StateChange::Initialize(start));
        let key = b"\x03\xeb\0\x01g0123456789abcdef\0\0\0\x02";
        let member = MemberValue {
            epoch: 2,
            previous_epoch: 1,
            rack: None,
            client: Client {
                id: "i".to_owned(),
                host: "h".to_owned(),
            },
            topics: vec!["t".to_owned()],
        };
        vec![
            (
                ShareRecord::Group(Some(GroupValue {
                    epoch: 7,
                    is_deleted: true,
                })),
                b"\x03\xe8\0\x01g",
                b"\0\0\0\0\0\x07\x01\0",
            ),
            (
                ShareRecord::Member("m".to_owned(), Some(member)),
                b"\x03\xe9\0\x01g\0\x01m",
                b"\0\0\0\0\0\x02\0\0\0\x01\0\x02i\x02h\x02\x02t\0",
            ),
            (
                ShareRecord::Topic(topic, Some(3)),
                b"\x03\xea\0\x01g0123456789abcdef",
                b"\0\0\0\0\0\x03\0",
            ),
            (
                ShareRecord::Subscription(vec!["t".to_owned()]),
                b"\x03\xec\0\x01g",
                b"\0\0\x02\x02t\0",
            ),
            (partition(PartitionValue::Initialized), key, b"\0\0\0\0"),
            (
                pending(StateChange::Delete),
                key,
                b"\0\0\x01\0\0\0\0\0\0\0\x09\0",
            ),
            (
                start(StartOffset::Earliest),
                key,
                b"\0\0\x02\0\0\0\0\0\0\0\x09\0",
            ),
            (
                start(StartOffset::Latest),
                key,
                b"\0\0\x03\0\0\0\0\0\0\0\x09\0",
            ),
            (
                start(StartOffset::Timestamp(Timestamp(6))),
                key,
                b"\0\0\x04\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\x09\0",
            ),
            (
                start(StartOffset::Offset(Offset(6))),
                key,
                b"\0\0\x05\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\x09\0",
            ),
            (
                start(StartOffset::EndAt(Timestamp(7))),
                key,
                b"\0\0\x06\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x09\0",
            ),
        ]
    }

    #[test]
    fn the_format_is_fixed() {
        for (record, key, value) in golden() {
            let encoded = record.encode("g");
            assert_eq!(
                (&*encoded.key, encoded.value.as_deref()),
                (key, Some(value))
            );
            assert_eq!(
                ShareRecord::decode(key, Some(value)),
                Ok(Some(("g".to_owned(), record)))
            );
            assert!(ShareRecord::decode(key, Some(&value[..value.len() - 1])).is_err());
            assert!(matches!(
                ShareRecord::decode(key, Some(&[0, 1])),
                Err(RecordError::UnknownVersion { version: 1, .. })
            ));
        }
    }

    #[test]
    fn a_damaged_record_is_rejected_or_survives_a_round_trip() {
        let mut random = fastrand::Rng::with_seed(932);
        for (_, key, value) in golden().iter().cycle().take(20_000) {
            let mut bytes = [*key, *value].concat();
            let at = random.usize(..bytes.len());
            bytes[at] = random.u8(..);
            let (key, value) = bytes.split_at(key.len());
            if let Ok(Some((group, record))) = ShareRecord::decode(key, Some(value)) {
                let reencoded = record.encode(&group);
                assert_eq!(
                    ShareRecord::decode(&reencoded.key, reencoded.value.as_deref()),
                    Ok(Some((group, record)))
                );
            }
        }
    }
}
