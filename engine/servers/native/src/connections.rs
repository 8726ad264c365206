//! Tracks the native connections of a shard, for the connection listing.
//!
//! Nothing is counted on the data path, because QUIC already counts bytes and frames. It does not
//! record *when* they passed, so the counters are sampled: every minute in which the shard is
//! active, and on each listing.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::rc::{Rc, Weak};
use std::time::Instant;

use millrace_latency::ConnectionEntry;
use millrace_model::{BrokerId, ErrorCode, Timestamp};
use millrace_net::TimeSlice;
use millrace_net::transport::Connection;
use millrace_replication::cluster::Changed;
use millrace_shard::clock;
use millrace_shard::metrics::{Counter, ShardMetrics};
use millrace_shard::notice::Notify;
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::{ListedConnection, Service, ServiceFuture};
use millrace_wire::{GroupHeartbeat, GroupRequest, Request};

use super::login::{self, Login};

/// Names are truncated to this many characters.
const MAX_NAME_CHARS: usize = 256;

/// Maximum streams that an unauthenticated client may have without an opening message, because a
/// shard's total number of streams is limited.
const MAX_OPENING: usize = 64;

/// The registry of a shard's native connections.
#[derive(Default)]
pub struct NativeConnections {
    connections: RefCell<Vec<Weak<NativeConnection>>>,
    /// The open channels of all their streams.
    pub(super) channels: Cell<usize>,
}

/// The state of one connection.
pub(super) struct NativeConnection {
    connection: Connection,
    broker: Option<BrokerId>,
    login: Login,
    since: Timestamp,
    started_at: Instant,
    streams: Cell<u64>,
    /// Streams whose opening message has not arrived yet.
    opening: Cell<usize>,
    opened: Notify,
    ended: Cell<u64>,
    /// The client id, if the client has sent one.
    client_id: RefCell<Option<Rc<str>>>,
    /// The client id and group from the last group heartbeat.
    member: RefCell<Option<(String, Option<String>)>>,
    /// The number of stream frames at the last sample, and when it last changed.
    activity: Cell<(u64, Instant)>,
    /// The sent and lost packets that the metrics already include.
    counted_packets: Cell<(u64, u64)>,
}

impl Service for NativeConnections {
    /// Closes the connections of deleted users.
    fn cluster_changed(&self, shard: &Rc<Shard>, changes: &[Changed]) {
        let is_user_change = |change: &Changed| matches!(change, Changed::User(_));
        if changes.iter().any(is_user_change) {
            self.close_revoked(shard);
        }
    }

    /// Closes the connections of users that were removed from the JAAS configuration.
    fn config_reloaded(&self, shard: &Rc<Shard>) {
        self.close_revoked(shard);
    }

    fn disconnect_clients(&self) {
        let code = super::stream::application_code(ErrorCode::NotLeaderOrFollower);
        let open = self
            .live_connections()
            .into_iter()
            .filter_map(|it| it.upgrade());
        for client in open.filter(|connection| connection.broker.is_none()) {
            client
                .connection
                .close(code, b"the broker's metadata is outdated");
        }
    }

    fn minute_ended(&self) -> ServiceFuture<'_, ()> {
        Box::pin(self.sample_activity())
    }

    fn gather<'a>(&'a self, shard: &'a Shard) -> ServiceFuture<'a, ()> {
        Box::pin(async move {
            let open = self
                .live_connections()
                .into_iter()
                .filter_map(|it| it.upgrade());
            let mut pace = shard.pace();
            pace.for_each(open, |it| it.count_packets(shard.metrics()))
                .await;
        })
    }

    fn list_connections<'a>(
        &'a self,
        shard: &'a Rc<Shard>,
    ) -> ServiceFuture<'a, Vec<ListedConnection>> {
        Box::pin(self.describe(shard))
    }
}

impl NativeConnections {
    /// Registers a connection. It stays registered while the returned handle is alive.
    pub(super) fn add(
        &self,
        connection: &Connection,
        broker: Option<BrokerId>,
    ) -> Rc<NativeConnection> {
        let now = millrace_runtime::now();
        let added = Rc::new(NativeConnection {
            connection: connection.clone(),
            broker,
            login: Login::default(),
            since: clock::timestamp(),
            started_at: now,
            streams: Cell::new(0),
            opening: Cell::new(0),
            opened: Notify::default(),
            ended: Cell::new(0),
            client_id: RefCell::default(),
            member: RefCell::default(),
            activity: Cell::new((0, now)),
            counted_packets: Cell::default(),
        });
        let mut connections = self.connections.borrow_mut();
        if connections.len() == connections.capacity() {
            connections.retain(|connection| connection.strong_count() > 0);
        }
        connections.push(Rc::downgrade(&added));
        added
    }

    fn close_revoked(&self, shard: &Shard) {
        for connection in self.live_connections().iter().filter_map(Weak::upgrade) {
            if connection.login.is_revoked(shard) {
                login::close(&connection.connection, b"the user was deleted");
            }
        }
    }

    /// Samples the activity of all connections.
    async fn sample_activity(&self) {
        let mut time_slice = TimeSlice::default();
        for connection in self.live_connections() {
            if let Some(connection) = connection.upgrade() {
                connection.sample_activity(millrace_runtime::now());
            }
            time_slice.proceed().await;
        }
    }

