//! Counts a store's requests and backs off while they fail.
//!
//! Each kind of request backs off separately, so a store that rejects writes still serves reads.

use std::time::{Duration, Instant};

use millrace_tier::{BucketError, StoreStatus};

/// The number of consecutive failures after which only one request per pause is sent.
const FAILURE_THRESHOLD: u32 = 3;

const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Put,
    Get,
    List,
    Delete,
}

#[derive(Default)]
pub(crate) struct Health {
    pub(crate) counters: StoreStatus,
    outages: [Option<Outage>; 4],
}

struct Outage {
    since: Instant,
    failures: u32,
    next_attempt: Instant,
    error: BucketError,
}

impl Health {
    /// Counts a request, or returns the last error if the back-off does not allow one.
    pub(crate) fn begin(&mut self, kind: Kind, now: Instant) -> Result<(), BucketError> {
        if let Some(outage) = self.outages[kind as usize]
            .as_mut()
            .filter(|it| it.failures >= FAILURE_THRESHOLD)
        {
            if now < outage.next_attempt {
                return Err(outage.error.clone());
            }
            let pause = MIN_BACKOFF
                .saturating_mul(2_u32.saturating_pow(outage.failures - FAILURE_THRESHOLD));
            outage.next_attempt = now + jittered(pause.min(MAX_BACKOFF));
        }
        *match kind {
            Kind::Put => &mut self.counters.puts,
            Kind::Get => &mut self.counters.gets,
            Kind::List => &mut self.counters.lists,
            Kind::Delete => &mut self.counters.deletes,
        } += 1;
        Ok(())
    }

    pub(crate) fn record_success(&mut self, kind: Kind) {
        self.outages[kind as usize] = None;
    }

    pub(crate) fn record_failure(&mut self, kind: Kind, now: Instant, error: &BucketError) {
        self.counters.errors += 1;
        self.counters.throttled += u64::from(*error == BucketError::Throttled);
        self.counters.last_error = Some(error.to_string());
        let outage = self.outages[kind as usize].get_or_insert_with(|| Outage {
            since: now,
            failures: 0,
            next_attempt: now,
            error: error.clone(),
        });
        outage.failures = outage.failures.saturating_add(1);
        outage.error = error.clone();
    }

    /// Returns the time until the back-off allows a request.
    pub(crate) fn remaining_backoff(&self, kind: Kind, now: Instant) -> Option<Duration> {
        self.outages[kind as usize]
            .as_ref()?
            .next_attempt
            .checked_duration_since(now)
    }

    pub(crate) fn failing_since(&self) -> Option<Instant> {
        self.outages.iter().flatten().map(|it| it.since).min()
    }
}

/// Returns between half of a pause and all of it.
pub(crate) fn jittered(pause: Duration) -> Duration {
    pause / 512 * (256 + u32::from(crate::random().to_le_bytes()[0]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_writes_are_paced_and_reads_are_not() {
        let (mut health, start) = (Health::default(), Instant::now());
        for now in (0..60_000).map(|ms| start + Duration::from_millis(ms)) {
            if health.begin(Kind::Put, now).is_ok() {
                health.record_failure(Kind::Put, now, &BucketError::Throttled);
            }
            assert_eq!(health.begin(Kind::Get, now), Ok(()));
            health.record_success(Kind::Get);
        }
        assert!((30..70).contains(&health.counters.puts));
        assert_eq!(health.failing_since(), Some(start));
        health.record_success(Kind::Put);
        assert_eq!(health.begin(Kind::Put, start), Ok(()));
        assert_eq!(health.failing_since(), None);
    }
}
