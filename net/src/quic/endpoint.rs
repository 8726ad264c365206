//! Receives a socket's datagrams, and creates its connections.
//!
//! After a batch of datagrams, a connection's readers are woken before its driver. The packet that
//! acknowledges the data thus also carries the new credit and any immediate response.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use futures_lite::future::yield_now;
use millrace_runtime::{Class, Task, now, spawn};
use quinn::udp::{self, RecvMeta};
use quinn_proto::{
    self as proto, ClientConfig, ConnectError, ConnectionError, ConnectionEvent, ConnectionHandle,
    DatagramEvent, EcnCodepoint, EndpointConfig, EndpointEvent, ServerConfig, Transmit, VarInt,
};

use super::connection::{Connection, State};
use super::driver;
use super::waiters::Waiters;
use crate::runtime::{RECEIVE_BATCH, ReceiveBuffers, ShardSocket, TimeSlice};
use crate::steering::{Forwarded, Forwarding, Router};
use crate::task_watch::{Work, named};
use crate::transport;

/// A UDP socket with its QUIC connections. It ends when its last clone and connection have ended.
#[derive(Clone)]
pub struct Endpoint {
    shared: Rc<Shared>,
    _receivers: Rc<[Task<()>]>,
}

struct Shared {
    socket: ShardSocket,
    proto: RefCell<proto::Endpoint>,
    connections: RefCell<BTreeMap<ConnectionHandle, Weak<State>>>,
    attempts: RefCell<VecDeque<proto::Incoming>>,
    /// The reason that all connections are given, once the endpoint is closed.
    close_reason: RefCell<Option<Bytes>>,
    /// Where all connections assemble their packets.
    send_buffer: RefCell<Vec<u8>>,
    waiters: Waiters<Event>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Attempt,
    Idle,
}

/// A client's first packet. Dropping it ignores the client, which then tries again.
pub(crate) struct Attempt {
    endpoint: Endpoint,
    incoming: Option<proto::Incoming>,
}

/// The connections that have received datagrams in the current batch. One may be listed twice.
type Receivers = Vec<Rc<State>>;

impl Endpoint {
    /// Starts receiving on the current shard. With a `server` configuration, clients may connect.
    pub(crate) fn start(
        socket: ShardSocket,
        config: EndpointConfig,
        server: Option<ServerConfig>,
        forwarding: Option<Forwarding>,
    ) -> Self {
        let (server, discovers_mtu) = (server.map(Arc::new), !socket.may_fragment());
        let proto = proto::Endpoint::new(Arc::new(config), server, discovers_mtu, None);
        let routes = forwarding.map(|it| it.split(Rc::clone(socket.counters())));
        let shared = Rc::new(Shared {
            socket,
            proto: RefCell::new(proto),
            connections: RefCell::default(),
            attempts: RefCell::default(),
            close_reason: RefCell::default(),
            send_buffer: RefCell::default(),
            waiters: Waiters::default(),
        });
        let (router, forwarded) = routes.unzip();
        let receiver = start_task(Rc::clone(&shared).receive(router));
        let other = forwarded.map(|it| start_task(Rc::clone(&shared).receive_forwarded(it)));
        Self {
            shared,
            _receivers: other.into_iter().chain([receiver]).collect(),
        }
    }

    /// Starts a handshake with a server whose certificate must be valid for `name`. Dropping the
    /// future abandons it.
    ///
    /// # Errors
    /// The address is IPv4-mapped or invalid, or the name or the configuration is invalid.
    pub fn connect(
        &self,
        config: ClientConfig,
        address: SocketAddr,
        name: &str,
    ) -> Result<
        impl Future<Output = Result<transport::Connection, ConnectionError>> + use<>,
        ConnectError,
    > {
        if address.ip().to_canonical() != address.ip() {
            return Err(ConnectError::InvalidRemoteAddress(address));
        }
        let connecting = self.shared.proto().connect(now(), config, address, name);
        Ok(self.add(connecting?))
    }

