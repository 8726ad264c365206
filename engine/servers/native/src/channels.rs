//! The parts that streams of produce and consume channels share: the open channels, their
//! permissions, and the writer.
//!
//! One task serves the whole stream. It polls the reader, then the channels that have work, and
//! then the writer, so everything that became ready together leaves in one write.
//!
//! **Invariant:** each opened channel gets exactly one `Closed` record, which is its last, unless
//! the stream is reset.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

use bytes::Bytes;
use futures_lite::StreamExt;
use futures_lite::future::{or, try_zip};
use futures_util::stream::FuturesUnordered;
use millrace_model::{ErrorCode, LogId};
use millrace_net::transport::SendStream;
use millrace_operations::operations::names::Operation;
use millrace_replication::Rejection;
use millrace_security::Principal;
use millrace_shard::budget::Permit;
use millrace_shard::metrics::{Gauge, ShardMetrics};
use millrace_shard::notice::{Notify, Signal};
use millrace_shard::refusal::wire_error;
use millrace_shard::shard::Shard;
use millrace_shard::stall::HeldMemory;
use millrace_wire::{ChannelId, ChannelRecord, DecodeError, MAX_CHANNELS, Outbox};

use super::callers::{CallerState, StreamPermission};
use super::channel_table::ChannelTable;
use super::connections::{NativeConnection, NativeConnections};
use super::frames::StreamReader;
use super::stream::{AbortReason, finish, reset};

/// Maximum open channels per shard. One takes 1 to 4 KiB, and twice that if it is forwarded.
const MAX_SHARD_CHANNELS: usize = 256 * 1024;

/// The reader pauses while this many records wait for a client that does not read them.
const MAX_UNWRITTEN_RECORDS: usize = 16 * 1024;

/// The open channels of a stream, each with a state `S`.
pub(super) struct Channels<'a, S> {
    shard: &'a Rc<Shard>,
    connection: &'a NativeConnection,
    /// The user whose quota the stream is charged to.
    user: Option<Principal>,
    operation: Operation,
    transactional_id: Option<&'a str>,
    open: RefCell<ChannelTable<Rc<Channel<S>>>>,
    pub(super) output: Rc<Output>,
}

/// One partition on a stream.
pub(super) struct Channel<S> {
    pub(super) id: ChannelId,
    pub(super) log: LogId,
    /// Ends the channel's work. The code is `None` if the client has closed it.
    pub(super) ended: Signal<ErrorCode>,
    /// The explanation, if the client has caused the end by a mistake.
    reason: Cell<Option<Box<str>>>,
    pub(super) state: S,
}

/// The unfinished work of a stream's channels.
#[derive(Default)]
pub(super) struct ChannelWork<'a>(
    RefCell<FuturesUnordered<Pin<Box<dyn Future<Output = ()> + 'a>>>>,
);

/// The reason why a whole stream ends early.
pub(super) enum StreamFailure {
    Aborted(AbortReason),
    /// The client has violated the protocol, and is sent this explanation.
    Malformed(DecodeError),
}

/// What waits to be written to a stream.
#[derive(Default)]
pub(super) struct Output {
    outbox: RefCell<Outbox>,
    /// Released when the outbox has been written.
    memory: RefCell<Vec<Permit>>,
    is_closed: Cell<bool>,
    filled: Notify,
    taken: Notify,
}

/// Counts an open channel in a gauge until it is dropped.
pub(super) struct GaugeEntry<'a>(&'a ShardMetrics, Gauge);

impl<'a, S> Channels<'a, S> {
    pub(super) fn new(
        shard: &'a Rc<Shard>,
        connection: &'a NativeConnection,
        operation: Operation,
        transactional_id: Option<&'a str>,
    ) -> Self {
        Self {
            shard,
            connection,
            user: connection.login().user(),
            operation,
            transactional_id,
            open: RefCell::new(ChannelTable::new()),
            output: Rc::default(),
        }
    }

    /// Adds a channel. Returns `None` if it has been rejected.
    pub(super) fn add(
        &self,
        id: ChannelId,
        log: LogId,
        state: S,
    ) -> Result<Option<Rc<Channel<S>>>, StreamFailure> {
        if id == ChannelId::STREAM || self.open.borrow().get(id).is_some() {
            let reason = format!("channel {} is in use, expected a free number", id.0);
            return Err(DecodeError::Archive(reason).into());
        }
        let admitted = self.check_limits();
        if let Err(rejection) = admitted.and_then(|()| self.authorize(&self.caller_state(), log)) {
            self.output.push_closed(id, rejection);
            return Ok(None);
        }
        let ended = Signal::default();
        let channel = Rc::new(Channel {
            id,
            log,
            ended,
            reason: Cell::new(None),
            state,
        });
        self.open.borrow_mut().insert(id, Rc::clone(&channel));
        self.shard_channels().update(|it| it + 1);
        Ok(Some(channel))
    }

