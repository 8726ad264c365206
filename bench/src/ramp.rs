//! Finds the highest rate that meets a latency bound. Open loops run in sequence on one broker, at
//! the rates that [`Search`] selects.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use crate::application::STILL_WAITING;
use crate::options::{Bound, Kind, Load, Rate};
use crate::replay::rounded;
use crate::report::{Measurements, Report};
use crate::search::{Ramp, Search, Step};
use crate::target::Target;
use crate::{BenchError, e2e, headroom, interrupt, mixed, produce};

/// The default starting rate.
const INITIAL_RATE: u32 = 1_000;

/// A replay gives up below this fraction of its first rate.
const MIN_REPLAY_DIVISOR: u32 = 16;

/// Runs the ramp. Returns the report of the highest rate that met the bound. If none did or the
/// broker was lost, returns the report of the last step.
///
/// # Errors
/// The broker is unreachable or rejects the topic.
pub async fn run(kind: Kind, load: &Load, bound: Bound) -> Result<Report, BenchError> {
    let first = NonZeroU32::new(INITIAL_RATE).expect("the constant is not zero");
    let mut search = Search::new(load.rate().unwrap_or(first));
    if let (Some(_), Some(rate)) = (&load.application.captured, load.rate()) {
        search = search.down_to(rate.get() / MIN_REPLAY_DIVISOR);
    }
    // The limit, if there is evidence for one, and the symptom of each rate that failed.
    let mut failures = BTreeMap::new();
    let (mut steps, mut best, mut last) = (Vec::new(), None, None);
    let mut target = Target::open(load).await?;
    while let Some(rate) = search.next() {
        let load = Load {
            rate: Some(Rate::Records(rate)),
            ..load.clone()
        };
        let measured = run_step(&mut target, kind, &load).await?;
        let report = Report::new(kind, &load, &measured);
        let step = step(rate.get(), bound, &measured, &report);
        print_step(bound, &step);
        steps.push(step);
        search.record_outcome(step.kept);
        let broken = report.lost.broken_at.is_some()
            || report.lost.missing > 0
            || report.application.is_some() && report.errors.keys().any(|it| it != STILL_WAITING);
        if step.kept {
            failures.remove(&rate);
            best = Some(report);
        } else {
            if !broken {
                let diagnosis = measured
                    .stages
                    .as_ref()
                    .and_then(|it| it.diagnosis.as_ref());
                let limit = headroom::limit(&report, diagnosis);
                failures.insert(rate, (limit, headroom::symptom(&report, bound)));
            }
            last = Some(report);
        }
        if broken {
            best = None;
        }
        if broken || interrupt::is_signalled() {
            break;
        }
    }
    let closed = target.close().await;
    let report = best.or(last);
    let mut report = report.expect("the first rate is above zero, so it was tried");
    if let Err(error) = closed {
        report.errors.insert(error.to_string(), 1);
    }
    let (limits, symptoms): (Vec<_>, Vec<_>) = failures.into_values().unzip();
    let mut ramp = Ramp {
        bound: bound.to_string(),
        steps,
        highest: search.highest(),
        headroom: (search.highest().zip(report.captured_rate))
            .map(|(highest, captured)| f64::from(highest) / f64::from(captured)),
        limit: limits.into_iter().flatten().chain(symptoms).next(),
        conclusion: None,
    };
    ramp.conclusion = conclusion(&ramp, bound, report.captured_rate, search.next().is_none());
    report.ramp = Some(ramp);
    Ok(report)
}

fn conclusion(
    ramp: &Ramp,
    bound: Bound,
    captured: Option<u32>,
    is_complete: bool,
) -> Option<String> {
    let amount = |rate: u32| match captured {
        Some(captured) => {
            let times = f64::from(rate) / f64::from(captured);
            format!(
                "{} times this load",
                rounded(times, if times < 100.0 { 2 } else { 3 })
            )
        }
        None => format!("{rate} records/s"),
    };
    let milliseconds = bound.latency.as_micros() as f64 / 1e3;
    let target = format!("at a {} of {milliseconds} ms", bound.quantile);
    let limit = |then: &str| {
        let limit = ramp.limit.as_ref();
        limit.map_or_else(String::new, |limit| format!("; {then}{limit} is the limit"))
    };
    Some(match (ramp.highest, is_complete) {
        (Some(rate), true) => format!(
            "The cluster holds {} {target}{}.",
            amount(rate),
            limit("then ")
        ),
        (Some(rate), false) => format!(
            "The ramp ended early: the cluster holds at least {} {target}.",
            amount(rate)
        ),
        (None, true) => {
            let lowest = ramp.steps.iter().map(|step| step.rate).min()?;
            format!(
                "The cluster does not hold {} {target}{}.",
                amount(lowest),
                limit("")
            )
        }
        (None, false) => return None,
    })
}

/// Runs one step on a broker that outlives it.
pub(crate) async fn run_step(
    target: &mut Target,
    kind: Kind,
    load: &Load,
) -> Result<Measurements, BenchError> {
    match kind {
        _ if load.application.is_used() => crate::application::run_on(target, kind, load).await,
        Kind::Produce => produce::run_on(target, load).await,
        Kind::E2e => e2e::run_on(target, load).await,
        Kind::Mixed => mixed::run_on(target, load).await,
        Kind::Consume => {
            let reason = "--ramp raises the rate of producers: run produce, e2e or mixed";
            Err(BenchError::Options(reason.to_owned()))
        }
    }
}

fn step(rate: u32, bound: Bound, measured: &Measurements, report: &Report) -> Step {
    let results = &measured.results;
    let latencies = match report.mode {
        Kind::E2e => &results.delivered.latencies,
        _ => &results.acked.latencies,
    };
    let mut latency = latencies.quantile(bound.quantile.fraction());
    let mut measured = latencies.count() > 0;
    // Some topics of a replay may have no consumers.
    if report.captured_rate.is_some() {
        latency = latency.max(results.acked.latencies.quantile(bound.quantile.fraction()));
        measured |= results.acked.latencies.count() > 0;
    }
    Step {
        rate,
        records_per_second: report.records_per_second,
        latency_us: latency.as_nanos() as f64 / 1e3,
        kept: measured && latency <= bound.latency && report.is_successful(),
    }
}

/// Prints a step as soon as it finishes, because a ramp takes minutes.
fn print_step(bound: Bound, step: &Step) {
    eprintln!("{}", step.line(&bound.quantile.to_string()));
}
