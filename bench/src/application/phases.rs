//! Decides when consumers pause for a backlog and when the run ends. No I/O.

use std::time::Duration;

use super::node::{Control, Status};
use super::{Backlog, Plan};
use crate::options::Load;

/// How long the run waits for acknowledgements after the schedule, and then for consumers.
const GRACE: Duration = Duration::from_secs(15);

/// How long a run that ends early waits for consumers, which may have been paused until then.
const STOPPED_GRACE: Duration = Duration::from_secs(3);

/// How long the run waits for any record, or for a backlog to shrink.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The lag that counts as caught up, as in the OpenMessaging Benchmark.
const CAUGHT_UP_LAG: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The consumers are paused from the end of the warm-up.
    Building,
    Draining {
        lowest_lag: u64,
        reached_at: Duration,
    },
    Producing,
    /// The producers have ended.
    CatchingUp {
        since: Duration,
    },
    /// There are no producers, and the consumers read the existing records.
    Reading,
    Finished,
}

pub(super) struct Phases<'a> {
    pub(super) control: Control,
    pub(super) backlog: Option<Backlog>,
    pub(super) failure: Option<&'static str>,
    plan: &'a Plan,
    load: &'a Load,
    phase: Phase,
    backlog_records: u64,
    /// The records acknowledged and delivered, and when that number last changed.
    progress: (u64, Duration),
}

