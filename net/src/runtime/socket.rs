//! A shard's UDP socket for quinn.
//!
//! Receiving takes datagrams forwarded by other shards first, then reads the socket. A datagram
//! whose connection id belongs to another shard is forwarded there and removed from the batch.
//!
//! Receiving yields after each [`TimeSlice`], because a constantly readable socket would keep the
//! executor from its rings and so starve disk writes. Sending is limited by [`SendTurns`].
//!
//! A send that finds the buffer full is retried after [`SEND_RETRY`]. glommio can wait for a
//! writable UDP socket only by sending through the ring, which supports neither GSO nor ECN.
//! [`crate::steering::SEND_BUFFER`] holds more than a link drains in that time, so the link stays
//! busy.
//!
//! **Invariant:** a [`Train`] is sent before the task that started it yields, unless the send buffer
//! is full. No datagram therefore waits for a timer or for later data.

use super::arrivals;
use super::counters::{DatagramCounters, add};
use super::receive::receive;
use super::send_turns::{SendTurns, Sender};
use super::spin::Spinner;
use super::thread_bound::ThreadBound;
use super::time_slice::TimeSlice;
use super::train::Train;
use super::wait_estimate::WaitEstimate;
use crate::steering::Route;
use futures_lite::ready;
use millrace_runtime::{Class, Sleep, spawn};
use millrace_wire::MAX_RECEIVED_TRAIN;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use quinn_udp::UdpSocketState;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// Messages per `recvmmsg` call. Each can be a GRO batch of up to 64 KiB. quinn's receive buffer
/// has room for 32, but only the used part becomes resident, so this limits it to 1 MiB per
/// endpoint.
pub(super) const RECEIVE_BATCH: usize = 16;

/// Bytes that are received before yielding, however long that takes. A [`TimeSlice`] includes the
/// time of other tasks, so a busy shard would otherwise read one batch per turn, and heartbeats
/// would wait in the socket behind a growing backlog of acknowledgements.
const MIN_RECEIVED_PER_TURN: usize = 512 << 10;

/// The fixed cost of a message, in bytes.
const MESSAGE_COST: usize = 1 << 10;

/// Number of consecutive batches without a usable datagram after which receiving yields, so that a
/// flood of garbage cannot monopolize the executor.
const EMPTY_BATCHES: usize = 8;

/// Delay after an unexpected receive error. Such an error (no memory for the ring, a socket in an
/// error state) may repeat immediately and must not cause a busy loop.
const ERROR_BACKOFF: Duration = Duration::from_millis(10);

/// Delay before retrying a send after the send buffer was full.
const SEND_RETRY: Duration = Duration::from_millis(1);

thread_local! {
    /// The socket to whose train the running task has added datagrams.
    static UNFLUSHED: Cell<Option<Rc<Inner>>> = const { Cell::new(None) };
}

/// One UDP socket of one executor.
#[derive(Debug)]
pub(crate) struct ShardSocket(ThreadBound<Rc<Inner>>);

/// The form in which an IPv6 socket reports IPv4 peer addresses to quinn.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PeerAddresses {
    /// Plain IPv4, for listeners. The kernel accepts this form when sending.
    Plain,
    /// IPv4-mapped IPv6, for clients, because quinn compares addresses with its own mapped form.
    Mapped,
}

struct Inner {
    socket: UdpSocket,
    peer_addresses: PeerAddresses,
    state: UdpSocketState,
    /// The event to wait for before the next receive.
    waiting: RefCell<Option<WaitEvent>>,
    time_slice: RefCell<TimeSlice>,
    /// The cost of the messages received since the last yield or wait.
    received: Cell<usize>,
    send_turns: Rc<SendTurns>,
    train: RefCell<Train>,
    /// Whether a task is retrying to send the train.
    is_retrying: Cell<bool>,
    route: Option<Route>,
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
    /// # Panics
    /// If called outside a runtime.
    pub(crate) fn new(
        socket: UdpSocket,
        spin: Duration,
        route: Option<Route>,
        counters: Rc<DatagramCounters>,
        peer_addresses: PeerAddresses,
    ) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        if peer_addresses == PeerAddresses::Plain {
            crate::timestamp::enable(&socket);
        }
        let inner = Inner {
            socket,
            peer_addresses,
            state,
            waiting: RefCell::default(),
            time_slice: RefCell::default(),
            received: Cell::default(),
            send_turns: Rc::default(),
            train: RefCell::default(),
            is_retrying: Cell::new(false),
            route,
            counters,
            spinner: Spinner::new(spin),
            wait_estimate: WaitEstimate::new(spin),
            transferred_bytes: Cell::default(),
            last_active: Cell::new(millrace_runtime::now()),
            send_blocked_until: Cell::new(None),
        };
        Ok(Self(ThreadBound::new(Rc::new(inner))))
    }
}

