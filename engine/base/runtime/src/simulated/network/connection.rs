//! A simulated connection and its two ends.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;

use super::super::site::{ProcessId, Shared, try_shared};
use super::stream::{Incoming, Outgoing, Pipe};
use super::{OneWayRoute, Packet, REBOOT_TIME, Transport};

/// The reason why a connection ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// This end closed it.
    LocallyClosed,
    /// The peer closed it.
    Closed {
        /// The peer's error code.
        code: u64,
        /// The peer's reason text.
        reason: Bytes,
    },
    /// The idle timeout expired.
    TimedOut,
    /// The peer no longer knows the connection.
    Reset,
}

/// One end of a connection.
#[derive(Clone, Debug)]
pub(super) struct End {
    pub(super) process: ProcessId,
    pub(super) address: SocketAddr,
    /// The authenticated name of this end.
    pub(super) name: Option<Arc<str>>,
}

type Streams = (Arc<Pipe>, Arc<Pipe>);

/// The state shared by both ends.
pub(super) struct Link {
    pub(super) ends: [End; 2],
    pub(super) transport: Transport,
    /// The idle timeout.
    pub(super) timeout: Duration,
    state: Mutex<State>,
    /// The number of data messages sent by each end.
    sent: [AtomicU64; 2],
}

#[derive(Default)]
struct State {
    sides: [Side; 2],
    pipes: Vec<Weak<Pipe>>,
}

#[derive(Default)]
struct Side {
    close_reason: Option<CloseReason>,
    /// Whether this end's process has ended. Nothing that its tasks still send is delivered.
    is_dead: bool,
    /// Streams opened by the peer, as this end's read and write pipes.
    incoming: VecDeque<Streams>,
    waiting: Vec<Waker>,
}

