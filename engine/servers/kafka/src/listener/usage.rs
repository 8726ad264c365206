//! Enforces a listener's `max.connections` and `max.connection.creation.rate` across all shards.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The period of `max.connection.creation.rate`.
const RATE_PERIOD: Duration = Duration::from_secs(1);

/// The connections of one listener, counted over all shards. It is accessed only when a connection
/// opens or closes.
#[derive(Debug, Default)]
pub struct ListenerUsage {
    open: AtomicU32,
    /// When the connections so far would all have been accepted at exactly the configured rate.
    reserved_until: Mutex<Option<Instant>>,
}

/// A slot in a listener's connection limit. It is released on drop, on any shard.
pub(super) struct ListenerSlot(Arc<ListenerUsage>);

impl ListenerUsage {
    /// Takes a slot, unless `limit` connections are open.
    pub(super) fn take_slot(self: &Arc<Self>, limit: Option<u32>) -> Option<ListenerSlot> {
        let limit = limit.unwrap_or(u32::MAX);
        let add = |open: u32| (open < limit).then(|| open + 1);
        let order = Ordering::Relaxed;
        self.open.fetch_update(order, order, add).ok()?;
        Some(ListenerSlot(Arc::clone(self)))
    }

    /// Counts a new connection, and returns how long it must wait to keep the rate at `per_second`.
    /// The connections of `burst` may arrive at once. As in Kafka, a rate of 0 still admits one connection per second.
    pub(super) fn delay(&self, now: Instant, per_second: u32, burst: Duration) -> Duration {
        // The lock guards one assignment, so it cannot be poisoned.
        let mut reserved_until =
            (self.reserved_until.lock()).unwrap_or_else(PoisonError::into_inner);
        let until = reserved_until.map_or(now, |it| it.max(now)) + RATE_PERIOD / per_second.max(1);
        *reserved_until = Some(until);
        (until - now).saturating_sub(burst)
    }
}

impl Drop for ListenerSlot {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_connection_frees_its_slot() {
        let usage = Arc::<ListenerUsage>::default();
        assert!(usage.take_slot(Some(0)).is_none());
        let (first, _second) = (usage.take_slot(Some(2)), usage.take_slot(None));
        assert!(first.is_some() && usage.take_slot(Some(2)).is_none());
        drop(first);
        assert!(usage.take_slot(Some(2)).is_some());
    }

    #[test]
    fn connections_after_a_burst_are_spaced_evenly() {
        let (usage, start) = (ListenerUsage::default(), Instant::now());
        let delays = |now| [(); 6].map(|()| usage.delay(now, 4, RATE_PERIOD).as_millis());
        assert_eq!(delays(start), [0, 0, 0, 0, 250, 500]);
        // A long pause does not allow a larger burst.
        assert_eq!(delays(start + 60 * RATE_PERIOD), [0, 0, 0, 0, 250, 500]);
    }
}
