//! The task of one partition: takes batches from the inbox, sends them over a produce
//! stream, reads acknowledgements, and opens the stream anew when it breaks.

use std::future::{Future, pending};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_model::ErrorCode;
use millrace_wire::{Ack, Acks};
use tokio::sync::{Notify, Semaphore};

use super::inbox::{Inbox, Receipt};
use super::partitioner::Sticky;
use super::queue::{Next, Queue, QueueOptions, RETRY_BACKOFF, asks_for_numbers};
use super::trouble::Reports;
use super::writer::Writer;
use crate::client::SILENCE;
use crate::link::Link;
use crate::runtime::{Either, Runtime, race};
use crate::streams::{AckReceiver, FrameSender, open_produce};
use crate::{Client, ClientError};

/// First pause before a broker is asked again that is said to lead and does not: it learns of it within milliseconds. The
/// next ones grow up to [`RETRY_BACKOFF`].
const LEADER_PAUSE: Duration = Duration::from_millis(5);

/// What senders and the task of a partition share.
#[derive(Debug)]
pub(crate) struct Mailbox {
    inbox: Mutex<Inbox>,
    /// The task has something to look at.
    work: Notify,
    acks: Acks,
    /// Closed when the task ends.
    running: Semaphore,
    /// Closed when the task shall end, whatever it has.
    wanted: Semaphore,
}

impl Mailbox {
    pub(super) fn new(inbox: Inbox, acks: Acks) -> Self {
        Self {
            inbox: Mutex::new(inbox),
            work: Notify::new(),
            acks,
            running: Semaphore::new(0),
            wanted: Semaphore::new(0),
        }
    }

    /// The client is closed: nobody hears what becomes of records without acknowledgements, so they are the last.
    pub(super) fn farewell(&self) {
        if self.acks == Acks::None {
            self.inbox().end();
            self.wake();
        }
    }

    /// Whether no record follows.
    pub(super) fn has_ended(&self) -> bool {
        self.inbox().has_ended()
    }

    /// Nobody wants any more what is here, or on its way.
    pub(super) fn abandon(&self) {
        self.inbox().end();
        self.wanted.close();
    }

    /// Completes when that was said.
    pub(super) async fn abandoned(&self) {
        // Nobody adds permits: an error is what is waited for.
        let _ = self.wanted.acquire().await;
    }

    /// Whether the partition's task has ended.
    pub(super) fn is_gone(&self) -> bool {
        self.running.is_closed()
    }

    /// Completes when the partition's task has ended.
    pub(super) async fn gone(&self) {
        // Nobody adds permits: an error is what is waited for.
        let _ = self.running.acquire().await;
    }

    pub(super) fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn wake(&self) {
        self.work.notify_one();
    }
}

/// See the module.
pub(super) struct Pump {
    pub(super) client: Client,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) sticky: Arc<Sticky>,
    pub(super) options: QueueOptions,
    queue: Queue,
    /// What of the frame sent last the transport has not taken yet.
    outgoing: Bytes,
    /// When the broker was heard of last, on the present stream.
    heard: Instant,
    /// Streams in a row that were refused.
    refusals: u32,
    /// Who wants to know that the broker has all that was sent before. Meanwhile no further batches are taken.
    receipts: Vec<Receipt>,
    /// Where refusals are told of that are not the end.
    reports: Reports,
}

impl Drop for Pump {
    fn drop(&mut self) {
        self.mailbox.running.close();
        drop(self.mailbox.inbox().take_receipts());
    }
}

/// Why a stream is no longer driven.
enum Ended {
    /// Nothing is left to do, ever.
    Done,
    /// The broker has read all of it, for somebody wanted to know. The next batch opens another.
    Finished,
    /// It broke, or cannot be used.
    Broken(ClientError),
}

/// What happened on an open stream.
enum Event {
    Written(Result<(), ClientError>),
    Acknowledged(Result<Option<Ack>, ClientError>),
    /// Look at the inbox and the clock.
    Look,
    /// Nothing was heard of the broker for [`SILENCE`], although something is on its way.
    Silent,
}

