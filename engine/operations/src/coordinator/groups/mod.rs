//! The group coordinator: runs the state machine of `millrace-groups` in the coordinator shell, and
//! routes requests to it.
//!
//! | file | purpose |
//! | --- | --- |
//! | `topics_image` | the topic metadata that the machines see |
//! | `share` | messages to the leaders of a share group's partitions |
//! | `backup` | offsets for snapshots in an object store |
//! | `report` | lag and member counts, for metrics |
//!
//! Dropping a request's future withdraws the request on the owning shard.

pub mod backup;
mod report;
pub mod share;
mod topics_image;

use std::cell::Cell;
use std::convert::Infallible;
use std::rc::Rc;

use futures_lite::future::{or, pending};
use millrace_groups::{
    Client, Coordinator as StateMachine, Effect as GroupEffect, Failure, Input, ListedGroup,
    Request, Response, TransactionalCommit,
};
use millrace_model::coordinator::{LogBatch, RecordError, Ticket};
use millrace_model::{
    BrokerId, ErrorCode, GROUP_OFFSETS_TOPIC, LeaderEpoch, LogId, Now, Offset, PartitionId,
    TransactionFlow, TransactionMarker,
};
use millrace_replication::Rejection;
use millrace_replication::cluster::{Changed, NamedKind};
use millrace_runtime::across;
use millrace_services::group_settings::group_overrides;
use millrace_shard::metrics::{Counter, Event, SourceRef};
use millrace_shard::partition::PartitionLog;
use millrace_shard::shard::Shard;
use millrace_storage::Guard;

use super::coordinator::Coordinator;
use super::machine::{Counters, Effect, Machine, ReplayEntry, ShellEvent};
use super::response::ResponseFuture;
use super::topic::{CoordinatorTopic, Layout};
use super::transactions::{InTransaction, admit, rejection_of as refusal_of_transaction};
use super::turns::Turn;
use super::{Coordinators, ShardCoordinators, all_local, code_of};
pub(crate) use report::all_groups;
pub use report::report;
use topics_image::Images;

/// The state machine for the groups of one `__consumer_offsets` partition.
pub struct GroupMachine(StateMachine);

/// The state shared by a shard's group coordinators.
#[derive(Default)]
pub struct Shared {
    images: Images,
    /// Whether logs are being opened so that [`report`] can read their high watermarks.
    is_opening_logs: Cell<bool>,
}

impl Machine for GroupMachine {
    type Input = Input;
    type Effect = GroupEffect;
    type Response = Response;
    /// The id of a share group whose changes must be sent.
    type Action = String;
    type Shared = Shared;

    const TOPIC: CoordinatorTopic = CoordinatorTopic {
        name: GROUP_OFFSETS_TOPIC,
        layout: |config| Layout {
            partitions: config.offsets_topic_num_partitions.get(),
            replicas: config.offsets_topic_replication_factor.get(),
            segment_bytes: config.offsets_topic_segment_bytes.0,
        },
    };
    const KIND: &'static str = "groups";
    const COUNTERS: Counters = Counters {
        loads: Counter::GroupLoads,
        records_replayed: Counter::GroupRecordsReplayed,
        checkpoints: Counter::GroupCheckpoints,
        write_failures: Counter::GroupWriteFailures,
    };

    fn new(shard: &Rc<Shard>, _: LeaderEpoch) -> Self {
        let settings = shard.config().group_settings();
        Self(StateMachine::new(settings, millrace_runtime::random()))
    }

    fn replay(&mut self, entry: &ReplayEntry<'_>) -> Result<(), RecordError> {
        match *entry {
            ReplayEntry::Record {
                key,
                value,
                timestamp,
                producer: None,
            } => self.0.replay(key, value, timestamp),
            ReplayEntry::Record {
                key,
                value,
                timestamp,
                producer: Some((producer, epoch)),
            } => {
                let machine = &mut self.0;
                machine.replay_in_transaction(producer, epoch, key, value, timestamp)
            }
            ReplayEntry::Marker(marker) => {
                self.0.replay_marker(marker);
                Ok(())
            }
        }
    }

    fn replayed_to(&mut self, epoch: LeaderEpoch, end: Offset) {
        self.0.replayed_to(epoch, end);
    }

