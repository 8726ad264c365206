//! The part of a Fetch that the owner of its partitions does: read what has changed, or wait until
//! something has.

use std::convert::Infallible;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_lite::future::{or, poll_fn, poll_once};
use millrace_kafka::RecordSet;
use millrace_model::{BrokerId, ErrorCode, LeaderEpoch, LogId, Offset};
use millrace_net::Stint;
use millrace_runtime::across;
use millrace_storage::AbortedTransaction;

use super::nearest::nearer;
use super::records;
use crate::join::Relay;
use crate::kafka::cluster::epoch;
use crate::metrics::{Counter, Stage};
use crate::operations::readers::{self, Isolation, ReadSource};
use crate::operations::records as operations;
use crate::pages::{Run, count_out};
use crate::partition::{Partition, nanos};
use crate::shard::Shard;

/// What is wanted of one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartitionRead {
    /// Its place in the request.
    pub(super) at: usize,
    pub(super) log: LogId,
    pub(super) offset: i64,
    pub(super) max_bytes: usize,
    /// The client's idea of the leader epoch, or -1.
    pub(super) leader_epoch: i32,
    /// The epoch of the last record that it has, or -1.
    pub(super) last_fetched_epoch: i32,
    /// Tells the client from others.
    pub(super) reader: u64,
    /// The readable end that it has been told of already: nothing is read until there is another.
    pub(super) seen: Option<Offset>,
}

/// What was found in one partition.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) at: usize,
    pub(super) code: ErrorCode,
    pub(super) high_watermark: i64,
    pub(super) last_stable_offset: i64,
    /// Transactions that were aborted and have records among these, or end there. Of a client that does not want those.
    pub(super) aborted: Vec<AbortedTransaction>,
    pub(super) log_start: i64,
    /// The client's log has left this one's: the epoch that both have, and its end.
    pub(super) diverging: Option<(i32, i64)>,
    /// Another replica that the client is to read from.
    pub(super) nearer: Option<BrokerId>,
    pub(super) records: RecordSet,
    /// The readable end when it was read.
    pub(super) seen: Offset,
}

impl Found {
    pub(super) fn refused(at: usize, code: ErrorCode) -> Self {
        Self {
            at,
            code,
            high_watermark: -1,
            last_stable_offset: -1,
            aborted: Vec::new(),
            log_start: -1,
            diverging: None,
            nearer: None,
            records: RecordSet::default(),
            seen: Offset::ZERO,
        }
    }

    /// Whether it ends a wait whatever the number of bytes.
    pub(super) fn is_urgent(&self) -> bool {
        self.code != ErrorCode::None || self.diverging.is_some() || self.nearer.is_some()
    }
}

/// How much may be read, from whom, and whether to wait for it.
#[derive(Clone, Debug)]
pub(super) struct Terms {
    /// Bytes of all partitions together.
    pub(super) max_bytes: usize,
    /// Whether the first batch is taken although it is longer.
    pub(super) at_least_one: bool,
    /// Whether to wait until there is something that was not seen.
    pub(super) waits: bool,
    pub(super) reads: ReadSource,
    pub(super) isolation: Isolation,
    /// The leader sends the client to a replica in this rack.
    pub(super) rack: Option<Arc<str>>,
}

/// Reads of each partition what the client has not seen, on the shard that owns all of them.
pub(super) async fn read_changed(
    shard: Rc<Shard>,
    wanted: Vec<PartitionRead>,
    terms: Terms,
) -> Vec<Found> {
    let mut partitions = Vec::with_capacity(wanted.len());
    let mut found = Vec::new();
    for wanted in wanted {
        match terms.reads.replica(&shard, wanted.log).await {
            Ok(partition) => partitions.push((wanted, partition)),
            Err(refusal) => found.push(Found::refused(wanted.at, refusal.code)),
        }
    }
    let mut waited = false;
    loop {
        // Before the look, so that nothing passes between the two.
        let mut changes: Vec<_> = match terms.waits {
            true => partitions.iter().map(|(_, p)| change(p)).collect(),
            false => Vec::new(),
        };
        let mut left = terms.max_bytes;
        let mut at_least_one = terms.at_least_one;
        for (wanted, partition) in &partitions {
            // Another broker may lead since then, or this one have fallen behind.
            if let Err(refusal) = terms.reads.check(&shard, wanted.log) {
                found.push(Found::refused(wanted.at, refusal.code));
                continue;
            }
            let end = terms.isolation.end(partition);
            if wanted.seen == Some(end) && partition.ended_with().is_none() {
                continue;
            }
            let limits = (left.min(wanted.max_bytes), at_least_one);
            let one = read_one(&shard, partition, wanted, &terms, limits).await;
            left = left.saturating_sub(one.records.len());
            at_least_one &= one.records.is_empty();
            if waited && !one.records.is_empty() {
                let since = nanos(millrace_runtime::elapsed(partition.readable_since()));
                let topic = partition.id().topic;
                shard.metrics().record(Stage::Deliver, topic, since);
            }
            found.push(one);
        }
        if !found.is_empty() || !terms.waits {
            return found;
        }
        any(&mut changes).await;
        waited = true;
    }
}

