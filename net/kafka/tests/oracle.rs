//! Compares the bytes, field names and values of every message version with another implementation
//! of the protocol.
//!
//! Millrace samples and encodes each message, the other implementation decodes and re-encodes it,
//! and Millrace decodes it again. Names and values are compared in the derived `Debug` output.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "in tests a panic is the report"
)]

use bytes::BytesMut;
use kafka_protocol::messages::{RequestHeader as OracleHeader, RequestKind, ResponseKind};
use kafka_protocol::protocol::{Decodable, Encodable};
use millrace_kafka::fuzz::{sample_request, sample_response};
use millrace_kafka::{
    ApiKey, CONSUMER_PROTOCOL_MAX_VERSION, ConsumerProtocolAssignment,
    ConsumerProtocolSubscription, ConsumerProtocolTopicPartition, FRAME_LEN_LEN, RequestHeader,
    Response, decode_request, decode_response, encode_request_contiguous,
    encode_response_contiguous,
};

/// Messages of each API in each version.
const SAMPLES: usize = 40;

/// Fields of unsupported later versions that only the other codec has, and those that only this codec
/// has.
const UNSUPPORTED_FIELDS: &[&str] = &[
    "share_acquire_mode",
    "is_renew_ack",
    "acquisition_lock_timeout_ms",
    "ack_when_committed",
    "lag",
    "is_cordoned",
    "enable_2_pc",
    "keep_prepared_txn",
    "ongoing_txn_producer_id",
    "ongoing_txn_producer_epoch",
    "transaction_version",
];

/// The other codec's affixes for the single transaction of AddPartitionsToTxn up to version 3.
const AFFIXES: [&str; 2] = ["v3_and_below_", "_v3_and_below"];

/// Versions that the other codec lacks. `frames.rs` or the Java client tests their bytes.
const VERSIONS_WITHOUT_ORACLE: &[(ApiKey, i16)] = &[
    (ApiKey::ListOffsets, 11),
    (ApiKey::OffsetCommit, 10),
    (ApiKey::OffsetFetch, 10),
    (ApiKey::ApiVersions, 5),
    (ApiKey::WriteTxnMarkers, 2),
    (ApiKey::DescribeLogDirs, 5),
    (ApiKey::StreamsGroupHeartbeat, 0),
    (ApiKey::StreamsGroupDescribe, 0),
    (ApiKey::AddRaftVoter, 1),
    (ApiKey::ShareFetch, 2),
    (ApiKey::ShareAcknowledge, 2),
    (ApiKey::DescribeShareGroupOffsets, 1),
];

/// Fields that this codec hides in `Debug` output.
const HIDDEN: [&str; 3] = ["auth_bytes", "hmac", "salted_password"];

fn oracle_key(api: ApiKey) -> kafka_protocol::messages::ApiKey {
    kafka_protocol::messages::ApiKey::try_from(api.key()).unwrap()
}

fn each_version(mut check: impl FnMut(ApiKey, i16, &[u8])) {
    let mut random = fastrand::Rng::with_seed(11);
    for &api in ApiKey::ALL {
        for version in api.min_version()..=api.max_version() {
            if VERSIONS_WITHOUT_ORACLE.contains(&(api, version)) {
                continue;
            }
            for sample in 0..SAMPLES {
                // The first sample has only empty or default values.
                let mut choices = vec![0; sample * 20];
                random.fill(&mut choices);
                check(api, version, &choices);
            }
        }
    }
}

#[test]
fn requests() {
    each_version(|api, version, choices| {
        let request = sample_request(api, version, choices);
        let header = RequestHeader {
            api,
            version,
            correlation_id: 0x0102_0304,
            client_id: (choices.len() % 40 == 0).then(|| "rdkafka".to_owned()),
        };
        let frame = encode_request_contiguous(&header, &request).unwrap();
        let mut remaining = frame.slice(FRAME_LEN_LEN..);
        let header_version = oracle_key(api).request_header_version(version);
        let oracle_header = OracleHeader::decode(&mut remaining, header_version).unwrap();
        assert_eq!(
            oracle_header.client_id.as_deref(),
            header.client_id.as_deref(),
            "{api:?} {version}"
        );
        let oracle = RequestKind::decode(oracle_key(api), &mut remaining, version)
            .unwrap_or_else(|error| panic!("{error} in {request:?} of version {version}"));
        assert!(
            remaining.is_empty(),
            "{remaining:?} is left of {request:?} {version}"
        );
        assert_eq!(
            // Only this codec has the fields of ApiVersions version 5.
            normalize(&format!("{request:?}").replace(", cluster_id: None, node_id: -1", "")),
            normalize(&align_oracle_fields(&format!("{oracle:?}"))),
            "{api:?} {version}"
        );
        let mut round_tripped = BytesMut::new();
        oracle_header
            .encode(&mut round_tripped, header_version)
            .unwrap();
        oracle.encode(&mut round_tripped, version).unwrap();
        assert_eq!(
            round_tripped,
            frame[FRAME_LEN_LEN..],
            "{request:?} of version {version}"
        );
        assert_eq!(
            decode_request(round_tripped.freeze()).unwrap(),
            (header, request)
        );
    });
}

