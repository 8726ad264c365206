//! The simulated network: connections between processes, with delays and partitions.
//!
//! Each process has its own [`address`]. Shards [`listen`] and [`connect`] over two transports,
//! which differ in how they handle a silent peer:
//! - [`Transport::Tcp`]: one stream in each direction. The operating system keeps the connection
//!   alive for a paused process and resets it when the process ends.
//! - [`Transport::Quic`]: many streams. A silent peer is detected only by the idle timeout.
//!
//! Lost data is retransmitted, so bytes may be late but are never missing. Data on a cut route
//! waits until the route is restored or the connection times out.
//!
//! Datagrams, congestion and transport overhead are not simulated.

mod connection;
mod listener;
mod stream;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use fastrand::Rng;

use super::clock::Moment;
use super::site::{ProcessId, Shared};
use connection::Link;
use listener::Listeners;

pub use connection::{CloseReason, Connection, WeakConnection};
pub use listener::{Call, ConnectError, Listener, connect, is_refused, listen};
pub use stream::{Incoming, Outgoing, StreamReadError, StreamWriteError};

/// The transport of a connection. See [the module](self) for the differences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transport {
    /// One stream in each direction.
    Tcp,
    /// Many streams, with an idle timeout.
    Quic,
}

/// Network conditions that apply to all connections.
#[derive(Clone, Copy, Debug)]
pub struct NetworkConditions {
    /// The maximum delay without packet loss.
    pub max_delay: Duration,
    /// The number of messages per thousand that are lost and retransmitted.
    pub loss_per_mille: u32,
}

impl Default for NetworkConditions {
    fn default() -> Self {
        Self {
            max_delay: Duration::from_micros(500),
            loss_per_mille: 0,
        }
    }
}

/// The first retransmission delay. It doubles with each further loss.
const RETRANSMISSION_DELAY: Duration = Duration::from_millis(30);

/// Maximum losses of one message.
const MAX_LOSSES: u32 = 5;

/// The time a machine takes to reboot after a power loss and reset unknown connections.
const REBOOT_TIME: Duration = Duration::from_secs(2);

/// Returns the address of a process.
#[must_use]
pub fn address(process: ProcessId) -> IpAddr {
    let [_, high, middle, low] = process.0.to_be_bytes();
    Ipv4Addr::new(10, high, middle, low).into()
}

/// Returns the process that has this address.
fn process_at(address: IpAddr) -> Option<ProcessId> {
    match address {
        IpAddr::V4(address) => {
            let [prefix, high, middle, low] = address.octets();
            (prefix == 10).then(|| ProcessId(u32::from_be_bytes([0, high, middle, low])))
        }
        IpAddr::V6(_) => None,
    }
}

/// A one-way route between two processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct OneWayRoute {
    from: ProcessId,
    to: ProcessId,
}

impl OneWayRoute {
    fn reversed(self) -> Self {
        Self {
            from: self.to,
            to: self.from,
        }
    }
}

/// The action to run when a message arrives.
type Arrival = Box<dyn FnOnce(&Shared)>;

struct Packet {
    route: OneWayRoute,
    transport: Transport,
    arrival: Arrival,
}

/// A scheduled network event.
enum NetworkEvent {
    Packet(Packet),
    /// An event that fires regardless of cuts.
    Timer(Arrival),
}

/// The cuts of a route: complete ones, and those caused by a paused process whose operating system
/// keeps running.
#[derive(Clone, Copy, Debug, Default)]
struct Cuts {
    explicit: u32,
    from_pauses: u32,
    /// Identifies the current cut, so that a timeout can detect whether the route was restored in
    /// between.
    since: u64,
}

impl Cuts {
    fn blocks(self, transport: Transport) -> bool {
        self.explicit > 0 || self.from_pauses > 0 && transport == Transport::Quic
    }
}

/// The state of the simulated network.
pub(super) struct Network {
    random: RefCell<Rng>,
    conditions: Cell<NetworkConditions>,
    due: RefCell<BTreeMap<(Moment, u64), NetworkEvent>>,
    cuts: RefCell<BTreeMap<OneWayRoute, Cuts>>,
    /// Messages that wait on a cut route.
    blocked: RefCell<BTreeMap<OneWayRoute, Vec<Packet>>>,
    links: RefCell<Vec<Weak<Link>>>,
    listeners: Listeners,
}

impl Network {
    pub(super) fn new(random: Rng) -> Self {
        Self {
            random: RefCell::new(random),
            conditions: Cell::default(),
            due: RefCell::default(),
            cuts: RefCell::default(),
            blocked: RefCell::default(),
            links: RefCell::default(),
            listeners: Listeners::default(),
        }
    }

    pub(super) fn set_conditions(&self, conditions: NetworkConditions) {
        self.conditions.set(conditions);
    }

    pub(super) fn next(&self) -> Option<Moment> {
        let due = self.due.borrow();
        due.first_key_value().map(|((at, _), _)| *at)
    }