    fn loaded(&mut self, shard: &Rc<Shard>, now: Now, effects: &mut Vec<GroupEffect>) {
        let image = images(shard).image(shard);
        // The settings may have changed during the load.
        let overrides = group_overrides(&shard.metadata().cluster());
        self.0
            .configure(shard.config().group_settings(), &overrides);
        self.0.set_placement(share::placement(shard));
        self.0.loaded(now, image, effects);
    }

    fn handle(
        &mut self,
        shard: &Rc<Shard>,
        now: Now,
        input: Input,
        effects: &mut Vec<GroupEffect>,
    ) {
        let metrics = shard.metrics();
        if let Some(source) = joining_member(&input) {
            metrics.attribute(Event::Join, "", source, 1);
        }
        self.0.handle(now, input, effects);
        let generations = effects.iter().filter(|effect| is_new_generation(effect));
        metrics.add(Counter::GroupRebalances, generations.count() as u64);
    }

    fn snapshot(&self) -> Vec<LogBatch> {
        self.0.snapshot()
    }

    fn to_input(event: ShellEvent) -> Input {
        match event {
            ShellEvent::Withdrawn(ticket) => Input::Withdrawn(ticket),
            ShellEvent::Written(write) => Input::Written(write),
            ShellEvent::WriteFailed(write, code) => Input::WriteFailed(write, code),
            ShellEvent::Tick => Input::Tick,
        }
    }

    fn to_shell_effect(effect: GroupEffect) -> Effect<Self> {
        match effect {
            GroupEffect::Append { write, batch } => Effect::Append { write, batch },
            GroupEffect::Respond { ticket, response } => Effect::Respond { ticket, response },
            GroupEffect::SendShareChanges { group } => Effect::Action(group),
            GroupEffect::WakeAt(due) => Effect::WakeAt(due),
        }
    }

    fn not_coordinator() -> Response {
        not_coordinator()
    }

    /// Rejects transactional commits whose transaction has ended in the meantime, and markers of
    /// fenced producers or coordinators.
    fn check(
        log: &PartitionLog,
        input: &Input,
        guard: Option<Guard>,
    ) -> Result<(), (Ticket, Response)> {
        let Input::Request {
            ticket, request, ..
        } = input
        else {
            return Ok(());
        };
        let code = match request {
            Request::CommitInTransaction(commit) => {
                let stamp = log.next_stamp(commit.producer, commit.epoch);
                match log.check_in_transaction(&stamp, guard) {
                    Ok(()) => return Ok(()),
                    Err(error) if error.code().is_retriable() => {
                        ErrorCode::CoordinatorLoadInProgress
                    }
                    Err(error) => error.code(),
                }
            }
            Request::EndTransaction { marker, flow } => match log.check_marker(marker, *flow) {
                Ok(()) => return Ok(()),
                Err(error) => error.code(),
            },
            _ => return Ok(()),
        };
        let message = Some(refusal_of_transaction(code).message);
        Err((*ticket, Response::Failed(Failure { code, message })))
    }

    fn execute(coordinator: &Rc<Coordinator<Self>>, shard: &Rc<Shard>, group: String) {
        share::send_changes(shard, coordinator, group);
    }

    fn cluster_changed(coordinators: &Coordinators<Self>, shard: &Rc<Shard>, changes: &[Changed]) {
        let images = &coordinators.shared.images;
        let mut topics_changed = false;
        for change in changes {
            match change {
                Changed::TopicDeleted { name, .. } => {
                    images.topics_changed(shard, Some(name.clone()));
                }
                Changed::NamedConfigs(owner) if owner.kind == NamedKind::Group => {
                    Self::configured(coordinators, shard);
                }
                Changed::TopicCreated(_) | Changed::Partition { .. } => topics_changed = true,
                _ => {}
            }
        }
        if topics_changed {
            images.topics_changed(shard, None);
        }
    }

    /// Applies changed broker-wide or per-group settings.
    fn configured(coordinators: &Coordinators<Self>, shard: &Rc<Shard>) {
        let overrides = group_overrides(&shard.metadata().cluster());
        for coordinator in coordinators.all_loaded() {
            let settings = shard.config().group_settings();
            coordinator.machine(|machine| machine.0.configure(settings, &overrides));
        }
    }
}

