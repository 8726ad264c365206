//! Passes batches to the shards that own their partitions, and their results back.
//!
//! Batches have typed mailboxes, which saves an allocation for each. These wake no task: the round's
//! message in the [`Exchange`] announces them. The owners add their results to the request's
//! countdown, and the last one reports to the request's shard.
//!
//! **Invariant:** a request's memory stays charged until all its batches have results, even after a
//! timeout or a disconnect. This bounds the mailboxes and both tables.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use millrace_model::{ShardCount, ShardId};
use millrace_shard::lane::{LaneSlot, Outcome, Settle};
use millrace_shard::shard::Shard;
use millrace_shard::shard::exchange::Exchange;
use millrace_shard::shard::mailbox::{Mailbox, Outbox};
use slab::Slab;

use super::countdown::Countdown;
use super::per_batch::PerBatch;
use super::{AppendResult, AppendResults, Forward, ResultSink, append_one};
use crate::KafkaShard;
use crate::appends::Arrival;
use crate::connection::Memory;

/// An empty table is freed if it has room for more entries than this.
const RETAINED_ENTRIES: usize = 1024;

/// The mailboxes of all shards of a broker.
#[derive(Clone)]
pub struct ProduceMailboxes(Arc<[Mailbox<Item>]>);

enum Item {
    Batch(Forward, Arc<ForwardedRequest>),
    /// All batches of the request with this key have results.
    Complete(usize),
}

/// The part of a request that its shard shares with the owners of its partitions.
pub(super) struct ForwardedRequest {
    origin: ShardId,
    /// Its key in the origin's table.
    key: usize,
    arrival: Arrival,
    results: Countdown<(LaneSlot, AppendResult)>,
}

/// One shard's state for forwarding in both directions.
pub(crate) struct Forwarder {
    mailboxes: ProduceMailboxes,
    outbox: RefCell<Outbox<Item>>,
    /// A reusable buffer, empty outside of [`Self::receive`].
    received: Cell<Vec<Item>>,
    exchange: Rc<Exchange>,
    /// This shard's requests that wait for other shards.
    requests: RefCell<Slab<WaitingRequest>>,
    /// Other shards' batches that have no result yet, each with its index in its request.
    batches: RefCell<Slab<(Arc<ForwardedRequest>, LaneSlot)>>,
}

struct WaitingRequest {
    shared: Arc<ForwardedRequest>,
    results: Rc<AppendResults>,
    _memory: Rc<Memory>,
}

impl ProduceMailboxes {
    pub fn new(shards: ShardCount) -> Self {
        Self((0..shards.get()).map(|_| Mailbox::default()).collect())
    }
}

impl ForwardedRequest {
    /// Moves the results that the owners have added so far.
    pub(super) fn collect_into(&self, results: &AppendResults) {
        for (slot, result) in self.results.take() {
            results.set(slot, result);
        }
    }
}

impl Forwarder {
    pub(crate) fn new(mailboxes: ProduceMailboxes, exchange: Rc<Exchange>) -> Rc<Self> {
        Rc::new(Self {
            outbox: RefCell::new(Outbox::new(mailboxes.0.len())),
            mailboxes,
            received: Cell::default(),
            exchange,
            requests: RefCell::default(),
            batches: RefCell::default(),
        })
    }

    /// Queues the batches of a request for their owners.
    pub(super) fn forward(
        &self,
        shard: &Shard,
        batches: PerBatch<Forward>,
        arrival: Arrival,
        results: &Rc<AppendResults>,
        memory: &Rc<Memory>,
    ) -> Arc<ForwardedRequest> {
        let mut requests = self.requests.borrow_mut();
        let shared = Arc::new(ForwardedRequest {
            origin: shard.id(),
            key: requests.vacant_key(),
            arrival,
            results: Countdown::new(batches.len()),
        });
        requests.insert(WaitingRequest {
            shared: Arc::clone(&shared),
            results: Rc::clone(results),
            _memory: Rc::clone(memory),
        });
        for batch in batches.into_items() {
            let owner = shard.owner(batch.resolved.log);
            self.push(owner, Item::Batch(batch, Arc::clone(&shared)));
        }
        shared
    }

    /// Sends the outbox.
    pub(crate) fn send(&self) {
        self.outbox.borrow_mut().send(&self.mailboxes.0);
    }

    /// Handles the items in the shard's mailbox.
    pub(crate) fn receive(self: &Rc<Self>, shard: &Rc<Shard>) {
        let mut items = self.received.take();
        self.mailbox(shard).take(&mut items, None);
        for item in items.drain(..) {
            match item {
                Item::Batch(Forward { slot, resolved }, request) => {
                    let arrival = request.arrival;
                    let key = self.batches.borrow_mut().insert((request, slot));
                    append_one(shard, resolved, arrival, None, self, LaneSlot(key as u64));
                }
                Item::Complete(key) => {
                    let request = remove(&self.requests, key);
                    request.shared.collect_into(&request.results);
                }
            }
        }
        self.received.set(items);
    }

    /// Returns the number of items in the shard's mailbox.
    pub(crate) fn queued(&self, shard: &Shard) -> usize {
        self.mailbox(shard).queued()
    }

    fn mailbox(&self, shard: &Shard) -> &Mailbox<Item> {
        &self.mailboxes.0[usize::from(shard.id().0)]
    }

    fn push(&self, to: ShardId, item: Item) {
        let mut outbox = self.outbox.borrow_mut();
        if !outbox.has_items(to) {
            self.exchange.post(to, |shard| {
                shard.service::<KafkaShard>().forwarder().receive(shard);
            });
        }
        outbox.push(to, item);
    }
}

impl ResultSink for Forwarder {
    fn set(&self, key: LaneSlot, result: AppendResult) {
        let key = usize::try_from(key.0).expect("the key comes from the table");
        let (request, slot) = remove(&self.batches, key);
        if request.results.add((slot, result)) {
            self.push(request.origin, Item::Complete(request.key));
        }
    }
}

impl Settle for Forwarder {
    fn settle(&self, key: LaneSlot, outcome: Outcome) {
        self.set(key, outcome.into());
    }
}

fn remove<T>(table: &RefCell<Slab<T>>, key: usize) -> T {
    let mut table = table.borrow_mut();
    let entry = table.remove(key);
    if table.is_empty() && table.capacity() > RETAINED_ENTRIES {
        *table = Slab::new();
    }
    entry
}
