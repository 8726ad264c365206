//! The producer, which batches records, sends them and reports each record's result.

mod batch;
mod cause;
mod inbox;
mod outstanding;
mod partitioner;
mod pump;
mod queue;
#[cfg(test)]
mod queue_tests;
mod record;
mod retried_errors;
mod slots;
mod writer;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use millrace_model::{Compression, ErrorCode, LogId, PartitionId, Timestamp};
use millrace_wire::{Acks, Topic};
use tokio::sync::Semaphore;

use self::inbox::{BatchLimits, Inbox, Reservation};
pub(crate) use self::outstanding::Outstanding;
pub use self::partitioner::Partitioner;
use self::partitioner::StickyPartition;
use self::pump::{Mailbox, Pump};
use self::queue::QueueOptions;
pub use self::record::{Delivery, ProducerRecord, RecordMetadata};
use self::retried_errors::Reports;
pub use self::retried_errors::Troubles;
use self::slots::PartitionSlots;
pub(crate) use self::writer::TransactionState;
use crate::runtime::{block_until, race};
use crate::topic_watch::TopicWatch;
use crate::{Client, ClientError};
pub use millrace_model::murmur2;
use millrace_model::partition_of_key;

/// Default batch size. It is larger than Kafka's `batch.size` because the broker's group commit
/// benefits from large writes.
const BATCH_BYTES: usize = 64 << 10;

/// Kafka's `max.in.flight.requests.per.connection`. A broker remembers a producer's last five
/// batches, so it can identify that many resent batches.
const MAX_IN_FLIGHT: usize = 5;

/// Kafka's `buffer.memory`.
const BUFFER_BYTES: usize = 32 << 20;

/// Kafka's `delivery.timeout.ms`.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum time that an unclosed producer delays program exit. This is enough for a responsive
/// broker, and short if the program exits because no broker responds.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Options for a producer.
#[derive(Clone, Debug)]
pub struct ProducerOptions {
    /// The topic.
    pub topic: String,
    /// The acknowledgement level.
    pub acks: Acks,
    /// The compression codec.
    pub compression: Compression,
    /// The compression level, for gzip and zstd.
    pub compression_level: Option<i32>,
    /// Time that a batch waits for more records while others are in flight. If none is in flight,
    /// the batch is sent immediately.
    pub linger: Duration,
    /// The uncompressed size at which a batch is sent. Capped at the topic's `max.message.bytes`.
    pub batch_bytes: usize,
    /// Maximum number of unacknowledged batches per partition; at least 1.
    pub max_in_flight: usize,
    /// Maximum bytes of unacknowledged records across all partitions. `send` waits when the limit
    /// is reached.
    pub buffer_bytes: usize,
    /// Whether the broker deduplicates resent batches. Ignored if `acks` is [`Acks::None`].
    pub idempotent: bool,
    /// Maximum time from `send` to the acknowledgement, including retries.
    pub delivery_timeout: Duration,
    /// The partitioner for records without an explicit partition.
    pub partitioner: Partitioner,
}

impl ProducerOptions {
    /// Returns the default options for this topic: `Acks::All`, idempotent, no compression.
    #[must_use]
    pub fn new(topic: impl Into<String>) -> Self {
        Self {
            topic: topic.into(),
            acks: Acks::All,
            compression: Compression::None,
            compression_level: None,
            linger: Duration::ZERO,
            batch_bytes: BATCH_BYTES,
            max_in_flight: MAX_IN_FLIGHT,
            buffer_bytes: BUFFER_BYTES,
            idempotent: true,
            delivery_timeout: DELIVERY_TIMEOUT,
            partitioner: Partitioner::default(),
        }
    }

    fn check(&self) -> Result<(), ClientError> {
        let invalid = |name, reason: &str| {
            Err(ClientError::Options {
                name,
                reason: reason.into(),
            })
        };
        if self.max_in_flight == 0 {
            return invalid("max_in_flight", "must be at least 1");
        }
        if self.buffer_bytes == 0 || self.buffer_bytes > Semaphore::MAX_PERMITS {
            return invalid("buffer_bytes", "must be at least 1 and fit in memory");
        }
        Ok(())
    }
}

