//! Recent samples for computing rates. A rate is the difference between two samples, which are
//! taken only on request; there is no timer.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Minimum interval between two stored samples.
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Age at which a sample is discarded.
const MAX_AGE: Duration = Duration::from_secs(30);

/// Maximum number of stored samples.
const MAX_SAMPLES: usize = 12;

/// A short history of timestamped samples.
#[derive(Debug)]
pub(super) struct Samples<T>(RefCell<VecDeque<(Instant, Rc<T>)>>);

impl<T> Default for Samples<T> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<T> Samples<T> {
    /// Stores a sample and returns an earlier one with its age: the newest that is at least
    /// `window` old, or else the oldest.
    pub(super) fn compare(
        &self,
        now: Instant,
        window: Duration,
        sample: Rc<T>,
    ) -> Option<(Duration, Rc<T>)> {
        let mut samples = self.0.borrow_mut();
        let age = |sampled_at: &Instant| now.saturating_duration_since(*sampled_at);
        samples.retain(|(sampled_at, _)| age(sampled_at) < MAX_AGE);
        let candidates = || {
            samples
                .iter()
                .filter(|(sampled_at, _)| age(sampled_at) >= MIN_SAMPLE_INTERVAL)
        };
        let nearest = candidates()
            .rev()
            .find(|(sampled_at, _)| age(sampled_at) >= window);
        let earlier = nearest.or_else(|| candidates().next());
        let earlier = earlier.map(|(sampled_at, sample)| (age(sampled_at), Rc::clone(sample)));
        if samples
            .back()
            .is_none_or(|(sampled_at, _)| age(sampled_at) >= MIN_SAMPLE_INTERVAL)
        {
            samples.push_back((now, sample));
            if samples.len() > MAX_SAMPLES {
                samples.pop_front();
            }
        }
        earlier
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_is_compared_with_a_sufficiently_old_one() {
        let (samples, started_at) = (Samples::default(), Instant::now());
        let second = Duration::from_secs(1);
        let window = 4 * second;
        let sample = |at: u32| {
            let earlier = samples.compare(started_at + second * at, window, Rc::new(at));
            earlier.map(|(age, sample)| (age.as_secs(), *sample))
        };
        assert_eq!(sample(0), None);
        assert_eq!(sample(2), Some((2, 0)));
        assert_eq!(sample(5), Some((5, 0)));
        assert_eq!(sample(7), Some((5, 2)));
        assert_eq!(sample(60), None);
    }
}
