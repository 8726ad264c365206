//! Copies the damaged ranges of a log from the other replicas, whatever their role, or the bucket.
//!
//! A rebuild removes nothing, so it precedes the repair actions of [`super::damage`], which truncate or
//! skip. It stops at the first range that no source has, so a skip copies the remaining ones.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use millrace_model::{BrokerId, ErrorCode, LeaderEpoch, LogId, Offset};
use millrace_replication::Rejection;
use millrace_runtime::{elapsed, now, sleep};
use millrace_storage::{ChangeError, CopyRequest, ReplicaSource, Replicas};

use super::other_copies::RESTART_TIMEOUT;
use super::outages::{Failure, Outages};
use super::{Partition, RepairAction, skip_damage};
use crate::metrics::Counter;
use crate::planted::{Planted, is_planted};

/// The bounds of the pause between attempts, each of which reads a segment.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(10);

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
    /// The first failure of each broker that may have the frames.
    failures: RefCell<BTreeMap<BrokerId, Failure>>,
    /// The brokers that get no further reads.
    unreachable: RefCell<BTreeSet<BrokerId>>,
    /// The error of a bucket that may have them.
    pub(crate) bucket_error: RefCell<Option<Rejection>>,
    /// Whether every other replica has responded that it lacks the same frame.
    is_lost: Cell<bool>,
    outages: Rc<Outages>,
    /// Whether a read was empty while a source that a skip waits for did not respond.
    has_temporary_failure: Cell<bool>,
}

impl ReplicaSource for Sources {
    fn read(
        &self,
        request: CopyRequest,
        selection: Replicas,
    ) -> Pin<Box<dyn Future<Output = Vec<u8>> + '_>> {
        Box::pin(self.read_any(request, selection))
    }

    fn has_temporary_failure(&self) -> bool {
        self.has_temporary_failure.get() && !is_planted(Planted::RepairNotRetried)
    }
}

impl Sources {
    pub(crate) fn new(replicas: Rc<dyn OtherReplicas>, log: LogId) -> Self {
        Self {
            replicas,
            log,
            failures: RefCell::default(),
            unreachable: RefCell::default(),
            bucket_error: RefCell::default(),
            is_lost: Cell::new(false),
            outages: Rc::default(),
            has_temporary_failure: Cell::new(false),
        }
    }

    async fn read_any(&self, request: CopyRequest, selection: Replicas) -> Vec<u8> {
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
            Ok(_) => {}
            Err(error) => *self.bucket_error.borrow_mut() = Some(error),
        }
        if self.awaits_bucket(RepairAction::Skip) || !self.awaited(RepairAction::Skip).is_empty() {
            self.has_temporary_failure.set(true);
        }
        self.is_lost.set(is_lost);
        Vec::new()
    }

    /// Returns `None` if the replica may have the frames but does not supply them.
    async fn read_from(&self, replica: &OtherReplica, request: CopyRequest) -> Option<Vec<u8>> {
        let (broker, offset) = (replica.broker, request.offsets.start);
        if self.unreachable.borrow().contains(&broker) {
            return None;
        }
        let (mut failure, mut is_disk_error) = (Failure::Offline, false);
        if replica.is_online {
            let response = self.replicas.read(broker, self.log, request).await;
            match response.map_err(|it| it.code) {
                Ok(frames) => {
                    self.outages.record_success(broker, offset);
                    return Some(frames);
                }
                Err(ErrorCode::InvalidRequest | ErrorCode::OffsetOutOfRange) => return None,
                Err(code) => is_disk_error = code == ErrorCode::KafkaStorageError,
            }
            failure = Failure::Read(offset);
        }
        let failure = *self.failures.borrow_mut().entry(broker).or_insert(failure);
        self.outages.record_failure(broker, failure, now());
        // A disk that always fails for one range may still supply the others.
        if !(is_disk_error && self.outages.has_timed_out(broker, failure, now())) {
            self.unreachable.borrow_mut().insert(broker);
        }
        None
    }

    /// Returns the failed replicas that are worth waiting for before `action` is applied.
    fn awaited(&self, action: RepairAction) -> Vec<OtherReplica> {
        let mut awaited = self.replicas.of(self.log);
        awaited.retain(|it| {
            let is_awaited = match action {
                RepairAction::Skip => it.is_online || !self.replicas.accepts_loss(self.log),
                RepairAction::Copy | RepairAction::Withdraw => it.is_leader,
                RepairAction::LeaveIsr => true,
            };
            let failure = self.failures.borrow().get(&it.broker).copied();
            is_awaited
                && failure
                    .is_some_and(|failure| !self.outages.has_timed_out(it.broker, failure, now()))
        });
        awaited
    }

    fn awaits_bucket(&self, action: RepairAction) -> bool {
        action == RepairAction::Skip && self.bucket_error.borrow().is_some()
    }
}