impl<'a> Phases<'a> {
    pub(super) fn new(plan: &'a Plan, load: &'a Load) -> Self {
        let backlog_records = load
            .application
            .backlog
            .unwrap_or(0)
            .div_ceil(plan.size.mean());
        Self {
            control: Control {
                end: plan.window.to,
                ..Control::default()
            },
            backlog: None,
            failure: None,
            plan,
            load,
            phase: match (plan.producers.len(), backlog_records) {
                (0, _) => Phase::Reading,
                (_, 0) => Phase::Producing,
                _ => Phase::Building,
            },
            backlog_records,
            progress: (0, Duration::ZERO),
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.phase == Phase::Finished
    }

    /// Ends the schedule early. Repeated calls have no further effect.
    pub(super) fn stop(&mut self, now: Duration, reason: &'static str) {
        self.failure.get_or_insert(reason);
        self.control.end = Some(self.control.end.map_or(now, |end| end.min(now)));
        self.phase = match self.phase {
            Phase::Building | Phase::Draining { .. } | Phase::Producing => Phase::Producing,
            Phase::CatchingUp { .. } => self.phase,
            Phase::Reading | Phase::Finished => Phase::Finished,
        };
    }

    pub(super) fn advance(&mut self, now: Duration, status: &Status) {
        let records = status.all_acked + status.all_delivered;
        if records != self.progress.0 {
            self.progress = (records, now);
        } else if now > self.progress.1 + STALL_TIMEOUT {
            self.stop(
                now,
                "the run ended early: no record was acknowledged or consumed for a minute",
            );
        }
        let (lag, from) = (status.lag(), self.plan.window.from);
        let seconds = now.saturating_sub(from).as_secs_f64();
        let is_overdue = self.control.end.is_some_and(|end| now > end + GRACE);
        let grace = self.failure.map_or(GRACE, |_| STOPPED_GRACE);
        match self.phase {
            Phase::Building if now >= from && lag >= self.backlog_records => {
                self.backlog = Some(Backlog {
                    records: lag,
                    bytes: lag * self.plan.size.mean(),
                    build_seconds: seconds,
                    drain_seconds: None,
                });
                self.phase = Phase::Draining {
                    lowest_lag: lag,
                    reached_at: now,
                };
            }
            Phase::Draining { .. } if lag <= self.drained_lag() => {
                if let Some(backlog) = &mut self.backlog {
                    backlog.drain_seconds = Some(seconds - backlog.build_seconds);
                }
                self.control.end = Some(now + self.load.duration());
                self.phase = Phase::Producing;
            }
            Phase::Draining { lowest_lag, .. } if lag < lowest_lag => {
                self.phase = Phase::Draining {
                    lowest_lag: lag,
                    reached_at: now,
                }
            }
            Phase::Draining { reached_at, .. } if now > reached_at + STALL_TIMEOUT => self.stop(
                now,
                "the run ended early: the backlog did not shrink for a minute",
            ),
            Phase::Producing if status.producers == 0 && lag == 0 => self.phase = Phase::Finished,
            Phase::Producing if status.producers == 0 || is_overdue => {
                self.phase = Phase::CatchingUp { since: now }
            }
            Phase::CatchingUp { since } if lag == 0 || now > since + grace => {
                self.phase = Phase::Finished
            }
            Phase::Reading if self.has_read_all(status) => self.phase = Phase::Finished,
            _ => {}
        }
        self.control.pause_consumers = self.phase == Phase::Building && now >= from;
        // A closed loop stays within about a second of its consumers, so its rate is sustainable.
        // Records in an open transaction are not consumable yet.
        let ahead = 1.0 + self.plan.transaction().unwrap_or_default().as_secs_f64();
        let allowed = ahead * status.all_delivered as f64 / now.as_secs_f64();
        self.control.hold_producers = lag > CAUGHT_UP_LAG.max(allowed as u64);
    }

    /// Returns the lag at which the backlog has drained. At high rates, the records in transit
    /// alone exceed [`CAUGHT_UP_LAG`], so those of 100 ms are allowed.
    fn drained_lag(&self) -> u64 {
        let remaining = 1.0 - self.load.application.drain_ratio.unwrap_or(1.0);
        let rate = self.plan.rate.map_or(0, |rate| rate.get());
        let in_transit = CAUGHT_UP_LAG.max((f64::from(rate) * self.plan.readers() / 10.0) as u64);
        in_transit
            .min(self.backlog_records / 2)
            .max((remaining * self.backlog_records as f64) as u64)
    }

    fn has_read_all(&self, status: &Status) -> bool {
        let mut groups = status.positions.iter().enumerate();
        groups.all(|(group, read)| {
            read.iter()
                .zip(&self.plan.topic_of_group(group).ends)
                .all(|(read, end)| read >= end)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str = "--rate 1000 --size 1000 --groups 2 --backlog 10000000 --duration 7s";

    fn advance(phases: &mut Phases<'_>, second: u64, all_delivered: u64) -> Control {
        let status = Status {
            all_acked: second * 1_000,
            all_expected: second * 2_000,
            all_delivered,
            producers: 1,
            ..Status::default()
        };
        phases.advance(Duration::from_secs(second), &status);
        phases.control
    }

    #[test]
    fn the_duration_starts_when_the_backlog_of_all_groups_has_drained() {
        let (plan, load) = Plan::parse(LINE);
        let mut phases = Phases::new(&plan, &load);
        assert!(advance(&mut phases, 4, 0).pause_consumers);
        assert!(!advance(&mut phases, 5, 0).pause_consumers);
        assert_eq!(advance(&mut phases, 6, 9_000).end, None);
        assert_eq!(
            advance(&mut phases, 8, 15_500).end,
            Some(Duration::from_secs(15))
        );
        assert_eq!(phases.backlog.unwrap().drain_seconds, Some(3.0));
    }

    #[test]
    fn consumers_get_time_to_finish_after_an_interrupt() {
        let (plan, load) = Plan::parse(LINE);
        let mut phases = Phases::new(&plan, &load);
        let status = Status {
            all_acked: 100,
            all_expected: 200,
            ..Status::default()
        };
        let finished_at = (10..60).find(|second| {
            let now = Duration::from_secs(*second);
            phases.stop(now, "interrupted");
            phases.advance(now, &status);
            phases.is_finished()
        });
        assert_eq!(finished_at, Some(14));
    }

    #[test]
    fn a_growing_backlog_fails_the_run() {
        let (plan, load) = Plan::parse(LINE);
        let mut phases = Phases::new(&plan, &load);
        for second in 0..120 {
            advance(&mut phases, second, second);
        }
        assert!(phases.is_finished() && phases.failure.unwrap().contains("backlog"));
        assert_eq!(phases.backlog.unwrap().drain_seconds, None);
    }
}
