//! The snapshots of group offsets, one for each partition of `__consumer_offsets`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use millrace_model::{ErrorCode, LogId, PartitionId};
use millrace_replication::Refusal;
use millrace_runtime::sleep;
use millrace_shard::shard::Shard;
use millrace_shard::shard::tiering::document::{self, Document, StoreError};
use millrace_tier::Bucket;
use serde::{Deserialize, Serialize};

use super::{digest, snapshot_generation, try_all};
use crate::cluster_queries::{ClusterQueries, ClusterQuery};
use crate::coordinator::groups::Groups;
use crate::coordinator::groups::backup::{self, CoordinatorPosition, GroupBackup};
use crate::operations::Caller;

/// Offsets per commit, which fit in one batch with 4 KiB of metadata each.
const OFFSETS_PER_COMMIT: usize = 128;

/// Attempts of a commit while its coordinator loads or learns of the restored topics.
const COMMIT_ATTEMPTS: usize = 300;
const COMMIT_PAUSE: Duration = Duration::from_millis(100);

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
    pub(super) async fn write_changed(&mut self, shard: &Rc<Shard>) -> Result<(), Refusal> {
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
                    .is_some_and(|(known, _)| *known == position)
            {
                continue;
            }
            let export = async move |shard: Rc<Shard>| backup::export(&shard, log).await;
            // After an error the coordinator has moved or is loading, and a later round exports it.
            let Ok(Ok(groups)) = shard.on(shard.owner(log), export).await else {
                continue;
            };
            let digest = digest(&(epoch.0, &groups));
            if self.0.remove(&log).is_none_or(|(_, known)| known != digest) {
                let generation = match verified {
                    Some(generation) => generation,
                    None => *verified.insert(snapshot_generation(shard).await?),
                };
                let snapshot = OffsetsSnapshot {
                    revision: (epoch.0, end.0),
                    groups,
                };
                if let Err(error) = snapshot
                    .write(&*shard.require_bucket()?, generation, log.partition)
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

/// Reads all groups of a generation.
pub(super) async fn read(
    bucket: &dyn Bucket,
    generation: u64,
) -> Result<Vec<GroupBackup>, StoreError> {
    let directory = directory(generation);
    let keys = bucket
        .list(&directory)
        .await?
        .objects
        .into_iter()
        .map(|name| format!("{directory}/{name}"));
    let snapshots =
        try_all(keys.map(async |key| document::read::<OffsetsSnapshot>(bucket, &key).await))
            .await?;
    Ok(snapshots
        .into_iter()
        .flatten()
        .flat_map(|it| it.groups)
        .collect())
}

/// Commits the groups' offsets, and writes the first snapshots of the new generation.
pub(super) async fn restore(
    shard: &Rc<Shard>,
    generation: u64,
    groups: Vec<GroupBackup>,
) -> Result<(), Refusal> {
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
        })
    });
    let (queries, bucket) = (ClusterQueries::new(shard), shard.require_bucket()?);
    try_all(parts.map(|part| commit(shard, &queries, part))).await?;
    try_all(
        snapshots
            .iter()
            .map(|(partition, it)| it.write(&*bucket, generation, *partition)),
    )
    .await?;
    Ok(())
}

async fn commit(
    shard: &Rc<Shard>,
    queries: &Rc<ClusterQueries>,
    part: GroupBackup,
) -> Result<(), Refusal> {
    let caller = Caller::of_broker(shard.broker(), shard.audit());
    let attempt = async || match Groups::of(shard).coordinator_of(&part.group).await? {
        broker if broker == shard.broker() => backup::import(shard, part.clone()).await,
        broker => {
            queries
                .ask(&caller, broker, &ClusterQuery::RestoreOffsets(part.clone()))
                .await
        }
    };
    let mut attempts = 0;
    while let Err(Refusal { code, message }) = attempt().await {
        attempts += 1;
        if attempts == COMMIT_ATTEMPTS
            || !(code.is_retriable() || code == ErrorCode::BrokerNotAvailable)
        {
            let why = match code {
                ErrorCode::UnknownMemberId => "it has members, which must be stopped",
                _ => &message,
            };
            let group = part.group.escape_debug();
            return Err(Refusal::new(
                code,
                format!("cannot restore the offsets of group `{group}`: {why}"),
            ));
        }
        sleep(COMMIT_PAUSE).await;
    }
    Ok(())
}

fn directory(generation: u64) -> String {
    format!("{}/offsets", millrace_tier::keys::cluster(generation))
}
