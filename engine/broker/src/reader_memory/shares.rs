//! The policy that divides free memory among the shards' read caches. It is a state machine without
//! I/O.
//!
//! - A shard grows if it has evicted pages for lack of room and has had a recent cache miss. A
//!   broker that only receives records, or whose consumers all keep up, does not benefit from more
//!   memory.
//! - The shards together use at most half of the memory that would be free without them, so other
//!   processes can allocate as much again before anything must be returned. While free memory is
//!   low and processes stall on memory, the limit is a quarter.
//! - The CPU time spent faulting in new memory is bounded. Growth takes seconds where pages are
//!   cheap, and minutes where a hypervisor must back them first.
//! - All extra memory is returned when no shard has needed more for a while. The thread then needs
//!   no timer.

use std::time::{Duration, Instant};

use millrace_config::checks::kernel::{AvailableMemory, LimitSource};

/// The amount by which a shard grows at a time.
pub(super) const STEP: u64 = 16 << 20;

/// The minimum memory that is always left free.
const MIN_FREE: u64 = 256 << 20;

/// Polling interval while shards hold extra memory. It is well below the second within which memory
/// should be returned.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The shortest polling interval, used when a fast program could allocate all free memory between
/// two polls.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The assumed maximum allocation rate of other programs, in bytes per millisecond.
const MAX_ALLOCATION_RATE: u64 = 16 << 20;

/// If free memory is falling fast enough to run out within this time, all extra memory is returned
/// at once.
const EXHAUSTION_HORIZON: Duration = Duration::from_millis(250);

/// The share of a core that faulting in new memory may use, as a divisor.
const CPU_DIVISOR: u32 = 10;

/// Time for which a shard's report of a shortage is valid. The shard must then report it again.
const SHORTAGE_VALIDITY: Duration = Duration::from_secs(10);

/// A cache miss within this time indicates that more memory would help.
const MISS_VALIDITY: Duration = Duration::from_secs(60 * 60);

/// All extra memory is returned if no shard has reported a shortage for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Time for which growth is suspended after memory pressure or after memory was returned.
const GROWTH_BACKOFF: Duration = Duration::from_secs(10);

/// The share of time stalled on memory that counts as pressure, as a divisor.
const PRESSURE_DIVISOR: u32 = 10;

/// The share of total memory below which free memory counts as low, as a divisor. With more free,
/// stalls are caused by other processes' own limits, and returning memory would not help.
const LOW_MEMORY_DIVISOR: u64 = 4;

/// The reason memory is returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReturnReason {
    /// Free memory is low.
    LowMemory(LimitSource),
    /// Processes are stalling on memory.
    Pressure,
    /// The memory is no longer needed.
    Idle,
}

/// A shard's new amount of extra reader memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Order {
    pub(super) shard: usize,
    pub(super) bytes: u64,
    /// The number of bytes that the shard returns, and the reason.
    pub(super) returned: Option<(u64, ReturnReason)>,
}

/// The extra reader memory of each shard, and the state needed to adjust it.
#[derive(Debug)]
pub(super) struct Shares {
    /// The configured limit for all shards together.
    max: u64,
    shards: Vec<Share>,
    /// The current limit for all shards together.
    allowed: u64,
    last_poll: Option<(Instant, Duration)>,
    /// The free memory at the last poll.
    free: u64,
    /// An earlier sample of the memory that would be free without the shards' extra memory.
    previous_sample: Option<(Instant, u64)>,
    last_shortage: Option<Instant>,
    pressure_until: Option<Instant>,
    grow_from: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Share {
    bytes: u64,
    shortage_since: Option<Instant>,
    /// The cache misses at the shard's last report. `missed_at` is when they last increased.
    misses: u64,
    missed_at: Option<Instant>,
}

impl Shares {
    pub(super) fn new(shards: usize, max: u64) -> Self {
        Self {
            max,
            shards: vec![Share::default(); shards],
            allowed: 0,
            last_poll: None,
            free: 0,
            previous_sample: None,
            last_shortage: None,
            pressure_until: None,
            grow_from: None,
        }
    }

    /// Records that a shard has evicted pages. `misses` is its total number of cache misses.
    pub(super) fn record_shortage(&mut self, now: Instant, shard: usize, misses: u64) {
        let share = &mut self.shards[shard];
        share.shortage_since = Some(now);
        if misses > share.misses {
            (share.misses, share.missed_at) = (misses, Some(now));
        }
        self.last_shortage = Some(now);
    }

