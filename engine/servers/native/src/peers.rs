//! Streams from other brokers of the cluster: metadata quorum messages, controller requests and
//! inter-broker requests. The peer has already authenticated by certificate.

use std::rc::Rc;

use bytes::Bytes;
use millrace_controller::ControllerClient;
use millrace_model::{BrokerId, ClusterId, ErrorCode};
use millrace_net::transport::SendStream;
use millrace_operations::inter_broker_apis;
use millrace_operations::operations::Caller;
use millrace_replication::Rejection;
use millrace_replication::cluster::FoundingClaim;
use millrace_shard::refusal::wire_error;
use millrace_shard::shard::Shard;
use millrace_wire::{
    ChunkQueue, InterBrokerRequest, QuorumOpen, QuorumReader, Response, StreamKind,
};

use super::stream::{AbortReason, Incoming, finish, reject, reset, send_message, until_drain};

/// Checks the identity that a peer claims in a stream against the one that its connection
/// authenticated.
///
/// # Errors
/// The connection is not from a broker of this cluster, or is from a different broker.
pub(super) fn admit(
    shard: &Shard,
    authenticated: Option<BrokerId>,
    cluster: ClusterId,
    broker: BrokerId,
) -> Result<(), Rejection> {
    let local_cluster = shard.peers().map(|peers| peers.cluster());
    if authenticated.is_some()
        && local_cluster.is_some_and(|local_cluster| local_cluster != cluster)
    {
        let message = format!("this broker does not belong to cluster {cluster}");
        return Err(Rejection::new(ErrorCode::InconsistentClusterId, message));
    }
    match authenticated {
        Some(authenticated) if authenticated == broker => Ok(()),
        Some(authenticated) => {
            let message = format!(
                "the connection is authenticated as broker {authenticated}, not broker {broker}"
            );
            Err(Rejection::new(
                ErrorCode::ClusterAuthorizationFailed,
                message,
            ))
        }
        None => Err(not_a_broker()),
    }
}

/// Returns the error for a caller that is not a broker of this cluster.
pub(super) fn not_a_broker() -> Rejection {
    Rejection::new(
        ErrorCode::ClusterAuthorizationFailed,
        "only a broker of this cluster, authenticated by certificate, may send this request",
    )
}

/// Authorizes and handles an inter-broker request.
pub(super) async fn respond(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    request: InterBrokerRequest,
) -> Result<Response, Rejection> {
    caller.broker().ok_or_else(not_a_broker)?;
    inter_broker_apis::dispatch(shard, request)
        .await
        .map(Response::Text)
}

/// Hands the messages of a quorum stream to the controller until the peer ends it or the shard drains.
pub(super) async fn serve_quorum(
    shard: Rc<Shard>,
    open: QuorumOpen,
    mut incoming: Incoming,
    mut send: SendStream,
    buffered: ChunkQueue,
) {
    let from = open.broker;
    let claim = open.founding.as_ref().map(FoundingClaim::from_bytes);
    let receiving = receive(shard.controller(), from, claim, &mut incoming, buffered);
    match until_drain(&shard, receiving).await {
        Ok(()) => finish(&mut send).await,
        Err(AbortReason::Reset(code)) => {
            millrace_log::warn!(broker = %from, ?code, "invalid quorum messages");
            incoming.stop(code);
            reset(&mut send, code);
        }
        // The peer sends the remaining messages after this broker restarts.
        Err(AbortReason::Drain) => incoming.stop(ErrorCode::NotLeaderOrFollower),
        Err(AbortReason::Disconnected) => {}
    }
}

async fn receive(
    controller: &ControllerClient,
    from: BrokerId,
    claim: Option<FoundingClaim>,
    incoming: &mut Incoming,
    buffered: ChunkQueue,
) -> Result<(), AbortReason> {
    let mut reader = QuorumReader::new(buffered);
    loop {
        loop {
            match reader.next_message() {
                Ok(Some(message)) => controller.deliver(from, claim, message),
                Ok(None) => break,
                Err(error) => return Err(AbortReason::Reset(error.code())),
            }
        }
        // A started message must make progress; between messages the peer may be idle indefinitely.
        match reader.is_within_message() {
            true => incoming.watch.begin_once(),
            false => incoming.watch.finish(),
        }
        match incoming.chunk().await? {
            Some(chunk) => reader.push(chunk),
            None => return Ok(()),
        }
    }
}

/// Handles a request from another broker's controller.
pub(super) async fn serve_request(
    controller: ControllerClient,
    from: BrokerId,
    request: Vec<u8>,
    mut send: SendStream,
) {
    let response = match controller.serve(from, Bytes::from(request)).await {
        Ok(reply) => Response::Peer(reply.into()),
        Err(rejection) => Response::Error(wire_error(rejection)),
    };
    match send_message(&mut send, StreamKind::Control, &response).await {
        Ok(()) => finish(&mut send).await,
        Err(AbortReason::Reset(code)) => reset(&mut send, code),
        Err(AbortReason::Disconnected | AbortReason::Drain) => {}
    }
}

/// Rejects a peer's stream.
pub(super) async fn reject_early(
    incoming: &mut Incoming,
    send: &mut SendStream,
    rejection: Rejection,
) {
    millrace_log::warn!(refusal = %rejection, "rejected a stream from another broker");
    incoming.stop(rejection.code);
    reject(send, rejection).await;
}
