//! Tests that a hostile frame yields a typed error or a message, without a panic and within the
//! memory budget for its length.
//!
//! This is a separate test binary because the counting allocator is global.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "in tests a panic is the report"
)]

use bytes::{BufMut, Bytes};
use millrace_kafka::fuzz::{self, sample_request, sample_response};
use millrace_kafka::{
    ApiKey, BASE_MEMORY_BUDGET, FRAME_LEN_LEN, Fault, MAX_MEMORY_PER_BYTE, Request, RequestError,
    RequestHeader, decode_request, decode_response, encode_request_contiguous,
    encode_response_contiguous,
};
use millrace_testkit::allocator::{CountingAllocator, allocated_bytes};

#[global_allocator]
static COUNTING: CountingAllocator = CountingAllocator;

/// Returns the result of `work`, and checks that it stays within the memory budget for a frame
/// of `len` bytes.
fn bounded<T>(len: usize, work: impl FnOnce() -> T) -> T {
    let before = allocated_bytes();
    let result = work();
    let allocated = allocated_bytes() - before;
    assert!(
        allocated <= BASE_MEMORY_BUDGET + MAX_MEMORY_PER_BYTE * len,
        "{allocated} bytes for a frame of {len}"
    );
    result
}

fn header(api: ApiKey, version: i16) -> RequestHeader {
    RequestHeader {
        api,
        version,
        correlation_id: 7,
        client_id: Some("me".into()),
    }
}

/// One sample request and one sample response of each API in each version, without their lengths.
fn frames() -> Vec<(ApiKey, i16, Bytes, Bytes)> {
    let mut random = fastrand::Rng::with_seed(5);
    let mut frames = Vec::new();
    for &api in ApiKey::ALL {
        for version in api.min_version()..=api.max_version() {
            let choices: Vec<u8> = (0..200).map(|_| random.u8(..)).collect();
            let request = sample_request(api, version, &choices);
            let request = encode_request_contiguous(&header(api, version), &request).unwrap();
            let response = sample_response(api, version, &choices);
            let response = encode_response_contiguous(version, 7, &response).unwrap();
            frames.push((
                api,
                version,
                request.slice(FRAME_LEN_LEN..),
                response.slice(FRAME_LEN_LEN..),
            ));
        }
    }
    frames
}

#[test]
fn every_truncation_is_an_error() {
    for (api, version, request, response) in frames() {
        for len in 0..request.len() {
            let error = bounded(len, || decode_request(request.slice(..len))).unwrap_err();
            assert_eq!(matches!(error, RequestError::Header(_)), len < 8);
        }
        for len in 0..response.len() {
            let truncated = response.slice(..len);
            assert!(bounded(len, || decode_response(api, version, truncated)).is_err());
        }
    }
}

#[test]
fn trailing_bytes_are_ignored_in_requests_and_rejected_in_responses() {
    for (api, version, request, response) in frames() {
        let trailing = |frame: &Bytes| Bytes::from([frame, &[0][..]].concat());
        assert_eq!(decode_request(trailing(&request)), decode_request(request));
        let error = decode_response(api, version, trailing(&response)).unwrap_err();
        assert_eq!(error.fault, Fault::Trailing(1));
    }
}

#[test]
fn librdkafka_requests_all_topics_with_three_extra_bytes() {
    let frame = [
        &[0, 3, 0, 13, 0, 0, 0, 3, 0, 7][..],
        b"rdkafka",
        &[0],
        &[0, 0, 0, 0, 1, 0, 0],
    ]
    .concat();
    let (_, request) = decode_request(frame.into()).unwrap();
    let Request::Metadata(request) = request else {
        panic!("{request:?}");
    };
    assert_eq!(request.topics, None);
}