impl Link {
    pub(super) fn new(ends: [End; 2], transport: Transport, timeout: Duration) -> Arc<Self> {
        let mut state = State::default();
        if transport == Transport::Tcp {
            // A TCP connection has one stream, which both ends have from the start.
            let (forward, reverse) = (Arc::<Pipe>::default(), Arc::<Pipe>::default());
            let [caller, callee] = &mut state.sides;
            caller
                .incoming
                .push_back((Arc::clone(&reverse), Arc::clone(&forward)));
            callee.incoming.push_back((forward, reverse));
        }
        Arc::new(Self {
            ends,
            transport,
            timeout,
            state: Mutex::new(state),
            sent: Default::default(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn involves(&self, process: ProcessId) -> bool {
        self.ends.iter().any(|end| end.process == process)
    }

    fn route_from(&self, end: usize) -> OneWayRoute {
        OneWayRoute {
            from: self.ends[end].process,
            to: self.ends[1 - end].process,
        }
    }

    /// Marks the connection as lost for one end, unless it already is.
    fn disconnect(&self, end: usize, reason: CloseReason) {
        let (pipes, waiting) = {
            let mut state = self.state();
            if state.sides[end].close_reason.is_some() {
                return;
            }
            state.sides[end].close_reason = Some(reason);
            state.pipes.retain(|pipe| pipe.strong_count() > 0);
            let pipes: Vec<_> = state.pipes.iter().filter_map(Weak::upgrade).collect();
            (pipes, std::mem::take(&mut state.sides[end].waiting))
        };
        waiting.into_iter().for_each(Waker::wake);
        pipes.iter().for_each(|pipe| pipe.wake_all());
    }

    fn disconnect_after(
        self: &Arc<Self>,
        shared: &Shared,
        time: Duration,
        end: usize,
        reason: CloseReason,
    ) {
        let link = Arc::clone(self);
        let disconnect = Box::new(move |_: &Shared| link.disconnect(end, reason));
        shared.network.after(shared, time, disconnect);
    }

    /// Handles the cut numbered `since` on `route`. If it lasts for the idle timeout, the receiving
    /// end of a QUIC connection times out, and the other end follows one timeout later.
    pub(super) fn handle_cut(self: &Arc<Self>, shared: &Shared, route: OneWayRoute, since: u64) {
        let listening = (0..2).find(|end| self.route_from(1 - end) == route);
        let (Some(end), Transport::Quic) = (listening, self.transport) else {
            return;
        };
        let link = Arc::clone(self);
        let give_up = move |shared: &Shared| {
            if shared.network.is_cut_since(route, since)
                && link.state().sides[end].close_reason.is_none()
            {
                link.disconnect(end, CloseReason::TimedOut);
                link.disconnect_after(shared, link.timeout, 1 - end, CloseReason::TimedOut);
            }
        };
        shared
            .network
            .after(shared, self.timeout, Box::new(give_up));
    }

    /// Handles the termination of the process at one end.
    pub(super) fn handle_process_exit(
        self: &Arc<Self>,
        shared: &Shared,
        process: ProcessId,
        has_power: bool,
    ) {
        for end in (0..2).filter(|end| self.ends[*end].process == process) {
            self.state().sides[end].is_dead = true;
            match (self.transport, has_power) {
                (Transport::Quic, _) => {
                    self.disconnect_after(shared, self.timeout, 1 - end, CloseReason::TimedOut);
                }
                (Transport::Tcp, true) => {
                    let link = Arc::clone(self);
                    self.send(shared, end, move |_| {
                        link.disconnect(1 - end, CloseReason::Reset)
                    });
                }
                (Transport::Tcp, false) => {
                    self.disconnect_after(shared, REBOOT_TIME, 1 - end, CloseReason::Reset)
                }
            }
        }
    }

    /// Sends a message from one end to the other.
    fn send(
        self: &Arc<Self>,
        shared: &Shared,
        from: usize,
        arrival: impl FnOnce(&Shared) + 'static,
    ) {
        let packet = Packet {
            route: self.route_from(from),
            transport: self.transport,
            arrival: Box::new(arrival),
        };
        shared.network.transmit(shared, packet);
    }
}

/// A handle to one end of a connection. The connection closes when the last clone or stream is
/// dropped.
#[derive(Clone)]
pub struct Connection(Arc<ConnectionEnd>);

struct ConnectionEnd {
    link: Arc<Link>,
    end: usize,
}

/// A handle that does not keep the connection open.
#[derive(Clone)]
pub struct WeakConnection(Weak<ConnectionEnd>);

impl WeakConnection {
    /// Returns the connection, if a strong handle still exists.
    #[must_use]
    pub fn upgrade(&self) -> Option<Connection> {
        self.0.upgrade().map(Connection)
    }
}

/// A sender for the direction from the peer to this end.
pub(super) struct ReturnPath(Arc<Link>, usize);

impl ReturnPath {
    pub(super) fn transmit(&self, shared: &Shared, arrival: impl FnOnce(&Shared) + 'static) {
        if !self.0.state().sides[self.1].is_dead {
            self.0.send(shared, self.1, arrival);
        }
    }
}

impl Connection {
    pub(super) fn new(link: Arc<Link>, end: usize) -> Self {
        Self(Arc::new(ConnectionEnd { link, end }))
    }

    /// Returns a handle that does not keep the connection open.
    #[must_use]
    pub fn downgrade(&self) -> WeakConnection {
        WeakConnection(Arc::downgrade(&self.0))
    }

    /// Returns the local address.
    #[must_use]
    pub fn local(&self) -> SocketAddr {
        self.0.link.ends[self.0.end].address
    }

    /// Returns the peer's address.
    #[must_use]
    pub fn peer(&self) -> SocketAddr {
        self.0.link.ends[1 - self.0.end].address
    }

    /// Returns the peer's authenticated name.
    #[must_use]
    pub fn peer_name(&self) -> Option<&str> {
        self.0.link.ends[1 - self.0.end].name.as_deref()
    }

    /// Returns why the connection ended, if it has.
    #[must_use]
    pub fn close_reason(&self) -> Option<CloseReason> {
        self.0.link.state().sides[self.0.end].close_reason.clone()
    }

    /// Returns the number of data messages sent by this end and by the peer.
    #[must_use]
    pub fn message_counts(&self) -> (u64, u64) {
        let sent = |end: usize| self.0.link.sent[end].load(Relaxed);
        (sent(self.0.end), sent(1 - self.0.end))
    }

    /// Waits until the connection ends.
    pub async fn closed(&self) -> CloseReason {
        self.wait_on(|side| side.close_reason.clone()).await
    }

    /// Opens a stream. The peer learns of it with the first bytes.
    ///
    /// # Errors
    /// The connection is lost.
    pub fn open(&self) -> Result<(Outgoing, Incoming), CloseReason> {
        self.close_reason().map_or(Ok(()), Err)?;
        let (forward, reverse) = (Arc::<Pipe>::default(), Arc::<Pipe>::default());
        Ok(self.streams((reverse, forward), false))
    }

    /// Waits for the next stream that the peer opens, or returns the single stream of a TCP
    /// connection.
    ///
    /// # Errors
    /// The connection is lost.
    pub async fn accept(&self) -> Result<(Outgoing, Incoming), CloseReason> {
        let incoming = |side: &mut Side| {
            let incoming = side.incoming.pop_front().map(Ok);
            incoming.or_else(|| side.close_reason.clone().map(Err))
        };
        let streams = self.wait_on(incoming).await?;
        Ok(self.streams(streams, true))
    }

    pub(super) fn streams(
        &self,
        (read, write): Streams,
        is_announced: bool,
    ) -> (Outgoing, Incoming) {
        let pipes = [Arc::downgrade(&read), Arc::downgrade(&write)];
        self.0.link.state().pipes.extend(pipes);
        let outgoing = Outgoing::new(self.clone(), write, Arc::clone(&read), is_announced);
        (outgoing, Incoming::new(self.clone(), read))
    }

    /// Closes the connection and sends the code and reason to the peer.
    pub fn close(&self, code: u64, reason: &[u8]) {
        self.0.close(code, reason);
    }

    async fn wait_on<T>(&self, mut respond: impl FnMut(&mut Side) -> Option<T>) -> T {
        poll_fn(|cx| {
            let mut state = self.0.link.state();
            let side = &mut state.sides[self.0.end];
            if let Some(respond) = respond(side) {
                return Poll::Ready(respond);
            }
            if !side.waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
                side.waiting.push(cx.waker().clone());
            }
            Poll::Pending
        })
        .await
    }

    /// Announces a new stream to the peer, with the peer's read and write pipes.
    pub(super) fn announce(&self, streams: Streams) {
        let (link, other) = (Arc::clone(&self.0.link), 1 - self.0.end);
        self.transmit(move |_| {
            let waiting = {
                let side = &mut link.state().sides[other];
                side.incoming.push_back(streams);
                std::mem::take(&mut side.waiting)
            };
            waiting.into_iter().for_each(Waker::wake);
        });
    }

    /// Sends a message to the peer.
    pub(super) fn transmit(&self, arrival: impl FnOnce(&Shared) + 'static) {
        self.0.link.sent[self.0.end].fetch_add(1, Relaxed);
        self.0.transmit(arrival);
    }

    /// Returns a sender for the direction from the peer to this end.
    pub(super) fn return_path(&self) -> ReturnPath {
        ReturnPath(Arc::clone(&self.0.link), 1 - self.0.end)
    }
}

impl ConnectionEnd {
    fn transmit(&self, arrival: impl FnOnce(&Shared) + 'static) {
        let is_dead = self.link.state().sides[self.end].is_dead;
        // Nothing is sent while the simulation shuts down.
        if let (false, Some(shared)) = (is_dead, try_shared()) {
            self.link.send(&shared, self.end, arrival);
        }
    }

    fn close(&self, code: u64, reason: &[u8]) {
        if self.link.state().sides[self.end].close_reason.is_some() {
            return;
        }
        self.link.disconnect(self.end, CloseReason::LocallyClosed);
        let (link, other) = (Arc::clone(&self.link), 1 - self.end);
        let reason = Bytes::copy_from_slice(reason);
        self.transmit(move |_| link.disconnect(other, CloseReason::Closed { code, reason }));
    }
}

impl Drop for ConnectionEnd {
    fn drop(&mut self) {
        // The two directions of a TCP connection close separately, after their data is delivered.
        if self.link.transport == Transport::Quic {
            self.close(0, b"");
        }
    }
}

impl std::fmt::Debug for WeakConnection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WeakConnection").finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut connection = f.debug_struct("Connection");
        connection
            .field("local", &self.local())
            .field("peer", &self.peer());
        connection.finish_non_exhaustive()
    }
}
