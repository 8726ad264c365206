//! Control requests. Each uses its own stream and is bounded by the request timeout.

use std::sync::Arc;

use millrace_wire::{
    AccessAsk, ClusterAsk, GroupRequest, MessageReader, QueueRequest, Request, Response,
    StreamKind, TransactionRequest,
};

use crate::ClientError;
use crate::link::{Link, Remote};
use crate::streams::{self, READ_CHUNK_BYTES};

/// Maximum attempts for an idempotent request when the connection breaks.
const ATTEMPTS: u32 = 3;

/// Sends a request over the link and waits for the response. An error response becomes an `Err`. An
/// idempotent request is retried on a new connection if the connection breaks.
pub(crate) async fn request(link: &Link, request: &Request) -> Result<Response, ClientError> {
    let mut attempt = 1;
    loop {
        let connection = link.connection().await?;
        match exchange(link.remote(), &connection, request).await {
            Err(ClientError::Disconnected { .. })
                if is_idempotent(request) && attempt < ATTEMPTS =>
            {
                attempt += 1;
            }
            result => return result,
        }
    }
}

/// Sends a request over this connection and waits for the response.
pub(crate) async fn exchange(
    remote: &Arc<Remote>,
    connection: &quinn::Connection,
    request: &Request,
) -> Result<Response, ClientError> {
    let after = remote.options.request_timeout;
    let result = remote
        .runtime
        .timeout(after, round_trip(remote, connection, request))
        .await;
    match result.unwrap_or(Err(ClientError::TimedOut {
        what: "the request",
        after,
    }))? {
        Response::Error(error) => Err(error.into()),
        response => Ok(response),
    }
}

/// Returns the error for a response that does not match the request.
pub(crate) fn unexpected(response: Response) -> ClientError {
    let mut text = format!("{response:?}");
    text.truncate(text.find([' ', '(', '{']).unwrap_or(text.len()));
    ClientError::Protocol(format!("{text} does not match the request"))
}

async fn round_trip(
    remote: &Arc<Remote>,
    connection: &quinn::Connection,
    request: &Request,
) -> Result<Response, ClientError> {
    let bytes = millrace_wire::encode(StreamKind::Control, request).map_err(|error| {
        ClientError::rejected(millrace_model::ErrorCode::InvalidRequest, error.to_string())
    })?;
    let (mut send, mut recv) = connection
        .open_bi()
        .await
        .map_err(|error| remote.disconnected(error))?;
    send.write_chunk(bytes)
        .await
        .map_err(|error| streams::write_error(remote, &error))?;
    // An error means that the broker stopped reading; its response gives the reason.
    let _ = send.finish();
    let mut reader = MessageReader::default();
    loop {
        streams::expect_kind(&mut reader, StreamKind::Control)?;
        if let Some(response) = reader.message()? {
            return Ok(response);
        }
        let chunk = recv.read_chunk(READ_CHUNK_BYTES, true).await;
        match chunk.map_err(|error| streams::read_error(remote, &error))? {
            Some(chunk) => reader.push(chunk.bytes),
            None => return Err(reader.cut_short().into()),
        }
    }
}

pub(crate) fn is_idempotent(request: &Request) -> bool {
    match request {
        Request::Metadata { .. }
        | Request::MetadataAfter { .. }
        | Request::DescribeTopic { .. }
        | Request::ListOffset { .. }
        | Request::DescribePartition { .. }
        | Request::DeleteRecords { .. }
        | Request::InitProducerId
        | Request::Metrics
        | Request::Logs(_)
        | Request::Mirror(_)
        | Request::Observe { .. } => true,
        // Clients never send `Peer` requests.
        Request::CreateTopic { .. }
        | Request::DeleteTopic { .. }
        | Request::AlterTopic { .. }
        | Request::Login(_)
        | Request::Introduce { .. }
        | Request::Relay(_)
        | Request::Restore(_)
        | Request::DeadLetters(_)
        | Request::AppendLetters(_)
        | Request::Peer(_) => false,
        Request::Transaction(request) => match request.as_ref() {
            // Each attempt gets a new epoch, and the last one fences the earlier ones.
            TransactionRequest::Begin { producer: None, .. } => false,
            TransactionRequest::Begin { .. }
            | TransactionRequest::End { .. }
            | TransactionRequest::List { .. }
            | TransactionRequest::Describe { .. }
            | TransactionRequest::Join { .. }
            | TransactionRequest::WriteMarkers(_)
            | TransactionRequest::LocalStart { .. }
            | TransactionRequest::LeaderEpoch { .. } => true,
        },
        Request::Queue(request) => !matches!(
            **request,
            QueueRequest::Heartbeat { .. }
                | QueueRequest::Reset { .. }
                | QueueRequest::Redrive { .. }
        ),
        Request::Access(requested) => match requested.as_ref() {
            AccessAsk::ListUsers
            | AccessAsk::ChangePassword { .. }
            | AccessAsk::FindRules(_)
            | AccessAsk::Explain { .. } => true,
            // A retry would be rejected, or would report that nothing was removed.
            AccessAsk::CreateUser { .. }
            | AccessAsk::DeleteUser { .. }
            | AccessAsk::ExchangeRules { .. } => false,
        },
        // These requests read or set a state, so they are idempotent.
        Request::Cluster(
            ClusterAsk::Describe
            | ClusterAsk::Compare
            | ClusterAsk::Voters
            | ClusterAsk::Cordon { .. }
            | ClusterAsk::MoveReplica { .. }
            | ClusterAsk::Pin { .. }
            | ClusterAsk::Reassign { .. }
            | ClusterAsk::ElectPreferred { .. },
        ) => true,
        // A retry would be rejected because the change was already made.
        Request::Cluster(
            ClusterAsk::Unregister { .. }
            | ClusterAsk::AddVoter { .. }
            | ClusterAsk::RemoveVoter { .. },
        ) => false,
        Request::Group(request) => match request.as_ref() {
            GroupRequest::Commit(_)
            | GroupRequest::CommitInTransaction(_)
            | GroupRequest::FetchOffsets { .. }
            | GroupRequest::List
            | GroupRequest::ListAfter { .. }
            | GroupRequest::Describe { .. }
            | GroupRequest::DeleteOffsets { .. } => true,
            // A member retries its own heartbeat, with its current state.
            GroupRequest::Heartbeat(_) | GroupRequest::Delete { .. } => false,
        },
    }
}
