//! The ratio of two geometric means, with Welch's confidence interval on the logarithms.

use serde::Serialize;

/// Student's t for a two-sided 99 % interval, by degrees of freedom. A comparison has up to six
/// figures, so 95 % would report a difference between equal builds in up to one of four.
const STUDENT: [(f64, f64); 15] = [
    (1.0, 63.657),
    (2.0, 9.925),
    (3.0, 5.841),
    (4.0, 4.604),
    (5.0, 4.032),
    (6.0, 3.707),
    (7.0, 3.499),
    (8.0, 3.355),
    (9.0, 3.250),
    (10.0, 3.169),
    (12.0, 3.055),
    (15.0, 2.947),
    (20.0, 2.845),
    (30.0, 2.750),
    (60.0, 2.660),
];

/// Smaller changes count as noise, however steady the runs are.
const MIN_CHANGE: f64 = 0.02;

#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Estimate {
    pub(super) baseline: f64,
    pub(super) candidate: f64,
    pub(super) ratio: f64,
    /// `None` unless both variants have several runs.
    pub(super) interval: Option<Interval>,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Interval {
    pub(super) low: f64,
    pub(super) high: f64,
}

impl Estimate {
    /// Both slices must have at least one value, and only positive ones.
    pub(super) fn new(baseline: &[f64], candidate: &[f64]) -> Self {
        let (a, b) = (LogMean::new(baseline), LogMean::new(candidate));
        let ratio = (b.mean - a.mean).exp();
        let interval = (baseline.len() > 1 && candidate.len() > 1).then(|| {
            let variance = a.variance + b.variance;
            let degrees_of_freedom = variance.powi(2)
                / (a.variance.powi(2) / a.degrees_of_freedom
                    + b.variance.powi(2) / b.degrees_of_freedom);
            let (_, t) = STUDENT
                .into_iter()
                .rfind(|(row, _)| *row <= degrees_of_freedom + 1e-9)
                .unwrap_or(STUDENT[0]);
            let factor = (t * variance.sqrt()).exp();
            Interval {
                low: ratio / factor,
                high: ratio * factor,
            }
        });
        Self {
            baseline: a.mean.exp(),
            candidate: b.mean.exp(),
            ratio,
            interval,
        }
    }

    pub(super) fn is_significant(&self) -> bool {
        (self.ratio - 1.0).abs() >= MIN_CHANGE
            && self
                .interval
                .is_some_and(|Interval { low, high }| low > 1.0 || high < 1.0)
    }
}

struct LogMean {
    mean: f64,
    /// The variance of the mean.
    variance: f64,
    degrees_of_freedom: f64,
}

impl LogMean {
    fn new(values: &[f64]) -> Self {
        let (logs, count) = (values.iter().map(|value| value.ln()), values.len() as f64);
        let mean = logs.clone().sum::<f64>() / count;
        let squares: f64 = logs.map(|log| (log - mean).powi(2)).sum();
        Self {
            mean,
            variance: squares / (count - 1.0) / count,
            degrees_of_freedom: count - 1.0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_matches_a_calculation_by_hand() {
        // The logarithms differ by 3, with a standard error of sqrt(2/3) and four degrees of freedom.
        let estimate = Estimate::new(
            &[1.0, 2.0, 3.0].map(f64::exp),
            &[4.0, 5.0, 6.0].map(f64::exp),
        );
        let Interval { low, high } = estimate.interval.unwrap();
        assert!((low.ln() + 0.759).abs() < 1e-3 && (high.ln() - 6.759).abs() < 1e-3);
        assert!(!Estimate::new(&[1.0], &[9.0, 9.0]).is_significant());
        assert!(Estimate::new(&[1.0, 1.0], &[9.0, 9.0]).is_significant());
    }

    #[test]
    fn a_20_percent_change_is_significant_and_noise_is_not() {
        let mut random = fastrand::Rng::with_seed(1);
        // The standard deviation is 5 %.
        let mut runs = |mean: f64| {
            [(); 6].map(|()| mean * (0.85 + 0.1 * (random.f64() + random.f64() + random.f64())))
        };
        let mut significant = |mean| {
            (0..2_000)
                .filter(|_| Estimate::new(&runs(1.0), &runs(mean)).is_significant())
                .count()
        };
        assert!(significant(1.0) <= 30);
        assert!(significant(1.2) >= 1_950);
    }
}
