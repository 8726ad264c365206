//! Forwards datagrams that arrived on the wrong shard's socket.
//!
//! This is the slow path: each datagram is counted, copied and sent over a bounded channel. With
//! kernel steering, few datagrams take it, such as those that arrive between binding the sockets
//! and attaching the BPF program.

use super::cid::shard_of;
use crate::runtime::{DatagramCounters, add};
use crate::task_watch::{Work, named};
use bytes::Bytes;
use millrace_model::{ShardCount, ShardId};
use millrace_runtime::{Class, Task, across, spawn};
use quinn::udp::{EcnCodepoint, RecvMeta};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::IoSliceMut;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::task::Waker;

/// Maximum length of a forwarded datagram. Peers are told not to exceed it, and it fits in every
/// receive buffer.
const MAX_DATAGRAM_LEN: usize = millrace_wire::MAX_DATAGRAM_LEN as usize;

/// Capacity of a shard's channel and of its inbox, in datagrams; together at most 6 MiB per shard.
/// Excess datagrams are dropped and QUIC retransmits them.
const FORWARD_QUEUE: usize = 512;

/// A datagram being forwarded to its shard.
#[derive(Debug)]
struct ForwardedDatagram {
    from: SocketAddr,
    to: Option<IpAddr>,
    ecn: Option<EcnCodepoint>,
    datagram: Bytes,
}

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

    /// Starts receiving forwarded datagrams on the current shard, and returns the route for its
    /// socket.
    pub(crate) fn start(self, counters: Rc<DatagramCounters>) -> Route {
        let shards = self.shards();
        let peers = ForwardPeers {
            shard: self.shard,
            shards,
            outgoing: self.outgoing,
        };
        let inbox = Rc::new(ForwardInbox::new(counters));
        let receive = named(Work::Quic, receive(self.incoming, Rc::clone(&inbox)));
        let receiver = spawn(Class::Foreground, receive);
        Route {
            peers,
            inbox,
            _receiver: receiver,
        }
    }
}

/// A socket's link to the other shards. Dropping it stops the receiving task.
pub(crate) struct Route {
    pub(crate) peers: ForwardPeers,
    pub(crate) inbox: Rc<ForwardInbox>,
    _receiver: Task<()>,
}

/// The senders for other shards' datagrams.
pub(crate) struct ForwardPeers {
    shard: ShardId,
    shards: ShardCount,
    outgoing: Vec<flume::Sender<ForwardedDatagram>>,
}

impl ForwardPeers {
    /// Forwards other shards' datagrams from `buffer`, compacts the rest and returns its length.
    ///
    /// One message may contain datagrams of several connections from the same client, which may
    /// belong to different shards.
    pub(crate) fn retain_local(
        &self,
        buffer: &mut [u8],
        meta: &RecvMeta,
        counters: &DatagramCounters,
    ) -> usize {
        let stride = meta.stride.max(1);
        let mut retained_len = 0;
        for start in (0..meta.len).step_by(stride) {
            let end = meta.len.min(start + stride);
            match shard_of(&buffer[start..end], self.shards) {
                Some(shard) if shard == self.shard => {
                    if retained_len != start {
                        buffer.copy_within(start..end, retained_len);
                    }
                    retained_len += end - start;
                }
                Some(shard) => self.forward(shard, &buffer[start..end], meta, counters),
                None => add(&counters.garbage, 1),
            }
        }
        if meta.len == 0 {
            add(&counters.garbage, 1);
        }
        retained_len
    }

    fn forward(&self, to: ShardId, data: &[u8], meta: &RecvMeta, counters: &DatagramCounters) {
        if data.len() > MAX_DATAGRAM_LEN {
            return add(&counters.garbage, 1);
        }
        let forwarded = ForwardedDatagram {
            from: meta.addr,
            to: meta.dst_ip,
            ecn: meta.ecn,
            datagram: Bytes::copy_from_slice(data),
        };
        match self.outgoing[usize::from(to.0)].try_send(forwarded) {
            Ok(()) => add(&counters.forwarded_out, 1),
            Err(_) => add(&counters.dropped_full, 1),
        }
    }
}

/// Forwarded datagrams waiting for this shard's endpoint. The inbox sits between the channel and
/// the socket so that a receive checks only a plain queue.
pub(crate) struct ForwardInbox {
    waiting: RefCell<VecDeque<ForwardedDatagram>>,
    waker: RefCell<Option<Waker>>,
    counters: Rc<DatagramCounters>,
}

impl ForwardInbox {
    fn new(counters: Rc<DatagramCounters>) -> Self {
        Self {
            waiting: RefCell::default(),
            waker: RefCell::default(),
            counters,
        }
    }

    /// Registers the task to wake when a datagram arrives.
    pub(crate) fn register_waker(&self, waker: &Waker) {
        let mut registered = self.waker.borrow_mut();
        if !registered
            .as_ref()
            .is_some_and(|registered| registered.will_wake(waker))
        {
            *registered = Some(waker.clone());
        }
    }

