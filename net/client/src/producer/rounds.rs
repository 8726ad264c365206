//! Decides when a session sends its next *round*: the open batches of all its partitions, in one
//! write. No I/O.

use std::time::{Duration, Instant};

/// The most linger time that is spent between rounds. A partition with batches in flight waits for
/// the rest by itself, so that a long linger time does not delay the others.
const MAX_SPACING: Duration = Duration::from_millis(5);

/// After this many rounds without any acknowledgement, more rounds would only queue up.
const MAX_UNANSWERED: u32 = 5;

/// The time between rounds from then on. It is short, because the cause may be one slow partition.
const UNANSWERED_SPACING: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) struct Rounds {
    spacing: Duration,
    last_at: Instant,
    /// The rounds since the last acknowledgement.
    unanswered: u32,
    in_flight: usize,
    /// Whether a batch waits that arrived while others were in flight.
    is_lingering: bool,
}

/// Returns the part of `linger` that is not spent between rounds.
pub(super) fn partition_linger(linger: Duration) -> Duration {
    linger.saturating_sub(MAX_SPACING)
}

impl Rounds {
    pub(super) fn new(linger: Duration, now: Instant) -> Self {
        Self {
            spacing: linger.min(MAX_SPACING),
            last_at: now,
            unanswered: 0,
            in_flight: 0,
            is_lingering: false,
        }
    }

    /// Returns the time of the round for the batches that now wait.
    pub(super) fn due_at(&mut self) -> Instant {
        self.is_lingering |= self.in_flight > 0;
        match (self.is_lingering, self.unanswered < MAX_UNANSWERED) {
            (false, _) => self.last_at,
            (true, true) => self.last_at + self.spacing,
            (true, false) => self.last_at + self.spacing.max(UNANSWERED_SPACING),
        }
    }

    pub(super) fn record_round(&mut self, now: Instant) {
        (self.last_at, self.is_lingering) = (now, false);
        self.unanswered = self.unanswered.saturating_add(1);
    }

    pub(super) fn record_sent(&mut self) {
        self.in_flight += 1;
    }

    /// Records that this many batches were acknowledged or have left the session.
    pub(super) fn record_settled(&mut self, batches: usize) {
        self.in_flight -= batches;
        self.unanswered = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn after_round(linger: Duration) -> (Rounds, Instant) {
        let now = Instant::now();
        let mut rounds = Rounds::new(linger, now);
        rounds.record_sent();
        rounds.record_round(now);
        (rounds, now)
    }

    #[test]
    fn a_batch_waits_only_if_it_arrives_while_others_are_in_flight() {
        let (mut rounds, now) = after_round(2 * MS);
        rounds.record_settled(1);
        assert_eq!(rounds.due_at(), now);

        let (mut rounds, now) = after_round(2 * MS);
        assert_eq!(rounds.due_at(), now + 2 * MS);
        rounds.record_settled(1);
        assert_eq!(rounds.due_at(), now + 2 * MS);
    }

    #[test]
    fn the_two_waits_add_up_to_the_linger_time() {
        for linger in [Duration::ZERO, 2 * MS, 100 * MS] {
            let (mut rounds, now) = after_round(linger);
            assert!(rounds.due_at() <= now + MAX_SPACING);
            assert_eq!(rounds.due_at() + partition_linger(linger), now + linger);
        }
    }

    #[test]
    fn rounds_slow_down_until_the_next_acknowledgement() {
        let (mut rounds, now) = after_round(Duration::ZERO);
        for _ in 1..MAX_UNANSWERED {
            assert_eq!(rounds.due_at(), now);
            rounds.record_sent();
            rounds.record_round(now);
        }
        assert_eq!(rounds.due_at(), now + UNANSWERED_SPACING);
        rounds.record_settled(1);
        assert_eq!(rounds.due_at(), now);
    }
}
