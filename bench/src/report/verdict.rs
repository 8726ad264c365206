//! Decides whether a run succeeded, and which warnings qualify its results.

use millrace_latency::display::micros;

use super::Report;
use crate::usage::is_in_memory;

/// The fraction of the requested rate that counts as reached.
pub(super) const MIN_RATE_FRACTION: f64 = 0.95;

/// Shorter delays in the load generator are ordinary scheduling, and get no warning.
const NOTABLE_DELAY_US: f64 = 20_000.0;

/// The fractions of the machine's CPU time, used by others or stolen, that distort the results.
const BUSY_FRACTION: f64 = 0.25;
const STOLEN_FRACTION: f64 = 0.1;

/// The kernel's ticks are too coarse to judge a shorter run.
const MIN_USAGE_SECONDS: f64 = 0.5;

impl Report {
    /// Returns whether an open loop missed its rate by more than 5 %.
    #[must_use]
    pub fn missed_rate(&self) -> bool {
        let mut rate = self.target_rate.map_or(0.0, f64::from);
        if let (Some(_), Some(activity)) = (self.captured_rate, &self.application) {
            // A replay has bursts, so a short window can have fewer records than its rate.
            let scheduled = self.records + self.lost.unanswered + self.lost.unsent;
            rate = rate.min(scheduled as f64 / activity.window_seconds);
        }
        self.records_per_second < rate * MIN_RATE_FRACTION
    }

    /// Returns a warning if other processes or the host took much of the machine.
    pub(crate) fn busy_caveat(&self) -> Option<String> {
        let usage = &self.usage;
        let (cpus, others) = (usage.cpus as f64, usage.other_cpu_seconds / usage.seconds);
        let stolen = usage.stolen_cpu_seconds / usage.seconds;
        if usage.cpus == 0 || usage.seconds < MIN_USAGE_SECONDS {
            return None;
        }
        let mut causes = Vec::new();
        if others >= BUSY_FRACTION * cpus {
            let hint = match usage.broker {
                Some(_) => "",
                None => ", including a local broker without --broker-pid",
            };
            causes.push(format!(
                "other processes used {others:.1} of {cpus} CPUs{hint}"
            ));
        }
        if stolen >= STOLEN_FRACTION * cpus {
            causes.push(format!("the host withheld {stolen:.1} of {cpus} CPUs"));
        }
        (!causes.is_empty()).then(|| format!("the machine was BUSY: {}", causes.join(", and ")))
    }

    /// Returns a warning if at least half of the tail latency arose before records were sent.
    pub(crate) fn delay_caveat(&self) -> Option<String> {
        let latency = self.ack_latency.as_ref().or(self.latency())?;
        let explains = |delay: f64, latency: f64| delay >= NOTABLE_DELAY_US.max(latency / 2.0);
        if let Some(pause) = self
            .generator_pause_us
            .filter(|pause| explains(*pause, latency.max_us))
        {
            return Some(format!(
                "the load GENERATOR PAUSED for up to {}, which the latencies include",
                micros(pause)
            ));
        }
        let delay = self.send_delay.as_ref()?.p99_us;
        let reason = "producers waited for --in-flight, a full buffer or the CPU";
        explains(delay, latency.p99_us).then(|| {
            format!(
                "records were SENT LATE, by {} at p99: {reason}",
                micros(delay)
            )
        })
    }

    /// Returns whether the run succeeded: no errors, no losses, the rate was reached and, in a
    /// ramp, some rate met the bound.
    #[must_use]
    pub fn is_successful(&self) -> bool {
        let has_passing_rate = self.ramp.as_ref().is_none_or(|ramp| ramp.highest.is_some());
        self.errors.is_empty() && self.lost.is_none() && !self.missed_rate() && has_passing_rate
    }

    /// Returns warnings that qualify the results, one sentence each: a missed rate, a lost broker,
    /// lost records, or data kept only in memory.
    #[must_use]
    pub fn caveats(&self) -> Vec<String> {
        let mut caveats = Vec::new();
        for worker in self
            .application
            .iter()
            .flat_map(|activity| &activity.workers)
        {
            if let Some(failure) = &worker.failure {
                caveats.push(format!(
                    "INCOMPLETE: the figures exclude worker {}, which failed: {failure}",
                    worker.address
                ));
            }
        }
        if self.application.is_some() && !self.errors.is_empty() {
            caveats.push("the run had ERRORS, which are listed below".to_owned());
        }
        if let (true, Some(rate)) = (self.missed_rate(), self.target_rate) {
            let achieved_rate = self.records_per_second;
            let percent = 100.0 * achieved_rate / f64::from(rate);
            caveats.push(format!(
                "the rate of {rate} records/s was NOT reached: achieved {achieved_rate:.0} records/s, {percent:.0} %"
            ));
        }
        caveats.extend(self.delay_caveat());
        caveats.extend(self.busy_caveat());
        if self.missed_rate()
            && self
                .load
                .get("batches in flight")
                .is_some_and(|limit| limit == "1")
        {
            caveats
                .push("--in-flight 1 limits a producer to one request per round trip".to_owned());
        }
        let lost = &self.lost;
        if lost.missing > 0 {
            caveats.push(format!("LOST: {} acknowledged records are missing from what the groups read to the end of the log", lost.missing));
        }
        if let Some(at) = lost.broken_at {
            let last = lost.last_answer_at.unwrap_or_default();
            caveats.push(match (at < 0.0, last > at) {
                (true, _) => "the BROKER FAILED in the warm-up".to_owned(),
                (false, false) => format!(
                    "the BROKER FAILED: its last response came after {last:.1} s, the connection broke after {at:.1} s"
                ),
                (false, true) => format!(
                    "a BROKER FAILED: a connection broke after {at:.1} s, others received responses until {last:.1} s"
                ),
            });
        }
        let waited = match lost.broken_at {
            Some(_) => "",
            None => "; their latency counts as the time that they waited",
        };
        for (records, description, detail) in [
            (lost.unanswered, "sent and never acknowledged", waited),
            (lost.unsent, "due and never sent", waited),
            (lost.undelivered, "not consumed by the end of the run", ""),
        ] {
            if records > 0 {
                caveats.push(format!("{records} records were {description}{detail}"));
            }
        }
        if self.file_system.as_deref().is_some_and(is_in_memory) {
            caveats.push(
                "the data is in MEMORY (tmpfs) and is not durable: set --data-dir to a directory on a disk"
                    .to_owned(),
            );
        }
        caveats.extend_from_slice(&self.notes);
        caveats
    }
}
