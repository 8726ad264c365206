//! Limits the combined catch-up rate of the followers of this broker's partitions.
//!
//! The limit is for the whole broker, so the throttle is shared behind a lock, which is taken a few
//! times per catch-up run and not for live replication. Below it, the I/O scheduler protects the
//! producers.
//!
//! In addition, the replicas listed in a topic's `leader.replication.throttled.replicas` and
//! `follower.replication.throttled.replicas` are together limited to the [`ReplicationRates`].
//! These rates change at run time, typically when a reassignment starts.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use millrace_model::BrokerId;

/// Maximum period for which unused rate is saved up, so that a short pause does not slow a follower
/// down.
const MAX_BURST_TIME: Duration = Duration::from_millis(200);

/// Interval at which a throttled replica rechecks its rate, which may have been raised or removed.
pub(super) const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Limits, in bytes per second, for throttled replicas that fetch from this broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationRates {
    /// The limit for all throttled replicas together.
    pub leader: Option<u64>,
    /// The limit for each follower broker.
    pub followers: BTreeMap<BrokerId, u64>,
}

/// The limits that apply to a replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct ApplicableLimits {
    pub(super) by_leader: bool,
    pub(super) by_follower: Option<BrokerId>,
}

/// A byte rate limiter. Each read postpones the time at which the next one may start.
#[derive(Debug)]
pub struct Throttle {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    bytes_per_second: Option<NonZeroU64>,
    next: Option<Instant>,
    rates: ReplicationRates,
    /// Earliest time of the next read for any throttled replica.
    leader_next: Option<Instant>,
    /// Earliest time of the next read for each follower that has a limit.
    followers_next: BTreeMap<BrokerId, Instant>,
}

impl Throttle {
    /// Creates a throttle with a limit for all catch-up, if there is one.
    pub fn new(bytes_per_second: Option<NonZeroU64>) -> Self {
        let state = State {
            bytes_per_second,
            next: None,
            rates: ReplicationRates::default(),
            leader_next: None,
            followers_next: BTreeMap::new(),
        };
        Self {
            state: Mutex::new(state),
        }
    }

    /// Replaces the limit given to [`Throttle::new`].
    pub fn set_limit(&self, bytes_per_second: Option<NonZeroU64>) {
        let mut state = self.state();
        if state.bytes_per_second != bytes_per_second {
            state.bytes_per_second = bytes_per_second;
            state.next = None;
        }
    }

    /// Locks the state. Poisoning is ignored because no holder can panic.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the replication rates.
    pub fn set_rates(&self, rates: ReplicationRates) {
        let mut state = self.state();
        if state.rates != rates {
            state.rates = rates;
            state.leader_next = None;
            state.followers_next.clear();
        }
    }

    /// Returns the remaining wait, if any, of a replica whose limits `throttled` returns.
    pub(super) fn remaining_wait(
        &self,
        now: Instant,
        throttled: impl FnOnce() -> ApplicableLimits,
    ) -> Option<Duration> {
        let state = self.state();
        if state.rates == ReplicationRates::default() {
            return None;
        }
        let throttled = throttled();
        let leader = state.leader_next.filter(|_| throttled.by_leader);
        let follower = throttled.by_follower;
        let follower = follower.and_then(|follower| state.followers_next.get(&follower).copied());
        let next = leader.into_iter().chain(follower).max()?;
        let wait = next.saturating_duration_since(now);
        (!wait.is_zero()).then_some(wait.min(RECHECK_INTERVAL))
    }

    /// Charges `bytes` to the limits that `throttled` returns.
    pub(super) fn charge_throttled(
        &self,
        bytes: usize,
        now: Instant,
        throttled: impl FnOnce() -> ApplicableLimits,
    ) {
        let mut state = self.state();
        if state.rates == ReplicationRates::default() {
            return;
        }
        let throttled = throttled();
        if let Some(rate) = state.rates.leader.filter(|_| throttled.by_leader) {
            state.leader_next = Some(next_after(state.leader_next, bytes, rate, now));
        }
        if let Some(follower) = throttled.by_follower
            && let Some(&rate) = state.rates.followers.get(&follower)
        {
            let next = state.followers_next.get(&follower).copied();
            let next = next_after(next, bytes, rate, now);
            state.followers_next.insert(follower, next);
        }
    }

    /// Returns whether every configured limit saves up at least `bytes` while it is unused.
    pub(super) fn allows_burst(&self, bytes: usize) -> bool {
        let state = self.state();
        let limits = [
            state.bytes_per_second.map(NonZeroU64::get),
            state.rates.leader,
        ];
        let followers = state.rates.followers.values().copied();
        let lowest = limits.into_iter().flatten().chain(followers).min();
        lowest.is_none_or(|rate| {
            u128::from(rate) * MAX_BURST_TIME.as_millis() >= bytes as u128 * 1000
        })
    }

