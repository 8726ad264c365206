//! Formats a record for display: as text if it is valid UTF-8, otherwise as hexadecimal, and
//! truncated if long.

use std::borrow::Cow;

use millrace_model::batch;
use millrace_model::batch::BatchHeader;
use millrace_model::text::hex;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Maximum bytes shown of a key or value in a list.
pub const LISTED_BYTES: usize = 4 << 10;

/// Maximum bytes shown of the value when a single record is opened.
pub const OPENED_BYTES: usize = 256 << 10;

/// Maximum bytes shown of a header's name or value.
const MAX_HEADER_BYTES: usize = 1 << 10;

/// Maximum number of headers shown.
const MAX_HEADERS: usize = 100;

/// A number that may exceed JavaScript's safe integer range, serialized as a JSON string.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Long(pub u64);

impl Serialize for Long {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Long {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<str>::deserialize(deserializer)?;
        text.parse().map(Self).map_err(D::Error::custom)
    }
}

/// Bytes prepared for display.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DisplayBytes {
    /// The bytes as text, if they are valid UTF-8.
    pub text: Option<String>,
    /// The bytes in hexadecimal, if they are not valid UTF-8.
    pub hex: Option<String>,
    /// Whether the bytes were truncated.
    pub is_truncated: bool,
}

impl DisplayBytes {
    /// Formats at most the first `max` bytes.
    #[must_use]
    pub fn of(bytes: &[u8], max: usize) -> Self {
        let is_truncated = bytes.len() > max;
        let prefix = &bytes[..bytes.len().min(max)];
        let valid_text = match std::str::from_utf8(prefix) {
            Ok(text) => Some(text),
            // The truncation split a multi-byte character.
            Err(error) if is_truncated && error.error_len().is_none() => {
                std::str::from_utf8(&prefix[..error.valid_up_to()]).ok()
            }
            Err(_) => None,
        };
        match valid_text {
            Some(text) => Self {
                text: Some(text.to_owned()),
                hex: None,
                is_truncated,
            },
            None => Self {
                text: None,
                hex: Some(hex(prefix)),
                is_truncated,
            },
        }
    }

    fn of_optional(bytes: Option<&[u8]>, max: usize) -> Self {
        bytes.map_or_else(Self::default, |bytes| Self::of(bytes, max))
    }
}

/// A record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The partition.
    pub partition: u32,
    /// The offset.
    pub offset: Long,
    /// The timestamp, in milliseconds since the Unix epoch.
    pub timestamp: i64,
    /// The key as text.
    pub key: Option<String>,
    /// The key in hexadecimal, if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_hex: Option<String>,
    /// Whether the key was truncated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub key_cut: bool,
    /// The value as text.
    pub value: Option<String>,
    /// The value in hexadecimal, if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_hex: Option<String>,
    /// The full length of the value, or `None` for a null value.
    pub value_bytes: Option<u64>,
    /// Whether the value was truncated.
    pub value_cut: bool,
    /// The headers, in the producer's order.
    pub headers: Vec<Header>,
    /// The compression codec of the batch.
    pub compression: Cow<'static, str>,
    /// Whether the record was written in a transaction.
    pub transactional: bool,
    /// The decoded key, if it names a schema and a registry is configured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_schema: Option<Box<SchemaDecoding>>,
    /// The same for the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_schema: Option<Box<SchemaDecoding>>,
}

/// The result of decoding a key or value with its schema.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaDecoding {
    /// The schema's ID or GUID.
    pub id: String,
    /// `Avro`, `Protobuf` or `JSON Schema`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<String>,
    /// The data as JSON text, which keeps its numbers exact.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub json: Option<String>,
    /// Whether the JSON was truncated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cut: bool,
    /// The reason why the data was not decoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A header of a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The name. Invalid UTF-8 is replaced with `\u{fffd}`.
    pub name: String,
    /// The value as text.
    pub value: Option<String>,
    /// The value in hexadecimal, if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_hex: Option<String>,
}

impl Record {
    /// Formats a record of a batch, with at most `max` bytes of its value.
    #[must_use]
    pub fn of(partition: u32, batch: &BatchHeader, record: &batch::Record<'_>, max: usize) -> Self {
        let key = DisplayBytes::of_optional(record.key, LISTED_BYTES);
        let value = DisplayBytes::of_optional(record.value, max);
        let headers = record.headers().take(MAX_HEADERS).map(|header| {
            let value = DisplayBytes::of_optional(header.value, MAX_HEADER_BYTES);
            let name = &header.key[..header.key.len().min(MAX_HEADER_BYTES)];
            Header {
                name: String::from_utf8_lossy(name).into_owned(),
                value: value.text,
                value_hex: value.hex,
            }
        });
        Self {
            partition,
            offset: Long(record.offset.0),
            timestamp: record.timestamp.0,
            key: key.text,
            key_hex: key.hex,
            key_cut: key.is_truncated,
            value: value.text,
            value_hex: value.hex,
            value_bytes: record.value.map(|value| value.len() as u64),
            value_cut: value.is_truncated,
            headers: headers.collect(),
            compression: batch.compression.name().into(),
            transactional: batch.attributes.is_transactional(),
            key_schema: None,
            value_schema: None,
        }
    }

    /// Returns the approximate size of the record in a response.
    #[must_use]
    pub fn estimated_size(&self) -> usize {
        let len = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        let headers = self.headers.iter();
        let headers = headers.map(|it| it.name.len() + len(&it.value) + len(&it.value_hex));
        let fields = [&self.key, &self.key_hex, &self.value, &self.value_hex];
        let decoded = self.key_schema.iter().chain(&self.value_schema);
        let decoded = decoded.map(|it| 100 + len(&it.json) + len(&it.error));
        200 + fields
            .into_iter()
            .map(len)
            .chain(headers)
            .chain(decoded)
            .sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use millrace_model::text::unhex;

    use super::*;

    #[test]
    fn text_is_truncated_at_character_boundaries() {
        let text = |text: &str, is_truncated| DisplayBytes {
            text: Some(text.to_owned()),
            hex: None,
            is_truncated,
        };
        assert_eq!(DisplayBytes::of(b"<b>\0", 10), text("<b>\0", false));
        assert_eq!(DisplayBytes::of("aa\u{e9}".as_bytes(), 3), text("aa", true));
        let bytes = DisplayBytes::of(&[0xff, 0x00, 0x1a], 2);
        assert_eq!(bytes.hex.as_deref(), Some("ff00"));
        assert!(bytes.text.is_none() && bytes.is_truncated);
        // An incomplete character at the real end is not valid text.
        assert!(DisplayBytes::of(&[b'a', 0xc3], 10).hex.is_some());
    }

    #[test]
    fn hex_round_trips() {
        let bytes: Vec<u8> = (0..=255).collect();
        assert_eq!(unhex(&hex(&bytes)), Some(bytes));
        assert_eq!(unhex("0"), None);
        assert_eq!(unhex("0g"), None);
        assert_eq!(unhex(""), Some(Vec::new()));
    }

    #[test]
    fn long_numbers_are_strings() {
        let json = serde_json::to_string(&Long(u64::MAX)).expect("the number can be serialized");
        assert_eq!(json, "\"18446744073709551615\"");
        let read: Long = serde_json::from_str(&json).expect("the number can be parsed");
        assert_eq!(read, Long(u64::MAX));
    }
}
