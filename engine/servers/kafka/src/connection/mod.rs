//! A Kafka connection: reads requests, serves them in order, and writes the responses in the same
//! order. Consecutive Produce requests and offset commits are pipelined: see `order`.
//!
//! Two halves run concurrently in one task. The *reader* splits frames, decodes them and starts
//! each request; a request that does not complete at once continues in its own task. The *writer*
//! takes responses from the lane between the two and sends all ready ones in one write.
//! Produce and Fetch requests wait in the connection's task instead: see `producing` and `fetching`.
//!
//! **Bounds.** At most [`MAX_IN_FLIGHT`] requests are in flight. At most one Fetch has an unwritten
//! response, because the response holds log pages. A client that stops reading responses or
//! sending a request is disconnected only when the shard needs its memory: see [`millrace_shard::stall`].
//!
//! A connection moves to the shard that owns the partitions its client uses: see `handoff`.
//!
//! A connection ends when the client closes it, sends an invalid request or stays idle, or when the
//! broker shuts down. On a client close or an orderly shutdown, started requests are answered
//! first.

mod arrivals;
mod attribution;
mod backlog;
mod fetching;
mod frames;
mod handoff;
mod login;
mod order;
mod produce_buffers;
mod producing;
mod stats;
mod throttle;
mod writer;

use std::cell::{Cell, RefCell};
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures_lite::future::{or, poll_once};
use millrace_config::config::KafkaListener;
use millrace_kafka::{ApiKey, Request, Response};
use millrace_model::ShardId;
use millrace_net::TcpConnection;
use millrace_net::task_watch::{Work, named};
use millrace_operations::observe::workload::RequestRecorder;
use millrace_runtime::sleep;
use millrace_security::rules::PermissionCache;
use millrace_security::sasl::Admission;
use millrace_shard::budget::Permit;
use millrace_shard::lane::{Lane, LaneSlot};
use millrace_shard::lockstep::Lockstep;
use millrace_shard::metrics::Event;
use millrace_shard::notice::{Notify, Signal};
use millrace_shard::partition::ValidationSampler;
use millrace_shard::shard::Shard;

use super::charge::{Charge, Timed};
use super::context::RequestContext;
use super::dispatch::{self, Decoded, Reply};
use super::listener::{self, ServedListener};
use super::{fetch, groups, guard, large};
use crate::KafkaShard;
use arrivals::Arrivals;
pub(crate) use arrivals::LaterRequests;
pub(crate) use attribution::{RequestSampler, client_traffic};
use fetching::FetchSlot;
pub(crate) use frames::Memory;
use frames::{Frame, Frames, ReadEnd};
pub(crate) use handoff::{Handoff, MovingConnection};
pub(super) use login::{unexpected_authentication, unexpected_handshake};
use order::Pipeline;
pub(crate) use produce_buffers::ProduceBuffers;
use producing::ProduceTable;
pub(crate) use stats::list_connections;
use throttle::Throttle;

/// Maximum requests in flight per connection. Most clients use about five; the rest is for clients
/// that pipeline without limit.
const MAX_IN_FLIGHT: usize = 64;

/// The largest request that a connection takes to another shard. It is not charged to any budget in
/// transit. Batches of up to 1 MiB are common.
const MAX_HANDOFF_LEN: usize = 2 << 20;

/// Bytes of unwritten responses at which no further request is started, because the client is not
/// reading.
const MAX_UNWRITTEN: usize = 8 << 20;

/// Time to finish started requests after shutdown begins. Produce needs one write; a group member
/// that is waiting for others retries.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Time to finish started requests after the client stops sending. Most such clients are gone, and
/// their group should not wait for them: enough for a write, too short for a rebalance. As in
/// Kafka, the end of the stream is not seen while a request waits for its turn.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// The state shared by the requests of a connection.
pub(super) struct Connection {
    shard: Rc<Shard>,
    socket: TcpConnection,
    listener: Rc<ServedListener>,
    responses: Lane<EncodedResponse>,
    producing: ProduceTable,
    in_flight: Cell<usize>,
    /// What the requests in flight have in common.
    pipeline: RefCell<Pipeline>,
    /// Fetch requests whose response is not yet written.
    fetches: Cell<usize>,
    /// Bytes of unwritten responses.
    unwritten: Cell<usize>,
    /// The permit for those bytes in the shard's response budget.
    unwritten_memory: RefCell<Permit>,
    arrivals: Rc<Arrivals>,
    /// Decides which of the client's batches are fully validated.
    sampler: Rc<ValidationSampler>,
    lockstep: Rc<Lockstep>,
    last_fetch: Rc<fetch::LastFetch>,
    /// The client's cached topic permissions.
    permissions: Rc<RefCell<PermissionCache>>,
    /// The client's quotas and throttle state.
    throttle: Throttle,
    /// The state that moves with the connection to another shard.
    handoff: RefCell<Handoff>,
    /// Whether responses were taken from the lane and are still being written.
    is_writing: Cell<bool>,
    /// Whether another shard has taken over the socket.
    has_moved: Cell<bool>,
    /// Notified when `in_flight`, `fetches` or `unwritten` decreases.
    freed: Notify,
    /// Raised when the connection ends, which cancels its requests.
    ended: Signal<()>,
    /// The traffic count at the last [`Connection::is_idle`] call, and since when it is unchanged.
    idle_since: Cell<(u64, Option<Instant>)>,
}

