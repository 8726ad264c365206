//! When small batches are to go through the journal that the logs of a shard share, and how soon they reach their own logs. Pure.
//!
//! The journal is for a device that runs out of operations, and costs bytes elsewhere. So it is used only while many logs
//! wait for their own writes and find more to write when these are done. Latency alone is no sign of that: busy cores raise
//! it on any device.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use millrace_model::ShardCount;

use crate::config::JournalUse;

/// What was observed is judged each time that so much has passed, if anything happens at all: there is no timer.
const SLOT: Duration = Duration::from_millis(100);

/// Slots of which all must show the same.
const SLOTS: usize = 10;

const SLOTS_IN_A_SECOND: f64 = 10.0;

/// Logs that are written at a time, on average, while a device is out of operations.
const CROWD: u32 = 16;

/// Fewer show the same where their writes take this long on average, and more than this part of them, as a divisor, find more to write: a
/// shard may have only a few of the logs that use up a device, or be the last whose logs write for themselves.
const FEW: u32 = 4;
const SLOW_WRITE: Duration = Duration::from_millis(4);
const FOLLOWED_PART: u64 = 10;

/// So many slots in a row must be quiet before the journal is left: ten seconds.
const QUIET_SLOTS: u32 = 100;

/// Below this part of what the device did by itself, it can do it again.
const QUIET_PART: f64 = 0.7;

/// Logs that have more than this to write each time keep a device busy with bytes, of which a journal makes more.
const LARGE_WRITE: u64 = 64 << 10;

/// Bytes a second that any device takes on which a broker is of use.
const DEVICE_BYTES: f64 = 125e6;

/// Operations a second, where none were counted: those of a plain cloud volume.
const USUAL_OPERATIONS: f64 = 3_000.0;

/// What a log has to make durable goes through the journal if it is shorter than a length between these, which follows from
/// the device.
const LEAST_LARGE: f64 = 4096.0;
const MOST_LARGE: f64 = 65536.0;

/// A log that has as much to write to its own files writes it there, with whatever is new.
const ENOUGH: usize = 128 << 10;

/// The part of the device's operations that brings journaled batches into their logs.
const DESTAGING_PART: f64 = 0.1;

/// The part of the device's operations that the journals of all shards take. A volume lets its allowance be used up at once, and then
/// does nothing until it is renewed: journals that write as fast as they can wait longer than those that keep a pace.
const JOURNAL_PART: f64 = 1.0 / 3.0;

/// No batch waits longer for that pace, however many shards there are.
const LONGEST_GAP: Duration = Duration::from_millis(5);

/// Each log has its turn between these times.
const SHORTEST_ROUND: f64 = 1.0;
const LONGEST_ROUND: f64 = 30.0;

/// How much of what a journal may hold is held when its logs are written faster, and when they are written without a pause.
const FASTER_FROM: f64 = 0.5;
const FASTEST_FROM: f64 = 0.75;

/// What happened in [`SLOT`].
#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    /// Time that logs were being written, all added up.
    busy: Duration,
    /// Writes of logs that were done.
    writes: u32,
    /// Those after which more waited to be written to the log.
    followed: u32,
    /// How much that was.
    waiting: u64,
    /// Times that something of a log was made durable, wherever.
    runs: u32,
}

/// What is known of a device that has run out of operations.
#[derive(Clone, Copy, Debug)]
struct Shortage {
    /// Writes of logs that it did in a second.
    operations: f64,
    /// Slots since it had too much to do for that.
    quiet: u32,
}

/// See the module's documentation.
#[derive(Debug)]
pub(super) struct Policy {
    mode: JournalUse,
    /// Logs that are being written.
    writing: u32,
    slot: Slot,
    slot_end: Instant,
    seen: Instant,
    past: VecDeque<Slot>,
    shortage: Option<Shortage>,
}

impl Policy {
    pub(super) fn new(mode: JournalUse, now: Instant) -> Self {
        Self {
            mode,
            writing: 0,
            slot: Slot::default(),
            slot_end: now + SLOT,
            seen: now,
            past: VecDeque::with_capacity(SLOTS),
            shortage: None,
        }
    }

