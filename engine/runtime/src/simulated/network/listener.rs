//! How processes reach each other.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_lite::future::or;

use super::super::site::{self, ProcessId, ShardId, Shared, shared};
use super::connection::{Connection, End, Link};
use super::{Parcel, Transport, Way, address, process_at};
use crate::sleep;

/// How long a call waits for an answer before it is repeated.
const REPEATED_AFTER: Duration = Duration::from_millis(200);

/// Ports for who calls begin here.
const FIRST_OWN_PORT: u16 = 32_768;

/// Who is called, and how.
#[derive(Clone, Debug)]
pub struct Call {
    /// Where.
    pub to: SocketAddr,
    /// Which shard there; any, if nobody says it.
    pub shard: Option<ShardId>,
    /// By which transport.
    pub transport: Transport,
    /// Who the caller proves to be.
    pub name: Option<Arc<str>>,
    /// After so long a silence either end gives the connection up.
    pub timeout: Duration,
}

/// Why there is no connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectError {
    /// Nobody listens there.
    Refused,
    /// No process has this address.
    Unreachable,
}

/// Who listens in a world.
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
    /// The shard that a call reaches.
    fn find(&self, call: &Call, draw: impl FnOnce(usize) -> usize) -> Option<Rc<Queue>> {
        let listeners = self.0.borrow();
        let here = listeners.get(&(call.to, call.transport))?;
        match call.shard {
            Some(shard) => here.iter().find(|queue| queue.shard == shard).cloned(),
            None if here.is_empty() => None,
            None => Some(Rc::clone(&here[draw(here.len())])),
        }
    }

    fn is_any_at(&self, at: SocketAddr, transport: Transport) -> bool {
        let listeners = self.0.borrow();
        listeners
            .get(&(at, transport))
            .is_some_and(|here| !here.is_empty())
    }

    /// A process ends, and all that it listens to.
    pub(super) fn end(&self, process: ProcessId) {
        let mut ended = Vec::new();
        for queues in self.0.borrow_mut().values_mut() {
            ended.extend(queues.extract_if(.., |queue| queue.process == process));
        }
    }
}

/// Where connections arrive of one shard.
pub struct Listener {
    at: SocketAddr,
    transport: Transport,
    queue: Rc<Queue>,
}

/// Listens at a port of this process. Several of its shards may, and each gets some of the connections. `name` is who it proves to be.
///
/// # Panics
/// Outside of a world.
#[must_use]
pub fn listen(port: u16, transport: Transport, name: Option<Arc<str>>) -> Listener {
    let place = site::place().expect("a process of a world listens");
    let at = SocketAddr::new(address(place.process), port);
    let queue = Rc::new(Queue {
        process: place.process,
        shard: place.shard,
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
    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.at
    }

    /// The next connection.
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
        if let Some(here) = listeners.get_mut(&(self.at, self.transport)) {
            here.retain(|queue| !Rc::ptr_eq(queue, &self.queue));
        }
    }
}

/// What somebody waits for. The first answer counts.
struct Answer<T>(RefCell<Slot<T>>);

type Slot<T> = (Option<T>, Option<Waker>);

impl<T> Default for Answer<T> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<T> Answer<T> {
    fn give(&self, answer: T) {
        let waker = {
            let mut state = self.0.borrow_mut();
            state.0.get_or_insert(answer);
            state.1.take()
        };
        waker.into_iter().for_each(Waker::wake);
    }

    /// The answer, or `None` after so long a silence.
    async fn heard_within(&self, time: Duration) -> Option<T> {
        let heard = poll_fn(|cx| {
            let mut state = self.0.borrow_mut();
            if state.0.is_some() {
                return Poll::Ready(state.0.take());
            }
            state.1 = Some(cx.waker().clone());
            Poll::Pending
        });
        let silence = async {
            sleep(time).await;
            None
        };
        or(heard, silence).await
    }
}

