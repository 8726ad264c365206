//! Assigns the records of one topic to partitions, and adds them to their batches.

use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use millrace_model::{ErrorCode, LogId, PartitionId, Timestamp, partition_of_key};
use millrace_wire::{Acks, Topic};

use super::inbox::{BatchLimits, Inbox};
use super::mailbox::Mailbox;
use super::partitioner::StickyPartition;
use super::pump::Pump;
use super::queue::QueueOptions;
use super::rounds::partition_linger;
use super::sender::Sender;
use super::slots::PartitionSlots;
use super::{BorrowedRecord, Delivery, EXIT_TIMEOUT, Partitioner, ProducerRecord};
use crate::ClientError;
use crate::runtime::block_until;
use crate::topic_watch::TopicWatch;

#[derive(Debug)]
pub(super) struct TopicWriter {
    pub(super) sender: Arc<Sender>,
    pub(super) topic: Topic,
    watch: Arc<TopicWatch>,
    sticky: Arc<StickyPartition>,
    /// A partition's mailbox and its pump are created with its first record.
    mailboxes: PartitionSlots<Arc<Mailbox>>,
    /// Set once the topic is known to support delays, which never changes.
    supports_delays: OnceLock<()>,
}

impl TopicWriter {
    pub(super) async fn open(sender: &Arc<Sender>, name: &str) -> Result<Self, ClientError> {
        let topic = sender.client.topic(name).await?;
        if topic.leaders.is_empty() {
            return Err(ClientError::Protocol(
                "the topic has no partitions".to_owned(),
            ));
        }
        Ok(Self {
            sender: Arc::clone(sender),
            watch: sender.client.watch_topic(&topic),
            sticky: Arc::new(StickyPartition::new(topic.partitions())),
            topic,
            mailboxes: PartitionSlots::new(),
            supports_delays: OnceLock::new(),
        })
    }

    pub(super) async fn send(&self, record: ProducerRecord) -> Result<Delivery, ClientError> {
        let custom = self.sender.client.partitioner.as_ref();
        let chosen = || custom?.choose(&self.topic.name, &record, self.watch.partitions());
        let partition = record.partition.or_else(chosen);
        self.append(BorrowedRecord {
            partition,
            ..record.borrowed()
        })
        .await
    }

    pub(super) async fn send_borrowed(
        &self,
        record: BorrowedRecord<'_>,
    ) -> Result<Delivery, ClientError> {
        // A custom partitioner takes an owned record.
        if record.partition.is_none() && self.sender.client.partitioner.is_some() {
            return Box::pin(self.send(record.into())).await;
        }
        self.append(record).await
    }

    async fn append(&self, record: BorrowedRecord<'_>) -> Result<Delivery, ClientError> {
        let client = &self.sender.client;
        let partitions = self.watch.partitions();
        let partition = self.partition(&record, partitions);
        if partition.0 >= partitions {
            Box::pin(self.check_added(partition)).await?;
        }
        if record.is_delayed() && self.supports_delays.get().is_none() {
            Box::pin(client.max_delay_ms(&self.topic.name)).await?;
            self.supports_delays.get_or_init(|| ());
        }
        let permit = self.sender.reserve(record.len_bound()).await?;
        let mailbox = self.mailbox(partition);
        mailbox.prefetch();
        let timestamp = record.timestamp.unwrap_or_else(now_timestamp);
        let now = client.shared().runtime.now();
        let mut inbox = mailbox.inbox();
        let outcome = inbox.add(now, partition, &record, timestamp, permit, &self.sender)?;
        if outcome.closed {
            self.sticky.batch_closed(partition.0);
            mailbox.wake(&inbox);
        } else if outcome.started {
            mailbox.wake_in_round(&inbox, now);
        }
        Ok(outcome.delivery)
    }

