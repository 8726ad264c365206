//! Application clients over QUIC. They use the Rust client, each with its own connections.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use millrace_client::{
    BorrowedRecord, Client, ClientError, CommitMode, CommitOffset, CommittedOffset, Delivery,
    ErrorCode, GroupConsumer, GroupOptions, GroupPartition, Offset, PartitionId, ProducerOptions,
    RebalanceListener, TransactionalOptions, TransactionalProducer,
};

use super::Plan;
use super::ledger::{Assignment, Ledger, Member, Pending, ScheduledGroup, State};
use super::source::Source;
use super::timer::Timer;
use super::unordered::Unordered;
use crate::BenchError;
use crate::endpoint::Quic;

/// How long a member may stop polling. It must outlast the build-up of a backlog.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(24 * 3_600);

/// The least time without records after which a member reports its positions.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// A member checks for a pause after this many batches, as a Kafka member does after each fetch.
const BATCHES_PER_TURN: usize = 16;

pub(super) struct Producer {
    client: Client,
    writer: Writer,
    pacer: Pacer,
}

enum Writer {
    Plain(millrace_client::Producer),
    Transactional(Box<TransactionalProducer>, Duration),
}

/// Hands out records when they are due.
struct Pacer {
    ledger: Arc<Ledger>,
    index: usize,
    slack: Duration,
    timer: Timer,
}

/// The records that await their results. Those of different batches may arrive in any order.
struct Deliveries {
    ledger: Arc<Ledger>,
    index: usize,
    tracked: Mutex<Batches>,
}

#[derive(Default)]
struct Batches {
    /// The delivery of each batch's first record.
    deliveries: Unordered<Delivery>,
    /// The records of each batch, by its slot. A free slot keeps its allocation.
    records: Vec<Vec<ScheduledGroup>>,
    /// The slot of each partition's latest batch.
    latest: Vec<u32>,
    /// The record that waits for room in the producer's buffer.
    sending: Option<ScheduledGroup>,
}

impl Producer {
    pub(super) async fn open(
        quic: &Quic,
        ledger: &Arc<Ledger>,
        index: usize,
    ) -> Result<Self, BenchError> {
        let (plan, client) = (&ledger.plan, quic.connect().await?);
        let settings = &plan.topic(index).producers;
        let records = ProducerOptions {
            acks: settings.acks.into(),
            compression: settings.compression.into(),
            linger: settings.linger - plan.slack(index),
            batch_bytes: settings.batch_bytes,
            max_in_flight: plan.in_flight,
            buffer_bytes: plan.buffer_bytes(index),
            idempotent: settings.idempotent,
            ..ProducerOptions::new(&plan.topic(index).name)
        };
        let writer = match settings.transaction {
            None => Writer::Plain(client.producer(records).await?),
            Some(length) => {
                let mut options = TransactionalOptions::new(plan.name(index));
                (options.records, options.timeout) = (records, options.timeout + length);
                Writer::Transactional(
                    Box::new(client.transactional_producer(options).await?),
                    length,
                )
            }
        };
        let pacer = Pacer {
            ledger: Arc::clone(ledger),
            index,
            slack: plan.slack(index),
            timer: Timer::new()?,
        };
        Ok(Self {
            client,
            writer,
            pacer,
        })
    }

    pub(super) async fn run(mut self, mut source: Source) -> Result<(), BenchError> {
        let ledger = Arc::clone(&self.pacer.ledger);
        let deliveries = Deliveries {
            ledger: Arc::clone(&ledger),
            index: self.pacer.index,
            tracked: Mutex::default(),
        };
        let sending = deliveries.beside(self.send_all(&mut source, &deliveries));
        let result = ledger.unless_finished(sending).await;
        source.abandon(ledger.now());
        drop(deliveries);
        drop(self.writer);
        ledger.unless_finished(self.client.close()).await;
        result.unwrap_or(Ok(()))
    }

