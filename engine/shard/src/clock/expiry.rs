//! Decides how far deletion by age lags behind the wall clock. Does no I/O and reads no clock.
//!
//! A broker cannot know whether its clock was wrong before a step or is wrong after it. Data must
//! survive both cases, so its age is measured with the earlier of the two clocks for a while. Such
//! a retained clock is a [`Hold`]. It keeps running, so data that is old by both clocks still
//! expires. The *expiry time* is the earliest of the wall clock, all holds, and the clock that a
//! majority of the brokers has reached.
//!
//! All other clocks are kept as their distance from the wall clock, and are shifted when it steps.
//!
//! **Invariant:** the expiry time never exceeds the wall clock, and jumps forward by more than
//! `TOLERANCE_MS` only when a hold ends.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millrace_latency::display::age;
use millrace_model::{BrokerId, sort};
use serde::{Deserialize, Serialize};

/// Smaller steps and differences between brokers are ignored.
const TOLERANCE_MS: i64 = 5_000;

/// Two clocks may drift apart by the elapsed time divided by this without counting as a step.
const DRIFT_DIVISOR: i64 = 20;

/// After a longer gap since the stored reading, a broker doubts the clock with which it starts.
const MAX_TRUSTED_GAP_MS: i64 = 3_600_000;

/// Further holds are merged, which can only prolong the wait.
const MAX_HOLDS: usize = 16;

/// A simultaneous reading of the monotonic clock and the system's wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub monotonic: Instant,
    /// Milliseconds since the Unix epoch.
    pub wall_ms: i64,
}

impl Sample {
    /// Returns by how many milliseconds the wall clock has stepped since `earlier`, if it has.
    pub fn step_since(self, earlier: Self) -> Option<i64> {
        let elapsed_ms = millis(self.monotonic.saturating_duration_since(earlier.monotonic));
        let step_ms = self.wall_ms - earlier.wall_ms - elapsed_ms;
        (step_ms.abs() > TOLERANCE_MS + elapsed_ms / DRIFT_DIVISOR).then_some(step_ms)
    }
}

/// What a broker tells other brokers about its clock, and stores for its next start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReport {
    wall_ms: i64,
    holds: Vec<ReportedHold>,
    /// The stored or the majority's clock, if the wall clock is beyond it. Other brokers do not adopt
    /// it, but the next run does.
    doubt: Option<ReportedHold>,
    /// See [`ExpiryClock::is_new`]. It is not stored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_new: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ReportedHold {
    lag_ms: i64,
    age_ms: i64,
}

/// An earlier clock that limits the expiry time for `clock.step.hold.ms`.
#[derive(Clone, Copy, Debug)]
struct Hold {
    /// Its distance behind the wall clock.
    lag_ms: i64,
    /// The monotonic time for which it has been in effect.
    age_ms: i64,
}

/// The evidence about a broker's wall clock.
#[derive(Debug)]
pub struct ExpiryClock {
    last: Sample,
    /// The origin of `uptime_ms`.
    started_at: Instant,
    uptime_ms: i64,
    hold_ms: i64,
    /// Oldest first.
    holds: Vec<Hold>,
    /// The stored clock, continued as if the broker had never stopped.
    start_hold: Option<Hold>,
    /// Whether the start hold needs a confirmation from another broker to end early.
    is_start_doubted: bool,
    /// Whether the clock was compared with a stored reading, here or by a broker that reported it.
    has_history: bool,
    /// How far each other broker's clock is behind this one.
    peers: BTreeMap<BrokerId, i64>,
    /// The size of the last step, and the uptime at which it was noticed.
    last_step: Option<(i64, i64)>,
}

impl ExpiryClock {
    /// Creates a clock by which nothing expires until [`Self::end_start`].
    pub fn new(now: Sample, hold: Duration) -> Self {
        Self {
            last: now,
            started_at: now.monotonic,
            uptime_ms: 0,
            hold_ms: millis(hold),
            holds: Vec::new(),
            start_hold: Some(Hold::new(now.wall_ms)),
            is_start_doubted: false,
            has_history: false,
            peers: BTreeMap::new(),
            last_step: None,
        }
    }

    /// Applies `clock.step.hold.ms`, also to the current holds.
    pub fn set_hold(&mut self, hold: Duration) {
        self.hold_ms = millis(hold);
    }

    /// Continues from the report that the previous run has stored.
    pub fn restore(&mut self, stored: &ClockReport) {
        let gap_ms = self.last.wall_ms.saturating_sub(stored.wall_ms);
        self.is_start_doubted = gap_ms > MAX_TRUSTED_GAP_MS;
        self.has_history = true;
        self.start_hold = Some(Hold::new(gap_ms.max(0)));
        if gap_ms < -TOLERANCE_MS {
            self.last_step = Some((gap_ms, self.uptime_ms));
        }
        self.adopt(stored.holds.iter().chain(&stored.doubt), gap_ms);
    }

