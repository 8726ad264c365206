//! The controller task, which performs the state machines' effects and feeds events back to them.
//!
//! At most one write is in flight; writes requested meanwhile are batched into the next one. A slow
//! disk therefore delays neither the leader's heartbeats nor the handling of messages. Likewise, at
//! most one image is being published to the shards, and the next one includes all changes since.

use std::future::{Future, pending, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use millrace_model::{BrokerId, ErrorCode, Timestamp};
use millrace_replication::Rejection;
use millrace_replication::cluster::balancer::LoadReport;
use millrace_replication::quorum::{Index, Input, Write, WriteId};
use millrace_runtime::across;

use super::Published;
use super::balancing::Round;
use super::client::{ControllerClient, InboundMessage, Inbox, Submission};
use super::core::{Call, Core};
use super::environment::{PeerTransport, Time};
use super::metadata_log::{MetadataLog, MetadataLogError};
use super::state::balancing::LoadRequest;
use super::state::condition::Condition;
use super::state::pending_changes::ChangeOrigin;

/// Retry interval while the disk is full.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum number of items taken from each queue per iteration. These changes share one write.
const MAX_BURST: usize = 256;

type LocalFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// An event for the controller task.
enum Event {
    Message(InboundMessage),
    Submitted(Submission),
    Persisted(WriteId),
    DiskFull,
    Failed(MetadataLogError),
    Published(Index),
    Encoded(Index, Bytes),
    Measured(LoadRequest, Result<LoadReport, Rejection>),
    Planned(Box<Round>),
    CallCompleted(u64, Result<Bytes, Rejection>),
    PortProbed(BrokerId, bool),
    Tick,
    /// All clients have been dropped.
    Closed,
}

/// The controller, on shard 0.
pub struct Controller<J, T> {
    pub(super) core: Core,
    pub(super) metadata_log: J,
    pub(super) time: T,
    pub(super) client: ControllerClient,
    pub(super) inbox: Inbox,
}

impl<J: MetadataLog, T: Time> Controller<J, T> {
    /// Returns a client handle, which any shard can use.
    #[must_use]
    pub fn client(&self) -> ControllerClient {
        self.client.clone()
    }

    /// Returns the current state, from which the shards start.
    #[must_use]
    pub fn published(&self) -> Published {
        Published {
            cluster: self.core.cluster().clone(),
            changes: Vec::new(),
            broker_epoch: self.core.broker_epoch(),
        }
    }

    /// Runs until every [`ControllerClient`] is dropped. `publish` must return only after
    /// every shard has installed the image. `measure` returns this broker's load.
    pub async fn run(
        self,
        transport: impl PeerTransport,
        publish: impl AsyncFn(Published),
        measure: impl AsyncFn() -> Result<LoadReport, Rejection>,
    ) {
        let Self {
            mut core,
            metadata_log,
            time,
            client,
            inbox,
        } = self;
        drop(client);
        let transport = Rc::new(transport);
        let mut work = InFlight {
            disk: Disk::Idle(metadata_log),
            publishing: None,
            encoding: None,
            measuring: None,
            planning: None,
            network: FuturesUnordered::new(),
        };
        let (mut claimed, mut reported) = (None, Condition::default());
        loop {
            core.tick(time.now());
            let claim = core.founding_ids.claim();
            if claimed.replace(claim) != Some(claim) {
                transport.set_founding_claim(claim);
            }
            let condition = core.monitor.condition();
            if condition != reported && inbox.conditions.try_send(condition).is_ok() {
                reported = condition;
            }
            let network = core.take_network_effects();
            for message in network.messages {
                transport.send(message.to, message.to_bytes());
            }
            for mut call in network.calls {
                call.timeout += Duration::from_millis(core.monitor.overload.grace_ms(time.now()));
                let response = send_request(Rc::clone(&transport), time.clone(), call);
                work.network.push(Box::pin(response));
            }
            for broker in network.port_probes {
                let transport = Rc::clone(&transport);
                let probe =
                    async move { Event::PortProbed(broker, transport.is_gone(broker).await) };
                work.network.push(Box::pin(probe));
            }
            let peers = network.peers;
            if !peers.is_empty() {
                transport.add_addresses(&peers);
            }
            work.disk.write(&mut core);
            if work.publishing.is_none() {
                work.publishing = start_publishing(&mut core, &publish);
            }
            if work.encoding.is_none()
                && let Some((index, cluster)) = core.take_state_to_encode()
            {
                let data = T::compute(move || Bytes::from(cluster.to_snapshot()));
                work.encoding = Some(Box::pin(async move { (index, data.await) }));
            }
            let now = time.now();
            if work.measuring.is_none()
                && let Some(request) = core.balancing.load_request.take()
            {
                let report = measure();
                work.measuring = Some(Box::pin(async { Event::Measured(request, report.await) }));
            }
            if work.planning.is_none()
                && let Some(plan) = core.take_planning(now)
            {
                work.planning = Some(Box::pin(async { Event::Planned(T::compute(plan).await) }));
            }
            let due = core.deadline(now).map(|due| due.max(now));
            let timer = wait_until(&time, due);
            let working = poll_fn(|cx| work.poll(cx, &time));
            let event = or(working, or(next_inbox_event(&inbox), timer)).await;
            if matches!(event, Event::Closed) {
                return;
            }
            let now = time.now();
            core.record_wakeup(now, due.unwrap_or(now));
            handle_event(&mut core, now, event);
            take_burst(&mut core, &time, &inbox);
        }
    }
}

/// The operations in flight.
struct InFlight<'a, J> {
    disk: Disk<J>,
    publishing: Option<LocalFuture<'a, Index>>,
    encoding: Option<LocalFuture<'static, (Index, Bytes)>>,
    measuring: Option<LocalFuture<'a, Event>>,
    planning: Option<LocalFuture<'a, Event>>,
    /// Calls and port probes. Every shard can have calls in flight, so only woken ones are polled.
    network: FuturesUnordered<LocalFuture<'static, Event>>,
}

