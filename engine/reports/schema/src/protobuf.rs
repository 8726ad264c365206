//! Converts Protobuf messages to JSON, with the field names of the `.proto` file.
//!
//! Options and services do not affect decoding. They are removed, so that the files which define
//! custom options are not needed.

use std::collections::HashMap;

use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    UninterpretedOption,
};
use prost_reflect::{
    Cardinality, DescriptorPool, DynamicMessage, Kind, MessageDescriptor, SerializeOptions, Value,
};
use serde::{Serialize, Serializer};

use crate::framing::index;
use crate::output::{MAX_DEPTH, Output};
use crate::source::File;
use crate::{Error, Framed, full_name};

/// The full name of each message, by its path of indexes in the file.
type Messages = HashMap<Vec<usize>, String>;

pub(crate) struct Schema {
    pool: DescriptorPool,
    messages: Messages,
}

impl Schema {
    /// Compiles the last file, which may import the files before it.
    pub(crate) fn parse(files: &[File]) -> Result<Self, Error> {
        // This is a private copy that contains `google/protobuf`.
        let mut pool = DescriptorPool::global();
        let mut messages = Messages::new();
        for File { name, text } in files {
            if pool.get_file_by_name(name).is_some() {
                continue;
            }
            let mut file = protox_parse::parse(name, text).map_err(Error::schema)?;
            messages = prepare(&mut file)?;
            for import in &file.dependency {
                if let Some(types) =
                    built_in(import).filter(|_| pool.get_file_by_name(import).is_none())
                {
                    let text = format!("syntax = \"proto3\"; {types}");
                    let imported = protox_parse::parse(import, &text).map_err(Error::schema)?;
                    pool.add_file_descriptor_proto(imported)
                        .map_err(Error::schema)?;
                }
            }
            // Each file sees all earlier ones, so a missing import matters only if its types are
            // used. The library can also take exponential time to follow public imports.
            file.dependency = pool.files().map(|it| it.name().to_owned()).collect();
            file.public_dependency.clear();
            file.weak_dependency.clear();
            pool.add_file_descriptor_proto(file)
                .map_err(Error::schema)?;
        }
        check_maps(&pool)?;
        Ok(Self { pool, messages })
    }

    pub(crate) fn decode(&self, framed: &Framed<'_>) -> Result<String, Error> {
        let mut payload = framed.payload;
        let path = match framed.header_rest {
            Some([]) => vec![0],
            Some(mut rest) => message_path(&mut rest)?,
            None => message_path(&mut payload)?,
        };
        let name = self.messages.get(&path);
        let descriptor = name.and_then(|name| self.pool.get_message_by_name(name));
        let descriptor = descriptor
            .ok_or_else(|| Error::mismatch(format!("there is no message at {path:?}")))?;
        let message = DynamicMessage::decode(descriptor, payload).map_err(Error::mismatch)?;
        let mut out = Output::for_input(payload.len());
        out.value(AsJson(&message))?;
        match unknown_field(&Value::Message(message)) {
            Some(number) => Err(Error::mismatch(format!("field {number} is not defined"))),
            None => Ok(out.finish()),
        }
    }
}

/// Rejects malformed maps, which `option map_entry` can declare. The library panics on them.
fn check_maps(pool: &DescriptorPool) -> Result<(), Error> {
    let is_malformed = |message: &MessageDescriptor| {
        (message.is_map_entry() && !has_key_and_value(message))
            || message.fields().any(|it| it.is_map() && it.is_group())
            || message.extensions().any(|it| it.is_map())
    };
    match pool.all_messages().find(is_malformed) {
        Some(it) => Err(Error::schema(format!("invalid map in `{}`", it.name()))),
        None => Ok(()),
    }
}

fn has_key_and_value(entry: &MessageDescriptor) -> bool {
    let is_key = |kind| {
        !matches!(
            kind,
            Kind::Float | Kind::Double | Kind::Bytes | Kind::Enum(_) | Kind::Message(_)
        )
    };
    let declared = entry.descriptor_proto().field.iter();
    declared.map(FieldDescriptorProto::number).eq([1, 2])
        && entry.get_field(1).is_some_and(|key| is_key(key.kind()))
        && entry
            .fields()
            .all(|it| it.cardinality() != Cardinality::Repeated && !it.is_group())
}

struct AsJson<'a>(&'a DynamicMessage);

impl Serialize for AsJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Default values are written so that a search for zero or false finds them.
        let options = SerializeOptions::new()
            .use_proto_field_name(true)
            .stringify_64_bit_integers(false)
            .skip_default_fields(false);
        self.0.serialize_with_options(serializer, &options)
    }
}

