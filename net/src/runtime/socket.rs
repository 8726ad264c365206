//! A shard's UDP socket.
//!
//! Receiving yields after each [`TimeSlice`], because a constantly readable socket would keep the
//! executor from its rings and so starve disk writes. Sending is limited by [`SendTurns`].
//!
//! A send that finds the buffer full is retried after [`SEND_RETRY`]. glommio can wait for a
//! writable UDP socket only by sending through the ring, which supports neither GSO nor ECN.
//! [`crate::steering::SEND_BUFFER`] holds more than a link drains in that time, so the link stays
//! busy.

use super::arrivals;
use super::counters::{DatagramCounters, add};
use super::receive::{RECEIVE_BATCH, ReceiveBuffers};
use super::send_turns::{SendTurns, Sender};
use super::spin::Spinner;
use super::time_slice::TimeSlice;
use super::wait_estimate::WaitEstimate;
use futures_lite::ready;
use millrace_runtime::Sleep;
use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use std::cell::{Cell, RefCell};
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// Bytes that are received before yielding, however long that takes. A [`TimeSlice`] includes the
/// time of other tasks, so a busy shard would otherwise read one batch per turn, and heartbeats
/// would wait in the socket behind a growing backlog of acknowledgements.
const MIN_RECEIVED_PER_TURN: usize = 512 << 10;

/// The fixed cost of a message, in bytes.
const MESSAGE_COST: usize = 1 << 10;

/// Delay after an unexpected receive error. Such an error (no memory for the ring, a socket in an
/// error state) may repeat immediately and must not cause a busy loop.
const ERROR_BACKOFF: Duration = Duration::from_millis(10);

/// Delay before retrying a send after the send buffer was full.
const SEND_RETRY: Duration = Duration::from_millis(1);

/// One UDP socket of one executor.
pub(crate) struct ShardSocket {
    socket: UdpSocket,
    /// Whether the arrival times of its datagrams are recorded.
    is_listener: bool,
    state: UdpSocketState,
    /// The event to wait for before the next receive.
    waiting: RefCell<Option<WaitEvent>>,
    time_slice: RefCell<TimeSlice>,
    /// The cost of the messages received since the last yield or wait.
    received: Cell<usize>,
    send_turns: Rc<SendTurns>,
    counters: Rc<DatagramCounters>,
    spinner: Spinner,
    /// Estimates the wait for the next datagram after a send or receive.
    wait_estimate: WaitEstimate,
    /// Bytes sent and received since the socket was last found empty.
    transferred_bytes: Cell<usize>,
    /// When a datagram was last sent or received.
    last_active: Cell<Instant>,
    /// Set while the send buffer is full.
    send_blocked_until: Cell<Option<Instant>>,
}

/// A connection's place among those that wait to send.
#[derive(Default)]
pub(crate) struct Writability {
    sender: Rc<Sender>,
    retry: Option<Sleep>,
}

/// The event that an empty socket waits for.
enum WaitEvent {
    Readable(millrace_runtime::Ready),
    Backoff(Sleep),
}

impl WaitEvent {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self {
            Self::Readable(readable) => Pin::new(readable).poll(cx),
            Self::Backoff(pause) => Pin::new(pause).poll(cx),
        }
    }
}

impl ShardSocket {
    /// Creates a socket for outgoing connections, which is polled for `spin` after each datagram.
    ///
    /// # Panics
    /// If called outside a runtime.
    pub(crate) fn new(socket: UdpSocket, spin: Duration) -> io::Result<Self> {
        Ok(Self {
            state: UdpSocketState::new((&socket).into())?,
            socket,
            is_listener: false,
            waiting: RefCell::default(),
            time_slice: RefCell::default(),
            received: Cell::default(),
            send_turns: Rc::default(),
            counters: Rc::default(),
            spinner: Spinner::new(spin),
            wait_estimate: WaitEstimate::new(spin),
            transferred_bytes: Cell::default(),
            last_active: Cell::new(millrace_runtime::now()),
            send_blocked_until: Cell::new(None),
        })
    }

    /// Like [`Self::new`], and records when each datagram has reached the machine.
    pub(crate) fn listener(socket: UdpSocket, spin: Duration) -> io::Result<Self> {
        let mut listener = Self::new(socket, spin)?;
        crate::timestamp::enable(&listener.socket);
        listener.is_listener = true;
        Ok(listener)
    }

    pub(crate) fn counters(&self) -> &Rc<DatagramCounters> {
        &self.counters
    }

    pub(super) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Returns the most datagrams that one send may have.
    pub(crate) fn max_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    pub(crate) fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    /// Returns `Ready` when a connection may call [`Self::send_in_turn`] once.
    pub(crate) fn poll_writable(&self, writer: &mut Writability, cx: &mut Context<'_>) -> Poll<()> {
        ready!(self.send_turns.poll_admit(&writer.sender, cx));
        let Some(until) = self.send_blocked_until.get() else {
            return Poll::Ready(());
        };
        if millrace_runtime::now() < until {
            let timer = writer.retry.get_or_insert_with(|| Sleep::until(until));
            ready!(Pin::new(timer).poll(cx));
        }
        writer.retry = None;
        self.send_blocked_until.set(None);
        Poll::Ready(())
    }