    /// Returns a channel. The client may still refer to one that has ended.
    pub(super) fn get(&self, id: ChannelId) -> Option<Rc<Channel<S>>> {
        let open = self.open.borrow();
        let channel = open.get(id).filter(|it| it.ended.raised().is_none());
        channel.cloned()
    }

    pub(super) fn for_each(&self, mut visit: impl FnMut(&Channel<S>)) {
        self.open.borrow().values().for_each(|it| visit(it));
    }

    /// Sends a channel's last record.
    pub(super) fn remove(&self, id: ChannelId, reason: Rejection) {
        self.open.borrow_mut().remove(id);
        self.shard_channels().update(|it| it - 1);
        self.output.push_closed(id, reason);
    }

    /// Returns the client's identity with the current ACLs.
    pub(super) fn caller_state(&self) -> CallerState {
        CallerState::of(self.shard, self.connection)
    }

    /// Reads the next record, or returns `None` at the end of the stream.
    pub(super) async fn next_record(
        &self,
        reader: &mut StreamReader<'_>,
    ) -> Result<Option<(ChannelId, ChannelRecord)>, StreamFailure> {
        while self.output.outbox.borrow().len() >= MAX_UNWRITTEN_RECORDS {
            self.output.taken.notified().await;
        }
        reader.proceed().await;
        let record = reader.read(|splitter| splitter.record().transpose());
        Ok(record.await?.transpose()?)
    }

    /// Serves the stream until `reading` has ended and all channels are closed.
    pub(super) async fn serve(
        &self,
        reading: impl Future<Output = Result<(), StreamFailure>>,
        work: &ChannelWork<'_>,
        send: &mut SendStream,
        before_write: impl FnMut(),
    ) {
        let serving = async {
            let working = poll_fn(|cx| {
                let _ = work.poll(cx);
                Poll::Pending
            });
            let failure = match or(reading, working).await {
                Ok(()) => None,
                Err(failure) => Some(failure.into_rejection()?),
            };
            if let Some(failure) = &failure {
                self.for_each(|channel| channel.ended.raise(failure.code));
            }
            poll_fn(|cx| work.poll(cx)).await;
            if let Some(failure) = failure {
                self.output.push_closed(ChannelId::STREAM, failure);
            }
            self.output.is_closed.set(true);
            self.output.filled.notify();
            Ok(())
        };
        // Permissions are polled first, so that no record follows a revocation.
        let serving = or(self.end_unauthorized(), serving);
        match try_zip(serving, self.write(send, before_write)).await {
            Ok(_) => finish(send).await,
            Err(AbortReason::Reset(code)) => reset(send, code),
            Err(AbortReason::Disconnected | AbortReason::Drain) => {}
        }
    }

    /// Ends the channels whose permission is revoked. Never returns.
    async fn end_unauthorized<T>(&self) -> T {
        loop {
            self.shard.access().changed().await;
            let state = self.caller_state();
            let mut by_topic = BTreeMap::new();
            self.for_each(|channel| {
                let check = || self.authorize(&state, channel.log).map_err(|it| it.code);
                if let Err(code) = by_topic.entry(channel.log.topic).or_insert_with(check) {
                    channel.ended.raise(*code);
                }
            });
        }
    }

    async fn write(
        &self,
        send: &mut SendStream,
        mut before_write: impl FnMut(),
    ) -> Result<(), AbortReason> {
        let (output, watch) = (&self.output, self.shard.stalls().watch());
        let (mut chunks, mut memory) = (Vec::new(), Vec::new());
        loop {
            while output.outbox.borrow().is_empty() {
                if output.is_closed.get() {
                    return Ok(());
                }
                output.filled.notified().await;
            }
            before_write();
            output.outbox.borrow_mut().take(&mut chunks);
            memory.append(&mut output.memory.borrow_mut());
            output.taken.notify();
            watch.begin(millrace_runtime::now());
            watch.set_memory(HeldMemory::Unbudgeted(chunks.iter().map(Bytes::len).sum()));
            let writing = async {
                for chunk in chunks.drain(..) {
                    let len = chunk.len();
                    send.write_chunk(chunk).await?;
                    watch.record_transferred(len);
                }
                Ok(())
            };
            let stalled = async { Err(AbortReason::Reset(watch.stalled().await)) };
            or(writing, stalled).await?;
            watch.finish();
            memory.clear();
        }
    }

    fn authorize(&self, state: &CallerState, log: LogId) -> Result<(), Rejection> {
        if self.connection.login().user() != self.user {
            let message = "the connection's user has changed since the stream was opened";
            return Err(Rejection::new(ErrorCode::TopicAuthorizationFailed, message));
        }
        let permission = StreamPermission {
            operation: self.operation,
            topic: log.topic,
            transactional_id: self.transactional_id,
        };
        permission.check(self.shard, &state.caller())
    }

