//! Accepts connections on a shard, enforces connection limits, and closes idle connections.

mod served;
mod usage;

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_lite::future::or;
use millrace_config::config::ByteSize;
use millrace_net::task_watch::{Work, named};
use millrace_net::{TcpAcceptor, TcpConnection, TimeSlice};
use millrace_operations::operations::wait_until_secured;
use millrace_replication::cluster::Cluster;
use millrace_runtime::sleep;
use millrace_shard::metrics::{Counter, Gauge};
use millrace_shard::notice::Notify;
use millrace_shard::shard::Shard;
use millrace_shard::shard::endpoints::ConnectionLimit;
use millrace_storage::disk::files::Shortages;

use super::connection::{Connection, Handoff, MovingConnection};
use super::socket_buffers::{BufferShare, SocketBuffers};
use super::{issuer, openness};
use crate::KafkaShard;
pub(crate) use served::{ServedListener, TlsMismatch};
use usage::ListenerSlot;
pub use usage::ListenerUsage;

/// Pause after a failed `accept`, for example when file descriptors run out. The client stays in
/// the backlog, so an immediate retry would be a busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long clients wait in the backlog of a broker that has not joined its cluster.
const MAX_JOIN_WAIT: Duration = Duration::from_secs(10);

/// Maximum delay before closing a connection whose address exceeds its connection rate.
const MAX_REJECTION_DELAY: Duration = Duration::from_secs(1);

/// Idle checks per idle timeout. An idle connection is closed at most an eighth of the timeout
/// late.
const IDLE_CHECKS: u32 = 8;

/// Minimum interval between idle checks.
const MIN_IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Serves the Kafka protocol until the shard drains. Each acceptor comes with the index of its
/// listener. Call this even without listeners, because the other protocols need the token keys.
pub fn serve(shard: &Rc<Shard>, acceptors: Vec<(usize, TcpAcceptor)>) {
    let connections = Rc::clone(shard.service::<KafkaShard>().connections());
    let shards = u64::from(shard.shards().get());
    // `max.connections` is dynamic, so it is checked for each connection instead of here.
    let max = millrace_config::checks::kafka_connections(&shard.config(), shards, usize::MAX);
    connections.limit.set(max);
    for (index, acceptor) in acceptors {
        let listener = Rc::clone(shard.service::<KafkaShard>().listener(index));
        shard.spawn(accept(Rc::clone(shard), listener, acceptor));
    }
    shard.spawn(close_idle(Rc::clone(shard), connections));
    if shard.id().0 == 0 {
        shard.spawn(openness::log_changes(Rc::clone(shard)));
        shard.spawn(issuer::maintain_keys(Rc::clone(shard)));
    }
}

/// The connections of a shard.
#[derive(Default)]
pub struct Connections {
    connections: RefCell<Vec<Weak<Connection>>>,
    open: Cell<usize>,
    /// The number of open connections accepted here, including those that moved to other shards.
    permits: Arc<AtomicUsize>,
    /// The limit imposed by available file descriptors. Connections above it or above
    /// `max.connections` are closed at once.
    limit: Cell<usize>,
    buffers: SocketBuffers,
    first_opened: Notify,
}

