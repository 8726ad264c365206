//! Replica streams from followers, served by this shard or forwarded to the one that they name.

use std::rc::Rc;

use millrace_model::{BrokerId, ErrorCode};
use millrace_net::task_watch::{Work, named};
use millrace_net::transport::SendStream;
use millrace_replication::Rejection;
use millrace_shard::partition::replicas::{self, Outgoing, serve_replica_stream};
use millrace_shard::shard::Shard;
use millrace_wire::{ChunkQueue, ReplicaOpen, ReplicaRoute, StreamKind};

use super::connections::NativeConnection;
use super::packet_loss::LossReports;
use super::stream::{AbortReason, Incoming, Opening, OpeningError, send_message, until_drain};
use super::{fail, forward, peers, windows};

/// Serves the stream of an admitted follower until it ends or the shard drains.
pub(super) async fn serve(
    shard: Rc<Shard>,
    open: ReplicaOpen,
    incoming: impl replicas::Incoming,
    outgoing: impl Outgoing,
    buffered: ChunkQueue,
) {
    let (context, partitions) = (Rc::clone(shard.replicas()), Rc::clone(&shard));
    let from = open.broker;
    let serving = async {
        serve_replica_stream(
            context, partitions, from, open, incoming, outgoing, buffered,
        )
        .await;
        Ok(())
    };
    // The result is irrelevant: the follower sees the end of the stream.
    let _ended = until_drain(&shard, serving).await;
}

/// Confirms a route and forwards the replica stream that follows, until it ends or the shard drains.
pub(super) async fn serve_routed(
    shard: Rc<Shard>,
    state: &NativeConnection,
    route: ReplicaRoute,
    mut incoming: Incoming,
    mut send: SendStream,
    buffered: ChunkQueue,
) {
    let serving = async {
        let from = state.broker();
        match confirm(&shard, from, route, &mut incoming, &mut send, buffered).await {
            Ok((open, buffered)) => {
                windows::widen_for_forwarding(&shard, state.connection());
                let loss = LossReports::default();
                let recv = loss.measure(incoming.stream, state.connection(), open.broker);
                // A follower that avoids a hung shard may enter at the owner itself.
                if route.shard == shard.id() {
                    Box::pin(serve(
                        Rc::clone(&shard),
                        open,
                        loss.deliver(recv),
                        send,
                        buffered,
                    ))
                    .await;
                } else {
                    let on_owner = move |owner, recv, send| {
                        named(
                            Work::Peers,
                            Box::pin(serve(owner, open, loss.deliver(recv), send, buffered)),
                        )
                    };
                    forward::replica::relay(&shard, route.shard, recv, send, on_owner).await;
                }
            }
            Err(error) => fail(error, &mut incoming, &mut send).await,
        }
        Ok(())
    };
    let _ended = until_drain(&shard, serving).await;
}

/// Checks and confirms a route, and then reads and checks the opening of the replica stream.
async fn confirm(
    shard: &Shard,
    from: Option<BrokerId>,
    route: ReplicaRoute,
    incoming: &mut Incoming,
    send: &mut SendStream,
    buffered: ChunkQueue,
) -> Result<(ReplicaOpen, ChunkQueue), OpeningError> {
    if from.is_none() {
        return Err(OpeningError::Rejected(peers::not_a_broker()));
    }
    if shard.all_shards().all(|it| it != route.shard) {
        let message = format!("this broker has no shard {}", route.shard);
        let rejection = Rejection::new(ErrorCode::InvalidRequest, message);
        return Err(OpeningError::Rejected(rejection));
    }
    send_message(send, StreamKind::ReplicaRoute, &route).await?;
    let opened = Opening::next_message::<ReplicaOpen>(incoming, buffered).await?;
    let (open, buffered) = opened.ok_or(AbortReason::Disconnected)?;
    peers::admit(shard, from, open.cluster, open.broker).map_err(OpeningError::Rejected)?;
    Ok((open, buffered))
}
