//! The native protocol over QUIC: control requests, and produce, consume and queue streams.
//!
//! Every stream is a task on its shard. A stream ends when the client ends it, its partition goes
//! away, the client stalls ([`millrace_shard::stall`]), or the broker shuts down. One stream never ends
//! another.

#![allow(missing_docs, reason = "only the broker uses this crate")]

mod access;
mod callers;
mod certificates;
mod channel_table;
mod channels;
mod claims;
mod cluster;
mod connections;
mod consume;
mod control;
mod delivery;
mod forward;
mod frames;
mod groups;
mod login;
mod metadata;
mod order;
mod packet_loss;
mod peers;
mod produce;
mod queues;
mod quotas;
mod replication;
mod share_session;
mod stream;
mod stream_limit;
mod transactions;
mod windows;

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::{or, pending};
use millrace_model::ErrorCode;
use millrace_net::ShardEndpoint;
use millrace_net::task_watch::{Work, named};
use millrace_net::transport::{Connection, RecvStream, SendStream};
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_security::requirements::NativeApi;
use millrace_shard::metrics::{Counter, Gauge};
use millrace_shard::shard::Shard;
use millrace_wire::{
    ChunkQueue, ConsumeChannelsOpen, ConsumeOpen, DecodeError, InterBrokerRequest,
    ProduceChannelsOpen, ProduceOpen, QueueOpen, QuorumOpen, ReplicaOpen, ReplicaRoute, Request,
    StreamKind, TransactionalProduceOpen,
};

use callers::{CallerState, StreamPermission};
use connections::NativeConnection;
use order::{Place, RequestOrder};
use quotas::{Direction, QuotaMeter};
use stream::{AbortReason, ConnectionBudgets, Incoming, Opening, OpeningError, reject, reset};
use stream_limit::StreamLimit;

pub use connections::NativeConnections;
pub use windows::transport_limits;

/// See `millrace_log`.
const LOG_TARGET: &str = "millrace_engine::native";

/// Maximum concurrent streams per shard; further ones get a throttling error. An idle stream costs
/// a few KiB, so this bounds their total to a few hundred MiB.
const MAX_STREAMS: usize = 64 * 1024;

/// Starts the task that accepts connections until the endpoint closes or the shard drains.
pub fn serve(shard: &Rc<Shard>, endpoint: ShardEndpoint) {
    shard.spawn(accept_connections(Rc::clone(shard), endpoint));
}

async fn accept_connections(shard: Rc<Shard>, endpoint: ShardEndpoint) {
    while let Some(connection) = endpoint.accept().await {
        shard.metrics().count(Counter::ConnectionsOpened);
        shard.spawn(serve_connection(Rc::clone(&shard), connection));
    }
}

async fn serve_connection(shard: Rc<Shard>, connection: Connection) {
    shard.metrics().increase(Gauge::Connections, 1);
    let budgets = ConnectionBudgets::new(&shard);
    let mut stream_limit = StreamLimit::new();
    let authenticated_broker = shard
        .peers()
        .and_then(|peers| peers.authenticated_broker(&connection));
    if authenticated_broker.is_some() {
        windows::widen_for_peer(&connection);
    }
    let state = shard
        .service::<NativeConnections>()
        .add(&connection, authenticated_broker);
    state.login().identify(&shard, &connection);
    let order = Rc::<RequestOrder>::default();
    while let Ok((send, recv)) = connection.accept_bi().await {
        if shard.draining().raised().is_some() {
            reject_early(send, recv, ErrorCode::NotLeaderOrFollower);
            continue;
        }
        if shard.sessions() >= MAX_STREAMS {
            reject_early(send, recv, ErrorCode::ThrottlingQuotaExceeded);
            continue;
        }
        if callers::is_unauthenticated(&shard, &state) {
            state.wait_for_stream_slot().await;
        }
        let stream_guard = stream_limit.count_stream(&connection);
        state.on_stream_opened();
        // A broker forwards the requests of many clients, and orders its own.
        let place = authenticated_broker.is_none().then(|| order.enter());
        let state = Rc::clone(&state);
        let (serving_shard, budgets) = (Rc::clone(&shard), budgets.clone());
        shard.spawn_session(async move {
            let _stream_guard = stream_guard;
            serve_stream(serving_shard, &state, place, send, recv, budgets).await;
            state.on_stream_closed();
        });
    }
    shard.metrics().decrease(Gauge::Connections, 1);
}