    fn check_limits(&self) -> Result<(), Rejection> {
        let (scope, limit) = if self.open.borrow().len() >= MAX_CHANNELS {
            ("stream", MAX_CHANNELS)
        } else if self.shard_channels().get() >= MAX_SHARD_CHANNELS {
            ("shard", MAX_SHARD_CHANNELS)
        } else {
            return Ok(());
        };
        let message = format!("the {scope} has reached its limit of {limit} open partitions");
        Err(Rejection::new(ErrorCode::ThrottlingQuotaExceeded, message))
    }

    fn shard_channels(&self) -> &Cell<usize> {
        &self.shard.service::<NativeConnections>().channels
    }
}

impl<S> Channel<S> {
    pub(super) fn fail(&self, code: ErrorCode, reason: String) {
        self.reason.set(Some(reason.into()));
        self.ended.raise(code);
    }

    /// Waits for [`Self::ended`].
    pub(super) async fn end_reason(&self) -> Rejection {
        let code = self.ended.wait().await;
        Rejection::new(code, String::from(self.reason.take().unwrap_or_default()))
    }
}

impl<S> Drop for Channels<'_, S> {
    fn drop(&mut self) {
        let open = self.open.borrow().len();
        self.shard_channels().update(|it| it - open);
    }
}

impl<'a> ChannelWork<'a> {
    /// Adds work. Only the stream's reader may call this.
    pub(super) fn push(&self, work: impl Future<Output = ()> + 'a) {
        self.0.borrow().push(Box::pin(work));
    }

    /// Advances all work that can proceed. Returns `Ready` if none is left.
    fn poll(&self, cx: &mut std::task::Context<'_>) -> Poll<()> {
        let mut work = self.0.borrow_mut();
        while std::task::ready!(work.poll_next(cx)).is_some() {}
        Poll::Ready(())
    }
}

impl Output {
    pub(super) fn push(&self, id: ChannelId, record: &ChannelRecord) {
        self.edit(|outbox| outbox.push(id, record));
    }

    /// Adds to the outbox, and wakes the writer.
    pub(super) fn edit(&self, edit: impl FnOnce(&mut Outbox)) {
        let mut outbox = self.outbox.borrow_mut();
        if outbox.is_empty() {
            self.filled.notify();
        }
        edit(&mut outbox);
    }

    /// Keeps `memory` until the outbox, which must not be empty, has been written.
    pub(super) fn hold(&self, memory: Permit) {
        self.memory.borrow_mut().push(memory);
    }

    fn push_closed(&self, id: ChannelId, reason: Rejection) {
        self.push(id, &ChannelRecord::Closed(wire_error(reason)));
    }
}

impl StreamFailure {
    /// Returns the error for a record that this kind of stream does not accept from a client.
    pub(super) fn unexpected(record: &ChannelRecord, expected: &str) -> Self {
        let reason = format!("the record is {}, expected {expected}", record.name());
        DecodeError::Archive(reason).into()
    }

    /// Returns the code with which the client is asked to stop sending.
    pub(super) fn code(&self) -> ErrorCode {
        match self {
            Self::Aborted(AbortReason::Reset(code)) => *code,
            Self::Aborted(_) => ErrorCode::NotLeaderOrFollower,
            Self::Malformed(error) => error.code(),
        }
    }

    fn into_rejection(self) -> Result<Rejection, AbortReason> {
        let message = match &self {
            Self::Aborted(AbortReason::Disconnected) => return Err(AbortReason::Disconnected),
            Self::Aborted(AbortReason::Drain) => "the broker is shutting down".to_owned(),
            Self::Aborted(AbortReason::Reset(ErrorCode::CorruptMessage)) => {
                "the stream ends within a record, expected the rest of it".to_owned()
            }
            Self::Aborted(AbortReason::Reset(_)) => String::new(),
            Self::Malformed(error) => error.to_string(),
        };
        Ok(Rejection::new(self.code(), message))
    }
}

impl From<AbortReason> for StreamFailure {
    fn from(reason: AbortReason) -> Self {
        Self::Aborted(reason)
    }
}

impl From<DecodeError> for StreamFailure {
    fn from(error: DecodeError) -> Self {
        Self::Malformed(error)
    }
}

impl<'a> GaugeEntry<'a> {
    pub(super) fn new(shard: &'a Shard, gauge: Gauge) -> Self {
        shard.metrics().increase(gauge, 1);
        Self(shard.metrics(), gauge)
    }
}

impl Drop for GaugeEntry<'_> {
    fn drop(&mut self) {
        self.0.decrease(self.1, 1);
    }
}

/// Runs a stream's reader until it ends or the shard drains.
pub(super) async fn until_drain(
    shard: &Shard,
    reading: impl Future<Output = Result<(), StreamFailure>>,
) -> Result<(), StreamFailure> {
    let draining = async {
        shard.draining().wait().await;
        Err(AbortReason::Drain.into())
    };
    or(reading, draining).await
}