/// The action to take after reading stops.
enum AfterReading {
    /// Close immediately.
    Close,
    /// Answer the started requests, for at most this long.
    Drain(Duration),
    /// Move to this shard, with the unprocessed bytes.
    Move(ShardId, BytesMut),
}

/// The reason why no more requests are started.
enum StopReason {
    /// Close the connection.
    Close,
    /// Close the connection after sending the error response.
    CloseAfterError,
    /// Move to this shard, which is to serve the request.
    Move(ShardId, Bytes),
}

/// The information needed to respond to a request.
struct Recipient {
    context: RequestContext,
    correlation_id: i32,
    /// `None` with `acks=0`.
    slot: Option<LaneSlot>,
}

/// An encoded response.
enum EncodedResponse {
    /// The writer joins consecutive Produce responses into one chunk.
    Produce(BytesMut),
    Other {
        chunks: Vec<Bytes>,
        is_fetch: bool,
    },
}

impl Connection {
    pub(super) fn new(shard: &Rc<Shard>, socket: TcpConnection, handoff: Handoff) -> Rc<Self> {
        Rc::new(Self {
            shard: Rc::clone(shard),
            socket,
            listener: Rc::clone(shard.service::<KafkaShard>().listener(handoff.listener)),
            responses: Lane::new(MAX_IN_FLIGHT),
            producing: ProduceTable::default(),
            in_flight: Cell::new(0),
            pipeline: RefCell::default(),
            fetches: Cell::new(0),
            unwritten: Cell::new(0),
            unwritten_memory: RefCell::new(shard.responses().empty_permit()),
            arrivals: Rc::default(),
            sampler: Rc::default(),
            lockstep: Rc::default(),
            last_fetch: Rc::default(),
            permissions: Rc::default(),
            throttle: Throttle::default(),
            handoff: RefCell::new(handoff),
            is_writing: Cell::new(false),
            has_moved: Cell::new(false),
            freed: Notify::default(),
            ended: Signal::default(),
            idle_since: Cell::new((0, None)),
        })
    }

    /// Serves the connection until it ends.
    pub(super) async fn serve(self: Rc<Self>) {
        // The user may have been removed while the connection was moving between shards.
        if self.is_revoked(&self.shard.metadata().cluster()) {
            self.end();
        }
        let ended = async {
            self.ended.wait().await;
        };
        let fetch = FetchSlot::default();
        {
            let requests = pin!(or(
                self.read(&fetch),
                or(self.complete_produces(), fetch.serve())
            ));
            let requests = self.responses.before_writer(requests);
            or(ended, or(requests, writer::run(&self))).await;
        }
        self.end();
        self.producing.clear();
        self.handoff.borrow().close_share_sessions(&self.shard);
        if !self.has_moved.get() {
            let stats = &self.handoff.borrow().stats;
            // The first request would have attributed it, with the client ID.
            if stats.requests == 0 {
                self.attribute(Event::Connection, stats);
            }
            self.socket.shut_down();
        }
    }

    /// Returns the current settings of the listener that accepted the connection.
    pub(crate) fn listener(&self) -> Rc<KafkaListener> {
        self.listener.settings()
    }

    /// Ends the connection at once.
    pub(super) fn end(&self) {
        self.ended.raise(());
    }

    /// Whether its client has sent anything.
    pub(super) fn has_traffic(&self) -> bool {
        self.socket.traffic() > 0 || self.in_flight.get() > 0
    }

    /// Returns whether there was no traffic and no request in flight for `limit`. It compares with
    /// the previous call, so only one periodic caller may use it.
    pub(super) fn is_idle(&self, now: Instant, limit: Duration) -> bool {
        let (last_traffic, since) = self.idle_since.get();
        let traffic = self.socket.traffic();
        let is_quiet = traffic == last_traffic && self.in_flight.get() == 0;
        let since = since.filter(|_| is_quiet).unwrap_or(now);
        self.idle_since.set((traffic, Some(since)));
        now.duration_since(since) >= limit
    }