fn reject_early(mut send: SendStream, mut recv: RecvStream, code: ErrorCode) {
    let code = stream::application_code(code);
    // Errors mean that the stream has already ended.
    let _ = recv.stop(code);
    let _ = send.reset(code);
}

/// Serves one stream. Each kind of session is boxed separately: in a single future, all would take
/// the size of the largest several times over, because each enclosing future reserves space for it
/// twice.
async fn serve_stream(
    shard: Rc<Shard>,
    connection: &NativeConnection,
    mut place: Option<Place>,
    mut send: SendStream,
    recv: RecvStream,
    budgets: ConnectionBudgets,
) {
    let mut incoming = Incoming::new(&shard, connection.connection(), recv, budgets);
    let is_unauthenticated = callers::is_unauthenticated(&shard, connection);
    let timeout = async {
        match is_unauthenticated {
            true => sleep(UNAUTHENTICATED_TIMEOUT).await,
            false => pending().await,
        }
        Err(OpeningError::Ended(AbortReason::Reset(
            ErrorCode::RequestTimedOut,
        )))
    };
    let opened = or(open(&mut incoming, is_unauthenticated), timeout).await;
    connection.on_opening_finished();
    let opened = match opened {
        Ok(opened) => opened,
        Err(error) => {
            drop(place);
            return fail(error, &mut incoming, &mut send).await;
        }
    };
    place.take_if(|_| !matches!(opened, Opened::Control(_)));
    if opened.needs_current_metadata()
        && let Err(rejection) = match connection.broker() {
            Some(_) => shard.check_joined(),
            None => callers::check_secured(&shard).await,
        }
    {
        incoming.stop(rejection.code);
        return reject(&mut send, rejection).await;
    }
    if let (Some(waiting), Opened::Control((request, _))) = (&mut place, &opened)
        && let Err(rejection) = waiting
            .wait_for_turn(claims::of(&shard, request), &send)
            .await
    {
        drop(place);
        incoming.stop(rejection.code);
        return reject(&mut send, rejection).await;
    }
    // Look up permissions only now: they may be revoked while the opening message is awaited.
    let state = CallerState::of(&shard, connection);
    let caller = state.caller();
    if let Err(rejection) = shard.check_joined()
        && opened.alters_cluster()
        && callers::may_be_restricted(&shard, &caller)
    {
        incoming.stop(rejection.code);
        return reject(&mut send, rejection).await;
    }
    if is_unauthenticated
        && matches!(
            opened,
            Opened::ProduceChannels(_) | Opened::ConsumeChannels(_)
        )
    {
        // Such a stream names no topic yet, and would stay open.
        let rejection = Rejection::new(
            ErrorCode::TopicAuthorizationFailed,
            "the client has not logged in",
        );
        incoming.stop(rejection.code);
        return reject(&mut send, rejection).await;
    }
    if let Some(permission) = opened.required_permission()
        && let Err(rejection) = permission.check(&shard, &caller)
    {
        incoming.stop(rejection.code);
        return reject(&mut send, rejection).await;
    }
    match opened {
        Opened::Control((request, _)) => match (request, caller.broker()) {
            (Request::Peer(request), Some(from)) => {
                let controller = shard.controller().clone();
                let responding = peers::serve_request(controller, from, request, send);
                named(Work::Peers, Box::pin(responding)).await;
            }
            (request, _) => {
                connection.record_request(&request);
                let responding = control::serve(shard, caller, connection, request, place, send);
                named(Work::Control, Box::pin(responding)).await;
            }
        },
        Opened::InterBroker((request, _)) => {
            let responding = async {
                let response = peers::respond(&shard, &caller, request).await;
                control::respond(&shard, response, send).await;
            };
            named(Work::Control, Box::pin(responding)).await;
        }
        Opened::Produce((open, buffered)) => {
            let activity = Work::Produce.on(open.log());
            let quota = QuotaMeter::of(&shard, connection, &caller, Direction::In);
            let serving = produce::serve(shard, caller, quota, open, incoming, send, buffered);
            named(activity, Box::pin(serving)).await;
        }
        Opened::Consume((open, _), kind) => {
            let activity = Work::Consume.on(open.log);
            let quota = QuotaMeter::of(&shard, connection, &caller, Direction::Out);
            let serving = consume::serve(shard, caller, quota, open, kind, incoming, send);
            named(activity, Box::pin(serving)).await;
        }
        Opened::ProduceChannels(open) => {
            let quota = QuotaMeter::of(&shard, connection, &caller, Direction::In);
            let serving = produce::channels::serve(shard, connection, quota, open, incoming, send);
            named(Work::Produce, Box::pin(serving)).await;
        }
        Opened::ConsumeChannels(open) => {
            let quota = QuotaMeter::of(&shard, connection, &caller, Direction::Out);
            let serving = consume::channels::serve(shard, connection, quota, open, incoming, send);
            named(Work::Consume, Box::pin(serving)).await;
        }
        Opened::Queue((open, buffered)) => {
            let serving = share_session::serve(shard, connection, open, incoming, send, buffered);
            named(Work::Consume, Box::pin(serving)).await;
        }
        Opened::Quorum((open, buffered)) => {
            match peers::admit(&shard, caller.broker(), open.cluster, open.broker) {
                Ok(()) => {
                    let serving = peers::serve_quorum(shard, open, incoming, send, buffered);
                    named(Work::Peers, Box::pin(serving)).await;
                }
                Err(rejection) => peers::reject_early(&mut incoming, &mut send, rejection).await,
            }
        }
        Opened::ReplicaRoute((route, buffered)) => {
            let serving =
                replication::serve_routed(shard, connection, route, incoming, send, buffered);
            named(Work::Peers, Box::pin(serving)).await;
        }
        Opened::Replicate((open, buffered)) => {
            match peers::admit(&shard, caller.broker(), open.cluster, open.broker) {
                Ok(()) => {
                    let loss = packet_loss::LossReports::default();
                    let recv = loss.measure(incoming.stream, connection.connection(), open.broker);
                    let serving =
                        replication::serve(shard, open, loss.deliver(recv), send, buffered);
                    named(Work::Peers, Box::pin(serving)).await;
                }
                Err(rejection) => peers::reject_early(&mut incoming, &mut send, rejection).await,
            }
        }
    }
}

