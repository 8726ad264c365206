//! How much of the free memory readers have, and which shard. Pure: it is told what happens, and says what to do.
//!
//! - A shard gets more when it has dropped pages for want of room and one of its readers has waited for the device lately. A broker
//!   that only takes in records, or whose readers all keep up, has no use for more of them in memory.
//! - All shards together have at most half of what would be free without them, so whoever asks for memory finds as much again before
//!   anything has to be given back. While little is free and somebody waits for memory, a quarter.
//! - New memory costs processor time, which is bounded: a broker grows over seconds where pages are cheap, over minutes where a
//!   hypervisor has to find them first.
//! - What nobody adds to any more is given back after a while, and then there is nothing to look after.

use std::time::{Duration, Instant};

use crate::checks::kernel::{Limiter, Room};

/// What a shard gets at a time.
pub(super) const STEP: u64 = 16 << 20;

/// What stays free, whoever has the rest.
const LEAST_FREE: u64 = 256 << 20;

/// How often the kernel is asked while shards have some of the free memory: several times in the second in which others are to have it.
const LOOK: Duration = Duration::from_millis(100);

/// The same where so little is free that a fast program takes all of it between two looks.
const SHORTEST_LOOK: Duration = Duration::from_millis(10);

/// What the fastest programs take in a millisecond.
const FASTEST: u64 = 16 << 20;

/// Where memory vanishes so fast that nothing will be free after this time, all is given back at once.
const SOON: Duration = Duration::from_millis(250);

/// The part of a core that new memory may cost, as a divisor.
const PART_OF_CORE: u32 = 10;

/// How long a shard's lack counts. Then it is asked whether there still is one.
const LACK: Duration = Duration::from_secs(10);

/// A reader that has waited for the device within this time shows that more memory would be of use.
const MISSED: Duration = Duration::from_secs(60 * 60);

/// When no shard has lacked memory for so long, all is given back.
const IDLE: Duration = Duration::from_secs(10 * 60);

/// How long nobody gets more after somebody has waited for memory, or some was given back.
const CAUTION: Duration = Duration::from_secs(10);

/// Somebody waits for memory if it is for more than this part of the time, as a divisor.
const WAITING_PART: u32 = 10;

/// Little is free if it is less than this part of all, as a divisor. Where more is, others wait at limits of their own, and would have
/// nothing of what is given back.
const SCARCE_PART: u64 = 4;

/// Why memory is given back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Why {
    /// Little is free.
    Scarce(Limiter),
    /// Somebody waits for memory.
    Pressure,
    /// Nobody has use for it.
    Idle,
}

/// What a shard has from now on, beside its own memory for readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Order {
    pub(super) shard: usize,
    pub(super) bytes: u64,
    /// What it gives back, and why.
    pub(super) returned: Option<(u64, Why)>,
}

/// See the module's documentation.
#[derive(Debug)]
pub(super) struct Shares {
    /// What all shards have at most.
    most: u64,
    shards: Vec<Share>,
    /// What they may have as things stand.
    allowed: u64,
    looked: Option<(Instant, Duration)>,
    /// What was free at the last look.
    free: u64,
    /// What would have been free without the shards, a while ago.
    before: Option<(Instant, u64)>,
    lacked: Option<Instant>,
    pressed_until: Option<Instant>,
    grow_from: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Share {
    bytes: u64,
    lacks_since: Option<Instant>,
    /// How often its readers had waited for the device when it last said so, and when that became more.
    misses: u64,
    missed_at: Option<Instant>,
}

impl Shares {
    pub(super) fn new(shards: usize, most: u64) -> Self {
        Self {
            most,
            shards: vec![Share::default(); shards],
            allowed: 0,
            looked: None,
            free: 0,
            before: None,
            lacked: None,
            pressed_until: None,
            grow_from: None,
        }
    }

    /// A shard has dropped what readers may still want. So often they have waited for the device so far.
    pub(super) fn lacks(&mut self, now: Instant, shard: usize, misses: u64) {
        let share = &mut self.shards[shard];
        share.lacks_since = Some(now);
        if misses > share.misses {
            (share.misses, share.missed_at) = (misses, Some(now));
        }
        self.lacked = Some(now);
    }

