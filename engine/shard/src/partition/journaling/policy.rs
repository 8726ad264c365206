//! Decides when small batches go through a shared journal. Performs no I/O.
//!
//! The journal is used in two cases. If small writes of different logs overlap, one shared write
//! costs fewer bytes and less CPU time. If the device runs out of IOPS, the journal also takes larger
//! batches, and its writes are paced. The latency of direct writes alone is not a sign of that,
//! because busy cores raise it on any device.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_config::config::JournalUse;

use super::spacing::WriteSpacing;
use super::writers::{BusyTime, DirectWriters};

/// Length of one observation slot. Slots are evaluated when an event arrives; there is no timer.
pub(super) const SLOT: Duration = Duration::from_millis(100);

/// Number of consecutive slots that must agree.
const SLOTS: usize = 10;

const SLOTS_PER_SECOND: f64 = 10.0;

/// Average number of concurrently writing logs that indicates a device out of IOPS.
pub(super) const SATURATION_WRITERS: u32 = 16;

/// This smaller number suffices if writes average `SLOW_WRITE` or longer and more than one in
/// `FOLLOWED_DIVISOR` has further data waiting. A group may own only a few of the logs that saturate a
/// device, or be the last group whose logs write directly.
const SLOW_SATURATION_WRITERS: u32 = 4;
const SLOW_WRITE: Duration = Duration::from_millis(4);
const FOLLOWED_DIVISOR: u64 = 10;

/// Writes below this length are shared even if the device has IOPS to spare. Padding makes them
/// about as large as two copies of their data.
pub(super) const SMALL_WRITE: usize = 8 << 10;

/// Logs share writes if more than one in `OVERLAP_DIVISOR` direct writes is small and begins during
/// another, and at least `OVERLAPS` do so in most slots.
const OVERLAP_DIVISOR: u64 = 3;
const OVERLAPS: u32 = 10;

/// The journal is activated at once if this many new logs have had a small batch within a second.
/// Creating their segments takes several operations each, which is more than creating the journal.
const NEW_LOGS: u64 = 64;

/// A journal write that takes this long in most slots indicates a volume that has used up its budget.
const STALLED_WRITE: Duration = Duration::from_millis(10);

/// A busy CPU stalls writes too, so pacing for that reason lasts only this many slots at first. Each
/// repetition lasts four times as long, up to the maximum.
const FIRST_PACED_SLOTS: u32 = 300;
const MAX_PACED_SLOTS: u32 = 36_000;

/// Number of consecutive quiet slots after which the journal is no longer used: ten seconds.
const QUIET_SLOTS: u32 = 100;

/// A load below this fraction of the measured IOPS counts as quiet, because the device can handle
/// it without the journal.
const QUIET_FRACTION: f64 = 0.7;

/// If more than this many bytes wait after each write, the bottleneck is bandwidth, and a journal
/// would make it worse.
const LARGE_WRITE: u64 = 64 << 10;

/// Bytes per second that any device suitable for a broker can write.
const DEVICE_BYTES: f64 = 125e6;

/// IOPS assumed without a measurement: those of a basic cloud volume.
const DEFAULT_IOPS: f64 = 3_000.0;

/// Bounds of the size below which a log's new data is journaled. The actual threshold depends on
/// the device.
const MIN_DIRECT_THRESHOLD: f64 = 4096.0;
const MAX_DIRECT_THRESHOLD: f64 = 65536.0;

/// A log with this many pending bytes writes them directly, together with its new data. They fit
/// in one append buffer, so the producer waits for one write.
const DIRECT_WRITE_BYTES: usize = 112 << 10;

/// Fraction of the device's IOPS used by all journals. A cloud volume allows its
/// budget to be spent in a burst and then stalls until it is renewed, so paced journals have lower
/// latency than unpaced ones.
const JOURNAL_FRACTION: f64 = 1.0 / 3.0;