    /// Like [`Self::send`], and charges the connection that was admitted last.
    pub(crate) fn send_in_turn(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.send(transmit)?;
        self.send_turns.charge(transmit.contents.len());
        Ok(())
    }

    /// Fails only if the send buffer is full.
    pub(crate) fn send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = self.state.send((&self.socket).into(), transmit);
        let now = millrace_runtime::now();
        match &sent {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                add(&self.counters.send_blocked, 1);
                self.send_blocked_until.set(Some(now + SEND_RETRY));
            }
            _ => {
                self.last_active.set(now);
                self.record_transfer(transmit.contents.len());
            }
        }
        sent
    }

    /// Receives messages that the caller can keep, and returns their number.
    pub(crate) fn poll_messages(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut ReceiveBuffers,
        metas: &mut [RecvMeta],
    ) -> Poll<usize> {
        self.poll_receive(cx, metas, |metas| buffers.receive(&self.socket, metas))
    }

    /// Receives messages into at least [`RECEIVE_BATCH`] slices. An IPv6 socket reports IPv4 peers
    /// in their mapped form.
    pub(super) fn poll_slices(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<usize> {
        let buffers = &mut buffers[..RECEIVE_BATCH];
        self.poll_receive(cx, metas, |metas| {
            self.state.recv((&self.socket).into(), buffers, metas)
        })
    }

    /// Never fails, because an error would close the endpoint and all its connections.
    fn poll_receive(
        &self,
        cx: &mut Context<'_>,
        metas: &mut [RecvMeta],
        mut receive: impl FnMut(&mut [RecvMeta]) -> io::Result<usize>,
    ) -> Poll<usize> {
        let mut time_slice = self.time_slice.borrow_mut();
        if !(1..MIN_RECEIVED_PER_TURN).contains(&self.received.get())
            && time_slice.poll_proceed(cx).is_pending()
        {
            if self.is_listener {
                arrivals::next_turn();
            }
            self.received.set(0);
            return Poll::Pending;
        }
        let mut waiting = self.waiting.borrow_mut();
        loop {
            if let Some(wait) = &mut *waiting {
                if wait.poll(cx).is_pending() {
                    time_slice.pause();
                    self.received.set(0);
                    return Poll::Pending;
                }
                add(&self.counters.wakeups, 1);
                if self.is_listener {
                    arrivals::expire();
                }
                *waiting = None;
            }
            match receive(metas) {
                Ok(count) => {
                    self.record_received(&metas[..count]);
                    if count < RECEIVE_BATCH {
                        // Asking the ring whether more has arrived is cheaper than another call.
                        *waiting = Some(self.readable());
                    }
                    return Poll::Ready(count);
                }
                Err(error) => *waiting = self.wait_after_error(&error),
            }
        }
    }

    /// Returns the event to wait for after a failed receive.
    fn wait_after_error(&self, error: &io::Error) -> Option<WaitEvent> {
        match error.kind() {
            io::ErrorKind::Interrupted => None,
            io::ErrorKind::WouldBlock => Some(self.readable()),
            _ => {
                add(&self.counters.receive_errors, 1);
                tracing::debug!(%error, "receiving datagrams failed; trying again");
                Some(WaitEvent::Backoff(millrace_runtime::sleep(ERROR_BACKOFF)))
            }
        }
    }

    /// Waits for the next datagram. Spins if one is expected soon and little data was exchanged.
    fn readable(&self) -> WaitEvent {
        if Spinner::is_small_transfer(self.transferred_bytes.take()) {
            let estimate = self.wait_estimate.next().unwrap_or_default();
            self.spinner
                .expect_within(estimate.max(self.spinner.spin()));
        }
        WaitEvent::Readable(millrace_runtime::readable(self.socket.as_raw_fd()))
    }

    fn record_received(&self, metas: &[RecvMeta]) {
        let now = millrace_runtime::now();
        let wait = now.duration_since(self.last_active.replace(now));
        self.wait_estimate.record_wait(wait);
        for meta in metas {
            self.record_transfer(meta.len);
            self.received.update(|it| it + meta.len + MESSAGE_COST);
            add(&self.counters.received, segments(meta) as u64);
        }
    }

    fn record_transfer(&self, len: usize) {
        self.transferred_bytes
            .set(self.transferred_bytes.get() + len);
    }
}

/// Returns the number of datagrams in a received message.
pub(super) fn segments(meta: &RecvMeta) -> usize {
    meta.len.div_ceil(meta.stride.max(1)).max(1)
}

impl std::fmt::Debug for ShardSocket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShardSocket")
            .field("socket", &self.socket)
            .finish_non_exhaustive()
    }
}
