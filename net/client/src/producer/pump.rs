//! The sender task of one partition. It takes batches from the inbox, sends them on a produce
//! stream, reads acknowledgements, and reopens the stream when it breaks.

use std::future::{Future, pending};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_model::ErrorCode;
use millrace_wire::{Ack, Acks};
use tokio::sync::{Notify, Semaphore};

use super::inbox::{Inbox, Receipt};
use super::partitioner::StickyPartition;
use super::queue::{Next, Queue, QueueOptions, RETRY_BACKOFF, is_sequence_error};
use super::retried_errors::Reports;
use super::writer::TransactionState;
use crate::client::LEADER_CHECK_INTERVAL;
use crate::link::Link;
use crate::runtime::{Either, Runtime, race};
use crate::streams::{AckReceiver, FrameSender, open_produce};
use crate::topic_watch::TopicWatch;
use crate::{Client, ClientError};

/// Initial delay before retrying a new leader that does not know yet that it leads, which takes
/// milliseconds. The delay grows up to [`RETRY_BACKOFF`].
const LEADER_BACKOFF: Duration = Duration::from_millis(5);

/// State shared between the callers of `send` and a partition's task.
#[derive(Debug)]
pub(crate) struct Mailbox {
    inbox: Mutex<Inbox>,
    /// Wakes the task.
    work: Notify,
    acks: Acks,
    /// Closed when the task ends.
    running: Semaphore,
    /// Closed to abort the task, even if it has unsent records.
    abort_signal: Semaphore,
}

impl Mailbox {
    pub(super) fn new(inbox: Inbox, acks: Acks) -> Self {
        Self {
            inbox: Mutex::new(inbox),
            work: Notify::new(),
            acks,
            running: Semaphore::new(0),
            abort_signal: Semaphore::new(0),
        }
    }

    /// Called when the client closes. Ends the inbox of a producer without acknowledgements, whose
    /// later records would be lost unnoticed.
    pub(super) fn on_close(&self) {
        if self.acks == Acks::None {
            self.inbox().end();
            self.wake();
        }
    }

    /// Returns whether the inbox accepts no more records.
    pub(super) fn has_ended(&self) -> bool {
        self.inbox().has_ended()
    }

    /// Aborts the task, discarding queued and in-flight records.
    pub(super) fn abandon(&self) {
        self.inbox().end();
        self.abort_signal.close();
    }

    /// Resolves once `abandon` has been called.
    pub(super) async fn abandoned(&self) {
        // The semaphore never has permits, so this waits until it is closed.
        let _ = self.abort_signal.acquire().await;
    }

    /// Returns whether the partition's task has ended.
    pub(super) fn is_finished(&self) -> bool {
        self.running.is_closed()
    }

    /// Completes when the partition's task has ended.
    pub(super) async fn finished(&self) {
        // The semaphore never has permits, so this waits until it is closed.
        let _ = self.running.acquire().await;
    }

    pub(super) fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn wake(&self) {
        self.work.notify_one();
    }
}

/// The task that sends one partition's batches.
pub(super) struct Pump {
    pub(super) client: Client,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) sticky: Arc<StickyPartition>,
    watch: Arc<TopicWatch>,
    pub(super) options: QueueOptions,
    queue: Queue,
    /// The part of the current frame that the transport has not accepted yet.
    outgoing: Bytes,
    /// The time of the broker's last response on the current stream.
    last_response_at: Instant,
    /// Consecutive rejected attempts to open a stream.
    rejections: u32,
    /// Flushes that wait for the broker to read everything sent so far. No new batches are taken
    /// while there are any.
    receipts: Vec<Receipt>,
    /// Receives the errors that are retried.
    reports: Reports,
}

impl Drop for Pump {
    fn drop(&mut self) {
        self.mailbox.running.close();
        drop(self.mailbox.inbox().take_receipts());
    }
}

/// The reason a stream is no longer driven.
enum StopReason {
    /// The producer has ended and all batches are complete.
    Done,
    /// The stream was finished for a flush. The next batch opens a new one.
    Finished,
    /// The stream broke or is unusable.
    Broken(ClientError),
}