/// A slot in the connection limits of the accepting shard and of the listener. It is released on
/// drop, on any shard.
pub(crate) struct ConnectionPermit {
    permits: Arc<AtomicUsize>,
    buffers: Option<BufferShare>,
    _listener: ListenerSlot,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.permits.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Connections {
    fn permit(
        &self,
        listener: &ServedListener,
        requested_limit: usize,
        buffers: Option<ByteSize>,
    ) -> Result<ConnectionPermit, ConnectionLimit> {
        // Allow at least one connection, so that a limit of 0 can be reverted.
        let limit = requested_limit.max(1).min(self.limit.get());
        if self.permits.load(Ordering::Relaxed) >= limit {
            return Err(match self.limit.get() < requested_limit {
                true => ConnectionLimit::OpenFiles,
                false => ConnectionLimit::Kafka,
            });
        }
        let slot = listener.take_slot().ok_or(ConnectionLimit::Listener)?;
        self.permits.fetch_add(1, Ordering::Relaxed);
        Ok(ConnectionPermit {
            permits: Arc::clone(&self.permits),
            buffers: buffers.map(|budget| self.buffers.share(budget.as_usize(), limit)),
            _listener: slot,
        })
    }

    fn add(&self, connection: &Rc<Connection>) {
        let mut connections = self.connections.borrow_mut();
        if connections.len() == connections.capacity() {
            connections.retain(|connection| connection.strong_count() > 0);
        }
        connections.push(Rc::downgrade(connection));
        self.open.set(self.open.get() + 1);
        if self.open.get() == 1 {
            self.first_opened.notify();
        }
    }

    /// Returns all connections, including some that have ended.
    pub(super) fn all(&self) -> Vec<Weak<Connection>> {
        self.connections.borrow().clone()
    }

    /// Closes the connections of deleted users.
    pub(super) fn close_revoked(&self, users: &Cluster) {
        let connections = self.connections.borrow();
        let revoked = connections.iter().filter_map(Weak::upgrade);
        for connection in revoked.filter(|connection| connection.is_revoked(users)) {
            connection.end();
        }
    }

    /// Closes connections that have had traffic. Silent ones stay open, because other brokers use
    /// them to monitor this process.
    pub(super) fn close_used(&self) {
        let connections = self.connections.borrow();
        let open = connections.iter().filter_map(Weak::upgrade);
        for connection in open.filter(|connection| connection.has_traffic()) {
            connection.end();
        }
    }

    async fn wait_until_non_empty(&self) {
        loop {
            let opened = self.first_opened.notified();
            if self.open.get() > 0 {
                return;
            }
            opened.await;
        }
    }
}

async fn accept(shard: Rc<Shard>, listener: Rc<ServedListener>, acceptor: TcpAcceptor) {
    // Kafka clients treat metadata as complete and a failed login as final, so they wait in the
    // backlog until the broker has joined the cluster and has its users, ACLs and token keys.
    let secured = async {
        or(shard.joined().wait(), close_waiting_clients(&acceptor)).await;
        wait_until_secured(&shard).await;
    };
    or(secured, shard.draining().wait()).await;
    let mut time_slice = TimeSlice::default();
    loop {
        time_slice.proceed().await;
        let accepted = async {
            let accepted = acceptor.accept().await;
            if accepted.is_ok()
                && let Some(delay) = listener.creation_delay(shard.quotas().connection_burst())
            {
                // Further clients wait in the backlog meanwhile, as in Kafka.
                sleep(delay).await;
            }
            Some(accepted)
        };
        let draining = async {
            shard.draining().wait().await;
            None
        };
        match time_slice.wait_for(or(draining, accepted)).await {
            Some(Ok(socket)) => admit(&shard, &listener, socket),
            Some(Err(error)) => {
                Shortages::record(&error);
                millrace_log::warn!(%error, "accepting a Kafka connection failed");
                sleep(ACCEPT_PAUSE).await;
            }
            None => return,
        }
    }
}

/// Closes all connections after [`MAX_JOIN_WAIT`], so that their clients try another broker. Never
/// returns.
async fn close_waiting_clients(acceptor: &TcpAcceptor) {
    sleep(MAX_JOIN_WAIT).await;
    let mut time_slice = TimeSlice::default();
    loop {
        time_slice.proceed().await;
        if time_slice.wait_for(acceptor.accept()).await.is_err() {
            sleep(ACCEPT_PAUSE).await;
        }
    }
}

fn admit(shard: &Rc<Shard>, listener: &ServedListener, socket: TcpConnection) {
    let metrics = shard.metrics();
    let requested_limit = shard.connections_limit();
    let buffers = shard.config().budgets.buffers;
    let connections = shard.service::<KafkaShard>().connections();
    let permit = match connections.permit(listener, requested_limit, buffers) {
        Ok(permit) => permit,
        Err(limit) => {
            shard.refuse_connection(limit, socket.peer().ip());
            millrace_log::debug!(listener = listener.name(), peer = %socket.peer(), ?limit, "closed a Kafka connection that exceeds the connection limit");
            return;
        }
    };
    let account = shard.quotas().of_address(socket.peer().ip());
    if let Some(account) = account {
        let throttle_time = account.throttle_time();
        if !throttle_time.is_zero() {
            shard.refuse_connection(ConnectionLimit::CreationRate, socket.peer().ip());
            millrace_log::debug!(peer = %socket.peer(), "closed a Kafka connection that exceeds connection_creation_rate");
            shard.spawn(async move {
                // Delay the close, or the client would reconnect immediately.
                sleep(throttle_time.min(MAX_REJECTION_DELAY)).await;
                drop((socket, permit));
            });
            return;
        }
        account.spend(1.0);
    }
    if let Some(len) = permit.buffers.as_ref().and_then(|share| share.len)
        && let Err(error) = socket.limit_buffers(len)
    {
        millrace_log::debug!(%error, "cannot limit the socket buffers of a Kafka connection");
    }
    metrics.count(Counter::KafkaConnectionsOpened);
    let handoff = Handoff::new(listener.index(), shard.id(), permit);
    start_connection(shard, socket, handoff);
}

/// Takes over a connection from another shard.
pub(crate) async fn take_over(shard: &Rc<Shard>, moving: MovingConnection) {
    // This shard may learn of the first user a moment later than the one that accepted.
    wait_until_secured(shard).await;
    match TcpConnection::join(moving.socket, shard.spinner()) {
        Ok(socket) => {
            shard.metrics().count(Counter::KafkaConnectionsMoved);
            start_connection(shard, socket.with_tls(moving.tls), moving.handoff);
        }
        Err(error) => {
            moving.handoff.close_share_sessions(shard);
            millrace_log::debug!(%error, "a Kafka connection ended while it was moving to another shard")
        }
    }
}

fn start_connection(shard: &Rc<Shard>, socket: TcpConnection, handoff: Handoff) {
    let metrics = shard.metrics();
    metrics.increase(Gauge::KafkaConnections, 1);
    let connection = Connection::new(shard, socket, handoff);
    let connections = shard.service::<KafkaShard>().connections();
    connections.add(&connection);
    let (connections, metrics) = (Rc::clone(connections), metrics.clone());
    let serving = async move {
        connection.serve().await;
        connections.open.set(connections.open.get() - 1);
        metrics.decrease(Gauge::KafkaConnections, 1);
    };
    shard.spawn_session(named(Work::KafkaConnection, serving));
}

/// Closes idle connections. Never returns, and sets no timer while there are no connections.
async fn close_idle(shard: Rc<Shard>, connections: Rc<Connections>) {
    loop {
        connections.wait_until_non_empty().await;
        let idle_timeout = shard.config().connections_max_idle.0;
        sleep((idle_timeout / IDLE_CHECKS).max(MIN_IDLE_CHECK_INTERVAL)).await;
        let now = millrace_runtime::now();
        let tracked: Vec<_> = {
            let tracked = connections.connections.borrow();
            tracked.iter().filter_map(Weak::upgrade).collect()
        };
        for connection in tracked {
            if connection.is_idle(now, idle_timeout) {
                connection.end();
            }
        }
    }
}