/// As [`read_changed`], with records that may go to another shard, and ending without anything once
/// nobody waits for it.
pub(super) async fn read_changed_for(
    shard: Rc<Shard>,
    wanted: Vec<PartitionRead>,
    terms: Terms,
    asker: flume::Receiver<Infallible>,
) -> Vec<Found> {
    let gone = async {
        // Nothing is ever sent: an answer means that the other end is gone.
        let _ = across(asker.recv_async()).await;
        Vec::new()
    };
    let mut found = or(read_changed(Rc::clone(&shard), wanted, terms), gone).await;
    for one in &mut found {
        let records = std::mem::take(&mut one.records);
        let lent = shard.lender().lend(records.into_chunks());
        one.records = lent.into_iter().collect();
    }
    found
}

type Change<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// Resolves when there may be something new in a partition, or it is gone.
fn change(partition: &Rc<Partition>) -> Change<'_> {
    let changed = partition.log().changed();
    Box::pin(async move {
        let ended = async {
            partition.ended().await;
        };
        or(changed, ended).await;
    })
}

/// Resolves when one of them does. Never, if there are none.
async fn any(changes: &mut [Change<'_>]) {
    let mut relay = Relay::default();
    poll_fn(|cx| {
        let mut cx = Context::from_waker(relay.of(cx.waker()));
        let is_ready = |change: &mut Change<'_>| change.as_mut().poll(&mut cx).is_ready();
        match changes.iter_mut().any(is_ready) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    })
    .await;
}

/// The code for a client that believes in another leader epoch than the partition's. Below zero it believes in none.
fn check_epoch(partition: &Partition, claimed: i32) -> Result<(), ErrorCode> {
    operations::check_epoch(partition, epoch(claimed))
}

async fn read_one(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    wanted: &PartitionRead,
    terms: &Terms,
    limits: (usize, bool),
) -> Found {
    match try_read_one(shard, partition, wanted, terms, limits).await {
        Ok(found) => found,
        Err(code) => Found::refused(wanted.at, code),
    }
}

async fn try_read_one(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    wanted: &PartitionRead,
    terms: &Terms,
    (limit, at_least_one): (usize, bool),
) -> Result<Found, ErrorCode> {
    check_epoch(partition, wanted.leader_epoch)?;
    if let Some(code) = partition.ended_with() {
        return Err(code);
    }
    let log = partition.log();
    let seen = terms.isolation.end(partition);
    // Both of one moment: the first never above the second.
    let high_watermark = partition.high_watermark();
    let last_stable = log.last_stable_offset(high_watermark);
    let found = |records, diverging| Found {
        at: wanted.at,
        code: ErrorCode::None,
        high_watermark: signed(high_watermark),
        last_stable_offset: signed(last_stable),
        aborted: Vec::new(),
        log_start: signed(log.log_start()),
        diverging,
        nearer: None,
        records,
        seen,
    };
    let offset = u64::try_from(wanted.offset).map_err(|_| ErrorCode::OffsetOutOfRange)?;
    let offset = Offset(offset);
    if partition.follows() && offset > partition.high_watermark() {
        // The leader may have shown more than is known here; what lies above may yet be cut away.
        return match offset <= log.accepted_end() {
            true => Ok(found(RecordSet::default(), None)),
            false => Err(ErrorCode::OffsetNotAvailable),
        };
    }
    if let Some(diverging) = diverging(partition, wanted.last_fetched_epoch, offset)? {
        return Ok(found(RecordSet::default(), Some(diverging)));
    }
    if offset < log.log_start() || offset > log.accepted_end() {
        return Err(ErrorCode::OffsetOutOfRange);
    }
    if let Some(rack) = terms.rack.as_deref()
        && let Some(nearer) = nearer(shard, partition, rack, offset)
    {
        return Ok(Found {
            nearer: Some(nearer),
            ..found(RecordSet::default(), None)
        });
    }
    // A read behind the damage of a damaged log says what is wrong.
    if offset >= seen && !partition.is_damaged() || limit == 0 && !at_least_one {
        return Ok(found(RecordSet::default(), None));
    }
    if partition.tells_loss(offset, wanted.reader) {
        return Err(ErrorCode::CorruptMessage);
    }
    let wanted = (offset, terms.isolation);
    let (records, range) = read_records(shard, partition, wanted, (limit, at_least_one)).await?;
    let aborted = match terms.isolation {
        Isolation::Committed if !range.is_empty() => {
            let aborted = log.aborted_transactions(range).await;
            aborted.map_err(|error| readers::read_failed(partition, &error))?
        }
        _ => Vec::new(),
    };
    Ok(Found {
        aborted,
        ..found(records, None)
    })
}

/// Reads the next batches with records. Those that compaction has left without any are passed over, unless
/// nothing else follows: then the last of them takes the client to the end. Returns with them from where to where they are.
async fn read_records(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    (mut from, isolation): (Offset, Isolation),
    (limit, at_least_one): (usize, bool),
) -> Result<(RecordSet, Range<Offset>), ErrorCode> {
    let (mut records, mut stint) = (RecordSet::default(), Stint::default());
    loop {
        let end = isolation.end(partition);
        let runs = read(shard, partition, from..end, limit).await?;
        let len: usize = runs.iter().map(|run| run.as_bytes().len()).sum();
        let is_too_long = len > limit && !at_least_one;
        let last = runs.last().filter(|_| !is_too_long).cloned();
        let Some(last) = last else {
            // Nothing, or one frame alone that is longer than what is left.
            return Ok((records, from..from));
        };
        let range = runs.first().map_or(from, |first| first.base)..last.next;
        for run in runs {
            count_out(shard.metrics(), &run, partition.follows());
            records::add(&mut records, run);
        }
        if !records.is_empty() {
            return Ok((records, range));
        }
        from = last.next;
        if from >= isolation.end(partition) {
            records.push(records::last_batch(last));
            return Ok((records, range));
        }
        stint.go_on().await;
    }
}

/// Where the client's log leaves this one's, if it does (KIP-320).
fn diverging(
    partition: &Partition,
    last_fetched: i32,
    offset: Offset,
) -> Result<Option<(i32, i64)>, ErrorCode> {
    let Ok(last_fetched) = u32::try_from(last_fetched) else {
        return Ok(None);
    };
    let last_fetched = LeaderEpoch(last_fetched);
    let log = partition.log();
    let (epoch, end) = match last_fetched == partition.leader_epoch() {
        // The log knows of it only once it has records.
        true => (last_fetched, log.accepted_end()),
        false => log.end_offset_for_epoch(last_fetched),
    };
    let leaves = epoch < last_fetched || end < offset;
    let epoch = i32::try_from(epoch.0).unwrap_or(i32::MAX);
    Ok(leaves.then_some((epoch, signed(end))))
}

/// Reads in the foreground what is in memory, and among the cold reads what is not.
async fn read(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    range: Range<Offset>,
    limit: usize,
) -> Result<Vec<Run>, ErrorCode> {
    let reader = Rc::clone(partition);
    let mut reading =
        Box::pin(async move { reader.log().read(range.start, limit, range.end).await });
    let (counter, runs) = match poll_once(reading.as_mut()).await {
        Some(runs) => (Counter::CacheHits, runs),
        None => (Counter::CacheMisses, shard.spawn_catch_up(reading).await),
    };
    shard.metrics().count(counter);
    runs.map_err(|error| readers::read_failed(partition, &error))
}

pub(in crate::kafka) fn signed(offset: Offset) -> i64 {
    i64::try_from(offset.0).unwrap_or(i64::MAX)
}
