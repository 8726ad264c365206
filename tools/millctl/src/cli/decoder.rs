//! `millctl consume --schema-registry`: replaces keys and values with their JSON.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use millrace_client::ConsumerRecord;
use millrace_console::record::SchemaDecoding;
use millrace_schema::{Error, Framed, Part, Registry};
use serde::Serialize;

use super::exit::{Exit, Failure};
use super::output::note;

/// Maximum number of different warnings that are printed.
const MAX_WARNINGS: usize = 20;

#[derive(Debug, Args)]
pub(super) struct RegistryOptions {
    /// Print Avro, Protobuf and JSON Schema data as JSON, using this Confluent-compatible registry.
    ///
    /// Data that cannot be decoded is printed unchanged, with a warning. If the registry was
    /// unavailable, the command fails after printing the records.
    #[arg(long, value_name = "URL", value_parser = parse_url)]
    schema_registry: Option<String>,
    /// A file with the registry's credentials, as name:password or Bearer TOKEN.
    #[arg(long, value_name = "FILE", requires = "schema_registry")]
    schema_registry_credentials: Option<PathBuf>,
}

fn parse_url(text: &str) -> Result<String, &'static str> {
    match text.to_ascii_lowercase().split_once("://") {
        Some(("http" | "https", rest)) if !rest.is_empty() => Ok(text.to_owned()),
        _ => Err("expected a URL that begins with http:// or https://"),
    }
}

/// The fields that decoding adds to a record in `--json`.
#[derive(Default, Serialize)]
pub(super) struct Schemas {
    #[serde(skip_serializing_if = "Option::is_none")]
    key_schema: Option<SchemaDecoding>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_schema: Option<SchemaDecoding>,
}

pub(super) struct Decoder {
    registry: Registry,
    warnings: BTreeSet<String>,
    undecoded: u64,
    outage: Option<Error>,
}

impl Decoder {
    /// Returns `None` if no registry is specified.
    pub(super) fn new(options: &RegistryOptions) -> Option<Self> {
        let credentials = options.schema_registry_credentials.as_deref();
        Some(Self {
            registry: Registry::new(options.schema_registry.as_ref()?, credentials),
            warnings: BTreeSet::new(),
            undecoded: 0,
            outage: None,
        })
    }

    /// Decodes the key and the value in place.
    pub(super) fn apply(&mut self, topic: &str, record: &mut ConsumerRecord) -> Schemas {
        Schemas {
            key_schema: self.replace(topic, Part::Key, record),
            value_schema: self.replace(topic, Part::Value, record),
        }
    }

    /// Reports what was not decoded, and fails if the registry was unavailable.
    pub(super) fn finish(self) -> Result<(), Failure> {
        if self.undecoded > 1 {
            note(&format!(
                "warning: {} keys and values were not decoded",
                self.undecoded
            ));
        }
        match self.outage {
            Some(error) => Err(Failure::new(Exit::Other, error.to_string())),
            None => Ok(()),
        }
    }

    fn replace(
        &mut self,
        topic: &str,
        part: Part,
        record: &mut ConsumerRecord,
    ) -> Option<SchemaDecoding> {
        let bytes = match part {
            Part::Key => record.key.as_mut()?,
            Part::Value => record.value.as_mut()?,
        };
        let headers = record
            .headers
            .iter()
            .map(|it| (&*it.key, it.value.as_deref()));
        let framed = Framed::find(part, bytes, headers)?;
        let mut schema = SchemaDecoding {
            id: framed.id.to_string(),
            ..SchemaDecoding::default()
        };
        match self.registry.decode(topic, &framed, None) {
            Ok(decoded) => {
                *bytes = decoded.json.into();
                schema.format = Some(decoded.format.to_owned());
            }
            Err(error) => {
                self.undecoded += 1;
                let reason = format!("schema {}: {error}", schema.id);
                if self.warnings.len() < MAX_WARNINGS && self.warnings.insert(reason.clone()) {
                    let (part, partition, offset) = (part.name(), record.partition, record.offset);
                    note(&format!(
                        "warning: the {part} at {topic}/{partition}@{offset} is printed as bytes; {reason}"
                    ));
                }
                schema.error = Some(error.to_string());
                if matches!(error, Error::Unavailable(_)) {
                    self.outage = Some(error);
                }
            }
        }
        Some(schema)
    }
}
