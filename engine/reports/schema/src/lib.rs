//! Decodes Avro, Protobuf and JSON Schema records to JSON, with the schemas of a
//! Confluent-compatible registry.
//!
//! | module | contents |
//! | --- | --- |
//! | `framing` | the schema ID in a record's prefix or headers |
//! | `registry` | the schema cache, and the entry point for decoding |
//! | `source` | downloads a schema and its references |
//! | `avro`, `protobuf` | the decoders |
//! | `output` | JSON output of bounded size and depth |
//! | `fuzz` | fuzz bodies for the decoders |
//!
//! Calls block on the network, so they must not run on a shard.
//!
//! **Invariant:** neither a schema nor a record can name a URL or a file that is then opened.
//! **Invariant:** a record that does not match its schema is an error, never a partial result.

mod avro;
mod framing;
pub mod fuzz;
mod output;
mod protobuf;
mod registry;
mod source;
#[cfg(test)]
mod tests;

pub use framing::{Framed, Part, SchemaId};
pub use registry::Registry;

/// Maximum size of a key or value that is decoded.
const MAX_INPUT_LEN: usize = 1 << 20;

/// Maximum length of a type's full name. Each nested name repeats it in memory.
const MAX_NAME_LEN: usize = 512;

/// Maximum characters of an error message that may quote a schema.
const MAX_MESSAGE_LEN: usize = 300;

/// A decoded key or value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    /// `Avro`, `Protobuf` or `JSON Schema`.
    pub format: &'static str,
    /// The data as JSON on one line.
    pub json: String,
}

/// The reason why a key or value was not decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The registry did not return a usable response.
    #[error("the schema registry is unavailable: {0}")]
    Unavailable(String),
    /// The registry does not know the ID. The data may only look as if it had one.
    #[error("the registry has no such schema")]
    Unknown,
    /// The schema is invalid, unsupported or not accessible.
    #[error("the schema cannot be used: {0}")]
    Schema(String),
    /// The data was not written with this schema.
    #[error("the data does not match the schema: {0}")]
    Mismatch(String),
    /// A limit was reached.
    #[error("the limit on {0} was reached")]
    Limit(&'static str),
}

impl Error {
    fn schema(reason: impl ToString) -> Self {
        Self::Schema(truncated(&reason.to_string()))
    }

    fn mismatch(reason: impl ToString) -> Self {
        Self::Mismatch(truncated(&reason.to_string()))
    }
}

fn truncated(text: &str) -> String {
    let printable = text.chars().filter(|character| !character.is_control());
    printable.take(MAX_MESSAGE_LEN).collect()
}

/// Joins a namespace, which may be empty, and a name.
fn full_name(namespace: &str, name: &str) -> Result<String, Error> {
    if namespace.len() + name.len() >= MAX_NAME_LEN {
        return Err(Error::Limit("the length of a type name"));
    }
    Ok(match namespace {
        "" => name.to_owned(),
        _ => format!("{namespace}.{name}"),
    })
}

/// A compiled schema.
enum Schema {
    Avro(avro::Schema),
    Protobuf(protobuf::Schema),
    /// The data is JSON already. It is not validated against the schema.
    Json,
}

impl Schema {
    fn compile(source: &source::Source) -> Result<Self, Error> {
        match source.kind.as_str() {
            "AVRO" => avro::Schema::parse(&source.files).map(Self::Avro),
            "PROTOBUF" => protobuf::Schema::parse(&source.files).map(Self::Protobuf),
            "JSON" => Ok(Self::Json),
            other => Err(Error::schema(format!("unknown schema type `{other}`"))),
        }
    }

    fn decode(&self, framed: &Framed<'_>) -> Result<Decoded, Error> {
        if framed.payload.len() > MAX_INPUT_LEN {
            return Err(Error::Limit("the size of encoded data"));
        }
        let (format, json) = match self {
            Self::Avro(schema) => ("Avro", schema.decode(framed.payload)?),
            Self::Protobuf(schema) => ("Protobuf", schema.decode(framed)?),
            Self::Json => {
                let text = str::from_utf8(framed.payload).map_err(Error::mismatch)?;
                serde_json::from_str::<serde::de::IgnoredAny>(text).map_err(Error::mismatch)?;
                // Valid JSON has line breaks only between tokens.
                ("JSON Schema", text.replace(['\r', '\n'], ""))
            }
        };
        Ok(Decoded { format, json })
    }
}
