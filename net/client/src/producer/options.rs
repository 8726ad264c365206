//! The options of a producer.

use std::time::Duration;

use millrace_model::Compression;
use millrace_wire::Acks;
use tokio::sync::Semaphore;

use super::Partitioner;
use crate::ClientError;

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
    /// Time that a batch may wait for more records while others are in flight to its broker shard. If
    /// none is in flight, the batch is sent immediately. If none of its own partition is in flight, it
    /// waits for at most 5 ms.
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

    /// Sets the field `acks`.
    #[must_use]
    pub fn acks(self, acks: Acks) -> Self {
        Self { acks, ..self }
    }

    /// Sets the field `compression`.
    #[must_use]
    pub fn compression(self, compression: Compression) -> Self {
        Self {
            compression,
            ..self
        }
    }

    /// Sets the field `linger`.
    #[must_use]
    pub fn linger(self, linger: Duration) -> Self {
        Self { linger, ..self }
    }

    /// Sets the field `batch_bytes`.
    #[must_use]
    pub fn batch_bytes(self, batch_bytes: usize) -> Self {
        Self {
            batch_bytes,
            ..self
        }
    }

    /// Sets the field `max_in_flight`.
    #[must_use]
    pub fn max_in_flight(self, max_in_flight: usize) -> Self {
        Self {
            max_in_flight,
            ..self
        }
    }

    /// Sets the field `buffer_bytes`.
    #[must_use]
    pub fn buffer_bytes(self, buffer_bytes: usize) -> Self {
        Self {
            buffer_bytes,
            ..self
        }
    }

    /// Sets the field `idempotent`.
    #[must_use]
    pub fn idempotent(self, idempotent: bool) -> Self {
        Self { idempotent, ..self }
    }

    /// Sets the field `delivery_timeout`.
    #[must_use]
    pub fn delivery_timeout(self, delivery_timeout: Duration) -> Self {
        Self {
            delivery_timeout,
            ..self
        }
    }

    /// Sets the field `partitioner`.
    #[must_use]
    pub fn partitioner(self, partitioner: Partitioner) -> Self {
        Self {
            partitioner,
            ..self
        }
    }

    pub(super) fn check(&self) -> Result<(), ClientError> {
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

impl Default for ProducerOptions {
    /// Returns the default options without a topic, for [`crate::Client::multi_topic_producer`].
    fn default() -> Self {
        Self::new("")
    }
}
