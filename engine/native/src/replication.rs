//! Replica streams from followers, served by this shard or forwarded to the one that they name.
//!
//! A forwarded stream has one bounded channel to the owner and one back, so a slow owner or
//! follower blocks only its own stream. Dropping either half ends the other.

use std::mem::take;
use std::rc::Rc;

use bytes::Bytes;
use futures_lite::future::{or, pending};
use millrace_model::{BrokerId, ErrorCode, ShardId};
use millrace_net::task_watch::{Work, named};
use millrace_net::transport::{RecvStream, SendStream};
use millrace_replication::Refusal;
use millrace_runtime::across;
use millrace_shard::partition::replicas::{
    self, Outgoing, StreamClass, StreamEnded, serve_replica_stream,
};
use millrace_shard::shard::Shard;
use millrace_wire::{ChunkQueue, ReplicaOpen, ReplicaRoute, StreamKind};

use super::connections::NativeConnection;
use super::stream::{AbortReason, Incoming, Opening, OpeningError, send_message, until_drain};
use super::{fail, peers, windows};

/// Chunks from the follower in transit between shards. Most are a single packet.
const CHUNKS_BETWEEN: usize = 16;

/// Writes of the owner in transit between shards. Later frames accumulate into the next write.
const WRITES_BETWEEN: usize = 2;

/// Serves the stream of an admitted follower until it ends or the shard drains.
pub(super) async fn serve(
    shard: Rc<Shard>,
    open: ReplicaOpen,
    incoming: impl replicas::Incoming,
    outgoing: impl Outgoing,
    rest: ChunkQueue,
) {
    let (context, partitions) = (Rc::clone(shard.replicas()), Rc::clone(&shard));
    let from = open.broker;
    let serving = async {
        serve_replica_stream(context, partitions, from, open, incoming, outgoing, rest).await;
        Ok(())
    };
    // The result is irrelevant: the follower sees the end of the stream.
    let _ended = until_drain(&shard, serving).await;
}

/// Confirms a route and forwards the replica stream that follows, until it ends or the shard drains.
pub(super) async fn serve_routed(
    shard: Rc<Shard>,
    known: &NativeConnection,
    route: ReplicaRoute,
    mut incoming: Incoming,
    mut send: SendStream,
    rest: ChunkQueue,
) {
    let serving = async {
        let from = known.broker();
        match confirm(&shard, from, route, &mut incoming, &mut send, rest).await {
            Ok((open, rest)) => {
                windows::widen_for_forwarding(&shard, known.connection());
                forward(&shard, route.shard, open, incoming.stream, send, rest).await;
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
    rest: ChunkQueue,
) -> Result<(ReplicaOpen, ChunkQueue), OpeningError> {
    if from.is_none() {
        return Err(OpeningError::Refused(peers::no_broker()));
    }
    if shard.all_shards().all(|it| it != route.shard) {
        let message = format!("this broker has no shard {}", route.shard);
        let refusal = Refusal::new(ErrorCode::InvalidRequest, message);
        return Err(OpeningError::Refused(refusal));
    }
    send_message(send, StreamKind::ReplicaRoute, &route).await?;
    let opened = Opening::next_message::<ReplicaOpen>(incoming, rest).await?;
    let (open, rest) = opened.ok_or(AbortReason::Gone)?;
    peers::admit(shard, from, open.cluster, open.broker).map_err(OpeningError::Refused)?;
    Ok((open, rest))
}

/// Starts the owner's half and passes bytes in both directions.
async fn forward(
    shard: &Rc<Shard>,
    owner: ShardId,
    open: ReplicaOpen,
    recv: RecvStream,
    send: SendStream,
    rest: ChunkQueue,
) {
    let (to_owner, chunks) = flume::bounded(CHUNKS_BETWEEN);
    let (writes, from_owner) = flume::bounded(WRITES_BETWEEN);
    let start = move |owner: Rc<Shard>| async move {
        let outgoing = ToFollower {
            shard: Rc::clone(&owner),
            writes,
            class: StreamClass::Live,
        };
        let incoming = FromFollower(chunks);
        let serving = serve(Rc::clone(&owner), open, incoming, outgoing, rest);
        owner.spawn_session(named(Work::Peers, Box::pin(serving)));
    };
    let stopped = send.stopped();
    // This ends the stream even if the owner hangs.
    let abandoned = async {
        let _ = stopped.await;
        Err(StreamEnded)
    };
    let starting = async {
        shard.on(owner, start).await.map_err(|_| StreamEnded)?;
        pending().await
    };
    let passing = or(pass_chunks(recv, to_owner), pass_writes(from_owner, send));
    let _ended = across(or(or(starting, passing), abandoned)).await;
}

async fn pass_chunks(
    mut from: impl replicas::Incoming,
    to: flume::Sender<Bytes>,
) -> Result<(), StreamEnded> {
    loop {
        let chunk = from.chunk().await?;
        to.send_async(chunk).await.map_err(|_| StreamEnded)?;
    }
}

async fn pass_writes(
    from: flume::Receiver<Write>,
    mut to: impl Outgoing,
) -> Result<(), StreamEnded> {
    let mut class = StreamClass::Live;
    while let Ok(mut write) = from.recv_async().await {
        if write.class != class {
            class = write.class;
            to.prioritize(class);
        }
        to.write(&mut write.chunks).await?;
    }
    Ok(())
}

/// One write of the owner, in lent pages.
struct Write {
    chunks: Vec<Bytes>,
    class: StreamClass,
}

/// The owner's receiving half of a forwarded stream.
struct FromFollower(flume::Receiver<Bytes>);

impl replicas::Incoming for FromFollower {
    async fn chunk(&mut self) -> Result<Bytes, StreamEnded> {
        across(self.0.recv_async()).await.map_err(|_| StreamEnded)
    }
}

/// The owner's sending half of a forwarded stream.
struct ToFollower {
    shard: Rc<Shard>,
    writes: flume::Sender<Write>,
    class: StreamClass,
}

impl Outgoing for ToFollower {
    async fn write(&mut self, chunks: &mut [Bytes]) -> Result<(), StreamEnded> {
        let chunks = chunks.iter_mut().map(take).collect();
        let write = Write {
            chunks: self.shard.lender().lend(chunks),
            class: self.class,
        };
        let sent = across(self.writes.send_async(write)).await;
        sent.map_err(|_| StreamEnded)
    }

    /// The stream ends when this half is dropped.
    fn finish(&mut self) {}

    fn prioritize(&mut self, class: StreamClass) {
        self.class = class;
    }
}
