//! Encodes and decodes whole frames: a header followed by a message.
//!
//! On the wire, each frame has a four-byte length prefix. The decoders take a frame without the
//! prefix; the encoders include it.

use bytes::Bytes;

use crate::api::{ApiKey, Request, Response};
use crate::field::Field;
use crate::reader::{DecodeError, Fault, Reader};
use crate::writer::{EncodeError, FRAME_LEN_LEN, Writer};

/// The header of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestHeader {
    /// The API of the request.
    pub api: ApiKey,
    /// The API version of the request and its response.
    pub version: i16,
    /// The id that the response echoes.
    pub correlation_id: i32,
    /// The client id.
    pub client_id: Option<String>,
}

/// An error from decoding a request. It includes the header fields that could be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The frame is too short for the API key, version and correlation id.
    #[error("no request header: {0}")]
    Header(DecodeError),
    /// The API is unknown.
    #[error("API key {key} (version {version}) is not supported")]
    UnknownApi {
        /// Key of the API.
        key: i16,
        /// Version of the request.
        version: i16,
        /// The correlation id.
        correlation_id: i32,
    },
    /// The API is known but the version is not supported. An ApiVersions request still gets a
    /// response: version 0, with the error and the supported versions.
    #[error("version {version} of {name} is not supported", name = api.name())]
    UnsupportedVersion {
        /// The API.
        api: ApiKey,
        /// Version of the request.
        version: i16,
        /// The correlation id.
        correlation_id: i32,
    },
    /// The rest of the header or the message is malformed.
    #[error("a malformed {name} request of version {version}: {fault}", name = api.name())]
    Malformed {
        /// The API.
        api: ApiKey,
        /// Version of the request.
        version: i16,
        /// The correlation id.
        correlation_id: i32,
        /// The decoding error and its position in the frame.
        fault: DecodeError,
    },
}

/// Decodes a request from a frame without its length prefix.
///
/// Records and other byte fields are slices of `frame`, not copies.
///
/// # Errors
/// See [`RequestError`].
pub fn decode_request(frame: Bytes) -> Result<(RequestHeader, Request), RequestError> {
    let mut r = Reader::new(frame, 0, false);
    let read_fixed = |r: &mut Reader| Ok((i16::read(r)?, i16::read(r)?, i32::read(r)?));
    let (key, version, correlation_id) = read_fixed(&mut r).map_err(RequestError::Header)?;
    let Some(api) = ApiKey::from_key(key) else {
        return Err(RequestError::UnknownApi {
            key,
            version,
            correlation_id,
        });
    };
    if !api.has_version(version) {
        return Err(RequestError::UnsupportedVersion {
            api,
            version,
            correlation_id,
        });
    }
    let read_rest = |mut r: Reader| {
        // The client id keeps its legacy form in the flexible header.
        let client_id = Field::read(&mut r)?;
        r.version = version;
        r.flexible = api.is_flexible(version);
        if r.flexible {
            r.skip_tagged_fields()?;
        }
        Ok((client_id, Request::read(api, r)?))
    };
    let (client_id, request) = read_rest(r).map_err(|fault| RequestError::Malformed {
        api,
        version,
        correlation_id,
        fault,
    })?;
    let header = RequestHeader {
        api,
        version,
        correlation_id,
        client_id,
    };
    Ok((header, request))
}

/// Encodes a request, with its length prefix, as chunks for a vectored write. Long byte fields are
/// referenced, not copied.
///
/// # Errors
/// See [`EncodeError`].
///
/// # Panics
/// If the request and the header have different APIs.
pub fn encode_request(
    header: &RequestHeader,
    request: &Request,
) -> Result<Vec<Bytes>, EncodeError> {
    let w = Writer::rope(header.version, false);
    write_request(w, header, request)?.finish_frame()
}

/// Like [`encode_request`], but returns one contiguous buffer.
///
/// # Errors
/// See [`EncodeError`].
///
/// # Panics
/// If the request and the header have different APIs.
pub fn encode_request_contiguous(
    header: &RequestHeader,
    request: &Request,
) -> Result<Bytes, EncodeError> {
    let w = Writer::contiguous(header.version, false);
    single_chunk(write_request(w, header, request)?.finish_frame()?)
}

fn write_request(
    mut w: Writer,
    header: &RequestHeader,
    request: &Request,
) -> Result<Writer, EncodeError> {
    let RequestHeader { api, version, .. } = *header;
    assert_eq!(
        request.api(),
        api,
        "the request matches the API in its header"
    );
    if !api.has_version(version) {
        return Err(EncodeError::Version(version));
    }
    w.put(&[0; FRAME_LEN_LEN]);
    api.key().write(&mut w)?;
    version.write(&mut w)?;
    header.correlation_id.write(&mut w)?;
    header.client_id.write(&mut w)?;
    w.flexible = api.is_flexible(version);
    if w.flexible {
        w.put_uvarint(0);
    }
    request.write(&mut w)?;
    Ok(w)
}

