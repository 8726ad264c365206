//! The sending side of one partition. It takes batches from the mailbox and keeps them until they
//! are acknowledged. A session drives it; between sessions, a task of its own looks for the leader.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_model::{ErrorCode, LogId};
use millrace_wire::Ack;

use super::inbox::Receipt;
use super::mailbox::Mailbox;
use super::partitioner::StickyPartition;
use super::queue::{Queue, QueueOptions, RETRY_BACKOFF, is_sequence_error};
use super::sender::Sender;
use crate::channels::{Departure, Member};
use crate::runtime::Runtime;
use crate::topic_watch::TopicWatch;
use crate::{Client, ClientError};

/// Initial delay before retrying a new leader that does not know yet that it leads, which takes
/// milliseconds. The delay grows up to [`RETRY_BACKOFF`].
const LEADER_BACKOFF: Duration = Duration::from_millis(5);

/// One partition's unacknowledged batches.
#[derive(Debug)]
pub(super) struct Pump {
    sender: Arc<Sender>,
    pub(super) mailbox: Arc<Mailbox>,
    sticky: Arc<StickyPartition>,
    watch: Arc<TopicWatch>,
    pub(super) queue: Queue,
    /// Consecutive rejected attempts to open a channel.
    pub(super) rejections: u32,
    /// Flushes that wait for the broker to read everything sent so far. No new batches are taken
    /// while there are any.
    pub(super) receipts: Vec<Receipt>,
}

/// What was left in a mailbox.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Leftover {
    /// The time at which the open batch is due, if there is one.
    pub(super) open_until: Option<Instant>,
    /// Whether the producer has ended and the mailbox is empty.
    pub(super) is_done: bool,
}

impl Drop for Pump {
    fn drop(&mut self) {
        self.mailbox.on_pump_dropped();
    }
}

impl Member for Box<Pump> {
    fn log(&self) -> LogId {
        Pump::log(self)
    }

    fn follows_leader(&self) -> bool {
        true
    }

    fn depart(mut self, departure: Departure) {
        self.mailbox.inbox().route = None;
        let sender = Arc::clone(&self.sender);
        sender.spawn(async move {
            match departure {
                Departure::NotOpened(error) => self.on_open_error(&error).await,
                Departure::Broken(error) => self.on_channel_error(&error).await,
                Departure::Moved => {}
            }
            if self.wait_for_batches().await {
                Arc::clone(&self.sender).attach(self);
            }
        });
    }
}

impl Pump {
    pub(super) fn new(
        sender: Arc<Sender>,
        mailbox: Arc<Mailbox>,
        sticky: Arc<StickyPartition>,
        watch: Arc<TopicWatch>,
        options: QueueOptions,
    ) -> Self {
        Self {
            sender,
            mailbox,
            sticky,
            watch,
            queue: Queue::new(options),
            rejections: 0,
            receipts: Vec::new(),
        }
    }

    pub(super) fn log(&self) -> LogId {
        self.queue.options().log
    }

    /// Moves closed and due batches from the mailbox to the queue, and fails expired ones. The open
    /// batch keeps growing unless it `may_send`.
    pub(super) fn collect(&mut self, now: Instant, may_send: bool) -> Leftover {
        let mut leftover = Leftover::default();
        if self.receipts.is_empty() {
            let mut inbox = self.mailbox.inbox();
            let has_capacity = |queue: &Queue| may_send && queue.has_capacity();
            while let Some(batch) = inbox.take(
                now,
                may_send && self.queue.is_idle(),
                has_capacity(&self.queue),
            ) {
                self.sticky
                    .batch_closed(self.queue.options().log.partition.0);
                self.queue.accept(batch);
            }
            self.receipts = inbox.take_receipts();
            leftover = Leftover {
                open_until: inbox.due_at(has_capacity(&self.queue)),
                is_done: inbox.is_done(),
            };
        }
        self.queue.expire(now);
        leftover
    }