/// The observations of one [`SLOT`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Slot {
    /// Total time that logs spent writing.
    busy: Duration,
    /// Number of completed direct writes.
    writes: u32,
    /// Number of those writes after which more data was waiting.
    followed: u32,
    /// Total bytes that were waiting after those writes.
    waiting: u64,
    /// Number of times that a log's data became durable, directly or through the journal.
    runs: u32,
    /// Number of small direct writes that began while another log was writing.
    overlaps: u32,
    /// Number of logs whose first batch was small.
    new_logs: u32,
    journal_bytes: u64,
    journal_writes: u32,
    /// Whether one of those took [`STALLED_WRITE`].
    has_stalled: bool,
}

impl Slot {
    /// Records that a log starts writing `len` new bytes directly, beside `other_writers` logs.
    pub(super) fn write_started(&mut self, len: usize, other_writers: u32) {
        self.overlaps += u32::from(other_writers > 0 && len < SMALL_WRITE);
    }

    /// Records a completed direct write, after which `waiting` bytes remain to be written.
    pub(super) fn write_completed(&mut self, waiting: usize) {
        self.writes += 1;
        self.runs += 1;
        self.followed += u32::from(waiting > 0);
        self.waiting += waiting as u64;
    }

    /// Records that the journal has made a log's data durable. Returns the number of runs so far.
    pub(super) const fn record_journaled(&mut self) -> u32 {
        self.runs += 1;
        self.runs
    }
}

/// The load that activated the journal.
#[derive(Clone, Copy, Debug)]
struct Activation {
    /// Writes completed per second.
    iops: f64,
    /// Number of consecutive quiet slots.
    quiet: u32,
    /// Slots until it ends regardless of the load.
    slots_left: Option<u32>,
}

impl Activation {
    /// Counts a slot after a second with this many runs. Returns whether the load has ended.
    fn has_ended(&mut self, runs: f64) -> bool {
        let is_quiet = runs < QUIET_FRACTION * self.iops;
        self.quiet = if is_quiet { self.quiet + 1 } else { 0 };
        self.slots_left = self.slots_left.map(|remaining| remaining - 1);
        self.quiet >= QUIET_SLOTS || self.slots_left == Some(0)
    }
}

/// The policy's current decisions. A shard keeps a copy, so that a batch takes no lock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Decisions {
    pub(super) should_use_journal: bool,
    /// Whether the device has run out of IOPS.
    pub(super) is_saturated: bool,
    /// The end of the slot in which they were made.
    pub(super) expires_at: Instant,
    /// The size from which a log's new data is written directly.
    direct_threshold: f64,
}

impl Decisions {
    /// Returns whether to journal `new` bytes of a log that has `pending` bytes in total to write
    /// to its own files.
    pub(super) fn should_journal(self, new: usize, pending: usize) -> bool {
        self.should_use_journal
            && (new as f64) < self.direct_threshold
            && pending < DIRECT_WRITE_BYTES
    }
}

/// Observes the writes of the shards that share a journal, and decides when to use it.
#[derive(Debug)]
pub(super) struct Policy {
    mode: JournalUse,
    pub(super) writers: Arc<DirectWriters>,
    slot: Slot,
    slot_end: Instant,
    busy_before_slot: BusyTime,
    history: VecDeque<Slot>,
    /// Set while the device is out of IOPS.
    saturation: Option<Activation>,
    /// Set while small writes would overlap.
    sharing: Option<Activation>,
    /// The duration of the next saturation that is inferred from stalled journal writes.
    paced_slots: u32,
    /// Start time of the last journal write.
    last_write: Instant,
    spacing: WriteSpacing,
}

impl Policy {
    pub(super) fn new(mode: JournalUse, now: Instant) -> Self {
        Self::with_writers(mode, Arc::new(DirectWriters::new(now)), now)
    }

    fn with_writers(mode: JournalUse, writers: Arc<DirectWriters>, now: Instant) -> Self {
        Self {
            mode,
            busy_before_slot: writers.busy_until(now),
            writers,
            slot: Slot::default(),
            slot_end: now + SLOT,
            history: VecDeque::with_capacity(SLOTS),
            saturation: None,
            sharing: None,
            paced_slots: FIRST_PACED_SLOTS,
            last_write: now,
            spacing: WriteSpacing::new(),
        }
    }

