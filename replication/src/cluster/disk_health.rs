//! Decides whether this broker's disk has a fault, based on its own probe writes and those of the
//! other brokers.
//!
//! A fault is relative: a broker has one only while at least half of the brokers are clearly
//! healthier. No broker is ejected if all disks are equally slow or a shared volume hangs.
//!
//! | fault | this disk | a peer is clearly healthier if it has space and its probe takes |
//! | --- | --- | --- |
//! | full | a log or the probe ran out of space | less than [`HUNG_MS`] |
//! | hung | a probe has been pending for [`HUNG_MS`] | a tenth of that time or less |
//! | slow | the median probe takes [`SLOW_MS`] for [`SLOW_FOR_MS`] | less than [`SLOW_MS`], and a fifth of that median or less |
//!
//! A fault ends after the disk has been healthy for a hold time, measured against lower thresholds
//! than those that started it. The hold time doubles if the fault returns soon, so that a disk that
//! fails under load does not flap.

use std::collections::{BTreeMap, VecDeque};

use millrace_model::{BrokerId, Timestamp};

use super::DiskFault;

/// A write that takes this long is hung. Producers then move within five seconds.
pub const HUNG_MS: u64 = 2_000;

/// Latency threshold of a slow disk. A healthy hard disk writes one block durably in about 10 ms.
const SLOW_MS: u64 = 40;

/// Minimum duration of slowness, so that a burst of writes does not count as a fault.
const SLOW_FOR_MS: u64 = 3_000;

/// Number of probes over which the median is taken.
const WINDOW: usize = 7;

/// Time for which a peer's report is valid.
const REPORT_VALIDITY_MS: u64 = 1_500;

/// The initial and the maximum hold time.
const HOLD_MS: (u64, u64) = (3_000, 60_000);

/// A fault that returns within this time is a relapse.
const RELAPSE_MS: u64 = 30_000;

/// Maximum time that one tick adds to a pending probe, so that a process pause is not blamed on the
/// disk.
const MAX_TICK_MS: u64 = 250;

/// A broker's report on its disk.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct DiskReport {
    /// Whether writes fail for lack of space.
    pub is_full: bool,
    /// The worst of the median, the latest and the pending probe, so that a disk that is just becoming slow does not look healthy.
    pub latency_ms: u64,
}

/// Decides whether this broker's disk has a fault.
#[derive(Debug)]
pub struct DiskHealth {
    samples: VecDeque<u64>,
    pending_ms: Option<u64>,
    is_full: bool,
    last_tick: Timestamp,
    peers: BTreeMap<BrokerId, (DiskReport, Timestamp)>,
    fault: Option<DiskFault>,
    slow_since: Option<Timestamp>,
    /// Time at which the fault was last observed.
    faulty_at: Option<Timestamp>,
    hold_ms: u64,
}

impl DiskHealth {
    /// Creates the state for a disk that has not been probed yet.
    #[must_use]
    pub fn new(now: Timestamp) -> Self {
        Self {
            samples: VecDeque::new(),
            pending_ms: None,
            is_full: false,
            last_tick: now,
            peers: BTreeMap::new(),
            fault: None,
            slow_since: None,
            faulty_at: None,
            hold_ms: HOLD_MS.0,
        }
    }

    /// Records that a probe write has started.
    pub fn probe_started(&mut self) {
        self.pending_ms = Some(0);
    }

    /// Records that the probe finished after `latency_ms`.
    pub fn probe_ended(&mut self, latency_ms: u64) {
        self.pending_ms = None;
        if self.samples.len() == WINDOW {
            self.samples.pop_front();
        }
        self.samples.push_back(latency_ms);
    }

    /// Records another broker's disk report.
    pub fn peer_reported(&mut self, now: Timestamp, peer: BrokerId, report: DiskReport) {
        self.peers.insert(peer, (report, now));
    }

