//! Copies the damaged ranges of a log from the other replicas, whatever their role, or the bucket.
//!
//! This removes nothing, so it precedes the repair actions of [`super::damage`], which truncate or skip.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use millrace_model::{BrokerId, ErrorCode, LeaderEpoch, LogId, Offset};
use millrace_replication::Rejection;
use millrace_runtime::{elapsed, now, sleep};
use millrace_storage::{ChangeError, CopyRequest, ReplicaSource, Replicas};

use super::other_copies::RESTART_TIMEOUT;
use super::{Partition, RepairAction};
use crate::metrics::Counter;
use crate::planted::{Planted, is_planted};

/// The bounds of the pause between attempts, each of which reads a segment.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// The total time for which a skip repeats failed reads. The log accepts no records meanwhile.
const SKIP_RETRY_TIME: Duration = Duration::from_secs(30);

/// The number of local disk errors after which a rebuild is repeated.
const MAX_DISK_RETRIES: u32 = 3;

/// The frames that a source sends, which are empty if it has lost them or never had them.
/// `OFFSET_OUT_OF_RANGE` means that its log does not match the request, and `INVALID_REQUEST` comes
/// from an earlier release.
pub(crate) type CopyResponse = Pin<Box<dyn Future<Output = Result<Vec<u8>, Rejection>>>>;

/// A shard's access to the replicas on other brokers.
pub(crate) trait OtherReplicas {
    /// Lists the other replicas of a log, the leader and the complete ones first.
    fn of(&self, log: LogId) -> Vec<OtherReplica>;

    /// Reads frames from a broker's replica.
    fn read(&self, broker: BrokerId, log: LogId, request: CopyRequest) -> CopyResponse;

    /// Reads frames from the bucket, if the topic is tiered.
    fn read_bucket(&self, log: LogId, request: CopyRequest) -> CopyResponse;

    /// Returns whether the topic prefers a loss to waiting for a replica.
    fn accepts_loss(&self, log: LogId) -> bool;
}

/// A replica on another broker.
pub(crate) struct OtherReplica {
    pub(crate) broker: BrokerId,
    pub(crate) is_leader: bool,
    /// Whether it is in sync or eligible.
    pub(crate) is_complete: bool,
    pub(crate) is_online: bool,
}

/// The sources of one attempt.
pub(crate) struct Sources {
    replicas: Rc<dyn OtherReplicas>,
    log: LogId,
    /// The brokers that did not respond, and may have the frames.
    unreachable: RefCell<BTreeSet<BrokerId>>,
    /// The error of a bucket that may have them.
    pub(crate) bucket_error: RefCell<Option<Rejection>>,
    /// Whether every other replica has responded that it lacks the same frame.
    is_lost: Cell<bool>,
    /// The time that is left for repeating failed reads.
    retry_time: Cell<Duration>,
}

impl ReplicaSource for Sources {
    fn read(
        &self,
        request: CopyRequest,
        selection: Replicas,
    ) -> Pin<Box<dyn Future<Output = Vec<u8>> + '_>> {
        Box::pin(async move {
            loop {
                let started_at = now();
                let frames = self.read_once(request.clone(), selection).await;
                if !frames.is_empty() || !self.should_retry() {
                    return frames;
                }
                sleep(MIN_BACKOFF).await;
                self.retry_time
                    .update(|it| it.saturating_sub(elapsed(started_at)));
                self.unreachable.take();
            }
        })
    }
}

impl Sources {
    pub(crate) fn new(replicas: Rc<dyn OtherReplicas>, log: LogId) -> Self {
        Self {
            replicas,
            log,
            unreachable: RefCell::default(),
            bucket_error: RefCell::default(),
            is_lost: Cell::new(false),
            retry_time: Cell::default(),
        }
    }

    /// Makes the sources repeat failed reads, because a skip gives up whatever it does not receive.
    pub(crate) fn for_skip(self) -> Self {
        self.retry_time.set(SKIP_RETRY_TIME);
        self
    }

    fn should_retry(&self) -> bool {
        !self.retry_time.get().is_zero()
            && !is_planted(Planted::RepairNotRetried)
            && (self.bucket_error.borrow().is_some()
                || self
                    .awaited(RepairAction::Skip)
                    .iter()
                    .any(|it| it.is_online))
    }

    async fn read_once(&self, request: CopyRequest, selection: Replicas) -> Vec<u8> {
        let mut is_lost = true;
        for replica in self.replicas.of(self.log) {
            match self.read_from(&replica, request.clone()).await {
                Some(frames) if frames.is_empty() => {}
                Some(frames) if replica.is_complete || selection == Replicas::Any => {
                    return frames;
                }
                _ => is_lost = false,
            }
        }
        match self.replicas.read_bucket(self.log, request).await {
            Ok(frames) if !frames.is_empty() => return frames,
            result => self.bucket_error.replace(result.err()),
        };
        self.is_lost.set(is_lost);
        Vec::new()
    }

    /// Returns `None` if the replica may have the frames but does not supply them.
    async fn read_from(&self, replica: &OtherReplica, request: CopyRequest) -> Option<Vec<u8>> {
        if replica.is_online && !self.unreachable.borrow().contains(&replica.broker) {
            let response = self.replicas.read(replica.broker, self.log, request).await;
            match response.map_err(|it| it.code) {
                Ok(frames) => return Some(frames),
                Err(ErrorCode::InvalidRequest | ErrorCode::OffsetOutOfRange) => return None,
                Err(_) => {}
            }
        }
        self.unreachable.borrow_mut().insert(replica.broker);
        None
    }