/// Values to substitute for a count or length, in either encoding.
const LENGTHS: [&[u8]; 9] = [
    &[0x7f, 0xff, 0xff, 0xff],
    &[0xff, 0xff, 0xff, 0xfe],
    &[0x80, 0, 0, 0],
    &[0, 0x0f, 0x42, 0x40],
    &[0x7f, 0xff],
    &[0xff, 0xfe],
    &[0xff, 0xff, 0xff, 0xff, 0x0f],
    &[0xff, 0xff, 0xff, 0xff, 0xff, 0x01],
    &[0xc0, 0x84, 0x3d],
];

#[test]
fn allocations_are_bounded_by_the_frame_length() {
    for (api, version, request, response) in frames() {
        for len in LENGTHS {
            for at in 8..request.len() {
                let frame = with_inserted_bytes(&request, at, len);
                let _ = bounded(frame.len(), || decode_request(frame.clone()));
            }
            for at in 4..response.len() {
                let frame = with_inserted_bytes(&response, at, len);
                let _ = bounded(frame.len(), || decode_response(api, version, frame.clone()));
            }
        }
    }
}

/// Inserts `bytes` into the frame at `at`, and pads it so that a count seems plausible.
fn with_inserted_bytes(frame: &Bytes, at: usize, bytes: &[u8]) -> Bytes {
    [&frame[..at], bytes, &frame[at..], &[0; 64]]
        .concat()
        .into()
}

/// A Metadata request: key 3, a correlation id, no client id.
fn metadata(version: i16, topics: &[u8]) -> Bytes {
    let mut frame = Vec::new();
    frame.put_i16(3);
    frame.put_i16(version);
    frame.put_i32(7);
    frame.put_i16(-1);
    if version >= 9 {
        frame.put_u8(0);
    }
    frame.put_slice(topics);
    frame.into()
}

fn fault_of(frame: &Bytes) -> Fault {
    match bounded(frame.len(), || decode_request(frame.clone())).unwrap_err() {
        RequestError::Malformed { fault, .. } => fault.fault,
        other => panic!("{other}"),
    }
}

#[test]
fn invalid_lengths_are_typed_errors() {
    let cases: [(i16, &[u8], Fault); 9] = [
        (1, &[0xff, 0xff, 0xff, 0xfe], Fault::NegativeLength(-2)),
        (0, &[0xff, 0xff, 0xff, 0xff], Fault::Null),
        (1, &[0, 0, 0, 1, 0xff, 0xfe], Fault::NegativeLength(-2)),
        (1, &[0, 0, 0, 1, 0xff, 0xff], Fault::Null),
        (1, &[0, 0, 0, 1, 0, 2, 0xc3, 0x28], Fault::NotUtf8),
        (1, &[0, 0x0f, 0x42, 0x41], Fault::ArrayTooLong(1_000_001)),
        (
            1,
            &[0, 0x0f, 0x42, 0x40, 0, 0],
            Fault::Truncated {
                needed: 2_000_000,
                left: 2,
            },
        ),
        (9, &[0x80, 0x80, 0x80, 0x80, 0x10], Fault::VarInt),
        (
            9,
            &[2, 0x82, 0x80, 0x02, 0, 0, 0, 0],
            Fault::StringTooLong(32_769),
        ),
    ];
    for (version, topics, expected) in cases {
        assert_eq!(fault_of(&metadata(version, topics)), expected);
    }
}

#[test]
fn tagged_fields_are_bounded_and_unknown_ones_are_skipped() {
    // No topics, three booleans, then the tagged fields.
    let tagged = |tagged: &[u8]| metadata(9, &[&[1, 1, 0, 0], tagged].concat());
    let plain = decode_request(tagged(&[0])).unwrap();
    // Two unknown tags, one empty and one of three bytes.
    let unknown = decode_request(tagged(&[2, 5, 0, 0x80, 1, 3, 1, 2, 3])).unwrap();
    assert_eq!(plain, unknown);
    assert_eq!(
        fault_of(&tagged(&[0x91, 0x4e])),
        Fault::TooManyTaggedFields(10_001)
    );
    assert_eq!(
        fault_of(&tagged(&[0x90, 0x4e, 0])),
        Fault::Truncated {
            needed: 20_000,
            left: 1
        }
    );
    assert_eq!(
        fault_of(&tagged(&[1, 5, 9, 0])),
        Fault::Truncated { needed: 9, left: 1 }
    );
    // The maximum number of tagged fields.
    let max = [vec![0x90, 0x4e], [5, 0].repeat(10_000)].concat();
    assert_eq!(decode_request(tagged(&max)).unwrap(), plain);
}