/// Wraps a task of quinn, so that the trains that it starts are completed and sent.
pub(super) fn joining_transmits(
    mut task: impl Future<Output = ()> + Unpin,
) -> impl Future<Output = ()> {
    poll_fn(move |cx| {
        let mut outcome = Pin::new(&mut task).poll(cx);
        if let Some(socket) = UNFLUSHED.take() {
            // A connection yields after two full transmits, which are half a train.
            if outcome.is_pending() && socket.train.borrow().is_open() {
                outcome = Pin::new(&mut task).poll(cx);
            }
            socket.flush_or_retry();
            // This is another socket if the endpoint was bound again.
            if let Some(socket) = UNFLUSHED.take() {
                socket.flush_or_retry();
            }
        }
        outcome
    })
}

impl AsyncUdpSocket for ShardSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(SendPoller {
            socket: self,
            sender: ThreadBound::new(Rc::default()),
            retry: ThreadBound::new(None),
        })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        Inner::try_send(&self.0, transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_recv(cx, buffers, metas).map(Ok)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.0.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        MAX_RECEIVED_TRAIN.min(self.0.state.gro_segments())
    }

    fn may_fragment(&self) -> bool {
        self.0.state.may_fragment()
    }
}

impl Inner {
    fn try_send(self: &Rc<Self>, transmit: &Transmit<'_>) -> io::Result<()> {
        let mut train = self.train.borrow_mut();
        let mut is_joined = train.try_push(transmit);
        if !is_joined {
            train.flush(|it| self.send(it))?;
            is_joined = train.try_push(transmit);
        }
        match is_joined {
            true => UNFLUSHED.set(Some(Rc::clone(self))),
            false => self.send(transmit)?,
        }
        self.send_turns.charge(transmit.contents.len());
        Ok(())
    }

    /// Sends the train now or, if the send buffer is full, later. quinn counts it as sent, so
    /// dropping it would look like congestion.
    fn flush_or_retry(self: &Rc<Self>) {
        if self.flush().is_ok() || self.is_retrying.replace(true) {
            return;
        }
        let socket = Rc::downgrade(self);
        let retrying = async move {
            loop {
                millrace_runtime::sleep(SEND_RETRY).await;
                let Some(socket) = socket.upgrade() else {
                    return;
                };
                if socket.flush().is_ok() {
                    return socket.is_retrying.set(false);
                }
            }
        };
        spawn(Class::Foreground, retrying).detach();
    }

    fn flush(&self) -> io::Result<()> {
        self.train.borrow_mut().flush(|it| self.send(it))
    }

    /// Fails only if the send buffer is full.
    fn send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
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

