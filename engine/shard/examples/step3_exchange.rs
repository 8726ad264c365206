//! Step 3 of `docs/engine`: two shards and the exchange.
//!
//! Each shard owns one log, and the producers are on shard 0. A frame for the other log travels to
//! its owner, and its offset travels back. The broker's `Exchange` needs a whole shard, so this
//! builds a small one from the same mailboxes. Compare the two owners, and see how many items share
//! a delivery when many are in flight.
//!
//! ```sh
//! cargo run --release -p millrace-shard --example step3_exchange [RECORDS]
//! ```

#![allow(clippy::print_stdout, reason = "that is what it shows")]

mod support;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use futures_channel::oneshot;
use futures_lite::future::or;
use millrace_model::{Offset, ShardId};
use millrace_runtime::wake_batch;
use millrace_shard::notice::Notify;
use millrace_shard::shard::mailbox::{Mailbox, Outbox};
use support::histogram::measure;
use support::log::{DurableLog, frame, read_back};
use support::{IN_FLIGHT, Result, Setup};

/// Only owned values cross between shards. Moving `Bytes` does not copy the frame.
enum Item {
    Append(Bytes),
    /// The oldest unanswered frame is durable at this offset.
    Stored(Offset),
    Stop,
}

/// One shard's end of the exchange. The mailboxes are all that the shards share.
struct Exchange {
    own: usize,
    mailboxes: Arc<[Mailbox<Item>; 2]>,
    outbox: RefCell<Outbox<Item>>,
    posted: Notify,
    deliveries: Cell<u64>,
}

impl Exchange {
    fn new(own: usize, mailboxes: Arc<[Mailbox<Item>; 2]>) -> Self {
        Self {
            own,
            outbox: RefCell::new(Outbox::new(mailboxes.len())),
            mailboxes,
            posted: Notify::default(),
            deliveries: Cell::default(),
        }
    }

    /// Queues an item. This takes no lock and wakes no other thread.
    fn post(&self, to: ShardId, item: Item) {
        self.outbox.borrow_mut().push(to, item);
        self.posted.notify();
    }

    /// Delivers the queued items with one lock and at most one wake-up for each receiver.
    fn deliver(&self) {
        let mut outbox = self.outbox.borrow_mut();
        self.deliveries.update(|it| it + outbox.receivers() as u64);
        wake_batch(|| outbox.send(self.mailboxes.as_slice()));
    }

    /// Delivers after each round of the shard's other work. Never returns.
    async fn deliver_in_rounds(&self) -> Result {
        loop {
            let posted = self.posted.notified();
            self.deliver();
            posted.await;
        }
    }

    /// Waits for items, and moves them all to the empty `items`.
    async fn receive(&self, items: &mut Vec<Item>) {
        poll_fn(|cx| {
            self.mailboxes[self.own].take(items, Some(cx.waker()));
            if items.is_empty() {
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
    }
}

fn main() -> Result {
    let setup = Setup::new(5_000)?;
    let mailboxes: Arc<[Mailbox<Item>; 2]> = Arc::default();
    let shared = Arc::clone(&mailboxes);
    let owner = setup.start_shard(1, |setup| serve(setup, Exchange::new(1, shared)))?;
    let producers = setup.start_shard(0, |setup| produce(setup, Exchange::new(0, mailboxes)))?;
    producers.join()?;
    owner.join()?;
    read_back(&setup, "shard-0", IN_FLIGHT.len())?;
    read_back(&setup, "shard-1", IN_FLIGHT.len())?;
    Ok(())
}

/// Shard 0: appends to its own log, and to that of shard 1.
async fn produce(setup: Setup, exchange: Exchange) -> Result {
    let log = DurableLog::open(setup.path("shard-0")).await?;
    let append_here = async |number| {
        let appended = log.append(&[frame(number)?])?;
        log.durable(appended.next_offset).await
    };

    // These reply channels never leave this shard. The owner answers in order.
    let waiting = RefCell::new(VecDeque::new());
    let sent = Cell::new(0);
    let append_there = async |number| -> Result {
        let (reply, stored) = oneshot::channel();
        waiting.borrow_mut().push_back(reply);
        let expected = Offset(sent.replace(sent.get() + 1));
        exchange.post(ShardId(1), Item::Append(frame(number)?));
        assert_eq!(stored.await?, expected, "the exchange keeps the order");
        Ok(())
    };
    let receiving = async {
        let mut items = Vec::new();
        loop {
            exchange.receive(&mut items).await;
            for item in items.drain(..) {
                let (Item::Stored(offset), Some(reply)) = (item, waiting.borrow_mut().pop_front())
                else {
                    unreachable!("shard 1 answers each frame once");
                };
                let _ = reply.send(offset);
            }
        }
    };

    let measuring = async {
        for in_flight in IN_FLIGHT {
            measure("on this shard", setup.records, in_flight, &append_here).await?;
            measure("on the other", setup.records, in_flight, &append_there).await?;
            let per_delivery = setup.records as f64 / exchange.deliveries.take() as f64;
            println!("  {per_delivery:.1} frames per delivery");
        }
        Ok(())
    };
    or(or(receiving, measuring), exchange.deliver_in_rounds()).await?;
    exchange.post(ShardId(1), Item::Stop);
    exchange.deliver();
    Ok(())
}

/// Shard 1: appends the frames that it receives, and answers each one when it is durable.
async fn serve(setup: Setup, exchange: Exchange) -> Result {
    let log = DurableLog::open(setup.path("shard-1")).await?;
    let appending = async {
        let mut items = Vec::new();
        loop {
            exchange.receive(&mut items).await;
            for item in items.drain(..) {
                match item {
                    Item::Append(frame) => log.append(&[frame])?,
                    Item::Stored(_) => unreachable!("shard 1 sends no frames"),
                    Item::Stop => return Ok(()),
                };
            }
        }
    };
    // Each frame has one record, so each offset is answered.
    let answering = async {
        let mut next = Offset::ZERO;
        loop {
            log.durable(next.plus(1)).await?;
            exchange.post(ShardId(0), Item::Stored(next));
            next = next.plus(1);
        }
    };
    or(or(appending, answering), exchange.deliver_in_rounds()).await
}