/// Returns the client and the group if the input is the first request of a member.
fn joining_member(input: &Input) -> Option<SourceRef<'_>> {
    let Input::Request {
        client, request, ..
    } = input
    else {
        return None;
    };
    let group = match request {
        Request::Join(it) if it.member.is_empty() => &it.group,
        Request::ConsumerHeartbeat(it) if it.member_epoch == 0 => &it.group,
        Request::StreamsHeartbeat(it) if it.member_epoch == 0 => &it.group,
        Request::ShareHeartbeat(it) if it.member_epoch == 0 => &it.group,
        _ => return None,
    };
    Some(SourceRef {
        client_id: Some(&client.id),
        address: client.host.trim_start_matches('/').parse().ok(),
        group: Some(group),
        ..SourceRef::default()
    })
}

/// Detects a new generation: the leader of a classic group gets one join response per generation.
fn is_new_generation(effect: &GroupEffect) -> bool {
    let GroupEffect::Respond { response, .. } = effect else {
        return false;
    };
    matches!(response, Response::Joined(joined) if joined.leader == joined.member && !joined.skip_assignment)
}

fn images(shard: &Shard) -> &Images {
    &shard.coordinators::<GroupMachine>().shared.images
}

/// Sends a request to a coordinator on this shard. Dropping the future withdraws the request.
fn call(
    shard: &Shard,
    coordinator: &Rc<Coordinator<GroupMachine>>,
    client: Client,
    request: Request,
) -> ResponseFuture<GroupMachine> {
    images(shard).deliver_queued_images(shard, coordinator, &request);
    coordinator.call(|ticket| Input::Request {
        ticket,
        client,
        request,
    })
}

/// Writes a transaction marker for the offsets that this shard's groups committed in the
/// transaction, if the log is still in this leader epoch. Returns once the marker is durable, or
/// with the error.
pub(super) async fn end_transaction(
    shard: &Rc<Shard>,
    log: LogId,
    epoch: LeaderEpoch,
    marker: TransactionMarker,
    flow: TransactionFlow,
) -> ErrorCode {
    let coordinators = shard.coordinators::<GroupMachine>();
    let coordinator = match coordinators.get_or_load(shard, log).await {
        Ok(coordinator) if coordinator.epoch() != epoch => return ErrorCode::NotLeaderOrFollower,
        Ok(coordinator) => coordinator,
        Err(rejection) => return rejection.code,
    };
    let end = Request::EndTransaction { marker, flow };
    match call(shard, &coordinator, Client::default(), end).await {
        Response::Failed(failure) => failure.code,
        _ => ErrorCode::None,
    }
}

/// Routes group requests from one shard to the owning shard.
#[derive(Clone, Copy)]
pub struct Groups<'a> {
    shard: &'a Rc<Shard>,
}

impl<'a> Groups<'a> {
    /// Returns a handle to the consumer groups on all shards.
    pub fn of(shard: &'a Rc<Shard>) -> Self {
        Self { shard }
    }

    /// Returns whether commits reach their coordinator in the order in which [`Groups::call`] is
    /// first polled for them. They do not while `__consumer_offsets` has yet to be created.
    pub fn keeps_order(self) -> bool {
        GroupMachine::TOPIC.find(self.shard).is_some()
    }

    /// Sends a request to its group's coordinator, or a listing to all coordinators. Dropping the
    /// future withdraws the request.
    pub async fn call(self, client: Client, request: Request) -> Response {
        self.call_with(client, request, None).await
    }

    /// Like [`Groups::call`], for a response that may be held. The hold ends when `hold_end`
    /// resolves.
    pub async fn call_until(
        self,
        client: Client,
        request: Request,
        hold_end: impl Future<Output = ()>,
    ) -> Response {
        let (release, released) = flume::bounded(1);
        let release_hold = async move {
            hold_end.await;
            // The coordinator may have responded already, or be gone.
            let _ = release.try_send(ReleaseSignal);
            pending().await
        };
        or(
            self.call_with(client, request, Some(released)),
            release_hold,
        )
        .await
    }

    async fn call_with(
        self,
        client: Client,
        request: Request,
        released: Option<flume::Receiver<ReleaseSignal>>,
    ) -> Response {
        let joins_streams =
            matches!(&request, Request::StreamsHeartbeat(it) if it.topology.is_some());
        if (joins_streams || request.creates_share_group())
            && let Some(failure) = Box::pin(share::enable(self.shard)).await
        {
            return failure;
        }
        let lookup = match group_of(&request) {
            None => return self.list().await,
            Some(group) => self.log_of(group).await,
        };
        let log = match lookup {
            Ok(log) => log,
            Err(rejection) => return failed(rejection),
        };
        let owner = self.shard.owner(log);
        if owner == self.shard.id() {
            let turn = self.shard.coordinators::<GroupMachine>().take_turn(log);
            return handle_locally(self.shard, log, turn, client, request, released).await;
        }
        // Never carries a message. It disconnects when the requester goes away.
        let (alive, caller_alive) = flume::bounded::<Infallible>(0);
        let query = move |owner: Rc<Shard>| {
            let turn = owner.coordinators::<GroupMachine>().take_turn(log);
            async move {
                let lookup = handle_locally(&owner, log, turn, client, request, released);
                let caller_dropped = async {
                    let _ = across(caller_alive.recv_async()).await;
                    not_coordinator()
                };
                or(lookup, caller_dropped).await
            }
        };
        let lookup = self.shard.on(owner, query).await;
        drop(alive);
        lookup.unwrap_or_else(failed)
    }

