//! The history of consumer lag.
//!
//! Each broker samples the groups that it coordinates at the end of every history step in which one
//! of its shards was active. It counts the same partitions as the list of groups, but does not open
//! them.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::rc::Rc;

use millrace_latency::history::{Lag, LagSamples, STEP_MS, STEPS};
use millrace_macros::boxed;
use millrace_model::{BrokerId, LogId, Offset, ShardId, sort};
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_runtime::collections::HashMap;
use millrace_security::rules::Resource;
use millrace_shard::clock::system_ms;
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;
use millrace_shard::shard::services::Service;

use super::{ClusterQueries, ClusterQuery, FailedBroker, Partition};
use crate::operations::figures::{self, Figures};
use crate::operations::{Caller, progress};

/// Maximum groups per sample. Those with the most lag are kept.
const MAX_GROUPS: usize = 32;

/// Groups with longer names are not sampled, which bounds the history at about a megabyte.
const MAX_NAME_LEN: usize = 255;

/// Maximum partitions per query to a leader.
const PARTITIONS_PER_QUERY: usize = 2_048;

/// The lag samples of the last hour. Only the instance on shard 0 is used.
#[derive(Default)]
pub struct LagHistory {
    samples: RefCell<VecDeque<Sample>>,
    is_sampling: Cell<bool>,
}

#[derive(Clone)]
struct Sample {
    at_ms: u64,
    groups: Vec<(String, Lag)>,
}

impl Service for LagHistory {
    fn step_ended(&self, shard: &Rc<Shard>, at_ms: u64) {
        let from = Rc::clone(shard);
        let start = async move |shard: Rc<Shard>| {
            shard.spawn_background(Self::sample(Rc::clone(&shard), at_ms));
        };
        // This fails only during shutdown.
        shard.spawn_background(async move { drop(from.on(ShardId(0), start).await) });
    }
}

impl LagHistory {
    /// Takes the sample for `at_ms`, unless another shard has already requested it.
    async fn sample(shard: Rc<Shard>, at_ms: u64) {
        let history = shard.service::<Self>();
        let is_sampled = history.samples.borrow().iter().any(|it| it.at_ms == at_ms);
        if is_sampled || history.is_sampling.replace(true) {
            return;
        }
        let groups = ClusterQueries::new(&shard).largest_lags().await;
        history.is_sampling.set(false);
        let Ok(groups) = groups else { return };
        let mut samples = history.samples.borrow_mut();
        if samples.len() == STEPS {
            samples.pop_front();
        }
        samples.push_back(Sample { at_ms, groups });
    }
}

/// Returns this broker's samples of the groups that the caller may describe.
pub(super) async fn samples(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
) -> Result<LagSamples, Rejection> {
    let copy = async |shard: Rc<Shard>| shard.service::<LagHistory>().samples.borrow().clone();
    let samples = shard.on(ShardId(0), copy).await?.into_iter();
    let oldest = system_ms().saturating_sub(STEPS as u64 * STEP_MS);
    let (mut lag_samples, mut pace) = (LagSamples::new(), shard.pace());
    for Sample { at_ms, groups } in samples.filter(|it| it.at_ms > oldest) {
        for (group, lag) in groups {
            if caller.can(Operation::Describe, Resource::group(&group)) {
                lag_samples.entry(group).or_default().insert(at_ms, lag);
            }
            pace.step().await;
        }
    }
    Ok(lag_samples)
}

impl ClusterQueries {
    /// Returns the lag history of the groups that the caller may describe, and the brokers that did
    /// not respond.
    ///
    /// # Errors
    /// A shard has stopped.
    #[boxed]
    pub async fn lag_history(
        self: &Rc<Self>,
        caller: &Caller<'_>,
    ) -> Result<(LagSamples, Vec<FailedBroker>), Rejection> {
        let mut lag_samples = samples(&self.shard, caller).await?;
        let pending =
            self.call_all::<LagSamples>(caller, self.other_brokers(), &ClusterQuery::LagHistory);
        let (responses, failed) = pending.await;
        let mut pace = self.shard.pace();
        // A group has one coordinator at a time, so its samples are not added.
        for (group, samples) in responses.into_iter().flat_map(|(_, groups)| groups) {
            pace.steps(samples.len()).await;
            lag_samples.entry(group).or_default().extend(samples);
        }
        Ok((lag_samples, failed))
    }