    async fn send_all(
        &mut self,
        source: &mut Source,
        deliveries: &Deliveries,
    ) -> Result<(), BenchError> {
        let pacer = &mut self.pacer;
        let (ledger, index) = (Arc::clone(&pacer.ledger), pacer.index);
        ledger.started().await;
        match &mut self.writer {
            Writer::Plain(producer) => {
                while let Some((record, group)) = pacer.next(source, Duration::MAX).await? {
                    deliveries
                        .track(producer.send_borrowed(record), record.partition, group)
                        .await?;
                }
                producer.flush().await;
            }
            Writer::Transactional(producer, length) => {
                while let Some(due) = source.due(ledger.now()) {
                    let mut transaction = producer.begin().await.map_err(ClientError::from)?;
                    let (topic, end) = (
                        &ledger.plan.topic(index).name,
                        ledger.now().max(due) + *length,
                    );
                    while let Some((record, group)) = pacer.next(source, end).await? {
                        deliveries
                            .track(
                                transaction.send(topic, record.into()),
                                record.partition,
                                group,
                            )
                            .await?;
                    }
                    transaction.commit().await.map_err(ClientError::from)?;
                    ledger.account(index).events.transactions += u64::from(ledger.is_measuring());
                }
            }
        }
        Ok(())
    }
}

impl Pacer {
    /// Waits for the next record that is due before `end`.
    async fn next<'a>(
        &mut self,
        source: &'a mut Source,
        end: Duration,
    ) -> std::io::Result<Option<(BorrowedRecord<'a>, ScheduledGroup)>> {
        let slack = self.slack;
        loop {
            let now = self.ledger.now();
            let Some(due) = source.due(now).filter(|_| now < end) else {
                return Ok(None);
            };
            if due <= now {
                return Ok(source.take(now).map(|mut record| {
                    record.send_delay = record.send_delay.saturating_sub(slack);
                    let borrowed = BorrowedRecord {
                        partition: Some(PartitionId(record.partition as u32)),
                        key: record.key,
                        value: Some(record.value),
                        ..BorrowedRecord::default()
                    };
                    (borrowed, ScheduledGroup::of(&record))
                }));
            }
            // Slack beyond the end of the schedule would lower the reported rate.
            let wake = (due + slack).min(source.end().max(due)).min(end);
            self.timer.sleep(wake.saturating_sub(now)).await?;
        }
    }
}

impl Deliveries {
    async fn track(
        &self,
        sending: impl Future<Output = Result<Delivery, ClientError>>,
        partition: Option<PartitionId>,
        group: ScheduledGroup,
    ) -> Result<(), ClientError> {
        lock(&self.tracked).sending = Some(group);
        let delivery = sending.await?;
        let partition = partition.expect("the source chooses the partitions");
        lock(&self.tracked).add(delivery, partition.0 as usize, group);
        Ok(())
    }

    /// Accounts for results while `sending` runs, and then until the last one has arrived.
    async fn beside(
        &self,
        sending: impl Future<Output = Result<(), BenchError>>,
    ) -> Result<(), BenchError> {
        let (mut sending, mut is_sent) = (pin!(sending), false);
        poll_fn(|cx| {
            is_sent = is_sent || sending.as_mut().poll(cx)?.is_ready();
            ready!(self.poll_results(cx));
            match is_sent {
                true => Poll::Ready(Ok(())),
                false => Poll::Pending,
            }
        })
        .await
    }

    /// Accounts for all results that have arrived. Returns `Ready` if none is left.
    fn poll_results(&self, cx: &mut Context<'_>) -> Poll<()> {
        let (mut tracked, mut stored) = (lock(&self.tracked), None);
        let remaining = loop {
            let (slot, result) = match tracked.deliveries.poll_next(cx) {
                Poll::Ready(Some(next)) => next,
                end => break end.map(drop),
            };
            let mut failed = None;
            let pending = match result {
                Ok(_) => &mut stored,
                Err(_) => &mut failed,
            };
            let pending = pending.get_or_insert_with(|| self.pending());
            let records = tracked.records[slot].drain(..);
            records.for_each(|group| pending.add_group(group));
            if let Err(error) = result {
                drop(failed);
                self.ledger.fail(error);
            }
        };
        if let Some(stored) = stored {
            stored.acknowledge(self.ledger.now());
        }
        remaining
    }

    /// Records count as unanswered if this is dropped without being acknowledged.
    fn pending(&self) -> Pending {
        Pending::new(&self.ledger, self.index)
    }
}

impl Batches {
    fn add(&mut self, delivery: Delivery, partition: usize, group: ScheduledGroup) {
        self.sending = None;
        if delivery.starts_batch() {
            let slot = self.deliveries.push(delivery);
            self.records
                .resize_with(self.records.len().max(slot + 1), Vec::new);
            self.latest.resize(self.latest.len().max(partition + 1), 0);
            self.latest[partition] = slot as u32;
        }
        group.append_to(&mut self.records[self.latest[partition] as usize]);
    }
}

