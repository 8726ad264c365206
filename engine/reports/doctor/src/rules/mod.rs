//! The rules. Each returns its evidence if it applies to a broker.
//!
//! A rule reports a cost that clients pay, not a mere pattern: small batches or an uneven load are
//! no finding while the shards have capacity left.

mod clients;
mod consumers;
mod cpu;
mod network;
mod stages;
mod storage;
mod tiering;

use crate::interval::Interval;
use crate::{Cause, Evidence, Finding};

/// Fewer events than this do not support a finding.
const MIN_EVENTS: u64 = 10;

pub(crate) fn apply(cluster: &[Interval]) -> Vec<Finding> {
    let find = |cause: Cause, rule: &dyn Fn(&Interval) -> Option<String>| {
        let evidence = cluster.iter().filter_map(|it| {
            let (broker, text) = (it.broker, rule(it)?);
            Some(Evidence { broker, text })
        });
        finding(cause, evidence.collect())
    };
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
        finding(Cause::UnavailableBroker, followers.unavailable(cluster)),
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
        find(Cause::OpenTransaction, &consumers::open_transaction),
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

fn finding(cause: Cause, evidence: Vec<Evidence>) -> Option<Finding> {
    (!evidence.is_empty()).then_some(Finding {
        cause,
        title: cause.title(),
        evidence,
        advice: cause.advice(),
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

/// Joins the evidence of the conditions that hold.
fn any_of(evidence: impl IntoIterator<Item = Option<String>>) -> Option<String> {
    evidence
        .into_iter()
        .flatten()
        .reduce(|joined, next| format!("{joined}; {next}"))
}