    /// Waits for the next client. Returns `None` once the endpoint is closed.
    pub(crate) async fn next_attempt(&self) -> Option<Attempt> {
        let shared = &self.shared;
        let next = || match shared.attempts.borrow_mut().pop_front() {
            None => shared.close_reason.borrow().as_ref().map(|_| None),
            incoming => Some(incoming),
        };
        let incoming = shared.waiters.until(Event::Attempt, next).await?;
        Some(Attempt {
            endpoint: self.clone(),
            incoming: Some(incoming),
        })
    }

    /// Returns the number of connections, including those that are handshaking or draining.
    pub(crate) fn open_connections(&self) -> usize {
        self.shared.connections.borrow().len()
    }

    /// Closes all current and future connections, and waits until their peers have had time to
    /// notice.
    pub async fn close(&self, reason: &[u8]) {
        let (shared, reason) = (&self.shared, Bytes::copy_from_slice(reason));
        shared.close_reason.replace(Some(reason.clone()));
        shared.waiters.wake(Event::Attempt);
        for state in shared
            .connections
            .borrow()
            .values()
            .filter_map(Weak::upgrade)
        {
            state.close(VarInt::from_u32(0), reason.clone());
        }
        let is_idle = || (self.open_connections() == 0).then_some(());
        shared.waiters.until(Event::Idle, is_idle).await;
    }

    fn add(
        &self,
        (handle, proto): (ConnectionHandle, proto::Connection),
    ) -> impl Future<Output = Result<transport::Connection, ConnectionError>> + use<> {
        let (state, connections) = (State::new(proto), &self.shared.connections);
        connections
            .borrow_mut()
            .insert(handle, Rc::downgrade(&state));
        if let Some(reason) = &*self.shared.close_reason.borrow() {
            state.close(VarInt::from_u32(0), reason.clone());
        }
        start_task(driver::run(self.clone(), handle, Rc::clone(&state))).detach();
        let connection = Connection::new(state);
        async { connection.established().await.map(transport::from_quic) }
    }

    pub(super) fn handle_event(
        &self,
        handle: ConnectionHandle,
        event: EndpointEvent,
    ) -> Option<ConnectionEvent> {
        if event.is_drained() {
            self.shared.connections.borrow_mut().remove(&handle);
            self.shared.waiters.wake(Event::Idle);
        }
        self.shared.proto().handle_event(handle, event)
    }

    pub(super) fn socket(&self) -> &ShardSocket {
        &self.shared.socket
    }

    pub(super) fn send_buffer(&self) -> RefMut<'_, Vec<u8>> {
        self.shared.send_buffer.borrow_mut()
    }
}

impl Shared {
    fn proto(&self) -> RefMut<'_, proto::Endpoint> {
        self.proto.borrow_mut()
    }

    async fn receive(self: Rc<Self>, router: Option<Router>) {
        let (mut buffers, mut receivers) = (ReceiveBuffers::default(), Receivers::new());
        let mut metas = [RecvMeta::default(); RECEIVE_BATCH];
        loop {
            let count = poll_fn(|cx| self.socket.poll_messages(cx, &mut buffers, &mut metas)).await;
            let now = now();
            for (index, meta) in metas[..count].iter().enumerate() {
                let mut message = buffers.take(index);
                // A message may have datagrams of several connections, and of several shards.
                loop {
                    let datagram = message.split_to(meta.stride.max(1).min(message.len()));
                    if router.as_ref().is_none_or(|it| it.keeps(&datagram, meta)) {
                        self.handle_datagram(now, datagram, meta, &mut receivers);
                    }
                    if message.is_empty() {
                        break;
                    }
                }
            }
            wake(&mut receivers);
            if count == RECEIVE_BATCH {
                // The readers take this batch while it is in the processor's cache.
                yield_now().await;
            }
        }
    }

    async fn receive_forwarded(self: Rc<Self>, forwarded: Forwarded) {
        let (mut time_slice, mut receivers) = (TimeSlice::default(), Receivers::new());
        while let Some((datagram, meta)) = time_slice.wait_for(forwarded.next()).await {
            self.handle_datagram(now(), datagram, &meta, &mut receivers);
            wake(&mut receivers);
            time_slice.proceed().await;
        }
    }

    fn handle_datagram(
        &self,
        now: Instant,
        datagram: BytesMut,
        meta: &RecvMeta,
        receivers: &mut Receivers,
    ) {
        let ecn = meta.ecn.and_then(|it| EcnCodepoint::from_bits(it as u8));
        let mut response = Vec::new();
        let event = self
            .proto()
            .handle(now, meta.addr, meta.dst_ip, ecn, datagram, &mut response);
        match event {
            Some(DatagramEvent::ConnectionEvent(handle, event)) => {
                let state = self
                    .connections
                    .borrow()
                    .get(&handle)
                    .and_then(Weak::upgrade);
                let Some(state) = state else { return };
                state.proto().handle_event(event);
                if receivers.last().is_none_or(|it| !Rc::ptr_eq(it, &state)) {
                    receivers.push(state);
                }
            }
            Some(DatagramEvent::NewConnection(incoming)) => {
                if self.close_reason.borrow().is_some() {
                    let refusal = self.proto().refuse(incoming, &mut response);
                    return self.respond(&refusal, &response);
                }
                self.attempts.borrow_mut().push_back(incoming);
                self.waiters.wake(Event::Attempt);
            }
            Some(DatagramEvent::Response(transmit)) => self.respond(&transmit, &response),
            None => {}
        }
    }

    /// Sends a packet that belongs to no connection.
    fn respond(&self, transmit: &Transmit, bytes: &[u8]) {
        // If the send buffer is full, the peer repeats the packet that caused this one.
        let _ = self.socket.send(&datagrams(transmit, bytes));
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        for incoming in self.attempts.take() {
            self.proto().ignore(incoming);
        }
    }
}