/// Maximum message size for a client that has yet to authenticate.
const MAX_UNAUTHENTICATED_MESSAGE: u32 = 64 << 10;

/// Time for such a client to send a stream's opening message. Equal to the Kafka login timeout.
const UNAUTHENTICATED_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads a stream's opening message.
async fn open(incoming: &mut Incoming, is_unauthenticated: bool) -> Result<Opened, OpeningError> {
    let (opening, preface) = Opening::read_preface(incoming).await?;
    if is_unauthenticated && preface.message_len > MAX_UNAUTHENTICATED_MESSAGE {
        let message = "unauthenticated clients may send only short messages";
        let rejection = Rejection::new(ErrorCode::ClusterAuthorizationFailed, message);
        return Err(OpeningError::Rejected(rejection));
    }
    Ok(match preface.kind {
        StreamKind::Control => Opened::Control(opening.message(incoming).await?),
        StreamKind::InterBroker => Opened::InterBroker(opening.message(incoming).await?),
        StreamKind::Produce => {
            let (open, buffered) = opening.message::<ProduceOpen>(incoming).await?;
            Opened::Produce((open.into(), buffered))
        }
        StreamKind::ProduceInTransaction => {
            let opened = opening.message::<TransactionalProduceOpen>(incoming);
            let (open, buffered) = opened.await?;
            Opened::Produce((open.into(), buffered))
        }
        StreamKind::Consume
        | StreamKind::ConsumeReplica
        | StreamKind::ConsumeUncommitted
        | StreamKind::ConsumeReplicaUncommitted => {
            Opened::Consume(opening.message(incoming).await?, preface.kind)
        }
        StreamKind::ProduceChannels => Opened::ProduceChannels(opening.message(incoming).await?),
        StreamKind::ConsumeChannels => Opened::ConsumeChannels(opening.message(incoming).await?),
        StreamKind::Queue => Opened::Queue(opening.message(incoming).await?),
        StreamKind::Quorum => Opened::Quorum(opening.message(incoming).await?),
        StreamKind::ReplicaRoute => Opened::ReplicaRoute(opening.message(incoming).await?),
        StreamKind::Replicate => Opened::Replicate(opening.message(incoming).await?),
    })
}

