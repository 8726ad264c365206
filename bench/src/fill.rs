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
    let bar = progress::filling(load.fill());
    for partition_index in topics.places() {
        let filler = Filler {
            target,
            topics,
            load,
            place: partition_index,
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
    place: PartitionIndex,
}

impl Filler<'_> {
    async fn fill(&self, pool: &Pool, bar: &indicatif::ProgressBar) -> Result<(), BenchError> {
        let Self {
            target,
            topics,
            load,
            place: partition_index,
        } = *self;
        let seed = partition_index.0 as u64;
        let shapes = Shapes::new(load, seed);
        let mut factory = target.batch_maker(topics, partition_index, load, pool, seed);
        let created: Result<Vec<_>, _> =
            shapes.cycle().iter().map(|of| factory.plain(of)).collect();
        let batches = created?;
        let role = ClientRole::Producer(partition_index.0);
        let (mut sender, mut acks) = target
            .producer(topics, partition_index, role, load, AcksOption::All)
            .await?;
        let (mut left, mut number, mut unanswered) = (Remaining::of(load, partition_index), 0, 0);
        while !left.is_nothing() {
            if unanswered == FILL_IN_FLIGHT {
                stored(&mut acks).await?;
                unanswered -= 1;
            }
            let shape = shapes.of(number);
            sender.send(batches[shapes.index(number)].clone()).await?;
            left.take(shape.sizes.len() as u64, shape.bytes);
            bar.inc(shape.bytes);
            number += 1;
            unanswered += 1;
        }
        sender.finish().await;
        while stored(&mut acks).await? {}
        Ok(())
    }
}

/// Returns whether another acknowledgement arrived. A rejected batch is an error, because consumers
/// would later wait for it.
async fn stored(acks: &mut transport::Acknowledgements) -> Result<bool, BenchError> {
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
    fn of(load: &Load, partition_index: PartitionIndex) -> Self {
        let partitions = load.places() as u64;
        match load.count {
            Some(count) => {
                let (each, rest) = (count.get() / partitions, count.get() % partitions);
                Self::Records(each + u64::from((partition_index.0 as u64) < rest))
            }
            None => Self::Bytes(load.fill().div_ceil(partitions)),
        }
    }

    fn is_nothing(&self) -> bool {
        matches!(self, Self::Bytes(0) | Self::Records(0))
    }

    fn take(&mut self, records: u64, bytes: u64) {
        let (left, taken) = match self {
            Self::Bytes(left) => (left, bytes),
            Self::Records(left) => (left, records),
        };
        *left = left.saturating_sub(taken);
    }
}