impl Attempt {
    pub(crate) fn remote_address(&self) -> SocketAddr {
        self.incoming().remote_address()
    }

    /// Returns whether the client has shown that it receives at its address.
    pub(crate) fn is_validated(&self) -> bool {
        self.incoming().remote_address_validated()
    }

    /// Asks the client to validate its address first.
    ///
    /// # Panics
    /// If it has done so.
    pub(crate) fn retry(mut self) {
        let (incoming, mut bytes) = (self.take(), Vec::new());
        let retry = self.endpoint.shared.proto().retry(incoming, &mut bytes);
        let retry = retry.expect("an unvalidated address can be sent a retry packet");
        self.endpoint.shared.respond(&retry, &bytes);
    }

    /// Completes the handshake, with `config` instead of the endpoint's if there is one.
    pub(crate) async fn accept(
        mut self,
        config: Option<Arc<ServerConfig>>,
    ) -> Result<transport::Connection, ConnectionError> {
        let (incoming, mut bytes) = (self.take(), Vec::new());
        let shared = &self.endpoint.shared;
        let accepted = shared.proto().accept(incoming, now(), &mut bytes, config);
        let accepted = accepted.map_err(|error| {
            if let Some(response) = &error.response {
                shared.respond(response, &bytes);
            }
            error.cause
        })?;
        let established = self.endpoint.add(accepted);
        established.await
    }

    fn incoming(&self) -> &proto::Incoming {
        self.incoming.as_ref().expect("only a decision takes it")
    }

    fn take(&mut self) -> proto::Incoming {
        self.incoming.take().expect("there is only one decision")
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if let Some(incoming) = self.incoming.take() {
            self.endpoint.shared.proto().ignore(incoming);
        }
    }
}

impl std::fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Endpoint").field(self.socket()).finish()
    }
}

fn wake(receivers: &mut Receivers) {
    receivers.iter().for_each(|it| it.wake_waiters());
    receivers.drain(..).for_each(|it| it.wake_driver());
}

fn start_task(task: impl Future<Output = ()> + 'static) -> Task<()> {
    spawn(Class::Foreground, named(Work::Quic, task))
}

/// Describes the packets that quinn has written to the start of `bytes` for the socket.
pub(super) fn datagrams<'a>(transmit: &Transmit, bytes: &'a [u8]) -> udp::Transmit<'a> {
    let ecn = |it: EcnCodepoint| udp::EcnCodepoint::from_bits(it as u8);
    udp::Transmit {
        destination: transmit.destination,
        ecn: transmit.ecn.and_then(ecn),
        contents: &bytes[..transmit.size],
        segment_size: transmit.segment_size,
        src_ip: transmit.src_ip,
    }
}
