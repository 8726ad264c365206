//! Finds the bottlenecks of a cluster from two samples of each broker.
//!
//! The crate is pure: `millctl` and the console take the samples and call [`diagnose`].
//! `docs/doctor.md` lists the rules, and `tools/chaos/doctor` tests them on a real cluster.

mod cause;
mod diagnosis;
mod interval;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use millrace_latency::sample::BrokerSample;

pub use cause::Cause;
pub use diagnosis::{Diagnosis, Evidence, Finding, MissingBroker};
use interval::Interval;

/// Maximum time between the two samples, in seconds.
pub const MAX_SECONDS: u64 = 60;

/// The sample of each broker by its ID, or the reason why there is none.
pub type Samples = BTreeMap<u32, Result<BrokerSample, String>>;

/// Returns what limited the cluster between two rounds of samples.
#[must_use]
pub fn diagnose(before: &Samples, after: &Samples) -> Diagnosis {
    let (mut intervals, mut missing) = (Vec::new(), Vec::new());
    let brokers: BTreeSet<u32> = before.keys().chain(after.keys()).copied().collect();
    for broker in brokers {
        let interval = match (before.get(&broker), after.get(&broker)) {
            (Some(Ok(before)), Some(Ok(after))) => Interval::between(broker, before, after)
                .ok_or("it restarted during the observation"),
            (Some(Err(reason)), _) | (_, Some(Err(reason))) => Err(reason.as_str()),
            _ => Err("it joined or left the cluster during the observation"),
        };
        match interval.map_err(str::to_owned) {
            Ok(interval) => intervals.push(interval),
            Err(reason) => missing.push(MissingBroker {
                broker,
                why: reason,
            }),
        }
    }
    Diagnosis::new(&intervals, rules::apply(&intervals), missing)
}
