//! Extends the failure detection timeouts while this broker's own timers are late.
//!
//! An overloaded broker cannot tell a failed peer from its own delay in reading the peer's
//! messages. This is the local health awareness of Dadgar et al., "Lifeguard" (2018).

use millrace_model::Timestamp;

/// The configured timeouts already allow for shorter delays.
const MIN_DELAY_MS: u64 = 40;

/// A heartbeat and its response wait several times on both brokers, and a reconnect adds more.
const DELAYS_PER_EXCHANGE: u64 = 16;

/// Limits the effect of a single pause.
const MAX_STEP_MS: u64 = 1_000;

/// With the default session timeout, the total stays below Kafka's 9 s.
const MAX_GRACE_MS: u64 = 8_000;

/// The time that is added to the timeouts. It falls by half a second per second.
#[derive(Debug, Default)]
pub(crate) struct Overload {
    raised: Option<(Timestamp, u64)>,
}

impl Overload {
    /// Records that the controller was due to run at `due`, and ran at `now`.
    pub(crate) fn record_wakeup(&mut self, now: Timestamp, due: Timestamp) {
        let delay_ms = since(due, now);
        if delay_ms >= MIN_DELAY_MS {
            let before = self.grace_ms(due);
            let needed = delay_ms.saturating_mul(DELAYS_PER_EXCHANGE);
            let max = MAX_GRACE_MS.min(before + MAX_STEP_MS);
            self.raised = Some((now, needed.clamp(before, max)));
        }
    }

    pub(crate) fn grace_ms(&self, now: Timestamp) -> u64 {
        self.raised
            .map_or(0, |(at, ms)| ms.saturating_sub(since(at, now) / 2))
    }
}

fn since(earlier: Timestamp, now: Timestamp) -> u64 {
    u64::try_from(now.0.saturating_sub(earlier.0)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the grace after `count` consecutive delays and `quiet_ms` without any.
    fn grace_after(count: i64, delay_ms: i64, quiet_ms: i64) -> u64 {
        let mut overload = Overload::default();
        for at in 0..count {
            overload.record_wakeup(Timestamp((at + 1) * delay_ms), Timestamp(at * delay_ms));
        }
        overload.grace_ms(Timestamp(count * delay_ms + quiet_ms))
    }

    #[test]
    fn the_grace_follows_sustained_delays_and_ends_after_them() {
        assert_eq!(grace_after(100, 30, 0), 0);
        assert_eq!(grace_after(100, 200, 0), 3_200);
        assert_eq!(grace_after(100, 2_000, 0), MAX_GRACE_MS);
        assert_eq!(grace_after(100, 2_000, 16_000), 0);
        assert_eq!(grace_after(1, 60_000, 0), MAX_STEP_MS);
    }
}
