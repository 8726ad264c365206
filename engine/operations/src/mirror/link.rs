//! A shard's fetch session with one broker of a source.
//!
//! A partition is in the session only while it waits for records, so one that cannot append holds
//! up neither the others nor their memory.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_config::config::Unlimited;
use millrace_kafka::PartitionData;
use millrace_mirror::{FetchPosition, FetchSession, SourcePartition};
use millrace_model::{ErrorCode, Offset, ShardId, Timestamp};
use millrace_replication::Rejection;
use millrace_runtime::{now, sleep};
use millrace_shard::clock;
use millrace_shard::notice::{Notify, Signal};
use millrace_shard::shard::Shard;

use super::client::{EARLIEST, LATEST, connect, offsets_of, offsets_request};
use super::connection::{Address, Connection};
use super::{Mirrors, failure};

/// How long the source holds a fetch without records. A further partition waits as long.
const MAX_WAIT_MS: i32 = 250;

/// The size of a response, unless its first batch is larger.
pub(super) const RESPONSE_BYTES: i32 = 4 << 20;

/// How long the next fetch waits for the partitions that are appending.
pub(super) const APPEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest pause that a source's quota can request.
const MAX_THROTTLE: Duration = Duration::from_secs(60);

/// The last Fetch version that names topics.
pub(super) const NAMED_FETCH_VERSION: i16 = 12;

/// A connection that ends with its last subscription or its first error.
#[derive(Default)]
pub(super) struct Link {
    session: RefCell<FetchSession>,
    waiting: RefCell<BTreeMap<SourcePartition, Rc<Mailbox>>>,
    changed: Notify,
    /// When the last request that has a response was sent.
    pub(super) confirmed_at: Cell<Timestamp>,
    failure: RefCell<Option<Rejection>>,
}

#[derive(Default)]
struct Mailbox {
    delivery: Cell<Option<Delivery>>,
    changed: Notify,
}

/// A partition's part of a response.
struct Delivery {
    data: PartitionData,
    sent_at: Timestamp,
    /// When the previous request was sent.
    previous_at: Timestamp,
    round: Rc<Round>,
}

/// Signals when all partitions have handled a response.
struct Round(Rc<Signal<()>>);

impl Drop for Round {
    fn drop(&mut self) {
        self.0.raise(());
    }
}

/// A partition's use of a link.
pub(super) struct Subscription {
    pub(super) link: Rc<Link>,
    partition: SourcePartition,
    position: FetchPosition,
    mailbox: Rc<Mailbox>,
    round: Option<Rc<Round>>,
    /// When the request of the last response was sent.
    pub(super) sent_at: Option<Timestamp>,
    /// Until when the source had no records for the last fetch, if it had to wait.
    pub(super) idle_until: Option<Timestamp>,
}

impl Subscription {
    pub(super) fn new(link: Rc<Link>, partition: SourcePartition, position: FetchPosition) -> Self {
        Self {
            link,
            partition,
            position,
            mailbox: Rc::default(),
            round: None,
            sent_at: None,
            idle_until: None,
        }
    }

    /// Waits for a response. With `OFFSET_OUT_OF_RANGE`, it has the source's offsets if they are known.
    pub(super) async fn fetch(&mut self, offset: Offset) -> Result<PartitionData, Rejection> {
        let (link, partition, requested_at) = (&self.link, &self.partition, clock::timestamp());
        self.position.offset = offset;
        let is_new = self.sent_at.is_none();
        link.session
            .borrow_mut()
            .add(partition.clone(), self.position, is_new);
        link.waiting
            .borrow_mut()
            .insert(partition.clone(), Rc::clone(&self.mailbox));
        link.changed.notify();
        self.round = None;
        loop {
            let changed = self.mailbox.changed.notified();
            if let Some(delivery) = self.mailbox.delivery.take() {
                self.idle_until = Some(delivery.previous_at).filter(|at| *at > requested_at);
                (self.sent_at, self.round) = (Some(delivery.sent_at), Some(delivery.round));
                return Ok(delivery.data);
            }
            if let Some(error) = link.failure.borrow().clone() {
                self.idle_until = Some(link.confirmed_at.get()).filter(|at| *at > requested_at);
                return Err(error);
            }
            changed.await;
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut waiting = self.link.waiting.borrow_mut();
        let mailbox = waiting.get(&self.partition);
        if mailbox.is_some_and(|it| Rc::ptr_eq(it, &self.mailbox)) {
            waiting.remove(&self.partition);
            self.link.session.borrow_mut().forget(&self.partition);
        }
        self.link.changed.notify();
    }
}

impl Link {
    pub(super) fn start(shard: &Rc<Shard>, source: &str, address: &Address) -> Rc<Self> {
        let link = Rc::new(Self::default());
        let (this, task_shard) = (Rc::clone(&link), Rc::clone(shard));
        let (source, address) = (source.to_owned(), address.clone());
        shard.spawn_catch_up_detached(async move {
            this.failure
                .replace(this.run(&task_shard, &source, &address).await.err());
            this.waiting
                .take()
                .values()
                .for_each(|it| it.changed.notify());
        });
        link
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failure.borrow().is_some()
    }