    /// Processes a poll of the kernel's available memory and cumulative stall time, and returns the
    /// resulting orders.
    pub(super) fn handle_sample(
        &mut self,
        now: Instant,
        available: Option<AvailableMemory>,
        stall_time: Duration,
    ) -> Vec<Order> {
        if let Some((polled_at, before)) = self.last_poll.replace((now, stall_time)) {
            let elapsed = now.saturating_duration_since(polled_at);
            let is_scarce = available
                .is_some_and(|available| available.free < available.total / LOW_MEMORY_DIVISOR);
            if is_scarce && stall_time.saturating_sub(before) > elapsed / PRESSURE_DIVISOR {
                self.pressure_until = Some(now + GROWTH_BACKOFF);
            }
        }
        let is_under_pressure = self.pressure_until.is_some_and(|until| now < until);
        let allocated = self.allocated();
        let is_idle = self
            .last_shortage
            .is_none_or(|at| now.saturating_duration_since(at) >= IDLE_TIMEOUT);
        // If the kernel reports nothing, assume that no memory is free.
        let normal_limit = available.map_or(0, |available| allowed(allocated, &available, false));
        self.free = available.map_or(0, |available| available.free);
        let is_running_out = self.is_running_out(now, allocated);
        let (allowed, reason) = match available {
            _ if is_idle => (0, ReturnReason::Idle),
            Some(available) if is_running_out => (0, ReturnReason::LowMemory(available.source)),
            Some(available) if is_under_pressure && allocated <= normal_limit => {
                (allowed(allocated, &available, true), ReturnReason::Pressure)
            }
            Some(available) => (normal_limit, ReturnReason::LowMemory(available.source)),
            None => (0, ReturnReason::LowMemory(LimitSource::Host)),
        };
        self.allowed = allowed.min(self.max);
        let mut orders = match allocated > self.allowed {
            true => self.shrink(now, allocated, reason),
            false => Vec::new(),
        };
        orders.extend(self.resend_expired(now));
        orders
    }

    /// Returns the shard that should grow by a [`STEP`] now, if any.
    pub(super) fn next(&self, now: Instant) -> Option<usize> {
        let is_early = |from: Option<Instant>| from.is_some_and(|from| now < from);
        if is_early(self.grow_from)
            || is_early(self.pressure_until)
            || self.allocated() + 2 * STEP > self.allowed
        {
            return None;
        }
        let candidates =
            (0..self.shards.len()).filter(|shard| self.shards[*shard].needs_memory(now));
        candidates.min_by_key(|shard| self.shards[*shard].bytes)
    }

    /// Grows a shard by a [`STEP`]. `cost` is the CPU time spent prefaulting the memory.
    pub(super) fn grow(&mut self, now: Instant, shard: usize, cost: Duration) -> Order {
        self.grow_from = Some(now + cost * (CPU_DIVISOR - 1));
        let share = &mut self.shards[shard];
        share.bytes += STEP;
        share.shortage_since = None;
        Order {
            shard,
            bytes: share.bytes,
            returned: None,
        }
    }

    /// Returns the time until the next poll, or `None` to wait only for reports from shards.
    pub(super) fn poll_delay(&self, now: Instant) -> Option<Duration> {
        let interval = Duration::from_millis(self.free / MAX_ALLOCATION_RATE)
            .clamp(MIN_POLL_INTERVAL, POLL_INTERVAL);
        let last_poll = self.last_poll.filter(|_| self.allocated() > 0);
        let check = last_poll.map(|(at, _)| at + interval);
        let shortages = self.shards.iter().filter_map(|share| share.shortage_since);
        let grow = self
            .shards
            .iter()
            .any(|share| share.needs_memory(now))
            .then_some(now + POLL_INTERVAL);
        let until = shortages
            .map(|since| since + SHORTAGE_VALIDITY)
            .chain(check)
            .chain(grow)
            .min()?;
        Some(until.saturating_duration_since(now))
    }

    /// Returns whether other processes are allocating fast enough to exhaust free memory within
    /// [`EXHAUSTION_HORIZON`].
    fn is_running_out(&mut self, now: Instant, allocated: u64) -> bool {
        let total = allocated.saturating_add(self.free);
        let (sampled_at, before) = *self.previous_sample.get_or_insert((now, total));
        let elapsed = now.saturating_duration_since(sampled_at);
        if elapsed < MIN_POLL_INTERVAL {
            return false;
        }
        self.previous_sample = Some((now, total));
        let consumed = u128::from(before.saturating_sub(total));
        consumed * EXHAUSTION_HORIZON.as_micros() > u128::from(self.free) * elapsed.as_micros()
    }

    fn allocated(&self) -> u64 {
        self.shards.iter().map(|share| share.bytes).sum()
    }

