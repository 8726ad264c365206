//! One timer for the deadlines of all transactional ids.
//!
//! Nearly every transaction ends before its timeout, so deadlines are not tracked individually.
//! Only the earliest timeout is kept. When it fires, all ids are scanned for timed-out transactions
//! and for the next deadline. If transactions end in time, that happens once per timeout period.
//!
//! **Invariant:** [`Timers::timeouts`] is at most [`SCAN_INTERVAL_MS`] later than the timeout of
//! any open transaction.

use millrace_model::Timestamp;

use crate::{Effect, TransactionSettings};

/// Minimum time between scans of all ids, which bounds the cost of many different timeouts. A
/// transaction is aborted at most this late; Kafka scans every 10 s.
const SCAN_INTERVAL_MS: i64 = 1_000;

/// Interval between checks for expired ids, Kafka's
/// `transaction.remove.expired.transaction.cleanup.interval.ms`.
const EXPIRY_INTERVAL_MS: i64 = 3_600_000;

/// The next timeout scan, expiry check and requested tick.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    timeouts: Option<Timestamp>,
    /// The earliest time of the next scan.
    not_before: Option<Timestamp>,
    expiry: Option<Timestamp>,
    /// The time of the requested tick, if it is still pending.
    requested_tick: Option<Timestamp>,
}

impl Timers {
    /// Registers an open transaction that times out at `timeout_at`.
    pub(crate) fn register_timeout(&mut self, timeout_at: Timestamp) {
        let at = self.not_before.map_or(timeout_at, |at| at.max(timeout_at));
        self.timeouts = Some(self.timeouts.map_or(at, |before| before.min(at)));
    }

    /// Handles a tick. Returns whether to scan for timeouts and whether to scan for expired ids.
    pub(crate) fn tick(&mut self, now: Timestamp) -> (bool, bool) {
        self.requested_tick.take_if(|at| *at <= now);
        let timeouts = self.timeouts.take_if(|at| *at <= now).is_some();
        if timeouts {
            self.not_before = Some(after(now, SCAN_INTERVAL_MS));
        }
        let expiry = self.expiry.take_if(|at| *at <= now).is_some();
        (timeouts, expiry)
    }

    /// Requests a tick at the earliest of the timeout scan, the expiry check and `others`. The
    /// expiry check is scheduled only while there are ids.
    pub(crate) fn request_tick(
        &mut self,
        now: Timestamp,
        has_ids: bool,
        settings: &TransactionSettings,
        others: [Option<Timestamp>; 2],
        effects: &mut Vec<Effect>,
    ) {
        let expiration_ms = i64::try_from(settings.expiration_ms).unwrap_or(i64::MAX);
        let interval_ms = EXPIRY_INTERVAL_MS.min(expiration_ms.max(1));
        self.expiry = match has_ids {
            true => self.expiry.or(Some(after(now, interval_ms))),
            false => None,
        };
        let deadlines = [self.timeouts, self.expiry];
        let next = deadlines.into_iter().chain(others).flatten().min();
        if let Some(next) = next
            && self.requested_tick.is_none_or(|requested| next < requested)
        {
            self.requested_tick = Some(next);
            effects.push(Effect::WakeAt(next));
        }
    }
}

/// Returns the time `millis` after `now`, saturating on overflow.
pub(crate) const fn after(now: Timestamp, millis: i64) -> Timestamp {
    Timestamp(now.0.saturating_add(millis))
}
