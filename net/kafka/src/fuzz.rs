//! Fuzz bodies. Any input may cause an error, no input may panic, and accepted input must survive a
//! round trip. The fuzz targets call these functions, and the tests run each briefly.

use bytes::Bytes;

use crate::api::{ApiKey, Request, Response};
use crate::consumer_protocol::{ConsumerProtocolAssignment, ConsumerProtocolSubscription};
use crate::frame::{
    RequestHeader, correlation_id, decode_request, decode_response, encode_request,
    encode_request_contiguous, encode_response, encode_response_contiguous,
};
use crate::sample::Sampler;
use crate::writer::FRAME_LEN_LEN;

/// Decodes arbitrary bytes as a request frame without its length prefix.
///
/// # Panics
/// If an accepted request does not survive a round trip.
pub fn request(data: &[u8]) {
    let frame = Bytes::copy_from_slice(data);
    if let Ok((header, request)) = decode_request(frame) {
        round_trip_request(&header, &request);
    }
}

/// Decodes arbitrary bytes as a response. The first byte is an index into [`ApiKey::ALL`], the
/// second is added to the lowest version, and the rest is the frame without its length prefix.
///
/// # Panics
/// If an accepted response does not survive a round trip.
pub fn response(data: &[u8]) {
    let Some((api, version, frame)) = split_choice(data) else {
        return;
    };
    let frame = Bytes::copy_from_slice(frame);
    if let Ok((id, response)) = decode_response(api, version, frame.clone()) {
        assert_eq!(correlation_id(&frame), Ok(id));
        round_trip_response(version, id, &response);
    }
}

/// Generates a valid request and response. The first two bytes select the API and version, and the
/// rest select the content.
///
/// # Panics
/// If either does not survive a round trip.
pub fn sampled(data: &[u8]) {
    let Some((api, version, choices)) = split_choice(data) else {
        return;
    };
    let header = RequestHeader {
        api,
        version,
        correlation_id: 7,
        client_id: (choices.len() % 2 == 0).then(|| "client".to_owned()),
    };
    round_trip_request(&header, &sample_request(api, version, choices));
    round_trip_response(version, 7, &sample_response(api, version, choices));
}

/// Decodes arbitrary bytes as consumer protocol blobs.
///
/// # Panics
/// If an accepted blob does not survive a round trip.
pub fn consumer_protocol(data: &[u8]) {
    let blob = Bytes::copy_from_slice(data);
    if let Ok((version, subscription)) = ConsumerProtocolSubscription::decode(blob.clone())
        && let Ok(round_tripped) = subscription.encode(version)
    {
        let round_tripped = ConsumerProtocolSubscription::decode(round_tripped);
        assert_eq!(round_tripped, Ok((version, subscription)));
    }
    if let Ok((version, assignment)) = ConsumerProtocolAssignment::decode(blob)
        && let Ok(round_tripped) = assignment.encode(version)
    {
        let round_tripped = ConsumerProtocolAssignment::decode(round_tripped);
        assert_eq!(round_tripped, Ok((version, assignment)));
    }
}

/// Generates a request from `choices` that is valid in `version`.
#[must_use]
pub fn sample_request(api: ApiKey, version: i16, choices: &[u8]) -> Request {
    Request::sample(api, &mut Sampler::new(choices, version))
}

/// Generates a response from `choices` that is valid in `version`.
#[must_use]
pub fn sample_response(api: ApiKey, version: i16, choices: &[u8]) -> Response {
    Response::sample(api, &mut Sampler::new(choices, version))
}

fn split_choice(data: &[u8]) -> Option<(ApiKey, i16, &[u8])> {
    let (&[api, version], rest) = data.split_first_chunk()?;
    let api = *ApiKey::ALL.get(usize::from(api))?;
    let version = api.min_version() + i16::from(version);
    api.has_version(version).then_some((api, version, rest))
}

fn round_trip_request(header: &RequestHeader, request: &Request) {
    let frame =
        encode_request_contiguous(header, request).expect("the message is valid in its version");
    let chunks = encode_request(header, request).expect("the message is valid in its version");
    assert_eq!(chunks.concat(), frame);
    let (decoded_header, round_tripped) =
        decode_request(without_len(frame)).expect("an encoded message can be decoded");
    assert_eq!(decoded_header, *header);
    assert!(
        is_same(&round_tripped, request),
        "{round_tripped:?} after {request:?}"
    );
    // Comparing the bytes also covers fields that `Debug` hides.
    let reencoded = encode_request(&decoded_header, &round_tripped)
        .expect("the message was encoded successfully before");
    assert_eq!(reencoded.concat(), chunks.concat(), "{request:?}");
}

fn round_trip_response(version: i16, id: i32, response: &Response) {
    let frame = encode_response_contiguous(version, id, response)
        .expect("the message is valid in its version");
    let chunks =
        encode_response(version, id, response).expect("the message is valid in its version");
    assert_eq!(chunks.concat(), frame);
    let round_tripped = decode_response(response.api(), version, without_len(frame));
    let (decoded_id, round_tripped) = round_tripped.expect("an encoded message can be decoded");
    assert_eq!(decoded_id, id);
    assert!(
        is_same(&round_tripped, response),
        "{round_tripped:?} after {response:?}"
    );
    let reencoded = encode_response(version, id, &round_tripped)
        .expect("the message was encoded successfully before");
    assert_eq!(reencoded.concat(), chunks.concat(), "{response:?}");
}

/// Returns whether two messages are equal. Falls back to `Debug` because a quota may be NaN, which
/// is not equal to itself.
fn is_same<T: PartialEq + std::fmt::Debug>(message: &T, other: &T) -> bool {
    message == other || format!("{message:?}") == format!("{other:?}")
}

fn without_len(mut frame: Bytes) -> Bytes {
    let len: [u8; FRAME_LEN_LEN] = frame.split_to(FRAME_LEN_LEN)[..]
        .try_into()
        .expect("a frame starts with its length");
    assert_eq!(u32::from_be_bytes(len) as usize, frame.len());
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(hex: &str) -> Vec<u8> {
        millrace_model::text::unhex(hex).expect("the text is hexadecimal")
    }

    #[test]
    fn a_quota_may_be_nan() {
        request(&bytes(
            "00310000000000070006636c69656e74000000010000000000000002000130c3b1534fc8fabb0201000a30f09f8088f09f908830ffffffff0000000007000600206161616161",
        ));
        let mut encoded = bytes(
            "00000000000700000000ec3b0006c3a95a2e612200000001000000000000000200052e615a6130fffffffff4d14ecb000fc3a9e282acf09f9088f09f908830224049200000000000",
        );
        let mut apis = (0..).zip(ApiKey::ALL);
        let (position, _) = apis
            .find(|(_, api)| **api == ApiKey::DescribeClientQuotas)
            .expect("ApiKey::ALL lists every API");
        encoded[0] = position;
        response(&encoded);
    }
}
