#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

use prost_reflect::prost::encoding::encode_varint;
use serde_json::{Value, json};

use super::fuzz::{AVRO, AVRO_DATA, PROTO, PROTO_DATA, compile};
use super::source::Client;
use super::*;

fn framed(bytes: &[u8]) -> Option<Framed<'_>> {
    Framed::find(Part::Value, bytes, std::iter::empty())
}

fn decode(schema: &Schema, payload: &[u8]) -> Result<String, Error> {
    let bytes = [b"\0\0\0\0\x01", payload].concat();
    schema.decode(&framed(&bytes).unwrap()).map(|it| it.json)
}

#[test]
fn each_format_is_decoded() {
    for (kind, text, data, json) in [
        (
            "AVRO",
            AVRO,
            AVRO_DATA,
            r#"{"id":-4,"price":-0.05,"tags":{"[":"Y"},"sizes":[1.5,"NaN"],"next":null}"#,
        ),
        ("AVRO", r#""bytes""#, b"abc", r#""YWJj""#),
        (
            "PROTOBUF",
            PROTO,
            PROTO_DATA,
            r#"{"unit_price":42,"paid":false,"day":{"year":0,"month":3,"day":0}}"#,
        ),
        (
            "JSON",
            "{}",
            b"{\"b\":1.10,\n\"a\":2}",
            r#"{"b":1.10,"a":2}"#,
        ),
    ] {
        assert_eq!(decode(&compile(kind, text).unwrap(), data).unwrap(), json);
    }
}

#[test]
fn the_last_header_takes_precedence_over_the_prefix() {
    let guid = [&[1][..], &[0xab; 16], b"\x02\x02"].concat();
    let name = &b"__value_schema_id"[..];
    let headers = [(name, Some(&b"\0\0\0\0\x07"[..])), (name, Some(&guid[..]))];
    let found = Framed::find(Part::Value, b"", headers.into_iter()).unwrap();
    assert_eq!(found.id.to_string(), "abababab-abab-abab-abab-abababababab");
    let decoded = compile("PROTOBUF", PROTO).unwrap().decode(&found);
    assert_eq!(decoded.unwrap().json, r#"{"tags":{}}"#);
    assert!(Framed::find(Part::Key, b"text", headers.into_iter()).is_none());
    assert!(framed(&17_u64.to_be_bytes()).is_none());
}

#[test]
fn data_of_another_schema_is_not_decoded_in_part() {
    for (kind, text, data) in [
        ("AVRO", r#""int""#, &b"\x08\x2a"[..]),
        ("AVRO", r#""string""#, b"\xfe\xff\xff\xff\x0f"),
        ("PROTOBUF", PROTO, b"\x08\x2a"),
        ("PROTOBUF", PROTO, b"\0\x0a\x02\x48\x01"),
        ("JSON", "{}", b"{} x"),
    ] {
        let result = decode(&compile(kind, text).unwrap(), data);
        assert!(
            matches!(result, Err(Error::Mismatch(_))),
            "{data:?}: {result:?}"
        );
    }
}

fn field(tag: u8, bytes: &[u8]) -> Vec<u8> {
    let mut field = vec![tag];
    encode_varint(bytes.len() as u64, &mut field);
    [&field, bytes].concat()
}

#[test]
fn record_expansion_and_nesting_are_bounded() {
    let nulls = compile("AVRO", r#"{"type":"array","items":"null"}"#).unwrap();
    let result = decode(&nulls, b"\x80\x80\x80\x80\x80\x80\x80\x80\x20\0");
    assert_eq!(result, Err(Error::Limit("the size of decoded data")));
    let recursive = r#"{"type":"record","name":"R","fields":[{"name":"r","type":"R"}]}"#;
    assert_eq!(
        decode(&compile("AVRO", recursive).unwrap(), b""),
        Err(Error::Limit("nesting"))
    );

    let proto = compile("PROTOBUF", PROTO).unwrap();
    let nested = |depth, inner| (0..depth).fold(inner, |inner: Vec<u8>, _| field(0x0a, &inner));
    let packed = |inner: Vec<u8>| {
        field(
            0x12,
            &[
                field(0x0a, b"type.googleapis.com/a.Node"),
                field(0x12, &inner),
            ]
            .concat(),
        )
    };
    let first = |message: Vec<u8>| decode(&proto, &[vec![0], message].concat());
    assert!(first(nested(2_000, Vec::new())).is_err());
    // Each `Any` resets the library's own recursion limit.
    for (any_count, depth) in [(2_000, 0), (60, 99)] {
        let message = (0..any_count).fold(nested(depth, Vec::new()), |inner, _| packed(inner));
        assert_eq!(first(message), Err(Error::Limit("nesting")));
    }
}

#[test]
fn unreasonable_schemas_are_rejected() {
    for (kind, text) in [
        ("AVRO", "[".repeat(100_000)),
        ("AVRO", r#"[["int"]]"#.to_owned()),
        ("PROTOBUF", "message A {".repeat(50_000)),
        ("PROTOBUF", format!("package {}a;", "a.".repeat(50_000))),
        (
            "PROTOBUF",
            "import public \"root\"; message A { optional B b = 1; }".to_owned(),
        ),
        ("PROTOBUF", format!("enum E {{ {} = 0; }}", "A".repeat(600))),
        (
            "PROTOBUF",
            format!("message A {{ optional bool {} = 1; }}", "a".repeat(600)),
        ),
        ("XML", String::new()),
    ] {
        assert!(compile(kind, &text).is_err(), "{text:.40}");
    }
}

#[test]
fn explicit_map_entries_are_validated() {
    let map = |fields: &str| {
        let entry = format!("message E {{ option map_entry = true; {fields} }}");
        let text = format!("syntax = 'proto3'; message A {{ {entry} repeated E e = 1; }}");
        compile("PROTOBUF", &text)
    };
    for fields in [
        "",
        "int32 key = 1;",
        "float key = 1; int32 value = 2;",
        "repeated int32 key = 1; int32 value = 2;",
        "int32 key = 1; repeated E value = 2;",
    ] {
        assert!(matches!(map(fields), Err(Error::Schema(_))), "{fields}");
    }
    let valid = map("int32 key = 1; int32 value = 2;").unwrap();
    assert_eq!(decode(&valid, b"\0\x0a\0").unwrap(), r#"{"e":{"0":0}}"#);
}

#[test]
fn long_tokens_do_not_overflow_the_stack() {
    let long = "x\u{e9}".repeat(80_000);
    let text = format!(
        "// {long}\n/* {long} */ {} option a = \"{long}\"; message A {{}}",
        " ".repeat(200_000)
    );
    assert_eq!(
        decode(&compile("PROTOBUF", &text).unwrap(), b"\0").unwrap(),
        "{}"
    );
}

#[test]
fn damaged_records_give_valid_json_or_an_error() {
    let mut random = fastrand::Rng::with_seed(40);
    for (kind, text, data) in [("AVRO", AVRO, AVRO_DATA), ("PROTOBUF", PROTO, PROTO_DATA)] {
        let schema = compile(kind, text).unwrap();
        for _ in 0..10_000 {
            let mut damaged = data.to_vec();
            for _ in 0..random.usize(1..4) {
                damaged[random.usize(..data.len())] = random.u8(..);
            }
            if let Ok(json) = decode(&schema, &damaged) {
                serde_json::from_str::<Value>(&json).unwrap();
            }
        }
    }
}

/// Starts a registry that responds with 404 where `respond` returns null. Returns the requested
/// paths too.
fn serve(respond: fn(&str) -> Value) -> (Registry, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let (sender, paths) = channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let path = head[0].split(' ').nth(1).unwrap();
            let _ = sender.send(path.to_owned());
            let body = respond(path);
            let status = if body.is_null() { 404 } else { 200 };
            let response = format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{body}");
            let _ = stream.write_all(response.as_bytes());
        }
    });
    (Registry::new(&url, None), paths)
}

#[test]
fn a_schema_and_its_references_are_downloaded_once() {
    let (registry, paths) = serve(|path| {
        let references = json!([{"name": "E", "subject": "a/b?", "version": 2}]);
        match path {
            "/schemas/ids/8" => json!({"schema": "\"E\"", "references": references}),
            "/subjects/a%2Fb%3F/versions/2?deleted=true" => {
                json!({"schema": r#"{"type":"enum","name":"E","symbols":["X"]}"#, "references": references})
            }
            _ => Value::Null,
        }
    });
    let record = framed(b"\0\0\0\0\x08\0").unwrap();
    for _ in 0..3 {
        assert_eq!(registry.decode("t", &record, None).unwrap().json, "\"X\"");
    }
    assert_eq!(paths.recv().unwrap(), "/schemas/ids/8?subject=t-value");
    assert_eq!(paths.try_iter().count(), 2);
    let timed_out = registry.decode("t", &record, Some(Instant::now()));
    assert_eq!(timed_out, Err(Error::Limit("decoding time")));
}

#[test]
fn a_faulty_registry_causes_errors() {
    let error = |respond| {
        let record = framed(b"\0\0\0\0\x08\0").unwrap();
        serve(respond).0.decode("t", &record, None).unwrap_err()
    };
    assert_eq!(error(|_| Value::Null), Error::Unknown);
    assert!(
        matches!(error(|_| json!("secret")), Error::Unavailable(reason) if !reason.contains("secret"))
    );
    assert!(
        matches!(error(|_| json!({"schema": " ".repeat(1 << 20)})), Error::Schema(reason) if reason.contains("longer"))
    );
    let endless = error(|_| {
        let name = fastrand::u64(..).to_string();
        json!({"schema": "\"int\"", "references": [{"name": name, "subject": "s", "version": 1}]})
    });
    // A busy machine reaches the time limit first.
    assert!(matches!(endless, Error::Limit(_) | Error::Unavailable(_)));
}

#[test]
fn credential_files_accept_common_encodings() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (bytes, expected) in [
        (&b"\xef\xbb\xbfa:b\r\n"[..], Some("Basic YTpi")),
        (b"\xff\xfea\0:\0b\0", Some("Basic YTpi")),
        (b"Bearer x.y\n", Some("Bearer x.y")),
        (b"a:b\nc:d", None),
        (b"", None),
    ] {
        std::fs::write(file.path(), bytes).unwrap();
        let header = Client::new("", Some(file.path())).authorization().ok();
        assert_eq!(header.map(|header| header.unwrap().1).as_deref(), expected);
    }
}
