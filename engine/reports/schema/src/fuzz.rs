//! Fuzz bodies for schemas and their records. An input is a schema's text, a zero byte and a payload.

use crate::source::{File, Source};
use crate::{Error, Framed, Part, Schema};

/// Decodes a record with an Avro schema.
///
/// # Panics
/// If the result is not JSON.
pub fn avro(input: &[u8]) {
    check("AVRO", input);
}

/// Decodes a record with a Protobuf schema.
///
/// # Panics
/// If the result is not JSON.
pub fn protobuf(input: &[u8]) {
    check("PROTOBUF", input);
}

/// Returns a valid input for [`avro`].
#[must_use]
pub fn avro_seed() -> Vec<u8> {
    [AVRO.as_bytes(), b"\0", AVRO_DATA].concat()
}

/// Returns a valid input for [`protobuf`].
#[must_use]
pub fn protobuf_seed() -> Vec<u8> {
    [PROTO.as_bytes(), b"\0", PROTO_DATA].concat()
}

fn check(kind: &str, input: &[u8]) {
    let mut parts = input.splitn(2, |byte| *byte == 0);
    let text = String::from_utf8_lossy(parts.next().unwrap_or_default());
    let Ok(schema) = compile(kind, &text) else {
        return;
    };
    let bytes = [b"\0\0\0\0\x01", parts.next().unwrap_or_default()].concat();
    let framed =
        Framed::find(Part::Value, &bytes, std::iter::empty()).expect("the value has a schema ID");
    if let Ok(decoded) = schema.decode(&framed) {
        let json = serde_json::from_str::<serde::de::IgnoredAny>(&decoded.json);
        assert!(json.is_ok(), "a decoded record is JSON: {}", decoded.json);
    }
}

pub(crate) const AVRO: &str = r#"{"type":"record","name":"a.Order","fields":[
    {"name":"id","type":"long"},
    {"name":"price","type":{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}},
    {"name":"tags","type":{"type":"map","values":{"type":"enum","name":"E","symbols":["X","Y"]}}},
    {"name":"sizes","type":{"type":"array","items":"float"}},
    {"name":"next","type":["null","Order"],"default":"invalid"}]}"#;
pub(crate) const AVRO_DATA: &[u8] =
    b"\x07\x02\xfb\x01\x06\x02[\x02\0\x04\0\0\xc0\x3f\0\0\xc0\x7f\0\0";

pub(crate) const PROTO: &str = r#"syntax = "proto3"; package a;
    import "google/protobuf/any.proto"; import "google/type/date.proto"; import "confluent/meta.proto";
    message Node { Node next = 1; google.protobuf.Any any = 2; }
    message Order {
        map<string, int32> tags = 1;
        message Line { int64 unit_price = 1 [(confluent.field_meta) = { doc: "x" }]; bool paid = 2; google.type.Date day = 3; }
    }"#;
pub(crate) const PROTO_DATA: &[u8] = b"\x04\x02\0\x08\x2a\x1a\x02\x10\x03";

pub(crate) fn compile(kind: &str, text: &str) -> Result<Schema, Error> {
    let files = vec![File {
        name: "root".to_owned(),
        text: text.to_owned(),
    }];
    Schema::compile(&Source {
        kind: kind.to_owned(),
        files,
    })
}
