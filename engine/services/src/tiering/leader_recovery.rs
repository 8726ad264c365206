//! Recovers a tiered partition whose leader may lack uploaded records: after an unclean election,
//! the loss of the only replica's disk, or a restore.
//!
//! The metadata marks such a partition as [`LeaderRecovery::Recovering`]. Its leader claims the
//! head, which fences earlier leaders, reconciles its log with it, and clears the mark.
//!
//! **Invariant:** a marked partition serves no client, so an uploaded offset is never reassigned or
//! reported as out of range.

use std::collections::BTreeMap;
use std::error::Error;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{LeaderEpoch, LogId, Offset, TopicId};
use millrace_net::task_watch::{Work, named};
use millrace_replication::cluster::LeaderRecovery;
use millrace_runtime::{random, sleep};
use millrace_shard::partition::{BucketEnd, Partition, PartitionLog};
use millrace_shard::shard::{Shard, needs_recovery};
use millrace_shard::{clock, tasks};
use millrace_tier::{
    Bucket, ChangeAuthor, Claim, Head, KnownState, Owner, Priority, ReadCache, Seek, TierError,
    Writer, find, keys, load_index, rebuild_head,
};

use super::Tiering;
use super::uploads::has_diverged;
use crate::ShardServices;

/// The bounds of the pause after a failed attempt, which doubles each time.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// The interval at which the request to clear the mark is repeated.
const CLEAR_INTERVAL: Duration = Duration::from_secs(2);

impl Tiering<'_> {
    /// Starts the recoveries that a restart interrupted. A standalone broker is registered before
    /// its shards start, so no metadata change triggers them.
    pub(crate) fn resume_leader_recoveries(self) {
        for topic in self
            .shard
            .metadata()
            .cluster()
            .topics()
            .filter(|it| it.is_tiered())
        {
            self.recover_leaders(topic.id);
        }
    }

    /// Starts the recoveries and uploads of a topic whose settings have changed. An untiered
    /// partition keeps its mark until a follower joins the ISR.
    pub(crate) fn recover_leaders(self, topic: TopicId) {
        let cluster = self.shard.metadata().cluster();
        let logs = Vec::from_iter(
            cluster
                .topic(topic)
                .into_iter()
                .flat_map(|it| self.shard.own_logs(it)),
        );
        logs.iter().for_each(|log| self.recover_leader(*log));
        self.shard.uploads().find_backlogs(logs);
    }

    /// Starts a partition's recovery if it needs one and none is running.
    pub(crate) fn recover_leader(self, log: LogId) {
        if self.must_recover(log)
            && self.shard.membership().is_registered()
            && let shard = self.shard.to_rc()
            && shard.tiering().state().recoveries.borrow_mut().insert(log)
        {
            tasks::catch_up_detached(named(Work::OpenLog.on(log), recover(shard, log)));
        }
    }

    /// Returns whether this broker must recover a partition before it leads it.
    pub(crate) fn must_recover(self, log: LogId) -> bool {
        let cluster = self.shard.metadata().cluster();
        let found = cluster.topic(log.topic).zip(cluster.partition_of(log));
        log == log.parent()
            && found.is_some_and(|(topic, state)| {
                state.leader == Some(self.shard.broker()) && needs_recovery(topic, state)
            })
    }
}

async fn recover(shard: Rc<Shard>, log: LogId) {
    let marked = || {
        let state = shard.metadata().partition(log).ok()?;
        let is_marked = state.recovery == LeaderRecovery::Recovering;
        (is_marked && state.leader == Some(shard.broker())).then_some(state)
    };
    let (mut reconciled, mut backoff, mut reported) = (None, MIN_BACKOFF, String::new());
    let (failures, since) = (
        &shard.tiering().state().failed_recoveries,
        clock::timestamp(),
    );
    while let Some(state) = marked().filter(|_| shard.draining().raised().is_none()) {
        // If tiered storage is switched off meanwhile, the local log is served as it is.
        if reconciled == Some(state.leader_epoch) || !shard.tiering().must_recover(log) {
            failures.borrow_mut().remove(&log);
            let broker_epoch = shard.membership().broker_epoch().unwrap_or_default();
            shard.replicas().report_recovered(log, &state, broker_epoch);
            sleep(CLEAR_INTERVAL).await;
        } else if let Err(error) = Box::pin(reconcile(&shard, log, state.leader_epoch)).await {
            failures
                .borrow_mut()
                .insert(log, (since, error.to_string()));
            if error.to_string() != reported {
                reported = error.to_string();
                let partition = shard.replicas().name_of(log);
                millrace_log::warn!(%partition, %error, "the partition is unavailable until its leader has recovered it from the remote store");
            }
            sleep(backoff).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        } else {
            reconciled = Some(state.leader_epoch);
        }
    }
    failures.borrow_mut().remove(&log);
    shard.tiering().state().recoveries.borrow_mut().remove(&log);
}

