//! The record values of consumer-protocol groups (KIP-848).

use ::bytes::Bytes;
use millrace_model::Timestamp;

use super::{LengthEncoding, Reader, RecordError, Writer};
use crate::{Client, OwnedPartitions};

/// The version of all these values, which use the compact encoding.
const VERSION: i16 = 0;

/// A group's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerGroupValue {
    /// The group epoch, bumped whenever the target must be recomputed.
    pub epoch: i32,
    /// The metadata hash of the subscribed topics, or 0 if it has not been computed.
    pub metadata_hash: i64,
}

/// A member's metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerMemberValue {
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// `client.rack`.
    pub rack: Option<String>,
    /// The client's id and host.
    pub client: Client,
    /// The subscribed topic names.
    pub subscribed_topics: Vec<String>,
    /// The subscribed regular expression.
    pub subscribed_regex: Option<String>,
    /// The rebalance timeout.
    pub rebalance_timeout_ms: i32,
    /// The member's preferred assignor.
    pub assignor: Option<String>,
    /// `Some` if the member uses the classic protocol.
    pub classic: Option<ClassicWithinConsumer>,
}

/// The extra metadata of a classic member in a consumer-protocol group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassicWithinConsumer {
    /// The session timeout.
    pub session_timeout_ms: i32,
    /// Assignors with the member's metadata for each.
    pub protocols: Vec<(String, Bytes)>,
}

/// The metadata of the target assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TargetMetadataValue {
    /// The group epoch that it was computed for.
    pub epoch: i32,
}

/// A member's target assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetMemberValue {
    /// The partitions, by topic.
    pub partitions: Vec<OwnedPartitions>,
}

/// A member's reconciliation state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum MemberState {
    /// The member's assignment matches its target.
    Stable = 1,
    /// The member must revoke partitions before it moves to the next epoch.
    UnrevokedPartitions = 2,
    /// The member waits for partitions that others have not released yet.
    UnreleasedPartitions = 3,
}

/// A member's current assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CurrentMemberValue {
    /// The member epoch.
    pub epoch: i32,
    /// The previous epoch, which the member may still send after a lost response.
    pub previous_epoch: i32,
    /// The reconciliation state.
    pub state: MemberState,
    /// The assigned partitions.
    pub assigned: Vec<OwnedPartitions>,
    /// The partitions that the member must revoke.
    pub pending_revocation: Vec<OwnedPartitions>,
}

/// A resolved regular expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegexValue {
    /// The topics that match.
    pub topics: Vec<String>,
    /// The version of the topic metadata that it was resolved against.
    pub version: i64,
    /// The time of the resolution.
    pub timestamp: Timestamp,
}

impl ConsumerGroupValue {
    pub(super) fn encode(&self) -> Bytes {
        let mut value = writer();
        value.i32(self.epoch);
        match self.metadata_hash {
            0 => value.end(),
            hash => value.tagged(&[(0, Bytes::copy_from_slice(&hash.to_be_bytes()))]),
        }
        value.finish()
    }

    pub(super) fn decode(versioned: (i16, Reader<'_>)) -> Result<Self, RecordError> {
        let mut value = reader(super::CONSUMER_GROUP_KEY, versioned)?;
        let epoch = value.i32()?;
        let mut metadata_hash = 0;
        value.tagged(|tag, mut content| {
            if tag == 0 {
                metadata_hash = content.i64()?;
            }
            Ok(())
        })?;
        Ok(Self {
            epoch,
            metadata_hash,
        })
    }
}

impl ConsumerMemberValue {
    pub(super) fn encode(&self) -> Bytes {
        let mut value = writer();
        value.nullable_string(self.instance.as_deref());
        value.nullable_string(self.rack.as_deref());
        value.string(&self.client.id);
        value.string(&self.client.host);
        write_strings(&mut value, &self.subscribed_topics);
        value.nullable_string(self.subscribed_regex.as_deref());
        value.i32(self.rebalance_timeout_ms);
        value.nullable_string(self.assignor.as_deref());
        match &self.classic {
            None => value.end(),
            Some(classic) => value.tagged(&[(0, classic.encode())]),
        }
        value.finish()
    }

    pub(super) fn decode(versioned: (i16, Reader<'_>)) -> Result<Self, RecordError> {
        let mut value = reader(super::CONSUMER_MEMBER_KEY, versioned)?;
        let mut member = Self {
            instance: value.nullable_string()?,
            rack: value.nullable_string()?,
            client: Client {
                id: value.string()?,
                host: value.string()?,
            },
            subscribed_topics: value.array_of(Reader::string)?,
            subscribed_regex: value.nullable_string()?,
            rebalance_timeout_ms: value.i32()?,
            assignor: value.nullable_string()?,
            classic: None,
        };
        value.tagged(|tag, content| {
            if tag == 0 {
                member.classic = ClassicWithinConsumer::decode(content)?;
            }
            Ok(())
        })?;
        Ok(member)
    }
}

impl ClassicWithinConsumer {
    /// Encodes a nullable struct for a tagged field. The leading 1 marks it as present.
    fn encode(&self) -> Bytes {
        let mut value = Writer::unversioned(LengthEncoding::Compact);
        value.varint(1);
        value.i32(self.session_timeout_ms);
        value.count(self.protocols.len());
        for (name, metadata) in &self.protocols {
            value.string(name);
            value.blob(metadata);
            value.end();
        }
        value.end();
        value.finish()
    }