    pub(super) fn run_due(&self, shared: &Shared) {
        while self.next().is_some_and(|next| next <= shared.now()) {
            let first = self.due.borrow_mut().pop_first();
            match first.map(|(_, event)| event) {
                Some(NetworkEvent::Timer(arrival)) => arrival(shared),
                Some(NetworkEvent::Packet(packet)) => self.arrive(shared, packet),
                None => {}
            }
        }
    }

    fn arrive(&self, shared: &Shared, packet: Packet) {
        let cuts = self.cuts.borrow().get(&packet.route).copied();
        if cuts.unwrap_or_default().blocks(packet.transport) {
            let mut blocked = self.blocked.borrow_mut();
            return blocked.entry(packet.route).or_default().push(packet);
        }
        (packet.arrival)(shared);
    }

    fn delay(&self) -> Duration {
        let (mut random, conditions) = (self.random.borrow_mut(), self.conditions.get());
        let mut delay = conditions.max_delay.mul_f64(random.f64());
        let mut backoff = RETRANSMISSION_DELAY;
        for _ in 0..MAX_LOSSES {
            if random.u32(..1000) >= conditions.loss_per_mille {
                break;
            }
            delay += backoff;
            backoff *= 2;
        }
        delay
    }

    fn transmit(&self, shared: &Shared, packet: Packet) {
        let at = shared.now().after(self.delay());
        let event = NetworkEvent::Packet(packet);
        self.due.borrow_mut().insert((at, shared.number()), event);
    }

    fn after(&self, shared: &Shared, time: Duration, arrival: Arrival) {
        let at = shared.now().after(time);
        let event = NetworkEvent::Timer(arrival);
        self.due.borrow_mut().insert((at, shared.number()), event);
    }

    pub(super) fn cut(&self, shared: &Shared, from: ProcessId, to: ProcessId) {
        self.change(shared, OneWayRoute { from, to }, |cuts| cuts.explicit += 1);
    }

    pub(super) fn heal_cut(&self, shared: &Shared, from: ProcessId, to: ProcessId) {
        let decrement = |cuts: &mut Cuts| cuts.explicit = cuts.explicit.saturating_sub(1);
        self.change(shared, OneWayRoute { from, to }, decrement);
    }

    /// Applies or removes the cuts of a paused process.
    pub(super) fn pause(
        &self,
        shared: &Shared,
        process: ProcessId,
        others: &[ProcessId],
        is_paused: bool,
    ) {
        for other in others.iter().filter(|other| **other != process) {
            let route = OneWayRoute {
                from: process,
                to: *other,
            };
            for route in [route, route.reversed()] {
                self.change(shared, route, |cuts| match is_paused {
                    true => cuts.from_pauses += 1,
                    false => cuts.from_pauses = cuts.from_pauses.saturating_sub(1),
                });
            }
        }
    }

    /// Changes a route's cuts, resends its waiting messages, and starts idle timeouts if it is
    /// newly cut.
    fn change(&self, shared: &Shared, route: OneWayRoute, change: impl FnOnce(&mut Cuts)) {
        let (before, now) = {
            let mut all_cuts = self.cuts.borrow_mut();
            let cuts = all_cuts.entry(route).or_default();
            let before = *cuts;
            change(cuts);
            if !before.blocks(Transport::Quic) {
                cuts.since = shared.number();
            }
            (before, *cuts)
        };
        let waiting = self.blocked.borrow_mut().remove(&route).unwrap_or_default();
        waiting
            .into_iter()
            .for_each(|packet| self.transmit(shared, packet));
        if now.blocks(Transport::Quic) && !before.blocks(Transport::Quic) {
            for link in self.links_of(route.to) {
                link.handle_cut(shared, route, now.since);
            }
        }
    }

    fn is_cut_since(&self, route: OneWayRoute, since: u64) -> bool {
        let cuts = self.cuts.borrow().get(&route).copied().unwrap_or_default();
        cuts.blocks(Transport::Quic) && cuts.since == since
    }

    /// Removes all explicit cuts and restores the default conditions.
    pub(super) fn heal(&self, shared: &Shared) {
        self.conditions.set(NetworkConditions::default());
        let cut: Vec<OneWayRoute> = self.cuts.borrow().keys().copied().collect();
        for route in cut {
            self.change(shared, route, |cuts| cuts.explicit = 0);
        }
    }

    fn links_of(&self, process: ProcessId) -> Vec<Arc<Link>> {
        let mut links = self.links.borrow_mut();
        links.retain(|link| link.strong_count() > 0);
        let alive = links.iter().filter_map(Weak::upgrade);
        alive.filter(|link| link.involves(process)).collect()
    }

    /// Handles the end of a process or its machine. Nothing that its tasks still send is delivered.
    pub(super) fn handle_process_exit(&self, shared: &Shared, process: ProcessId, has_power: bool) {
        self.listeners.remove_process(process);
        for link in self.links_of(process) {
            link.handle_process_exit(shared, process, has_power);
        }
    }
}
