//! The state that all topics and partitions of a producer share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use tokio::sync::{Semaphore, SemaphorePermit};

use super::batch::Batch;
use super::flushes::Flushes;
use super::pump::Pump;
use super::record::Completion;
use super::retried_errors::Reports;
use super::spares::SharedSpares;
use super::{ProducerOptions, TransactionState, session};
use crate::channels::{Member, Sessions};
use crate::runtime::{FOREVER, race};
use crate::{Client, ClientError, ErrorCode};

/// tokio makes a task yield after 128 acquisitions. With one for each record, a caller that sends as
/// fast as it can would fill no batch between two rounds.
const RECORDS_PER_BUDGET_UNIT: u32 = 16;

#[derive(Debug)]
pub(super) struct Sender {
    pub(super) client: Client,
    pub(super) options: ProducerOptions,
    /// The transaction state, for a transactional producer.
    pub(super) transaction: Option<Arc<TransactionState>>,
    /// Has a permit for each free byte of the buffer.
    pub(super) buffer: Arc<Semaphore>,
    pub(super) spares: SharedSpares,
    pub(super) flushes: Arc<Flushes>,
    /// Receives the errors that are retried.
    pub(super) reports: Reports,
    /// Counts the records approximately, for [`RECORDS_PER_BUDGET_UNIT`].
    records: AtomicU32,
    sessions: Sessions<Box<Pump>>,
    /// Closed to end the tasks of a transactional producer, even if they have unsent records.
    abandoned: Semaphore,
}

impl Sender {
    pub(super) fn new(
        client: Client,
        mut options: ProducerOptions,
        transaction: Option<Arc<TransactionState>>,
    ) -> Result<Arc<Self>, ClientError> {
        options.check()?;
        options.delivery_timeout = options.delivery_timeout.min(FOREVER);
        Ok(Arc::new(Self {
            client,
            buffer: Arc::new(Semaphore::new(options.buffer_bytes)),
            options,
            transaction,
            spares: SharedSpares::default(),
            flushes: Arc::default(),
            reports: Reports::default(),
            records: AtomicU32::new(0),
            sessions: Sessions::default(),
            abandoned: Semaphore::new(0),
        }))
    }

    pub(super) fn open_batch(&self, now: Instant) -> Box<Batch> {
        let (mut builder, spare) = self.spares.take();
        builder.set_in_transaction(self.transaction.is_some());
        Batch::open(now, builder, spare, |result| {
            Completion::new(result, self.flushes.start_batch(), self.transaction.clone())
        })
    }

    /// Passes a partition to the session for its leader's shard.
    pub(super) fn attach(self: &Arc<Self>, pump: Box<Pump>) {
        let link = self.client.link(pump.log());
        if let Some(entrance) = self.sessions.attach(link, pump) {
            self.spawn(session::run(Arc::clone(self), entrance));
        }
    }

    pub(super) fn spawn(self: &Arc<Self>, task: impl Future<Output = ()> + Send + 'static) {
        let (runtime, sender) = (&self.client.shared().runtime, Arc::clone(self));
        match self.transaction {
            None => runtime.spawn(task),
            Some(_) => runtime.spawn(async move {
                race(sender.abandoned.acquire(), task).await;
            }),
        }
    }

    /// Discards the queued and in-flight records of a transactional producer.
    pub(super) fn abandon(&self) {
        self.abandoned.close();
    }

    /// Returns the bytes of the records that have neither succeeded nor failed.
    pub(super) fn buffered_bytes(&self) -> usize {
        self.options.buffer_bytes - self.buffer.available_permits()
    }

    /// Waits for room in the buffer.
    pub(super) async fn reserve(&self, bytes: usize) -> Result<SemaphorePermit<'_>, ClientError> {
        let limit = self.options.buffer_bytes;
        let Some(permits) = u32::try_from(bytes).ok().filter(|_| bytes <= limit) else {
            let message =
                format!("the record needs {bytes} bytes, but the producer's buffer has {limit}");
            return Err(ClientError::rejected(ErrorCode::MessageTooLarge, message));
        };
        let count = self.records.load(Ordering::Relaxed).wrapping_add(1);
        self.records.store(count, Ordering::Relaxed);
        if !count.is_multiple_of(RECORDS_PER_BUDGET_UNIT)
            && let Ok(permit) = self.buffer.try_acquire_many(permits)
        {
            return Ok(permit);
        }
        let granted = self.buffer.acquire_many(permits).await;
        granted.map_err(|_| ClientError::Closed)
    }
}