    /// Returns the unreachable replicas that are worth waiting for before `action` is applied.
    fn awaited(&self, action: RepairAction) -> Vec<OtherReplica> {
        let mut awaited = self.replicas.of(self.log);
        awaited.retain(|it| {
            let is_awaited = match action {
                RepairAction::Skip => it.is_online || !self.replicas.accepts_loss(self.log),
                RepairAction::Copy | RepairAction::Withdraw => it.is_leader,
                RepairAction::LeaveIsr => true,
            };
            is_awaited && self.unreachable.borrow().contains(&it.broker)
        });
        awaited
    }
}

impl Partition {
    pub(super) fn sources(&self) -> Option<Sources> {
        let replicas = Rc::clone(self.context.other_replicas.get()?);
        let has_sources = !self.is_only_replica() || self.log.settings().tiers();
        (has_sources && !is_planted(Planted::DamageNotRebuilt))
            .then(|| Sources::new(replicas, self.id))
    }

    /// Returns whether the leader has this log's record at `offset`, or `None` if it cannot be
    /// asked. An earlier release is trusted.
    pub(super) async fn leader_has(&self, offset: Offset) -> Option<bool> {
        match self.log.epoch_at(offset) {
            Some(epoch) => self.leader_has_in(offset, epoch).await,
            None => Some(true),
        }
    }

    /// Like [`Self::leader_has`], for a record of `epoch`.
    pub(super) async fn leader_has_in(&self, offset: Offset, epoch: LeaderEpoch) -> Option<bool> {
        let Some(replicas) = self.context.other_replicas.get() else {
            return Some(true);
        };
        let leader = replicas.of(self.id).into_iter().find(|it| it.is_leader)?;
        let request = CopyRequest {
            offsets: offset..offset.plus(1),
            anchor: Some((offset, epoch)),
        };
        match replicas.read(leader.broker, self.id, request).await {
            Ok(frames) => Some(!frames.is_empty()),
            Err(rejection) => match rejection.code {
                ErrorCode::InvalidRequest => Some(true),
                ErrorCode::OffsetOutOfRange | ErrorCode::KafkaStorageError => Some(false),
                _ => None,
            },
        }
    }

    /// Returns whether to try the other replicas now. A leader with a successor resigns first, so
    /// that producers do not wait for the repair.
    pub(super) fn should_rebuild(&self) -> bool {
        let will_resign =
            self.role.is_assigned_leader() && self.repair.action() != RepairAction::Skip;
        self.log.has_damage()
            && !will_resign
            && self.repair.failed_rebuild.get() != Some(self.repair.action())
            && self.closed.raised().is_none()
            && self.sources().is_some()
    }

    /// Returns whether recovery has stopped at damage that another replica may still repair. The
    /// log's end is unknown until then.
    pub(crate) fn is_completing(&self) -> bool {
        self.is_damaged() && self.should_rebuild()
    }

    /// Rebuilds the log until it is intact, or no replica can be expected to help.
    pub(super) async fn rebuild(&self) {
        let (started_at, mut backoff) = (now(), MIN_BACKOFF);
        let mut disk_retries = 0;
        while let Some(sources) = self.sources().filter(|_| self.should_rebuild()) {
            let action = self.repair.action();
            match self.log.rebuild(&sources).await {
                Ok(Some(bytes)) => {
                    self.context.metrics.count(Counter::LogRepairs);
                    self.context.metrics.add(Counter::LogRepairBytes, bytes);
                    millrace_log::warn!(
                        partition = self.name(),
                        bytes,
                        "stored records were damaged and have been restored from another copy"
                    );
                    continue;
                }
                Ok(None) => {}
                Err(error) => {
                    millrace_log::warn!(partition = self.name(), %error, "cannot rebuild a damaged segment");
                    let may_be_temporary = matches!(error, ChangeError::Disk(it) if !it.is_full());
                    if may_be_temporary
                        && disk_retries < MAX_DISK_RETRIES
                        && !is_planted(Planted::RepairNotRetried)
                    {
                        disk_retries += 1;
                        self.settle();
                        self.write();
                        sleep(MIN_BACKOFF * disk_retries).await;
                        continue;
                    }
                }
            }
            if action == RepairAction::Skip && !self.log.is_latched() {
                // The intact records are served meanwhile.
                self.restart_after_repair();
            }
            self.settle();
            self.write();
            let failed_at = now();
            while self.should_rebuild() && self.repair.action() == action {
                let awaited = sources.awaited(action);
                let awaits_bucket =
                    action == RepairAction::Skip && sources.bucket_error.borrow().is_some();
                if awaited.is_empty() && !awaits_bucket || elapsed(started_at) >= RESTART_TIMEOUT {
                    self.repair.is_lost.set(sources.is_lost.get());
                    return self.repair.failed_rebuild.set(Some(action));
                }
                if elapsed(failed_at) >= backoff
                    && (awaits_bucket || awaited.iter().any(|it| it.is_online))
                {
                    break;
                }
                sleep(MIN_BACKOFF).await;
            }
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }
}
