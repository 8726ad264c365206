//! Listening and connecting in the simulated network.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_lite::future::or;

use super::super::site::{self, ProcessId, ShardId, Shared, shared};
use super::connection::{Connection, End, Link};
use super::{OneWayRoute, Packet, Transport, address, process_at};
use crate::sleep;

/// The retry interval of a connection attempt.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The first ephemeral port.
const FIRST_EPHEMERAL_PORT: u16 = 32_768;

/// The parameters of a connection attempt.
#[derive(Clone, Debug)]
pub struct Call {
    /// The destination address.
    pub to: SocketAddr,
    /// The destination shard, or `None` for any.
    pub shard: Option<ShardId>,
    /// The transport.
    pub transport: Transport,
    /// The caller's authenticated name.
    pub name: Option<Arc<str>>,
    /// The idle timeout of both ends.
    pub timeout: Duration,
}

/// The reason why a connection attempt failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectError {
    /// No listener is bound to the port.
    Refused,
    /// No process has this address.
    Unreachable,
}

/// The listeners of a simulation.
#[derive(Default)]
pub(super) struct Listeners(RefCell<BTreeMap<Port, Vec<Rc<Queue>>>>);

type Port = (SocketAddr, Transport);

struct Queue {
    process: ProcessId,
    shard: ShardId,
    name: Option<Arc<str>>,
    state: RefCell<(VecDeque<Connection>, Option<Waker>)>,
}

impl Listeners {
    /// Selects the listener for a connection attempt.
    fn find(&self, call: &Call, draw: impl FnOnce(usize) -> usize) -> Option<Rc<Queue>> {
        let listeners = self.0.borrow();
        let bound = listeners.get(&(call.to, call.transport))?;
        match call.shard {
            Some(shard) => bound.iter().find(|queue| queue.shard == shard).cloned(),
            None if bound.is_empty() => None,
            None => Some(Rc::clone(&bound[draw(bound.len())])),
        }
    }

    fn has_listener_at(&self, at: SocketAddr, transport: Transport) -> bool {
        let listeners = self.0.borrow();
        listeners
            .get(&(at, transport))
            .is_some_and(|bound| !bound.is_empty())
    }

    /// Removes all listeners of a process that has ended.
    pub(super) fn remove_process(&self, process: ProcessId) {
        let mut ended = Vec::new();
        for queues in self.0.borrow_mut().values_mut() {
            ended.extend(queues.extract_if(.., |queue| queue.process == process));
        }
    }
}

/// One shard's listener.
pub struct Listener {
    at: SocketAddr,
    transport: Transport,
    queue: Rc<Queue>,
}

/// Listens on a port of this process. Several shards may listen on one port and share its
/// connections. `name` is the listener's authenticated name.
///
/// # Panics
/// If called outside of a simulation.
#[must_use]
pub fn listen(port: u16, transport: Transport, name: Option<Arc<str>>) -> Listener {
    let site_id = site::current_site_id().expect("only a simulated process can listen");
    let at = SocketAddr::new(address(site_id.process), port);
    let queue = Rc::new(Queue {
        process: site_id.process,
        shard: site_id.shard,
        name,
        state: RefCell::default(),
    });
    let shared = shared();
    let mut listeners = shared.network.listeners.0.borrow_mut();
    listeners
        .entry((at, transport))
        .or_default()
        .push(Rc::clone(&queue));
    Listener {
        at,
        transport,
        queue,
    }
}