#[test]
fn responses() {
    each_version(|api, version, choices| {
        let response = sample_response(api, version, choices);
        let frame = encode_response_contiguous(version, 0x0102_0304, &response).unwrap();
        let mut remaining = frame.slice(FRAME_LEN_LEN..);
        let header_version = oracle_key(api).response_header_version(version);
        let oracle_header =
            kafka_protocol::messages::ResponseHeader::decode(&mut remaining, header_version)
                .unwrap();
        assert_eq!(oracle_header.correlation_id, 0x0102_0304);
        let oracle = ResponseKind::decode(oracle_key(api), &mut remaining, version)
            .unwrap_or_else(|error| panic!("{error} in {response:?} of version {version}"));
        assert!(
            remaining.is_empty(),
            "{remaining:?} is left of {response:?} {version}"
        );
        assert_eq!(
            normalize(&format!("{response:?}")),
            normalize(&align_oracle_fields(&format!("{oracle:?}"))),
            "{api:?} {version}"
        );
        let mut round_tripped = BytesMut::new();
        oracle_header
            .encode(&mut round_tripped, header_version)
            .unwrap();
        oracle.encode(&mut round_tripped, version).unwrap();
        assert_eq!(
            round_tripped,
            frame[FRAME_LEN_LEN..],
            "{response:?} of version {version}"
        );
        let decoded = decode_response(api, version, round_tripped.freeze());
        assert_eq!(decoded, Ok((0x0102_0304, response)));
    });
}

#[test]
fn null_records_are_read_as_empty() {
    use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
    let mut partition = PartitionData::default();
    partition.records = None;
    let topic = FetchableTopicResponse::default().with_partitions(vec![partition]);
    let oracle = kafka_protocol::messages::FetchResponse::default().with_responses(vec![topic]);
    for version in 4..=17 {
        let mut frame = BytesMut::from(&[0; 4][..]);
        if version >= 12 {
            frame.extend_from_slice(&[0]);
        }
        oracle.encode(&mut frame, version).unwrap();
        let (_, Response::Fetch(decoded)) =
            decode_response(ApiKey::Fetch, version, frame.freeze()).unwrap()
        else {
            panic!("a Fetch response");
        };
        assert!(decoded.responses[0].partitions[0].records.is_empty());
    }
}

#[test]
fn consumer_protocol_encoding_matches() {
    use kafka_protocol::messages as their;
    let partitions = vec![ConsumerProtocolTopicPartition {
        topic: "orders".into(),
        partitions: vec![0, 7],
    }];
    let subscription = ConsumerProtocolSubscription {
        topics: vec!["orders".into(), "payments".into()],
        owned_partitions: partitions.clone(),
        generation_id: 5,
        rack_id: Some("a".into()),
        ..ConsumerProtocolSubscription::default()
    };
    let assignment = ConsumerProtocolAssignment {
        assigned_partitions: partitions,
        user_data: Some("u".into()),
    };
    for version in 0..=CONSUMER_PROTOCOL_MAX_VERSION {
        let blob = subscription.encode(version).unwrap();
        let oracle = their::ConsumerProtocolSubscription::decode(&mut blob.slice(2..), version);
        let oracle = oracle.unwrap();
        let (decoded_version, decoded) =
            ConsumerProtocolSubscription::decode(blob.clone()).unwrap();
        assert_eq!(decoded_version, version);
        assert_eq!(
            normalize(&format!("{decoded:?}")),
            normalize(&format!("{oracle:?}"))
        );
        let mut round_tripped = BytesMut::from(&version.to_be_bytes()[..]);
        oracle.encode(&mut round_tripped, version).unwrap();
        assert_eq!(round_tripped, blob);

        let blob = assignment.encode(version).unwrap();
        let oracle = their::ConsumerProtocolAssignment::decode(&mut blob.slice(2..), version);
        let oracle = oracle.unwrap();
        let (_, decoded) = ConsumerProtocolAssignment::decode(blob.clone()).unwrap();
        assert_eq!(
            normalize(&format!("{decoded:?}")),
            normalize(&format!("{oracle:?}"))
        );
        let mut round_tripped = BytesMut::from(&version.to_be_bytes()[..]);
        oracle.encode(&mut round_tripped, version).unwrap();
        assert_eq!(round_tripped, blob);
    }
}

