//! The subscription and assignment blobs that classic consumers exchange through the broker.
//! Versions 0 to 3 are supported; later versions are read as 3.
//!
//! The assignors' user data is not decoded, because the broker only forwards it.

use ::bytes::Bytes;

use super::limits::{MAX_SUBSCRIBED_TOPICS, MAX_TOPIC_NAME_LEN};
use crate::RecordError;
use crate::record::{LengthEncoding, Reader, Writer};

const FIRST_WITH_OWNED: i16 = 1;
const FIRST_WITH_GENERATION: i16 = 2;
const FIRST_WITH_RACK: i16 = 3;
const LATEST_VERSION: i16 = 3;

/// A member's subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerProtocolSubscription {
    /// The blob's version. The member's assignment uses the same version.
    pub version: i16,
    /// The subscribed topic names.
    pub topics: Vec<String>,
    /// The owned partitions, by topic name (version 1 and later). Older members revoke all
    /// partitions before they join.
    pub owned: Vec<(String, Vec<u32>)>,
    /// `client.rack` (version 3 and later).
    pub rack: Option<String>,
}

/// A member's assignment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerProtocolAssignment {
    /// The blob's version.
    pub version: i16,
    /// The partitions, by topic name.
    pub partitions: Vec<(String, Vec<u32>)>,
}

/// An error in decoding a blob. The client is at fault, and a retry does not help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConsumerProtocolError {
    /// A length, number or string is invalid.
    #[error("the consumer's metadata is damaged: its lengths or numbers are inconsistent")]
    Malformed,
    /// The version is negative.
    #[error("the consumer's metadata has version {0}; versions start at 0")]
    Version(i16),
    /// There are too many topics, or a topic name has an invalid length.
    #[error(
        "a consumer may subscribe to at most {MAX_SUBSCRIBED_TOPICS} topics, with names of 1 to {MAX_TOPIC_NAME_LEN} bytes"
    )]
    Topics,
}

impl From<RecordError> for ConsumerProtocolError {
    fn from(_: RecordError) -> Self {
        Self::Malformed
    }
}

impl ConsumerProtocolSubscription {
    /// Decodes a subscription.
    ///
    /// # Errors
    /// A [`ConsumerProtocolError`] if the blob is malformed or exceeds the limits.
    pub fn decode(blob: &[u8]) -> Result<Self, ConsumerProtocolError> {
        let (version, mut reader) = versioned_reader(blob)?;
        let topics = reader.array_of(Reader::string)?;
        check_names(topics.iter())?;
        reader.blob()?;
        let mut subscription = Self {
            version,
            topics,
            ..Self::default()
        };
        if version >= FIRST_WITH_OWNED {
            subscription.owned = read_partitions(&mut reader)?;
        }
        if version >= FIRST_WITH_GENERATION {
            reader.i32()?;
        }
        if version >= FIRST_WITH_RACK {
            subscription.rack = reader.nullable_string()?.filter(|rack| !rack.is_empty());
        }
        Ok(subscription)
    }

    /// Encodes the subscription, with no user data and generation -1. For tests and clients.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::new(self.version, LengthEncoding::Classic);
        writer.count(self.topics.len());
        self.topics.iter().for_each(|topic| writer.string(topic));
        writer.i32(-1);
        if self.version >= FIRST_WITH_OWNED {
            write_partitions(&mut writer, &self.owned);
        }
        if self.version >= FIRST_WITH_GENERATION {
            writer.i32(-1);
        }
        if self.version >= FIRST_WITH_RACK {
            writer.nullable_string(self.rack.as_deref());
        }
        writer.finish()
    }
}

impl ConsumerProtocolAssignment {
    /// Decodes an assignment. An empty blob is an empty assignment.
    ///
    /// # Errors
    /// A [`ConsumerProtocolError`] if the blob is malformed or exceeds the limits.
    pub fn decode(blob: &[u8]) -> Result<Self, ConsumerProtocolError> {
        if blob.is_empty() {
            return Ok(Self::default());
        }
        let (version, mut reader) = versioned_reader(blob)?;
        Ok(Self {
            version,
            partitions: read_partitions(&mut reader)?,
        })
    }

