//! Estimates how long the unread requests of a throttled connection have been waiting.
//!
//! librdkafka ignores `throttle_time_ms` and keeps sending. After 60 s without a response it closes the connection and sends the
//! requests again, but its close is queued behind them in the socket: a broker that went on reading would store one twice. So the
//! broker closes the connection first, while every request is either answered or unread.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The longest that a request may have waited when it is read. Below librdkafka's default `socket.timeout.ms`.
pub(super) const MAX_AGE: Duration = Duration::from_secs(45);

/// Maximum bytes in transit from a client: Linux's largest default send and receive buffers, plus
/// two batches.
const MAX_IN_TRANSIT: u64 = 12 << 20;

/// Bytes between two marks.
const MARK_INTERVAL: u64 = 1 << 20;

/// The progress of a connection since its socket was last empty.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Bytes read and when, oldest first. Every unread request was sent after the first mark.
    marks: VecDeque<(u64, Instant)>,
}

impl Backlog {
    /// Resets the estimate when the socket is empty.
    pub(super) fn clear(&mut self) {
        self.marks.clear();
    }

    /// Returns when the waiting request may reach [`MAX_AGE`]. `read` is the number of bytes read
    /// before it.
    pub(super) fn deadline(&mut self, read: u64, now: Instant) -> Instant {
        let last = self.marks.back();
        if last.is_none_or(|(at, _)| read - at >= MARK_INTERVAL) {
            self.marks.push_back((read, now));
        }
        let is_passed = |(at, _): &(u64, Instant)| read - at >= MAX_IN_TRANSIT;
        while self.marks.get(1).is_some_and(is_passed) {
            self.marks.pop_front();
        }
        self.marks[0].1 + MAX_AGE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns after how many seconds a connection read at this rate is closed, if within ten
    /// minutes.
    fn closed_after(bytes_per_second: u64, is_drained: bool) -> Option<u64> {
        let (mut backlog, begun) = (Backlog::default(), Instant::now());
        (0..600).find(|second| {
            let now = begun + Duration::from_secs(*second);
            if is_drained {
                backlog.clear();
            }
            backlog.deadline(second * bytes_per_second, now) <= now
        })
    }

    #[test]
    fn only_a_backlog_that_moves_too_slowly_reaches_its_deadline() {
        assert_eq!(closed_after(10_000, false), Some(45));
        assert_eq!(closed_after(10_000, true), None);
        assert_eq!(closed_after(400_000, false), None);
    }
}