    /// A log begins to write for itself.
    pub(super) fn begins(&mut self, now: Instant) {
        self.pass_to(now);
        self.writing += 1;
    }

    /// It has nothing more to write.
    pub(super) fn ends(&mut self, now: Instant) {
        self.pass_to(now);
        self.writing -= 1;
    }

    /// A log has done a write of its own, and by now has so much more to write.
    pub(super) fn wrote(&mut self, now: Instant, waiting: usize) {
        if self.mode != JournalUse::Auto {
            return;
        }
        self.pass_to(now);
        self.slot.writes += 1;
        self.slot.runs += 1;
        self.slot.followed += u32::from(waiting > 0);
        self.slot.waiting += waiting as u64;
    }

    /// Something of a log is durable by way of the journal.
    pub(super) fn journaled(&mut self, now: Instant) {
        if self.mode != JournalUse::Auto {
            return;
        }
        self.pass_to(now);
        self.slot.runs += 1;
    }

    /// Whether many logs are being written, so that the device may soon have run out of operations.
    pub(super) fn is_crowded(&self) -> bool {
        self.mode == JournalUse::Auto && self.writing >= CROWD
    }

    /// Whether the device has run out of operations.
    pub(super) const fn is_short(&self) -> bool {
        self.shortage.is_some()
    }

    /// Whether there is to be a journal.
    pub(super) const fn wants_journal(&self) -> bool {
        match self.mode {
            JournalUse::On => true,
            JournalUse::Off => false,
            JournalUse::Auto => self.shortage.is_some(),
        }
    }

    /// Whether a log shall have `new` bytes made durable by the journal, which has `pending` bytes in all to write to its
    /// own files.
    pub(super) fn takes(&self, new: usize, pending: usize) -> bool {
        let large = DEVICE_BYTES / (2.0 * self.operations());
        let large = large.clamp(LEAST_LARGE, MOST_LARGE);
        self.wants_journal() && (new as f64) < large && pending < ENOUGH
    }

    /// Time from one log that is brought up to date to the next, where so many have something in the journal and that holds
    /// this part of what it may. [`Duration::ZERO`]: at once.
    pub(super) fn pause(&self, logs: usize, filled: f64) -> Duration {
        let logs = logs.max(1) as f64;
        let round = logs / (DESTAGING_PART * self.operations());
        let round = round.clamp(SHORTEST_ROUND, LONGEST_ROUND);
        let left = (FASTEST_FROM - filled) / (FASTEST_FROM - FASTER_FROM);
        Duration::from_secs_f64(round / logs * left.clamp(0.0, 1.0))
    }

    /// Time from the begin of a write of the journal, which had `last_len` bytes, to that of the next. None after a long write, behind
    /// which as much may wait, and none on a device that has not run out of operations.
    pub(super) fn gap(&self, shards: ShardCount, last_len: usize) -> Duration {
        let Some(shortage) = self.shortage.filter(|_| last_len < ENOUGH) else {
            return Duration::ZERO;
        };
        // Fewer are counted while logs are made, which takes operations of its own; a device that is that slow keeps its own pace.
        let usual = USUAL_OPERATIONS / f64::from(shards.get());
        let writes = JOURNAL_PART * shortage.operations.max(usual);
        Duration::from_secs_f64(1.0 / writes).min(LONGEST_GAP)
    }

    fn operations(&self) -> f64 {
        let counted = self.shortage.map(|shortage| shortage.operations);
        counted.unwrap_or(USUAL_OPERATIONS).max(1.0)
    }

    fn pass_to(&mut self, now: Instant) {
        if self.mode != JournalUse::Auto {
            return;
        }
        if now.saturating_duration_since(self.slot_end) > SLOT * QUIET_SLOTS {
            // Nothing has happened for so long that nothing is known.
            let (mode, writing) = (self.mode, self.writing);
            *self = Self {
                writing,
                ..Self::new(mode, now)
            };
            return;
        }
        while now >= self.slot_end {
            self.work_until(self.slot_end);
            self.close_slot();
            self.slot_end += SLOT;
        }
        self.work_until(now);
    }