    /// Encodes the assignment.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::new(self.version, LengthEncoding::Classic);
        write_partitions(&mut writer, &self.partitions);
        writer.i32(-1);
        writer.finish()
    }
}

fn versioned_reader(blob: &[u8]) -> Result<(i16, Reader<'_>), ConsumerProtocolError> {
    match Reader::versioned(blob)? {
        (version @ 0.., reader) => Ok((version.min(LATEST_VERSION), reader)),
        (version, _) => Err(ConsumerProtocolError::Version(version)),
    }
}

fn read_partitions(
    reader: &mut Reader<'_>,
) -> Result<Vec<(String, Vec<u32>)>, ConsumerProtocolError> {
    let topics =
        reader.array_of(|reader| Ok((reader.string()?, reader.array_of(Reader::index)?)))?;
    check_names(topics.iter().map(|(name, _)| name))?;
    Ok(topics)
}

fn check_names<'a>(
    mut names: impl ExactSizeIterator<Item = &'a String>,
) -> Result<(), ConsumerProtocolError> {
    let legal = |name: &String| (1..=MAX_TOPIC_NAME_LEN).contains(&name.len());
    match names.len() <= MAX_SUBSCRIBED_TOPICS && names.all(legal) {
        true => Ok(()),
        false => Err(ConsumerProtocolError::Topics),
    }
}

fn write_partitions(writer: &mut Writer, topics: &[(String, Vec<u32>)]) {
    writer.count(topics.len());
    for (topic, partitions) in topics {
        writer.string(topic);
        writer.count(partitions.len());
        for partition in partitions {
            writer.i32(i32::try_from(*partition).expect("a partition number fits in 31 bits"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subscription(version: i16) -> ConsumerProtocolSubscription {
        ConsumerProtocolSubscription {
            version,
            topics: vec!["a".into(), "bc".into()],
            owned: match version {
                0 => Vec::new(),
                _ => vec![("a".into(), vec![0, 2])],
            },
            rack: (version == 3).then(|| "r".into()),
        }
    }

    #[test]
    fn subscriptions_have_kafka_bytes() {
        assert_eq!(
            &subscription(0).encode()[..],
            b"\0\0\0\0\0\x02\0\x01a\0\x02bc\xff\xff\xff\xff"
        );
        assert_eq!(
            &subscription(3).encode()[..],
            b"\0\x03\0\0\0\x02\0\x01a\0\x02bc\xff\xff\xff\xff\0\0\0\x01\0\x01a\0\0\0\x02\0\0\0\0\0\0\0\x02\xff\xff\xff\xff\0\x01r"
        );
        for version in 0..=3 {
            let expected = subscription(version);
            assert_eq!(
                ConsumerProtocolSubscription::decode(&expected.encode()),
                Ok(expected)
            );
        }
    }

    #[test]
    fn assignments_have_kafka_bytes() {
        let assignment = ConsumerProtocolAssignment {
            version: 1,
            partitions: vec![("a".into(), vec![1])],
        };
        assert_eq!(
            &assignment.encode()[..],
            b"\0\x01\0\0\0\x01\0\x01a\0\0\0\x01\0\0\0\x01\xff\xff\xff\xff"
        );
        assert_eq!(
            ConsumerProtocolAssignment::decode(&assignment.encode()),
            Ok(assignment)
        );
        assert_eq!(
            ConsumerProtocolAssignment::decode(b""),
            Ok(ConsumerProtocolAssignment::default())
        );
    }

    #[test]
    fn corruption_is_an_error_and_never_a_panic() {
        let encoded = subscription(3).encode();
        for len in 0..encoded.len() {
            assert!(
                ConsumerProtocolSubscription::decode(&encoded[..len]).is_err(),
                "{len}"
            );
        }
        for at in 0..encoded.len() {
            for byte in [0, 1, 0x7f, 0x80, 0xff] {
                let mut bytes = encoded.to_vec();
                bytes[at] = byte;
                let _ = ConsumerProtocolSubscription::decode(&bytes);
                let _ = ConsumerProtocolAssignment::decode(&bytes);
            }
        }
        assert_eq!(
            ConsumerProtocolSubscription::decode(b"\xff\xff\0\0\0\0"),
            Err(ConsumerProtocolError::Version(-1))
        );
    }
}
