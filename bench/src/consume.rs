//! The `consume` mode: consumers read a prefilled topic in full, or follow the tail while producers
//! write.

use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::BenchError;
use crate::context::{Run, clean_up, close, join_clients};
use crate::e2e::end_offsets;
use crate::fill::fill;
use crate::mixed;
use crate::options::{Kind, Load, StartFrom};
use crate::progress::Goal;
use crate::read::{self, Finish, Inspection};
use crate::report::Measurements;
use crate::target::Target;
use crate::window::Window;

/// Fills the topic and reads it back, or follows the tail. The data was just written, so it may be
/// served from the broker's caches; after a restart (`--cold`) all of it comes from the device.
///
/// # Errors
/// The broker is unreachable or rejects the topic.
pub async fn run(load: &Load) -> Result<Measurements, BenchError> {
    let mut target = Target::open(load).await?;
    let measured = match load.start(Kind::Consume) {
        StartFrom::Beginning => consume_prefilled(&mut target, load).await?,
        StartFrom::Tail => {
            mixed::run_clients(&mut target, load, StartFrom::Tail, |results| {
                &results.delivered
            })
            .await?
        }
    };
    Ok(close(target, measured).await)
}

async fn consume_prefilled(target: &mut Target, load: &Load) -> Result<Measurements, BenchError> {
    let topics = target.topics(load).await?;
    fill(target, &topics, load).await?;
    let ends = end_offsets(target, &topics).await?;
    let assigned = read::assign_partitions(&topics, load);
    let total_records = assigned
        .iter()
        .map(|(partition_index, _)| ends[partition_index.0].0)
        .sum();
    let (meter, probe) = (target.meter(load)?, target.probe(load));
    let run = Run::start(
        load,
        Window::all(),
        Goal::Records(total_records),
        meter,
        probe,
    );
    let (_sender, finish) = watch::channel(Finish::At(ends.into()));
    // Opening is measured too, because the broker starts sending as soon as a stream is open.
    let mut consumers = JoinSet::new();
    for (partition_index, role) in assigned {
        let reader = read::open(
            target,
            &topics,
            partition_index,
            role,
            load,
            StartFrom::Beginning,
        )
        .await?;
        consumers.spawn(reader.run(Inspection::Count, run.context.clone(), finish.clone()));
    }
    let results = join_clients(consumers).await;
    let mut measured = run.end(results, |results| &results.delivered).await;
    clean_up(target, &topics, &mut measured).await;
    Ok(measured)
}
