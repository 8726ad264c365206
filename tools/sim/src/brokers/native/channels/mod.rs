//! The client's end of a stream of channels. It panics if the broker violates the protocol:
//! - A channel is opened before it is used, and `Closed` is its last record.
//! - Each `Ack` answers a frame, and a channel that the client closes has all its frames answered.
//! - Frames arrive only while their channel has credit.
//! - A stream is closed only after its open channels.
//! - Neither an answer nor credit is missing for longer than any fault explains.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use bytes::{Bytes, BytesMut};
use millrace_model::ErrorCode;
use millrace_runtime::simulated::network::{Incoming, Outgoing};
use millrace_runtime::{Class, Task, spawn};
use millrace_wire::{
    Ack, Acks, ChannelId, ChannelRecord, ChannelsOpened, ChunkQueue, ConsumeChannelsOpen, Message,
    ProduceChannelsOpen, StreamKind, WireError,
};

use super::{MAX_ACK_TIME, NativeLink, OpenStream, READ_LEN};
use crate::brokers::client::with_timeout;

/// A read of the broker may overdraw a channel's credit by this many bytes and one frame.
const MAX_OVERDRAFT: i64 = 256 << 10;

/// A stream of produce or consume channels. It ends when it and its channels are dropped.
pub(in crate::brokers) struct ChannelStream {
    state: Rc<StreamState>,
    _tasks: [Task<()>; 2],
}

/// A channel. Dropping it closes it.
pub(in crate::brokers) struct Channel {
    stream: Rc<ChannelStream>,
    id: ChannelId,
    state: Rc<Watched<ChannelState>>,
}

/// The end of a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::brokers) struct Closure {
    pub(super) code: ErrorCode,
    /// The number of the last frames that have no `Ack`, and therefore were not appended.
    pub(super) unanswered: usize,
}

/// The credit of a receiver, which it grants again whenever it has used half.
#[derive(Default)]
struct Window {
    len: u32,
    used: Cell<u32>,
}

#[derive(Default)]
struct StreamState {
    channels: RefCell<BTreeMap<ChannelId, Rc<Watched<ChannelState>>>>,
    /// The numbers of closed channels, which are used again at once.
    free_ids: RefCell<Vec<ChannelId>>,
    unsent: Watched<BytesMut>,
    window: Window,
    /// The error with which the broker has closed the whole stream.
    failure: RefCell<Option<WireError>>,
    has_ended: Cell<bool>,
}

#[derive(Default)]
struct ChannelState {
    /// `ProduceOpened` or `ConsumeOpened`.
    opened: Option<ChannelRecord>,
    is_closing: bool,
    closed: Option<ErrorCode>,
    /// The bytes of frames that may still be sent, by either side.
    credit: i64,
    window: Window,
    unanswered: usize,
    acks: VecDeque<Ack>,
    frames: VecDeque<Bytes>,
}

/// A value for whose changes one task can wait.
#[derive(Default)]
struct Watched<T> {
    value: RefCell<T>,
    waker: Cell<Option<Waker>>,
}

impl ChannelStream {
    /// Opens a stream of produce channels with `acks=all`.
    pub(in crate::brokers) async fn for_producers(
        link: &NativeLink,
        transactional_id: Option<String>,
    ) -> Option<Rc<Self>> {
        let open = ProduceChannelsOpen {
            acks: Acks::All,
            transactional_id,
        };
        Self::open(link, StreamKind::ProduceChannels, &open, 0).await
    }

    /// Opens a stream of consume channels that has `window` bytes of credit.
    pub(in crate::brokers) async fn for_consumers(
        link: &NativeLink,
        window: u32,
    ) -> Option<Rc<Self>> {
        let open = ConsumeChannelsOpen {
            reads_uncommitted: false,
        };
        let stream = Self::open(link, StreamKind::ConsumeChannels, &open, window).await?;
        let credit = ChannelRecord::Credit(window);
        stream.state.push(ChannelId::STREAM, &credit);
        Some(stream)
    }

    async fn open(
        link: &NativeLink,
        kind: StreamKind,
        open: &impl Message,
        window: u32,
    ) -> Option<Rc<Self>> {
        let opened = link.open::<ChannelsOpened>(kind, open).await?.ok()?;
        let OpenStream {
            send, recv, rest, ..
        } = opened;
        let state = Rc::new(StreamState {
            window: Window::new(window),
            ..StreamState::default()
        });
        let _tasks = [
            spawn(Class::Foreground, Rc::clone(&state).write(send)),
            spawn(Class::Foreground, Rc::clone(&state).read(recv, rest)),
        ];
        Some(Rc::new(Self { state, _tasks }))
    }

