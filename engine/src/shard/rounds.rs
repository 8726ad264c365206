//! Rounds of the maintenance that somebody asks for and waits for, and the clock of a process whose shards are told when it is turned.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use millrace_runtime::across;

use super::Shard;
use super::mesh::{Message, reply};
use crate::clock;
use crate::notice::{Notice, Notified};

/// The farthest that a clock can be turned, all in all: a hundred years.
const FARTHEST: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// The rounds of a shard: how many were asked for, and how many of these have ended.
#[derive(Default)]
pub(super) struct Rounds {
    asked: Cell<u64>,
    ended: Cell<u64>,
    is_asked: Notice,
    has_ended: Notice,
}

impl Rounds {
    /// Resolves when somebody asks for a round.
    pub(super) fn asked(&self) -> Notified<'_> {
        self.is_asked.notified()
    }

    /// A look at the logs begins. Whether it is to be a round: then up to which, for [`Rounds::end`].
    pub(super) fn begin(&self) -> Option<u64> {
        let asked = self.asked.get();
        (asked > self.ended.get()).then_some(asked)
    }

    pub(super) fn end(&self, round: Option<u64>) {
        if let Some(round) = round {
            self.ended.set(round);
            self.has_ended.notify();
        }
    }

    /// Returns when a round has ended that began after this call.
    async fn pass(&self) {
        let round = self.asked.get() + 1;
        self.asked.set(round);
        self.is_asked.notify();
        loop {
            let ended = self.has_ended.notified();
            if self.ended.get() >= round {
                return;
            }
            ended.await;
        }
    }
}

/// The way to all shards of all brokers of a process.
#[derive(Default)]
pub(crate) struct Switchboard(Mutex<Vec<flume::Sender<Message>>>);

impl Switchboard {
    /// Shards that are to be told from now on.
    pub(crate) fn connect(&self, inboxes: &[flume::Sender<Message>]) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.extend_from_slice(inboxes);
    }

    /// Turns the clock of this process forward. When it returns, records that are too old are gone, and members of groups and transactions
    /// whose time is over have ended. False, and nothing has changed, where it would be too far ahead.
    pub(crate) async fn turn_clock(&self, by: Duration) -> bool {
        if !clock::turn(by, FARTHEST) {
            return false;
        }
        let all = self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let mut answers = Vec::with_capacity(all.len());
        for inbox in &all {
            let (to, answer) = reply();
            let work = Message::Work(Box::new(move |shard: &Rc<Shard>| {
                let told = Rc::clone(shard);
                shard.spawn(async move {
                    told.clock_turned().await;
                    to.send(());
                });
            }));
            // A shard that has ended has nothing to look at.
            if across(inbox.send_async(work)).await.is_ok() {
                answers.push(answer);
            }
        }
        for answer in answers {
            let _ = across(answer).await;
        }
        true
    }
}

impl Shard {
    async fn clock_turned(&self) {
        for service in self.services().iter() {
            service.clock_turned();
        }
        self.rounds.pass().await;
    }
}
