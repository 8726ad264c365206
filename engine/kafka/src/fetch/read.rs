//! The part of a Fetch that runs on the shard that owns the partitions: reads new data or waits for
//! it.

use std::convert::Infallible;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use futures_lite::future::{or, poll_fn};
use millrace_kafka::RecordSet;
use millrace_model::{BrokerId, ErrorCode, LogId, Offset};
use millrace_operations::operations::fetch::{
    ConsumerLocation, Fetch, Fetched, Portion, fetch, record_delivery, unread_len,
};
use millrace_operations::operations::readers::{Isolation, ReadSource};
use millrace_runtime::across;
use millrace_shard::join::Relay;
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;
use millrace_storage::AbortedTransaction;

use super::records;
use crate::cluster::{epoch, signed_epoch};

/// The read request for one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartitionRead {
    /// The partition's index in the request.
    pub(super) at: usize,
    pub(super) log: LogId,
    pub(super) offset: i64,
    pub(super) max_bytes: usize,
    /// The client's current leader epoch, or -1.
    pub(super) leader_epoch: i32,
    /// The epoch of the client's last fetched record, or -1.
    pub(super) last_fetched_epoch: i32,
    /// Identifies the client.
    pub(super) reader: u64,
    /// The readable end at the previous read. The partition is not read again until it changes.
    pub(super) seen: Option<Offset>,
    /// Bytes that the request already has of this partition. A new read replaces them.
    pub(super) held: usize,
}

/// The read result for one partition.
#[derive(Debug)]
pub(super) struct PartitionResult {
    pub(super) at: usize,
    pub(super) code: ErrorCode,
    pub(super) high_watermark: i64,
    pub(super) last_stable_offset: i64,
    /// Aborted transactions that have records or markers in `records`. For `read_committed` only.
    pub(super) aborted: Vec<AbortedTransaction>,
    pub(super) log_start: i64,
    /// Set if the client's log has diverged: the last common epoch and its end offset.
    pub(super) diverging: Option<(i32, i64)>,
    /// The preferred read replica.
    pub(super) nearer: Option<BrokerId>,
    pub(super) records: RecordSet,
    /// Estimated readable bytes after `records` that did not fit. Zero if `min_bytes` is reached
    /// without them.
    pub(super) unread: usize,
    /// The readable end at the time of the read.
    pub(super) seen: Offset,
}

impl PartitionResult {
    fn of(at: usize, fetched: Fetched) -> Self {
        let mut found = Self {
            high_watermark: signed(fetched.high_watermark),
            last_stable_offset: signed(fetched.last_stable_offset),
            log_start: signed(fetched.log_start),
            seen: fetched.end,
            ..Self::refused(at, ErrorCode::None)
        };
        match fetched.portion {
            Portion::Nothing => {}
            Portion::Frames { runs, aborted } => {
                found.records = records::of(runs);
                found.aborted = aborted;
            }
            Portion::Diverging(epoch, end) => {
                found.diverging = Some((signed_epoch(epoch), signed(end)));
            }
            Portion::Nearer(broker) => found.nearer = Some(broker),
        }
        found
    }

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
            unread: 0,
            seen: Offset::ZERO,
        }
    }

    /// Returns whether this result completes the Fetch regardless of `min_bytes`.
    pub(super) fn is_urgent(&self) -> bool {
        self.code != ErrorCode::None || self.diverging.is_some() || self.nearer.is_some()
    }
}

/// The limits and options of a read.
#[derive(Clone, Debug)]
pub(super) struct ReadOptions {
    /// Maximum bytes for all partitions together, in addition to those already held.
    pub(super) max_bytes: usize,
    /// Bytes that the request still lacks.
    pub(super) min_bytes: usize,
    /// Whether the first batch is returned even if it exceeds the limits.
    pub(super) at_least_one: bool,
    /// Whether to wait for new data.
    pub(super) waits: bool,
    pub(super) reads: ReadSource,
    pub(super) isolation: Isolation,
    /// The leader redirects the client to a replica at this location.
    pub(super) location: Option<ConsumerLocation>,
}

/// Reads the partitions that changed since the previous read. Runs on the shard that owns them.
pub(super) async fn read_changed(
    shard: Rc<Shard>,
    wanted: Vec<PartitionRead>,
    terms: ReadOptions,
) -> Vec<PartitionResult> {
    let mut partitions = Vec::with_capacity(wanted.len());
    let mut found = Vec::new();
    for wanted in wanted {
        match terms.reads.replica(&shard, wanted.log).await {
            Ok(partition) => partitions.push((wanted, partition)),
            Err(refusal) => found.push(PartitionResult::refused(wanted.at, refusal.code)),
        }
    }
    let mut waited = false;
    loop {
        // Subscribe before reading, so that no change is missed.
        let mut changes: Vec<_> = match terms.waits {
            true => partitions.iter().map(|(_, p)| change(p)).collect(),
            false => Vec::new(),
        };
        let (mut left, mut missing) = (terms.max_bytes, terms.min_bytes);
        let mut at_least_one = terms.at_least_one;
        for (wanted, partition) in &partitions {
            // Leadership may have moved, or this replica may have fallen out of sync.
            if let Err(refusal) = terms.reads.check(&shard, wanted.log) {
                found.push(PartitionResult::refused(wanted.at, refusal.code));
                continue;
            }
            let end = terms.isolation.end(partition);
            if wanted.seen == Some(end) && partition.ended_with().is_none() {
                continue;
            }
            (left, missing) = (left + wanted.held, missing + wanted.held);
            let offset = u64::try_from(wanted.offset).ok().map(Offset);
            let one = Fetch {
                offset,
                isolation: terms.isolation,
                max_bytes: left.min(wanted.max_bytes),
                min_bytes: missing,
                at_least_one,
                leader_epoch: epoch(wanted.leader_epoch),
                last_fetched_epoch: epoch(wanted.last_fetched_epoch),
                location: terms.location.as_ref(),
                reader: wanted.reader,
            };
            let (mut one, next) = match fetch(&shard, partition, one).await {
                Ok(fetched) => {
                    let next = fetched.portion.end().or(offset);
                    (PartitionResult::of(wanted.at, fetched), next)
                }
                Err(code) => (PartitionResult::refused(wanted.at, code), None),
            };
            left = left.saturating_sub(one.records.len());
            missing = missing.saturating_sub(one.records.len());
            if let Some(next) = next.filter(|_| missing > 0) {
                one.unread = unread_len(partition, next..end);
            }
            at_least_one &= one.records.is_empty();
            if waited && !one.records.is_empty() {
                record_delivery(&shard, partition, partition.readable_since());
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

/// Like [`read_changed`], but lends the records to another shard. Returns nothing if the requesting
/// shard stops waiting.
pub(super) async fn read_changed_for(
    shard: Rc<Shard>,
    wanted: Vec<PartitionRead>,
    terms: ReadOptions,
    asker: flume::Receiver<Infallible>,
) -> Vec<PartitionResult> {
    let gone = async {
        // Nothing is ever sent: this resolves when the sender is dropped.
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

/// Resolves when the partition may have new data or has ended.
fn change(partition: &Rc<Partition>) -> Change<'_> {
    let changed = partition.changed();
    Box::pin(async move {
        let ended = async {
            partition.ended().await;
        };
        or(changed, ended).await;
    })
}

/// Resolves when any of the changes resolves; never if there are none.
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

pub(crate) fn signed(offset: Offset) -> i64 {
    i64::try_from(offset.0).unwrap_or(i64::MAX)
}