    /// Commits offsets in a producer's transaction. The first commit must be admitted by the
    /// transaction coordinator.
    pub async fn commit_in_transaction(
        self,
        client: Client,
        transaction: InTransaction,
        commit: TransactionalCommit,
    ) -> Response {
        let log = match self.log_of(&commit.commit.group).await {
            Ok(log) => log,
            Err(rejection) => return failed(rejection),
        };
        let commit = async move |shard: Rc<Shard>| {
            commit_locally(&shard, log, client, transaction, commit).await
        };
        let committed = self.shard.on(self.shard.owner(log), commit).await;
        committed.unwrap_or_else(failed)
    }

    /// Returns the broker that coordinates the group.
    ///
    /// # Errors
    /// No coordinator is currently available.
    pub async fn coordinator_of(self, group: &str) -> Result<BrokerId, Rejection> {
        let log = self.log_of(group).await?;
        let missing = || {
            let message = "the group coordinator's partition currently has no leader";
            Rejection::new(ErrorCode::CoordinatorNotAvailable, message)
        };
        let leader = self.shard.metadata().partition(log)?.leader;
        leader.ok_or_else(missing)
    }

    /// Returns the partition of `__consumer_offsets` that stores the group's offsets.
    ///
    /// # Errors
    /// The topic cannot be created.
    pub async fn partition_of(self, group: &str) -> Result<PartitionId, Rejection> {
        Ok(self.log_of(group).await?.partition)
    }

    /// Returns the log of the group's coordinator, creating the topic if necessary.
    async fn log_of(self, group: &str) -> Result<LogId, Rejection> {
        let topic = GroupMachine::TOPIC.find_or_create(self.shard).await?;
        Ok(topic.log_of(group))
    }

    /// Lists the groups of all coordinators.
    async fn list(self) -> Response {
        let mut groups = Vec::new();
        let list = async |shard: Rc<Shard>| list_local(&shard).await;
        for listed in self.shard.on_all(list).await {
            match listed.and_then(|listed| listed) {
                Ok(listed) => groups.extend(listed),
                Err(rejection) => return failed(rejection),
            }
        }
        Response::Listed(groups)
    }
}

async fn commit_locally(
    shard: &Rc<Shard>,
    log: LogId,
    client: Client,
    transaction: InTransaction,
    commit: TransactionalCommit,
) -> Response {
    let coordinators = shard.coordinators::<GroupMachine>();
    let coordinator = match coordinators.get_or_load(shard, log).await {
        Ok(coordinator) => coordinator,
        Err(rejection) => return failed(rejection),
    };
    let partition = coordinator.partition();
    let stamp = partition.log().next_stamp(commit.producer, commit.epoch);
    let guard = match admit(shard, partition, &transaction, &stamp).await {
        Ok(guard) => guard,
        Err(ErrorCode::NotLeaderOrFollower) => return not_coordinator(),
        Err(code) => {
            let rejection = refusal_of_transaction(code);
            return Response::Failed(Failure {
                code,
                message: Some(rejection.message),
            });
        }
    };
    let request = Request::CommitInTransaction(commit);
    images(shard).deliver_queued_images(shard, &coordinator, &request);
    let pending = coordinator.call_in_transaction(guard, |ticket| Input::Request {
        ticket,
        client,
        request,
    });
    pending.await
}

/// A signal to release a held response.
struct ReleaseSignal;