    fn decode(mut value: Reader<'_>) -> Result<Option<Self>, RecordError> {
        if value.varint()? == 0 {
            return Ok(None);
        }
        let session_timeout_ms = value.i32()?;
        let protocols = value.array_of(|value| {
            let protocol = (value.string()?, value.blob()?);
            value.end()?;
            Ok(protocol)
        })?;
        value.end()?;
        Ok(Some(Self {
            session_timeout_ms,
            protocols,
        }))
    }
}

impl TargetMetadataValue {
    pub(super) fn encode(&self) -> Bytes {
        let mut value = writer();
        value.i32(self.epoch);
        value.end();
        value.finish()
    }

    pub(super) fn decode(versioned: (i16, Reader<'_>)) -> Result<Self, RecordError> {
        let mut value = reader(super::TARGET_METADATA_KEY, versioned)?;
        let epoch = value.i32()?;
        value.end()?;
        Ok(Self { epoch })
    }
}

impl TargetMemberValue {
    pub(super) fn encode(&self) -> Bytes {
        let mut value = writer();
        write_topics(&mut value, &self.partitions);
        value.end();
        value.finish()
    }

    pub(super) fn decode(versioned: (i16, Reader<'_>)) -> Result<Self, RecordError> {
        let mut value = reader(super::TARGET_MEMBER_KEY, versioned)?;
        let partitions = value.array_of(read_topic)?;
        value.end()?;
        Ok(Self { partitions })
    }
}

impl CurrentMemberValue {
    pub(super) fn encode(&self) -> Bytes {
        let mut value = writer();
        value.i32(self.epoch);
        value.i32(self.previous_epoch);
        value.i8(self.state as i8);
        write_topics(&mut value, &self.assigned);
        write_topics(&mut value, &self.pending_revocation);
        value.end();
        value.finish()
    }

    pub(super) fn decode(versioned: (i16, Reader<'_>)) -> Result<Self, RecordError> {
        let mut value = reader(super::CURRENT_MEMBER_KEY, versioned)?;
        let member = Self {
            epoch: value.i32()?,
            previous_epoch: value.i32()?,
            state: match value.i8()? {
                1 => MemberState::Stable,
                2 => MemberState::UnrevokedPartitions,
                3 => MemberState::UnreleasedPartitions,
                _ => return Err(RecordError::Malformed),
            },
            assigned: value.array_of(read_topic)?,
            pending_revocation: value.array_of(read_topic)?,
        };
        value.end()?;
        Ok(member)
    }
}

impl RegexValue {
    pub(super) fn encode(&self) -> Bytes {
        let mut value = writer();
        write_strings(&mut value, &self.topics);
        value.i64(self.version);
        value.i64(self.timestamp.0);
        value.end();
        value.finish()
    }

    pub(super) fn decode(versioned: (i16, Reader<'_>)) -> Result<Self, RecordError> {
        let mut value = reader(super::REGEX_KEY, versioned)?;
        let regex = Self {
            topics: value.array_of(Reader::string)?,
            version: value.i64()?,
            timestamp: Timestamp(value.i64()?),
        };
        value.end()?;
        Ok(regex)
    }
}

fn writer() -> Writer {
    Writer::new(VERSION, LengthEncoding::Compact)
}

fn reader(kind: i16, (version, reader): (i16, Reader<'_>)) -> Result<Reader<'_>, RecordError> {
    match version {
        VERSION => Ok(reader.with_encoding(LengthEncoding::Compact)),
        version => Err(RecordError::UnknownVersion { kind, version }),
    }
}

fn write_strings(value: &mut Writer, strings: &[String]) {
    value.count(strings.len());
    strings.iter().for_each(|string| value.string(string));
}

fn write_topics(value: &mut Writer, topics: &[OwnedPartitions]) {
    value.count(topics.len());
    for topic in topics {
        value.uuid(topic.topic);
        value.count(topic.partitions.len());
        for partition in &topic.partitions {
            value.i32(i32::try_from(*partition).expect("a partition number fits in 31 bits"));
        }
        value.end();
    }
}

fn read_topic(value: &mut Reader<'_>) -> Result<OwnedPartitions, RecordError> {
    let topic = OwnedPartitions {
        topic: value.uuid()?,
        partitions: value.array_of(Reader::index)?,
    };
    value.end()?;
    Ok(topic)
}