/// An event on an open stream.
enum Event {
    Written(Result<(), ClientError>),
    Acknowledged(Result<Option<Ack>, ClientError>),
    /// The inbox or a timer needs attention.
    Wake,
    /// The broker has been silent for [`LEADER_CHECK_INTERVAL`] with batches in flight.
    Silent,
}

impl Pump {
    pub(super) fn new(
        client: Client,
        mailbox: Arc<Mailbox>,
        sticky: Arc<StickyPartition>,
        watch: Arc<TopicWatch>,
        options: QueueOptions,
        reports: Reports,
    ) -> Self {
        let queue = Queue::new(options.clone());
        let last_response_at = client.shared().runtime.now();
        Self {
            last_response_at,
            client,
            mailbox,
            sticky,
            watch,
            options,
            queue,
            outgoing: Bytes::new(),
            rejections: 0,
            receipts: Vec::new(),
            reports,
        }
    }

    pub(super) async fn run(mut self) {
        while self.wait_for_batches().await {
            let log = self.options.log;
            let link = self.client.link(log);
            let transactional_id = self
                .options
                .transaction
                .as_deref()
                .map(TransactionState::id);
            let opening = open_produce(
                &link,
                log,
                self.options.acks,
                transactional_id.map(|id| &**id),
            );
            match race(opening, self.client.leader_changed(log, &link)).await {
                Either::Left(Ok((mut sender, mut acks, _))) => {
                    self.last_response_at = self.runtime().now();
                    self.rejections = 0;
                    match self.drive(&link, &mut sender, &mut acks).await {
                        StopReason::Done => return,
                        StopReason::Finished => {}
                        StopReason::Broken(error) => self.on_stream_error(&error).await,
                    }
                }
                Either::Left(Err(error)) => self.on_open_error(&error).await,
                Either::Right(()) => {}
            }
        }
    }

    /// Waits until there is a batch to send. Returns false if the producer has ended.
    async fn wait_for_batches(&mut self) -> bool {
        loop {
            let now = self.runtime().now();
            self.collect(now);
            self.queue.expire(now);
            if !self.queue.is_idle() {
                return true;
            }
            if !self.receipts.is_empty() {
                // No stream is open, so no data can be unread.
                self.receipts.clear();
                continue;
            }
            if self.is_done() {
                return false;
            }
            self.mailbox.work.notified().await;
        }
    }

    async fn on_stream_error(&mut self, error: &ClientError) {
        tracing::debug!(log = %self.options.log, %error, "the produce stream failed");
        self.outgoing.clear();
        self.queue.stream_broken(self.runtime().now(), error);
        if error.code() == ErrorCode::NotLeaderOrFollower {
            // If this lookup fails or is stale, the next rejected stream triggers another.
            let _ = self.client.find_leader(self.options.log).await;
        }
    }

    /// Handles a failure to open a stream. Fails all batches if the error is not retriable.
    async fn on_open_error(&mut self, error: &ClientError) {
        let error = &self.client.with_topic_name(self.options.log, error.clone());
        if error.is_gone() {
            return self.on_unknown_partition(error).await;
        }
        if !error.is_retriable() {
            return self.fail(error);
        }
        if error.code() != ErrorCode::NotLeaderOrFollower {
            self.reports.report(error.clone());
        }
        tracing::debug!(log = %self.options.log, %error, "cannot open the produce stream");
        // The link backs off after a failed connection, but not after a rejected stream.
        let moved = self.client.find_leader(self.options.log).await;
        if moved != Ok(true) && !matches!(error, ClientError::Connect { .. }) {
            self.back_off().await;
        }
    }

