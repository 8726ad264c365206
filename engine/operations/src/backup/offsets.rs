//! The snapshots of group offsets, one for each partition of `__consumer_offsets`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use millrace_model::{ErrorCode, LogId, PartitionId};
use millrace_replication::Rejection;
use millrace_runtime::{elapsed, now, sleep};
use millrace_services::ShardServices;
use millrace_services::tiering::document::{self, Document, StoreError};
use millrace_shard::join;
use millrace_shard::shard::Shard;
use millrace_tier::Bucket;
use serde::{Deserialize, Serialize};

use super::topic::TopicPlan;
use super::{
    CONCURRENCY, RESTORE_TIMEOUT, digest, heads, is_damage, retry, snapshot_generation, try_all,
};
use crate::cluster_queries::{ClusterQueries, ClusterQuery};
use crate::coordinator::groups::Groups;
use crate::coordinator::groups::backup::{self, CoordinatorPosition, GroupBackup};
use crate::coordinator::groups::share::peer::{PeerRequest, PeerStart, call_coordinator};
use crate::operations::Caller;

/// Offsets per commit, which fit in one batch with 4 KiB of metadata each.
const OFFSETS_PER_COMMIT: usize = 128;

/// Group names per warning, because a report has a limited number of warnings.
const GROUPS_PER_WARNING: usize = 100;

/// How long a commit is repeated while its coordinator loads or learns of the restored topics.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(60);
const COMMIT_BACKOFF: Duration = Duration::from_millis(100);

/// The contents of `cluster/<generation>/offsets/<partition>`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct OffsetsSnapshot {
    /// The leader epoch and high watermark of the coordinator's log.
    revision: (u32, u64),
    groups: Vec<GroupBackup>,
}

impl Document for OffsetsSnapshot {
    fn items(&self) -> usize {
        self.groups.iter().map(|it| it.offsets.len()).sum()
    }
}

impl OffsetsSnapshot {
    async fn write(
        &self,
        bucket: &dyn Bucket,
        generation: u64,
        partition: PartitionId,
    ) -> Result<(), StoreError> {
        let change = |stored: Option<&Self>| {
            let is_outdated = |it: &Self| it.revision <= self.revision && it.groups != self.groups;
            Ok(stored
                .map_or(!self.groups.is_empty(), is_outdated)
                .then(|| self.clone()))
        };
        document::update(
            bucket,
            &format!("{}/{partition}", directory(generation)),
            change,
        )
        .await
        .map(drop)
    }
}

/// Remembers the position and digest of each snapshot, so that idle groups cause no request.
#[derive(Default)]
pub(super) struct OffsetsWriter(BTreeMap<LogId, (CoordinatorPosition, u64)>);

impl OffsetsWriter {
    /// Writes the snapshots of this broker's coordinators whose offsets have changed.
    pub(super) async fn write_changed(&mut self, shard: &Rc<Shard>) -> Result<(), Rejection> {
        let positions = shard
            .on_all(async |shard: Rc<Shard>| backup::positions(&shard))
            .await;
        let (mut verified, mut result) = (None, Ok(()));
        for position in positions.into_iter().flatten().flatten() {
            let CoordinatorPosition { log, epoch, end } = position;
            if end.0 == 0
                || self
                    .0
                    .get(&log)
                    .is_some_and(|(previous, _)| *previous == position)
            {
                continue;
            }
            let export = async move |shard: Rc<Shard>| backup::export(&shard, log).await;
            // After an error the coordinator has moved or is loading, and a later round exports it.
            let Ok(Ok(groups)) = shard.on(shard.owner(log), export).await else {
                continue;
            };
            let digest = digest(&(epoch.0, &groups));
            if self
                .0
                .remove(&log)
                .is_none_or(|(_, previous)| previous != digest)
            {
                let generation = match verified {
                    Some(generation) => generation,
                    None => *verified.insert(snapshot_generation(shard).await?),
                };
                let snapshot = OffsetsSnapshot {
                    revision: (epoch.0, end.0),
                    groups,
                };
                if let Err(error) = snapshot
                    .write(
                        &*shard.tiering().require_bucket()?,
                        generation,
                        log.partition,
                    )
                    .await
                {
                    result = Err(error.into());
                    continue;
                }
            }
            self.0.insert(log, (position, digest));
        }
        result
    }
}

/// Reads all groups of a generation, and adds a warning for each damaged snapshot.
pub(super) async fn read(
    bucket: &dyn Bucket,
    generation: u64,
    warnings: &mut Vec<String>,
) -> Result<Vec<GroupBackup>, StoreError> {
    let (directory, mut groups) = (directory(generation), Vec::new());
    let names = bucket.list(&directory).await?.objects;
    let keys = Vec::from_iter(names.iter().map(|name| format!("{directory}/{name}")));
    let reads = keys.iter().map(|key| {
        retry(RESTORE_TIMEOUT, move || {
            document::read::<OffsetsSnapshot>(bucket, key)
        })
    });
    for result in join::all(reads, CONCURRENCY).await {
        match result {
            Err(StoreError::Rejected(reason)) if is_damage(&reason) => warnings.push(format!(
                "some groups are not restored, and may skip records unless you set their offsets: {reason}"
            )),
            result => groups.extend(result?.unwrap_or_default().groups),
        }
    }
    Ok(groups)
}

