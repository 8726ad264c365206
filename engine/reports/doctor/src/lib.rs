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
    diagnose_with_ids(before, after, &BTreeMap::new())
}

/// Returns the producers whose transactional IDs a diagnosis would name. Only their coordinators
/// know these, and they need a permission of their own.
#[must_use]
pub fn blocking_producers(after: &Samples) -> Vec<i64> {
    let samples = after.values().flatten();
    let open = samples.flat_map(|sample| {
        let transactions = sample.transactions.iter();
        transactions.filter(|it| rules::is_long_transaction(it, sample.now_ms))
    });
    open.map(|it| it.producer_id).collect()
}

/// Like [`diagnose`], with the transactional IDs of [`blocking_producers`].
#[must_use]
pub fn diagnose_with_ids(
    before: &Samples,
    after: &Samples,
    transactional_ids: &BTreeMap<i64, String>,
) -> Diagnosis {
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
    let findings = rules::apply(&intervals, transactional_ids);
    let mut observations = rules::observe(&intervals, missing.is_empty());
    observations.retain(|observation| findings.iter().all(|it| it.cause != observation.cause));
    Diagnosis::new(&intervals, findings, observations, missing)
}
