//! Decides when a session sends its next *round*: the open batches of all its partitions, in one
//! write. No I/O.

use std::time::{Duration, Instant};

/// The most linger time that a round waits. A partition with batches in flight waits for
/// the rest by itself, so that a long linger time does not delay the others.
const MAX_LINGER: Duration = Duration::from_millis(5);

/// The wait of a round while too many are unanswered. Batches then grow instead of queueing up at
/// an overloaded broker. It is finite, because the cause may be a few slow partitions.
const UNANSWERED_WAIT: Duration = Duration::from_millis(25);

/// The mean delay of a timer that rounds up to a millisecond.
const TIMER_DELAY: Duration = Duration::from_micros(500);

#[derive(Debug)]
pub(super) struct Rounds {
    linger: Duration,
    max_unanswered: u64,
    /// The number of the last round, and of the latest one that has any acknowledgement.
    sent: u64,
    answered: u64,
    in_flight: usize,
    /// When the first waiting batch arrived, if others were in flight.
    lingering_since: Option<Instant>,
}

/// The rounds of a partition's unacknowledged batches. Only the latest ones are kept, which makes a
/// round with more batches behind it count as answered early.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    rounds: [u64; 6],
    sent: usize,
    acknowledged: usize,
}

/// Returns the part of `linger` that a round does not wait.
pub(super) fn partition_linger(linger: Duration) -> Duration {
    linger.saturating_sub(MAX_LINGER)
}

impl Rounds {
    /// One partition alone, with `max_in_flight` batches, never slows the rounds down.
    pub(super) fn new(linger: Duration, max_in_flight: usize) -> Self {
        Self {
            linger: linger.min(MAX_LINGER),
            max_unanswered: max_in_flight as u64,
            sent: 0,
            answered: 0,
            in_flight: 0,
            lingering_since: None,
        }
    }

    /// Returns the time of the round for the batches that now wait.
    pub(super) fn due_at(&mut self, now: Instant) -> Instant {
        if self.in_flight > 0 {
            self.lingering_since.get_or_insert(now);
        }
        let Some(since) = self.lingering_since else {
            return now;
        };
        let unanswered = self.sent.saturating_sub(self.answered);
        match self.in_flight > 0 && unanswered > self.max_unanswered {
            true => since + UNANSWERED_WAIT,
            false => since + self.linger,
        }
    }

    /// Returns how early a round may be sent, which makes up for late timers. A timer would
    /// multiply a linger time below its own delay, so such a round does not wait at all.
    pub(super) fn tolerance(&self) -> Duration {
        match self.linger <= TIMER_DELAY {
            true => self.linger,
            false => (self.linger / 4).min(TIMER_DELAY),
        }
    }

    /// Records a batch, which counts as part of the next round.
    pub(super) fn record_sent(&mut self, partition: &mut InFlight) {
        partition.rounds[partition.sent % partition.rounds.len()] = self.sent + 1;
        partition.sent += 1;
        self.in_flight += 1;
    }

    /// Ends the wait. A round without a batch does not count.
    pub(super) fn record_round(&mut self, has_batches: bool) {
        self.lingering_since = None;
        self.sent += u64::from(has_batches);
    }

    /// Records that a partition's oldest batch was acknowledged or has left the session.
    pub(super) fn record_settled(&mut self, partition: &mut InFlight) {
        let round = partition.rounds[partition.acknowledged % partition.rounds.len()];
        partition.acknowledged += 1;
        self.answered = self.answered.max(round);
        self.in_flight -= 1;
    }
}

impl InFlight {
    pub(super) fn is_empty(&self) -> bool {
        self.sent == self.acknowledged
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Sends one round to each of `partitions`.
    fn after_rounds(linger: Duration, partitions: &mut [InFlight]) -> (Rounds, Instant) {
        let now = Instant::now();
        let mut rounds = Rounds::new(linger, 5);
        for partition in partitions {
            rounds.record_sent(partition);
            rounds.record_round(true);
        }
        (rounds, now)
    }

    #[test]
    fn a_batch_waits_only_if_it_arrives_while_others_are_in_flight() {
        let mut partitions = [InFlight::default()];
        let (mut rounds, now) = after_rounds(2 * MS, &mut partitions);
        rounds.record_settled(&mut partitions[0]);
        assert_eq!(rounds.due_at(now), now);

        let (mut rounds, now) = after_rounds(2 * MS, &mut partitions);
        assert_eq!(rounds.due_at(now), now + 2 * MS);
        rounds.record_settled(&mut partitions[0]);
        assert_eq!(rounds.due_at(now), now + 2 * MS);
    }

    #[test]
    fn the_two_waits_add_up_to_the_linger_time() {
        for linger in [Duration::ZERO, 2 * MS, 100 * MS] {
            let (mut rounds, now) = after_rounds(linger, &mut [InFlight::default()]);
            assert!(rounds.due_at(now) <= now + MAX_LINGER);
            assert_eq!(rounds.due_at(now) + partition_linger(linger), now + linger);
        }
    }

    #[test]
    fn rounds_slow_down_until_a_recent_one_is_answered() {
        let mut partitions: [InFlight; 7] = Default::default();
        let (mut rounds, now) = after_rounds(Duration::ZERO, &mut partitions[..5]);
        assert_eq!(rounds.due_at(now), now);

        let mut partitions: [InFlight; 7] = Default::default();
        let (mut rounds, now) = after_rounds(Duration::ZERO, &mut partitions);
        rounds.record_settled(&mut partitions[0]);
        assert_eq!(rounds.due_at(now), now + UNANSWERED_WAIT);
        rounds.record_settled(&mut partitions[6]);
        assert_eq!(rounds.due_at(now), now);
    }
}