    /// Shrinks all shards proportionally to fit the current limit.
    fn shrink(&mut self, now: Instant, allocated: u64, reason: ReturnReason) -> Vec<Order> {
        self.grow_from = Some(now + GROWTH_BACKOFF);
        let remaining = |bytes: u64| {
            let part = u128::from(bytes) * u128::from(self.allowed) / u128::from(allocated);
            u64::try_from(part).expect("a share does not exceed the total") / STEP * STEP
        };
        let shards = self.shards.iter_mut().enumerate();
        let non_empty = shards.filter(|(_, share)| share.bytes > 0);
        let orders = non_empty.map(|(shard, share)| {
            let before = share.bytes;
            share.bytes = remaining(before);
            share.shortage_since = None;
            Order {
                shard,
                bytes: share.bytes,
                returned: Some((before - share.bytes, reason)),
            }
        });
        orders.collect()
    }

    /// Resends the current amount to shards whose report has expired, which makes them report a new
    /// shortage.
    fn resend_expired(&mut self, now: Instant) -> Vec<Order> {
        let is_old = |since: Instant| now.saturating_duration_since(since) >= SHORTAGE_VALIDITY;
        let shards = self.shards.iter_mut().enumerate();
        let orders = shards.filter_map(|(shard, share)| {
            share.shortage_since.take_if(|since| is_old(*since))?;
            Some(Order {
                shard,
                bytes: share.bytes,
                returned: None,
            })
        });
        orders.collect()
    }
}

impl Share {
    fn needs_memory(&self, now: Instant) -> bool {
        let is_recent = |at: Instant| now.saturating_duration_since(at) < MISS_VALIDITY;
        self.shortage_since.is_some() && self.missed_at.is_some_and(is_recent)
    }
}

/// Returns the limit for all shards, given that they hold `allocated` bytes and `available` is still
/// available.
fn allowed(allocated: u64, available: &AvailableMemory, is_under_pressure: bool) -> u64 {
    let total = allocated.saturating_add(available.free);
    let part = match is_under_pressure {
        true => total / 4,
        false => total / 2,
    };
    part.min(total.saturating_sub(MIN_FREE))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;
    const SECOND: Duration = Duration::from_secs(1);

    fn available_memory(free: u64) -> Option<AvailableMemory> {
        Some(AvailableMemory {
            free,
            total: 16 * GIB,
            source: LimitSource::Host,
        })
    }

    /// Returns two shards that have grown as far as possible on a host with `free` bytes available.
    fn grown(now: Instant, free: u64, max: u64) -> Shares {
        let mut shares = Shares::new(2, max);
        loop {
            (0..2).for_each(|shard| shares.record_shortage(now, shard, 1));
            assert_eq!(
                shares.handle_sample(
                    now,
                    available_memory(free - shares.allocated()),
                    Duration::ZERO
                ),
                []
            );
            let Some(shard) = shares.next(now) else {
                return shares;
            };
            shares.grow(now, shard, Duration::ZERO);
        }
    }

    #[test]
    fn shards_share_half_of_free_memory_equally() {
        let now = Instant::now();
        let shares = grown(now, 8 * GIB, u64::MAX);
        assert!(shares.allocated() <= 4 * GIB && shares.allocated() > 4 * GIB - 3 * STEP);
        assert!(shares.shards[0].bytes.abs_diff(shares.shards[1].bytes) <= STEP);
        assert_eq!(
            grown(now, 8 * GIB, GIB).allocated(),
            GIB - STEP,
            "the configured limit applies"
        );
        assert_eq!(
            grown(now, MIN_FREE, u64::MAX).allocated(),
            0,
            "the minimum of free memory is reserved"
        );
    }

    #[test]
    fn needed_memory_is_released_at_the_next_check() {
        let now = Instant::now();
        let mut shares = grown(now, 8 * GIB, u64::MAX);
        let allocated = shares.allocated();
        // Another process has allocated 3 GiB in ten seconds.
        let now = now + 10 * SECOND;
        let orders =
            shares.handle_sample(now, available_memory(5 * GIB - allocated), Duration::ZERO);
        let returned: u64 = orders
            .iter()
            .filter_map(|order| order.returned)
            .map(|(bytes, reason)| {
                assert_eq!(reason, ReturnReason::LowMemory(LimitSource::Host));
                bytes
            })
            .sum();
        assert_eq!(
            (orders.len(), returned),
            (2, allocated - shares.allocated())
        );
        assert!(shares.allocated() <= 5 * GIB / 2 && shares.allocated() > 5 * GIB / 2 - 3 * STEP);
        shares.handle_sample(now + POLL_INTERVAL, None, Duration::ZERO);
        assert_eq!(
            shares.allocated(),
            0,
            "nothing is allocated if available memory is unknown"
        );
    }

    #[test]
    fn a_fast_allocator_gets_all_memory_before_it_runs_out() {
        let now = Instant::now();
        let mut shares = grown(now, 4 * GIB, u64::MAX);
        let (mut free, mut at) = (0, now);
        while shares.allocated() > 0 {
            at += shares
                .poll_delay(at)
                .expect("allocated memory is still monitored");
            // 4 GiB per second.
            let consumed = (at - now).as_millis() as u64 * (4 << 20);
            free = (4 * GIB - shares.allocated()).saturating_sub(consumed);
            shares.handle_sample(at, available_memory(free), Duration::ZERO);
        }
        assert!(
            free > GIB / 2,
            "{free} bytes were free after all shares were released"
        );
    }

    #[test]
    fn readers_shrink_under_pressure_when_little_is_free() {
        let now = Instant::now();
        let mut shares = grown(now, 6 * GIB, u64::MAX);
        let (allocated, later) = (shares.allocated(), now + SECOND);
        let orders = shares.handle_sample(later, available_memory(6 * GIB - allocated), SECOND / 5);
        assert!(matches!(
            orders[0].returned,
            Some((_, ReturnReason::Pressure))
        ));
        assert!(shares.allocated() <= GIB * 3 / 2);
        shares.record_shortage(later, 0, 2);
        assert_eq!(shares.next(later), None);
        let after = later + 2 * GROWTH_BACKOFF;
        shares.handle_sample(
            after,
            available_memory(6 * GIB - shares.allocated()),
            SECOND / 5,
        );
        shares.record_shortage(after, 0, 2);
        assert_eq!(shares.next(after), Some(0));
    }

    #[test]
    fn pressure_at_a_foreign_limit_releases_no_memory() {
        let now = Instant::now();
        let mut shares = grown(now, 12 * GIB, u64::MAX);
        let available = available_memory(12 * GIB - shares.allocated());
        assert_eq!(shares.handle_sample(now + SECOND, available, SECOND), []);
    }

    #[test]
    fn a_shard_without_readers_gets_nothing() {
        let now = Instant::now();
        let mut shares = Shares::new(1, u64::MAX);
        shares.record_shortage(now, 0, 0);
        shares.handle_sample(now, available_memory(8 * GIB), Duration::ZERO);
        assert_eq!(
            (shares.next(now), shares.poll_delay(now)),
            (None, Some(SHORTAGE_VALIDITY))
        );
        // The shard is prompted again. Without new writes it reports nothing, and no timer remains.
        let orders = shares.handle_sample(
            now + SHORTAGE_VALIDITY,
            available_memory(8 * GIB),
            Duration::ZERO,
        );
        assert_eq!(orders.len(), 1);
        assert_eq!(shares.poll_delay(now + SHORTAGE_VALIDITY), None);
        shares.record_shortage(now + SHORTAGE_VALIDITY, 0, 1);
        assert_eq!(shares.next(now + SHORTAGE_VALIDITY), Some(0));
        shares.record_shortage(now + SHORTAGE_VALIDITY + MISS_VALIDITY, 0, 1);
        assert_eq!(
            shares.next(now + SHORTAGE_VALIDITY + MISS_VALIDITY),
            None,
            "the earlier shortage has expired"
        );
    }

    #[test]
    fn memory_growth_uses_little_cpu() {
        let now = Instant::now();
        let mut shares = Shares::new(1, u64::MAX);
        shares.record_shortage(now, 0, 1);
        shares.handle_sample(now, available_memory(8 * GIB), Duration::ZERO);
        shares.grow(now, 0, Duration::from_millis(10));
        shares.record_shortage(now, 0, 1);
        assert_eq!(shares.next(now + Duration::from_millis(89)), None);
        assert_eq!(shares.next(now + Duration::from_millis(90)), Some(0));
    }

    #[test]
    fn idle_memory_is_eventually_returned() {
        let now = Instant::now();
        let mut shares = grown(now, 8 * GIB, u64::MAX);
        let allocated = shares.allocated();
        assert!(
            shares
                .handle_sample(
                    now + SHORTAGE_VALIDITY,
                    available_memory(8 * GIB - allocated),
                    Duration::ZERO
                )
                .iter()
                .all(|order| order.returned.is_none())
        );
        let orders = shares.handle_sample(
            now + IDLE_TIMEOUT,
            available_memory(8 * GIB - allocated),
            Duration::ZERO,
        );
        assert!(orders.iter().all(|order| order.bytes == 0));
        assert!(matches!(orders[1].returned, Some((_, ReturnReason::Idle))));
        assert_eq!(shares.poll_delay(now + IDLE_TIMEOUT), None);
    }
}