    /// Lists all connections.
    async fn describe(&self, shard: &Shard) -> Vec<ListedConnection> {
        let (mut entries, mut time_slice) = (Vec::new(), TimeSlice::default());
        for connection in self.live_connections() {
            if let Some(connection) = connection.upgrade() {
                entries.push(connection.describe(shard));
            }
            time_slice.proceed().await;
        }
        entries
    }

    fn live_connections(&self) -> Vec<Weak<NativeConnection>> {
        let mut connections = self.connections.borrow_mut();
        connections.retain(|connection| connection.strong_count() > 0);
        connections.clone()
    }
}

impl NativeConnection {
    /// Returns the authentication state.
    pub(super) fn login(&self) -> &Login {
        &self.login
    }

    /// Returns the QUIC connection.
    pub(super) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Returns the peer's broker id, if it has authenticated as a broker.
    pub(super) fn broker(&self) -> Option<BrokerId> {
        self.broker
    }

    /// Returns the client's current address, which can change through connection migration.
    pub(super) fn address(&self) -> IpAddr {
        self.connection.remote_address().ip()
    }

    /// Records a new stream.
    pub(super) fn on_stream_opened(&self) {
        self.streams.set(self.streams.get() + 1);
        self.opening.set(self.opening.get() + 1);
    }

    /// Records that a stream's opening message has arrived, or that the stream was abandoned.
    pub(super) fn on_opening_finished(&self) {
        self.opening.set(self.opening.get() - 1);
        self.opened.notify();
    }

    /// Waits until the number of streams without an opening message is below the limit.
    pub(super) async fn wait_for_stream_slot(&self) {
        loop {
            let opened = self.opened.notified();
            if self.opening.get() < MAX_OPENING {
                return;
            }
            opened.await;
        }
    }

    /// Records the end of a stream.
    pub(super) fn on_stream_closed(&self) {
        self.ended.set(self.ended.get() + 1);
    }

    /// Returns the client id.
    pub(super) fn client_id(&self) -> Option<Rc<str>> {
        self.client_id.borrow().clone()
    }

    /// Records the client id and group from a request.
    pub(super) fn record_request(&self, request: &Request) {
        let truncate = |text: &str| -> String { text.chars().take(MAX_NAME_CHARS).collect() };
        if let Request::Introduce { client_id } = request {
            self.client_id.replace(Some(truncate(client_id).into()));
        }
        let Request::Group(request) = request else {
            return;
        };
        let GroupRequest::Heartbeat(heartbeat) = &**request else {
            return;
        };
        let GroupHeartbeat {
            group,
            epoch,
            client_id,
            ..
        } = heartbeat;
        let is_known = |(id, known_group): &(String, Option<String>)| {
            known_group.as_deref() == (*epoch >= 0).then_some(group.as_str()) && *id == *client_id
        };
        let mut member = self.member.borrow_mut();
        if !member.as_ref().is_some_and(is_known) {
            // A negative epoch means that the member is leaving.
            *member = Some((truncate(client_id), (*epoch >= 0).then(|| truncate(group))));
        }
    }

    /// Records whether data has passed since the last sample. Keep-alives do not count.
    fn sample_activity(&self, now: Instant) {
        let stats = self.connection.stats();
        let frames = stats.frame_rx.stream + stats.frame_tx.stream;
        if frames != self.activity.get().0 {
            self.activity.set((frames, now));
        }
    }

    fn count_packets(&self, metrics: &ShardMetrics) {
        let path = self.connection.stats().path;
        let (sent, lost) = self
            .counted_packets
            .replace((path.sent_packets, path.lost_packets));
        metrics.add(
            Counter::QuicPacketsSent,
            path.sent_packets.saturating_sub(sent),
        );
        metrics.add(
            Counter::QuicPacketsLost,
            path.lost_packets.saturating_sub(lost),
        );
    }

    fn describe(&self, shard: &Shard) -> ListedConnection {
        let now = millrace_runtime::now();
        self.sample_activity(now);
        let stats = self.connection.stats();
        let member = self.member.borrow();
        let (client_id, group) = member.clone().unzip();
        let client_id = client_id.or_else(|| self.client_id().map(|id| id.to_string()));
        let seconds = |since| now.saturating_duration_since(since).as_secs_f64();
        ListedConnection {
            id: self.connection.stable_id(),
            entry: ConnectionEntry {
                protocol: "native".to_owned(),
                peer: self.connection.remote_address().to_string(),
                shard: shard.id().0,
                client_id: client_id.filter(|id| !id.is_empty()),
                group: group.flatten(),
                broker: self.broker.map(|broker| broker.0),
                since_ms: self.since.0,
                age_seconds: seconds(self.started_at),
                idle_seconds: seconds(self.activity.get().1),
                requests: self.streams.get(),
                answered: self.ended.get(),
                bytes_in: stats.udp_rx.bytes,
                bytes_out: stats.udp_tx.bytes,
                round_trip_us: stats.path.min_rtt.as_micros() as u64,
                ..ConnectionEntry::default()
            },
        }
    }
}
