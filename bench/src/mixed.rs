//! The `mixed` mode: producers and consumers run concurrently, at full speed or at a set rate.
//! Produce and consume throughput are counted separately over the same wall time.
//!
//! Consumers that start at the tail read what the producers send. Consumers that start at the
//! beginning read a prefilled topic and then follow the producers.

use tokio::sync::watch;

use crate::BenchError;
use crate::context::{Run, clean_up, close, join_clients};
use crate::fill::fill;
use crate::measure::{ClientResults, Track};
use crate::options::{Kind, Load, StartFrom};
use crate::produce::{self, Stamping};
use crate::read::{self, Finish, Inspection};
use crate::report::Measurements;
use crate::target::Target;
use crate::window::Window;

/// Runs producers and consumers concurrently.
///
/// # Errors
/// The broker is unreachable or rejects the topic.
pub async fn run(load: &Load) -> Result<Measurements, BenchError> {
    let mut target = Target::open(load).await?;
    let measured = run_on(&mut target, load).await?;
    Ok(close(target, measured).await)
}

pub(crate) async fn run_on(target: &mut Target, load: &Load) -> Result<Measurements, BenchError> {
    run_clients(target, load, load.start(Kind::Mixed), |results| {
        &results.acked
    })
    .await
}

/// Runs producers and consumers. `select_track` selects the track for the headline result.
pub(crate) async fn run_clients(
    target: &mut Target,
    load: &Load,
    from: StartFrom,
    select_track: fn(&ClientResults) -> &Track,
) -> Result<Measurements, BenchError> {
    let topics = target.topics(load).await?;
    if from == StartFrom::Beginning {
        fill(target, &topics, load).await?;
    }
    let readers = read::open_all(target, &topics, load, from).await?;
    let producers = produce::open(target, &topics, load, Stamping::Once).await?;
    let (meter, probe) = (target.meter(load)?, target.probe(load));
    let run = Run::start(load, Window::new(load), produce::goal(load), meter, probe);
    let (sender, finish) = watch::channel(Finish::Open);
    let consumers = read::start(readers, Inspection::Count, &run.context, &finish);
    let mut results = join_clients(produce::start(producers, &run.context)).await;
    // Failed consumers have already exited; their results hold the error.
    let _ = sender.send(Finish::Now);
    results.merge(&join_clients(consumers).await);
    let mut measured = run.end(results, select_track).await;
    clean_up(target, &topics, &mut measured).await;
    Ok(measured)
}