    /// Reads and starts requests. Returns when the connection is to be closed.
    async fn read(self: &Rc<Self>, fetch: &FetchSlot) {
        let unprocessed = std::mem::take(&mut self.handoff.borrow_mut().unprocessed);
        let mut frames = Frames::new(&self.shard, &self.socket, &self.listener, unprocessed);
        let reading = async {
            loop {
                self.wait_for_capacity().await;
                let frame = async {
                    self.wait_until_unmuted(&mut frames).await?;
                    self.wait_for_turn(&mut frames).await?;
                    self.next_frame(&mut frames).await
                };
                match frame.await {
                    Ok(Some(frame)) => match self.start_request(frame, fetch).await {
                        ControlFlow::Continue(()) => {}
                        ControlFlow::Break(StopReason::Close) => return AfterReading::Close,
                        ControlFlow::Break(StopReason::CloseAfterError) => {
                            return AfterReading::Drain(HALF_CLOSE_TIMEOUT);
                        }
                        ControlFlow::Break(StopReason::Move(to, frame)) => {
                            return AfterReading::Move(to, frames.unprocessed(&frame));
                        }
                    },
                    Ok(None) => {
                        self.arrivals.end();
                        return AfterReading::Drain(HALF_CLOSE_TIMEOUT);
                    }
                    Err(end) => {
                        self.log_close(&end);
                        return AfterReading::Close;
                    }
                }
            }
        };
        let draining = async {
            self.shard.draining().wait().await;
            self.arrivals.record_non_fetch();
            AfterReading::Drain(DRAIN_TIMEOUT)
        };
        match or(reading, draining).await {
            AfterReading::Close => {}
            AfterReading::Drain(time) => {
                // The writer ends after the last response.
                self.responses.close();
                sleep(time).await;
            }
            AfterReading::Move(to, unprocessed) => self.move_to(to, unprocessed).await,
        }
    }

    /// Hands the socket over to another shard.
    async fn move_to(&self, to: ShardId, unprocessed: BytesMut) {
        let socket = match self.socket.leave() {
            Ok(socket) => socket,
            Err(error) => {
                let peer = self.socket.peer();
                millrace_log::debug!(%peer, %error, "closed a Kafka connection that could not be moved to another shard");
                return;
            }
        };
        let handoff = self
            .handoff
            .borrow_mut()
            .take_for_move(unprocessed, &self.socket);
        self.has_moved.set(true);
        let moving = MovingConnection {
            socket,
            tls: self.socket.take_tls(),
            handoff,
        };
        let result = self.shard.on(to, move |shard| async move {
            listener::take_over(&shard, moving).await;
        });
        // If the target shard has ended, it has dropped and thereby closed the socket.
        let _ = result.await;
    }

    /// Under a memory limit all connections must be able to move at once, because each holds its request until the new shard has memory.
    fn max_handoff_len(&self) -> usize {
        let Some(budget) = self.shard.config().budgets.buffers else {
            return MAX_HANDOFF_LEN;
        };
        MAX_HANDOFF_LEN.min(budget.as_usize() / self.shard.connections_limit().max(1))
    }

    /// Returns whether all started requests are answered and all responses written.
    fn is_quiescent(&self) -> bool {
        self.in_flight.get() == 0 && self.responses.is_empty() && !self.is_writing.get()
    }

    /// Waits until another request may be started.
    async fn wait_for_capacity(&self) {
        loop {
            let freed = self.freed.notified();
            if self.in_flight.get() < MAX_IN_FLIGHT && self.unwritten.get() < MAX_UNWRITTEN {
                break;
            }
            freed.await;
        }
        self.responses.room().await;
    }

    /// Waits until the response of the last Fetch is written.
    async fn wait_for_fetch_slot(&self) {
        loop {
            let freed = self.freed.notified();
            if self.fetches.get() == 0 {
                return;
            }
            freed.await;
        }
    }

    fn log_close(&self, end: &ReadEnd) {
        let peer = self.socket.peer();
        millrace_log::debug!(%peer, error = %end, "closed a Kafka connection");
        let is_tls_failure = match end {
            ReadEnd::Broken(error) => {
                self.socket.has_tls() && error.kind() == ErrorKind::InvalidData
            }
            end => matches!(end, ReadEnd::Tls(_)),
        };
        if is_tls_failure {
            self.listener.log_tls_failure(peer, end);
        }
        if !matches!(end, ReadEnd::Broken(_)) {
            self.shard.metrics().count_refused_connection(peer.ip());
        }
    }

