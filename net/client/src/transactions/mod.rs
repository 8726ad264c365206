//! Transactions: atomic writes of records to any topics, together with group offsets.
//!
//! | file | purpose |
//! | --- | --- |
//! | `requests` | coordinator requests, with retries |
//! | `ending` | commits or aborts in a background task |
//! | `admin` | lists, describes and aborts other producers' transactions |
//! | `error` | errors, classified by how to recover |
//!
//! Each transaction has its own producer epoch. A partition's leader adds the partition to the
//! transaction with the first batch.
//!
//! **Invariant:** a transaction that lost a record or an offset is never committed.
//! **Invariant:** a transaction begins only after the outcome of the previous one is known.

mod admin;
mod ending;
mod error;
mod requests;

use std::sync::Arc;
use std::time::Duration;

use millrace_wire::{Acks, CommitOffset, TransactionRequest};

use self::ending::PendingEnd;
pub use self::error::TransactionError;
use self::requests::next_producer;
use crate::producer::TransactionState;
use crate::runtime::block_until;
use crate::{
    Client, ClientError, Delivery, GroupConsumer, MultiTopicProducer, ProducerOptions,
    ProducerRecord,
};

/// Kafka's `transaction.timeout.ms`.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum time that a pending abort delays program exit. Without the abort, readers would wait for
/// the transaction timeout.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Options for a transactional producer.
#[derive(Clone, Debug)]
pub struct TransactionalOptions {
    /// The transactional id. It must be unique to one instance of an application and stable across
    /// its restarts. A new producer with the same id fences the previous one.
    pub transactional_id: String,
    /// Time after which the broker aborts an open transaction. At most the broker's
    /// `transaction.max.timeout.ms`.
    pub timeout: Duration,
    /// Options for sending records. `topic`, `acks` and `idempotent` are ignored: a transaction can
    /// write to any topic and always uses `Acks::All`.
    pub records: ProducerOptions,
}

impl TransactionalOptions {
    /// Returns the default options for this transactional id: a one-minute timeout and the defaults
    /// of [`ProducerOptions`].
    #[must_use]
    pub fn new(transactional_id: impl Into<String>) -> Self {
        Self {
            transactional_id: transactional_id.into(),
            timeout: TIMEOUT,
            records: ProducerOptions::new(""),
        }
    }

    /// Sets the transaction timeout.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}

/// A producer that writes records in consecutive transactions.
#[derive(Debug)]
pub struct TransactionalProducer {
    client: Client,
    options: TransactionalOptions,
    state: Arc<TransactionState>,
    /// Sends the records. It is reused after a commit.
    records: Option<MultiTopicProducer>,
    /// The previous transaction, until its outcome is known.
    pending_end: Option<PendingEnd>,
    /// The error that made this producer unusable.
    fatal_error: Option<ClientError>,
}

impl Client {
    /// Creates a transactional producer. Any previous producer with the same id is fenced, and its
    /// open transaction is aborted first.
    ///
    /// # Errors
    /// `INVALID_TRANSACTION_TIMEOUT`, `UNSUPPORTED_VERSION` while any broker in the cluster lacks
    /// transaction support, and errors for invalid options.
    pub async fn transactional_producer(
        &self,
        options: TransactionalOptions,
    ) -> Result<TransactionalProducer, ClientError> {
        let begin = TransactionRequest::Begin {
            id: options.transactional_id.clone(),
            timeout_ms: u32::try_from(options.timeout.as_millis()).unwrap_or(u32::MAX),
            producer: None,
        };
        let producer = next_producer(self, &begin).await?;
        let id = options.transactional_id.as_str().into();
        Ok(TransactionalProducer {
            client: self.clone(),
            state: Arc::new(TransactionState::new(id, producer)),
            options,
            records: None,
            pending_end: None,
            fatal_error: None,
        })
    }
}

impl TransactionalProducer {
    /// Begins a transaction. If the one before was dropped, this waits until it is aborted.
    ///
    /// # Errors
    /// [`TransactionError::BeginAnew`].
    pub async fn begin(&mut self) -> Result<Transaction<'_>, TransactionError> {
        self.ended().await?;
        Ok(Transaction {
            producer: self,
            is_ending: false,
        })
    }

    /// Starts ending the current transaction. This continues even if it is not awaited.
    fn end(&mut self, commit: bool) {
        if !commit {
            self.abandon_records();
        }
        if self.state.is_used() {
            self.pending_end = Some(PendingEnd::spawn(&self.client, &self.state, commit));
        } else if !commit {
            self.renew();
        }
    }

