//! Resolves the position at which a share-partition starts to an offset.

use std::rc::Rc;

use millrace_groups::share::StartOffset;
use millrace_model::{ErrorCode, FrameHeader, Offset, Timestamp};
use millrace_replication::Rejection;
use millrace_services::TieredPartition;
use millrace_services::group_settings;
use millrace_shard::partition::{Partition, high_watermark_unknown};
use millrace_shard::shard::Shard;

use crate::log_io::{read_frame, refresh_offsets};

pub(super) async fn resolve(
    shard: &Shard,
    partition: &Rc<Partition>,
    group: &str,
    position: StartOffset,
) -> Result<Offset, Rejection> {
    refresh_offsets(partition).await?;
    let log = partition.log();
    let end = || -> Result<Offset, Rejection> {
        let end = partition.visible_end().ok_or_else(high_watermark_unknown)?;
        Ok(
            match group_settings::share_settings(shard, group).read_committed {
                true => log.last_stable_offset(end),
                false => end,
            },
        )
    };
    let start = match position {
        StartOffset::Earliest => Offset::ZERO,
        StartOffset::Latest => end()?,
        StartOffset::Offset(offset) => offset,
        StartOffset::EndAt(time) => end_at(shard, partition, time, end()?).await?,
        StartOffset::Timestamp(timestamp) => {
            let (end, found) = (end()?, partition.find_timestamp(timestamp).await);
            let found = found.map_err(|error| Rejection::new(error.code(), error.to_string()))?;
            found.map_or(end, |(offset, _)| offset.min(end))
        }
    };
    Ok(start.max(partition.log_start()))
}

/// Returns the first offset below `end` that was appended after `time`, or else `end`.
///
/// The index has only the producers' timestamps. The result is usually near the end, so the search
/// steps backwards with a doubling stride before it bisects.
async fn end_at(
    shard: &Shard,
    partition: &Rc<Partition>,
    time: Timestamp,
    end: Offset,
) -> Result<Offset, Rejection> {
    let log = partition.log();
    // With write.caching, records are committed before they are readable.
    while log.readable_end() < end.min(log.accepted_end()) {
        log.changed().await;
    }
    let (mut low, mut high, mut stride) = (partition.log_start(), end, 1_u64);
    while low < high {
        let probe = Offset(high.0 - stride.min((high.0 - low.0).div_ceil(2)));
        stride = stride.saturating_mul(2);
        let runs = match read_frame(shard, partition, probe).await {
            Ok(runs) => runs,
            // The group starts after deleted and damaged records.
            Err(ErrorCode::OffsetOutOfRange | ErrorCode::CorruptMessage) => {
                low = probe.plus(1);
                continue;
            }
            Err(code) => return Err(Rejection::new(code, "the partition cannot be read")),
        };
        let frame = runs.first().ok_or_else(high_watermark_unknown)?;
        let header = FrameHeader::parse(frame.as_bytes(), partition.id().checksum_seed());
        match header.is_ok_and(|it| it.append_timestamp <= time) {
            true => low = frame.next,
            false => high = frame.base.min(probe),
        }
    }
    Ok(high)
}