    async fn run(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        source: &str,
        address: &Address,
    ) -> Result<(), Rejection> {
        let mut connection = Box::pin(connect(shard, source, address)).await?;
        while Rc::strong_count(self) > 1 {
            let changed = self.changed.notified();
            if self.waiting.borrow().is_empty() {
                changed.await;
            } else {
                self.fetch(shard, &mut connection).await?;
            }
        }
        Ok(())
    }

    async fn fetch(&self, shard: &Rc<Shard>, connection: &mut Connection) -> Result<(), Rejection> {
        let rate = match shard.config().mirror_rate {
            Unlimited::Limit(rate) => Some(rate.0.max(1)),
            Unlimited::Unlimited => None,
        };
        // Small responses keep a throttled copy steady.
        let max_bytes = rate.and_then(|it| i32::try_from(it / 10).ok());
        let max_bytes = max_bytes.map_or(RESPONSE_BYTES, |it| it.clamp(1, RESPONSE_BYTES));
        let request = self.session.borrow_mut().request(MAX_WAIT_MS, max_bytes);
        let highest = match self.session.borrow().has_topic_ids() {
            true => i16::MAX,
            false => NAMED_FETCH_VERSION,
        };
        let sent_at = clock::timestamp();
        let response = connection.call_up_to(highest, request).await?;
        let throttle = Duration::from_millis(response.throttle_time_ms.try_into().unwrap_or(0));
        let results = self.session.borrow_mut().accept(response);
        let results = results
            .map_err(|it| failure(format!("the source rejects Fetch with {}", it.name())))?;
        let take = |(partition, data)| {
            let mailbox = self.waiting.borrow_mut().remove(&partition)?;
            Some((partition, data, mailbox))
        };
        let mut results = Vec::from_iter(results.into_iter().filter_map(take));
        if let Err(error) = add_bounds(connection, &mut results).await {
            results.iter().for_each(|(.., it)| it.changed.notify());
            return Err(error);
        }
        let bytes = results.iter().map(|(_, it, _)| it.records.len()).sum();
        let handled = self.deliver(results, sent_at);
        if handled.raised().is_none() {
            or(handled.wait(), sleep(APPEND_TIMEOUT)).await;
        }
        let pause = match rate.filter(|_| bytes > 0) {
            Some(rate) => throttle
                .min(MAX_THROTTLE)
                .max(charge(shard, bytes, rate).await?),
            None => throttle.min(MAX_THROTTLE),
        };
        if !pause.is_zero() {
            sleep(pause).await;
        }
        Ok(())
    }

    fn deliver(&self, results: Vec<FetchedPartition>, sent_at: Timestamp) -> Rc<Signal<()>> {
        let handled = Rc::new(Signal::default());
        let round = Rc::new(Round(Rc::clone(&handled)));
        let previous_at = self.confirmed_at.replace(sent_at);
        for (_, data, mailbox) in results {
            mailbox.delivery.set(Some(Delivery {
                data,
                sent_at,
                previous_at,
                round: Rc::clone(&round),
            }));
            mailbox.changed.notify();
        }
        handled
    }
}

type FetchedPartition = (SourcePartition, PartitionData, Rc<Mailbox>);

/// Looks up the offsets that a response lacks: both with `OFFSET_OUT_OF_RANGE`, and the log start
/// offset in Fetch version 4.
async fn add_bounds(
    connection: &mut Connection,
    results: &mut [FetchedPartition],
) -> Result<(), Rejection> {
    let is_outside = |it: &PartitionData| it.error_code == ErrorCode::OffsetOutOfRange as i16;
    for timestamp in [EARLIEST, LATEST] {
        let is_lacking = |it: &PartitionData| {
            is_outside(it) || timestamp == EARLIEST && it.error_code == 0 && it.log_start_offset < 0
        };
        let lacking = results.iter().filter(|(_, data, _)| is_lacking(data));
        let mut lacking = Vec::from_iter(lacking.map(|(partition, ..)| partition.clone()));
        if lacking.is_empty() {
            break;
        }
        lacking.sort();
        let request = offsets_request(&lacking, timestamp);
        let offsets = offsets_of(connection.call(request).await?);
        for (partition, data, _) in results.iter_mut().filter(|(_, data, _)| is_lacking(data)) {
            let offset = offsets.get(partition).map_or(-1, |it| it.0.cast_signed());
            match timestamp {
                EARLIEST => data.log_start_offset = offset,
                _ => data.high_watermark = offset,
            }
        }
    }
    Ok(())
}

/// Counts bytes against the broker's rate, and returns how long to wait before the next fetch.
async fn charge(shard: &Rc<Shard>, bytes: usize, rate: u64) -> Result<Duration, Rejection> {
    /// The unused time that a copy may make up for, such as that of its requests.
    const CREDIT: Duration = Duration::from_millis(500);
    let cost = Duration::from_secs_f64(bytes as f64 / rate as f64).min(MAX_THROTTLE);
    let reserve = async move |shard: Rc<Shard>| {
        let (until, now) = (&shard.service::<Mirrors>().throttled_until, now());
        let earliest = now.checked_sub(CREDIT).unwrap_or(now);
        let end = until.get().map_or(now, |it| it.max(earliest)) + cost;
        until.set(Some(end));
        end.saturating_duration_since(now)
    };
    shard.on(ShardId(0), reserve).await
}