    /// Handles a broker that does not know the partition. The topic has been deleted or recreated,
    /// or the partition is so new that its leader has not learned of it.
    async fn on_unknown_partition(&mut self, error: &ClientError) {
        // After a failed lookup, the last known state decides.
        let _ = self.client.find_leader(self.options.log).await;
        let (topic, log) = (self.watch.state(), self.options.log);
        let is_recreated = topic.id != log.topic;
        // A transaction must not commit if some of its records were deleted with the old topic.
        let must_abort = is_recreated && self.options.transaction.is_some();
        if !topic.exists || log.partition.0 >= topic.partitions || must_abort {
            self.fail(error);
        } else if is_recreated {
            self.options.log.topic = topic.id;
            self.queue.switch_log(self.options.log, error);
        } else {
            self.reports.report(error.clone());
            self.back_off().await;
        }
    }

    fn fail(&mut self, error: &ClientError) {
        let now = self.runtime().now();
        self.collect(now);
        self.queue.fail(error);
    }

    async fn back_off(&mut self) {
        let pause = LEADER_BACKOFF.saturating_mul(1 << self.rejections.min(8));
        self.rejections += 1;
        self.runtime().sleep(pause.min(RETRY_BACKOFF)).await;
    }

    async fn drive(
        &mut self,
        link: &Arc<Link>,
        sender: &mut FrameSender,
        acks: &mut AckReceiver,
    ) -> StopReason {
        loop {
            let next_check_at = match self.advance().await {
                Ok(next_check_at) => next_check_at,
                Err(error) => return StopReason::Broken(error),
            };
            if self.queue.is_idle() && self.outgoing.is_empty() {
                let is_done = self.is_done();
                if is_done || !self.receipts.is_empty() {
                    self.finish_stream(sender, acks).await;
                    return if is_done {
                        StopReason::Done
                    } else {
                        StopReason::Finished
                    };
                }
            }
            let handled = match self.next_event(sender, acks, next_check_at).await {
                Event::Wake => Ok(()),
                Event::Written(Ok(())) if self.outgoing.is_empty() => {
                    self.queue.record_written();
                    Ok(())
                }
                Event::Written(written) => written,
                Event::Acknowledged(Ok(Some(ack))) => self.handle_acks(&ack, acks),
                Event::Acknowledged(Ok(None)) => Err(acks.ended()),
                Event::Silent => self.check_leader_change(link).await,
                Event::Acknowledged(Err(error)) => Err(error),
            };
            if let Err(error) = handled {
                return StopReason::Broken(error);
            }
        }
    }

    /// Finishes the stream. Without acknowledgements, sent data may still be in the transport and
    /// would be lost with the connection, so this waits for the broker to store it and finish its
    /// side.
    async fn finish_stream(&mut self, sender: &mut FrameSender, acks: &mut AckReceiver) {
        sender.finish();
        if self.options.acks == Acks::None {
            let read = async {
                loop {
                    match acks.next().await {
                        Ok(Some(_)) => {}
                        Ok(None) => return Ok(()),
                        Err(error) => return Err(error),
                    }
                }
            };
            let after = self.client.shared().options.request_timeout;
            let settled = self.runtime().timeout(after, read).await;
            if settled != Some(Ok(())) {
                tracing::warn!(log = %self.options.log, ?settled, "records sent without acknowledgements may be lost");
            }
        }
        self.receipts.clear();
    }

    /// Advances batches as far as possible. Returns the next wake-up time.
    async fn advance(&mut self) -> Result<Option<Instant>, ClientError> {
        loop {
            let now = self.runtime().now();
            let lingers_until = match self.receipts.is_empty() {
                true => self.collect(now),
                false => None,
            };
            self.queue.expire(now);
            let deadline = self.queue.deadline(now);
            let times = [lingers_until, deadline].into_iter().flatten();
            if !self.outgoing.is_empty() {
                return Ok(times.min());
            }
            match self.queue.next(now) {
                Next::Send(frame) => {
                    self.outgoing = frame;
                    if let Some(builder) = self.queue.take_spare() {
                        self.mailbox.inbox().recycle(builder);
                    }
                    return Ok(times.min());
                }
                Next::Wait(until) => return Ok(times.chain(until).min()),
                Next::InitProducerId => {
                    let (id, epoch) = self.client.without_retries().init_producer_id().await?;
                    self.queue.set_producer_id(id, epoch);
                }
            }
        }
    }

