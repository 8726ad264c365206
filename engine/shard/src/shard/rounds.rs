//! On-demand maintenance rounds, and advancing the process clock on all shards.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use millrace_runtime::across;

use super::Shard;
use super::mesh::{Message, reply};
use crate::clock;
use crate::notice::{Notified, Notify};

/// The maximum total offset of the clock: a hundred years.
const MAX_CLOCK_OFFSET: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// Counts a shard's requested and completed maintenance rounds.
#[derive(Default)]
pub(super) struct Rounds {
    requested: Cell<u64>,
    ended: Cell<u64>,
    round_requested: Notify,
    round_ended: Notify,
}

impl Rounds {
    /// Resolves when a round is requested.
    pub(super) fn requested(&self) -> Notified<'_> {
        self.round_requested.notified()
    }

    /// Called when maintenance starts. If a round is pending, returns its number for
    /// [`Rounds::end`].
    pub(super) fn begin(&self) -> Option<u64> {
        let requested = self.requested.get();
        (requested > self.ended.get()).then_some(requested)
    }

    pub(super) fn end(&self, round: Option<u64>) {
        if let Some(round) = round {
            self.ended.set(round);
            self.round_ended.notify();
        }
    }

    /// Requests a round, and waits until one that started after this call has ended.
    pub(super) async fn run_round(&self) {
        let round = self.requested.get() + 1;
        self.requested.set(round);
        self.round_requested.notify();
        loop {
            let ended = self.round_ended.notified();
            if self.ended.get() >= round {
                return;
            }
            ended.await;
        }
    }
}

/// The inboxes of all shards of all brokers in a process.
#[derive(Default)]
pub struct ShardRegistry(Mutex<Vec<flume::Sender<Message>>>);

impl ShardRegistry {
    /// Registers shards to be notified.
    pub fn register(&self, inboxes: &[flume::Sender<Message>]) {
        let mut registered = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        registered.extend_from_slice(inboxes);
    }

    /// Advances the process clock. On return, expired records are deleted, and expired group
    /// members and transactions have ended. Returns `false` and changes nothing if the offset would
    /// be too large.
    pub async fn advance_clock(&self, delta: Duration) -> bool {
        if !clock::advance(delta, MAX_CLOCK_OFFSET) {
            return false;
        }
        let registered = self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let mut responses = Vec::with_capacity(registered.len());
        for inbox in &registered {
            let (to, response) = reply();
            let work = Message::Work(Box::new(move |shard: &Rc<Shard>| {
                let task_shard = Rc::clone(shard);
                shard.spawn(async move {
                    review_deadlines(&task_shard).await;
                    to.send(());
                });
            }));
            // Skip a shard that has ended.
            if across(inbox.send_async(work)).await.is_ok() {
                responses.push(response);
            }
        }
        for response in responses {
            let _ = across(response).await;
        }
        true
    }
}

/// Reviews all deadlines after the clock has been advanced or has stepped.
pub(super) async fn review_deadlines(shard: &Shard) {
    for service in shard.services().iter() {
        service.clock_advanced();
    }
    shard.maintenance.run_round().await;
}