impl Pump {
    pub(super) fn new(
        client: Client,
        mailbox: Arc<Mailbox>,
        sticky: Arc<Sticky>,
        options: QueueOptions,
        reports: Reports,
    ) -> Self {
        let queue = Queue::new(options.clone());
        let heard = client.shared().runtime.now();
        Self {
            heard,
            client,
            mailbox,
            sticky,
            options,
            queue,
            outgoing: Bytes::new(),
            refusals: 0,
            receipts: Vec::new(),
            reports,
        }
    }

    pub(super) async fn run(mut self) {
        while self.wait_for_batches().await {
            let log = self.options.log;
            let link = self.client.link(log);
            let writer = self.options.writer.as_deref().map(Writer::id);
            let opening = open_produce(&link, log, self.options.acks, writer.map(|id| &**id));
            match race(opening, self.client.led_elsewhere(log, &link)).await {
                Either::Left(Ok((mut sender, mut acks, _))) => {
                    self.heard = self.runtime().now();
                    self.refusals = 0;
                    match self.drive(&link, &mut sender, &mut acks).await {
                        Ended::Done => return,
                        Ended::Finished => {}
                        Ended::Broken(error) => self.broken(&error).await,
                    }
                }
                Either::Left(Err(error)) => self.not_opened(&error).await,
                Either::Right(()) => {}
            }
        }
    }

    /// Until there is something to send. False when there will never be.
    async fn wait_for_batches(&mut self) -> bool {
        loop {
            let now = self.runtime().now();
            self.collect(now);
            self.queue.expire(now);
            if !self.queue.is_idle() {
                return true;
            }
            if !self.receipts.is_empty() {
                // No stream is open on which something could be left.
                self.receipts.clear();
                continue;
            }
            if self.is_done() {
                return false;
            }
            self.mailbox.work.notified().await;
        }
    }

    async fn broken(&mut self, error: &ClientError) {
        tracing::debug!(log = %self.options.log, %error, "the produce stream broke");
        self.outgoing.clear();
        self.queue.stream_broken(self.runtime().now(), error);
        if error.code() == ErrorCode::NotLeaderOrFollower {
            // Whoever leads instead; who does not know yet is asked again when the next stream is refused.
            let _ = self.client.find_leader(self.options.log).await;
        }
    }

    /// A retry helps unless the broker is another one, or the topic is gone.
    async fn not_opened(&mut self, error: &ClientError) {
        let error = &self.client.named(self.options.log, error.clone());
        if !error.is_retriable() || error.is_gone() {
            let now = self.runtime().now();
            self.collect(now);
            self.queue.fail(error);
            return;
        }
        if error.code() != ErrorCode::NotLeaderOrFollower {
            self.reports.tell(error.clone());
        }
        tracing::debug!(log = %self.options.log, %error, "no produce stream");
        // A link that does not connect waits on its own; a stream that is refused does not.
        let moved = self.client.find_leader(self.options.log).await;
        if moved != Ok(true) && !matches!(error, ClientError::Connect { .. }) {
            let pause = LEADER_PAUSE.saturating_mul(1 << self.refusals.min(8));
            self.refusals += 1;
            self.runtime().sleep(pause.min(RETRY_BACKOFF)).await;
        }
    }

    async fn drive(
        &mut self,
        link: &Arc<Link>,
        sender: &mut FrameSender,
        acks: &mut AckReceiver,
    ) -> Ended {
        loop {
            let look_at = match self.advance().await {
                Ok(look_at) => look_at,
                Err(error) => return Ended::Broken(error),
            };
            if self.queue.is_idle() && self.outgoing.is_empty() {
                let is_done = self.is_done();
                if is_done || !self.receipts.is_empty() {
                    self.finish_stream(sender, acks).await;
                    return if is_done {
                        Ended::Done
                    } else {
                        Ended::Finished
                    };
                }
            }
            let handled = match self.event(sender, acks, look_at).await {
                Event::Look => Ok(()),
                Event::Written(Ok(())) if self.outgoing.is_empty() => {
                    self.queue.written();
                    Ok(())
                }
                Event::Written(written) => written,
                Event::Acknowledged(Ok(Some(ack))) => self.acknowledged(&ack, acks),
                Event::Acknowledged(Ok(None)) => Err(acks.ended()),
                Event::Silent => self.look_for_leader(link).await,
                Event::Acknowledged(Err(error)) => Err(error),
            };
            if let Err(error) = handled {
                return Ended::Broken(error);
            }
        }
    }