    /// Waits until the previous transaction has ended.
    async fn ended(&mut self) -> Result<(), TransactionError> {
        if let Some(pending_end) = &mut self.pending_end {
            let ended = pending_end.outcome().await;
            let is_committed = pending_end.is_commit() && ended.cause.is_none();
            self.pending_end = None;
            match ended.next {
                Ok(next) => self.state.reset(next),
                Err(error) => self.fatal_error = Some(error),
            }
            if !is_committed {
                self.abandon_records();
                self.renew();
            }
            if let (None, Some(cause)) = (&self.fatal_error, ended.cause) {
                return Err(TransactionError::Aborted(cause));
            }
        }
        match &self.fatal_error {
            Some(error) => Err(TransactionError::BeginAnew(error.clone())),
            None => Ok(()),
        }
    }

    /// Replaces the state, so that late failures from abandoned producers do not affect the next
    /// transaction.
    fn renew(&mut self) {
        let (id, producer) = (Arc::clone(self.state.id()), self.state.producer());
        self.state = Arc::new(TransactionState::new(id, producer));
    }

    /// Discards the queued records, which belong to an aborted transaction.
    fn abandon_records(&mut self) {
        if let Some(records) = self.records.take() {
            records.abandon();
        }
    }

    fn records(&mut self) -> Result<&MultiTopicProducer, ClientError> {
        let records = match self.records.take() {
            Some(records) => records,
            None => {
                let options = self
                    .options
                    .records
                    .clone()
                    .acks(Acks::All)
                    .idempotent(true);
                MultiTopicProducer::new(
                    self.client.clone(),
                    options,
                    Some(Arc::clone(&self.state)),
                )?
            }
        };
        Ok(self.records.insert(records))
    }
}

impl Drop for TransactionalProducer {
    fn drop(&mut self) {
        if let Some(pending_end) = &self.pending_end {
            block_until(EXIT_TIMEOUT, || pending_end.is_finished());
        }
    }
}

/// An open transaction. It is aborted if dropped without [`Transaction::commit`].
#[derive(Debug)]
pub struct Transaction<'a> {
    producer: &'a mut TransactionalProducer,
    /// Whether a commit or abort has been started.
    is_ending: bool,
}

impl Transaction<'_> {
    /// Queues a record and returns a future for its result. Awaiting it is optional because
    /// [`Transaction::commit`] waits for all records.
    ///
    /// # Errors
    /// The errors of [`crate::Producer::send`], and `UNKNOWN_TOPIC_OR_PARTITION`. The failed record is not
    /// part of the transaction; the other records still are.
    pub async fn send(
        &mut self,
        topic: &str,
        record: ProducerRecord,
    ) -> Result<Delivery, ClientError> {
        let state = Arc::clone(&self.producer.state);
        let records = self.producer.records()?;
        records.prepare(topic).await?;
        state.mark_used();
        records.send(topic, record).await
    }

    /// Commits a group member's positions as part of the transaction. All records it has returned
    /// are marked as processed. After an abort, call [`GroupConsumer::rewind`].
    ///
    /// # Errors
    /// [`ClientError::Options`] unless the member uses [`crate::CommitMode::Manual`]. After any
    /// other error, such as a reassignment of the partitions, the transaction can only be aborted.
    pub async fn commit_offsets(&mut self, member: &mut GroupConsumer) -> Result<(), ClientError> {
        member.commit_in_transaction(&self.producer.state).await
    }

    /// Commits offsets for a group that has no members using the broker-driven protocol. Each is
    /// the next offset to read in its partition.
    ///
    /// # Errors
    /// The first error of any offset. The transaction can then only be aborted.
    pub async fn commit_offsets_of(
        &mut self,
        group: &str,
        offsets: Vec<CommitOffset>,
    ) -> Result<(), ClientError> {
        let (client, state) = (&self.producer.client, &self.producer.state);
        crate::group::commit_as_non_member(client, group, offsets, state).await
    }

    /// Waits until all records are stored, then commits them together with the offsets. If any of
    /// them was lost, aborts the transaction instead.
    ///
    /// # Errors
    /// [`TransactionError`], which gives the outcome and how to recover.
    pub async fn commit(mut self) -> Result<(), TransactionError> {
        if let Some(records) = &self.producer.records {
            records.flush().await;
        }
        let failure = self.producer.state.failure();
        self.is_ending = true;
        self.producer.end(failure.is_none());
        self.producer.ended().await?;
        match failure {
            None => Ok(()),
            Some(error) => Err(TransactionError::Aborted(error)),
        }
    }

    /// Aborts the transaction. Consumers that read committed records see none of it.
    ///
    /// # Errors
    /// [`TransactionError::BeginAnew`]. The transaction is aborted regardless, at the latest when
    /// it times out.
    pub async fn abort(mut self) -> Result<(), TransactionError> {
        self.is_ending = true;
        self.producer.end(false);
        self.producer.ended().await
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        if !self.is_ending {
            self.producer.end(false);
        }
    }
}