    /// Starts a request. Breaks if the connection is to be closed or moved.
    async fn start_request(
        self: &Rc<Self>,
        frame: Frame,
        slot: &FetchSlot,
    ) -> ControlFlow<StopReason> {
        let Frame {
            bytes,
            memory,
            arrived_at,
            started_at,
            received_at,
        } = frame;
        if self.shard.condition().outdated.is_some() {
            // No error code makes a client ask another broker for metadata; a lost connection does.
            return ControlFlow::Break(StopReason::Close);
        }
        match self.admit(&bytes, received_at) {
            Admission::Serve | Admission::IllegalState { closes: false } => {}
            admission => return self.log_in(admission, bytes).await,
        }
        let len = bytes.len();
        let may_move = self.shard.shards().get() > 1
            && self.is_quiescent()
            && bytes.len() <= self.max_handoff_len()
            && self.handoff.borrow().may_move(self.shard.id());
        let frame_copy = may_move.then(|| bytes.clone());
        let (header, request) = match large::decode(bytes).await {
            Decoded::Request(header, request) => (header, request),
            Decoded::Response(correlation_id, response, version) => {
                return self.respond_immediately(version, correlation_id, &response);
            }
            Decoded::Rejected(error) => {
                let peer = self.socket.peer();
                millrace_log::debug!(%peer, %error, "closed a Kafka connection");
                self.shard.metrics().count_refused_connection(peer.ip());
                return ControlFlow::Break(StopReason::Close);
            }
        };
        self.join_pipeline(&request).await;
        if let Some(frame) = frame_copy
            && let Some(target) =
                handoff::target_shard(&self.shard, &self.handoff.borrow(), &request)
        {
            if let Request::Fetch(fetch) = &request {
                // The client starts a new session on the other shard.
                let sessions = self.shard.service::<KafkaShard>().fetch_sessions();
                sessions.close(fetch.session_id);
            }
            return ControlFlow::Break(StopReason::Move(target, frame));
        }
        {
            let stats = &mut self.handoff.borrow_mut().stats;
            stats.record_request(header.client_id.as_deref(), &request, received_at);
            self.attribute_request(stats, &request, len);
        }
        let recorder = self.shard.service::<RequestRecorder>();
        recorder.record(&self.shard, &request, self.socket.peer(), received_at);
        let is_fetch = returns_records(header.api);
        if matches!(&request, Request::Fetch(fetch) if fetch::is_in_session(fetch)) {
            self.handoff.borrow_mut().has_session = true;
        }
        if let Request::ApiVersions(hello) = &request {
            self.handoff.borrow_mut().tolerates_holds = groups::tolerates_holds(hello);
        }
        if is_fetch {
            self.wait_for_fetch_slot().await;
            self.fetches.set(self.fetches.get() + 1);
        }
        let expects_no_response =
            matches!(&request, Request::Produce(produce) if produce.acks == 0);
        let lane_slot = (!expects_no_response).then(|| self.responses.reserve());
        let tolerates_holds = self.handoff.borrow().tolerates_holds;
        let charge = self.charge(header.client_id.as_deref(), header.api, &request, len);
        let share_sessions = matches!(header.api, ApiKey::ShareFetch | ApiKey::ShareAcknowledge)
            .then(|| {
                self.handoff
                    .borrow_mut()
                    .share_sessions
                    .get_or_insert_default()
                    .clone()
            });
        let context = RequestContext {
            share_sessions,
            user: self.handoff.borrow().login.user().cloned(),
            login: self.handoff.borrow().login.kind(),
            server_name: self.handoff.borrow().login.server_name(),
            rules: self.shard.access().rules(),
            permissions: Rc::clone(&self.permissions),
            audit: Rc::clone(self.shard.audit()),
            charge,
            software: match &request {
                Request::GetTelemetrySubscriptions(_) | Request::PushTelemetry(_) => {
                    self.handoff.borrow().stats.software()
                }
                _ => None,
            },
            client_id: header.client_id,
            listener: Rc::clone(&self.listener),
            peer: self.socket.peer(),
            local: self.socket.local(),
            version: header.version,
            arrived_at,
            started_at,
            received_at,
            tolerates_holds,
            later_requests: self.arrivals.later_requests(),
            sampler: Rc::clone(&self.sampler),
            lockstep: Rc::clone(&self.lockstep),
            last_fetch: Rc::clone(&self.last_fetch),
        };
        self.in_flight.set(self.in_flight.get() + 1);
        let to = Recipient {
            context,
            correlation_id: header.correlation_id,
            slot: lane_slot,
        };
        let mut serving = match request {
            Request::Produce(_) => {
                self.start_produce(request, memory, to);
                return ControlFlow::Continue(());
            }
            Request::Fetch(request) => {
                drop(memory);
                self.serve_fetch(request, to)
            }
            _ => self.serve_request(request, memory, to),
        };
        // Poll once here, so that pipelined commits are sent to their coordinator in order.
        if poll_once(&mut serving).await.is_none() {
            match header.api {
                ApiKey::Fetch => slot.put(serving),
                _ => self.spawn_request(serving),
            }
        }
        ControlFlow::Continue(())
    }