    /// Sends the record that opens a channel.
    pub(super) fn channel(self: &Rc<Self>, open: &ChannelRecord) -> Channel {
        let mut channels = self.state.channels.borrow_mut();
        let free = self.state.free_ids.borrow_mut().pop();
        let id = free.unwrap_or(ChannelId(channels.len() as u32));
        let (stream, state) = (Rc::clone(self), Rc::default());
        channels.insert(id, Rc::clone(&state));
        self.state.push(id, open);
        Channel { stream, id, state }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.state.has_ended.get()
    }
}

impl Channel {
    /// Returns the broker's `ProduceOpened` or `ConsumeOpened` record, or why it refuses.
    pub(super) async fn opened(&self) -> Option<Result<ChannelRecord, ErrorCode>> {
        let response = |it: &mut ChannelState| it.opened.clone().map(Ok).or(it.closed.map(Err));
        self.expect("response to its opening", response).await
    }

    /// Sends a frame once there is credit. Returns `None` if the channel has ended before.
    pub(super) async fn send(&self, frame: &[u8]) -> Option<()> {
        let has_credit = |it: &mut ChannelState| (it.credit > 0).then_some(());
        self.expect("credit", has_credit).await?;
        self.state.value.borrow().closed.is_none().then_some(())?;
        self.send_without_credit(frame);
        Some(())
    }

    /// Returns the next acknowledgement, or `None` if the channel has ended.
    pub(super) async fn ack(&self) -> Option<Ack> {
        self.expect("Ack", |it| it.acks.pop_front()).await
    }

    /// Gives a consume channel `len` bytes of credit, which [`Self::frames`] renews.
    pub(super) fn set_window(&self, len: u32) {
        self.state.value.borrow_mut().window = Window::new(len);
        self.grant(len);
    }

    /// Returns the next frames, or `None` if the channel has ended.
    pub(super) async fn frames(&self) -> Option<Bytes> {
        let frames = self.wait(|it| it.frames.pop_front()).await?;
        let credit = self.state.value.borrow().window.consume(frames.len());
        credit.inspect(|bytes| self.grant(*bytes));
        Some(frames)
    }

    /// Closes the channel unless the broker has done so. Returns `None` if the stream ends first.
    pub(super) async fn close(&self) -> Option<Closure> {
        self.begin_close();
        self.closure().await
    }

    async fn closure(&self) -> Option<Closure> {
        self.expect("Closed record", |it| {
            let (code, unanswered) = (it.closed?, it.unanswered);
            Some(Closure { code, unanswered })
        })
        .await
    }

    fn begin_close(&self) {
        let mut state = self.state.value.borrow_mut();
        if state.closed.is_none() && !std::mem::replace(&mut state.is_closing, true) {
            self.stream.state.push(self.id, &ChannelRecord::Close);
        }
    }

    fn send_without_credit(&self, frame: &[u8]) {
        let mut state = self.state.value.borrow_mut();
        state.credit -= frame.len() as i64;
        state.unanswered += 1;
        self.stream.state.unsent.update(|unsent| {
            ChannelRecord::Frames(frame.len() as u32).put(self.id, unsent);
            unsent.extend_from_slice(frame);
        });
    }

    fn grant(&self, bytes: u32) {
        let mut state = self.state.value.borrow_mut();
        if state.closed.is_none() {
            state.credit += i64::from(bytes);
            let credit = ChannelRecord::Credit(bytes);
            self.stream.state.push(self.id, &credit);
        }
    }

    /// Like [`Self::wait`], for something that the broker owes.
    async fn expect<T>(
        &self,
        description: &str,
        take: impl FnMut(&mut ChannelState) -> Option<T>,
    ) -> Option<T> {
        let result = with_timeout(MAX_ACK_TIME, async { Some(self.wait(take).await) }).await;
        result.unwrap_or_else(|| {
            panic!("a channel got no {description}, although its connection is intact")
        })
    }

    /// Waits until `take` succeeds. Returns `None` if the channel or its stream ends first.
    async fn wait<T>(&self, mut take: impl FnMut(&mut ChannelState) -> Option<T>) -> Option<T> {
        let outcome = |state: &mut ChannelState| match take(state) {
            None => (state.closed.is_some() || self.stream.has_ended()).then_some(None),
            taken => Some(taken),
        };
        self.state.wait(outcome).await
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.begin_close();
    }
}

impl StreamState {
    fn push(&self, id: ChannelId, record: &ChannelRecord) {
        self.unsent.update(|unsent| record.put(id, unsent));
    }