fn align_oracle_fields(text: &str) -> String {
    // Only the withdrawn version 0 of ShareFetch has this field.
    let text = text.replace("partition_max_bytes: 0, acknowledgement", "acknowledgement");
    let remove = |text: String, part: &&str| text.replace(part, "");
    AFFIXES.iter().fold(text, remove)
}

/// Removes the intended differences from `Debug` output: structure names, UUID dashes, unknown
/// tagged fields, records and secrets (whose bytes are compared), and fields of later versions
/// (zero topic ids and [`UNSUPPORTED_FIELDS`]).
fn normalize(text: &str) -> String {
    let mut normalized = String::new();
    let mut remaining = text;
    while let Some(first) = remaining.chars().next() {
        let token = token_len(remaining, first);
        let (word, rest) = remaining.split_at(token);
        remaining = rest;
        if rest.starts_with(" {") {
            continue;
        }
        if word.len() == 36 && word.matches('-').count() == 4 {
            normalized += &word.replace('-', "");
        } else if word == "TopicId" || word == "ClientInstanceId" {
            normalized += &rest[1..33];
            remaining = &rest[34..];
        } else if word == "unknown_tagged_fields" {
            remaining = rest.strip_prefix(": {}").unwrap();
        } else if word == "topic_id" && is_nil(rest) {
            remaining = rest.trim_start_matches(|c| c != ',' && c != '}');
            remaining = remaining.strip_prefix(", ").unwrap_or(remaining);
        } else if word == "records" || HIDDEN.contains(&word) || UNSUPPORTED_FIELDS.contains(&word)
        {
            let value = rest.strip_prefix(": ").unwrap();
            remaining = &value[value_len(value)..];
            remaining = remaining.strip_prefix(", ").unwrap_or(remaining);
        } else {
            if word == "}" {
                normalized.truncate(normalized.trim_end_matches([',', ' ']).len());
            }
            normalized += word;
        }
    }
    normalized
}

fn is_nil(text: &str) -> bool {
    text.starts_with(": 00000000-0000-0000-0000-000000000000")
        || text.starts_with(": TopicId(00000000000000000000000000000000)")
}

fn token_len(text: &str, first: char) -> usize {
    if first == '"' {
        return literal_len(text);
    }
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    text.find(|c| !is_word(c))
        .filter(|&len| len > 0)
        .unwrap_or(first.len_utf8())
}

fn literal_len(text: &str) -> usize {
    let mut escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        if c == '"' && !escaped {
            return at + 1;
        }
        escaped = c == '\\' && !escaped;
    }
    panic!("unterminated literal");
}

/// The length of a value that may be in parentheses, up to the comma or the brace after it.
fn value_len(text: &str) -> usize {
    let (mut at, mut depth) = (0, 0);
    while let Some(c) = text[at..].chars().next() {
        match c {
            '"' => {
                at += literal_len(&text[at..]);
                continue;
            }
            '(' => depth += 1,
            ')' => depth -= 1,
            ',' | ' ' | '}' if depth == 0 => break,
            _ => {}
        }
        at += c.len_utf8();
    }
    at
}

#[test]
fn debug_output_is_normalized() {
    let codec_output = r#"Fetch(A { id: TopicId(000102030405060708090a0b0c0d0e0f), b: [B { c: "x, \" y {" }], records: RecordSet(3 bytes) })"#;
    let oracle_output = r#"Fetch(A { id: 00010203-0405-0607-0809-0a0b0c0d0e0f, b: [C { c: "x, \" y {", unknown_tagged_fields: {} }], records: Some(b"abc"), unknown_tagged_fields: {} })"#;
    assert_eq!(normalize(codec_output), normalize(oracle_output));
}