    /// Takes in what the kernel says: the room there is, and how long somebody has waited for memory so far.
    pub(super) fn look(
        &mut self,
        now: Instant,
        room: Option<Room>,
        waited: Duration,
    ) -> Vec<Order> {
        if let Some((then, before)) = self.looked.replace((now, waited)) {
            let passed = now.saturating_duration_since(then);
            let is_scarce = room.is_some_and(|room| room.free < room.total / SCARCE_PART);
            if is_scarce && waited.saturating_sub(before) > passed / WAITING_PART {
                self.pressed_until = Some(now + CAUTION);
            }
        }
        let is_pressed = self.pressed_until.is_some_and(|until| now < until);
        let held = self.held();
        let is_idle = self
            .lacked
            .is_none_or(|at| now.saturating_duration_since(at) >= IDLE);
        // Where the kernel says nothing, nothing is known to be free.
        let usual = room.map_or(0, |room| allowed(held, &room, false));
        self.free = room.map_or(0, |room| room.free);
        let vanishes = self.vanishes(now, held);
        let (allowed, why) = match room {
            _ if is_idle => (0, Why::Idle),
            Some(room) if vanishes => (0, Why::Scarce(room.limiter)),
            Some(room) if is_pressed && held <= usual => {
                (allowed(held, &room, true), Why::Pressure)
            }
            Some(room) => (usual, Why::Scarce(room.limiter)),
            None => (0, Why::Scarce(Limiter::Machine)),
        };
        self.allowed = allowed.min(self.most);
        let mut orders = match held > self.allowed {
            true => self.shrink(now, held, why),
            false => Vec::new(),
        };
        orders.extend(self.ask_again(now));
        orders
    }

    /// The shard that gets the next [`STEP`], if one does now.
    pub(super) fn next(&self, now: Instant) -> Option<usize> {
        let is_early = |from: Option<Instant>| from.is_some_and(|from| now < from);
        if is_early(self.grow_from)
            || is_early(self.pressed_until)
            || self.held() + 2 * STEP > self.allowed
        {
            return None;
        }
        let wanting = (0..self.shards.len()).filter(|shard| self.shards[*shard].wants(now));
        wanting.min_by_key(|shard| self.shards[*shard].bytes)
    }

    /// A shard gets a [`STEP`], for which memory was made ready at this cost of processor time.
    pub(super) fn grow(&mut self, now: Instant, shard: usize, cost: Duration) -> Order {
        self.grow_from = Some(now + cost * (PART_OF_CORE - 1));
        let share = &mut self.shards[shard];
        share.bytes += STEP;
        share.lacks_since = None;
        Order {
            shard,
            bytes: share.bytes,
            returned: None,
        }
    }

    /// How long until there is something to do besides waiting for shards. `None`: nothing.
    pub(super) fn pause(&self, now: Instant) -> Option<Duration> {
        let soon = Duration::from_millis(self.free / FASTEST).clamp(SHORTEST_LOOK, LOOK);
        let looked = self.looked.filter(|_| self.held() > 0);
        let look = looked.map(|(at, _)| at + soon);
        let lacks = self.shards.iter().filter_map(|share| share.lacks_since);
        let grow = self
            .shards
            .iter()
            .any(|share| share.wants(now))
            .then_some(now + LOOK);
        let until = lacks
            .map(|since| since + LACK)
            .chain(look)
            .chain(grow)
            .min()?;
        Some(until.saturating_duration_since(now))
    }

    /// Whether others take memory so fast that nothing will be free [`SOON`].
    fn vanishes(&mut self, now: Instant, held: u64) -> bool {
        let all = held.saturating_add(self.free);
        let (then, before) = *self.before.get_or_insert((now, all));
        let passed = now.saturating_duration_since(then);
        if passed < SHORTEST_LOOK {
            return false;
        }
        self.before = Some((now, all));
        let taken = u128::from(before.saturating_sub(all));
        taken * SOON.as_micros() > u128::from(self.free) * passed.as_micros()
    }

    fn held(&self) -> u64 {
        self.shards.iter().map(|share| share.bytes).sum()
    }

