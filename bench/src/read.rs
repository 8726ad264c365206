//! Consumers. Each reads one stream per partition until it reaches the end that the run sets.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use millrace_model::{Decompressor, Offset};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::BenchError;
use crate::context::RunContext;
use crate::measure::ClientResults;
use crate::options::{Load, StartFrom};
use crate::payload::stamp_of;
use crate::target::{BenchTopics, ClientRole, PartitionIndex, Target};
use crate::transport::{BatchReceiver, ReceivedBatch};

/// Where consumers stop.
#[derive(Clone, Debug)]
pub(crate) enum Finish {
    /// The end is not known yet.
    Open,
    /// At these offsets, one per partition.
    At(Arc<Vec<Offset>>),
    /// Immediately.
    Now,
}

/// How much of a batch a consumer inspects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Inspection {
    /// Only counts records and bytes. The records are decoded only if their sizes vary.
    Count,
    /// Reads the first record's time stamp, which applies to the whole batch.
    Stamp,
    /// Reads the time stamp of every record.
    Stamps,
}

impl Inspection {
    /// Returns the variant that reads the time stamps of this load.
    pub(crate) fn for_stamps(load: &Load) -> Self {
        match load.linger {
            Some(_) => Self::Stamps,
            None => Self::Stamp,
        }
    }
}

/// A consumer's stream of one partition.
pub(crate) struct Reader {
    partition_index: PartitionIndex,
    batches: BatchReceiver,
    from: StartFrom,
}

/// Assigns partitions to consumers: one each, or round-robin if there are fewer consumers.
pub(crate) fn assign_partitions(
    topics: &BenchTopics,
    load: &Load,
) -> Vec<(PartitionIndex, ClientRole)> {
    let consumers = load.consumers();
    let partitions_of = |index| {
        let partitions = topics.partitions_of(index, consumers).into_iter();
        partitions.map(move |partition_index| (partition_index, ClientRole::Consumer(index)))
    };
    (0..consumers).flat_map(partitions_of).collect()
}

/// Opens one stream.
///
/// # Errors
/// The broker is unreachable or rejects the request.
pub(crate) async fn open(
    target: &Target,
    topics: &BenchTopics,
    partition_index: PartitionIndex,
    role: ClientRole,
    load: &Load,
    from: StartFrom,
) -> Result<Reader, BenchError> {
    Ok(Reader {
        partition_index,
        batches: target
            .consumer(topics, partition_index, role, load, from)
            .await?,
        from,
    })
}

/// Opens the streams of all consumers.
///
/// # Errors
/// The broker is unreachable or rejects a request.
pub(crate) async fn open_all(
    target: &Target,
    topics: &BenchTopics,
    load: &Load,
    from: StartFrom,
) -> Result<Vec<Reader>, BenchError> {
    let mut readers = Vec::new();
    for (partition_index, role) in assign_partitions(topics, load) {
        readers.push(open(target, topics, partition_index, role, load, from).await?);
    }
    Ok(readers)
}

/// Spawns a task for each reader.
pub(crate) fn start(
    readers: Vec<Reader>,
    inspection: Inspection,
    context: &RunContext,
    finish: &watch::Receiver<Finish>,
) -> JoinSet<ClientResults> {
    let mut running = JoinSet::new();
    for reader in readers {
        running.spawn(reader.run(inspection, context.clone(), finish.clone()));
    }
    running
}

impl Reader {
    pub(crate) async fn run(
        mut self,
        inspection: Inspection,
        context: RunContext,
        mut finish: watch::Receiver<Finish>,
    ) -> ClientResults {
        let mut results = ClientResults::default();
        let mut counter = Counter {
            inspection,
            context: &context,
            scratch: Decompressor::new(),
        };
        // A reader at the tail learns its position only from the first batch.
        let ended = context.until_abandoned();
        tokio::pin!(ended);
        let mut position = (self.from == StartFrom::Beginning).then_some(Offset::ZERO);
        loop {
            let end = match &*finish.borrow_and_update() {
                Finish::Open => None,
                Finish::Now => return results,
                Finish::At(ends) => Some(ends[self.partition_index.0]),
            };
            if end.is_some_and(|end| position.unwrap_or_default() >= end) {
                return results;
            }
            let batch = tokio::select! {
                batch = self.batches.next() => batch,
                changed = finish.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return results, // The run was aborted.
                },
                () = &mut ended, if end.is_some() => {
                    count_undelivered(&mut results, position, end);
                    return results;
                }
            };
            match batch {
                Ok(Some(batch)) => {
                    position = Some(batch.next_offset());
                    if let Err(error) = counter.count(batch, &mut results) {
                        results.error(error);
                    }
                }
                Ok(None) => {
                    results.error("the broker ended a stream before all records were read");
                    count_undelivered(&mut results, position, end);
                    return results;
                }
                Err(error) => {
                    let since =
                        context.clock.now().as_secs_f64() - context.window.from.as_secs_f64();
                    results.lost.broken_at = Some(since);
                    results.error(error);
                    count_undelivered(&mut results, position, end);
                    return results;
                }
            }
        }
    }
}

/// Counts the unread records before `end` as undelivered.
fn count_undelivered(results: &mut ClientResults, position: Option<Offset>, end: Option<Offset>) {
    if let Some(end) = end {
        let position = position.unwrap_or_default();
        results.lost.undelivered += end.0.saturating_sub(position.0);
    }
}

struct Counter<'a> {
    inspection: Inspection,
    context: &'a RunContext,
    scratch: Decompressor,
}

impl Counter<'_> {
    fn count(&mut self, batch: ReceivedBatch, results: &mut ClientResults) -> Result<(), String> {
        let now = self.context.clock.now();
        let records = batch.records();
        let size = self.context.load.record_size;
        let track = &mut results.delivered;
        let (mut completed_records, mut completed_bytes) = (0, 0);
        let mut count = |due: Duration, records, bytes, latency| {
            completed_records += records;
            completed_bytes += bytes;
            if self.context.window.contains(due) {
                let since = due - self.context.window.from;
                track.count(since, records, bytes, latency);
            }
        };
        match self.inspection {
            Inspection::Count if size.is_fixed() => {
                count(now, records, records * size.mean(), None)
            }
            Inspection::Count => {
                let mut bytes = 0;
                batch.values(&mut self.scratch, |value| {
                    bytes += value.len() as u64;
                    ControlFlow::Continue(())
                })?;
                count(now, records, bytes, None);
            }
            Inspection::Stamp => {
                let (mut due, mut bytes) = (None, 0);
                batch.values(&mut self.scratch, |value| {
                    due = due.or(stamp_of(value));
                    bytes += value.len() as u64;
                    match size.is_fixed() {
                        true => ControlFlow::Break(()),
                        false => ControlFlow::Continue(()),
                    }
                })?;
                if size.is_fixed() {
                    bytes = records * size.mean();
                }
                let due = due.ok_or("a record has no timestamp in its value")?;
                count(due, records, bytes, Some(now.saturating_sub(due)));
            }
            Inspection::Stamps => batch.values(&mut self.scratch, |value| {
                if let Some(due) = stamp_of(value) {
                    count(due, 1, value.len() as u64, Some(now.saturating_sub(due)));
                }
                ControlFlow::Continue(())
            })?,
        }
        if let Some(time) = now.checked_sub(self.context.window.from) {
            track.complete(time, completed_records, completed_bytes);
            self.context.live.add_delivered(completed_records);
        }
        Ok(())
    }
}