    /// Trusts the clock with which the broker has started, unless it is far beyond the stored one.
    /// It is called once the other brokers, if any, have been compared.
    pub fn end_start(&mut self) {
        self.start_hold.take_if(|_| !self.is_start_doubted);
    }

    /// Advances to `now`. Returns the step of the wall clock in milliseconds, if there was one.
    pub fn observe(&mut self, now: Sample) -> Option<i64> {
        let step = now.step_since(std::mem::replace(&mut self.last, now));
        let uptime_ms = millis(now.monotonic.saturating_duration_since(self.started_at));
        let elapsed_ms = uptime_ms - std::mem::replace(&mut self.uptime_ms, uptime_ms);
        let majority_lag_ms = self.majority_lag_ms();
        let shift = |lag_ms: i64| lag_ms.saturating_add(step.unwrap_or(0));
        for hold in self.holds.iter_mut().chain(&mut self.start_hold) {
            hold.lag_ms = shift(hold.lag_ms);
            hold.age_ms += elapsed_ms;
        }
        if let Some(step_ms) = step {
            self.peers.values_mut().for_each(|it| *it = shift(*it));
            self.last_step = Some((step_ms, uptime_ms));
            self.hold_if_passed(shift(majority_lag_ms));
        }
        let hold_ms = self.hold_ms;
        self.holds.retain(|it| it.is_active(hold_ms));
        self.start_hold.take_if(|it| it.age_ms >= hold_ms);
        step
    }

    /// Records another broker's report, which is `delay` old. Returns how far that broker's clock is
    /// behind this one, if the two have begun to disagree.
    pub fn record_peer(
        &mut self,
        broker: BrokerId,
        report: &ClockReport,
        delay: Duration,
    ) -> Option<i64> {
        let behind_ms = (self.last.wall_ms - millis(delay)).saturating_sub(report.wall_ms);
        let majority_lag_ms = self.majority_lag_ms();
        let before_ms = self.peers.insert(broker, behind_ms).unwrap_or(0);
        self.hold_if_passed(majority_lag_ms);
        if behind_ms > before_ms.saturating_add(TOLERANCE_MS) {
            // What that broker stamps from now on looks old to this one.
            self.add(Hold::new(behind_ms));
        }
        self.adopt(&report.holds, behind_ms);
        if !report.is_new {
            self.compare_start(report.doubt, behind_ms);
        }
        (disagrees(behind_ms) && !disagrees(before_ms)).then_some(behind_ms)
    }

    /// Applies the doubt of a broker that is not new, and whose clock is `behind_ms` behind this one.
    fn compare_start(&mut self, doubt: Option<ReportedHold>, behind_ms: i64) {
        match doubt {
            // That broker's clock and holds now limit this one.
            None => self.is_start_doubted = false,
            Some(doubt) if self.is_new() => {
                self.start_hold = Some(doubt.relative_to(behind_ms));
                self.is_start_doubted = true;
            }
            Some(_) => {}
        }
        self.has_history = true;
    }

    /// Returns whether the broker has just started without a stored clock, as with an empty data
    /// directory. It cannot know whether its clock has jumped, so it confirms no other clock.
    const fn is_new(&self) -> bool {
        !self.has_history && self.uptime_ms < self.hold_ms
    }

    /// Forgets the clock of a broker that is no longer active.
    pub fn forget_peer(&mut self, broker: BrokerId) {
        let majority_lag_ms = self.majority_lag_ms();
        self.peers.remove(&broker);
        self.hold_if_passed(majority_lag_ms);
    }

    /// Returns how far the expiry time is behind the wall clock.
    pub fn lag_ms(&self) -> i64 {
        let holds = self.holds.iter().chain(&self.start_hold);
        holds.fold(self.majority_lag_ms(), |lag_ms, it| lag_ms.max(it.lag_ms))
    }

    /// Returns the largest difference from another broker's clock.
    pub fn skew_ms(&self) -> u64 {
        let differences = self.peers.values().map(|it| it.unsigned_abs());
        differences.max().unwrap_or(0)
    }

    /// Returns whether a hold is in effect that must outlast a restart.
    pub fn has_holds(&self) -> bool {
        !self.holds.is_empty() || self.doubted_start().is_some()
    }

    pub fn report(&self) -> ClockReport {
        let report = |&Hold { lag_ms, age_ms }: &Hold| ReportedHold { lag_ms, age_ms };
        let majority = Some(Hold::new(self.majority_lag_ms())).filter(|it| it.lag_ms > 0);
        let doubts = self.doubted_start().into_iter().chain(&majority);
        ClockReport {
            wall_ms: self.last.wall_ms,
            holds: self.holds.iter().map(report).collect(),
            doubt: doubts.max_by_key(|it| it.lag_ms).map(report),
            is_new: self.is_new(),
        }
    }