/// A stream's opening message and the bytes that followed it.
enum Opened {
    Control((Request, ChunkQueue)),
    InterBroker((InterBrokerRequest, ChunkQueue)),
    Produce((produce::StreamRequest, ChunkQueue)),
    Consume((ConsumeOpen, ChunkQueue), StreamKind),
    ProduceChannels((ProduceChannelsOpen, ChunkQueue)),
    ConsumeChannels((ConsumeChannelsOpen, ChunkQueue)),
    Queue((QueueOpen, ChunkQueue)),
    Quorum((QuorumOpen, ChunkQueue)),
    ReplicaRoute((ReplicaRoute, ChunkQueue)),
    Replicate((ReplicaOpen, ChunkQueue)),
}

impl Opened {
    /// Returns the permission that a produce or consume stream needs.
    fn required_permission(&self) -> Option<StreamPermission<'_>> {
        match self {
            Self::Produce((requested, _)) => Some(requested.required_permission()),
            Self::Consume((open, _), _) => Some(consume::required_permission(open)),
            Self::Control(_)
            | Self::InterBroker(_)
            | Self::ProduceChannels(_)
            | Self::ConsumeChannels(_)
            | Self::Queue(_)
            | Self::Quorum(_)
            | Self::ReplicaRoute(_)
            | Self::Replicate(_) => None,
        }
    }

    fn alters_cluster(&self) -> bool {
        let Self::Control((request, _)) = self else {
            return false;
        };
        NativeApi::for_request(request) == NativeApi::AlterCluster
    }

    /// Returns whether the response needs an up-to-date metadata image.
    fn needs_current_metadata(&self) -> bool {
        match self {
            Self::Control((request, _)) => match request {
                Request::Cluster(_)
                | Request::Login(_)
                | Request::Introduce { .. }
                | Request::Metrics
                | Request::Observe { .. }
                | Request::Peer(_) => false,
                // Clients request an empty topic list only to identify the broker.
                Request::Metadata { topics } => {
                    topics.as_ref().is_none_or(|names| !names.is_empty())
                }
                _ => true,
            },
            Self::Produce(_)
            | Self::Consume(..)
            | Self::ProduceChannels(_)
            | Self::ConsumeChannels(_)
            | Self::Queue(_) => true,
            Self::InterBroker(_) | Self::Quorum(_) | Self::ReplicaRoute(_) | Self::Replicate(_) => {
                false
            }
        }
    }
}

/// Ends a stream that failed to open.
async fn fail(error: OpeningError, incoming: &mut Incoming, send: &mut SendStream) {
    match error {
        OpeningError::Ended(AbortReason::Reset(code)) => {
            incoming.stop(code);
            reset(send, code);
        }
        OpeningError::Ended(AbortReason::Disconnected | AbortReason::Drain) => {}
        OpeningError::Malformed(error) => {
            incoming.stop(error.code());
            reject(send, malformed(&error)).await;
        }
        OpeningError::Rejected(rejection) => {
            incoming.stop(rejection.code);
            reject(send, rejection).await;
        }
    }
}

fn malformed(error: &DecodeError) -> Rejection {
    Rejection::new(error.code(), error.to_string())
}
