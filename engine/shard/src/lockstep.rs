//! Recognizes a producer that is limited by having only one request in flight.
//!
//! Such a producer never overlaps two requests, yet has one outstanding most of the time. A
//! producer with little to send leaves long gaps, and one that pipelines overlaps its requests.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// The score from which requests are in lockstep. A prompt request adds one, up to twice this
/// value, so that an occasional pause of the client does not change the result.
const LOCKSTEP_SCORE: u8 = 16;

/// The amount that a request after a long gap subtracts.
const GAP_PENALTY: u8 = 2;

/// The request pattern of one connection or stream.
#[derive(Debug, Default)]
pub struct Lockstep {
    last_ack: Cell<Option<Instant>>,
    score: Cell<u8>,
}

impl Lockstep {
    /// Records an acknowledged request. Returns whether the producer is in lockstep.
    pub fn record(&self, now: Instant, latency_nanos: u64) -> bool {
        let Some(last_ack) = self.last_ack.replace(Some(now)) else {
            return false;
        };
        let latency = Duration::from_nanos(latency_nanos);
        let score = match now.duration_since(last_ack).checked_sub(latency) {
            None => 0,
            Some(gap) if gap > latency => self.score.get().saturating_sub(GAP_PENALTY),
            Some(_) => (self.score.get() + 1).min(2 * LOCKSTEP_SCORE),
        };
        self.score.set(score);
        self.is_detected()
    }

    /// Returns whether the producer was in lockstep at its last request.
    pub fn is_detected(&self) -> bool {
        self.score.get() >= LOCKSTEP_SCORE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_prompt_requests_without_overlap_are_in_lockstep() {
        for (interval_us, expected) in [(500, 0), (1_200, 84), (5_000, 0)] {
            let (lockstep, start) = (Lockstep::default(), Instant::now());
            let acks = (0..100).map(|n| start + Duration::from_micros(n * interval_us));
            let count = acks.filter(|now| lockstep.record(*now, 1_000_000)).count();
            assert_eq!(count, expected, "every {interval_us} us");
        }
    }
}