fn message_path(input: &mut &[u8]) -> Result<Vec<usize>, Error> {
    match index(input)? {
        0 => Ok(vec![0]),
        len @ 1..=MAX_DEPTH => (0..len).map(|_| index(input)).collect(),
        _ => Err(Error::mismatch("the message path is too long")),
    }
}

/// Returns the number of a field that the JSON omits because the schema lacks it.
fn unknown_field(value: &Value) -> Option<u32> {
    match value {
        Value::Message(message) => {
            let top_level = message.unknown_fields().next().map(|field| field.number());
            top_level.or_else(|| message.fields().find_map(|(_, value)| unknown_field(value)))
        }
        Value::List(items) => items.iter().find_map(unknown_field),
        Value::Map(entries) => entries.values().find_map(unknown_field),
        _ => None,
    }
}

/// Returns the types of a file that registries accept without a reference.
fn built_in(import: &str) -> Option<&'static str> {
    Some(match import {
        "confluent/type/decimal.proto" => {
            "package confluent.type; message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }"
        }
        "google/type/date.proto" => {
            "package google.type; message Date { int32 year = 1; int32 month = 2; int32 day = 3; }"
        }
        "google/type/decimal.proto" => "package google.type; message Decimal { string value = 1; }",
        "google/type/latlng.proto" => {
            "package google.type; message LatLng { double latitude = 1; double longitude = 2; }"
        }
        "google/type/money.proto" => {
            "package google.type; message Money { string currency_code = 1; int64 units = 2; int32 nanos = 3; }"
        }
        "google/type/timeofday.proto" => {
            "package google.type; message TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }"
        }
        _ => return None,
    })
}

/// Removes what decoding does not need, checks the lengths of names, and lists the messages.
fn prepare(file: &mut FileDescriptorProto) -> Result<Messages, Error> {
    // The library copies names into each error that it collects.
    full_name("", file.name())?;
    let package = full_name("", file.package())?;
    (file.options, file.source_code_info) = (None, None);
    file.service.clear();
    prepare_fields(&mut file.extension)?;
    prepare_enums(&mut file.enum_type, &package)?;
    let mut messages = Messages::new();
    prepare_messages(&mut file.message_type, &package, &[], &mut messages)?;
    Ok(messages)
}

fn prepare_messages(
    declared: &mut [DescriptorProto],
    scope: &str,
    path: &[usize],
    messages: &mut Messages,
) -> Result<(), Error> {
    // The entry types that the parser generates for maps have no index.
    let is_generated = |it: &DescriptorProto| it.options.as_ref().is_some_and(|it| it.map_entry());
    for (at, message) in declared
        .iter_mut()
        .filter(|it| !is_generated(it))
        .enumerate()
    {
        let (name, path) = (full_name(scope, message.name())?, [path, &[at]].concat());
        if let Some(options) = &mut message.options {
            options.uninterpreted_option.retain(is_needed);
        }
        for oneof in &mut message.oneof_decl {
            oneof.options = None;
        }
        for range in &mut message.extension_range {
            range.options = None;
        }
        prepare_fields(&mut message.field)?;
        prepare_fields(&mut message.extension)?;
        prepare_enums(&mut message.enum_type, &name)?;
        prepare_messages(&mut message.nested_type, &name, &path, messages)?;
        messages.insert(path, name);
    }
    Ok(())
}

fn prepare_fields(fields: &mut Vec<FieldDescriptorProto>) -> Result<(), Error> {
    fields.retain(|field| !field.extendee().contains("google.protobuf."));
    for field in fields {
        full_name("", field.name())?;
        full_name("", field.json_name())?;
        // The library would copy a default for each occurrence of the field in a record.
        (field.options, field.default_value) = (None, None);
    }
    Ok(())
}

fn prepare_enums(enums: &mut [EnumDescriptorProto], scope: &str) -> Result<(), Error> {
    for declared in enums {
        full_name(scope, declared.name())?;
        if let Some(options) = &mut declared.options {
            options.uninterpreted_option.retain(is_needed);
        }
        for value in &mut declared.value {
            full_name("", value.name())?;
            value.options = None;
        }
    }
    Ok(())
}

fn is_needed(option: &UninterpretedOption) -> bool {
    let [name] = &option.name[..] else {
        return false;
    };
    !name.is_extension && ["map_entry", "allow_alias"].contains(&name.name_part.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_dropped() {
        let text = r#"message A { optional string s = 1 [default = "x"]; }"#.to_owned();
        let schema = Schema::parse(&[File {
            name: "root".to_owned(),
            text,
        }])
        .expect("a valid schema");
        let message = DynamicMessage::new(schema.pool.get_message_by_name("A").expect("A"));
        assert_eq!(
            message.get_field_by_number(1).expect("s").as_str(),
            Some("")
        );
    }
}