/// Encodes a response, with its length prefix, as chunks for a vectored write. Records and other
/// long byte fields are referenced, not copied, except in a Fetch response with at most 8 KiB of
/// records.
///
/// # Errors
/// See [`EncodeError`].
pub fn encode_response(
    version: i16,
    correlation_id: i32,
    response: &Response,
) -> Result<Vec<Bytes>, EncodeError> {
    let w = match response {
        Response::Fetch(fetch) => fetch_writer(fetch, version),
        _ => Writer::rope(version, false),
    };
    write_response(w, correlation_id, response)?.finish_frame()
}

fn fetch_writer(response: &crate::FetchResponse, version: i16) -> Writer {
    /// A copy of this many bytes costs less than the allocations for referencing them.
    const MAX_COPIED_RECORDS: usize = 8 << 10;
    let partitions = response.responses.iter().flat_map(|it| &it.partitions);
    let records: usize = partitions.map(|it| it.records.len()).sum();
    let fields = len_without_records(response);
    match records <= MAX_COPIED_RECORDS {
        true => Writer::reusing(Vec::with_capacity(fields + records), version, false),
        false => Writer::rope_with_capacity(fields, version),
    }
}

/// Returns a length that fits the fixed fields of a Fetch response in every version.
fn len_without_records(response: &crate::FetchResponse) -> usize {
    const START_LEN: usize = 64;
    const TOPIC_LEN: usize = 24;
    const PARTITION_LEN: usize = 42;
    let topics = response.responses.iter();
    let lens = topics.map(|it| TOPIC_LEN + it.topic.len() + PARTITION_LEN * it.partitions.len());
    START_LEN + lens.sum::<usize>()
}

/// Like [`encode_response`], but returns one contiguous buffer.
///
/// # Errors
/// See [`EncodeError`].
pub fn encode_response_contiguous(
    version: i16,
    correlation_id: i32,
    response: &Response,
) -> Result<Bytes, EncodeError> {
    let w = Writer::contiguous(version, false);
    single_chunk(write_response(w, correlation_id, response)?.finish_frame()?)
}

/// Like [`encode_response_contiguous`], but overwrites and returns `buffer`.
///
/// # Errors
/// See [`EncodeError`].
pub fn encode_response_in(
    buffer: Vec<u8>,
    version: i16,
    correlation_id: i32,
    response: &Response,
) -> Result<Vec<u8>, EncodeError> {
    let w = Writer::reusing(buffer, version, false);
    write_response(w, correlation_id, response)?.finish_contiguous_frame()
}

fn write_response(
    mut w: Writer,
    correlation_id: i32,
    response: &Response,
) -> Result<Writer, EncodeError> {
    let (api, version) = (response.api(), w.version);
    if !api.has_version(version) {
        return Err(EncodeError::Version(version));
    }
    w.put(&[0; FRAME_LEN_LEN]);
    correlation_id.write(&mut w)?;
    if api.response_header_is_flexible(version) {
        w.put_uvarint(0);
    }
    w.flexible = api.is_flexible(version);
    response.write(&mut w)?;
    Ok(w)
}

fn single_chunk(mut chunks: Vec<Bytes>) -> Result<Bytes, EncodeError> {
    debug_assert_eq!(chunks.len(), 1, "the frame was copied into one buffer");
    Ok(chunks.pop().unwrap_or_default())
}

/// Reads the correlation id from a response frame without its length prefix. The id identifies the
/// request, and thus the API and version to pass to [`decode_response`].
///
/// # Errors
/// [`DecodeError`] if the frame is too short.
pub fn correlation_id(frame: &Bytes) -> Result<i32, DecodeError> {
    i32::read(&mut Reader::new(frame.clone(), 0, false))
}

/// Decodes the correlation id and the response from a frame without its length prefix. `api` and
/// `version` are those of the request.
///
/// Records and other byte fields are slices of `frame`, not copies.
///
/// # Errors
/// See [`DecodeError`].
pub fn decode_response(
    api: ApiKey,
    version: i16,
    frame: Bytes,
) -> Result<(i32, Response), DecodeError> {
    let mut r = Reader::new(frame, version, api.is_flexible(version));
    if !api.has_version(version) {
        return Err(r.fault(Fault::Version(version)));
    }
    let correlation_id = i32::read(&mut r)?;
    if api.response_header_is_flexible(version) {
        r.skip_tagged_fields()?;
    }
    Ok((correlation_id, Response::read(api, r)?))
}
