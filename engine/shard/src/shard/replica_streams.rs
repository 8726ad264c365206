//! Opens replica streams over max(N, M) connections between brokers of N and M shards.
//!
//! Each shard of the larger broker is paired with one shard of the smaller broker. A stream for any
//! other shard of the leader enters at a paired one, which forwards it. If one count divides the
//! other, every partition lies on a pair and nothing is forwarded.

use bytes::Bytes;
use millrace_model::{BrokerId, ShardCount, ShardId};
use millrace_net::TransportLimits;
use millrace_net::transport::{RecvStream, SendStream};
use millrace_wire::{MessageReader, ReplicaRoute, StreamKind, encode};

use crate::partition::replicas::{Incoming, Outgoing, StreamEnded, chunk_with_timeout};
use crate::peers::{PeerConnection, Peers};

type Halves = (PeerStream<SendStream>, PeerStream<RecvStream>);

/// The shards at the two ends of a replica stream.
#[derive(Clone, Copy)]
pub(super) struct StreamEnds {
    pub(super) follower: ShardId,
    pub(super) follower_shards: ShardCount,
    pub(super) leader: ShardId,
    pub(super) leader_shards: ShardCount,
}

impl StreamEnds {
    /// Returns the leader's shard whose connection carries the stream.
    fn entry(self) -> ShardId {
        let (step, shards) = (self.follower_shards.get(), self.leader_shards.get());
        let first = self.follower.0 % shards;
        let paired = (shards - first).div_ceil(step);
        ShardId(first + step * (self.leader.0 / step % paired))
    }
}

impl Peers {
    /// Opens a replica stream to a shard of `broker`, or describes why that failed.
    pub(super) async fn replica_stream(
        &self,
        broker: BrokerId,
        ends: StreamEnds,
    ) -> Result<Halves, String> {
        if ends.entry() != ends.leader
            && let Some(halves) = Box::pin(self.forwarded_stream(broker, ends)).await?
        {
            return Ok(halves);
        }
        self.stream(broker, ends.leader).await
    }

    /// Returns `None` if the broker rejects the route, as earlier releases do.
    async fn forwarded_stream(
        &self,
        broker: BrokerId,
        ends: StreamEnds,
    ) -> Result<Option<Halves>, String> {
        let (entry, shards) = (ends.entry(), ends.leader_shards.get());
        let (mut send, mut recv) = match self.stream(broker, entry).await {
            Ok(halves) => halves,
            // A hung shard must not block the partitions of the others.
            Err(_) => self.stream(broker, ShardId((entry.0 + 1) % shards)).await?,
        };
        let route = ReplicaRoute { shard: ends.leader };
        let confirmed = request_route(route, &mut send, &mut recv).await;
        if !confirmed.map_err(|_| "the stream ended before its route was confirmed")? {
            return Ok(None);
        }
        // Streams that wait for the disk must not use up the window of the others.
        let window = TransportLimits::peer().connection_window * u32::from(shards);
        recv.connection.set_receive_window(window.into());
        Ok(Some((send, recv)))
    }

    async fn stream(&self, broker: BrokerId, shard: ShardId) -> Result<Halves, String> {
        let connection = self.connection(broker, shard).await;
        let connection = connection.map_err(|error| error.to_string())?;
        let opened = connection.open_bi().await;
        let (send, recv) = opened.map_err(|error| error.to_string())?;
        let send = PeerStream {
            stream: send,
            connection: connection.clone(),
        };
        let recv = PeerStream {
            stream: recv,
            connection,
        };
        Ok((send, recv))
    }
}

/// Returns whether the leader confirms the route. It sends nothing more until the stream is opened.
async fn request_route(
    route: ReplicaRoute,
    send: &mut impl Outgoing,
    recv: &mut impl Incoming,
) -> Result<bool, StreamEnded> {
    let request = encode(StreamKind::ReplicaRoute, &route).expect("a route is one byte long");
    send.write(&mut [request]).await?;
    let mut reader = MessageReader::default();
    loop {
        reader.push(chunk_with_timeout(recv).await?);
        let preface = reader.preface().map_err(|_| StreamEnded)?;
        if preface.is_some_and(|it| it.kind != StreamKind::ReplicaRoute) {
            return Ok(false);
        }
        if let Some(confirmed) = reader.message::<ReplicaRoute>().map_err(|_| StreamEnded)? {
            return Ok(confirmed == route);
        }
    }
}

/// One half of a stream to a peer. It keeps the connection alive.
pub(super) struct PeerStream<S> {
    stream: S,
    connection: PeerConnection,
}

impl Incoming for PeerStream<RecvStream> {
    async fn chunk(&mut self) -> Result<Bytes, StreamEnded> {
        self.stream.chunk().await
    }

    async fn chunks(&mut self, chunks: &mut [Bytes]) -> Result<usize, StreamEnded> {
        self.stream.chunks(chunks).await
    }
}

impl Outgoing for PeerStream<SendStream> {
    async fn write(&mut self, chunks: &mut [Bytes]) -> Result<(), StreamEnded> {
        Outgoing::write(&mut self.stream, chunks).await
    }

    fn finish(&mut self) {
        Outgoing::finish(&mut self.stream);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_larger_shard_count_is_the_number_of_connections() {
        let counts = || (1..=16).chain([48, 64, 254, 255]);
        for (n, m) in counts().flat_map(|n| counts().map(move |m| (n, m))) {
            let mut connections = BTreeSet::new();
            let shards = (0..n).cycle().zip((0..m).cycle());
            for (follower, leader) in shards.take(usize::from(n) * usize::from(m)) {
                let ends = StreamEnds {
                    follower: ShardId(follower),
                    follower_shards: ShardCount::new(n).expect("not zero"),
                    leader: ShardId(leader),
                    leader_shards: ShardCount::new(m).expect("not zero"),
                };
                let entry = ends.entry().0;
                assert!(entry < m, "{n} and {m}");
                if n.max(m).is_multiple_of(n.min(m)) {
                    assert_eq!(entry, leader, "{n} and {m}");
                }
                connections.insert((follower, entry));
            }
            assert_eq!(connections.len(), usize::from(n.max(m)), "{n} and {m}");
        }
    }
}