    /// Takes from each shard its part of what is too much.
    fn shrink(&mut self, now: Instant, held: u64, why: Why) -> Vec<Order> {
        self.grow_from = Some(now + CAUTION);
        let left = |bytes: u64| {
            let part = u128::from(bytes) * u128::from(self.allowed) / u128::from(held);
            u64::try_from(part).expect("it is a part of it") / STEP * STEP
        };
        let shards = self.shards.iter_mut().enumerate();
        let with_some = shards.filter(|(_, share)| share.bytes > 0);
        let orders = with_some.map(|(shard, share)| {
            let before = share.bytes;
            share.bytes = left(before);
            share.lacks_since = None;
            Order {
                shard,
                bytes: share.bytes,
                returned: Some((before - share.bytes, why)),
            }
        });
        orders.collect()
    }

    /// Shards whose lack was a while ago are given what they have, so that they tell of another.
    fn ask_again(&mut self, now: Instant) -> Vec<Order> {
        let is_old = |since: Instant| now.saturating_duration_since(since) >= LACK;
        let shards = self.shards.iter_mut().enumerate();
        let asked = shards.filter_map(|(shard, share)| {
            share.lacks_since.take_if(|since| is_old(*since))?;
            Some(Order {
                shard,
                bytes: share.bytes,
                returned: None,
            })
        });
        asked.collect()
    }
}

impl Share {
    fn wants(&self, now: Instant) -> bool {
        let is_recent = |at: Instant| now.saturating_duration_since(at) < MISSED;
        self.lacks_since.is_some() && self.missed_at.is_some_and(is_recent)
    }
}

/// What readers may have where they hold `held` and this room is left.
fn allowed(held: u64, room: &Room, is_pressed: bool) -> u64 {
    let all = held.saturating_add(room.free);
    let part = match is_pressed {
        true => all / 4,
        false => all / 2,
    };
    part.min(all.saturating_sub(LEAST_FREE))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;
    const SECOND: Duration = Duration::from_secs(1);

    fn room(free: u64) -> Option<Room> {
        Some(Room {
            free,
            total: 16 * GIB,
            limiter: Limiter::Machine,
        })
    }

    /// Two shards that grow as far as they may on a machine with so much memory to spare.
    fn grown(now: Instant, free: u64, most: u64) -> Shares {
        let mut shares = Shares::new(2, most);
        loop {
            (0..2).for_each(|shard| shares.lacks(now, shard, 1));
            assert_eq!(
                shares.look(now, room(free - shares.held()), Duration::ZERO),
                []
            );
            let Some(shard) = shares.next(now) else {
                return shares;
            };
            shares.grow(now, shard, Duration::ZERO);
        }
    }

    #[test]
    fn readers_have_half_of_what_is_free_and_shards_the_same() {
        let now = Instant::now();
        let shares = grown(now, 8 * GIB, u64::MAX);
        assert!(shares.held() <= 4 * GIB && shares.held() > 4 * GIB - 3 * STEP);
        assert!(shares.shards[0].bytes.abs_diff(shares.shards[1].bytes) <= STEP);
        assert_eq!(
            grown(now, 8 * GIB, GIB).held(),
            GIB - STEP,
            "a size was said"
        );
        assert_eq!(
            grown(now, LEAST_FREE, u64::MAX).held(),
            0,
            "that stays free"
        );
    }

    #[test]
    fn who_needs_memory_gets_it_at_the_next_look() {
        let now = Instant::now();
        let mut shares = grown(now, 8 * GIB, u64::MAX);
        let held = shares.held();
        // Somebody has taken 3 GiB in ten seconds.
        let now = now + 10 * SECOND;
        let orders = shares.look(now, room(5 * GIB - held), Duration::ZERO);
        let returned: u64 = orders
            .iter()
            .filter_map(|order| order.returned)
            .map(|(bytes, why)| {
                assert_eq!(why, Why::Scarce(Limiter::Machine));
                bytes
            })
            .sum();
        assert_eq!((orders.len(), returned), (2, held - shares.held()));
        assert!(shares.held() <= 5 * GIB / 2 && shares.held() > 5 * GIB / 2 - 3 * STEP);
        shares.look(now + LOOK, None, Duration::ZERO);
        assert_eq!(
            shares.held(),
            0,
            "a kernel that says nothing knows of nothing"
        );
    }

    #[test]
    fn who_takes_memory_fast_gets_all_of_it_before_it_runs_out() {
        let now = Instant::now();
        let mut shares = grown(now, 4 * GIB, u64::MAX);
        let (mut free, mut at) = (0, now);
        while shares.held() > 0 {
            at += shares.pause(at).expect("there is something to give back");
            // 4 GiB a second.
            let taken = (at - now).as_millis() as u64 * (4 << 20);
            free = (4 * GIB - shares.held()).saturating_sub(taken);
            shares.look(at, room(free), Duration::ZERO);
        }
        assert!(free > GIB / 2, "{free} bytes were left when all went back");
    }

    #[test]
    fn while_somebody_waits_and_little_is_free_readers_have_less() {
        let now = Instant::now();
        let mut shares = grown(now, 6 * GIB, u64::MAX);
        let (held, later) = (shares.held(), now + SECOND);
        let orders = shares.look(later, room(6 * GIB - held), SECOND / 5);
        assert!(matches!(orders[0].returned, Some((_, Why::Pressure))));
        assert!(shares.held() <= GIB * 3 / 2);
        shares.lacks(later, 0, 2);
        assert_eq!(shares.next(later), None);
        let after = later + 2 * CAUTION;
        shares.look(after, room(6 * GIB - shares.held()), SECOND / 5);
        shares.lacks(after, 0, 2);
        assert_eq!(shares.next(after), Some(0));
    }

    #[test]
    fn who_waits_at_a_limit_of_its_own_has_nothing_of_ours() {
        let now = Instant::now();
        let mut shares = grown(now, 12 * GIB, u64::MAX);
        let room = room(12 * GIB - shares.held());
        assert_eq!(shares.look(now + SECOND, room, SECOND), []);
    }

    #[test]
    fn a_shard_that_nobody_reads_gets_nothing() {
        let now = Instant::now();
        let mut shares = Shares::new(1, u64::MAX);
        shares.lacks(now, 0, 0);
        shares.look(now, room(8 * GIB), Duration::ZERO);
        assert_eq!((shares.next(now), shares.pause(now)), (None, Some(LACK)));
        // It is asked again, and is silent if nobody writes any more: then there is nothing to do.
        let orders = shares.look(now + LACK, room(8 * GIB), Duration::ZERO);
        assert_eq!(orders.len(), 1);
        assert_eq!(shares.pause(now + LACK), None);
        shares.lacks(now + LACK, 0, 1);
        assert_eq!(shares.next(now + LACK), Some(0));
        shares.lacks(now + LACK + MISSED, 0, 1);
        assert_eq!(shares.next(now + LACK + MISSED), None, "that was long ago");
    }

    #[test]
    fn new_memory_takes_a_small_part_of_a_core() {
        let now = Instant::now();
        let mut shares = Shares::new(1, u64::MAX);
        shares.lacks(now, 0, 1);
        shares.look(now, room(8 * GIB), Duration::ZERO);
        shares.grow(now, 0, Duration::from_millis(10));
        shares.lacks(now, 0, 1);
        assert_eq!(shares.next(now + Duration::from_millis(89)), None);
        assert_eq!(shares.next(now + Duration::from_millis(90)), Some(0));
    }

    #[test]
    fn what_nobody_adds_to_is_given_back_in_the_end() {
        let now = Instant::now();
        let mut shares = grown(now, 8 * GIB, u64::MAX);
        let held = shares.held();
        assert!(
            shares
                .look(now + LACK, room(8 * GIB - held), Duration::ZERO)
                .iter()
                .all(|order| order.returned.is_none())
        );
        let orders = shares.look(now + IDLE, room(8 * GIB - held), Duration::ZERO);
        assert!(orders.iter().all(|order| order.bytes == 0));
        assert!(matches!(orders[1].returned, Some((_, Why::Idle))));
        assert_eq!(shares.pause(now + IDLE), None);
    }
}