    async fn write(self: Rc<Self>, send: Outgoing) {
        let take = |unsent: &mut BytesMut| (!unsent.is_empty()).then(|| unsent.split());
        while send.write(&self.unsent.wait(take).await).await.is_ok() {}
    }

    async fn read(self: Rc<Self>, recv: Incoming, mut received: ChunkQueue) {
        self.read_records(&recv, &mut received).await;
        self.has_ended.set(true);
        for channel in self.channels.borrow().values() {
            channel.update(|_| ());
        }
    }

    async fn read_records(&self, recv: &Incoming, received: &mut ChunkQueue) -> Option<()> {
        loop {
            let record = ChannelRecord::read(received).expect("the broker sends valid records");
            let Some((id, record)) = record else {
                received.push(recv.read(READ_LEN).await.ok()??);
                continue;
            };
            let len = match record {
                ChannelRecord::Frames(len) => len as usize,
                _ => 0,
            };
            while received.len() < len {
                received.push(recv.read(READ_LEN).await.ok()??);
            }
            self.receive(id, record, received.take_contiguous(len));
            if let Some(bytes) = self.window.consume(len) {
                self.push(ChannelId::STREAM, &ChannelRecord::Credit(bytes));
            }
        }
    }

    fn receive(&self, id: ChannelId, record: ChannelRecord, frames: Bytes) {
        let mut channels = self.channels.borrow_mut();
        let mut failure = self.failure.borrow_mut();
        assert_eq!(*failure, None, "{record:?} follows the end of its stream");
        if let (ChannelId::STREAM, ChannelRecord::Closed(error)) = (id, &record) {
            let is_open = |it: &Rc<Watched<ChannelState>>| it.value.borrow().opened.is_some();
            assert!(
                !channels.values().any(is_open),
                "a stream is closed before its channels: {error:?}"
            );
            *failure = Some(error.clone());
            return;
        }
        let channel = channels.get(&id).cloned();
        let channel = channel.unwrap_or_else(|| panic!("{record:?} is for the free {id:?}"));
        if let ChannelRecord::Closed(_) = record {
            channels.remove(&id);
            self.free_ids.borrow_mut().push(id);
        }
        channel.update(|state| state.receive(record, frames));
    }
}

impl ChannelState {
    fn receive(&mut self, record: ChannelRecord, frames: Bytes) {
        use ChannelRecord::{Closed, ConsumeOpened, Credit, Frames, ProduceOpened};
        match (&self.opened, record) {
            (None, opened @ (ProduceOpened(_) | ConsumeOpened(_))) => self.opened = Some(opened),
            (Some(ProduceOpened(_)), Credit(bytes)) => self.credit += i64::from(bytes),
            (Some(ProduceOpened(_)), ChannelRecord::Ack(ack)) => {
                assert!(self.unanswered > 0, "{ack:?} answers no frame");
                self.unanswered -= 1;
                self.acks.push_back(ack);
            }
            (Some(ConsumeOpened(_)), Frames(len)) => {
                let has_credit = self.window.len > 0 && self.credit > -MAX_OVERDRAFT;
                assert!(has_credit, "frames arrive at a credit of {}", self.credit);
                self.credit -= i64::from(len);
                self.frames.push_back(frames);
            }
            (_, Closed(error)) => {
                assert!(
                    error.code != 0 || self.is_closing && self.unanswered == 0,
                    "a channel ends without an error, unasked or with {} unanswered frames",
                    self.unanswered
                );
                self.closed = Some(ErrorCode::from_i16(error.code));
            }
            (opened, record) => panic!("{record:?} is for a channel that has got {opened:?}"),
        }
    }
}

impl Window {
    fn new(len: u32) -> Self {
        let used = Cell::new(0);
        Self { len, used }
    }

    /// Returns the credit that is due after `len` more bytes.
    fn consume(&self, len: usize) -> Option<u32> {
        self.used.update(|it| it + len as u32);
        (self.used.get() > self.len / 2).then(|| self.used.take())
    }
}

impl<T> Watched<T> {
    fn update(&self, change: impl FnOnce(&mut T)) {
        change(&mut self.value.borrow_mut());
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    async fn wait<R>(&self, mut take: impl FnMut(&mut T) -> Option<R>) -> R {
        poll_fn(|cx| {
            let taken = take(&mut self.value.borrow_mut());
            self.waker.set(taken.is_none().then(|| cx.waker().clone()));
            taken.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

#[cfg(test)]
mod script;
#[cfg(test)]
mod tests;
