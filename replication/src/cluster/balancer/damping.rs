//! Decides when uneven traffic is acted on, so that the balancer does not chase a changing load.
//!
//! An overload must last for a *delay*, over which traffic is also averaged. The moves that follow
//! form a *correction*, during which the averages are frozen. Each correction sets the delay to
//! twice the time since the previous one, so the delay soon exceeds the period of any oscillation.

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::Timestamp;

/// The longest delay, which covers a daily cycle.
const MAX_DELAY_MS: i64 = 24 * 3_600_000;

/// The delay is reset after this long without an overload, or between two corrections.
const RESET_MS: i64 = 3 * MAX_DELAY_MS;

/// A correction ends after this long at the latest, because its averages are then outdated.
const MAX_CORRECTION_MS: i64 = 600_000;

/// Moves that lower no peak by this factor may be due to noise, and need confirmation.
const SIGNIFICANT_GAIN: f64 = 1.15;

/// Such moves are confirmed once every round of this many windows has found some.
const CONFIRMATION_WINDOWS: u64 = 10;

/// Noise eventually passes any fixed test, so confirmation also takes half of the time since the
/// last correction, up to this limit.
const MAX_CONFIRMATION_MS: u64 = 6 * 3_600_000;

/// Gauges, each with the duration of its overload in milliseconds.
pub(super) type Overloads = BTreeMap<usize, i64>;

#[derive(Debug, Default)]
pub(super) struct Damping {
    backoff_ms: i64,
    overloaded_since: BTreeMap<usize, Timestamp>,
    proposed_since: Option<Timestamp>,
    last_completion: Option<Timestamp>,
    last_peak: Option<Timestamp>,
    last_correction: Option<Timestamp>,
    /// The gauges that the current correction relieves.
    pub(super) correction: Overloads,
}

impl Damping {
    /// Records the gauges whose average is too high, and whether any is too high at the moment.
    pub(super) fn observe(&mut self, now: Timestamp, overloaded: BTreeSet<usize>, has_peak: bool) {
        let since = |gauge| {
            (
                gauge,
                self.overloaded_since.get(&gauge).copied().unwrap_or(now),
            )
        };
        self.overloaded_since = overloaded.into_iter().map(since).collect();
        if has_peak {
            self.last_peak = Some(now);
        } else if self.last_peak.is_some_and(|it| now.0 - it.0 > RESET_MS) {
            self.backoff_ms = 0;
        }
        if self
            .last_correction
            .is_some_and(|it| now.0 - it.0 > MAX_CORRECTION_MS)
        {
            self.correction.clear();
        }
    }

    /// Records the factor by which a round's moves lower a peak, if it found any. Returns the time
    /// for which they must still be confirmed.
    pub(super) fn confirm(&mut self, now: Timestamp, gain: Option<f64>, window_ms: u64) -> u64 {
        self.proposed_since = gain.and(self.proposed_since.or(Some(now)));
        match (self.proposed_since, gain) {
            (Some(since), Some(gain)) if gain < SIGNIFICANT_GAIN && self.correction.is_empty() => {
                let quiet_ms = self.last_correction.map_or(0, |it| since.0.abs_diff(it.0));
                let required_ms = window_ms
                    .saturating_mul(CONFIRMATION_WINDOWS)
                    .max((quiet_ms / 2).min(MAX_CONFIRMATION_MS));
                required_ms.saturating_sub(now.0.abs_diff(since.0))
            }
            _ => 0,
        }
    }

    /// Starts or extends a correction.
    pub(super) fn correct(&mut self, now: Timestamp, relieved: Overloads) {
        if self.correction.is_empty() && !relieved.is_empty() {
            let gap = self.last_correction.replace(now).map(|it| now.0 - it.0);
            let gap = gap.filter(|it| *it <= RESET_MS);
            self.backoff_ms = gap.map_or(0, |it| (2 * it).max(self.backoff_ms).min(MAX_DELAY_MS));
        }
        self.correction.extend(relieved);
    }

    /// Ends the correction because no move is left.
    pub(super) fn complete(&mut self, now: Timestamp) {
        if !std::mem::take(&mut self.correction).is_empty() {
            self.last_completion = Some(now);
        }
    }

    /// Returns whether the last correction is so recent that even an unbroken overload must wait.
    pub(super) fn is_backing_off(&self, now: Timestamp) -> bool {
        self.last_completion
            .is_some_and(|it| now.0 - it.0 < self.backoff_ms)
    }

    pub(super) fn delay_ms(&self, window_ms: u64) -> i64 {
        self.backoff_ms
            .max(i64::try_from(window_ms).unwrap_or(i64::MAX))
    }

    pub(super) fn overloads(&self, now: Timestamp) -> impl Iterator<Item = (usize, i64)> {
        self.overloaded_since
            .iter()
            .map(move |(gauge, since)| (*gauge, now.0 - since.0))
    }
}