    /// Ends the stream. What was sent without acknowledgements is with the transport only, which drops it when
    /// the connection ends: the broker ends its side when it has stored all of it, and that is waited for.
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

    /// Moves batches as far as they go. Gives the time at which to look again.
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
                Next::Identify => {
                    let (id, epoch) = self.client.init_producer_id().await?;
                    self.queue.identify(id, epoch);
                }
            }
        }
    }

    /// Takes what is closed, or is to be closed now, out of the inbox. Gives the time at
    /// which the next batch is closed.
    fn collect(&mut self, now: Instant) -> Option<Instant> {
        let mut inbox = self.mailbox.inbox();
        loop {
            let (idle, room) = (self.queue.is_idle(), self.queue.has_room());
            let Some(batch) = inbox.take(now, idle, room) else {
                self.receipts.append(&mut inbox.take_receipts());
                return inbox.due_at(room);
            };
            self.sticky.batch_closed(self.options.log.partition.0);
            self.queue.accept(batch);
        }
    }

    fn acknowledged(&mut self, ack: &Ack, acks: &mut AckReceiver) -> Result<(), ClientError> {
        let now = self.runtime().now();
        self.heard = now;
        self.queue.acknowledged(now, ack)?;
        let mut last = *ack;
        self.report(&last);
        while let Some(ack) = acks.next_ready() {
            self.queue.acknowledged(now, &ack)?;
            last = ack;
            self.report(&last);
        }
        match ErrorCode::from_i16(last.code) {
            // What follows would be refused as well: another broker leads.
            code @ ErrorCode::NotLeaderOrFollower => Err(ClientError::Broker {
                code,
                message: "the broker does not lead the partition any more".to_owned(),
            }),
            _ => Ok(()),
        }
    }

    /// Tells of a refusal after which the batch is sent again, but for those that a client mends by itself.
    fn report(&self, ack: &Ack) {
        let code = ack.error();
        if code == ErrorCode::KafkaStorageError {
            let why = self.queue.why();
            return why.look(&self.client, &self.options, &self.reports);
        }
        let is_told = code.is_retriable()
            && code != ErrorCode::NotLeaderOrFollower
            && !asks_for_numbers(code);
        if is_told {
            let message = format!(
                "the broker refuses records for {} at present",
                self.options.name()
            );
            self.reports.tell(ClientError::Broker { code, message });
        }
    }

    /// Nothing is acknowledged for long. It may be the device, or the broker has died and another
    /// one leads.
    async fn look_for_leader(&mut self, link: &Arc<Link>) -> Result<(), ClientError> {
        let log = self.options.log;
        // Nobody who knows is as good as no news.
        let _ = self.client.find_leader(log).await;
        self.heard = self.runtime().now();
        match Arc::ptr_eq(&self.client.link(log), link) {
            true => Ok(()),
            false => Err(link.remote().disconnected("another broker leads by now")),
        }
    }

    async fn event(
        &mut self,
        sender: &mut FrameSender,
        acks: &mut AckReceiver,
        look_at: Option<Instant>,
    ) -> Event {
        let timer = look_at.map(|at| self.runtime().sleep_until(at));
        let suspicious = self.queue.is_awaiting() && self.client.has_others();
        let silent = suspicious.then(|| self.runtime().sleep_until(self.heard + SILENCE));
        let outgoing = Some(&mut self.outgoing).filter(|bytes| !bytes.is_empty());
        let written = or_never(outgoing.map(|bytes| sender.send_some(bytes)));
        let stream = race(acks.next(), written);
        let look = race(self.mailbox.work.notified(), or_never(timer));
        match race(stream, race(look, or_never(silent))).await {
            Either::Left(Either::Left(ack)) => Event::Acknowledged(ack),
            Either::Left(Either::Right(written)) => Event::Written(written),
            Either::Right(Either::Left(_)) => Event::Look,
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

/// The future's output, or nothing ever when there is no future.
async fn or_never<T>(future: Option<impl Future<Output = T>>) -> T {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}