impl Drop for Deliveries {
    fn drop(&mut self) {
        let (mut unanswered, tracked) = (self.pending(), lock(&self.tracked));
        for group in tracked.records.iter().flatten().chain(&tracked.sending) {
            unanswered.add_group(*group);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Joins the group and consumes until the member's departure.
pub(super) async fn consume(quic: &Quic, member: &Member) -> Result<(), BenchError> {
    let (plan, group) = (&member.ledger.plan, member.group());
    let mut options = GroupOptions::new(plan.name(group))
        .topic(&plan.topic_of_group(group).name)
        .commit(CommitMode::Every(plan.groups[group].commits.interval()));
    options.listener = Some(Box::new(member.assign(0)));
    options.rebalance_timeout = MAX_POLL_INTERVAL;
    let client = quic.connect().await?;
    let mut consumer = client.group_consumer(options).await?;
    tokio::select! {
    () = member.departure() => {}
    Err(error) = poll(member, &mut consumer) => return Err(error.into()),
    }
    report_positions(member, &consumer);
    consumer.close().await?;
    client.close().await;
    Ok(())
}

async fn poll(
    member: &Member,
    consumer: &mut GroupConsumer,
) -> Result<std::convert::Infallible, ClientError> {
    // One timer serves all calls, because a timeout for each costs as much as a small batch.
    let (mut timer, mut has_records) = (pin!(tokio::time::sleep(IDLE_INTERVAL)), false);
    let mut idle = IDLE_INTERVAL;
    for turn in (0..BATCHES_PER_TURN).cycle() {
        if turn == 0 {
            let ledger = &member.ledger;
            ledger.wait_until(|state| state != State::Paused).await;
        }
        let idleness = async {
            loop {
                timer.as_mut().await;
                if !std::mem::take(&mut has_records) {
                    return;
                }
                timer.as_mut().reset(tokio::time::Instant::now() + idle);
            }
        };
        tokio::select! {
            biased;
            batch = consumer.next_batch(usize::MAX) => {
                count(member, &batch?);
                if std::mem::replace(&mut idle, IDLE_INTERVAL) > IDLE_INTERVAL {
                    timer.as_mut().reset(tokio::time::Instant::now() + idle);
                }
                has_records = true;
            }
            () = idleness => {
                report_positions(member, consumer);
                // A cancelled call restarts its commit, which a fixed timeout might never let finish.
                idle *= 2;
                timer.as_mut().reset(tokio::time::Instant::now() + idle);
            }
        }
    }
    unreachable!("the turns do not end")
}

/// Positions also advance over transaction markers, which are not delivered.
fn report_positions(member: &Member, consumer: &GroupConsumer) {
    for (partition, position) in consumer.positions() {
        member.record_position(partition.partition().0 as usize, position.0);
    }
}

impl RebalanceListener for Assignment {
    fn assigned(&mut self, partitions: &[GroupPartition]) {
        *self = self.member.assign(self.share.partitions + partitions.len());
    }

    fn revoked(&mut self, partitions: &[GroupPartition]) -> Vec<(GroupPartition, Offset)> {
        self.lost(partitions);
        Vec::new()
    }

    fn lost(&mut self, partitions: &[GroupPartition]) {
        *self = self
            .member
            .assign(self.share.partitions.saturating_sub(partitions.len()));
    }
}

fn count(member: &Member, batch: &[millrace_client::GroupRecord]) {
    let records = batch.iter().map(|entry| &entry.record);
    if let Some(last) = records.clone().next_back() {
        let values =
            records.map(|record| (record.offset.0, record.value.as_deref().unwrap_or_default()));
        member.consume(last.partition.0 as usize, last.offset.0 + 1, values);
    }
}

/// Commits the start offsets of all groups, so that they skip the older records of existing topics.
pub(super) async fn position_groups(client: &Client, plan: &Plan) -> Result<(), BenchError> {
    for (group, topic) in plan.group_names() {
        let topic = &plan.topics[topic];
        let offsets = (0..)
            .zip(&topic.starts)
            .map(|(partition, start)| CommitOffset {
                topic: topic.name.clone(),
                partition,
                committed: CommittedOffset {
                    offset: Offset(*start),
                    leader_epoch: None,
                    metadata: String::new(),
                },
            });
        let codes = client
            .reset_group_offsets(&group, offsets.collect())
            .await?;
        if let Some(code) = codes.iter().find(|code| **code != ErrorCode::None) {
            return Err(BenchError::Run(format!(
                "cannot set the offsets of group {group}: {code}"
            )));
        }
    }
    Ok(())
}