impl Listener {
    /// Returns the listening address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.at
    }

    /// Waits for the next connection.
    pub async fn accept(&self) -> Connection {
        poll_fn(|cx| {
            let mut state = self.queue.state.borrow_mut();
            match state.0.pop_front() {
                Some(connection) => Poll::Ready(connection),
                None => {
                    state.1 = Some(cx.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let Some(shared) = site::try_shared() else {
            return;
        };
        let mut listeners = shared.network.listeners.0.borrow_mut();
        if let Some(bound) = listeners.get_mut(&(self.at, self.transport)) {
            bound.retain(|queue| !Rc::ptr_eq(queue, &self.queue));
        }
    }
}

/// A slot for a reply. The first reply wins.
struct ReplySlot<T>(RefCell<Slot<T>>);

type Slot<T> = (Option<T>, Option<Waker>);

impl<T> Default for ReplySlot<T> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<T> ReplySlot<T> {
    fn complete(&self, response: T) {
        let waker = {
            let mut state = self.0.borrow_mut();
            state.0.get_or_insert(response);
            state.1.take()
        };
        waker.into_iter().for_each(Waker::wake);
    }

    /// Waits for the reply, or returns `None` after `time`.
    async fn wait_timeout(&self, time: Duration) -> Option<T> {
        let reply = poll_fn(|cx| {
            let mut state = self.0.borrow_mut();
            if state.0.is_some() {
                return Poll::Ready(state.0.take());
            }
            state.1 = Some(cx.waker().clone());
            Poll::Pending
        });
        let timeout = async {
            sleep(time).await;
            None
        };
        or(reply, timeout).await
    }
}

/// Connects to a listener, retrying until the attempt is accepted or refused. With TCP, the peer
/// has its stream immediately.
///
/// # Errors
/// A [`ConnectError`] if the address is invalid or a TCP port has no listener.
///
/// # Panics
/// If called outside of a simulation.
pub async fn connect(call: Call) -> Result<Connection, ConnectError> {
    let site_id = site::current_site_id().expect("only a simulated process can connect");
    let to = process_at(call.to.ip()).ok_or(ConnectError::Unreachable)?;
    let route = OneWayRoute {
        from: site_id.process,
        to,
    };
    let port = FIRST_EPHEMERAL_PORT + u16::try_from(shared().number() % 16_384).unwrap_or(0);
    let local_address = SocketAddr::new(address(site_id.process), port);
    let response = Rc::new(ReplySlot::default());
    let is_accepted = Rc::new(Cell::new(false));
    loop {
        let request = Request {
            route,
            local_address,
            call: call.clone(),
            is_accepted: Rc::downgrade(&is_accepted),
            response: Rc::clone(&response),
        };
        let shared = shared();
        let transport = call.transport;
        let arrival = Box::new(move |shared: &Shared| request.arrive(shared));
        shared.network.transmit(
            &shared,
            Packet {
                route,
                transport,
                arrival,
            },
        );
        if let Some(reply) = response.wait_timeout(RETRY_INTERVAL).await {
            return reply;
        }
    }
}

struct Request {
    route: OneWayRoute,
    local_address: SocketAddr,
    call: Call,
    /// Shared by the retransmissions of one attempt, until the caller gives up.
    is_accepted: Weak<Cell<bool>>,
    response: Rc<ReplySlot<Result<Connection, ConnectError>>>,
}

impl Request {
    fn arrive(self, shared: &Shared) {
        let Self {
            route,
            local_address,
            call,
            is_accepted,
            response,
        } = self;
        let Some(is_accepted) = is_accepted.upgrade().filter(|it| !it.get()) else {
            return;
        };
        let transport = call.transport;
        let reply = |arrival: Box<dyn FnOnce(&Shared)>| {
            let route = route.reversed();
            shared.network.transmit(
                shared,
                Packet {
                    route,
                    transport,
                    arrival,
                },
            );
        };
        let draw = |count| shared.network.random.borrow_mut().usize(..count);
        let Some(queue) = shared.network.listeners.find(&call, draw) else {
            if transport == Transport::Tcp {
                reply(Box::new(move |_| {
                    response.complete(Err(ConnectError::Refused))
                }));
            }
            return;
        };
        is_accepted.set(true);
        let caller = End {
            process: route.from,
            address: local_address,
            name: call.name,
        };
        let callee = End {
            process: route.to,
            address: call.to,
            name: queue.name.clone(),
        };
        let link = Link::new([caller, callee], transport, call.timeout);
        shared
            .network
            .links
            .borrow_mut()
            .push(Arc::downgrade(&link));
        let server = Connection::new(Arc::clone(&link), 1);
        let client = Connection::new(link, 0);
        let waker = {
            let mut state = queue.state.borrow_mut();
            state.0.push_back(server);
            state.1.take()
        };
        waker.into_iter().for_each(Waker::wake);
        reply(Box::new(move |_| response.complete(Ok(client))));
    }
}

/// Probes a port of another process and returns whether it has no listener. Returns `None` if there
/// is no reply within `timeout`.
///
/// # Panics
/// If called outside of a simulation.
pub async fn is_refused(at: SocketAddr, transport: Transport, timeout: Duration) -> Option<bool> {
    let site_id = site::current_site_id().expect("the caller is a simulated process");
    let to = process_at(at.ip())?;
    let route = OneWayRoute {
        from: site_id.process,
        to,
    };
    let response = Rc::new(ReplySlot::default());
    let reply = Rc::clone(&response);
    // The operating system replies even if the process is not running.
    let probe = move |shared: &Shared| {
        let is_rejected = !shared.network.listeners.has_listener_at(at, transport);
        let notify = Box::new(move |_: &Shared| reply.complete(is_rejected));
        send(shared, route.reversed(), notify);
    };
    send(&shared(), route, Box::new(probe));
    response.wait_timeout(timeout).await
}

/// Sends a probe or its reply.
fn send(shared: &Shared, route: OneWayRoute, arrival: Box<dyn FnOnce(&Shared)>) {
    let transport = Transport::Tcp;
    shared.network.transmit(
        shared,
        Packet {
            route,
            transport,
            arrival,
        },
    );
}

impl std::fmt::Debug for Listener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Listener").field(&self.at).finish()
    }
}