    /// Re-evaluates the disk. `brokers` is the number of unfenced brokers, including this one.
    pub fn tick(&mut self, now: Timestamp, is_full: bool, brokers: usize) {
        let step = elapsed(self.last_tick, now).min(MAX_TICK_MS);
        self.pending_ms = self.pending_ms.map(|pending| pending + step);
        (self.last_tick, self.is_full) = (now, is_full);
        self.peers
            .retain(|_, (_, at)| elapsed(*at, now) <= REPORT_VALIDITY_MS);
        let is_slow = self.is_slow(brokers);
        self.slow_since = is_slow.then(|| self.slow_since.unwrap_or(now));
        let since_fault = self.faulty_at.map(|at| elapsed(at, now));
        let Some(fault) = self.current_fault(now, brokers) else {
            let is_held = since_fault.is_some_and(|ms| ms < self.hold_ms);
            self.fault = self.fault.filter(|_| is_held);
            return;
        };
        if self.fault.is_none() {
            self.hold_ms = match since_fault.is_some_and(|ms| ms < self.hold_ms + RELAPSE_MS) {
                true => (self.hold_ms * 2).min(HOLD_MS.1),
                false => HOLD_MS.0,
            };
        }
        (self.fault, self.faulty_at) = (Some(fault), Some(now));
    }

    /// Returns the current fault, if any.
    #[must_use]
    pub fn fault(&self) -> Option<DiskFault> {
        self.fault
    }

    /// Returns whether reports from the other brokers are needed.
    #[must_use]
    pub fn needs_reports(&self) -> bool {
        self.fault.is_some()
            || self.is_full
            || self.pending_ms() >= HUNG_MS / 2
            || self.median_ms() >= SLOW_MS
    }

    /// Returns this broker's report for its peers.
    #[must_use]
    pub fn report(&self) -> DiskReport {
        let latest = self.samples.back().copied().unwrap_or(0);
        DiskReport {
            is_full: self.is_full,
            latency_ms: self.median_ms().max(latest).max(self.pending_ms()),
        }
    }

    /// Returns how long the current probe has been pending.
    #[must_use]
    pub fn pending_ms(&self) -> u64 {
        self.pending_ms.unwrap_or(0)
    }

    fn current_fault(&self, now: Timestamp, brokers: usize) -> Option<DiskFault> {
        let pending = self.pending_ms();
        if pending >= HUNG_MS && self.are_peers_healthier(brokers, |ms| ms <= pending / 10) {
            return Some(DiskFault::Hung);
        }
        if self.is_full && self.are_peers_healthier(brokers, |ms| ms < HUNG_MS) {
            return Some(DiskFault::Full);
        }
        let slow_ms = elapsed(self.slow_since?, now);
        (self.fault.is_some() || slow_ms >= SLOW_FOR_MS).then_some(DiskFault::Slow)
    }

    fn is_slow(&self, brokers: usize) -> bool {
        let local_ms = self.median_ms();
        match self.fault {
            None => {
                local_ms >= SLOW_MS
                    && self.are_peers_healthier(brokers, |ms| ms < SLOW_MS && ms <= local_ms / 5)
            }
            Some(_) => {
                local_ms >= SLOW_MS / 2
                    && self.are_peers_healthier(brokers, |ms| ms <= local_ms / 3)
            }
        }
    }

    /// Returns whether at least half of the brokers have space and a latency that satisfies
    /// `is_better`.
    fn are_peers_healthier(&self, brokers: usize, is_better: impl Fn(u64) -> bool) -> bool {
        let reports = self.peers.values().map(|(report, _)| report);
        let healthier = reports.filter(|it| !it.is_full && is_better(it.latency_ms));
        healthier.count() * 2 >= brokers.max(1)
    }

    /// Returns the median probe latency. Missing samples count as zero.
    fn median_ms(&self) -> u64 {
        let mut sorted = [0; WINDOW];
        for (slot, sample) in sorted.iter_mut().zip(&self.samples) {
            *slot = *sample;
        }
        sorted.sort_unstable();
        sorted[WINDOW / 2]
    }
}

