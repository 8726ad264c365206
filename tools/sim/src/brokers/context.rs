//! The state shared by all clients of a history.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use millrace_model::ErrorCode;

use super::client::{Client, NoResponse};
use super::faults::{Fault, Faults};
use super::groups::Groups;
use super::ledger::Ledger;
use super::quorum::QuorumRequests;
use super::transactions::Transactions;
use crate::trace::Violation;

/// The topic that clients use.
pub(super) const TOPIC: &str = "orders";

/// A topic with one partition and a single replica.
pub(super) const UNREPLICATED_TOPIC: &str = "alone";

/// The clients' shared configuration and checkers.
#[derive(Clone)]
pub(super) struct ClientContext {
    pub(super) client: Client,
    /// The topic for clients that use only one.
    pub(super) topic: &'static str,
    /// This topic's ledger.
    pub(super) ledger: Rc<Ledger>,
    pub(super) transactions: Rc<Transactions>,
    pub(super) groups: Rc<Groups>,
    /// The operator's requests about the quorum.
    pub(super) quorum_requests: Rc<QuorumRequests>,
    pub(super) faults: Rc<RefCell<Faults>>,
    /// The elapsed virtual time, for ordering the observations of different clients.
    pub(super) age: Rc<Cell<Duration>>,
    /// The partition count of the main topic.
    pub(super) partitions: i32,
    /// Whether the quiet phase has begun, in which clients start no new work.
    pub(super) is_quiet: Rc<Cell<bool>>,
    /// A broker that a fault must hit immediately, between two steps that only a client can
    /// distinguish.
    pub(super) fault_target: Rc<Cell<Option<SocketAddr>>>,
    /// Whether group members request such faults.
    pub(super) has_coordinator_faults: bool,
    /// The padding of a long record in bytes.
    pub(super) padding: usize,
    /// How many of the next records are long.
    pub(super) long_records: Rc<Cell<u64>>,
    /// The longest pause of a producer between two batches, in milliseconds.
    pub(super) max_pause_ms: u64,
    /// The maximum wait of a fetch in the final comparison of the replicas. Without one, a fetch
    /// from the bucket returns before its records are loaded.
    pub(super) final_fetch_wait: Duration,
}

impl ClientContext {
    /// Records the error of a fetch at `offset`. Damage can destroy the only copy of a batch that was
    /// never acknowledged, which the broker reports once and then skips.
    pub(super) fn record_fetch_error(&self, partition: i32, offset: u64, code: ErrorCode) {
        if code == ErrorCode::CorruptMessage && self.faults.borrow().count(Fault::DamagedFiles) > 0
        {
            self.ledger.record_reported_loss(partition, offset);
        }
    }

    /// Returns the same context for another topic, with new checkers.
    pub(super) fn for_topic(&self, topic: &'static str) -> Self {
        Self {
            topic,
            ledger: Rc::default(),
            transactions: Rc::default(),
            ..self.clone()
        }
    }

    /// Returns the padding for the next record in bytes.
    pub(super) fn next_padding(&self) -> usize {
        let remaining = self.long_records.get();
        self.long_records.set(remaining.saturating_sub(1));
        if remaining > 0 { self.padding } else { 0 }
    }

    pub(super) fn note(&self, result: Result<(), Violation>) {
        self.ledger.note(result);
    }

    /// Handles a missing response after a timeout. This is a violation unless the connection was
    /// lost.
    pub(super) fn on_timeout(&self, reason: NoResponse, client_name: &str) {
        if reason == NoResponse::TimedOut {
            let violation =
                format!("{client_name} got no response, although its connection is intact");
            self.ledger.note(Err(Violation(violation)));
        }
    }
}