    /// Returns the remaining wait, if any, before the next catch-up read.
    pub(super) fn wait(&self, now: Instant) -> Option<Duration> {
        let next = self.state().next.filter(|next| *next > now);
        next.map(|next| next - now)
    }

    /// Charges `bytes` to the catch-up rate.
    pub(super) fn charge(&self, bytes: usize, now: Instant) {
        let mut state = self.state();
        if let Some(rate) = state.bytes_per_second {
            state.next = Some(next_after(state.next, bytes, rate.get(), now));
        }
    }
}

/// Returns the earliest time of the next read after `bytes` at `rate` bytes per second. A rate of
/// zero is treated as one.
fn next_after(next: Option<Instant>, bytes: usize, rate: u64, now: Instant) -> Instant {
    let earliest = now.checked_sub(MAX_BURST_TIME).unwrap_or(now);
    let start = next.map_or(earliest, |next| next.max(earliest));
    let nanos = (bytes as u128) * 1_000_000_000 / u128::from(rate.max(1));
    let duration = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
    start.checked_add(duration).unwrap_or(start)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes `bytes` as soon as the throttle allows, and returns that time.
    fn take(throttle: &Throttle, bytes: usize, now: Instant) -> Instant {
        let now = now + throttle.wait(now).unwrap_or_default();
        throttle.charge(bytes, now);
        now
    }

    #[test]
    fn there_is_no_wait_without_a_limit() {
        let throttle = Throttle::new(None);
        let now = Instant::now();
        assert_eq!(take(&throttle, usize::MAX, now), now);
        assert_eq!(take(&throttle, usize::MAX, now), now);
    }

    #[test]
    fn throughput_matches_the_rate_limit() {
        let throttle = Throttle::new(NonZeroU64::new(1000));
        let start = Instant::now();
        let mut now = start;
        for _ in 0..100 {
            now = take(&throttle, 100, now);
        }
        // The first 300 bytes pass at once: the saved-up allowance plus one read.
        assert_eq!(now - start, Duration::from_millis(9_700));
        let later = now + Duration::from_secs(60);
        assert_eq!(take(&throttle, 100, later), later);
    }

    #[test]
    fn the_lowest_limit_determines_the_burst() {
        assert!(Throttle::new(None).allows_burst(usize::MAX));
        let throttle = Throttle::new(NonZeroU64::new(5000));
        assert!(throttle.allows_burst(1000) && !throttle.allows_burst(1001));
        throttle.set_rates(ReplicationRates {
            leader: None,
            followers: BTreeMap::from([(BrokerId(2), 500)]),
        });
        assert!(throttle.allows_burst(100) && !throttle.allows_burst(101));
    }

    #[test]
    fn a_removed_limit_no_longer_throttles() {
        let throttle = Throttle::new(NonZeroU64::new(1));
        let start = Instant::now();
        take(&throttle, 1 << 20, start);
        assert!(throttle.wait(start).is_some());
        throttle.set_limit(None);
        assert_eq!(take(&throttle, usize::MAX, start), start);
        throttle.set_limit(NonZeroU64::new(1000));
        let last = (0..10).fold(start, |now, _| take(&throttle, 1000, now));
        assert!(last - start > Duration::from_secs(8));
    }

    /// Returns the bytes that a continuously fetching replica gets in ten seconds.
    fn fetched_bytes(throttle: &Throttle, throttled: ApplicableLimits) -> usize {
        let start = Instant::now();
        let (mut now, mut total) = (start, 0);
        while now - start < Duration::from_secs(10) {
            match throttle.remaining_wait(now, || throttled) {
                Some(wait) => now += wait,
                None => {
                    throttle.charge_throttled(1000, now, || throttled);
                    total += 1000;
                    now += Duration::from_millis(1);
                }
            }
        }
        total
    }

    #[test]
    fn leader_and_follower_throttles_both_apply() {
        let follower = BrokerId(2);
        let all = ApplicableLimits {
            by_leader: true,
            by_follower: Some(follower),
        };
        let unthrottled = ApplicableLimits {
            by_leader: false,
            by_follower: None,
        };
        let throttle = Throttle::new(None);
        assert_eq!(fetched_bytes(&throttle, all), 10_000_000, "no rate is set");
        throttle.set_rates(ReplicationRates {
            leader: Some(20_000),
            followers: BTreeMap::from([(follower, 10_000)]),
        });
        let at = |throttled| fetched_bytes(&throttle, throttled) / 1000;
        assert!((100..110).contains(&at(all)), "the lower rate applies");
        assert_eq!(at(unthrottled), 10_000);
        throttle.set_rates(ReplicationRates {
            leader: Some(20_000),
            ..ReplicationRates::default()
        });
        assert!((200..210).contains(&at(all)));
        throttle.set_rates(ReplicationRates::default());
        assert_eq!(at(all), 10_000);
    }
}
