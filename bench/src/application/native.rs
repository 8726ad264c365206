//! Application clients over QUIC. They use the Rust client, each with its own connections.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_client::{
    Client, ClientError, CommitMode, CommitOffset, CommittedOffset, Delivery, ErrorCode,
    GroupConsumer, GroupOptions, GroupPartition, Offset, PartitionId, ProducerOptions,
    ProducerRecord, RebalanceListener, TransactionalOptions, TransactionalProducer,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::Plan;
use super::ledger::{Assignment, Ledger, Member, Pending, State};
use super::source::Source;
use super::timer::Timer;
use crate::BenchError;
use crate::endpoint::Quic;

/// How long a member may stop polling. It must outlast the build-up of a backlog.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(24 * 3_600);

/// The time without records after which a member reports its positions.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Producer {
    client: Client,
    writer: Writer,
    deliveries: Deliveries,
}

enum Writer {
    Plain(millrace_client::Producer),
    Transactional(TransactionalProducer, Duration),
}

/// Paces records and awaits their deliveries. Each partition has its own task, so that a slow one
/// does not add to the latency of the others.
struct Deliveries {
    ledger: Arc<Ledger>,
    index: usize,
    timer: Timer,
    partitions: Vec<Option<mpsc::UnboundedSender<(Delivery, Pending)>>>,
    tasks: JoinSet<()>,
}

impl Producer {
    pub(super) async fn open(
        quic: &Quic,
        ledger: &Arc<Ledger>,
        index: usize,
    ) -> Result<Self, BenchError> {
        let (plan, client) = (&ledger.plan, quic.connect().await?);
        let (partitions, settings) = (plan.topic(index).starts.len(), &plan.topic(index).producers);
        let records = ProducerOptions {
            acks: settings.acks.into(),
            compression: settings.compression.into(),
            linger: settings.linger,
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
                Writer::Transactional(client.transactional_producer(options).await?, length)
            }
        };
        let deliveries = Deliveries {
            ledger: Arc::clone(ledger),
            index,
            timer: Timer::new()?,
            partitions: vec![None; partitions],
            tasks: JoinSet::new(),
        };
        Ok(Self {
            client,
            writer,
            deliveries,
        })
    }

    pub(super) async fn run(mut self, mut source: Source) -> Result<(), BenchError> {
        let ledger = Arc::clone(&self.deliveries.ledger);
        let result = ledger.unless_finished(self.send_all(&mut source)).await;
        source.abandon(ledger.now());
        self.deliveries.tasks.shutdown().await;
        drop(self.writer);
        ledger.unless_finished(self.client.close()).await;
        result.unwrap_or(Ok(()))
    }

    async fn send_all(&mut self, source: &mut Source) -> Result<(), BenchError> {
        let deliveries = &mut self.deliveries;
        let (ledger, index) = (Arc::clone(&deliveries.ledger), deliveries.index);
        ledger.started().await;
        match &mut self.writer {
            Writer::Plain(producer) => {
                while let Some((partition, record, pending)) =
                    deliveries.next(source, Duration::MAX).await?
                {
                    deliveries.track(partition, producer.send(record).await?, pending);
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
                    while let Some((partition, record, pending)) =
                        deliveries.next(source, end).await?
                    {
                        deliveries.track(
                            partition,
                            transaction.send(topic, record).await?,
                            pending,
                        );
                    }
                    transaction.commit().await.map_err(ClientError::from)?;
                    ledger.account(index).events.transactions += u64::from(ledger.is_measuring());
                }
            }
        }
        deliveries.partitions.clear();
        while deliveries.tasks.join_next().await.is_some() {}
        Ok(())
    }
}

impl Deliveries {
    /// Waits for the next record that is due before `end`, and returns it with its partition.
    async fn next(
        &mut self,
        source: &mut Source,
        end: Duration,
    ) -> std::io::Result<Option<(usize, ProducerRecord, Pending)>> {
        loop {
            let now = self.ledger.now();
            let Some(due) = source.due(now).filter(|_| now < end) else {
                return Ok(None);
            };
            if let Some(record) = source.take(now) {
                let mut pending = Pending::new(&self.ledger, self.index);
                pending.add(&record);
                let owned = ProducerRecord {
                    key: record.key.map(Bytes::copy_from_slice),
                    partition: Some(PartitionId(record.partition as u32)),
                    ..ProducerRecord::new(Bytes::copy_from_slice(record.value))
                };
                return Ok(Some((record.partition, owned, pending)));
            }
            self.timer.sleep(due.min(end).saturating_sub(now)).await?;
        }
    }

    fn track(&mut self, partition: usize, delivery: Delivery, pending: Pending) {
        let sender = self.partitions[partition].get_or_insert_with(|| {
            let (sender, mut sent) = mpsc::unbounded_channel::<(Delivery, Pending)>();
            let ledger = Arc::clone(&self.ledger);
            self.tasks.spawn(async move {
                while let Some((delivery, pending)) = sent.recv().await {
                    match delivery.await {
                        Ok(_) => pending.acknowledge(ledger.now()),
                        Err(error) => ledger.fail(error),
                    }
                }
            });
            sender
        });
        // The producer's buffer bounds the channel, and the task outlives its sender.
        let _ = sender.send((delivery, pending));
    }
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
    let mut idle = IDLE_INTERVAL;
    loop {
        member
            .ledger
            .wait_until(|state| state != State::Paused)
            .await;
        match tokio::time::timeout(idle, consumer.next_batch(usize::MAX)).await {
            Ok(batch) => {
                count(member, &batch?);
                idle = IDLE_INTERVAL;
            }
            Err(_) => {
                report_positions(member, consumer);
                // A cancelled call restarts its commit, which a fixed timeout might never let finish.
                idle *= 2;
            }
        }
    }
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