/// Connects to whoever listens, and waits for that as long as nobody says that there is none. By TCP the other end has a stream at once.
///
/// # Errors
/// [`ConnectError`].
///
/// # Panics
/// Outside of a world.
pub async fn connect(call: Call) -> Result<Connection, ConnectError> {
    let place = site::place().expect("a process of a world connects");
    let to = process_at(call.to.ip()).ok_or(ConnectError::Unreachable)?;
    let way = Way {
        from: place.process,
        to,
    };
    let port = FIRST_OWN_PORT + u16::try_from(shared().number() % 16_384).unwrap_or(0);
    let own = SocketAddr::new(address(place.process), port);
    let answer = Rc::new(Answer::default());
    loop {
        let request = Request {
            way,
            own,
            call: call.clone(),
            answer: Rc::clone(&answer),
        };
        let shared = shared();
        let transport = call.transport;
        let arrival = Box::new(move |shared: &Shared| request.arrive(shared));
        shared.network.carry(
            &shared,
            Parcel {
                way,
                transport,
                arrival,
            },
        );
        if let Some(heard) = answer.heard_within(REPEATED_AFTER).await {
            return heard;
        }
    }
}

struct Request {
    way: Way,
    own: SocketAddr,
    call: Call,
    answer: Rc<Answer<Result<Connection, ConnectError>>>,
}

impl Request {
    fn arrive(self, shared: &Shared) {
        let Self {
            way,
            own,
            call,
            answer,
        } = self;
        if Rc::strong_count(&answer) == 1 {
            // Nobody calls any more.
            return;
        }
        let transport = call.transport;
        let reply = |arrival: Box<dyn FnOnce(&Shared)>| {
            let way = way.back();
            shared.network.carry(
                shared,
                Parcel {
                    way,
                    transport,
                    arrival,
                },
            );
        };
        let draw = |count| shared.network.random.borrow_mut().usize(..count);
        let Some(queue) = shared.network.listeners.find(&call, draw) else {
            if transport == Transport::Tcp {
                reply(Box::new(move |_| answer.give(Err(ConnectError::Refused))));
            }
            return;
        };
        let caller = End {
            process: way.from,
            address: own,
            name: call.name,
        };
        let called = End {
            process: way.to,
            address: call.to,
            name: queue.name.clone(),
        };
        let link = Link::new([caller, called], transport, call.timeout);
        shared
            .network
            .links
            .borrow_mut()
            .push(Arc::downgrade(&link));
        let there = Connection::new(Arc::clone(&link), 1);
        let here = Connection::new(link, 0);
        let waker = {
            let mut state = queue.state.borrow_mut();
            state.0.push_back(there);
            state.1.take()
        };
        waker.into_iter().for_each(Waker::wake);
        reply(Box::new(move |_| answer.give(Ok(here))));
    }
}

/// Asks the system of another process whether somebody listens at a port of it. `None` where nothing answers for a while.
///
/// # Panics
/// Outside of a world.
pub async fn is_refused(at: SocketAddr, transport: Transport, timeout: Duration) -> Option<bool> {
    let place = site::place().expect("a process of a world asks");
    let to = process_at(at.ip())?;
    let way = Way {
        from: place.process,
        to,
    };
    let answer = Rc::new(Answer::default());
    let asked = Rc::clone(&answer);
    // The system answers, whether the process runs or not.
    let ask = move |shared: &Shared| {
        let is_refused = !shared.network.listeners.is_any_at(at, transport);
        let tell = Box::new(move |_: &Shared| asked.give(is_refused));
        send(shared, way.back(), tell);
    };
    send(&shared(), way, Box::new(ask));
    answer.heard_within(timeout).await
}

/// Sends a question to a system, or its answer.
fn send(shared: &Shared, way: Way, arrival: Box<dyn FnOnce(&Shared)>) {
    let transport = Transport::Tcp;
    shared.network.carry(
        shared,
        Parcel {
            way,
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
