//! The part of a Fetch that the owner of its partitions does: read what has changed, or wait until
//! something has.

use std::convert::Infallible;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_lite::future::{or, poll_fn};
use millrace_kafka::RecordSet;
use millrace_model::{BrokerId, ErrorCode, LogId, Offset};
use millrace_runtime::across;
use millrace_storage::AbortedTransaction;

use super::records;
use crate::join::Relay;
use crate::kafka::cluster::{epoch, signed_epoch};
use crate::operations::fetch::{Fetch, Fetched, Portion, fetch, record_delivery, unread_len};
use crate::operations::readers::{Isolation, ReadSource};
use crate::partition::Partition;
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
    /// Bytes that the request already has of this partition. A new read replaces them.
    pub(super) held: usize,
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
    /// Estimated bytes that are readable behind `records` and did not fit. Zero where `min_bytes` is reached without them.
    pub(super) unread: usize,
    /// The readable end when it was read.
    pub(super) seen: Offset,
}

impl Found {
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

    /// Whether it ends a wait whatever the number of bytes.
    pub(super) fn is_urgent(&self) -> bool {
        self.code != ErrorCode::None || self.diverging.is_some() || self.nearer.is_some()
    }
}

/// How much may be read, from whom, and whether to wait for it.
#[derive(Clone, Debug)]
pub(super) struct Terms {
    /// Bytes of all partitions together, beyond those that are held.
    pub(super) max_bytes: usize,
    /// Bytes that the request still lacks.
    pub(super) min_bytes: usize,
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
        let (mut left, mut missing) = (terms.max_bytes, terms.min_bytes);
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
                rack: terms.rack.as_deref(),
                reader: wanted.reader,
            };
            let (mut one, next) = match fetch(&shard, partition, one).await {
                Ok(fetched) => {
                    let next = fetched.portion.end().or(offset);
                    (Found::of(wanted.at, fetched), next)
                }
                Err(code) => (Found::refused(wanted.at, code), None),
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
    let changed = partition.changed();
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

pub(in crate::kafka) fn signed(offset: Offset) -> i64 {
    i64::try_from(offset.0).unwrap_or(i64::MAX)
}