    /// Fills `buffers`. Never fails, because an error would close the endpoint and all its
    /// connections.
    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<usize> {
        let is_listener = self.peer_addresses == PeerAddresses::Plain;
        let mut time_slice = self.time_slice.borrow_mut();
        if !(1..MIN_RECEIVED_PER_TURN).contains(&self.received.get())
            && time_slice.poll_proceed(cx).is_pending()
        {
            if is_listener {
                arrivals::next_turn();
            }
            self.received.set(0);
            return Poll::Pending;
        }
        let mut waiting = self.waiting.borrow_mut();
        let mut empty_batches = 0;
        while empty_batches < EMPTY_BATCHES {
            if let Some(count) = self.take_forwarded(cx, buffers, metas) {
                self.count_received(&metas[..count]);
                return Poll::Ready(count);
            }
            if let Some(wait) = &mut *waiting {
                if wait.poll(cx).is_pending() {
                    time_slice.pause();
                    self.received.set(0);
                    return Poll::Pending;
                }
                add(&self.counters.wakeups, 1);
                if is_listener {
                    arrivals::expire();
                }
                *waiting = None;
            }
            let batch = buffers.len().min(RECEIVE_BATCH);
            let received = match is_listener {
                true => receive(&self.socket, &mut buffers[..batch], metas),
                false => self
                    .state
                    .recv((&self.socket).into(), &mut buffers[..batch], metas),
            };
            match received {
                Ok(count) => {
                    self.record_arrival(millrace_runtime::now());
                    self.record_transfer(metas[..count].iter().map(|meta| meta.len).sum());
                    self.count_received(&metas[..count]);
                    if count < batch {
                        // Asking the ring whether more has arrived is cheaper than another call.
                        *waiting = Some(self.readable());
                    }
                    match self.retain_local(buffers, metas, count) {
                        0 => empty_batches += 1,
                        retained => return Poll::Ready(retained),
                    }
                }
                Err(error) => *waiting = self.wait_after_error(&error),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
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

    fn count_received(&self, metas: &[RecvMeta]) {
        let cost: usize = metas.iter().map(|meta| meta.len + MESSAGE_COST).sum();
        self.received.set(self.received.get() + cost);
    }

    fn record_transfer(&self, len: usize) {
        self.transferred_bytes
            .set(self.transferred_bytes.get() + len);
    }

    /// Updates the wait estimate when datagrams arrive.
    fn record_arrival(&self, now: Instant) {
        let before = self.last_active.replace(now);
        self.wait_estimate.record_wait(now.duration_since(before));
    }

    fn take_forwarded(
        &self,
        cx: &Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Option<usize> {
        let inbox = &self.route.as_ref()?.inbox;
        inbox.register_waker(cx.waker());
        let count = inbox.take(buffers, metas);
        (count > 0).then_some(count)
    }

    /// Counts the received datagrams, forwards those of other shards and compacts the batch.
    /// Returns the number of remaining messages.
    fn retain_local(
        &self,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
        count: usize,
    ) -> usize {
        let datagrams = metas[..count]
            .iter()
            .map(|meta| segments(meta) as u64)
            .sum();
        add(&self.counters.received, datagrams);
        let Some(route) = &self.route else {
            return count;
        };
        let mut retained = 0;
        for at in 0..count {
            metas[at].len = route
                .peers
                .retain_local(&mut buffers[at], &metas[at], &self.counters);
            if metas[at].len > 0 {
                buffers.swap(retained, at);
                metas.swap(retained, at);
                retained += 1;
            }
        }
        retained
    }
}

/// Returns the number of datagrams in a received message.
pub(super) fn segments(meta: &RecvMeta) -> usize {
    meta.len.div_ceil(meta.stride.max(1)).max(1)
}

impl std::fmt::Debug for Inner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inner")
            .field("socket", &self.socket)
            .finish_non_exhaustive()
    }
}

/// A connection's view of whether the socket can be written.
#[derive(Debug)]
struct SendPoller {
    socket: Arc<ShardSocket>,
    sender: ThreadBound<Rc<Sender>>,
    retry: ThreadBound<Option<Sleep>>,
}

impl UdpPoller for SendPoller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.socket.0.send_turns.poll_admit(&self.sender, cx));
        let Some(until) = self.socket.0.send_blocked_until.get() else {
            return Poll::Ready(Ok(()));
        };
        let now = millrace_runtime::now();
        if now < until {
            let timer = self.retry.get_or_insert_with(|| Sleep::until(until));
            ready!(Pin::new(timer).poll(cx));
        }
        *self.retry = None;
        self.socket.0.send_blocked_until.set(None);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use millrace_runtime::Kind;

    use super::*;

    #[test]
    fn the_transmits_of_two_polls_are_sent_together() {
        const LEN: usize = 12_000;
        let [server, client] = ["127.0.0.1:0"; 2].map(|it| UdpSocket::bind(it).unwrap());
        let receiver = UdpSocketState::new((&server).into()).unwrap();
        server.set_nonblocking(false).unwrap();
        server
            .set_read_timeout(Some(Duration::from_secs(60)))
            .unwrap();
        let destination = server.local_addr().unwrap();
        let sending = async move {
            let (spin, addresses) = (Duration::ZERO, PeerAddresses::Mapped);
            let socket = ShardSocket::new(client, spin, None, Rc::default(), addresses).unwrap();
            let mut fillers = 0..5_u8;
            let connection = poll_fn(|cx| {
                for filler in fillers.by_ref().take(2) {
                    let transmit = Transmit {
                        destination,
                        ecn: None,
                        contents: &[filler; LEN],
                        segment_size: Some(1200),
                        src_ip: None,
                    };
                    socket.try_send(&transmit).unwrap();
                }
                if fillers.start == fillers.end {
                    return Poll::Ready(());
                }
                cx.waker().wake_by_ref();
                Poll::Pending
            });
            joining_transmits(connection).await;
        };
        millrace_runtime::run(Kind::Uring, sending).unwrap();
        for fillers in [0..4_u8, 4..5] {
            let (mut bytes, mut metas) = (vec![0; 1 << 16], [RecvMeta::default()]);
            receiver
                .recv(
                    (&server).into(),
                    &mut [IoSliceMut::new(&mut bytes)],
                    &mut metas,
                )
                .unwrap();
            let expected: Vec<u8> = fillers.flat_map(|filler| [filler; LEN]).collect();
            assert_eq!((metas[0].len, metas[0].stride), (expected.len(), 1200));
            assert!(bytes.starts_with(&expected));
        }
    }
}
