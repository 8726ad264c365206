//! Typed queues through which a request or stream receives values from other shards.
//!
//! Values travel through the [`Exchange`], so a port and its waker stay on one thread. Queues have no
//! limit of their own: each protocol that uses them bounds what it sends.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::marker::PhantomData;
use std::rc::Rc;
use std::task::{Poll, Waker};

use millrace_model::ShardId;

use super::Shard;
use super::exchange::Exchange;

/// The capacity that an emptied port keeps, in values.
const RETAINED_VALUES: usize = 64;

/// A queue with one receiving task. Values that arrive after it was dropped are discarded.
pub struct Port<T> {
    exchange: Rc<Exchange>,
    id: PortId,
    queue: Rc<Queue<T>>,
}

/// Names a port to any shard, until the port is reset.
pub struct Address<T> {
    shard: ShardId,
    id: PortId,
    generation: u64,
    value: PhantomData<fn(T)>,
}

/// One end of a connection between two shards, which sends `S` and receives `R` in order.
pub struct Duplex<S: Send + 'static, R> {
    /// `None` marks the end of the peer's values.
    port: Port<Option<R>>,
    has_ended: Cell<bool>,
    /// `None` once this end is closed.
    peer: Cell<Option<Address<Option<S>>>>,
}

/// The open ports of a shard.
#[derive(Default)]
pub(super) struct Ports {
    queues: RefCell<BTreeMap<PortId, Rc<dyn Any>>>,
    created: Cell<u64>,
}

/// Never reused within a broker, except that both ends of a [`Duplex`] have the same.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PortId {
    number: u64,
    creator: ShardId,
}

struct Queue<T> {
    values: RefCell<VecDeque<T>>,
    generation: Cell<u64>,
    receiver: Cell<Option<Waker>>,
}

impl<T: 'static> Port<T> {
    pub fn new(shard: &Shard) -> Self {
        let created = &shard.exchange().ports.created;
        let (number, creator) = (created.replace(created.get() + 1), shard.id());
        Self::with_id(shard, PortId { number, creator })
    }

    fn with_id(shard: &Shard, id: PortId) -> Self {
        let queue = Rc::new(Queue {
            values: RefCell::default(),
            generation: Cell::default(),
            receiver: Cell::default(),
        });
        let exchange = Rc::clone(shard.exchange());
        let entry = Rc::clone(&queue);
        exchange.ports.queues.borrow_mut().insert(id, entry);
        Self {
            exchange,
            id,
            queue,
        }
    }

    pub fn address(&self) -> Address<T> {
        Address {
            shard: self.exchange.shard_id,
            id: self.id,
            generation: self.queue.generation.get(),
            value: PhantomData,
        }
    }

    /// Discards the queued values and all that are still sent to earlier addresses.
    pub fn reset(&self) {
        self.queue.generation.set(self.queue.generation.get() + 1);
        self.queue.values.borrow_mut().clear();
    }

    /// Waits for the next value. Cancelling the wait loses none.
    pub async fn receive(&self) -> T {
        poll_fn(|cx| {
            let mut values = self.queue.values.borrow_mut();
            if let Some(value) = values.pop_front() {
                return Poll::Ready(value);
            }
            values.shrink_to(RETAINED_VALUES);
            self.queue.receiver.set(Some(cx.waker().clone()));
            Poll::Pending
        })
        .await
    }
}

impl<T> Drop for Port<T> {
    fn drop(&mut self) {
        self.exchange.ports.queues.borrow_mut().remove(&self.id);
    }
}

impl<T: Send + 'static> Address<T> {
    /// Sends a value from the shard of `exchange`. A port on the same shard gets it immediately.
    pub fn send(self, exchange: &Exchange, value: T) {
        match self.shard == exchange.shard_id {
            true => self.deliver(exchange, value),
            false => exchange.post(self.shard, move |it| self.deliver(it.exchange(), value)),
        }
    }

    fn deliver(self, exchange: &Exchange, value: T) {
        let Some(queue) = exchange.ports.queues.borrow().get(&self.id).cloned() else {
            return;
        };
        let queue: &Queue<T> = queue
            .downcast_ref()
            .expect("an address has its port's type");
        if queue.generation.get() == self.generation {
            queue.values.borrow_mut().push_back(value);
            queue.receiver.take().into_iter().for_each(Waker::wake);
        }
    }
}

impl<T> Clone for Address<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Address<T> {}

impl<S: Send + 'static, R: Send + 'static> Duplex<S, R> {
    /// Connects to another shard, where a task runs `serve` with the other end.
    ///
    /// # Panics
    /// If `to` is this shard.
    pub fn connect<F: Future<Output = ()> + 'static>(
        shard: &Shard,
        to: ShardId,
        serve: impl FnOnce(Rc<Shard>, Duplex<R, S>) -> F + Send + 'static,
    ) -> Self {
        assert_ne!(to, shard.id(), "the ends are on different shards");
        let port = Port::new(shard);
        let id = port.id;
        shard.exchange().post(to, move |shard| {
            let end = Duplex::new(Port::with_id(shard, id), id.creator);
            shard.spawn(serve(Rc::clone(shard), end));
        });
        Self::new(port, to)
    }

    fn new(port: Port<Option<R>>, peer: ShardId) -> Self {
        let peer = Address {
            shard: peer,
            id: port.id,
            generation: 0,
            value: PhantomData,
        };
        Self {
            port,
            has_ended: Cell::new(false),
            peer: Cell::new(Some(peer)),
        }
    }

    /// Waits for the next value. Returns `None` after the last one.
    pub async fn receive(&self) -> Option<R> {
        if self.has_ended.get() {
            return None;
        }
        let value = self.port.receive().await;
        self.has_ended.set(value.is_none());
        value
    }
}

impl<S: Send + 'static, R> Duplex<S, R> {
    /// Sends a value, unless this end is closed.
    pub fn send(&self, value: S) {
        if let Some(peer) = self.peer.get() {
            peer.send(&self.port.exchange, Some(value));
        }
    }

    /// Ends the values that this end sends, as dropping it does. It can still receive.
    pub fn close(&self) {
        if let Some(peer) = self.peer.take() {
            peer.send(&self.port.exchange, None);
        }
    }
}

impl<S: Send + 'static, R> Drop for Duplex<S, R> {
    fn drop(&mut self) {
        self.close();
    }
}