#[test]
fn a_known_tagged_field_has_its_declared_length() {
    let mut frame = Vec::new();
    frame.put_slice(&[0, 1, 0, 12, 0, 0, 0, 7, 0xff, 0xff, 0]);
    frame.put_slice(&[0; 4 * 4 + 1 + 4 + 4]);
    // No topics, none forgotten, no rack; the cluster id is "abc" and says that it has 5 bytes.
    frame.put_slice(&[1, 1, 1, 1, 0, 5, 4, b'a', b'b', b'c', 0]);
    assert_eq!(
        fault_of(&frame.clone().into()),
        Fault::TaggedFieldLength {
            declared_len: 5,
            found: 4
        }
    );
    let at = frame.len() - 6;
    frame[at] = 4;
    frame.pop();
    decode_request(frame.into()).unwrap();
}

#[test]
fn a_frame_of_short_strings_is_rejected_before_allocation() {
    // A million empty names take 2 bytes each on the wire, but at least 24 in memory.
    let mut topics = 1_000_000_i32.to_be_bytes().to_vec();
    topics.resize(4 + 2_000_000, 0);
    assert_eq!(fault_of(&metadata(0, &topics)), Fault::Memory);
    // The number of topics that a busy client requests is accepted.
    let mut topics = 10_000_i32.to_be_bytes().to_vec();
    topics.resize(4 + 20_000, 0);
    decode_request(metadata(0, &topics)).unwrap();
}

#[test]
fn a_partially_decoded_header_is_kept() {
    let frame = |key: i16, version: i16| {
        let mut frame = metadata(version, &[]).to_vec();
        frame[..2].copy_from_slice(&key.to_be_bytes());
        Bytes::from(frame)
    };
    assert_eq!(
        decode_request(frame(18, 6)),
        Err(RequestError::UnsupportedVersion {
            api: ApiKey::ApiVersions,
            version: 6,
            correlation_id: 7
        })
    );
    assert_eq!(
        decode_request(frame(0, 2)),
        Err(RequestError::UnsupportedVersion {
            api: ApiKey::Produce,
            version: 2,
            correlation_id: 7
        })
    );
    assert_eq!(
        decode_request(frame(4, 0)),
        Err(RequestError::UnknownApi {
            key: 4,
            version: 0,
            correlation_id: 7
        })
    );
    let error = decode_request(frame(3, 1)).unwrap_err();
    assert!(matches!(
        error,
        RequestError::Malformed {
            api: ApiKey::Metadata,
            version: 1,
            correlation_id: 7,
            ..
        }
    ));
}

#[test]
fn a_short_run_of_each_fuzz_body() {
    let mut random = fastrand::Rng::with_seed(3);
    let frames = frames();
    for _ in 0..10_000 {
        let (api, version, request, response) = &frames[random.usize(..frames.len())];
        let at = ApiKey::ALL.iter().position(|other| other == api).unwrap();
        let choice = [
            u8::try_from(at).unwrap(),
            u8::try_from(version - api.min_version()).unwrap(),
        ];
        let mut request = request.to_vec();
        let mut response = [&choice, &response[..]].concat();
        for data in [&mut request, &mut response] {
            for _ in 0..random.usize(..4) {
                let at = random.usize(..data.len());
                data[at] = random.u8(..);
            }
        }
        fuzz::request(&request);
        fuzz::response(&response);
        fuzz::sampled(&response);
        fuzz::consumer_protocol(&response[2..]);
    }
}
