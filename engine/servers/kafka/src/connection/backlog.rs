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

/// The minimum time between two marks, which bounds their number.
const MARK_INTERVAL: Duration = Duration::from_secs(1);

/// The progress of a connection since its socket was last empty.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Both fields rise. The first mark applies to the next unread request.
    marks: VecDeque<Mark>,
}

/// The client sent all bytes from `position` on at `time` or later.
#[derive(Debug)]
struct Mark {
    position: u64,
    time: Instant,
}

impl Backlog {
    /// Records that the socket is empty.
    pub(super) fn clear(&mut self) {
        self.marks.clear();
    }

    /// Returns when the waiting request may be [`MAX_AGE`] old. `consumed` bytes precede it.
    pub(super) fn deadline(&mut self, consumed: u64, now: Instant) -> Instant {
        match self.marks.is_empty() {
            true => self.mark(consumed, now),
            false => self.mark(consumed + MAX_IN_TRANSIT, now),
        }
        let is_consumed = |mark: &Mark| mark.position <= consumed;
        while self.marks.get(1).is_some_and(is_consumed) {
            self.marks.pop_front();
        }
        self.marks[0].time + MAX_AGE
    }

    /// Records that the client has sent at most `position` bytes by `time`.
    pub(super) fn mark(&mut self, position: u64, time: Instant) {
        while self.marks.len() > 1
            && self
                .marks
                .pop_back_if(|it| it.position >= position)
                .is_some()
        {}
        let last = self.marks.back();
        if last.is_none_or(|last| time >= last.time + MARK_INTERVAL) {
            self.marks.push_back(Mark { position, time });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second in which a connection that is read at this rate is closed, if that happens
    /// within ten minutes. `queued` is the number of unread bytes, where it is known.
    fn closed_after(bytes_per_second: u64, queued: Option<u64>) -> Option<u64> {
        let (mut backlog, started_at) = (Backlog::default(), Instant::now());
        (0..600).find(|second| {
            let (now, consumed) = (
                started_at + Duration::from_secs(*second),
                second * bytes_per_second,
            );
            if queued == Some(0) {
                backlog.clear();
            }
            let deadline = backlog.deadline(consumed, now);
            if let Some(queued) = queued {
                backlog.mark(consumed + queued, now);
            }
            deadline <= now
        })
    }

    #[test]
    fn only_a_backlog_that_moves_too_slowly_reaches_its_deadline() {
        assert_eq!(closed_after(10_000, None), Some(45));
        assert_eq!(closed_after(10_000, Some(0)), None);
        assert_eq!(closed_after(400_000, None), None);
    }

    #[test]
    fn a_producer_with_few_requests_in_flight_stays_connected() {
        assert_eq!(closed_after(10_000, Some(50_000)), None);
        assert_eq!(closed_after(1_000, Some(50_000)), Some(45));
    }
}