    /// Moves closed and due batches from the inbox to the queue. Returns the time at which the open
    /// batch is due.
    fn collect(&mut self, now: Instant) -> Option<Instant> {
        let mut inbox = self.mailbox.inbox();
        loop {
            let (idle, has_capacity) = (self.queue.is_idle(), self.queue.has_capacity());
            let Some(batch) = inbox.take(now, idle, has_capacity) else {
                self.receipts.append(&mut inbox.take_receipts());
                return inbox.due_at(has_capacity);
            };
            self.sticky.batch_closed(self.options.log.partition.0);
            self.queue.accept(batch);
        }
    }

    fn handle_acks(&mut self, ack: &Ack, acks: &mut AckReceiver) -> Result<(), ClientError> {
        let now = self.runtime().now();
        self.last_response_at = now;
        self.queue.handle_ack(now, ack)?;
        let mut last = *ack;
        self.report(&last);
        while let Some(ack) = acks.next_ready() {
            self.queue.handle_ack(now, &ack)?;
            last = ack;
            self.report(&last);
        }
        match ErrorCode::from_i16(last.code) {
            // The leader has changed, so the following batches would be rejected too.
            code @ ErrorCode::NotLeaderOrFollower => Err(ClientError::Broker {
                code,
                message: "the broker is no longer the partition leader".to_owned(),
            }),
            _ => Ok(()),
        }
    }

    /// Reports a retriable error, except leader changes and sequence errors, which the client
    /// resolves itself.
    fn report(&self, ack: &Ack) {
        let code = ack.error();
        if code == ErrorCode::KafkaStorageError {
            let reason = self.queue.reason();
            return reason.report_storage_error(&self.client, &self.options, &self.reports);
        }
        let is_reported = code.is_retriable()
            && code != ErrorCode::NotLeaderOrFollower
            && !is_sequence_error(code);
        if is_reported {
            let message = format!(
                "the broker is currently rejecting records for {}",
                self.options.name()
            );
            self.reports.report(ClientError::Broker { code, message });
        }
    }

    /// Checks for a leader change after a long wait for acknowledgements, which may be due to a
    /// slow disk or a failed broker.
    async fn check_leader_change(&mut self, link: &Arc<Link>) -> Result<(), ClientError> {
        let log = self.options.log;
        self.client.check_leader(log).await;
        self.last_response_at = self.runtime().now();
        match Arc::ptr_eq(&self.client.link(log), link) {
            true => Ok(()),
            false => Err(link
                .remote()
                .disconnected("the partition leader has changed")),
        }
    }

    async fn next_event(
        &mut self,
        sender: &mut FrameSender,
        acks: &mut AckReceiver,
        next_check_at: Option<Instant>,
    ) -> Event {
        let timer = next_check_at.map(|at| self.runtime().sleep_until(at));
        let should_check_leader = self.queue.has_in_flight() && self.client.has_other_brokers();
        let silent = should_check_leader.then(|| {
            self.runtime()
                .sleep_until(self.last_response_at + LEADER_CHECK_INTERVAL)
        });
        let outgoing = Some(&mut self.outgoing).filter(|bytes| !bytes.is_empty());
        let written = or_never(outgoing.map(|bytes| sender.send_some(bytes)));
        let stream = race(acks.next(), written);
        let check = race(self.mailbox.work.notified(), or_never(timer));
        match race(stream, race(check, or_never(silent))).await {
            Either::Left(Either::Left(ack)) => Event::Acknowledged(ack),
            Either::Left(Either::Right(written)) => Event::Written(written),
            Either::Right(Either::Left(_)) => Event::Wake,
            Either::Right(Either::Right(())) => Event::Silent,
        }
    }

    fn is_done(&self) -> bool {
        self.mailbox.inbox().is_done()
    }

    fn runtime(&self) -> &Runtime {
        &self.client.shared().runtime
    }
}

/// Awaits the future, or never resolves if it is `None`.
async fn or_never<T>(future: Option<impl Future<Output = T>>) -> T {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}