    fn work_until(&mut self, time: Instant) {
        self.slot.busy += time.saturating_duration_since(self.seen) * self.writing;
        self.seen = time;
    }

    fn close_slot(&mut self) {
        if self.past.len() == SLOTS {
            self.past.pop_front();
        }
        self.past.push_back(std::mem::take(&mut self.slot));
        let runs = self.sum(|slot| u64::from(slot.runs)) as f64;
        match &mut self.shortage {
            Some(shortage) => {
                let is_quiet = runs < QUIET_PART * shortage.operations;
                shortage.quiet = if is_quiet { shortage.quiet + 1 } else { 0 };
                if shortage.quiet >= QUIET_SLOTS {
                    self.shortage = None;
                    self.past.clear();
                }
            }
            None => {
                if self.is_out_of_operations() {
                    let writes = self.sum(|slot| u64::from(slot.writes));
                    let seconds = self.past.len() as f64 / SLOTS_IN_A_SECOND;
                    self.shortage = Some(Shortage {
                        operations: writes as f64 / seconds,
                        quiet: 0,
                    });
                }
            }
        }
    }

    /// Whether the last second has shown that.
    fn is_out_of_operations(&self) -> bool {
        let were_written = |logs: u32| {
            self.past.len() == SLOTS && self.past.iter().all(|slot| slot.busy >= SLOT * logs)
        };
        let writes = self.sum(|slot| u64::from(slot.writes));
        let followed = self.sum(|slot| u64::from(slot.followed));
        let busy: Duration = self.past.iter().map(|slot| slot.busy).sum();
        let is_crowded = were_written(CROWD) && followed * 2 > writes;
        let are_slow = busy.as_secs_f64() >= SLOW_WRITE.as_secs_f64() * writes as f64;
        let is_stalled = were_written(FEW) && are_slow && followed * FOLLOWED_PART > writes;
        let is_large = self.sum(|slot| slot.waiting) > followed * LARGE_WRITE;
        (is_crowded || is_stalled) && !is_large
    }