fn elapsed(since: Timestamp, now: Timestamp) -> u64 {
    u64::try_from(now.0.saturating_sub(since.0)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAST: DiskReport = report_with_latency(1);

    const fn report_with_latency(latency_ms: u64) -> DiskReport {
        DiskReport {
            is_full: false,
            latency_ms,
        }
    }

    /// One broker of three, ticked every 100 ms and probed every 500 ms.
    struct Broker {
        health: DiskHealth,
        now: Timestamp,
    }

    impl Broker {
        fn new() -> Self {
            let now = Timestamp(0);
            let health = DiskHealth::new(now);
            Self { health, now }
        }

        /// Advances the time by `ms`. A latency of `u64::MAX` means a probe that never finishes.
        fn advance(
            &mut self,
            ms: u64,
            local: DiskReport,
            peers: [DiskReport; 2],
        ) -> Option<DiskFault> {
            for _ in 0..ms / 100 {
                if local.latency_ms == u64::MAX && self.health.pending_ms.is_none() {
                    self.health.probe_started();
                } else if local.latency_ms != u64::MAX && self.now.0 % 500 == 0 {
                    self.health.probe_ended(local.latency_ms);
                }
                self.now.0 += 100;
                for (id, report) in (2..).zip(peers) {
                    self.health.peer_reported(self.now, BrokerId(id), report);
                }
                self.health.tick(self.now, local.is_full, 3);
            }
            self.health.fault()
        }
    }

    #[test]
    fn a_single_slow_disk_is_faulty_until_it_stays_healthy() {
        let mut broker = Broker::new();
        assert_eq!(
            broker.advance(2_000, report_with_latency(300), [FAST; 2]),
            None
        );
        assert_eq!(
            broker.advance(5_000, FAST, [FAST; 2]),
            None,
            "a short latency spike is ignored"
        );
        let slow = Some(DiskFault::Slow);
        assert_eq!(
            broker.advance(6_000, report_with_latency(300), [FAST; 2]),
            slow
        );
        assert_eq!(
            broker.advance(9_000, report_with_latency(25), [FAST; 2]),
            slow
        );
        assert_eq!(broker.advance(3_000, FAST, [FAST; 2]), slow);
        assert_eq!(broker.advance(3_000, FAST, [FAST; 2]), None);
    }

    #[test]
    fn disks_that_are_equally_bad_have_no_fault() {
        let full = DiskReport {
            is_full: true,
            ..FAST
        };
        for (local, peers) in [
            (
                report_with_latency(900),
                [report_with_latency(100), report_with_latency(50)],
            ),
            (report_with_latency(300), [FAST, report_with_latency(300)]),
            (
                report_with_latency(u64::MAX),
                [report_with_latency(60_000); 2],
            ),
            (full, [full, FAST]),
        ] {
            assert_eq!(
                Broker::new().advance(60_000, local, peers),
                None,
                "{local:?}"
            );
        }
    }

    #[test]
    fn a_fault_ends_when_the_other_disks_become_as_slow() {
        let mut broker = Broker::new();
        assert!(
            broker
                .advance(6_000, report_with_latency(300), [FAST; 2])
                .is_some()
        );
        assert_eq!(
            broker.advance(
                4_000,
                report_with_latency(300),
                [report_with_latency(200); 2]
            ),
            None
        );
    }

    #[test]
    fn a_pending_probe_is_a_hung_disk_but_a_paused_process_is_not() {
        let (mut broker, hung) = (Broker::new(), report_with_latency(u64::MAX));
        assert_eq!(broker.advance(100, hung, [FAST; 2]), None);
        broker.now.0 += 60_000;
        assert_eq!(broker.advance(1_000, hung, [FAST; 2]), None);
        assert_eq!(
            broker.advance(1_000, hung, [FAST; 2]),
            Some(DiskFault::Hung)
        );
    }

    #[test]
    fn a_repeated_fault_doubles_the_hold_time() {
        let mut broker = Broker::new();
        let full = DiskReport {
            is_full: true,
            ..FAST
        };
        for hold_ms in [3_000, 6_000, 12_000, 24_000, 48_000, 60_000, 60_000] {
            assert_eq!(broker.advance(100, full, [FAST; 2]), Some(DiskFault::Full));
            assert!(broker.advance(hold_ms - 100, FAST, [FAST; 2]).is_some());
            assert_eq!(broker.advance(100, FAST, [FAST; 2]), None);
        }
        broker.advance(RELAPSE_MS, FAST, [FAST; 2]);
        broker.advance(100, full, [FAST; 2]);
        assert_eq!(broker.advance(3_000, FAST, [FAST; 2]), None);
    }
}