    /// Adds what a shard has counted since its last report. If another shard has already closed
    /// that slot, the counts go to the current one.
    pub(super) fn report(&mut self, now: Instant, counts: Slot) {
        self.slot.writes += counts.writes;
        self.slot.followed += counts.followed;
        self.slot.waiting += counts.waiting;
        self.slot.runs += counts.runs;
        self.slot.overlaps += counts.overlaps;
        self.advance_to(now);
    }

    /// Records a log whose first batch is small. Returns whether there is a burst of them.
    pub(super) fn record_new_log(&mut self, now: Instant) -> bool {
        self.advance_to(now);
        self.slot.new_logs += 1;
        let is_burst =
            u64::from(self.slot.new_logs) + self.sum(|slot| slot.new_logs.into()) >= NEW_LOGS;
        if is_burst {
            self.sharing.get_or_insert(Activation {
                iops: DEFAULT_IOPS,
                quiet: 0,
                slots_left: None,
            });
        }
        is_burst
    }

    /// Records a completed journal write, its duration and its length.
    pub(super) fn record_journal_write(&mut self, now: Instant, elapsed: Duration, bytes: u64) {
        if self.mode != JournalUse::Auto {
            return;
        }
        self.advance_to(now);
        self.last_write = now - elapsed;
        self.slot.journal_writes += 1;
        self.slot.journal_bytes += bytes;
        self.slot.has_stalled |= elapsed >= STALLED_WRITE;
    }

    /// Returns whether the device has run out of IOPS.
    const fn is_saturated(&self) -> bool {
        self.saturation.is_some()
    }

    /// Returns whether the journal should be used.
    const fn should_use_journal(&self) -> bool {
        match self.mode {
            JournalUse::On => true,
            JournalUse::Off => false,
            JournalUse::Auto => self.saturation.is_some() || self.sharing.is_some(),
        }
    }

    pub(super) fn decisions(&self) -> Decisions {
        let threshold = DEVICE_BYTES / (2.0 * self.iops());
        let threshold = match self.mode == JournalUse::Auto && !self.is_saturated() {
            true => SMALL_WRITE as f64,
            false => threshold.clamp(MIN_DIRECT_THRESHOLD, MAX_DIRECT_THRESHOLD),
        };
        Decisions {
            should_use_journal: self.should_use_journal(),
            is_saturated: self.is_saturated(),
            expires_at: self.slot_end,
            direct_threshold: threshold,
        }
    }

    /// Returns the earliest start of the next journal write, on a device with `journals` journals.
    pub(super) fn next_write(&self, journals: u8, last_len: usize) -> Instant {
        self.last_write + self.gap(journals, last_len)
    }

    /// Returns the minimum time between the starts of two journal writes, the first of `last_len`
    /// bytes. It is zero after a large write, because as much data may be waiting again.
    fn gap(&self, journals: u8, last_len: usize) -> Duration {
        if last_len >= DIRECT_WRITE_BYTES {
            return Duration::ZERO;
        }
        let Some(saturation) = self.saturation else {
            return self.spacing.gap();
        };
        // The measurement is too low while logs are being created, which also takes IOPS. A device
        // that really is this slow paces itself.
        let default_iops = DEFAULT_IOPS / f64::from(journals);
        let writes = JOURNAL_FRACTION * saturation.iops.max(default_iops);
        Duration::from_secs_f64(1.0 / writes).max(self.spacing.gap())
    }

    fn iops(&self) -> f64 {
        let measured = self.saturation.map(|saturation| saturation.iops);
        measured.unwrap_or(DEFAULT_IOPS).max(1.0)
    }

    fn advance_to(&mut self, now: Instant) {
        if self.mode != JournalUse::Auto {
            return;
        }
        if now.saturating_duration_since(self.slot_end) > SLOT * QUIET_SLOTS {
            // After a long idle period, discard all observations.
            *self = Self::with_writers(self.mode, Arc::clone(&self.writers), now);
            return;
        }
        while now >= self.slot_end {
            self.close_slot();
            self.slot_end += SLOT;
        }
    }

