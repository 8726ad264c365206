//! Carries the data path between shards in rounds.
//!
//! One task per shard sends and receives for all requests and streams. It runs after the tasks that
//! were ready before it, so the work of a round shares one message and one wake-up per receiver.
//! Posting never waits, so senders must bound their work themselves.
//!
//! **Invariant:** work from one shard starts in the order in which it was posted.
//! **Invariant:** work never waits in this task: see [`Shard::run_or_spawn`].
//!
//! Shards stop only after all have drained, so no session depends on a shard that has ended.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use millrace_model::{ShardCount, ShardId};
use millrace_net::TimeSlice;
use millrace_runtime::{across, wake_batch};

use super::Shard;
use super::mailbox::{Mailbox, Outbox, RETAINED_ITEMS};
use super::mesh::Work;
use super::port::{Port, Ports};
use crate::join::now_or_never;
use crate::metrics::Counter;
use crate::pages::lent::Lender;

/// The mailboxes of all shards of a broker.
#[derive(Clone)]
pub struct Mailboxes(Arc<[Mailbox<Work>]>);

/// One shard's state for sending and receiving.
pub struct Exchange {
    pub(super) shard_id: ShardId,
    pub(super) ports: Ports,
    mailboxes: Mailboxes,
    outbox: RefCell<Outbox<Work>>,
    /// Work for this shard that has not started yet.
    backlog: RefCell<VecDeque<Work>>,
    /// The task's waker, unless the task is running or has already been woken.
    task: Cell<Option<Waker>>,
}

impl Mailboxes {
    pub fn new(shards: ShardCount) -> Self {
        Self((0..shards.get()).map(|_| Mailbox::default()).collect())
    }
}

impl Exchange {
    pub fn new(shard_id: ShardId, mailboxes: Mailboxes) -> Rc<Self> {
        Rc::new(Self {
            shard_id,
            ports: Ports::default(),
            outbox: RefCell::new(Outbox::new(mailboxes.0.len())),
            mailboxes,
            backlog: RefCell::default(),
            task: Cell::default(),
        })
    }

    /// Runs `work` on a shard, possibly this one, after the current round.
    pub fn post(&self, to: ShardId, work: impl FnOnce(&Rc<Shard>) + Send + 'static) {
        match to == self.shard_id {
            true => self.backlog.borrow_mut().push_back(Box::new(work)),
            false => self.outbox.borrow_mut().push(to, Box::new(work)),
        }
        self.task.take().into_iter().for_each(Waker::wake);
    }

    /// Creates the lender of this shard's pages. A loan can end on any thread, so its return needs
    /// no outbox.
    pub(super) fn lender(&self) -> Lender {
        // A mailbox can hold loans, so they must not keep it alive.
        let (mailboxes, owner) = (Arc::downgrade(&self.mailboxes.0), self.shard_id);
        Lender::new(move |chunks| {
            if let Some(mailboxes) = mailboxes.upgrade() {
                mailboxes[usize::from(owner.0)].deliver(&mut vec![Box::new(|_| chunks.free())]);
            }
        })
    }

    /// Returns the number of items that wait for this shard.
    pub(super) fn queued(&self) -> usize {
        self.mailbox().queued() + self.backlog.borrow().len()
    }

    /// Receives and sends until the shard ends. Each poll empties the mailbox only once, so other
    /// shards cannot starve this shard's tasks.
    pub(super) async fn serve(shard: Rc<Shard>) {
        let (exchange, mut received) = (shard.exchange(), Vec::new());
        across(poll_fn(|cx| {
            exchange.task.take();
            exchange.mailbox().take(&mut received, Some(cx.waker()));
            exchange.backlog.borrow_mut().extend(received.drain(..));
            exchange.run_backlog(&shard, cx);
            exchange.send_outbox(&shard);
            exchange.task.set(Some(cx.waker().clone()));
            Poll::Pending
        }))
        .await
    }

    /// Runs work for one time slice. If any is left, the task is woken again.
    fn run_backlog(&self, shard: &Rc<Shard>, cx: &mut Context<'_>) {
        let mut time_slice = TimeSlice::default();
        let next = || self.backlog.borrow_mut().pop_front();
        while let Some(work) = next() {
            work(shard);
            if !self.backlog.borrow().is_empty() && time_slice.poll_proceed(cx).is_pending() {
                return;
            }
        }
        self.backlog.borrow_mut().shrink_to(RETAINED_ITEMS);
    }

    fn send_outbox(&self, shard: &Shard) {
        let messages = self.outbox.borrow().receivers() as u64;
        if messages > 0 {
            shard.metrics().add(Counter::MeshMessages, messages);
            // The items of a service must arrive before the work that announces them.
            shard.send_outboxes();
            wake_batch(|| self.outbox.borrow_mut().send(&self.mailboxes.0));
        }
    }

    fn mailbox(&self) -> &Mailbox<Work> {
        &self.mailboxes.0[usize::from(self.shard_id.0)]
    }
}

impl Shard {
    /// Returns the data path to other shards.
    pub fn exchange(&self) -> &Rc<Exchange> {
        &self.exchange
    }

    /// Like [`Shard::on`], but for the data path: the request and its result travel in rounds, and
    /// `work` gets a task only if it has to wait.
    pub async fn call<T, F>(
        self: &Rc<Self>,
        shard: ShardId,
        work: impl FnOnce(Rc<Shard>) -> F + Send + 'static,
    ) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        if shard == self.id() {
            return work(Rc::clone(self)).await;
        }
        let port = Port::new(self);
        let reply = port.address();
        self.exchange.post(shard, move |shard| {
            let (work, exchange) = (work(Rc::clone(shard)), Rc::clone(&shard.exchange));
            shard.run_or_spawn(async move { reply.send(&exchange, work.await) });
        });
        port.receive().await
    }

    /// Runs `work` now. It gets a task only if it has to wait.
    pub fn run_or_spawn(&self, work: impl Future<Output = ()> + 'static) {
        let mut work = Box::pin(work);
        if now_or_never(&mut work).is_none() {
            self.spawn(work);
        }
    }
}
