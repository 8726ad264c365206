//! The rules. Each returns its evidence if it applies to a broker.
//!
//! A rule reports a cost that clients pay, not a mere pattern: small batches or an uneven load are
//! only an observation while the shards have capacity left.

mod advice;
mod clients;
mod consumers;
mod cpu;
mod network;
mod skew;
mod sources;
mod stages;
mod storage;
mod tiering;

use std::collections::BTreeMap;

pub(crate) use consumers::is_long_transaction;

use crate::interval::Interval;
use crate::{Cause, Evidence, Finding};

/// Fewer events than this do not support a finding.
const MIN_EVENTS: u64 = 10;

/// The number of clients, groups or topics that are named for a broker.
const MAX_NAMED: usize = 3;

type Rule<'a> = &'a dyn Fn(&Interval) -> Option<String>;

pub(crate) fn apply(
    cluster: &[Interval],
    transactional_ids: &BTreeMap<i64, String>,
) -> Vec<Finding> {
    let find = |cause, rule: Rule<'_>| evaluate(cluster, cause, rule);
    let median_busy = cpu::median_busy(cluster);
    let saturation = |cause| find(cause, &|it| cpu::saturation(it, median_busy, cause));
    let followers = network::Followers::new(cluster);
    let consumers = consumers::Consumers::new(cluster);
    let baseline = |it: &Interval| storage::Peers::of(cluster, it);
    // Each of these delays the replication of the other brokers.
    let has_slow_replica = cluster.iter().any(|it| {
        cpu::is_cpu_constrained(it)
            || followers.slow(it).is_some()
            || storage::is_slow(it, &baseline(it))
    });
    let findings = [
        finding(
            cluster,
            Cause::UnavailableBroker,
            followers.unavailable(cluster),
        ),
        find(Cause::CpuQuota, &cpu::quota),
        find(Cause::Pauses, &cpu::pauses),
        find(Cause::StolenCpu, &cpu::stolen),
        find(Cause::PacketLoss, &network::packet_loss),
        find(Cause::FullDisk, &storage::full_disk),
        find(Cause::FaultyDirectory, &tiering::faulty_directory),
        find(Cause::FailingStore, &tiering::failing_store),
        find(Cause::StalledUploads, &tiering::stalled_uploads),
        find(Cause::ExhaustedIops, &|it| {
            storage::exhausted_iops(it, &baseline(it))
        }),
        find(Cause::SlowDevice, &|it| {
            storage::slow_device(it, &baseline(it))
        }),
        find(Cause::SlowFollower, &|it| followers.slow(it)),
        find(Cause::SlowReplication, &|it| {
            network::slow_replication(it).filter(|_| !has_slow_replica)
        }),
        find(Cause::SlowClientLink, &network::slow_client),
        find(Cause::Quota, &clients::quota),
        find(Cause::RejectedRequests, &clients::rejections),
        find(Cause::ConnectionChurn, &clients::churn),
        find(Cause::RequestStorm, &clients::storm),
        find(Cause::BackgroundWork, &|it| {
            storage::background_work(it)
                .filter(|_| has_slow_replica || stages::unexplained_latency(it).is_some())
        }),
        find(Cause::TinyBatches, &clients::tiny_batches),
        saturation(Cause::HotPartition),
        saturation(Cause::HotShard),
        saturation(Cause::SaturatedCpu),
        find(Cause::MemoryPressure, &storage::memory_pressure),
        find(Cause::ReadAmplification, &|it| {
            storage::read_amplification(it, cluster)
        }),
        find(Cause::ColdReaders, &storage::cold_readers),
        find(Cause::RemoteReaders, &tiering::remote_readers),
        find(Cause::OpenTransaction, &|it| {
            consumers::open_transaction(it, transactional_ids)
        }),
        find(Cause::UnstableGroups, &consumers::unstable),
        find(Cause::GrowingLag, &|it| consumers.growing_lag(it)),
        find(Cause::SlowProcessing, &stages::slow_processing),
        find(Cause::OneInFlight, &clients::one_in_flight),
    ];
    let mut findings: Vec<Finding> = findings.into_iter().flatten().collect();
    // These findings concern only consumers, or result from slow writes.
    let explains_writes = |it: &Finding| {
        !matches!(
            it.cause,
            Cause::OpenTransaction | Cause::UnstableGroups | Cause::GrowingLag | Cause::OneInFlight
        )
    };
    if !findings.iter().any(explains_writes) {
        findings.extend(find(
            Cause::UnexplainedLatency,
            &stages::unexplained_latency,
        ));
    }
    findings
}

/// Returns the patterns that would limit a higher load. The shares of a topic's partitions are only
/// known if the cluster `is_complete`.
pub(crate) fn observe(cluster: &[Interval], is_complete: bool) -> Vec<Finding> {
    let topics = skew::Topics::new(cluster);
    let hot_partitions = |it: &Interval| topics.hot_partitions(it).filter(|_| is_complete);
    let observations = [
        evaluate(cluster, Cause::TinyBatches, &clients::frequent_tiny_batches),
        evaluate(cluster, Cause::HotPartition, &hot_partitions),
    ];
    observations.into_iter().flatten().collect()
}

fn evaluate(cluster: &[Interval], cause: Cause, rule: Rule<'_>) -> Option<Finding> {
    let evidence = cluster.iter().filter_map(|it| {
        let (broker, text) = (it.broker, rule(it)?);
        Some(Evidence { broker, text })
    });
    finding(cluster, cause, evidence.collect())
}

fn finding(cluster: &[Interval], cause: Cause, evidence: Vec<Evidence>) -> Option<Finding> {
    let is_affected = |broker: &&Interval| evidence.iter().any(|it| it.broker == broker.broker);
    let affected: Vec<_> = cluster.iter().filter(is_affected).collect();
    (!evidence.is_empty()).then(|| Finding {
        cause,
        title: cause.title(),
        evidence,
        advice: advice::for_brokers(cause, &affected),
    })
}

/// Divides two counters. The result is zero if the divisor is.
fn ratio(part: u64, total: u64) -> f64 {
    match total {
        0 => 0.0,
        _ => part as f64 / total as f64,
    }
}

/// Returns the lower median, or zero if there are no values.
fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let middle = values.len().saturating_sub(1) / 2;
    values.get(middle).copied().unwrap_or(0.0)
}

fn percent(fraction: f64) -> String {
    format!("{:.0}%", fraction.min(1.0) * 100.0)
}

/// Appends the names of those responsible to the evidence, if there is any.
fn with_names(evidence: Option<String>, names: impl FnOnce() -> Option<String>) -> Option<String> {
    any_of([Some(evidence?), names()])
}

/// Joins the evidence of the conditions that hold.
fn any_of(evidence: impl IntoIterator<Item = Option<String>>) -> Option<String> {
    evidence
        .into_iter()
        .flatten()
        .reduce(|joined, next| format!("{joined}; {next}"))
}
