//! What all clients of a history share.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use super::client::{Client, NoAnswer};
use super::faults::Faults;
use super::groups::Groups;
use super::ledger::Ledger;
use super::quorum::Wishes;
use super::transactions::Transactions;
use crate::sim::trace::Violation;

/// The topic that clients use.
pub(super) const TOPIC: &str = "orders";

/// One that has no replicas but its leader, and one partition.
pub(super) const ALONE: &str = "alone";

/// See the module's documentation.
#[derive(Clone)]
pub(super) struct Setting {
    pub(super) client: Client,
    /// Where those write and read who know one topic only.
    pub(super) topic: &'static str,
    /// What is known of this topic.
    pub(super) ledger: Rc<Ledger>,
    pub(super) transactions: Rc<Transactions>,
    pub(super) groups: Rc<Groups>,
    /// What people have asked of the quorum.
    pub(super) wishes: Rc<Wishes>,
    pub(super) faults: Rc<RefCell<Faults>>,
    /// How long the world has gone on, for comparing what different clients have seen.
    pub(super) age: Rc<Cell<Duration>>,
    /// Partitions of the topic that all write to.
    pub(super) partitions: i32,
    /// Nothing new is begun any more.
    pub(super) is_quiet: Rc<Cell<bool>>,
    /// A broker to which something is to happen at once: the moment lies between two steps that only a client can tell apart.
    pub(super) struck: Rc<Cell<Option<SocketAddr>>>,
    /// Whether members of groups choose such moments.
    pub(super) strikes_coordinators: bool,
    /// Bytes by which a long record is longer than it need be.
    pub(super) padding: usize,
    /// How many of the next records are long.
    pub(super) long_records: Rc<Cell<u64>>,
    /// The longest pause of a producer between two batches, in milliseconds.
    pub(super) longest_pause_ms: u64,
}

impl Setting {
    /// The same around another topic.
    pub(super) fn around(&self, topic: &'static str) -> Self {
        Self {
            topic,
            ledger: Rc::default(),
            transactions: Rc::default(),
            ..self.clone()
        }
    }

    /// Bytes by which the next record is longer than it need be.
    pub(super) fn next_padding(&self) -> usize {
        let left = self.long_records.get();
        self.long_records.set(left.saturating_sub(1));
        if left > 0 { self.padding } else { 0 }
    }

    pub(super) fn note(&self, result: Result<(), Violation>) {
        self.ledger.note(result);
    }

    /// A client has no answer, after a time in which there must be one unless the connection is lost.
    pub(super) fn unanswered(&self, why: NoAnswer, who: &str) {
        if why == NoAnswer::Silence {
            let violation = format!("{who} is not answered, and its connection is whole");
            self.ledger.note(Err(Violation(violation)));
        }
    }
}