    /// # Errors
    /// The channel must be closed.
    pub(super) fn handle_ack(&mut self, now: Instant, ack: &Ack) -> Result<(), ClientError> {
        self.queue.handle_ack(now, ack)?;
        match ack.error() {
            ErrorCode::None => {}
            // The leader has changed, so the following batches would be rejected too.
            code @ ErrorCode::NotLeaderOrFollower => {
                let message = "the broker is no longer the partition leader".to_owned();
                return Err(ClientError::Broker { code, message });
            }
            code => self.report(code),
        }
        Ok(())
    }

    /// Reports a retriable error, except sequence errors, which the client resolves itself.
    fn report(&self, code: ErrorCode) {
        let (options, reports) = (self.queue.options(), &self.sender.reports);
        if code == ErrorCode::KafkaStorageError {
            let reason = self.queue.reason();
            reason.report_storage_error(self.client(), options, reports);
        } else if code.is_retriable() && !is_sequence_error(code) {
            let name = options.name();
            let message = format!("the broker is currently rejecting records for {name}");
            reports.report(ClientError::Broker { code, message });
        }
    }

    /// Waits until there is a batch to send. Returns false if the producer has ended.
    async fn wait_for_batches(&mut self) -> bool {
        loop {
            let leftover = self.collect(self.runtime().now(), true);
            if !self.queue.is_idle() {
                return true;
            }
            if !self.receipts.is_empty() {
                // No channel is open, so no data can be unread.
                self.receipts.clear();
            } else if leftover.is_done {
                return false;
            } else if leftover.open_until.is_none() {
                self.mailbox.woken().await;
            }
        }
    }

    async fn on_channel_error(&mut self, error: &ClientError) {
        let log = self.queue.options().log;
        tracing::debug!(%log, %error, "the produce channel failed");
        self.queue.stream_broken(self.runtime().now(), error);
        if error.code() == ErrorCode::NotLeaderOrFollower {
            // If this lookup fails or is stale, the next rejected channel triggers another.
            let _ = self.client().find_leader(log).await;
        }
    }

    /// Handles a failure to open a channel. Fails all batches if the error is not retriable.
    async fn on_open_error(&mut self, error: &ClientError) {
        let log = self.queue.options().log;
        let error = &self.client().with_topic_name(log, error.clone());
        if error.is_gone() {
            return self.on_unknown_partition(log, error).await;
        }
        if !error.is_retriable() {
            return self.fail(error);
        }
        if error.code() != ErrorCode::NotLeaderOrFollower {
            self.sender.reports.report(error.clone());
        }
        tracing::debug!(%log, %error, "cannot open the produce channel");
        // The link backs off after a failed connection, but not after a rejected channel.
        let moved = self.client().find_leader(log).await;
        if moved != Ok(true) && !matches!(error, ClientError::Connect { .. }) {
            self.back_off().await;
        }
    }

    /// Handles a broker that does not know the partition. The topic has been deleted or recreated,
    /// or the partition is so new that its leader has not learned of it.
    async fn on_unknown_partition(&mut self, log: LogId, error: &ClientError) {
        // After a failed lookup, the last known state decides.
        let _ = self.client().find_leader(log).await;
        let topic = self.watch.state();
        let is_recreated = topic.id != log.topic;
        // A transaction must not commit if some of its records were deleted with the old topic.
        let must_abort = is_recreated && self.sender.transaction.is_some();
        if !topic.exists || log.partition.0 >= topic.partitions || must_abort {
            self.fail(error);
        } else if is_recreated {
            let topic = topic.id;
            self.queue.switch_log(LogId { topic, ..log }, error);
        } else {
            self.sender.reports.report(error.clone());
            self.back_off().await;
        }
    }

    fn fail(&mut self, error: &ClientError) {
        self.queue.fail(error);
        self.collect(self.runtime().now(), true);
        self.queue.fail(error);
    }

    async fn back_off(&mut self) {
        let pause = LEADER_BACKOFF.saturating_mul(1 << self.rejections.min(8));
        self.rejections += 1;
        self.runtime().sleep(pause.min(RETRY_BACKOFF)).await;
    }

    fn client(&self) -> &Client {
        &self.sender.client
    }

    fn runtime(&self) -> &Runtime {
        &self.client().shared().runtime
    }
}