    /// Returns the future that serves a request other than Produce and Fetch.
    fn serve_request(self: &Rc<Self>, request: Request, memory: Memory, to: Recipient) -> Timed {
        let connection = Rc::clone(self);
        Timed::new(to.context.charge.clone(), move || async move {
            let (shard, context, api) = (&connection.shard, &to.context, request.api());
            let listings = shard.service::<KafkaShard>().listings();
            let _permit = listings.permit_if_listing(&request).await;
            let mut reply = guard::serve(shard, context, request, memory).await;
            if let Some(charge) = &context.charge {
                connection.apply_throttle(api, charge, &mut reply);
            }
            let reply = large::encode(context.version, to.correlation_id, reply).await;
            connection.finish_request(api, &reply, &to);
        })
    }

    /// Continues a request in its own task, which ends with the connection.
    fn spawn_request(self: &Rc<Self>, serving: Timed) {
        let connection = Rc::clone(self);
        let serving = async move { or(connection.ended.wait(), serving).await };
        self.shard.spawn(named(Work::KafkaRequest, serving));
    }

    /// Sets the throttle time of a response and mutes the connection.
    fn apply_throttle(&self, api: ApiKey, charge: &Charge, reply: &mut Reply) {
        let wait = self.mute(api, charge);
        if let Reply::Response(response) = reply
            && !wait.is_zero()
        {
            response.set_throttle_time(i32::try_from(wait.as_millis()).unwrap_or(i32::MAX));
        }
    }

    /// Completes a request: queues its response, and records its duration and fetched bytes.
    fn finish_request(&self, api: ApiKey, reply: &Reply, to: &Recipient) {
        self.in_flight.set(self.in_flight.get() - 1);
        self.freed.notify();
        let len = self.put_reply(api, reply, to);
        let elapsed = millrace_runtime::elapsed(to.context.arrived_at);
        self.shard.metrics().kafka_request(api.name(), elapsed);
        if let Some(charge) = &to.context.charge
            && returns_records(api)
        {
            charge.record_fetched(len);
        }
    }

    /// Encodes and queues a reply. Returns the response length.
    fn put_reply(&self, api: ApiKey, reply: &Reply, to: &Recipient) -> usize {
        let (version, correlation_id) = (to.context.version, to.correlation_id);
        let chunks = match reply {
            Reply::Response(response) => dispatch::encode(version, correlation_id, response),
            Reply::Encoded(chunks) => Some(chunks.clone()),
            Reply::NoResponse => return 0,
            Reply::Close => None,
        };
        match (chunks, to.slot) {
            (Some(chunks), Some(slot)) => self.put(slot, chunks, returns_records(api)),
            _ => {
                self.end();
                0
            }
        }
    }

    fn put(&self, slot: LaneSlot, chunks: Vec<Bytes>, is_fetch: bool) -> usize {
        let len: usize = chunks.iter().map(Bytes::len).sum();
        self.set_unwritten(self.unwritten.get() + len);
        self.responses
            .settle(slot, EncodedResponse::Other { chunks, is_fetch });
        len
    }

    fn set_unwritten(&self, len: usize) {
        self.unwritten.set(len);
        self.unwritten_memory.borrow_mut().resize(len);
    }

    fn respond_immediately(
        &self,
        version: i16,
        correlation_id: i32,
        response: &Response,
    ) -> ControlFlow<StopReason> {
        match dispatch::encode(version, correlation_id, response) {
            Some(chunks) => {
                let slot = self.responses.reserve();
                self.put(slot, chunks, false);
                ControlFlow::Continue(())
            }
            None => ControlFlow::Break(StopReason::Close),
        }
    }
}

/// Returns whether the responses of an API hold log pages and count towards the fetch quota.
fn returns_records(api: ApiKey) -> bool {
    matches!(api, ApiKey::Fetch | ApiKey::ShareFetch)
}