/// Handles a request on the shard that owns the log.
async fn handle_locally(
    shard: &Rc<Shard>,
    log: LogId,
    turn: Turn,
    client: Client,
    request: Request,
    released: Option<flume::Receiver<ReleaseSignal>>,
) -> Response {
    let coordinators = shard.coordinators::<GroupMachine>();
    let coordinator = match coordinators.get_in_turn(shard, log, turn).await {
        Ok(coordinator) => coordinator,
        Err(rejection) => return failed(rejection),
    };
    let is_blocking = matches!(request, Request::Join(_) | Request::Sync(_));
    // A consumer that resumes after a transaction must not get stale offsets, so leadership is
    // confirmed. Other requests accept the local state.
    let has_to_be_current =
        matches!(&request, Request::FetchOffsets(fetch) if fetch.require_stable);
    let subscribing = match &request {
        Request::ShareHeartbeat(it) if it.subscribed_topics.is_some() => Some(it.group.clone()),
        _ => None,
    };
    let may_deliver_image = images(shard).has_queued();
    let mut reply = call(shard, &coordinator, client, request);
    if may_deliver_image {
        // A request that names many groups would otherwise deliver to all coordinators at once.
        topics_image::pause_after_delivery().await;
    }
    if let Some(group) = subscribing {
        let response = reply.await;
        Box::pin(share::await_start_offsets(shard, &coordinator, group)).await;
        return response;
    }
    if let Some(released) = released {
        let result = async { Some((&mut reply).await) };
        let release = async {
            match across(released.recv_async()).await {
                Ok(ReleaseSignal) => None,
                // The requester is gone, so this future is about to be dropped.
                Err(_) => pending().await,
            }
        };
        if let Some(response) = or(result, release).await {
            return response;
        }
        coordinator.feed(Input::ReleaseHeartbeat(reply.ticket()));
    }
    if has_to_be_current {
        let response = reply.await;
        return match shard.is_still_leader(coordinator.partition()).await {
            true => response,
            false => not_coordinator(),
        };
    }
    if !is_blocking {
        return reply.await;
    }
    let draining = async {
        shard.draining().wait().await;
        failed(Rejection::new(
            ErrorCode::NotCoordinator,
            "the broker is shutting down",
        ))
    };
    or(reply, draining).await
}

/// Lists the groups of this shard's coordinators.
async fn list_local(shard: &Rc<Shard>) -> Result<Vec<ListedGroup>, Rejection> {
    let (mut groups, mut pace) = (Vec::new(), shard.pace());
    for coordinator in all_local::<GroupMachine>(shard).await? {
        let durable = call(shard, &coordinator, Client::default(), Request::List);
        let current = coordinator.once_stalled(shard, |machine| Response::Listed(machine.0.list()));
        match or(durable, current).await {
            Response::Listed(listed) => pace.for_each(listed, |it| groups.push(it)).await,
            Response::Failed(failure) => return Err(rejection_of(failure)),
            _ => {}
        }
    }
    Ok(groups)
}

/// Returns the group of a request, or `None` if it has no single group.
fn group_of(request: &Request) -> Option<&str> {
    match request {
        Request::ShareHeartbeat(heartbeat) => Some(&heartbeat.group),
        Request::Join(join) => Some(&join.group),
        Request::Sync(sync) => Some(&sync.group),
        Request::Heartbeat(heartbeat) => Some(&heartbeat.group),
        Request::Leave(leave) => Some(&leave.group),
        Request::ConsumerHeartbeat(heartbeat) => Some(&heartbeat.group),
        Request::Commit(commit) => Some(&commit.group),
        Request::StreamsHeartbeat(heartbeat) => Some(&heartbeat.group),
        Request::DescribeStreams { group } => Some(group),
        Request::FetchOffsets(fetch) => Some(&fetch.group),
        Request::DeleteOffsets { group, .. }
        | Request::Share { group, .. }
        | Request::Delete { group }
        | Request::Describe { group, .. } => Some(group),
        Request::CopyOffsets { commit, .. } => Some(&commit.group),
        Request::CommitInTransaction(commit) => Some(&commit.commit.group),
        Request::List | Request::EndTransaction { .. } => None,
    }
}

fn rejection_of(failure: Failure) -> Rejection {
    Rejection::new(failure.code, failure.message.unwrap_or_default())
}

fn failed(rejection: Rejection) -> Response {
    Response::Failed(Failure {
        code: code_of(&rejection),
        message: Some(rejection.message),
    })
}

/// Returns the response that makes a client look up its coordinator again.
fn not_coordinator() -> Response {
    Response::Failed(Failure {
        code: ErrorCode::NotCoordinator,
        message: Some("the group coordinator has moved or is reloading; try again".to_owned()),
    })
}
