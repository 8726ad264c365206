//! Reads a partition for a consumer, on the shard that owns it.
//!
//! A consumer either requests each portion ([`fetch`]) or has portions pushed to it ([`Cursor`]).
//! Both use the functions here for offset checks and metrics. Read permission is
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

use std::time::Instant;

use millrace_model::{ErrorCode, Offset};
use millrace_replication::Rejection;
use millrace_shard::metrics::Stage;
use millrace_shard::partition::{Partition, nanos};
use millrace_shard::shard::Shard;

pub use cursor::{Cursor, CursorStart, open};
pub use nearest::ConsumerLocation;
pub use request::{Fetch, FetchOutcome, Portion, backlog, fetch, needs_no_device};

/// Rejects an offset that this replica cannot serve. The leader accepts offsets up to `end`.
fn check_offset(partition: &Partition, offset: Offset, end: Offset) -> Result<(), Rejection> {
    // The owner of a read-only topic may have records that it has not uploaded yet.
    if partition.is_read_only() && offset >= partition.log_start() {
        return Ok(());
    }
    if partition.is_follower() && offset > partition.log_end() {
        let message = format!("offset {offset} has not been replicated to this replica yet");
        return Err(Rejection::new(ErrorCode::OffsetNotAvailable, message));
    }
    let log_start = partition.log_start();
    if offset < log_start || offset > end && !partition.is_follower() {
        let message = format!("offset {offset} is outside the range {log_start} to {end}");
        return Err(Rejection::new(ErrorCode::OffsetOutOfRange, message));
    }
    Ok(())
}

/// Records the delivery latency of records that became readable at `since`, for a waiting consumer.
pub fn record_delivery(shard: &Shard, partition: &Partition, since: Instant) {
    let elapsed = nanos(millrace_runtime::elapsed(since));
    shard
        .metrics()
        .record(Stage::Deliver, partition.id().topic, elapsed);
}