impl<J: MetadataLog> InFlight<'_, J> {
    /// Polls for the next completed operation.
    fn poll(&mut self, cx: &mut Context<'_>, time: &impl Time) -> Poll<Event> {
        if let Poll::Ready(event) = self.disk.poll(cx, time) {
            return Poll::Ready(event);
        }
        if let Some(publishing) = &mut self.publishing
            && let Poll::Ready(at) = publishing.as_mut().poll(cx)
        {
            self.publishing = None;
            return Poll::Ready(Event::Published(at));
        }
        if let Some(encoding) = &mut self.encoding
            && let Poll::Ready((index, data)) = encoding.as_mut().poll(cx)
        {
            self.encoding = None;
            return Poll::Ready(Event::Encoded(index, data));
        }
        for slot in [&mut self.measuring, &mut self.planning] {
            if let Some(Poll::Ready(event)) = slot.as_mut().map(|it| it.as_mut().poll(cx)) {
                *slot = None;
                return Poll::Ready(event);
            }
        }
        match self.network.poll_next_unpin(cx) {
            Poll::Ready(Some(event)) => Poll::Ready(event),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }
}

/// The result of a write, with the metadata log and the writes handed back.
type WriteResult<J> = (J, Vec<Write>, Result<(), MetadataLogError>);

/// The metadata log, either idle or writing.
enum Disk<J> {
    Idle(J),
    Busy(LocalFuture<'static, WriteResult<J>>),
    /// A write has failed, and the metadata log's contents are unknown.
    Failed,
}

impl<J: MetadataLog> Disk<J> {
    /// Starts the pending writes if the metadata log is idle.
    fn write(&mut self, core: &mut Core) {
        if !core.has_writes() {
            return;
        }
        *self = match std::mem::replace(self, Self::Failed) {
            Self::Idle(metadata_log) => {
                Self::Busy(Box::pin(persist(metadata_log, core.take_writes())))
            }
            busy => busy,
        };
    }

