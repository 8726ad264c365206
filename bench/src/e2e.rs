//! The `e2e` mode: producers and consumers run together, and each value carries its scheduled time.

use std::sync::Arc;
use std::time::Duration;

use millrace_model::Offset;
use tokio::sync::watch;

use crate::BenchError;
use crate::context::{Run, clean_up, close, join_clients};
use crate::measure::ClientResults;
use crate::options::{Load, StartFrom};
use crate::produce::{self, Stamping};
use crate::read::{self, Finish, Inspection};
use crate::report::Measurements;
use crate::target::{BenchTopics, Target};
use crate::window::Window;

/// Timeout for listing the end offsets, in case the broker has died.
const END_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs producers and consumers until every acknowledged record has been consumed.
///
/// # Errors
/// The broker is unreachable or rejects the topic.
pub async fn run(load: &Load) -> Result<Measurements, BenchError> {
    let target = Target::open(load).await?;
    let measured = run_on(&target, load).await?;
    Ok(close(target, measured).await)
}

pub(crate) async fn run_on(target: &Target, load: &Load) -> Result<Measurements, BenchError> {
    let topics = target.topics(load).await?;
    // The topics are empty, so the beginning is also the tail.
    let readers = read::open_all(target, &topics, load, StartFrom::Beginning).await?;
    let producers = produce::open(target, &topics, load, Stamping::PerBatch).await?;
    let (meter, probe) = (target.meter(load)?, target.probe(load));
    let run = Run::start(load, Window::new(load), produce::goal(load), meter, probe);
    let (sender, finish) = watch::channel(Finish::Open);
    let consumers = read::start(readers, Inspection::for_stamps(load), &run.context, &finish);
    let mut results = join_clients(produce::start(producers, &run.context)).await;
    let final_offsets = match stop_offsets(target, &topics, &results).await {
        Ok(ends) => Finish::At(Arc::new(ends)),
        Err(error) => {
            error.into_iter().for_each(|error| results.error(error));
            Finish::Now
        }
    };
    let unread = matches!(final_offsets, Finish::Now);
    // Failed consumers have already exited; their results hold the error.
    let _ = sender.send(final_offsets);
    results.merge(&join_clients(consumers).await);
    if unread {
        results.lost.undelivered = unconsumed_records(&results, load);
    }
    let readers = (load.consumers() / load.total_partitions()).max(1);
    let ran = run
        .context
        .clock
        .now()
        .saturating_sub(run.context.window.from);
    results.record_unconsumed(readers as f64, ran);
    let mut measured = run.end(results, |results| &results.acked).await;
    clean_up(target, &topics, &mut measured).await;
    Ok(measured)
}

/// Returns the offsets at which consumers stop. The error is `None` if the producers have already
/// reported the failure.
async fn stop_offsets(
    target: &Target,
    topics: &BenchTopics,
    results: &ClientResults,
) -> Result<Vec<Offset>, Option<BenchError>> {
    if results.lost.broken_at.is_some() {
        return Err(None);
    }
    let result = tokio::time::timeout(END_TIMEOUT, end_offsets(target, topics)).await;
    let timeout_error = BenchError::TimedOut("the end offsets were not listed");
    result.unwrap_or(Err(timeout_error)).map_err(Some)
}

/// Returns the end offset of each partition.
///
/// # Errors
/// The broker is unreachable or rejects the request.
pub(crate) async fn end_offsets(
    target: &Target,
    topics: &BenchTopics,
) -> Result<Vec<Offset>, BenchError> {
    let mut ends = Vec::new();
    for partition_index in topics.partition_indexes() {
        ends.push(target.end_offset(topics, partition_index).await?);
    }
    Ok(ends)
}

/// Returns the number of acknowledged records that were not consumed, or 0 if partitions have more
/// than one consumer.
fn unconsumed_records(results: &ClientResults, load: &Load) -> u64 {
    match load.consumers() <= load.total_partitions() {
        true => results
            .acked
            .records
            .saturating_sub(results.delivered.records),
        false => 0,
    }
}
