//! Keeps the batches of a waiting log for as long as their producers may resend them.
//!
//! A replica that copies the log from its start learns only of the producers whose batches remain.
//! As leader, it would store a resent batch of any other producer a second time.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use millrace_model::Offset;

/// The longest default delivery timeout among clients that have one, which is librdkafka's.
const RETRY_WINDOW: Duration = Duration::from_secs(300);

/// Advancing a log start offset costs a write on every replica, so offsets expire in these steps.
const STEP: Duration = Duration::from_secs(30);

/// The offsets that delivery no longer needs, each with the time from which it may be the log start.
pub(super) struct RetryWindow {
    pending: VecDeque<(Instant, Offset)>,
    latest: Offset,
}

impl RetryWindow {
    pub(super) const fn new(log_start: Offset) -> Self {
        Self {
            pending: VecDeque::new(),
            latest: log_start,
        }
    }

    /// Starts the window of the batches before `end`.
    pub(super) fn add(&mut self, now: Instant, end: Offset) {
        if end <= self.latest {
            return;
        }
        self.latest = end;
        match self.pending.back_mut() {
            Some((at, last)) if *at >= now + RETRY_WINDOW => *last = end,
            _ => self.pending.push_back((now + RETRY_WINDOW + STEP, end)),
        }
    }

    /// Returns the new log start offset, if a window has ended.
    pub(super) fn expire(&mut self, now: Instant) -> Option<Offset> {
        let count = self.pending.partition_point(|(at, _)| *at <= now);
        self.pending.drain(..count).next_back().map(|(_, end)| end)
    }

    /// Returns when the next window ends.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.pending.front().map(|(at, _)| *at)
    }
}
