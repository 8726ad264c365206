//! One portion of a partition, for a consumer that asks for each.

use std::rc::Rc;

use millrace_model::{BrokerId, ErrorCode, LeaderEpoch, Offset};
use millrace_net::Stint;
use millrace_storage::AbortedTransaction;

use super::nearest::nearer;
use super::{Source, aborted_in, check_offset, read};
use crate::operations::readers::Isolation;
use crate::operations::records::check_epoch;
use crate::pages::{Run, count_out, records_in};
use crate::partition::Partition;
use crate::shard::Shard;

/// What a consumer wants of a partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fetch<'a> {
    /// `None` where it names one that no log has.
    pub(crate) offset: Option<Offset>,
    pub(crate) isolation: Isolation,
    pub(crate) max_bytes: usize,
    /// Whether the first batch is taken although it is longer.
    pub(crate) at_least_one: bool,
    /// The leader epoch that it believes in.
    pub(crate) leader_epoch: Option<LeaderEpoch>,
    /// The epoch of the last record that it has.
    pub(crate) last_fetched_epoch: Option<LeaderEpoch>,
    /// The leader sends it to a replica in this rack.
    pub(crate) rack: Option<&'a str>,
    /// Tells it from others, each of whom is told once of records that are lost.
    pub(crate) reader: u64,
}

/// What it gets.
pub(crate) struct Fetched {
    pub(crate) log_start: Offset,
    /// Never above the high watermark.
    pub(crate) last_stable_offset: Offset,
    pub(crate) high_watermark: Offset,
    /// Where its reading ended when it asked.
    pub(crate) end: Offset,
    pub(crate) portion: Portion,
}

/// Records, or where to go for them.
pub(crate) enum Portion {
    /// There is nothing new, or no room for it.
    Nothing,
    /// Frames. If compaction has left no record in any of them, no record follows them either.
    Frames {
        runs: Vec<Run>,
        /// For a consumer that reads what is committed.
        aborted: Vec<AbortedTransaction>,
    },
    /// The consumer's log has left this one (KIP-320): the last epoch that both have, and its end.
    Diverging(LeaderEpoch, Offset),
    /// Another replica is nearer (KIP-392).
    Nearer(BrokerId),
}

/// Reads what there is now.
///
/// # Errors
/// Another leader epoch is current, the partition is gone, the offset is not in its log, or the log cannot be read there.
pub(crate) async fn fetch(
    shard: &Shard,
    partition: &Rc<Partition>,
    wanted: Fetch<'_>,
) -> Result<Fetched, ErrorCode> {
    check_epoch(partition, wanted.leader_epoch)?;
    if let Some(code) = partition.ended_with() {
        return Err(code);
    }
    let (end, high_watermark) = (wanted.isolation.end(partition), partition.high_watermark());
    let last_stable_offset = partition.log().last_stable_offset(high_watermark);
    let portion = portion(shard, partition, wanted, end).await?;
    Ok(Fetched {
        log_start: partition.log().log_start(),
        last_stable_offset,
        high_watermark,
        end,
        portion,
    })
}

async fn portion(
    shard: &Shard,
    partition: &Rc<Partition>,
    wanted: Fetch<'_>,
    end: Offset,
) -> Result<Portion, ErrorCode> {
    let offset = wanted.offset.ok_or(ErrorCode::OffsetOutOfRange)?;
    // The leader may have shown more than a follower knows to be committed; what lies above may yet be cut away.
    let is_ahead = partition.follows() && offset > partition.high_watermark();
    if !is_ahead
        && let Some(last_fetched) = wanted.last_fetched_epoch
        && let Some(diverging) = diverging(partition, last_fetched, offset)
    {
        return Ok(diverging);
    }
    check_offset(partition, offset, partition.log().accepted_end()).map_err(|it| it.code)?;
    if is_ahead {
        return Ok(Portion::Nothing);
    }
    if let Some(rack) = wanted.rack
        && let Some(nearer) = nearer(shard, partition, rack, offset)
    {
        return Ok(Portion::Nearer(nearer));
    }
    // A read behind the damage of a damaged log says what is wrong.
    if offset >= end && !partition.is_damaged() || wanted.max_bytes == 0 && !wanted.at_least_one {
        return Ok(Portion::Nothing);
    }
    if partition.tells_loss(offset, wanted.reader) {
        return Err(ErrorCode::CorruptMessage);
    }
    frames(shard, partition, offset, wanted).await
}

/// The next frames with records. Those that compaction has left without any are passed over, unless nothing else follows.
async fn frames(
    shard: &Shard,
    partition: &Rc<Partition>,
    mut from: Offset,
    wanted: Fetch<'_>,
) -> Result<Portion, ErrorCode> {
    let mut stint = Stint::default();
    loop {
        let range = from..wanted.isolation.end(partition);
        let (runs, _) = read(shard, partition, range, wanted.max_bytes, Source::Memory).await?;
        let len: usize = runs.iter().map(|run| run.as_bytes().len()).sum();
        let range = match (runs.first(), runs.last()) {
            (Some(first), Some(last)) if len <= wanted.max_bytes || wanted.at_least_one => {
                first.base..last.next
            }
            // Nothing, or one frame alone that is longer than what is left.
            _ => return Ok(Portion::Nothing),
        };
        for run in &runs {
            count_out(shard.metrics(), run, partition.follows());
        }
        from = range.end;
        if runs.iter().any(has_records) || from >= wanted.isolation.end(partition) {
            let aborted = match wanted.isolation {
                Isolation::Committed => aborted_in(partition, range).await?,
                Isolation::Uncommitted => Vec::new(),
            };
            return Ok(Portion::Frames { runs, aborted });
        }
        stint.go_on().await;
    }
}

fn has_records(run: &Run) -> bool {
    let bytes = run.as_bytes();
    run.batches().any(|batch| records_in(&bytes[batch]) > 0)
}

/// Where the consumer's log leaves this one, if it does.
fn diverging(partition: &Partition, last_fetched: LeaderEpoch, offset: Offset) -> Option<Portion> {
    let log = partition.log();
    let (epoch, end) = match last_fetched == partition.leader_epoch() {
        // The log knows of it only once it has records.
        true => (last_fetched, log.accepted_end()),
        false => log.end_offset_for_epoch(last_fetched),
    };
    (epoch < last_fetched || end < offset).then_some(Portion::Diverging(epoch, end))
}