/// A producer for one topic. Many tasks may call `send` concurrently.
///
/// After the producer is dropped, its queued records are still sent; [`Producer::close`] and
/// [`Client::close`] wait for them. If the program exits without either call, the runtime shuts
/// down and records in flight are lost. To avoid this, a producer dropped at the end of
/// `#[tokio::main]` blocks for up to two seconds. It cannot do so on a single-threaded runtime or
/// in a spawned task.
///
/// The producer uses added partitions within 30 seconds, which changes the partition of most keys.
/// If the topic is deleted, deliveries fail with `UNKNOWN_TOPIC_ID` until it is created again.
#[derive(Debug)]
pub struct Producer {
    client: Client,
    topic: Topic,
    watch: Arc<TopicWatch>,
    options: ProducerOptions,
    buffer: Arc<Semaphore>,
    sticky: Arc<StickyPartition>,
    /// A partition's mailbox and its task are created with its first record.
    mailboxes: PartitionSlots<Arc<Mailbox>>,
    reports: Reports,
    /// Set once the topic is known to support delays, which never changes.
    supports_delays: OnceLock<()>,
    /// The transaction state, for a transactional producer.
    transaction: Option<Arc<TransactionState>>,
}

impl Producer {
    pub(crate) async fn open(
        client: Client,
        options: ProducerOptions,
    ) -> Result<Self, ClientError> {
        options.check()?;
        let topic = client.topic(&options.topic).await?;
        if topic.leaders.is_empty() {
            return Err(ClientError::Protocol(
                "the topic has no partitions".to_owned(),
            ));
        }
        Ok(Self {
            buffer: Arc::new(Semaphore::new(options.buffer_bytes)),
            sticky: Arc::new(StickyPartition::new(topic.partitions())),
            mailboxes: PartitionSlots::new(),
            watch: client.watch_topic(&topic),
            client,
            topic,
            options,
            reports: Reports::default(),
            supports_delays: OnceLock::new(),
            transaction: None,
        })
    }

    /// Opens a producer whose records belong to transactions.
    pub(crate) async fn open_in_transactions(
        client: Client,
        options: ProducerOptions,
        transaction: Arc<TransactionState>,
    ) -> Result<Self, ClientError> {
        let mut producer = Self::open(client, options).await?;
        producer.transaction = Some(transaction);
        Ok(producer)
    }

    /// Stops the producer and discards its unsent records.
    pub(crate) fn abandon(self) {
        self.mailboxes.iter().for_each(|mailbox| mailbox.abandon());
    }

    /// Queues a record and returns a future for its result. Waits while the producer's buffer is
    /// full.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the record exceeds `max.message.bytes` or the buffer size, or
    /// its partition does not exist. The metadata is refreshed before a partition is rejected, and
    /// that request can fail too.
    pub async fn send(&self, record: ProducerRecord) -> Result<Delivery, ClientError> {
        let partitions = self.watch.partitions();
        let partition = self.partition(&record, partitions);
        if partition.0 >= partitions {
            Box::pin(self.check_added(partition)).await?;
        }
        if record.is_delayed() && self.supports_delays.get().is_none() {
            Box::pin(self.client.max_delay_ms(&self.topic.name)).await?;
            self.supports_delays.get_or_init(|| ());
        }
        let bytes = record.len_bound();
        let reservation = self.reserve(bytes).await?;
        let timestamp = record.timestamp.unwrap_or_else(now_timestamp);
        let mailbox = self.mailbox(partition);
        let now = self.client.shared().runtime.now();
        let outcome = mailbox
            .inbox()
            .add(now, partition, &record, timestamp, reservation)?;
        if outcome.closed {
            self.sticky.batch_closed(partition.0);
        }
        if outcome.wake {
            mailbox.wake();
        }
        Ok(outcome.delivery)
    }

    /// Calls [`Producer::send`] and waits until the record is stored. Sequential calls cost one
    /// round trip each.
    ///
    /// # Errors
    /// The errors of [`Producer::send`], and the error of the delivery.
    pub async fn deliver(&self, record: ProducerRecord) -> Result<RecordMetadata, ClientError> {
        self.send(record).await?.await
    }

    /// Sends all queued records immediately and waits until each has succeeded or failed; the
    /// deliveries report which. With [`Acks::None`], waits until the broker has read them.
    pub async fn flush(&self) {
        let (mut results, mut receipts) = (Vec::new(), Vec::new());
        for mailbox in self.mailboxes.iter() {
            let mut inbox = mailbox.inbox();
            results.append(&mut inbox.flush());
            if self.options.acks == Acks::None {
                receipts.push(inbox.request_receipt());
            }
            drop(inbox);
            mailbox.wake();
        }
        for result in results {
            result.completed().await;
        }
        for receipt in receipts {
            // The sender signals by being dropped.
            let _ = receipt.await;
        }
    }

