//! Coalesces small writes that have no waiter.
//!
//! With `write.caching`, a frame is acknowledged before it is written. Writing it immediately slows
//! down the next produce request, because device interrupts and kernel threads compete for a core.
//! The log's writer therefore waits briefly, unless a reader is waiting for the data or enough has
//! accumulated.
//!
//! Acknowledged data is still durable within `flush.ms`, which counts from the time of acceptance.

use std::cell::Cell;
use std::time::Duration;

use futures_lite::future::or;
use millrace_runtime::sleep;

use super::PartitionLog;
use crate::notice::Notice;

/// Maximum delay of a write: a fraction of the shortest sensible `flush.ms`, and several round
/// trips of a producer that sends one record at a time.
const HOLD: Duration = Duration::from_millis(1);

/// This many bytes are written without delay. A larger write would not be much more efficient.
const ENOUGH_BYTES: usize = 128 << 10;

/// Delays a log's next write so that small appends can share it.
#[derive(Default)]
pub(super) struct WriteLinger {
    is_held: Cell<bool>,
    enough: Notice,
}

impl WriteLinger {
    /// Waits until enough data is pending, a reader waits for it, or the delay has expired.
    pub(super) async fn hold(&self, log: &PartitionLog) {
        if log.pending_bytes() >= ENOUGH_BYTES {
            return;
        }
        self.is_held.set(true);
        let enough = self.enough.notified();
        or(or(log.awaited(), enough), async {
            sleep(HOLD).await;
        })
        .await;
        self.is_held.set(false);
    }

    /// Ends the delay, if there is one.
    pub(super) fn stop(&self) {
        self.enough.notify();
    }

    /// Ends the delay if an append has brought enough data.
    pub(super) fn appended(&self, log: &PartitionLog) {
        if self.is_held.get() && log.pending_bytes() >= ENOUGH_BYTES {
            self.enough.notify();
        }
    }
}