    fn close_slot(&mut self) {
        let busy = self.writers.busy_until(self.slot_end);
        self.slot.busy = busy.since(std::mem::replace(&mut self.busy_before_slot, busy));
        self.spacing
            .close_slot(self.slot.journal_writes, self.slot.journal_bytes);
        if self.history.len() == SLOTS {
            self.history.pop_front();
        }
        self.history.push_back(std::mem::take(&mut self.slot));
        let runs = self.sum(|slot| u64::from(slot.runs)) as f64;
        // A lower load keeps the journal while it saves as many writes as would activate it.
        let saved = (runs as u64)
            .saturating_sub(self.sum(|slot| u64::from(slot.writes + slot.journal_writes)));
        if let Some(sharing) = &mut self.sharing
            && saved * OVERLAP_DIVISOR > runs as u64
            && saved >= u64::from(OVERLAPS) * SLOTS as u64
        {
            sharing.quiet = 0;
        }
        self.sharing.take_if(|it| it.has_ended(runs));
        if self.saturation.take_if(|it| it.has_ended(runs)).is_some() {
            return self.history.clear();
        }
        let writes = self.sum(|slot| u64::from(slot.writes + slot.journal_writes));
        // Most shards report one slot late, so the first slot of a load lacks their writes.
        let first_writes = u64::from(self.history[0].writes + self.history[0].journal_writes);
        let activation = Activation {
            iops: (writes - first_writes) as f64 * SLOTS_PER_SECOND / (SLOTS - 1) as f64,
            quiet: 0,
            slots_left: None,
        };
        if self.is_out_of_iops() {
            self.saturation.get_or_insert(activation);
        } else if !self.is_saturated() && self.in_most_slots(|slot| slot.has_stalled) {
            let slots_left = Some(self.paced_slots);
            self.saturation = Some(Activation {
                slots_left,
                ..activation
            });
            self.paced_slots = MAX_PACED_SLOTS.min(4 * self.paced_slots);
        }
        if self.in_most_slots(|slot| slot.overlaps >= OVERLAPS)
            && self.sum(|slot| u64::from(slot.overlaps)) * OVERLAP_DIVISOR > writes
        {
            self.sharing.get_or_insert(activation);
        }
    }

    fn in_most_slots(&self, predicate: fn(&Slot) -> bool) -> bool {
        self.history.len() == SLOTS
            && self.history.iter().filter(|slot| predicate(slot)).count() > SLOTS / 2
    }

    /// Returns whether the last second shows that the device is out of IOPS.
    fn is_out_of_iops(&self) -> bool {
        let had_writers = |logs: u32| {
            self.history.len() == SLOTS && self.history.iter().all(|slot| slot.busy >= SLOT * logs)
        };
        let writes = self.sum(|slot| u64::from(slot.writes));
        let followed = self.sum(|slot| u64::from(slot.followed));
        let busy: Duration = self.history.iter().map(|slot| slot.busy).sum();
        let is_crowded = had_writers(SATURATION_WRITERS) && followed * 2 > writes;
        let are_slow = busy.as_secs_f64() >= SLOW_WRITE.as_secs_f64() * writes as f64;
        let is_stalled = had_writers(SLOW_SATURATION_WRITERS)
            && are_slow
            && followed * FOLLOWED_DIVISOR > writes;
        let is_large = self.sum(|slot| slot.waiting) > followed * LARGE_WRITE;
        (is_crowded || is_stalled) && !is_large
    }