async fn reconcile(
    shard: &Rc<Shard>,
    log: LogId,
    epoch: LeaderEpoch,
) -> Result<(), Box<dyn Error>> {
    let partition = shard.replica(log).await?;
    if partition.leading_epoch() == Some(epoch) {
        // The leadership began before the topic was tiered.
        return Ok(());
    }
    loop {
        let closed = async {
            partition.closed().await;
            Err("the replica was closed".into())
        };
        let bucket = or(closed, claim(shard, &partition, epoch)).await?;
        partition.candidate().reconcile(epoch, &bucket).await?;
        if !partition.candidate().defers_markers(epoch) {
            return Ok(());
        }
        while partition.candidate().awaits_comparison() {
            sleep(MIN_BACKOFF).await;
            if partition.leader_epoch() != epoch
                || partition.close_reason().is_some()
                || shard.draining().raised().is_some()
            {
                return Err("the leadership ended before the logs were compared".into());
            }
        }
    }
}

async fn claim(
    shard: &Rc<Shard>,
    partition: &Partition,
    leader_epoch: LeaderEpoch,
) -> Result<BucketEnd, Box<dyn Error>> {
    let log = partition.id();
    let bucket = shard
        .tiering()
        .bucket()
        .ok_or("remote.storage.url is not set")?;
    let _permit = shard.uploads().verification_permit().await;
    let mut claim = Claim {
        log,
        owner: shard.tiering().prepare_upload(log.topic).await?,
        leader_epoch,
        nonce: random(),
        may_create: false,
    };
    let known_state = KnownState {
        leader_epoch: Some(leader_epoch),
        tier: partition.log().tier(),
        evicted: None,
    };
    let cache = ReadCache::new(&*bucket, log);
    match rebuild(&cache, partition, claim.owner, &known_state).await {
        // A head that an earlier leader still replaces is current.
        Ok(_) | Err(TierError::Superseded) => {}
        Err(error) => return Err(error.into()),
    }
    let writer = match Writer::claim(&cache, claim, clock::timestamp()).await {
        Err(TierError::Missing { .. }) if partition.log().tier().serial == 0 => {
            // An empty head in place of a lost one would let the sweep delete the objects.
            let listed = bucket.list(&keys::partition_directory(log)).await?;
            claim.may_create = listed.objects.is_empty();
            Writer::claim(&*bucket, claim, clock::timestamp()).await?
        }
        result => result?,
    };
    let mut end = bucket_end(&*bucket, writer.head(), partition.log()).await?;
    if !partition.is_damaged() {
        end.has_diverged = Box::pin(has_diverged(&*bucket, writer.head(), partition)).await?;
    }
    Ok(end)
}

/// Rebuilds a partition's head from its objects if that changes it, and returns the new one.
pub(super) async fn rebuild(
    bucket: &dyn Bucket,
    partition: &Partition,
    owner: Owner,
    known_state: &KnownState,
) -> Result<Option<Head>, TierError> {
    let author = ChangeAuthor {
        log: partition.id(),
        owner,
        nonce: random(),
        now: clock::timestamp(),
    };
    let head = Box::pin(rebuild_head(bucket, author, known_state)).await?;
    if let Some(head) = &head {
        millrace_log::warn!(partition = partition.name(), end = %head.tiered_end, "rebuilt the list of objects in remote storage");
    }
    Ok(head)
}

/// Reads the state at the end of a head. If the last objects are lost, a log without local records
/// continues from the state of the last intact one, because the others are unreadable.
pub(super) async fn bucket_end(
    bucket: &dyn Bucket,
    head: &Head,
    log: &PartitionLog,
) -> Result<BucketEnd, TierError> {
    let (mut end, mut aborted, mut loss) = (head.tiered_end, BTreeMap::new(), None);
    while end > head.log_start
        && let Some(entry) = find(
            bucket,
            head,
            Seek::Offset(Offset(end.0 - 1)),
            Priority::Read,
        )
        .await?
    {
        match load_index(bucket, head.log, &entry, Priority::Read).await {
            Ok(index) => {
                let listed = index.aborted.iter();
                let unmarked =
                    listed.filter(|it| it.first < head.tiered_end && it.marker >= head.tiered_end);
                aborted.extend(unmarked.map(|it| (it.producer, it.first)));
                break;
            }
            Err(error @ TierError::Bucket(_)) => return Err(error),
            Err(error) => (end, loss) = (entry.base(), Some(error)),
        }
    }
    // The log may have the last copy of the lost records.
    let has_records = log.local_start() < log.accepted_end().min(head.tiered_end);
    if let Some(error) = loss.filter(|_| has_records) {
        return Err(error);
    }
    Ok(BucketEnd {
        tier: head.state(),
        epochs: head.epochs.clone(),
        aborted,
        has_diverged: false,
    })
}
