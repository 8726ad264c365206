//! One portion of a partition after the other, for a consumer that has them pushed.

use std::rc::Rc;
use std::time::Instant;

use millrace_model::{ErrorCode, LeaderEpoch, Offset};
use millrace_replication::Refusal;

use super::aborted::without_aborted;
use super::{Source, check_offset, read};
use crate::operations::readers::{Isolation, ReadSource, Reading};
use crate::operations::records::{Position, locate};
use crate::pages::{Run, count_out};
use crate::partition::{Partition, end_unknown};
use crate::shard::Shard;

/// Where a consumer begins.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Opened {
    pub(crate) start: Offset,
    pub(crate) log_start: Offset,
    /// Where a consumer ends that wants all there is.
    pub(crate) end: Offset,
}

/// Finds where a consumer begins.
///
/// # Errors
/// The position is not in the log, or only the leader can find it; or a new leader does not know yet what is committed.
pub(crate) async fn open(
    partition: &Partition,
    from: Position,
    reads: Reading,
) -> Result<Opened, Refusal> {
    let start = match (reads.source, from) {
        (ReadSource::Leader, from) => find_start(partition, from, reads.isolation).await?,
        (ReadSource::InSync, Position::At(offset)) => offset,
        // Only the leader knows where the log starts and ends for everybody.
        (ReadSource::InSync, _) => {
            let message = "a replica is read from an offset, which its leader finds";
            return Err(Refusal::new(ErrorCode::InvalidRequest, message));
        }
    };
    // A lower one would send a consumer away that is further, and end one that wants all there is.
    let promised = partition.promised_end().ok_or_else(end_unknown)?;
    check_offset(partition, start, promised)?;
    // An open transaction may stay so for long.
    let committed = partition.high_watermark();
    let stable = partition.log().last_stable_offset(committed);
    let is_held_back = reads.isolation == Isolation::Committed && stable < committed;
    Ok(Opened {
        start,
        log_start: partition.log().log_start(),
        end: if is_held_back { stable } else { promised },
    })
}

/// The offset that a consumer names; the end where no record is as young as it wants.
async fn find_start(
    partition: &Partition,
    from: Position,
    isolation: Isolation,
) -> Result<Offset, Refusal> {
    partition.check_leads()?;
    let found = match locate(partition, from, isolation).await? {
        Some(found) => Some(found),
        None => locate(partition, Position::Latest, isolation).await?,
    };
    let (offset, _) = found.expect("every log has an end");
    Ok(offset)
}

/// A consumer's place in a log.
pub(crate) struct Cursor<'a> {
    shard: &'a Shard,
    partition: &'a Rc<Partition>,
    reads: Reading,
    start: Offset,
    position: Offset,
    /// The leadership in which it began.
    led_in: Option<LeaderEpoch>,
    /// The device, if a read has come from there since the consumer was last at the end.
    source: Source,
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(
        shard: &'a Shard,
        partition: &'a Rc<Partition>,
        start: Offset,
        reads: Reading,
    ) -> Self {
        Self {
            shard,
            partition,
            reads,
            start,
            position: start,
            led_in: partition.leads_in(),
            source: Source::Memory,
        }
    }

    /// Waits until there is something to read. Returns since when, if it waited.
    ///
    /// # Errors
    /// This broker's replica is no longer the one to read from, or the next records are lost.
    pub(crate) async fn readable(&mut self) -> Result<Option<Instant>, ErrorCode> {
        let mut waited = false;
        loop {
            let changed = self.partition.changed();
            self.check_replica()?;
            // A read behind the damage of a damaged log says what is wrong.
            if self.position < self.reads.isolation.end(self.partition)
                || self.partition.is_damaged()
            {
                break;
            }
            waited = true;
            self.source = Source::Memory;
            changed.await;
        }
        // Whoever comes to lost records is told; a consumer that begins there goes on behind them.
        if self.position > self.start && self.partition.is_lost_at(self.position) {
            return Err(ErrorCode::CorruptMessage);
        }
        Ok(waited.then(|| self.partition.readable_since()))
    }

    /// Reads the next frames: up to `limit` bytes, or one that is longer.
    ///
    /// # Errors
    /// The log starts behind them by now, or cannot be read.
    pub(crate) async fn next(&mut self, limit: usize) -> Result<Vec<Run>, ErrorCode> {
        let range = self.position..self.reads.isolation.end(self.partition);
        let (runs, source) = read(self.shard, self.partition, range, limit, self.source).await?;
        if source == Source::Device {
            self.source = source;
        }
        for run in &runs {
            count_out(self.shard.metrics(), run, self.partition.follows());
            self.position = run.next;
        }
        match self.reads.isolation {
            Isolation::Committed => without_aborted(self.partition, runs).await,
            Isolation::Uncommitted => Ok(runs),
        }
    }

    fn check_replica(&self) -> Result<(), ErrorCode> {
        match self.reads.source {
            ReadSource::Leader if self.partition.leads_in() == self.led_in => Ok(()),
            ReadSource::Leader => Err(ErrorCode::NotLeaderOrFollower),
            ReadSource::InSync => {
                let in_sync = self.reads.source.check(self.shard, self.partition.id());
                in_sync.map_err(|refusal| refusal.code)
            }
        }
    }
}