impl Partition {
    fn sources(&self) -> Option<Sources> {
        let replicas = Rc::clone(self.context.other_replicas.get()?);
        let has_sources = !self.is_only_replica() || self.log.settings().tiers();
        (has_sources && !is_planted(Planted::DamageNotRebuilt)).then(|| Sources {
            outages: Rc::clone(&self.repair.outages),
            ..Sources::new(replicas, self.id)
        })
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

    /// Returns whether to try the other replicas now.
    pub(super) fn should_rebuild(&self) -> bool {
        let action = self.repair.action();
        self.needs_repair(action)
            && self.repair.failed_rebuild.get() != Some(action)
            && self.may_copy()
    }

    /// A leader with a successor resigns first, so that producers do not wait for the repair.
    fn may_copy(&self) -> bool {
        let will_resign =
            self.role.is_assigned_leader() && self.repair.action() != RepairAction::Skip;
        !will_resign && self.sources().is_some()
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
        self.repair.outages.clear();
        while let Some(sources) = self.sources().filter(|_| self.should_rebuild()) {
            let action = self.repair.action();
            self.repair.outages.forget_stale_reads();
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
            let remaining = RESTART_TIMEOUT.saturating_sub(elapsed(started_at));
            if !self
                .wait_for_sources(&sources, action, backoff, remaining)
                .await
            {
                self.repair.is_lost.set(sources.is_lost.get());
                return self.repair.failed_rebuild.set(Some(action));
            }
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }

    /// Skips the damage that no source has, and starts over if a source fails meanwhile. Returns
    /// `false` if the skip no longer applies after such a wait.
    pub(super) async fn skip_unavailable(&self) -> bool {
        let mut backoff = MIN_BACKOFF;
        while self.needs_repair(RepairAction::Skip) && !self.awaits_other_copy() {
            self.repair.outages.forget_stale_reads();
            let sources = self.sources();
            skip_damage(self.name(), &self.log, sources.as_ref().map(|it| it as _)).await;
            let Some(sources) = sources.filter(Sources::has_temporary_failure) else {
                return true;
            };
            if backoff == MIN_BACKOFF {
                millrace_log::warn!(
                    partition = self.name(),
                    "corrupt records are not skipped yet, because a replica or the object store that may have them does not respond"
                );
            }
            // Each replica times out on its own, and the bucket never does.
            self.wait_for_sources(&sources, RepairAction::Skip, backoff, Duration::MAX)
                .await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
        false
    }

    fn needs_repair(&self, action: RepairAction) -> bool {
        self.log.has_damage() && self.repair.action() == action && self.closed.raised().is_none()
    }

    /// Waits until a source that failed may respond, or `action` no longer applies. Returns `false`
    /// after `timeout`, or if no source is worth waiting for.
    async fn wait_for_sources(
        &self,
        sources: &Sources,
        action: RepairAction,
        backoff: Duration,
        timeout: Duration,
    ) -> bool {
        if action == RepairAction::Skip && !self.log.is_latched() {
            // The intact records are served meanwhile.
            self.restart_after_repair();
        }
        self.settle();
        self.write();
        let failed_at = now();
        while self.needs_repair(action) && self.may_copy() {
            let (awaited, awaits_bucket) = (sources.awaited(action), sources.awaits_bucket(action));
            if awaited.is_empty() && !awaits_bucket || elapsed(failed_at) >= timeout {
                return false;
            }
            if elapsed(failed_at) >= backoff
                && (awaits_bucket || awaited.iter().any(|it| it.is_online))
            {
                break;
            }
            sleep(MIN_BACKOFF).await;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures_lite::future::block_on;
    use millrace_model::{PartitionId, TopicId};

    use super::*;

    const BROKER: BrokerId = BrokerId(2);

    /// One replica, whose disk fails below offset 20.
    struct FailingDisk;

    impl OtherReplicas for FailingDisk {
        fn of(&self, _: LogId) -> Vec<OtherReplica> {
            vec![OtherReplica {
                broker: BROKER,
                is_leader: false,
                is_complete: false,
                is_online: true,
            }]
        }

        fn read(&self, _: BrokerId, _: LogId, request: CopyRequest) -> CopyResponse {
            Box::pin(ready(match request.offsets.start.0 {
                ..20 => Err(Rejection::new(ErrorCode::KafkaStorageError, "I/O error")),
                _ => Ok(vec![1]),
            }))
        }

        fn read_bucket(&self, _: LogId, _: CopyRequest) -> CopyResponse {
            Box::pin(ready(Ok(Vec::new())))
        }

        fn accepts_loss(&self, _: LogId) -> bool {
            false
        }
    }

    #[test]
    fn a_replica_that_has_timed_out_still_supplies_its_other_ranges() {
        for (failed_offset, has_timed_out) in [(10, true), (5, false)] {
            let sources = Sources::new(
                Rc::new(FailingDisk),
                LogId {
                    topic: TopicId([1; 16]),
                    partition: PartitionId(0),
                },
            );
            let since = now().checked_sub(RESTART_TIMEOUT).unwrap();
            sources
                .outages
                .record_failure(BROKER, Failure::Read(Offset(failed_offset)), since);
            let is_supplied = [10, 15, 20].map(|start| {
                let request = CopyRequest {
                    offsets: Offset(start)..Offset(30),
                    anchor: None,
                };
                !block_on(sources.read(request, Replicas::Any)).is_empty()
            });
            assert_eq!(is_supplied, [false, false, has_timed_out]);
            assert_eq!(sources.has_temporary_failure(), !has_timed_out);
        }
    }
}
