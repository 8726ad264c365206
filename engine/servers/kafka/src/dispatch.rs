//! Decodes requests, routes them to the handlers in the [table of APIs](super::apis), and encodes
//! responses.

use std::rc::Rc;

use bytes::Bytes;
use millrace_kafka::{
    ApiKey, ApiVersionsResponse, EncodeError, Request, RequestError, RequestHeader, Response,
    decode_request, encode_response,
};
use millrace_model::ErrorCode;
use millrace_shard::shard::Shard;

use super::connection::Memory;
use super::context::RequestContext;
use super::{apis, cluster, groups};

/// The result of decoding a frame.
pub(super) enum Decoded {
    Request(RequestHeader, Request),
    /// The request cannot be served, but has an error response: correlation id, response, version.
    Response(i32, Response, i16),
    /// The request is invalid, and the connection is closed without a response.
    Rejected(RequestError),
}

/// Decodes a frame.
pub(super) fn decode(frame: Bytes) -> Decoded {
    match decode_request(frame) {
        Ok((header, request)) => Decoded::Request(header, request),
        // A client newer than the broker starts with an unknown version. Respond in version 0,
        // which every client can read.
        Err(RequestError::UnsupportedVersion {
            api: ApiKey::ApiVersions,
            correlation_id,
            ..
        }) => {
            let response = ApiVersionsResponse {
                error_code: ErrorCode::UnsupportedVersion as i16,
                ..cluster::versions()
            };
            Decoded::Response(correlation_id, response.into(), 0)
        }
        Err(error) => Decoded::Rejected(error),
    }
}

/// The outcome of a request.
pub(super) enum Reply {
    Response(Response),
    /// An already encoded response.
    Encoded(Vec<Bytes>),
    /// The client wants no response.
    NoResponse,
    /// The connection is to be closed.
    Close,
}

/// Serves a request other than Produce and Fetch. `memory` is the permit for its bytes.
pub(super) async fn serve(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: Request,
    memory: Memory,
) -> Reply {
    // Release the memory of a request that waits for other clients, which may need it.
    let may_wait = matches!(request, Request::ShareFetch(_)) || groups::waits_for_members(&request);
    let memory = (!may_wait).then_some(memory);
    let handled = Box::pin(apis::handle(shard, context, request)).await;
    drop(memory);
    handled.map_or(Reply::Close, Reply::Response)
}

/// Encodes a response. Logs an error and returns `None` if this version cannot represent it.
pub(super) fn encode(version: i16, correlation_id: i32, response: &Response) -> Option<Vec<Bytes>> {
    encode_response(version, correlation_id, response)
        .inspect_err(|error| log_encode_error(version, response, error))
        .ok()
}

pub(super) fn log_encode_error(version: i16, response: &Response, error: &EncodeError) {
    let api = response.api().name();
    millrace_log::error!(api, version, %error, "cannot encode a response");
}
