//! Reads a partition for a consumer, on the shard that owns it.
//!
//! A consumer either requests each portion ([`fetch`]) or has portions pushed to it ([`Cursor`]).
//! Both use the functions here for offset checks, reads, metrics and errors. Read permission is
//! checked earlier, on the shard that the consumer is connected to.
//!
//! | file | purpose |
//! | --- | --- |
//! | `request` | reads one portion, with the log's offsets and aborted transactions |
//! | `cursor` | reads consecutive portions, without the records of aborted transactions |
//! | `aborted` | removes those records |
//! | `nearest` | finds a replica in the consumer's rack |

mod aborted;
mod cursor;
mod nearest;
mod request;

use std::ops::Range;
use std::rc::Rc;
use std::time::Instant;

use futures_lite::future::poll_once;
use millrace_model::{ErrorCode, Offset};
use millrace_replication::Refusal;
use millrace_shard::join::immediately;
use millrace_shard::metrics::{Counter, Stage};
use millrace_shard::pages::Run;
use millrace_shard::partition::{Partition, nanos};
use millrace_shard::shard::Shard;
use millrace_storage::{AbortedTransaction, ReadError};

pub use cursor::{Cursor, Opened, open};
pub use nearest::ConsumerLocation;
pub use request::{Fetch, Fetched, Portion, fetch, unread_len};

/// Rejects an offset that this replica cannot serve. The leader accepts offsets up to `end`.
fn check_offset(partition: &Partition, offset: Offset, end: Offset) -> Result<(), Refusal> {
    let log = partition.log();
    if partition.follows() && offset > log.accepted_end() {
        let message = format!("offset {offset} has not been replicated to this replica yet");
        return Err(Refusal::new(ErrorCode::OffsetNotAvailable, message));
    }
    let log_start = log.log_start();
    if offset < log_start || offset > end && !partition.follows() {
        let message = format!("offset {offset} is outside the range {log_start} to {end}");
        return Err(Refusal::new(ErrorCode::OffsetOutOfRange, message));
    }
    Ok(())
}

/// Where the frames of a read came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Memory,
    Device,
}

/// Reads frames of `range`: up to `limit` bytes, or a single larger frame.
///
/// Data in memory is read in the foreground, unless `before` shows that the consumer had to wait
/// for the device. All other reads run on the catch-up queue.
async fn read(
    shard: &Shard,
    partition: &Rc<Partition>,
    range: Range<Offset>,
    limit: usize,
    before: Source,
) -> Result<(Vec<Run>, Source), ErrorCode> {
    let log = partition.log();
    if before == Source::Memory
        && log.is_in_tail(range.start)
        && let Some(Ok(runs)) = immediately(log.read(range.start, limit, range.end))
    {
        shard.metrics().count(Counter::CacheHits);
        return Ok((runs, Source::Memory));
    }
    let reader = Rc::clone(partition);
    let mut reading =
        Box::pin(async move { reader.log().read(range.start, limit, range.end).await });
    let at_once = match before {
        Source::Memory => poll_once(reading.as_mut()).await,
        Source::Device => None,
    };
    let (runs, source) = match at_once {
        Some(runs) => (runs, Source::Memory),
        None => {
            let cold = async move {
                match poll_once(reading.as_mut()).await {
                    Some(runs) if before == Source::Device => (runs, Source::Memory),
                    Some(runs) => (runs, Source::Device),
                    None => (reading.await, Source::Device),
                }
            };
            shard.spawn_catch_up(cold).await
        }
    };
    shard.metrics().count(match source {
        Source::Memory => Counter::CacheHits,
        Source::Device => Counter::CacheMisses,
    });
    Ok((runs.map_err(|error| failed(partition, &error))?, source))
}

/// Returns the aborted transactions that have records or markers in `range`.
async fn aborted_in(
    partition: &Partition,
    range: Range<Offset>,
) -> Result<Vec<AbortedTransaction>, ErrorCode> {
    let aborted = partition.log().aborted_transactions(range).await;
    aborted.map_err(|error| failed(partition, &error))
}

/// Returns the error code for a failed read.
fn failed(partition: &Partition, error: &ReadError) -> ErrorCode {
    let code = partition.read_failed(error);
    if code != ErrorCode::OffsetOutOfRange {
        millrace_log::debug!(partition = partition.name(), %error, "cannot serve a consumer");
    }
    code
}

/// Records the delivery latency of records that became readable at `since`, for a waiting consumer.
pub fn record_delivery(shard: &Shard, partition: &Partition, since: Instant) {
    let took = nanos(millrace_runtime::elapsed(since));
    shard
        .metrics()
        .record(Stage::Deliver, partition.id().topic, took);
}
