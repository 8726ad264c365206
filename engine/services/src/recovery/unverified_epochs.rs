//! Records in the metadata the leader epochs that began without proof of all committed records.
//!
//! A follower cannot tell from its log whether the records that it truncates were committed. They
//! were not, unless a later leader was elected uncleanly or began without a witness. That leader may
//! be gone when the follower returns, so it leaves a *mark*.
//!
//! A mark is a setting `<log>/<epoch>` of a broker resource, whose value is the epoch of the leader's
//! last record. The resource is named like those of pins, which every release stores and ignores.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use millrace_model::{LeaderEpoch, LogId};
use millrace_replication::cluster::{
    Cluster, Command, ConfigChange, LeaderRecovery, NAMED_SETTINGS, NamedKind, NamedOwner,
};
use millrace_runtime::sleep;
use millrace_shard::shard::Shard;
use millrace_shard::tasks;
use millrace_storage::log_id;

use crate::ShardServices;

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Records that the leader of `epoch` may have lacked committed records of the epochs before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EpochMark {
    pub(super) log: LogId,
    pub(super) epoch: LeaderEpoch,
    /// The first of those epochs.
    pub(super) lacks_from: LeaderEpoch,
}

impl EpochMark {
    fn name(self) -> String {
        format!("{}/{}", self.log, self.epoch)
    }

    /// Returns whether no replica can have records that the mark applies to.
    fn is_obsolete(self, cluster: &Cluster) -> bool {
        cluster
            .partition_of(self.log)
            .is_none_or(|it| it.leader_epoch > self.epoch && it.in_sync.len() == it.replicas.len())
    }
}

/// Returns whether a later leader may have lacked committed records of these epochs.
pub(super) fn covers(cluster: &Cluster, log: LogId, epochs: &RangeInclusive<LeaderEpoch>) -> bool {
    stored(cluster, &resource_of(log))
        .any(|it| it.log == log && *epochs.start() < it.epoch && *epochs.end() >= it.lacks_from)
}

/// Marks the logs of a partition if this broker has won an unclean election.
pub(crate) fn mark_if_unclean(shard: &Rc<Shard>, log: LogId) {
    let epoch = match shard.metadata().cluster().partition(log) {
        Some(state)
            if state.recovery == LeaderRecovery::Recovering
                && state.leader == Some(shard.broker())
                && state.replicas.len() > 1
                && shard.owns(log) =>
        {
            state.leader_epoch
        }
        _ => return,
    };
    for log in shard.metadata().companions(log.topic).logs(log) {
        let lacks_from = LeaderEpoch::default();
        mark(
            shard,
            EpochMark {
                log,
                epoch,
                lacks_from,
            },
        );
    }
}

/// Stores a mark in the background.
pub(super) fn mark(shard: &Rc<Shard>, mark: EpochMark) {
    if shard.metadata().cluster().feature_level() < NAMED_SETTINGS {
        return;
    }
    let pending = &shard.recovery().pending_marks;
    let has_task = pending.borrow().is_some();
    pending.borrow_mut().get_or_insert_default().push(mark);
    if !has_task {
        tasks::catch_up_detached(store_pending(Rc::clone(shard)));
    }
}

async fn store_pending(shard: Rc<Shard>) {
    let pending = &shard.recovery().pending_marks;
    loop {
        let marks = pending.replace(Some(Vec::new())).unwrap_or_default();
        if marks.is_empty() {
            pending.take();
            return;
        }
        let mut by_resource = BTreeMap::<_, Vec<_>>::new();
        for mark in marks {
            by_resource
                .entry(resource_of(mark.log))
                .or_default()
                .push(mark);
        }
        for (resource, marks) in by_resource {
            store(&shard, &resource, &marks).await;
        }
    }
}

async fn store(shard: &Shard, resource: &NamedOwner, marks: &[EpochMark]) {
    loop {
        let changes = changes(&shard.metadata().cluster(), resource, marks);
        if changes.is_empty() {
            return;
        }
        let owner = resource.clone();
        match shard
            .controller()
            .propose(Command::AlterNamedConfigs { owner, changes })
            .await
        {
            Ok(_) => return,
            Err(rejection) if rejection.code.is_retriable() => sleep(RETRY_DELAY).await,
            Err(rejection) => {
                let logs = Vec::from_iter(marks.iter().map(|it| it.log.to_string()));
                return millrace_log::error!(?logs, %rejection, "cannot record that a leader may lack acknowledged records; replicas that return keep theirs without a warning");
            }
        }
    }
}

/// Returns the changes that add `new` marks, leave one for each log, and remove the obsolete ones.
fn changes(cluster: &Cluster, resource: &NamedOwner, new: &[EpochMark]) -> Vec<ConfigChange> {
    let stored = Vec::from_iter(stored(cluster, resource));
    let current = stored.iter().filter(|it| !it.is_obsolete(cluster));
    let mut merged = BTreeMap::<LogId, EpochMark>::new();
    for mark in current.chain(new) {
        let entry = merged.entry(mark.log).or_insert(*mark);
        entry.epoch = entry.epoch.max(mark.epoch);
        entry.lacks_from = entry.lacks_from.min(mark.lacks_from);
    }
    let removed = stored.iter().filter(|it| merged.get(&it.log) != Some(it));
    let added = merged.values().filter(|it| !stored.contains(it));
    let changes = removed.map(|it| (it, None));
    let changes = changes.chain(added.map(|it| (it, Some(it.lacks_from.to_string()))));
    changes
        .map(|(mark, value)| ConfigChange {
            name: mark.name(),
            value,
        })
        .collect()
}

fn stored(cluster: &Cluster, resource: &NamedOwner) -> impl Iterator<Item = EpochMark> {
    cluster.named_configs(resource).iter().filter_map(|it| {
        let (log, epoch) = it.name.split_once('/')?;
        Some(EpochMark {
            log: log_id(log)?,
            epoch: LeaderEpoch(epoch.parse().ok()?),
            lacks_from: LeaderEpoch(it.value.parse().ok()?),
        })
    })
}

/// Spreads the marks over 256 resources, each of which holds 256 settings.
fn resource_of(log: LogId) -> NamedOwner {
    NamedOwner {
        kind: NamedKind::Broker,
        name: format!("pins-epochs-{:02x}", log.checksum_seed() % 256),
    }
}
