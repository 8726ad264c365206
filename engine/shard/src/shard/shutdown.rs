//! The two phases of a shard's shutdown. While it drains, its sessions finish what they have
//! received. When all shards have drained, it stops.

use std::cell::Cell;
use std::time::Duration;

use futures_lite::future::or;
use millrace_runtime::sleep;

use crate::notice::{Notify, Signal, SignalWaiter};

/// The shutdown phase of a shard, and the sessions that draining waits for.
#[derive(Default)]
pub(super) struct ShutdownState {
    /// Raised when the broker begins to shut down. No new work is started.
    draining: Signal<()>,
    /// Raised when all shards have drained: flush and stop.
    stopping: Signal<()>,
    sessions: Cell<usize>,
    session_ended: Notify,
}

impl ShutdownState {
    pub(super) fn begin_session(&self) {
        self.sessions.set(self.sessions.get() + 1);
    }

    pub(super) fn end_session(&self) {
        self.sessions.set(self.sessions.get() - 1);
        self.session_ended.notify();
    }

    /// Stops accepting new work, and waits until all sessions have ended or `timeout` expires.
    pub(super) async fn drain(&self, timeout: Duration) {
        self.draining.raise(());
        let drained = async {
            loop {
                let ended = self.session_ended.notified();
                if self.sessions.get() == 0 {
                    return;
                }
                ended.await;
            }
        };
        let expired = async {
            sleep(timeout).await;
            millrace_log::warn!(streams = self.sessions.get(), "streams did not end in time");
        };
        or(drained, expired).await;
    }

    /// Records that all shards have drained.
    pub(super) fn stop(&self) {
        self.stopping.raise(());
    }

    pub(super) fn sessions(&self) -> usize {
        self.sessions.get()
    }

    pub(super) fn draining(&self) -> SignalWaiter<'_, ()> {
        self.draining.waiter()
    }

    /// Resolves when the shard must stop.
    pub(super) async fn stopping(&self) {
        self.stopping.wait().await;
    }
}
