//! The state of this broker in its cluster, as one shard sees it: registered, active and healthy.

use std::cell::Cell;

use millrace_controller::Condition;
use millrace_model::{BrokerEpoch, ErrorCode};
use millrace_replication::Rejection;

use super::presence::Presence;
use crate::notice::{Signal, SignalWaiter};

/// This broker's registration and health, and the brokers that have recently failed.
pub struct Membership {
    broker_epoch: Cell<Option<BrokerEpoch>>,
    /// Raised when the broker first becomes active in its cluster. Until then, its image may be
    /// stale.
    joined: Signal<()>,
    condition: Cell<Condition>,
    presence: Presence,
}

impl Membership {
    pub(super) fn new(broker_epoch: Option<BrokerEpoch>) -> Self {
        Self {
            broker_epoch: Cell::new(broker_epoch),
            joined: Signal::default(),
            condition: Cell::default(),
            presence: Presence::default(),
        }
    }

    /// Sets the broker epoch. Returns whether it has changed.
    pub(super) fn set_broker_epoch(&self, epoch: Option<BrokerEpoch>) -> bool {
        self.broker_epoch.replace(epoch) != epoch
    }

    /// Records that the metadata lists the broker as active. It has joined if it is also
    /// registered.
    pub(super) fn record_active(&self) {
        if self.is_registered() && self.joined.raised().is_none() {
            self.joined.raise(());
        }
    }

    /// Sets the broker's health. Returns whether its metadata has just become outdated.
    pub(super) fn set_condition(&self, condition: Condition) -> bool {
        let before = self.condition.replace(condition);
        before.outdated.is_none() && condition.outdated.is_some()
    }

    /// Returns the current broker epoch, once the broker is registered.
    pub fn broker_epoch(&self) -> Option<BrokerEpoch> {
        self.broker_epoch.get()
    }

    pub fn is_registered(&self) -> bool {
        self.broker_epoch.get().is_some()
    }

    pub(super) fn joined(&self) -> SignalWaiter<'_, ()> {
        self.joined.waiter()
    }

    pub(super) fn condition(&self) -> Condition {
        self.condition.get()
    }

    pub(super) fn presence(&self) -> &Presence {
        &self.presence
    }

    /// Fails if the broker has not joined its cluster yet, or its metadata is outdated.
    pub(super) fn check_joined(&self) -> Result<(), Rejection> {
        let reason = match (self.joined.raised(), self.condition().outdated) {
            (Some(()), None) => return Ok(()),
            (Some(()), Some(outdated)) => outdated.reason(),
            (None, _) => "this broker has not joined its cluster yet",
        };
        let message = format!("{reason}; try another broker or retry later");
        Err(Rejection::new(ErrorCode::NotLeaderOrFollower, message))
    }
}
