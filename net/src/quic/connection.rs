//! A connection's state, and the handle with which tasks use it.

use std::any::Any;
use std::cell::{Cell, RefCell, RefMut};
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::Waker;

use bytes::Bytes;
use quinn_proto::crypto::ExportKeyingMaterialError;
use quinn_proto::{
    self as proto, ConnectionError, ConnectionStats, Dir, StreamEvent, StreamId, VarInt,
};

use super::streams::{RecvStream, SendStream};
use super::waiters::Waiters;

/// A QUIC connection on the current shard. It is closed when its last clone and stream are dropped.
#[derive(Clone, Debug)]
pub struct Connection(Rc<Owner>);

#[derive(Debug)]
struct Owner(Rc<State>);

/// What the handles, the driver and the endpoint share.
pub(super) struct State {
    proto: RefCell<proto::Connection>,
    pub(super) waiters: Waiters<Event>,
    is_established: Cell<bool>,
    close_reason: RefCell<Option<ConnectionError>>,
    /// The driver's waker, unless it has been woken.
    pub(super) driver: Cell<Option<Waker>>,
}

/// What a task can wait for. The end of the connection wakes all tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    Readable(StreamId),
    Writable(StreamId),
    /// The peer has received or stopped the whole stream.
    Stopped(StreamId),
    StreamOpened,
    StreamAvailable,
    Established,
    Closed,
}

impl State {
    pub(super) fn new(proto: proto::Connection) -> Rc<Self> {
        Rc::new(Self {
            proto: RefCell::new(proto),
            waiters: Waiters::default(),
            is_established: Cell::new(false),
            close_reason: RefCell::new(None),
            driver: Cell::new(None),
        })
    }

    pub(super) fn proto(&self) -> RefMut<'_, proto::Connection> {
        self.proto.borrow_mut()
    }

    /// Changes the state in a way that the peer may have to learn of.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut proto::Connection) -> T) -> T {
        let result = change(&mut self.proto());
        self.wake_driver();
        result
    }

    pub(super) fn wake_driver(&self) {
        self.driver.take().into_iter().for_each(Waker::wake);
    }

    /// Wakes the tasks whose events have occurred.
    pub(super) fn wake_waiters(&self) {
        let next = || self.proto().poll();
        while let Some(event) = next() {
            let wake = |event| self.waiters.wake(event);
            match event {
                proto::Event::Stream(StreamEvent::Readable { id }) => wake(Event::Readable(id)),
                proto::Event::Stream(StreamEvent::Writable { id }) => wake(Event::Writable(id)),
                proto::Event::Stream(StreamEvent::Finished { id }) => wake(Event::Stopped(id)),
                proto::Event::Stream(StreamEvent::Stopped { id, .. }) => {
                    wake(Event::Stopped(id));
                    wake(Event::Writable(id));
                }
                proto::Event::Stream(StreamEvent::Opened { .. }) => wake(Event::StreamOpened),
                proto::Event::Stream(StreamEvent::Available { .. }) => wake(Event::StreamAvailable),
                proto::Event::Connected => {
                    self.is_established.set(true);
                    wake(Event::Established);
                }
                proto::Event::ConnectionLost { reason } => self.end(reason),
                proto::Event::HandshakeDataReady
                | proto::Event::DatagramReceived
                | proto::Event::DatagramsUnblocked => {}
            }
        }
    }

    pub(super) fn close(&self, code: VarInt, reason: Bytes) {
        self.change(|proto| proto.close(millrace_runtime::now(), code, reason));
        self.end(ConnectionError::LocallyClosed);
    }

    pub(super) fn close_reason(&self) -> Option<ConnectionError> {
        self.close_reason.borrow().clone()
    }

    fn end(&self, reason: ConnectionError) {
        self.close_reason.replace(Some(reason));
        self.waiters.wake_all();
    }
}

impl Connection {
    pub(super) fn new(state: Rc<State>) -> Self {
        Self(Rc::new(Owner(state)))
    }

    pub(super) fn state(&self) -> &State {
        &self.0.0
    }

