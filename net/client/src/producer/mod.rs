//! The producer, which batches records, sends them and reports each record's result.

mod batch;
mod batch_list;
mod cause;
mod flushes;
mod inbox;
mod mailbox;
mod multi_topic;
mod options;
mod outstanding;
mod partitioner;
mod producer_ids;
mod pump;
mod queue;
#[cfg(test)]
mod queue_tests;
mod record;
mod retried_errors;
mod rounds;
mod sender;
mod session;
mod slots;
mod spares;
mod topic_writer;
mod writer;

use std::time::Duration;

use millrace_wire::Topic;

pub use self::multi_topic::MultiTopicProducer;
pub use self::options::ProducerOptions;
pub(crate) use self::outstanding::Outstanding;
pub(crate) use self::partitioner::CustomPartitioner;
pub use self::partitioner::Partitioner;
pub use self::record::{BorrowedRecord, Delivery, ProducerRecord, RecordMetadata};
pub use self::retried_errors::Troubles;
use self::sender::Sender;
use self::topic_writer::TopicWriter;
pub(crate) use self::writer::TransactionState;
use crate::{Client, ClientError};
pub use millrace_model::murmur2;

/// Maximum time that an unclosed producer delays program exit. This is enough for a responsive
/// broker, and short if the program exits because no broker responds.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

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
    writer: Box<TopicWriter>,
}

impl Producer {
    pub(crate) async fn open(
        client: Client,
        options: ProducerOptions,
    ) -> Result<Self, ClientError> {
        let sender = Sender::new(client, options, None)?;
        let writer = Box::new(TopicWriter::open(&sender, &sender.options.topic).await?);
        Ok(Self { writer })
    }

    /// Queues a record and returns a future for its result. Waits while the producer's buffer is
    /// full.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the record exceeds `max.message.bytes` or the buffer size, or
    /// its partition does not exist. The metadata is refreshed before a partition is rejected, and
    /// that request can fail too.
    pub async fn send(&self, record: ProducerRecord) -> Result<Delivery, ClientError> {
        self.writer.send(record).await
    }

    /// Like [`Producer::send`], but copies the record straight from the caller's buffers into its
    /// batch, which saves allocations. The buffers can be reused when the call returns.
    ///
    /// # Errors
    /// Same as [`Producer::send`].
    pub async fn send_borrowed(&self, record: BorrowedRecord<'_>) -> Result<Delivery, ClientError> {
        self.writer.send_borrowed(record).await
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
    /// deliveries report which. With [`crate::Acks::None`], waits until the broker has read them.
    pub async fn flush(&self) {
        topic_writer::flush(&self.writer.sender, || vec![&self.writer]).await;
    }

    /// Returns a receiver for errors that are being retried, such as a full disk. Deliveries report
    /// them only after [`ProducerOptions::delivery_timeout`].
    #[must_use]
    pub fn troubles(&self) -> Troubles {
        self.writer.sender.reports.subscribe()
    }

    /// Returns the part of [`ProducerOptions::buffer_bytes`] that is in use.
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        self.writer.sender.buffered_bytes()
    }

    /// Calls [`Producer::flush`] and drops the producer.
    pub async fn close(self) {
        self.flush().await;
    }

    /// Returns the topic's metadata from when the producer was opened.
    #[must_use]
    pub fn topic(&self) -> &Topic {
        &self.writer.topic
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        topic_writer::end(std::slice::from_ref(&self.writer));
    }
}