    fn sum(&self, field: fn(&Slot) -> u64) -> u64 {
        self.history.iter().map(field).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARDS: usize = 32;

    /// A device with `iops` IOPS, and `logs` logs that together receive `batches` batches of
    /// `len` bytes per second.
    struct Load {
        iops: u32,
        logs: u32,
        batches: u32,
        len: usize,
    }

    struct Simulation {
        policy: Policy,
        now: Instant,
    }

    impl Simulation {
        fn new(mode: JournalUse) -> Self {
            let now = Instant::now();
            let policy = Policy::new(mode, now);
            Self { policy, now }
        }

        fn journal_write(&mut self, elapsed: Duration) {
            self.policy.record_journal_write(self.now, elapsed, 4096);
            self.policy.slot.runs += 1;
        }

        /// Simulates direct writes until the policy finds the device out of IOPS or `time` has
        /// passed. Returns whether it does.
        fn run(&mut self, load: &Load, time: Duration) -> bool {
            let step = Duration::from_millis(1);
            let end = self.now + time;
            let mut waiting = vec![0_u32; load.logs as usize];
            let mut is_writing = vec![false; load.logs as usize];
            let mut in_order = VecDeque::new();
            let (mut arrived, mut done, mut at) = (0.0, 0.0, 0);
            let mut shards = [Slot::default(); SHARDS];
            while self.now < end {
                self.now += step;
                if self.now >= self.policy.decisions().expires_at {
                    for counts in std::mem::take(&mut shards) {
                        self.policy.report(self.now, counts);
                    }
                }
                arrived += f64::from(load.batches) * step.as_secs_f64();
                while arrived >= 1.0 {
                    arrived -= 1.0;
                    at = (at + 1) % waiting.len();
                    waiting[at] += 1;
                    if !std::mem::replace(&mut is_writing[at], true) {
                        waiting[at] = 0;
                        let other_writers = self.policy.writers.start(self.now);
                        shards[at % SHARDS].write_started(load.len, other_writers);
                        in_order.push_back(at);
                    }
                }
                done = (done + f64::from(load.iops) * step.as_secs_f64())
                    .min(f64::from(load.iops) / 100.0 + 1.0);
                while done >= 1.0 {
                    let Some(log) = in_order.pop_front() else {
                        break;
                    };
                    done -= 1.0;
                    let queued = std::mem::take(&mut waiting[log]);
                    shards[log % SHARDS].write_completed(queued as usize * load.len);
                    if queued > 0 {
                        in_order.push_back(log);
                    } else {
                        is_writing[log] = false;
                        self.policy.writers.end(self.now);
                    }
                }
                if self.policy.is_saturated() {
                    return true;
                }
            }
            false
        }
    }

    const VOLUME: Load = Load {
        iops: 1_500,
        logs: 1_000,
        batches: 5_000,
        len: 1_100,
    };

    #[test]
    fn an_iops_limited_device_uses_the_journal_until_idle() {
        let mut world = Simulation::new(JournalUse::Auto);
        assert!(world.run(&VOLUME, Duration::from_secs(5)));
        assert!(world.policy.decisions().should_journal(1_100, 50_000));
        assert!(
            !world.policy.decisions().should_journal(100_000, 100_000),
            "a large batch"
        );
        assert!(
            !world.policy.decisions().should_journal(1_100, 200_000),
            "enough for a write"
        );
        for _ in 0..50_000 {
            world.now += Duration::from_micros(200);
            world.journal_write(Duration::ZERO);
        }
        assert!(world.policy.should_use_journal(), "the load is unchanged");
        for _ in 0..12_000 {
            world.now += Duration::from_millis(1);
            world.journal_write(Duration::ZERO);
        }
        assert!(!world.policy.should_use_journal());
    }

    #[test]
    fn a_group_with_a_small_share_of_the_iops_uses_the_journal() {
        let mut world = Simulation::new(JournalUse::Auto);
        let part = Load {
            iops: VOLUME.iops / 64,
            logs: VOLUME.logs / 64,
            batches: VOLUME.batches / 64,
            ..VOLUME
        };
        assert!(world.run(&part, Duration::from_secs(5)));
        assert!(world.policy.gap(2, 0) <= Duration::from_millis(2));
    }

    #[test]
    fn journals_are_paced_when_iops_are_limited() {
        let forced = Simulation::new(JournalUse::On);
        assert_eq!(forced.policy.gap(2, 4096), Duration::ZERO);
        let mut world = Simulation::new(JournalUse::Auto);
        assert!(world.run(&VOLUME, Duration::from_secs(5)));
        let gap = world.policy.gap(2, 4096).as_secs_f64();
        assert!((0.0019..=0.0021).contains(&gap), "a third of 3,000: {gap}");
        assert_eq!(world.policy.gap(2, DIRECT_WRITE_BYTES), Duration::ZERO);
    }

    #[test]
    fn no_other_load_is_paced() {
        let loads = [
            (
                "a fast device",
                Load {
                    iops: 20_000,
                    ..VOLUME
                },
            ),
            ("few logs", Load { logs: 3, ..VOLUME }),
            (
                "some logs that are always busy on a fast device",
                Load {
                    logs: 12,
                    iops: 6_000,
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
            let mut world = Simulation::new(JournalUse::Auto);
            assert!(!world.run(&load, Duration::from_secs(20)), "{name}");
        }
        let mut off = Simulation::new(JournalUse::Off);
        assert!(!off.run(&VOLUME, Duration::from_secs(5)));
    }

    const FAST: Load = Load {
        iops: 20_000,
        ..VOLUME
    };

    #[test]
    fn only_small_writes_that_overlap_are_shared_on_a_fast_device() {
        let loads = [
            (FAST, true),
            (Load { logs: 1, ..FAST }, false),
            (
                Load {
                    batches: 500,
                    ..FAST
                },
                false,
            ),
            (
                Load {
                    len: 16 << 10,
                    ..FAST
                },
                false,
            ),
        ];
        for (load, is_shared) in loads {
            let mut world = Simulation::new(JournalUse::Auto);
            world.run(&load, Duration::from_secs(2));
            assert_eq!(world.policy.should_use_journal(), is_shared);
            assert_eq!(
                world.policy.decisions().should_journal(1_100, 50_000),
                is_shared
            );
            assert!(!world.policy.decisions().should_journal(16 << 10, 16 << 10));
        }
    }

    #[test]
    fn a_journal_is_paced_once_its_writes_stall_repeatedly() {
        let mut world = Simulation::new(JournalUse::Auto);
        world.run(&FAST, Duration::from_secs(2));
        for (stalls_every_ms, is_paced) in [(500, false), (100, true)] {
            for ms in 0..2_000 {
                world.now += Duration::from_millis(1);
                world.journal_write(STALLED_WRITE * u32::from(ms % stalls_every_ms == 0));
            }
            assert_eq!(world.policy.is_saturated(), is_paced);
        }
        for _ in 0..150_000 {
            world.now += Duration::from_micros(200);
            world.journal_write(Duration::ZERO);
        }
        assert!(world.policy.should_use_journal() && !world.policy.is_saturated());
    }

    #[test]
    fn a_lower_load_keeps_the_journal_while_it_shares_writes() {
        let mut world = Simulation::new(JournalUse::Auto);
        world.run(&FAST, Duration::from_secs(2));
        for (further_runs, stays_active) in [(1, true), (0, false)] {
            for _ in 0..12_000 {
                world.now += Duration::from_millis(1);
                world.journal_write(Duration::ZERO);
                world.policy.slot.runs += further_runs;
            }
            assert_eq!(world.policy.should_use_journal(), stays_active);
        }
    }

    #[test]
    fn queued_new_logs_activate_the_journal_until_the_load_is_low() {
        let mut world = Simulation::new(JournalUse::Auto);
        for count in 1..=NEW_LOGS {
            assert!(!world.policy.should_use_journal());
            assert_eq!(world.policy.record_new_log(world.now), count == NEW_LOGS);
        }
        assert!(world.policy.should_use_journal() && !world.policy.is_saturated());
        for _ in 0..=QUIET_SLOTS {
            world.now += SLOT;
            world.journal_write(Duration::ZERO);
        }
        assert!(!world.policy.should_use_journal());
    }

    #[test]
    fn a_long_idle_period_disables_the_journal() {
        let mut world = Simulation::new(JournalUse::Auto);
        assert!(world.run(&VOLUME, Duration::from_secs(5)));
        world.now += Duration::from_secs(3_600);
        world.journal_write(Duration::ZERO);
        assert!(!world.policy.should_use_journal());
    }
}