    /// Waits for the end of the handshake.
    pub(super) async fn established(self) -> Result<Self, ConnectionError> {
        let state = self.state();
        let outcome = || match state.is_established.get() {
            true => Some(Ok(())),
            false => state.close_reason().map(Err),
        };
        state.waiters.until(Event::Established, outcome).await?;
        Ok(self)
    }

    /// Opens a bidirectional stream, once the peer permits another.
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn open_bi(&self) -> Result<(SendStream, RecvStream), ConnectionError> {
        let state = self.state();
        let open = || match state.close_reason() {
            Some(reason) => Some(Err(reason)),
            None => state.proto().streams().open(Dir::Bi).map(Ok),
        };
        let id = state.waiters.until(Event::StreamAvailable, open).await?;
        Ok(self.halves(id))
    }

    /// Accepts the next stream that the peer has opened, also after the connection has closed.
    ///
    /// # Errors
    /// The connection is closed, and no stream is left.
    pub async fn accept_bi(&self) -> Result<(SendStream, RecvStream), ConnectionError> {
        let state = self.state();
        let accept = || {
            let accepted = state.proto().streams().accept(Dir::Bi);
            accepted.map(Ok).or_else(|| state.close_reason().map(Err))
        };
        let id = state.waiters.until(Event::StreamOpened, accept).await?;
        // The peer may get credit for another stream.
        state.wake_driver();
        Ok(self.halves(id))
    }

    fn halves(&self, id: StreamId) -> (SendStream, RecvStream) {
        let send = SendStream::new(self.clone(), id);
        (send, RecvStream::new(self.clone(), id))
    }

    /// Closes the connection immediately. Data that has not been sent is lost.
    pub fn close(&self, code: VarInt, reason: &[u8]) {
        self.state().close(code, Bytes::copy_from_slice(reason));
    }

    /// Waits until the connection is closed.
    pub async fn closed(&self) -> ConnectionError {
        let waiters = &self.state().waiters;
        waiters.until(Event::Closed, || self.close_reason()).await
    }

    /// Returns the reason the connection closed, or `None` if it is open.
    #[must_use]
    pub fn close_reason(&self) -> Option<ConnectionError> {
        self.state().close_reason()
    }

    /// Returns the connection's statistics.
    #[must_use]
    pub fn stats(&self) -> ConnectionStats {
        self.state().proto().stats()
    }

    /// Returns the peer's current address.
    #[must_use]
    pub fn remote_address(&self) -> SocketAddr {
        self.state().proto().remote_address()
    }

    /// Returns the certificates that the peer has presented, as a `Vec<CertificateDer>`.
    pub(crate) fn peer_identity(&self) -> Option<Box<dyn Any>> {
        self.state().proto().crypto_session().peer_identity()
    }

    /// Exports a TLS key that only the two ends know.
    ///
    /// # Errors
    /// `output` is too long.
    pub fn export_keying_material(
        &self,
        output: &mut [u8],
        label: &[u8],
        context: &[u8],
    ) -> Result<(), ExportKeyingMaterialError> {
        let proto = self.state().proto();
        let session = proto.crypto_session();
        session.export_keying_material(output, label, context)
    }

    /// Returns an id that is unique among live connections.
    #[must_use]
    pub fn stable_id(&self) -> usize {
        Rc::as_ptr(&self.0).addr()
    }

    /// Sets the maximum number of unacknowledged bytes that this side may send.
    pub fn set_send_window(&self, bytes: u64) {
        self.state().change(|it| it.set_send_window(bytes));
    }

    /// Sets the maximum number of unread bytes across all streams.
    pub fn set_receive_window(&self, bytes: VarInt) {
        self.state().change(|it| it.set_receive_window(bytes));
    }

    /// Sets the maximum number of concurrent streams that the peer may open.
    pub fn set_max_concurrent_bi_streams(&self, count: VarInt) {
        self.state()
            .change(|it| it.set_max_concurrent_streams(Dir::Bi, count));
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        if !self.0.proto().is_closed() {
            self.0.close(VarInt::from_u32(0), Bytes::new());
        }
    }
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State").finish_non_exhaustive()
    }
}