    fn poll(&mut self, cx: &mut Context<'_>, time: &impl Time) -> Poll<Event> {
        let Self::Busy(busy) = self else {
            return Poll::Pending;
        };
        let Poll::Ready((metadata_log, writes, result)) = busy.as_mut().poll(cx) else {
            return Poll::Pending;
        };
        Poll::Ready(match result {
            Ok(()) => {
                *self = Self::Idle(metadata_log);
                let last = writes.last().map(|write| write.id);
                Event::Persisted(last.unwrap_or_default())
            }
            Err(MetadataLogError::Full) => {
                let time = time.clone();
                *self = Self::Busy(Box::pin(async move {
                    time.sleep(DISK_FULL_RETRY_INTERVAL).await;
                    persist(metadata_log, writes).await
                }));
                Event::DiskFull
            }
            Err(error) => {
                *self = Self::Failed;
                Event::Failed(error)
            }
        })
    }
}

async fn persist<J: MetadataLog>(mut metadata_log: J, writes: Vec<Write>) -> WriteResult<J> {
    let result = metadata_log.persist(&writes).await;
    (metadata_log, writes, result)
}

/// Sends a request to another controller, with a timeout.
async fn send_request<T: Time>(transport: Rc<impl PeerTransport>, time: T, call: Call) -> Event {
    let Call {
        id,
        to,
        request,
        timeout,
    } = call;
    let timed_out = async {
        time.sleep(timeout).await;
        let message = format!("broker {to} did not answer in time");
        Err(Rejection::new(ErrorCode::RequestTimedOut, message))
    };
    Event::CallCompleted(id, or(transport.call(to, request), timed_out).await)
}

/// Starts publishing the changes. If there are none, releases the waiting responses at once.
fn start_publishing<'a>(
    core: &mut Core,
    publish: &'a impl AsyncFn(Published),
) -> Option<LocalFuture<'a, Index>> {
    let at = core.applied();
    let Some(published) = core.take_update() else {
        core.handle_published(at);
        return None;
    };
    Some(Box::pin(async move {
        publish(published).await;
        at
    }))
}

async fn next_inbox_event(inbox: &Inbox) -> Event {
    let message = async {
        across(inbox.messages.recv_async())
            .await
            .map(Event::Message)
    };
    let submitted = async {
        across(inbox.submissions.recv_async())
            .await
            .map(Event::Submitted)
    };
    or(message, submitted).await.unwrap_or(Event::Closed)
}

async fn wait_until(time: &impl Time, deadline: Option<Timestamp>) -> Event {
    let Some(deadline) = deadline else {
        return pending().await;
    };
    let wait = u64::try_from(deadline.0.saturating_sub(time.now().0)).unwrap_or(0);
    // Sleep at least 1 ms: due work has already been handled, and other tasks need a turn.
    time.sleep(Duration::from_millis(wait.max(1))).await;
    Event::Tick
}

/// Handles the messages and requests that are already queued, so that they share one write.
fn take_burst(core: &mut Core, time: &impl Time, inbox: &Inbox) {
    for message in inbox.messages.try_iter().take(MAX_BURST) {
        handle_event(core, time.now(), Event::Message(message));
    }
    for submission in inbox.submissions.try_iter().take(MAX_BURST) {
        handle_event(core, time.now(), Event::Submitted(submission));
    }
}

fn handle_event(core: &mut Core, now: Timestamp, event: Event) {
    match event {
        Event::Message(InboundMessage {
            from,
            claim,
            message,
        }) => core.handle_message(now, from, claim, &message),
        Event::Submitted(submission) => handle_submission(core, now, submission),
        Event::Persisted(write) => core.handle_persisted(now, write),
        Event::DiskFull => core.handle_disk_full(),
        Event::Failed(error) => core.fail(error.to_string()),
        Event::Published(at) => core.handle_published(at),
        Event::Encoded(index, data) => core.feed(now, Input::SnapshotTaken { index, data }),
        Event::Measured(request, report) => core.handle_local_load(request, report),
        Event::Planned(round) => core.handle_plan(now, *round),
        Event::CallCompleted(id, result) => core.handle_call_result(now, id, result),
        Event::PortProbed(broker, is_closed) => core.handle_port_probe(now, broker, is_closed),
        Event::Tick | Event::Closed => {}
    }
}

fn handle_submission(core: &mut Core, now: Timestamp, submission: Submission) {
    match submission {
        Submission::Change(change, reply) => {
            core.queue_change(now, change, ChangeOrigin::Client(reply), false)
        }
        Submission::Peer(from, request, reply) => core.serve(now, from, &request, reply),
        Submission::Status(reply) => drop(reply.try_send(core.status())),
        Submission::DescribeQuorum(reply) => core.request_status(now, reply),
        Submission::CompareMetadata(reply) => core.compare_metadata(now, reply),
        Submission::BalancePlan(reply) => drop(reply.try_send(core.balancing.plan.clone())),
        Submission::Configure(settings) => core.configure(settings),
        Submission::DiskProbe(probe) => core.monitor.record_disk_probe(probe),
        Submission::PrepareShutdown(reply) => core.prepare_shutdown(now, reply),
    }
}
