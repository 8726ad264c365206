//! Finds the highest rate that meets a latency bound. Open loops run in sequence on one broker, at
//! the rates that [`Search`] selects.

use std::num::NonZeroU32;

use crate::interrupt;
use crate::options::{Bound, Kind, Load, Rate};
use crate::report::{Measurements, Report};
use crate::search::{Ramp, Search, Step};
use crate::target::Target;
use crate::{BenchError, e2e, mixed, produce};

/// The default starting rate.
const INITIAL_RATE: u32 = 1_000;

/// Runs the ramp. Returns the report of the highest rate that met the bound. If none did or the
/// broker was lost, returns the report of the last step.
///
/// # Errors
/// The broker is unreachable or rejects the topic.
pub async fn run(kind: Kind, load: &Load, bound: Bound) -> Result<Report, BenchError> {
    let first = NonZeroU32::new(INITIAL_RATE).expect("the constant is not zero");
    let mut search = Search::new(load.rate().unwrap_or(first));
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
            || report.application.is_some() && !report.errors.is_empty();
        if step.kept {
            best = Some(report);
        } else {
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
    report.ramp = Some(Ramp {
        bound: bound.to_string(),
        steps,
        highest: search.highest(),
    });
    Ok(report)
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
    let latency = latencies.quantile(bound.quantile.fraction());
    let measured = latencies.count() > 0;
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
