//! Names what limited the steps of a ramp that missed their bound. No I/O.

use millrace_doctor::{Cause, Diagnosis, Finding};
use millrace_latency::Stage;

use crate::options::Bound;
use crate::report::Report;

/// The load generator is saturated when it uses this fraction of its cores.
const SATURATED: f64 = 0.85;

/// Returns the limit of a failed step, as the subject of "is the limit", if there is evidence.
pub(crate) fn limit(report: &Report, diagnosis: Option<&Diagnosis>) -> Option<String> {
    let findings = diagnosis.into_iter().flat_map(|it| &it.findings);
    let mut named: Vec<_> = findings
        .filter_map(|it| Some((resource(it)?, it)))
        .collect();
    let stage = slowest_stage(report);
    // The doctor's order decides, unless the time of the writes points to one of its findings.
    named.sort_by_key(|(resource, _)| Some(*resource) != stage.map(stage_resource));
    if let Some((resource, finding)) = named.first() {
        let brokers = finding.evidence.iter().map(|it| i64::from(it.broker));
        return Some(of_brokers(resource, brokers.collect()));
    }
    let usage = &report.usage;
    let is_embedded = usage.broker.is_some_and(|broker| broker.embedded);
    let available = SATURATED * report.place.cores as f64 * usage.seconds;
    if usage.load_cpu_seconds > available && available > 0.0 {
        return Some(match is_embedded {
            true => "the CPU of the embedded broker and the load generator".to_owned(),
            false => "the CPU of the load generator, not the cluster,".to_owned(),
        });
    }
    let brokers = report.broker.as_ref()?.brokers.clone();
    Some(of_brokers(stage_resource(stage?), brokers))
}

/// Returns which latency missed the bound, for a cluster that shows no cause.
pub(crate) fn symptom(report: &Report, bound: Bound) -> String {
    let acks = report.ack_latency.as_ref().and_then(|summary| {
        let mut steps = summary.distribution.iter();
        steps.find(|step| step.quantile >= bound.quantile.fraction())
    });
    let are_acks_fast = acks.is_some_and(|it| it.us <= bound.latency.as_secs_f64() * 1e6);
    match are_acks_fast && !report.missed_rate() {
        true => "the delivery to consumers".to_owned(),
        false => "the acknowledgement of writes, for an unknown cause,".to_owned(),
    }
}

const DISK: &str = "the disk";
const CPU: &str = "the CPU";
const NETWORK: &str = "the network";
const REPLICATION: &str = "the replication";

/// Returns `None` for findings that describe the clients or a consequence.
fn resource(finding: &Finding) -> Option<&'static str> {
    Some(match finding.cause {
        Cause::ExhaustedIops | Cause::SlowDevice | Cause::FaultyDirectory => DISK,
        Cause::ColdReaders | Cause::ReadAmplification => DISK,
        Cause::FullDisk => "the disk space",
        Cause::SaturatedCpu | Cause::TinyBatches => CPU,
        Cause::HotShard | Cause::HotPartition => "one busy shard",
        Cause::CpuQuota => "the CPU quota",
        Cause::StolenCpu => "other work on the CPUs",
        Cause::PacketLoss | Cause::SlowClientLink => NETWORK,
        Cause::SlowFollower | Cause::SlowReplication => REPLICATION,
        Cause::MemoryPressure => "the memory",
        Cause::Quota => "a client quota",
        Cause::FailingStore | Cause::StalledUploads => "the object store",
        _ => return None,
    })
}

/// Returns the slowest stage at p99, if it explains at least half of the acknowledgement's p99.
fn slowest_stage(report: &Report) -> Option<Stage> {
    let broker = report.broker.as_ref()?;
    let stages = Stage::PRODUCE.iter().copied();
    let stages = stages.filter_map(|stage| Some((stage, broker.stage(stage.name())?.p99_us)));
    let (stage, p99) = stages.max_by(|a, b| a.1.total_cmp(&b.1))?;
    let late = report.send_delay.as_ref().map_or(0.0, |delay| delay.p99_us);
    (2.0 * p99 >= report.ack_latency.as_ref()?.p99_us - late).then_some(stage)
}

fn stage_resource(stage: Stage) -> &'static str {
    match stage {
        Stage::Device => DISK,
        Stage::Replicate => REPLICATION,
        Stage::Receive => NETWORK,
        _ => CPU,
    }
}

fn of_brokers(resource: &str, mut brokers: Vec<i64>) -> String {
    brokers.sort_unstable();
    brokers.dedup();
    let ids: Vec<_> = brokers.iter().map(i64::to_string).collect();
    match &ids[..] {
        [] => resource.to_owned(),
        [id] => format!("{resource} of broker {id}"),
        [others @ .., last] => format!("{resource} of brokers {} and {last}", others.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use millrace_doctor::Samples;
    use millrace_latency::sample::{BrokerSample, ShardSample};

    use super::*;
    use crate::options::Kind;
    use crate::report::tests::{load, measured};

    #[test]
    fn the_limit_comes_from_the_doctor_the_generator_or_the_slowest_stage() {
        let mut report = Report::new(Kind::Produce, &load(&["produce"]), &measured());
        assert_eq!(limit(&report, None), None);
        report.ack_latency.as_mut().unwrap().p99_us = 100.0;
        report.broker.as_mut().unwrap().brokers = vec![3, 1, 2];
        assert_eq!(
            limit(&report, None).unwrap(),
            "the disk of brokers 1, 2 and 3"
        );
        report.usage.load_cpu_seconds = 1e6;
        assert!(limit(&report, None).unwrap().contains("load generator"));
        let samples = |seconds: u64| {
            let sample = BrokerSample {
                uptime_us: seconds * 1_000_000,
                is_disk_slow: true,
                shards: vec![ShardSample::default()],
                ..BrokerSample::default()
            };
            Samples::from([(2, Ok(sample))])
        };
        let diagnosis = millrace_doctor::diagnose(&samples(1), &samples(9));
        assert_eq!(
            limit(&report, Some(&diagnosis)).unwrap(),
            "the disk of broker 2"
        );
    }
}
