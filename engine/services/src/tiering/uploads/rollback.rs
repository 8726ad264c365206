//! Continues a partition's only replica at the end of the store if its disk is older than the store.
//!
//! The check is part of a log's first opening, so it precedes all clients. If the store does not
//! respond, the log opens as it is, and `verification` compares it later.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::error::Error;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_model::{ErrorCode, LeaderEpoch, LogId};
use millrace_replication::Rejection;
use millrace_replication::cluster::Command;
use millrace_runtime::{elapsed, now, sleep};
use millrace_shard::partition::{Comparison, Partition};
use millrace_tier::{Head, Priority, TierError, load_head};

use super::Uploads;
use super::verification::{check_objects, has_diverged};
use crate::ShardServices;
use crate::tiering::leader_recovery::bucket_end;

/// How long an opening waits for the head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(3);

/// How long logs open without a request after the store has failed to respond.
const OUTAGE_PAUSE: Duration = Duration::from_secs(10);

/// The most leader epochs that a standalone broker skips. Each costs one metadata write.
const MAX_SKIPPED_EPOCHS: u32 = 2_000;

/// The state of a shard's checks.
#[derive(Default)]
pub(super) struct RollbackChecks {
    /// The logs that need no check when they are opened again.
    passed: RefCell<BTreeSet<LogId>>,
    failed_at: Cell<Option<Instant>>,
}

impl Uploads<'_> {
    /// Reads the head of a log that is about to be opened, if it needs the check.
    pub(crate) async fn head_for_opening(self, log: LogId) -> Option<Box<Head>> {
        let bucket = self
            .shard
            .tiering()
            .bucket()
            .filter(|_| self.is_only_tiered_replica(log))?;
        let checks = &self.state().rollbacks;
        let is_first_leader =
            self.shard.check_joined().is_ok() && self.shard.leader_epoch(log) == LeaderEpoch(0);
        if is_first_leader
            || self.shard.tiering().must_recover(log)
            || checks.passed.borrow().contains(&log)
            || checks
                .failed_at
                .get()
                .is_some_and(|at| elapsed(at) < OUTAGE_PAUSE)
        {
            return None;
        }
        let read = async { Some(load_head(&*bucket, log, Priority::Read).await) };
        let timeout = async {
            sleep(HEAD_TIMEOUT).await;
            None
        };
        match Box::pin(or(read, timeout)).await {
            Some(Ok(Some(head))) if self.owns_head(&head) => return Some(Box::new(head)),
            Some(Ok(_)) => checks.passed.borrow_mut().extend([log]),
            Some(Err(TierError::Bucket(_))) | None => checks.failed_at.set(Some(now())),
            Some(Err(_)) => {}
        }
        None
    }

    /// Compares a replica that has no role yet with the result of [`Self::head_for_opening`].
    pub(crate) async fn continue_from_store(
        self,
        partition: &Rc<Partition>,
        head: Option<Box<Head>>,
    ) -> Result<(), Rejection> {
        let (log, passed) = (partition.id(), &self.state().rollbacks.passed);
        if let Some(head) = head {
            let comparison = self
                .catch_up_with(&head, partition)
                .await
                .map_err(|error| {
                    let message = format!(
                        "{} cannot be compared with remote storage: {error}",
                        partition.name()
                    );
                    millrace_log::warn!("{message}");
                    Rejection::new(ErrorCode::KafkaStorageError, message)
                })?;
            partition.tier().set_comparison(comparison);
            passed
                .borrow_mut()
                .extend((comparison == Comparison::Matches).then_some(log));
        } else if passed.borrow().contains(&log) {
            partition.tier().set_comparison(Comparison::Matches);
        }
        self.state().unopened.remove(log);
        Ok(())
    }

    pub(super) fn is_only_tiered_replica(self, log: LogId) -> bool {
        let cluster = self.shard.metadata().cluster();
        log == log.parent()
            && cluster.topic(log.topic).is_some_and(|it| it.is_tiered())
            && cluster
                .partition_of(log)
                .is_some_and(|it| it.replicas == [self.shard.broker()])
    }

    async fn catch_up_with(
        self,
        head: &Head,
        partition: &Partition,
    ) -> Result<Comparison, Box<dyn Error>> {
        let (bucket, log) = (&*self.shard.tiering().require_bucket()?, partition.log());
        if partition.is_damaged() {
            // The log may continue after the damage.
            return Ok(Comparison::Pending);
        }
        let local_end = log.accepted_end();
        match has_diverged(bucket, head, partition).await {
            Ok(false) => self.skip_epochs(head).await?,
            Ok(true) => return Ok(Comparison::Differs),
            Err(_) if local_end >= head.tiered_end => return Ok(Comparison::Pending),
            Err(error) => return Err(error.into()),
        }
        if local_end >= head.tiered_end {
            return Ok(Comparison::Matches);
        }
        // Outdated metadata may not show another leader.
        self.shard.check_joined()?;
        let epoch = self.shard.leader_epoch(head.log);
        if self.shard.tiering().must_recover(head.log) || !self.is_only_tiered_replica(head.log) {
            return Ok(Comparison::Pending);
        }
        let end = async {
            // The local segments are about to be removed.
            check_objects(self.shard, bucket, head, log.local_start()..local_end).await?;
            bucket_end(bucket, head, log).await
        };
        match end.await {
            Ok(end) if epoch >= head.leader_epoch => {
                partition.candidate().adopt(epoch, &end).await?
            }
            Err(error @ TierError::Bucket(_)) => return Err(error.into()),
            _ => return Ok(Comparison::Differs),
        }
        millrace_log::warn!(partition = partition.name(), %local_end, end = %head.tiered_end, "the disk was older than remote storage; any records that were not uploaded are lost");
        Ok(Comparison::Matches)
    }

    /// Repeats the elections that a standalone broker's older metadata lacks, as its restarts did.
    async fn skip_epochs(self, head: &Head) -> Result<(), Rejection> {
        let missing = || {
            head.leader_epoch
                .0
                .saturating_sub(self.shard.leader_epoch(head.log).0)
        };
        while self.shard.peers().is_none() && (1..=MAX_SKIPPED_EPOCHS).contains(&missing()) {
            let (broker, epoch, before) =
                (self.shard.broker(), self.shard.broker_epoch()?, missing());
            let fenced = self
                .shard
                .controller()
                .propose(Command::Fence { broker, epoch })
                .await;
            self.shard
                .controller()
                .propose(Command::Unfence { broker, epoch })
                .await?;
            if fenced.is_err() || missing() >= before {
                break;
            }
        }
        Ok(())
    }
}
