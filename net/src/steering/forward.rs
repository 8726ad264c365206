//! Forwards datagrams that arrived on the wrong shard's socket.
//!
//! This is the slow path: each datagram is counted, copied and sent over a bounded channel. With
//! kernel steering, few datagrams take it, such as those that arrive between binding the sockets
//! and attaching the BPF program.

use super::cid::shard_of;
use crate::runtime::{DatagramCounters, add};
use bytes::BytesMut;
use millrace_model::{ShardCount, ShardId};
use millrace_runtime::across;
use quinn::udp::RecvMeta;
use std::rc::Rc;

/// Maximum length of a forwarded datagram. Peers are told not to exceed it.
const MAX_DATAGRAM_LEN: usize = millrace_wire::MAX_DATAGRAM_LEN as usize;

/// Capacity of a shard's channel in datagrams, or about 6 MiB. Excess datagrams are dropped and QUIC
/// retransmits them.
const FORWARD_QUEUE: usize = 1024;

/// A datagram, and the description of the message that it was part of.
type ForwardedDatagram = (BytesMut, RecvMeta);

/// One shard's ends of the forwarding channels. The main thread creates them and passes them to
/// each shard's endpoint.
#[derive(Debug)]
pub struct Forwarding {
    shard: ShardId,
    incoming: flume::Receiver<ForwardedDatagram>,
    outgoing: Vec<flume::Sender<ForwardedDatagram>>,
}

impl Forwarding {
    /// Creates the channels between `shards` shards and returns each shard's ends, in shard order.
    #[must_use]
    pub fn between(shards: ShardCount) -> Vec<Self> {
        let channels = (0..shards.get()).map(|_| flume::bounded(FORWARD_QUEUE));
        let (outgoing, incoming): (Vec<_>, Vec<_>) = channels.unzip();
        let for_shard = |(incoming, shard)| Self {
            shard: ShardId(shard),
            incoming,
            outgoing: outgoing.clone(),
        };
        incoming.into_iter().zip(0..).map(for_shard).collect()
    }

    /// Returns the shard that owns these ends.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Returns the number of connected shards.
    #[must_use]
    pub fn shards(&self) -> ShardCount {
        u8::try_from(self.outgoing.len())
            .ok()
            .and_then(ShardCount::new)
            .expect("the shard count must be from 1 to 255")
    }

    /// Returns the two directions, which count their datagrams in `counters`.
    pub(crate) fn split(self, counters: Rc<DatagramCounters>) -> (Router, Forwarded) {
        let router = Router {
            shard: self.shard,
            shards: self.shards(),
            outgoing: self.outgoing,
            counters: Rc::clone(&counters),
        };
        (router, Forwarded(self.incoming, counters))
    }
}

/// Sends datagrams to the shards that own their connections.
pub(crate) struct Router {
    shard: ShardId,
    shards: ShardCount,
    outgoing: Vec<flume::Sender<ForwardedDatagram>>,
    counters: Rc<DatagramCounters>,
}

/// The datagrams that other shards have received for this one.
pub(crate) struct Forwarded(flume::Receiver<ForwardedDatagram>, Rc<DatagramCounters>);

impl Router {
    /// Returns whether a datagram belongs to this shard. Otherwise it is forwarded or dropped.
    pub(crate) fn keeps(&self, datagram: &[u8], meta: &RecvMeta) -> bool {
        let counter = match shard_of(datagram, self.shards) {
            Some(shard) if shard == self.shard => return true,
            Some(shard) if datagram.len() <= MAX_DATAGRAM_LEN => {
                match self.outgoing[usize::from(shard.0)].try_send((datagram.into(), *meta)) {
                    Ok(()) => &self.counters.forwarded_out,
                    Err(_) => &self.counters.dropped_full,
                }
            }
            _ => &self.counters.garbage,
        };
        add(counter, 1);
        false
    }
}

impl Forwarded {
    /// Waits for the next datagram. Returns `None` once no router is left, including this shard's.
    pub(crate) async fn next(&self) -> Option<ForwardedDatagram> {
        let datagram = across(self.0.recv_async()).await.ok()?;
        add(&self.1.forwarded_in, 1);
        Some(datagram)
    }
}

#[cfg(test)]
mod tests {
    use quinn::udp::EcnCodepoint;

    use super::*;

    /// A datagram with a short header for the connection id byte `cid`.
    fn datagram(cid: u8, len: usize) -> Vec<u8> {
        let mut bytes = vec![cid; len];
        bytes[0] = 0x40;
        bytes
    }

    /// Returns the router of the first of two shards, and the channel of the second.
    fn router() -> (Router, flume::Receiver<ForwardedDatagram>) {
        let mut ends = Forwarding::between(ShardCount::new(2).expect("two"));
        let incoming = ends.remove(1).incoming;
        (ends.remove(0).split(Rc::default()).0, incoming)
    }

    #[test]
    fn only_the_datagrams_of_other_shards_are_forwarded() {
        let (router, incoming) = router();
        let meta = RecvMeta {
            addr: ([127, 0, 0, 1], 9).into(),
            ecn: Some(EcnCodepoint::Ce),
            ..RecvMeta::default()
        };
        let kept = [1, 2, 3, 4].map(|cid| router.keeps(&datagram(cid, 100), &meta));
        assert_eq!(kept, [false, true, false, true]);
        for cid in [1, 3] {
            let (bytes, forwarded) = incoming.try_recv().unwrap();
            assert_eq!(bytes, datagram(cid, 100));
            assert_eq!((forwarded.addr, forwarded.ecn), (meta.addr, meta.ecn));
        }
        assert_eq!(router.counters.forwarded_out.get(), 2);
    }

    #[test]
    fn non_quic_datagrams_are_dropped() {
        let (router, incoming) = router();
        for bytes in [vec![], datagram(2, 20), datagram(1, MAX_DATAGRAM_LEN + 1)] {
            assert!(!router.keeps(&bytes, &RecvMeta::default()));
        }
        assert_eq!(router.counters.garbage.get(), 3);
        assert!(incoming.is_empty());
    }

    #[test]
    fn a_full_queue_drops() {
        let (router, _incoming) = router();
        for _ in 0..FORWARD_QUEUE + 5 {
            router.keeps(&datagram(1, 100), &RecvMeta::default());
        }
        assert_eq!(router.counters.forwarded_out.get(), FORWARD_QUEUE as u64);
        assert_eq!(router.counters.dropped_full.get(), 5);
    }
}
