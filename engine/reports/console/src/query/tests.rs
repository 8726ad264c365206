#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use millrace_model::batch::{BatchBuilder, BatchSpec, Header, RecordBatch};
use millrace_model::{Compression, Decompressor, Timestamp};

use super::*;

/// Returns whether a query matches a record of partition 3.
fn matches_record(query: &str, key: Option<&str>, value: Option<&str>) -> bool {
    let mut builder = BatchBuilder::new();
    let header = |key: &'static str, value: Option<&'static [u8]>| Header {
        key: key.as_bytes(),
        value,
    };
    let headers = [header("source", Some(b"web")), header("empty", None)];
    let bytes = |text: Option<&str>| text.map(|text| text.as_bytes().to_vec());
    let (key, value) = (bytes(key), bytes(value));
    builder
        .append(key.as_deref(), value.as_deref(), headers, Timestamp(1))
        .unwrap();
    let spec = BatchSpec {
        compression: Compression::None,
        level: None,
        producer: None,
    };
    let batch = builder.build(&spec).unwrap();
    let batch = RecordBatch::check(&batch).unwrap();
    let mut scratch = Decompressor::new();
    let record = batch.records(&mut scratch, 1 << 20).unwrap().next();
    let query = Query::parse(query).unwrap();
    let is_match = query.matches(3, &record.unwrap().unwrap());
    assert!(!is_match || query.may_match(batch.bytes()) && query.may_match_in(3));
    is_match
}

#[test]
fn each_term_finds_its_matches() {
    let order = r#"{"id":9007199254740993,"total":120.50,"note":"a b","items":[{"id":"42"}],"odd key":true}"#;
    for (query, expected) in [
        ("", true),
        ("key:user-17", true),
        ("key=user-1", false),
        ("key~user", true),
        ("key!=x", true),
        ("-key:user-17", false),
        ("header.source=web", true),
        ("header.source~we", true),
        ("header.other=web", false),
        ("header.empty:web", false),
        ("value.id=9007199254740993", true),
        ("value.id=9007199254740992", false),
        ("value.id>9007199254740992", true),
        ("value.total=120.5", true),
        ("value.total>=120.5 value.total<121", true),
        ("value.items[0].id=42", true),
        ("value.items[0].id=42.0", false),
        ("value.items[0].id<100", true),
        ("value.items[1].id=42", false),
        ("value.note=\"a b\"", true),
        ("value.note~b", true),
        ("value.\"odd key\"=true", true),
        ("value.none!=1", true),
        ("value.none=1", false),
        ("\"a b\"", true),
        ("web", true),
        ("missing", false),
        ("-missing partition:3 -partition:4", true),
        ("partition>3", false),
        ("size<1KB size>10b", true),
        ("size>1.5KB", false),
        ("null", false),
        ("-null", true),
        // A field name without a comparison is plain text.
        ("size", false),
        ("note", true),
    ] {
        assert_eq!(
            matches_record(query, Some("user-17"), Some(order)),
            expected,
            "{query}"
        );
    }
    assert!(matches_record("null", None, None));
    assert!(matches_record("key!=a", None, None) && !matches_record("key:a", None, None));
}

#[test]
fn a_query_is_described_in_words() {
    let query = Query::parse("key:user-17 -value.items[0].id>=42 \"x y\" size>1kb").unwrap();
    assert_eq!(
        query.terms(),
        [
            "key is user-17",
            "not: value.items[0].id is at least 42",
            "contains x y",
            "size is above 1000 bytes"
        ]
    );
    assert_eq!(query.key(), Some("user-17"));
}

#[test]
fn a_syntax_error_reports_its_position() {
    for (query, at) in [
        ("\u{1f600} \"open", 3),
        ("a partition:x", 2),
        ("size>big", 0),
        ("value.id", 8),
        ("value.=1", 5),
        ("value[x]=1", 5),
        ("header.=1", 0),
        ("key:", 0),
        ("a - b", 2),
        ("-", 0),
        ("\"\"", 0),
        ("partition~1", 0),
    ] {
        let error = Query::parse(query).unwrap_err();
        assert_eq!(error.at, at, "{query}: {}", error.message);
    }
    assert!(Query::parse(&"a ".repeat(MAX_TERMS + 1)).is_err());
    assert!(Query::parse(&"a".repeat(MAX_LEN + 1)).is_err());
}

#[test]
fn arbitrary_bytes_never_panic() {
    let words = [
        "key",
        "value",
        "header",
        ".",
        "[0]",
        "=",
        "!=",
        ">",
        "~",
        ":",
        "\"",
        "\\",
        "-",
        " ",
        "null",
        "42",
        "1e9",
        "size",
        "1MB",
        "\u{e9}",
        "{",
        "}",
        "\0",
        "{\"a\":1}",
        ",",
    ];
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..20_000 {
        let count = random.usize(0..12);
        let text: String = (0..count)
            .map(|_| words[random.usize(..words.len())])
            .collect();
        fuzz(text.as_bytes());
    }
}

#[test]
fn or_separates_alternatives() {
    for (query, expected) in [
        ("key:x or key:a", true),
        ("key:x OR key:y", false),
        ("partition:0 key:a or partition:3 and offset<1", true),
        ("key:a offset>0 or key:x", false),
    ] {
        assert_eq!(matches_record(query, Some("a"), None), expected, "{query}");
        assert!(Query::parse(query).unwrap().has_newer_syntax());
    }
    assert!(
        !Query::parse("or a \"or\" order or")
            .unwrap()
            .has_newer_syntax()
    );
    assert_eq!(Query::parse("null (key:a or key:b)").unwrap_err().at, 5);
}