    async fn largest_lags(self: &Rc<Self>) -> Result<Vec<(String, Lag)>, Rejection> {
        let caller = Caller::of_broker(self.shard.broker(), self.shard.audit());
        let (groups, is_truncated) = progress::list_without_ends(&self.shard, &caller).await?;
        let (mut located, mut pace) = (Vec::new(), self.shard.pace());
        for group in groups {
            let locate = |partition| {
                Some((
                    progress::log_of(&self.shard, &partition)?,
                    partition.committed,
                ))
            };
            let commits = pace.filter_map(group.places, locate).await;
            if !commits.is_empty() && group.group.len() <= MAX_NAME_LEN {
                located.push((group.group, commits, is_truncated && group.size == 0));
            }
            pace.step().await;
        }
        let commits = located.iter().flat_map(|(_, commits, _)| commits);
        let ranges = self.ranges(commits.map(|(log, _)| *log)).await?;
        let items = located.iter().map(|(_, commits, _)| commits.len()).sum();
        let sum = move || {
            let mut lags = Vec::new();
            for (group, commits, is_truncated) in located {
                let mut lag = total(commits.iter().map(|(log, at)| (*at, ranges.get(log))));
                lag.partial |= is_truncated;
                lags.push((group, lag));
            }
            sort::by_key(&mut lags, |(_, lag)| Reverse(lag.records));
            lags.truncate(MAX_GROUPS);
            lags.shrink_to_fit();
            lags
        };
        Ok(offload(items, sum).await)
    }

    /// Returns the readable offsets of those logs that are open on a leader that responds.
    async fn ranges(
        self: &Rc<Self>,
        logs: impl Iterator<Item = LogId>,
    ) -> Result<HashMap<LogId, Range<Offset>>, Rejection> {
        let mut by_leader = BTreeMap::<Option<BrokerId>, BTreeSet<LogId>>::new();
        let mut pace = self.shard.pace();
        for log in logs {
            if let Ok(leader) = self.leader(log) {
                by_leader.entry(leader).or_default().insert(log);
            }
            pace.step().await;
        }
        let caller = Caller::of_broker(self.shard.broker(), self.shard.audit());
        let mut ranges = HashMap::default();
        for (leader, logs) in by_leader {
            for logs in Vec::from_iter(logs).chunks(PARTITIONS_PER_QUERY) {
                if let Some(leader) = leader {
                    let query =
                        ClusterQuery::Partitions(logs.iter().map(|it| (*it).into()).collect());
                    let results = self.call::<Vec<(Partition, Figures)>>(&caller, leader, &query);
                    let results = results.await.into_iter().flatten();
                    ranges.extend(
                        results
                            .map(|(log, it)| (LogId::from(log), it.log_start..it.high_watermark)),
                    );
                } else {
                    let results = figures::of_open_logs(&self.shard, logs.to_vec()).await?;
                    ranges.extend(
                        results
                            .into_iter()
                            .map(|(log, it)| (log, it.log_start..it.high_watermark)),
                    );
                }
            }
        }
        Ok(ranges)
    }
}

/// Adds up the lag of partitions, given the committed offset and the readable offsets of each.
fn total<'a>(partitions: impl Iterator<Item = (Option<Offset>, Option<&'a Range<Offset>>)>) -> Lag {
    let mut lag = Lag::default();
    for (committed, range) in partitions {
        match range {
            Some(it) => lag.records += it.end.0.saturating_sub(committed.unwrap_or(it.start).0),
            None => lag.partial = true,
        }
    }
    lag
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_without_a_commit_counts_from_its_start() {
        let range = Offset(10)..Offset(30);
        let lag = total([(None, Some(&range)), (Some(Offset(25)), Some(&range))].into_iter());
        assert_eq!((lag.records, lag.partial), (25, false));
        assert!(total([(None, None)].into_iter()).partial);
    }
}