    fn partition(&self, record: &BorrowedRecord<'_>, partitions: u32) -> PartitionId {
        let built_in = || match (record.key, self.sender.options.partitioner) {
            (Some(key), Partitioner::KeyHash) => PartitionId(partition_of_key(key, partitions)),
            _ => PartitionId(self.sticky.current(partitions)),
        };
        record.partition.unwrap_or_else(built_in)
    }

    /// Checks that a partition has been added since the last refresh.
    async fn check_added(&self, PartitionId(partition): PartitionId) -> Result<(), ClientError> {
        let name = &self.topic.name;
        self.sender.client.metadata(Some(&[name])).await?;
        let partitions = self.watch.partitions();
        if partition >= partitions {
            let message = format!(
                "{name} has partitions 0 to {}, not {partition}",
                partitions - 1
            );
            return Err(ClientError::rejected(
                ErrorCode::UnknownTopicOrPartition,
                message,
            ));
        }
        Ok(())
    }

    fn mailbox(&self, partition: PartitionId) -> &Arc<Mailbox> {
        self.mailboxes.get_or_init(partition, || {
            let sender = &self.sender;
            let inbox = Inbox::new(self.batch_limits());
            let mailbox = Arc::new(Mailbox::new(inbox, sender.options.acks));
            sender.client.shared().outstanding.add(&mailbox);
            let topic = self.topic.id;
            sender.attach(Box::new(Pump::new(
                Arc::clone(sender),
                Arc::clone(&mailbox),
                Arc::clone(&self.sticky),
                Arc::clone(&self.watch),
                self.queue_options(LogId { topic, partition }),
            )));
            mailbox
        })
    }

    fn batch_limits(&self) -> BatchLimits {
        let (options, max_message_bytes) =
            (&self.sender.options, self.topic.max_message_bytes as usize);
        BatchLimits {
            batch_bytes: options.batch_bytes.min(max_message_bytes),
            max_message_bytes,
            linger: partition_linger(options.linger),
            delivery_timeout: options.delivery_timeout,
        }
    }

    fn queue_options(&self, log: LogId) -> QueueOptions {
        let options = &self.sender.options;
        QueueOptions {
            log,
            topic: self.topic.name.as_str().into(),
            acks: options.acks,
            idempotent: options.idempotent && options.acks != Acks::None,
            compression: options.compression,
            compression_level: options.compression_level,
            max_in_flight: options.max_in_flight,
            delivery_timeout: options.delivery_timeout,
            transaction: self.sender.transaction.clone(),
        }
    }
}

/// Sends all queued records of a producer, and waits until each has succeeded or failed. `writers`
/// returns all of its topics.
pub(super) async fn flush<W: AsRef<TopicWriter>>(
    sender: &Sender,
    writers: impl FnOnce() -> Vec<W>,
) {
    let (completed, mut receipts) = (sender.flushes.begin(), Vec::new());
    for writer in writers().iter().map(AsRef::as_ref) {
        let needs_receipt = writer.sender.options.acks == Acks::None;
        for mailbox in writer.mailboxes.iter() {
            let mut inbox = mailbox.inbox();
            let has_open_batch = inbox.flush();
            if needs_receipt {
                receipts.push(inbox.request_receipt());
            }
            if has_open_batch || needs_receipt {
                mailbox.wake(&inbox);
            }
        }
    }
    completed.await;
    for receipt in receipts {
        // The sender signals by being dropped.
        let _ = receipt.await;
    }
}

/// Ends these topics. At the exit of a program, waits briefly for their records.
pub(super) fn end(writers: &[impl AsRef<TopicWriter>]) {
    let mailboxes = || writers.iter().flat_map(|it| it.as_ref().mailboxes.iter());
    mailboxes().for_each(|mailbox| mailbox.end());
    block_until(EXIT_TIMEOUT, || mailboxes().all(|it| it.is_finished()));
}

/// Returns the current time as a record timestamp.
fn now_timestamp() -> Timestamp {
    let since = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    Timestamp(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}
