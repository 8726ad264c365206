//! Forwards a replica stream between the follower's connection and the shard that serves it.
//!
//! Each direction pauses while too many receipts are outstanding, so a slow owner or follower blocks
//! only its own stream. Dropping either end ends the other.

use std::cell::Cell;
use std::mem::take;
use std::rc::Rc;

use bytes::Bytes;
use futures_lite::future::or;
use millrace_model::ShardId;
use millrace_net::transport::SendStream;
use millrace_shard::partition::replicas::{Incoming, Outgoing, StreamClass, StreamEnded};
use millrace_shard::shard::Shard;
use millrace_shard::shard::port::{Address, Duplex, Port};

/// A sender asks for a receipt once it has sent this many bytes.
const RECEIPT_INTERVAL: usize = 64 << 10;

/// A value counts as at least this many bytes, because a small chunk can hold a whole datagram.
const MIN_COUNTED_LEN: usize = RECEIPT_INTERVAL / 16;

/// A sender pauses at this many outstanding receipts.
const MAX_RECEIPTS: usize = 3;

/// The owner's receiving half of a forwarded stream.
pub(crate) struct FromFollower(Rc<Link<Write, Bytes>>);

/// The owner's sending half of a forwarded stream.
pub(crate) struct ToFollower {
    link: Rc<Link<Write, Bytes>>,
    class: StreamClass,
}

/// One write of the owner, in lent pages.
struct Write {
    chunks: Vec<Bytes>,
    class: StreamClass,
}

/// One shard's end of the stream, which sends `S` and receives `R`.
struct Link<S: Send + 'static, R> {
    shard: Rc<Shard>,
    peer: Duplex<Item<S>, Item<R>>,
    /// Separate from `peer`, so that a blocked direction does not delay the other's receipts.
    receipts: Port<()>,
    /// Bytes sent since the last request for a receipt.
    unconfirmed: Cell<usize>,
    outstanding_receipts: Cell<usize>,
}

enum Item<T> {
    Value(T),
    ReceiptRequest(Address<()>),
}

/// Runs `serve` as a session of `owner`, which must be another shard, and passes bytes in both
/// directions until the stream ends.
pub(crate) async fn relay<F: Future<Output = ()> + 'static>(
    shard: &Rc<Shard>,
    owner: ShardId,
    recv: impl Incoming,
    send: SendStream,
    serve: impl FnOnce(Rc<Shard>, FromFollower, ToFollower) -> F + Send + 'static,
) {
    let peer = Duplex::connect(shard, owner, move |owner, peer| async move {
        let (link, class) = (Rc::new(Link::new(&owner, peer)), StreamClass::Live);
        let (incoming, outgoing) = (FromFollower(Rc::clone(&link)), ToFollower { link, class });
        owner.spawn_session(serve(Rc::clone(&owner), incoming, outgoing));
    });
    let link = Link::new(shard, peer);
    let stopped = send.stopped();
    // This ends the stream even if the owner hangs.
    let abandoned = async {
        let _ = stopped.await;
        Err(StreamEnded)
    };
    let passing = or(relay_chunks(recv, &link), relay_writes(&link, send));
    let _ended = or(passing, abandoned).await;
}

async fn relay_chunks(mut from: impl Incoming, to: &Link<Bytes, Write>) -> Result<(), StreamEnded> {
    loop {
        let chunk = from.chunk().await?;
        to.send(chunk.len(), chunk).await;
    }
}

async fn relay_writes(from: &Link<Bytes, Write>, mut to: impl Outgoing) -> Result<(), StreamEnded> {
    let mut class = StreamClass::Live;
    loop {
        let mut write = from.receive().await?;
        if write.class != class {
            class = write.class;
            to.prioritize(class);
        }
        to.write(&mut write.chunks).await?;
    }
}

impl<S: Send + 'static, R: Send + 'static> Link<S, R> {
    fn new(shard: &Rc<Shard>, peer: Duplex<Item<S>, Item<R>>) -> Self {
        Self {
            shard: Rc::clone(shard),
            peer,
            receipts: Port::new(shard),
            unconfirmed: Cell::default(),
            outstanding_receipts: Cell::default(),
        }
    }

    /// Sends a value of `len` bytes, and waits until another may follow. Only [`Self::receive`]
    /// reports the end of the peer, so the caller must run both concurrently.
    async fn send(&self, len: usize, value: S) {
        self.peer.send(Item::Value(value));
        self.unconfirmed.update(|it| it + len.max(MIN_COUNTED_LEN));
        if self.unconfirmed.get() >= RECEIPT_INTERVAL {
            self.unconfirmed.set(0);
            self.outstanding_receipts.update(|it| it + 1);
            self.peer
                .send(Item::ReceiptRequest(self.receipts.address()));
        }
        while self.outstanding_receipts.get() >= MAX_RECEIPTS {
            self.receipts.receive().await;
            self.outstanding_receipts.update(|it| it - 1);
        }
    }

    /// Confirms the previous values and waits for the next one. Cancelling the wait loses none.
    async fn receive(&self) -> Result<R, StreamEnded> {
        loop {
            match self.peer.receive().await.ok_or(StreamEnded)? {
                Item::Value(value) => return Ok(value),
                Item::ReceiptRequest(sender) => sender.send(self.shard.exchange(), ()),
            }
        }
    }
}

impl Incoming for FromFollower {
    async fn chunk(&mut self) -> Result<Bytes, StreamEnded> {
        self.0.receive().await
    }
}

impl Outgoing for ToFollower {
    async fn write(&mut self, chunks: &mut [Bytes]) -> Result<(), StreamEnded> {
        let len = chunks.iter().map(Bytes::len).sum();
        let chunks = chunks.iter_mut().map(take).collect();
        let write = Write {
            chunks: self.link.shard.lender().lend(chunks),
            class: self.class,
        };
        self.link.send(len, write).await;
        Ok(())
    }

    fn finish(&mut self) {
        self.link.peer.close();
    }

    fn prioritize(&mut self, class: StreamClass) {
        self.class = class;
    }
}
