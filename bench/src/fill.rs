//! Fills the topics before a run that reads from the beginning.

use crate::options::{AcksOption, Load};
use crate::payload::Pool;
use crate::shape::Shapes;
use crate::target::{BenchTopics, ClientRole, PartitionIndex, Target};
use crate::{BenchError, progress, transport};

/// Batches in flight while the topic is filled.
const FILL_IN_FLIGHT: usize = 16;

/// Fills all partitions evenly. With `--cold`, then restarts the broker to empty its caches.
///
/// # Errors
/// The broker is unreachable or rejects a request.
pub(crate) async fn fill(
    target: &mut Target,
    topics: &BenchTopics,
    load: &Load,
) -> Result<(), BenchError> {
    let pool = Pool::new(load)?;
    let bar = progress::fill_bar(load.fill());
    for partition_index in topics.partition_indexes() {
        let filler = Filler {
            target,
            topics,
            load,
            partition_index,
        };
        filler.fill(&pool, &bar).await?;
    }
    bar.finish_and_clear();
    if load.cold {
        target.restart(load).await?;
    }
    Ok(())
}

struct Filler<'a> {
    target: &'a Target,
    topics: &'a BenchTopics,
    load: &'a Load,
    partition_index: PartitionIndex,
}

impl Filler<'_> {
    async fn fill(&self, pool: &Pool, bar: &indicatif::ProgressBar) -> Result<(), BenchError> {
        let Self {
            target,
            topics,
            load,
            partition_index,
        } = *self;
        let seed = partition_index.0 as u64;
        let shapes = Shapes::new(load, seed);
        let mut factory = target.batch_factory(topics, partition_index, load, pool, seed);
        let created: Result<Vec<_>, _> =
            shapes.cycle().iter().map(|of| factory.plain(of)).collect();
        let batches = created?;
        let role = ClientRole::Producer(partition_index.0);
        let (mut sender, mut acks) = target
            .producer(topics, partition_index, role, load, AcksOption::All)
            .await?;
        let (mut remaining, mut number, mut in_flight) =
            (Remaining::for_partition(load, partition_index), 0, 0);
        while !remaining.is_zero() {
            if in_flight == FILL_IN_FLIGHT {
                await_ack(&mut acks).await?;
                in_flight -= 1;
            }
            let shape = shapes.of(number);
            sender.send(batches[shapes.index(number)].clone()).await?;
            remaining.take(shape.sizes.len() as u64, shape.bytes);
            bar.inc(shape.bytes);
            number += 1;
            in_flight += 1;
        }
        sender.finish().await;
        while await_ack(&mut acks).await? {}
        Ok(())
    }
}

/// Returns whether another acknowledgement arrived. A rejected batch is an error, because consumers
/// would later wait for it.
async fn await_ack(acks: &mut transport::Acknowledgements) -> Result<bool, BenchError> {
    match acks.next().await? {
        None => Ok(false),
        Some(millrace_model::ErrorCode::None) => Ok(true),
        Some(code) => Err(BenchError::Fill(code)),
    }
}

/// The amount that remains to be written to one partition.
enum Remaining {
    Bytes(u64),
    Records(u64),
}

impl Remaining {
    fn for_partition(load: &Load, partition_index: PartitionIndex) -> Self {
        let partitions = load.total_partitions() as u64;
        match load.count {
            Some(count) => {
                let (per_partition, remainder) =
                    (count.get() / partitions, count.get() % partitions);
                Self::Records(per_partition + u64::from((partition_index.0 as u64) < remainder))
            }
            None => Self::Bytes(load.fill().div_ceil(partitions)),
        }
    }

    fn is_zero(&self) -> bool {
        matches!(self, Self::Bytes(0) | Self::Records(0))
    }

    fn take(&mut self, records: u64, bytes: u64) {
        let (remaining, amount) = match self {
            Self::Bytes(remaining) => (remaining, bytes),
            Self::Records(remaining) => (remaining, records),
        };
        *remaining = remaining.saturating_sub(amount);
    }
}