/// Names the groups that repeat work, and those whose work may be lost. Offsets and records reach
/// the store independently, and the store does not record which topics a group's application writes.
pub(super) fn warnings(groups: &[GroupBackup]) -> Vec<String> {
    let list = |text: &str, applies: fn(&GroupBackup) -> bool| {
        let names = groups.iter().filter(|it| applies(it));
        let names = Vec::from_iter(names.map(|it| format!("`{}`", it.group.escape_debug())));
        Vec::from_iter(
            names
                .chunks(GROUPS_PER_WARNING)
                .map(|it| format!("{text}: {}", it.join(", "))),
        )
    };
    let repeat_warning =
        "these share groups start at the first record, and receive finished records again";
    let skip_warning = "these groups may resume after records whose results were not uploaded; if a group writes to topics, reset it to a time before their last restored records";
    let mut warnings = list(repeat_warning, |it| !it.share_topics.is_empty());
    warnings.extend(list(skip_warning, |it| {
        it.offsets.iter().any(|it| it.offset > 0)
    }));
    warnings
}

/// Commits the groups' offsets, and writes the first snapshots of the new generation.
pub(super) async fn restore(
    shard: &Rc<Shard>,
    generation: u64,
    groups: Vec<GroupBackup>,
    topics: &[TopicPlan],
) -> Result<(), Rejection> {
    let topics = &BTreeMap::from_iter(topics.iter().map(|it| (it.id.to_string(), it)));
    let rewinds = groups.iter().flat_map(|it| {
        let topics = it.share_topics.iter().filter_map(move |id| topics.get(id));
        topics.map(move |topic| rewind(shard, &it.group, topic))
    });
    try_all(rewinds).await?;
    let mut snapshots = BTreeMap::<PartitionId, OffsetsSnapshot>::new();
    for group in groups {
        let partition = Groups::of(shard).partition_of(&group.group).await?;
        snapshots.entry(partition).or_default().groups.push(group);
    }
    let parts = snapshots.values().flat_map(|it| &it.groups).flat_map(|it| {
        let chunks = it.offsets.chunks(OFFSETS_PER_COMMIT);
        chunks.map(|offsets| GroupBackup {
            group: it.group.clone(),
            offsets: offsets.to_vec(),
            ..GroupBackup::default()
        })
    });
    let (queries, bucket) = (
        ClusterQueries::new(shard),
        shard.tiering().require_bucket()?,
    );
    try_all(parts.map(|part| commit(shard, &queries, part))).await?;
    try_all(
        snapshots
            .iter()
            .map(|(partition, it)| it.write(&*bucket, generation, *partition)),
    )
    .await?;
    Ok(())
}

/// Starts a share group at the first record, because its state does not reach the store.
async fn rewind(shard: &Rc<Shard>, group: &str, plan: &TopicPlan) -> Result<(), Rejection> {
    let attempt = async || {
        let logs = heads::logs(plan.id, plan.topic.partitions);
        let starts = logs.map(|log| (log.into(), PeerStart::Earliest)).collect();
        match call_coordinator(shard, group, PeerRequest::Reset(starts)).await {
            // The coordinator keeps the change until the unavailable partitions return.
            Err(it) if it.code == ErrorCode::RequestTimedOut && plan.unreadable_heads() > 0 => {
                Ok(())
            }
            result => result.map(drop),
        }
    };
    retry_until_committed(group, attempt).await
}

async fn commit(
    shard: &Rc<Shard>,
    queries: &Rc<ClusterQueries>,
    part: GroupBackup,
) -> Result<(), Rejection> {
    let caller = Caller::of_broker(shard.broker(), shard.audit());
    let attempt = async || match Groups::of(shard).coordinator_of(&part.group).await? {
        broker if broker == shard.broker() => backup::import(shard, part.clone()).await,
        broker => {
            queries
                .call(&caller, broker, &ClusterQuery::RestoreOffsets(part.clone()))
                .await
        }
    };
    retry_until_committed(&part.group, attempt).await
}

async fn retry_until_committed(
    group: &str,
    attempt: impl AsyncFn() -> Result<(), Rejection>,
) -> Result<(), Rejection> {
    let started = now();
    while let Err(Rejection { code, message }) = attempt().await {
        if elapsed(started) >= COMMIT_TIMEOUT
            || !(code.is_retriable() || code == ErrorCode::BrokerNotAvailable)
        {
            let reason = match code {
                ErrorCode::UnknownMemberId | ErrorCode::NonEmptyGroup => {
                    "it has members, which must be stopped"
                }
                _ => &message,
            };
            let group = group.escape_debug();
            return Err(Rejection::new(
                code,
                format!("cannot restore the offsets of group `{group}`: {reason}"),
            ));
        }
        sleep(COMMIT_BACKOFF).await;
    }
    Ok(())
}

fn directory(generation: u64) -> String {
    format!("{}/offsets", millrace_tier::keys::cluster(generation))
}