    fn sum(&self, of: fn(&Slot) -> u64) -> u64 {
        self.past.iter().map(of).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A device that does so many writes a second, and logs that get a batch of `len` bytes so often.
    struct Load {
        operations: u32,
        logs: u32,
        batches: u32,
        len: usize,
    }

    struct World {
        policy: Policy,
        now: Instant,
    }

    impl World {
        fn new(mode: JournalUse) -> Self {
            let now = Instant::now();
            let policy = Policy::new(mode, now);
            Self { policy, now }
        }

        /// Lets the logs write for themselves, one batch after the other as the device has time, until the journal is
        /// wanted or the time is over. Returns whether it is.
        fn run(&mut self, load: &Load, time: Duration) -> bool {
            let step = Duration::from_millis(1);
            let end = self.now + time;
            let mut waiting = vec![0_u32; load.logs as usize];
            let mut is_writing = vec![false; load.logs as usize];
            let mut in_order = VecDeque::new();
            let (mut arrived, mut done, mut at) = (0.0, 0.0, 0);
            while self.now < end {
                self.now += step;
                arrived += f64::from(load.batches) * step.as_secs_f64();
                while arrived >= 1.0 {
                    arrived -= 1.0;
                    at = (at + 1) % waiting.len();
                    waiting[at] += 1;
                    if !std::mem::replace(&mut is_writing[at], true) {
                        waiting[at] = 0;
                        self.policy.begins(self.now);
                        in_order.push_back(at);
                    }
                }
                done = (done + f64::from(load.operations) * step.as_secs_f64())
                    .min(f64::from(load.operations) / 100.0 + 1.0);
                while done >= 1.0 {
                    let Some(log) = in_order.pop_front() else {
                        break;
                    };
                    done -= 1.0;
                    let more = std::mem::take(&mut waiting[log]);
                    self.policy.wrote(self.now, more as usize * load.len);
                    if more > 0 {
                        in_order.push_back(log);
                    } else {
                        is_writing[log] = false;
                        self.policy.ends(self.now);
                    }
                }
                if self.policy.wants_journal() {
                    return true;
                }
            }
            false
        }
    }

    const VOLUME: Load = Load {
        operations: 1_500,
        logs: 1_000,
        batches: 5_000,
        len: 1_100,
    };

    #[test]
    fn a_device_out_of_operations_gets_a_journal_and_loses_it_when_it_is_quiet() {
        let mut world = World::new(JournalUse::Auto);
        assert!(world.run(&VOLUME, Duration::from_secs(5)));
        assert!(world.policy.takes(1_100, 50_000));
        assert!(!world.policy.takes(100_000, 100_000), "a large batch");
        assert!(!world.policy.takes(1_100, 200_000), "enough for a write");
        for _ in 0..50_000 {
            world.now += Duration::from_micros(200);
            world.policy.journaled(world.now);
        }
        assert!(world.policy.wants_journal(), "as much to do as before");
        for _ in 0..12_000 {
            world.now += Duration::from_millis(1);
            world.policy.journaled(world.now);
        }
        assert!(!world.policy.wants_journal());
    }

    #[test]
    fn so_does_one_of_many_shards_that_share_it() {
        let mut world = World::new(JournalUse::Auto);
        let part = Load {
            operations: VOLUME.operations / 64,
            logs: VOLUME.logs / 64,
            batches: VOLUME.batches / 64,
            ..VOLUME
        };
        assert!(world.run(&part, Duration::from_secs(5)));
        let shards = ShardCount::new(64).expect("it is not zero");
        assert_eq!(world.policy.gap(shards, 0), LONGEST_GAP);
    }

    #[test]
    fn journals_keep_a_pace_where_operations_are_short() {
        let shards = ShardCount::new(2).expect("it is not zero");
        let forced = World::new(JournalUse::On);
        assert_eq!(forced.policy.gap(shards, 4096), Duration::ZERO);
        let mut world = World::new(JournalUse::Auto);
        assert!(world.run(&VOLUME, Duration::from_secs(5)));
        let gap = world.policy.gap(shards, 4096).as_secs_f64();
        assert!((0.0019..=0.0021).contains(&gap), "a third of 3,000: {gap}");
        assert_eq!(world.policy.gap(shards, ENOUGH), Duration::ZERO);
    }

    #[test]
    fn nobody_else_gets_one() {
        let loads = [
            (
                "a fast device",
                Load {
                    operations: 20_000,
                    ..VOLUME
                },
            ),
            ("few logs", Load { logs: 3, ..VOLUME }),
            (
                "some logs that are always busy on a fast device",
                Load {
                    logs: 12,
                    operations: 6_000,
                    batches: 50_000,
                    ..VOLUME
                },
            ),
            (
                "large batches",
                Load {
                    len: 256 << 10,
                    ..VOLUME
                },
            ),
            (
                "little to do",
                Load {
                    batches: 1_000,
                    ..VOLUME
                },
            ),
        ];
        for (name, load) in loads {
            let mut world = World::new(JournalUse::Auto);
            assert!(!world.run(&load, Duration::from_secs(20)), "{name}");
        }
        let mut off = World::new(JournalUse::Off);
        assert!(!off.run(&VOLUME, Duration::from_secs(5)));
    }

    #[test]
    fn silence_is_quiet_at_once() {
        let mut world = World::new(JournalUse::Auto);
        assert!(world.run(&VOLUME, Duration::from_secs(5)));
        world.now += Duration::from_secs(3_600);
        world.policy.journaled(world.now);
        assert!(!world.policy.wants_journal());
    }

    #[test]
    fn logs_take_turns_and_faster_when_the_journal_fills() {
        let world = World::new(JournalUse::On);
        let pause = |logs, filled| world.policy.pause(logs, filled).as_secs_f64();
        assert!((pause(1_000, 0.1) - 1.0 / 300.0).abs() < 1e-6);
        assert!((pause(10, 0.1) - 0.1).abs() < 1e-6, "a round of a second");
        assert!((pause(1_000_000, 0.0) - 3e-5).abs() < 1e-6, "and of thirty");
        assert!(pause(1_000, 0.6) < pause(1_000, 0.5));
        assert!(pause(1_000, 0.8) == 0.0);
    }
}