    /// Moves waiting datagrams into `buffers` and returns the number of buffers filled.
    pub(crate) fn take(&self, buffers: &mut [IoSliceMut<'_>], metas: &mut [RecvMeta]) -> usize {
        let mut waiting = self.waiting.borrow_mut();
        let count = waiting.len().min(buffers.len()).min(metas.len());
        for ((next, buffer), meta) in waiting.drain(..count).zip(buffers).zip(metas) {
            let len = next.datagram.len();
            buffer[..len].copy_from_slice(&next.datagram);
            meta.addr = next.from;
            meta.dst_ip = next.to;
            meta.ecn = next.ecn;
            meta.len = len;
            meta.stride = len;
        }
        count
    }

    fn put(&self, forwarded: ForwardedDatagram) {
        let mut waiting = self.waiting.borrow_mut();
        if waiting.len() >= FORWARD_QUEUE {
            return add(&self.counters.dropped_full, 1);
        }
        waiting.push_back(forwarded);
        add(&self.counters.forwarded_in, 1);
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }
}

async fn receive(incoming: flume::Receiver<ForwardedDatagram>, inbox: Rc<ForwardInbox>) {
    while let Ok(forwarded) = across(incoming.recv_async()).await {
        inbox.put(forwarded);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STRIDE: usize = 100;

    /// A datagram with a short header for the connection id byte `cid`.
    fn datagram(cid: u8, len: usize) -> Vec<u8> {
        let mut bytes = vec![cid; len];
        bytes[0] = 0x40;
        bytes
    }

    fn peers() -> (ForwardPeers, Vec<flume::Receiver<ForwardedDatagram>>) {
        let shards = ShardCount::new(2).expect("two");
        let (incoming, mut outgoing): (Vec<_>, Vec<_>) = Forwarding::between(shards)
            .into_iter()
            .map(|forwarding| (forwarding.incoming, forwarding.outgoing))
            .unzip();
        let outgoing = outgoing.remove(0);
        (
            ForwardPeers {
                shard: ShardId(0),
                shards,
                outgoing,
            },
            incoming,
        )
    }

    fn meta(len: usize, stride: usize) -> RecvMeta {
        let addr = SocketAddr::from(([127, 0, 0, 1], 9));
        RecvMeta {
            addr,
            len,
            stride,
            ecn: Some(EcnCodepoint::Ce),
            dst_ip: None,
        }
    }

    #[test]
    fn datagrams_for_other_shards_are_split_from_a_gro_batch() {
        let (peers, incoming) = peers();
        let counters = DatagramCounters::default();
        let cids = [1, 2, 3, 4, 5];
        let mut train: Vec<_> = cids.iter().flat_map(|&cid| datagram(cid, STRIDE)).collect();
        train.extend(datagram(6, 30));
        let len = train.len();
        let retained_len = peers.retain_local(&mut train, &meta(len, STRIDE), &counters);
        let local: Vec<_> = [(2, STRIDE), (4, STRIDE), (6, 30)]
            .iter()
            .flat_map(|&(cid, len)| datagram(cid, len))
            .collect();
        assert_eq!(train[..retained_len], local);
        let forwarded: Vec<_> = incoming[1].try_iter().collect();
        assert_eq!(forwarded.len(), 3);
        for (forwarded, cid) in forwarded.iter().zip([1, 3, 5]) {
            assert_eq!(forwarded.datagram, datagram(cid, STRIDE));
            assert_eq!(forwarded.ecn, Some(EcnCodepoint::Ce));
            assert_eq!(forwarded.from, meta(0, 0).addr);
        }
        assert_eq!(counters.forwarded_out.get(), 3);
    }

    #[test]
    fn non_quic_datagrams_are_dropped() {
        let (peers, incoming) = peers();
        let counters = DatagramCounters::default();
        assert_eq!(peers.retain_local(&mut [], &meta(0, 0), &counters), 0);
        assert_eq!(
            peers.retain_local(&mut datagram(2, 20), &meta(20, 20), &counters),
            0
        );
        let oversized_len = MAX_DATAGRAM_LEN + 1;
        assert_eq!(
            peers.retain_local(
                &mut datagram(1, oversized_len),
                &meta(oversized_len, oversized_len),
                &counters
            ),
            0
        );
        assert_eq!(counters.garbage.get(), 3);
        assert!(incoming[1].is_empty());
    }

    #[test]
    fn a_full_queue_drops() {
        let (peers, _incoming) = peers();
        let counters = DatagramCounters::default();
        for _ in 0..FORWARD_QUEUE + 5 {
            peers.retain_local(&mut datagram(1, STRIDE), &meta(STRIDE, STRIDE), &counters);
        }
        assert_eq!(counters.forwarded_out.get(), FORWARD_QUEUE as u64);
        assert_eq!(counters.dropped_full.get(), 5);
    }

    #[test]
    fn an_inbox_fills_buffers_in_order() {
        let inbox = ForwardInbox::new(Rc::default());
        for cid in [1, 2, 3] {
            let meta = meta(STRIDE, STRIDE);
            let datagram = Bytes::from(datagram(cid, STRIDE));
            inbox.put(ForwardedDatagram {
                from: meta.addr,
                to: None,
                ecn: meta.ecn,
                datagram,
            });
        }
        let mut bytes = [[0; 200]; 2];
        let mut buffers: Vec<_> = bytes
            .iter_mut()
            .map(|bytes| IoSliceMut::new(bytes))
            .collect();
        let mut metas = [RecvMeta::default(); 2];
        assert_eq!(inbox.take(&mut buffers, &mut metas), 2);
        assert_eq!(
            (metas[0].len, metas[0].stride, metas[0].ecn),
            (100, 100, Some(EcnCodepoint::Ce))
        );
        assert_eq!((buffers[0][1], buffers[1][1]), (1, 2));
        assert_eq!(inbox.take(&mut buffers, &mut metas), 1);
        assert_eq!(inbox.take(&mut buffers, &mut metas), 0);
    }
}