    /// Returns the report for the next start.
    pub fn stored_report(&self) -> ClockReport {
        ClockReport {
            is_new: false,
            ..self.report()
        }
    }

    /// Describes what is wrong with the clock, and the effect.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if let Some((step_ms, at_ms)) = self.last_step
            && self.uptime_ms - at_ms < self.hold_ms
        {
            let direction = if step_ms > 0 { "forward" } else { "back" };
            let (size, ago) = (span(step_ms), span(self.uptime_ms - at_ms));
            problems.push(format!(
                "its clock stepped {direction} by {size}, {ago} ago"
            ));
        }
        if let Some(hold) = self.doubted_start() {
            problems.push(format!(
                "its clock is {} beyond the time that it stored last: the broker was stopped for that long, or the clock is wrong",
                span(hold.lag_ms)
            ));
        }
        let others = self.peers.iter().filter(|(_, it)| disagrees(**it));
        let others = others.map(|(broker, &behind_ms)| {
            let relation = if behind_ms > 0 { "ahead of" } else { "behind" };
            format!("{} {relation} broker {broker}", span(behind_ms))
        });
        if let others @ [_, ..] = &others.collect::<Vec<_>>()[..] {
            let others = others.join(", ");
            problems.push(format!("its clock is {others}; check the time service"));
        }
        problems.extend(self.describe_wait());
        problems
    }

    fn describe_wait(&self) -> Option<String> {
        let holds = self.holds.iter().chain(self.doubted_start());
        let end = match self.majority_lag_ms() {
            0 => {
                let age_ms = holds.clone().map(|it| it.age_ms).min()?;
                format!(
                    "for another {} (clock.step.hold.ms)",
                    span(self.hold_ms - age_ms)
                )
            }
            _ => "until the clocks agree".to_owned(),
        };
        let lag = span(holds.fold(self.majority_lag_ms(), |lag_ms, it| lag_ms.max(it.lag_ms)));
        Some(format!(
            "deletion by age stays {lag} behind its clock {end}"
        ))
    }

    fn doubted_start(&self) -> Option<&Hold> {
        let is_doubted = |it: &&Hold| self.is_start_doubted && it.is_active(self.hold_ms);
        self.start_hold.as_ref().filter(is_doubted)
    }

    /// Returns the lag of the latest time that more than half of the known clocks have reached.
    fn majority_lag_ms(&self) -> i64 {
        let mut lags: Vec<i64> = self.peers.values().copied().chain([0]).collect();
        sort::by_key(&mut lags, |it| *it);
        let median = lags[lags.len() / 2];
        if median > TOLERANCE_MS { median } else { 0 }
    }

    /// Holds the former clock of the majority, if the majority has jumped beyond it.
    fn hold_if_passed(&mut self, lag_ms: i64) {
        if lag_ms > self.majority_lag_ms().saturating_add(TOLERANCE_MS) {
            self.add(Hold::new(lag_ms));
        }
    }

    /// Adds the holds of a clock that is `behind_ms` behind this one.
    fn adopt<'a>(&mut self, holds: impl IntoIterator<Item = &'a ReportedHold>, behind_ms: i64) {
        for hold in holds {
            self.add(hold.relative_to(behind_ms));
        }
    }

    fn add(&mut self, hold: Hold) {
        if !hold.is_active(self.hold_ms) || self.holds.iter().any(|it| it.covers(hold)) {
            return;
        }
        self.holds.push(hold);
        sort::by_key(&mut self.holds, |it| -it.age_ms);
        if self.holds.len() > MAX_HOLDS {
            let oldest = self.holds.remove(0);
            self.holds[0].lag_ms = self.holds[0].lag_ms.max(oldest.lag_ms);
        }
    }
}

impl ReportedHold {
    /// Returns the hold for a clock that is `behind_ms` ahead of the one that reported it.
    fn relative_to(self, behind_ms: i64) -> Hold {
        Hold {
            lag_ms: self.lag_ms.saturating_add(behind_ms),
            age_ms: self.age_ms.max(0),
        }
    }
}

impl Hold {
    const fn new(lag_ms: i64) -> Self {
        Self { lag_ms, age_ms: 0 }
    }

    const fn is_active(self, hold_ms: i64) -> bool {
        self.lag_ms > TOLERANCE_MS && self.age_ms < hold_ms
    }

    /// Whether `other` adds nothing. The tolerance keeps a hold from growing as brokers exchange it.
    const fn covers(self, other: Self) -> bool {
        self.lag_ms >= other.lag_ms - TOLERANCE_MS
            && self.age_ms <= other.age_ms + other.age_ms / DRIFT_DIVISOR + TOLERANCE_MS
    }
}

const fn disagrees(behind_ms: i64) -> bool {
    behind_ms.saturating_abs() > TOLERANCE_MS
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

fn span(ms: i64) -> String {
    age((ms.unsigned_abs() as f64 / 1000.0).round())
}

#[cfg(test)]
mod tests;
