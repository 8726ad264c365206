//! The state that the callers of `send` share with a partition's pump.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use millrace_wire::Acks;
use tokio::sync::{Notify, Semaphore};

use super::inbox::Inbox;
use crate::prefetch::prefetch;

#[derive(Debug)]
pub(crate) struct Mailbox {
    inbox: Mutex<Inbox>,
    /// Wakes the pump while it has no session.
    work: Notify,
    acks: Acks,
    /// Closed when the pump has ended.
    running: Semaphore,
}

impl Mailbox {
    pub(super) fn new(inbox: Inbox, acks: Acks) -> Self {
        Self {
            inbox: Mutex::new(inbox),
            work: Notify::new(),
            acks,
            running: Semaphore::new(0),
        }
    }

    /// Rejects all further records. The pump ends once the earlier ones are complete.
    pub(super) fn end(&self) {
        let mut inbox = self.inbox();
        inbox.end();
        self.wake(&inbox);
    }

    /// Called when the client closes. Ends the inbox of a producer without acknowledgements, whose
    /// later records would be lost unnoticed.
    pub(super) fn on_close(&self) {
        if self.acks == Acks::None {
            self.end();
        }
    }

    /// Fails the records that the pump has not taken.
    pub(super) fn on_pump_dropped(&self) {
        let abandoned = self.inbox().abandon();
        drop(abandoned);
        self.running.close();
    }

    /// Returns whether the inbox accepts no more records.
    pub(super) fn has_ended(&self) -> bool {
        self.inbox().has_ended()
    }

    /// Returns whether the pump has ended.
    pub(super) fn is_finished(&self) -> bool {
        self.running.is_closed()
    }

    /// Completes when the pump has ended.
    pub(super) async fn finished(&self) {
        // The semaphore never has permits, so this waits until it is closed.
        let _ = self.running.acquire().await;
    }

    pub(super) fn prefetch(&self) {
        prefetch(&self.inbox);
    }

    pub(super) fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the pump look at `inbox` now.
    pub(super) fn wake(&self, inbox: &Inbox) {
        match &inbox.route {
            Some(route) => route.ring(),
            None => self.work.notify_one(),
        }
    }

    /// Makes the pump look at `inbox` in the next round of its session.
    pub(super) fn wake_in_round(&self, inbox: &Inbox, now: Instant) {
        match &inbox.route {
            Some(route) => route.ring_lingering(now),
            None => self.work.notify_one(),
        }
    }

    pub(super) async fn woken(&self) {
        self.work.notified().await;
    }
}