    /// Returns a receiver for errors that are being retried, such as a full disk. Deliveries report
    /// them only after [`ProducerOptions::delivery_timeout`].
    #[must_use]
    pub fn troubles(&self) -> Troubles {
        self.reports.subscribe()
    }

    /// Calls [`Producer::flush`] and drops the producer.
    pub async fn close(self) {
        self.flush().await;
    }

    /// Returns the topic's metadata from when the producer was opened.
    #[must_use]
    pub fn topic(&self) -> &Topic {
        &self.topic
    }

    fn partition(&self, record: &ProducerRecord, partitions: u32) -> PartitionId {
        PartitionId(
            match (&record.partition, &record.key, self.options.partitioner) {
                (Some(PartitionId(partition)), _, _) => *partition,
                (None, Some(key), Partitioner::KeyHash) => partition_of_key(key, partitions),
                (None, _, _) => self.sticky.current(partitions),
            },
        )
    }

    /// Checks that a partition has been added since the last refresh.
    async fn check_added(&self, PartitionId(partition): PartitionId) -> Result<(), ClientError> {
        self.client.metadata(Some(&[&self.topic.name])).await?;
        let partitions = self.watch.partitions();
        if partition >= partitions {
            let name = &self.topic.name;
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

    async fn reserve(&self, bytes: usize) -> Result<Reservation, ClientError> {
        let too_large = |_| {
            let message = format!(
                "the record needs {bytes} bytes, but the producer's buffer has {}",
                self.options.buffer_bytes
            );
            ClientError::rejected(ErrorCode::MessageTooLarge, message)
        };
        if bytes > self.options.buffer_bytes {
            return Err(too_large(()));
        }
        let permits = u32::try_from(bytes).map_err(|_| too_large(()))?;
        let granted = self
            .buffer
            .acquire_many(permits)
            .await
            .map_err(|_| ClientError::Closed)?;
        granted.forget();
        Ok(Reservation {
            buffer: Arc::clone(&self.buffer),
            bytes,
        })
    }

    fn mailbox(&self, partition: PartitionId) -> &Arc<Mailbox> {
        self.mailboxes.get_or_init(partition, || {
            let inbox = Inbox::new(self.batch_limits(), self.transaction.clone());
            let mailbox = Arc::new(Mailbox::new(inbox, self.options.acks));
            self.client.shared().outstanding.add(&mailbox);
            let pump = Pump::new(
                self.client.clone(),
                Arc::clone(&mailbox),
                Arc::clone(&self.sticky),
                Arc::clone(&self.watch),
                self.queue_options(LogId {
                    topic: self.topic.id,
                    partition,
                }),
                self.reports.clone(),
            );
            let runtime = &self.client.shared().runtime;
            match self.transaction {
                None => runtime.spawn(pump.run()),
                Some(_) => {
                    let mailbox = Arc::clone(&mailbox);
                    runtime.spawn(async move {
                        race(pump.run(), mailbox.abandoned()).await;
                    });
                }
            }
            mailbox
        })
    }

    fn batch_limits(&self) -> BatchLimits {
        let max_message_bytes = self.topic.max_message_bytes as usize;
        BatchLimits {
            batch_bytes: self.options.batch_bytes.min(max_message_bytes),
            max_message_bytes,
            linger: self.options.linger,
            delivery_timeout: self.options.delivery_timeout,
        }
    }

    fn queue_options(&self, log: LogId) -> QueueOptions {
        let options = &self.options;
        QueueOptions {
            log,
            topic: self.topic.name.as_str().into(),
            acks: options.acks,
            idempotent: options.idempotent && options.acks != Acks::None,
            compression: options.compression,
            compression_level: options.compression_level,
            max_in_flight: options.max_in_flight,
            delivery_timeout: options.delivery_timeout,
            transaction: self.transaction.clone(),
        }
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        for mailbox in self.mailboxes.iter() {
            mailbox.inbox().end();
            mailbox.wake();
        }
        let is_sent = || self.mailboxes.iter().all(|mailbox| mailbox.is_finished());
        block_until(EXIT_TIMEOUT, is_sent);
    }
}

/// Returns the current time as a record timestamp.
fn now_timestamp() -> Timestamp {
    let since = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    Timestamp(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}
