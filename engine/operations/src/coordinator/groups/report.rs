//! Collects group progress for the metrics, on request.
//!
//! Each shard first reports the state of its loaded coordinators; then the partitions' owners
//! report their high watermarks. Nothing is cached between scrapes, and nothing is added to the
//! produce or commit path.

use futures_lite::future::or;
use millrace_latency::sample::GroupSample;
use millrace_macros::boxed;
use millrace_runtime::collections::HashMap;
use millrace_services::TieredPartition;
use millrace_shard::metrics::{GroupProgress, GroupsInState, GroupsReport};
use millrace_shard::shard::{Shard, partition_count};
use std::collections::BTreeMap;
use std::rc::Rc;

use millrace_groups::{Client, FetchOffsets, GroupState, GroupType, Request, Response};
use millrace_model::{LogId, Offset, PartitionId, ShardId};
use millrace_replication::Rejection;

use super::{GroupMachine, call};
use crate::coordinator::ShardCoordinators;
use crate::coordinator::coordinator::Coordinator;
use crate::queues::largest_lags;

/// Maximum committed offsets reported per shard. Ten thousand lines are about a megabyte of text;
/// beyond that, monitoring tools should use the protocol.
const MAX_OFFSETS_PER_SHARD: usize = 10_000;

/// The groups of one shard's coordinators, or of one broker's.
#[derive(Default)]
pub(crate) struct LocalGroups {
    /// Group and member counts by group type and state.
    states: BTreeMap<(&'static str, &'static str), (u64, u64)>,
    pub(crate) progress: Vec<GroupProgress>,
    /// The groups that have had a member.
    pub(crate) memberships: Vec<(String, GroupSample)>,
    omitted: u64,
}

/// Builds the report for all groups of the broker.
#[boxed]
pub async fn report(shard: &Rc<Shard>) -> Result<GroupsReport, Rejection> {
    let groups = all_groups(shard).await?;
    let states = groups.states.into_iter();
    let states = states.map(|((group_type, state), (groups, members))| GroupsInState {
        group_type,
        state,
        groups,
        members,
    });
    let mut report = GroupsReport {
        states: states.collect(),
        progress: groups.progress,
        omitted: groups.omitted,
        share_lags: Vec::new(),
    };
    find_high_watermarks(shard, &mut report.progress).await?;
    let collect_local = async |shard: Rc<Shard>| largest_lags(&shard, MAX_OFFSETS_PER_SHARD).await;
    for lags in shard.on_all(collect_local).await {
        report.share_lags.extend(lags?);
    }
    Ok(report)
}

/// Collects the groups of all shards, without the high watermarks.
pub(crate) async fn all_groups(shard: &Rc<Shard>) -> Result<LocalGroups, Rejection> {
    let mut merged = LocalGroups::default();
    let collect_local = async |shard: Rc<Shard>| local_groups(&shard).await;
    for shard_groups in shard.on_all(collect_local).await {
        merged.add(shard_groups?);
    }
    Ok(merged)
}

impl LocalGroups {
    fn add(&mut self, other: Self) {
        for (state, (groups, members)) in other.states {
            self.count(state, groups, members);
        }
        self.progress.extend(other.progress);
        self.memberships.extend(other.memberships);
        self.omitted += other.omitted;
    }

    fn offsets(&self) -> usize {
        self.progress.len() + usize::try_from(self.omitted).unwrap_or(0)
    }

    fn count(&mut self, state: (&'static str, &'static str), groups: u64, members: u64) {
        let counts = self.states.entry(state).or_default();
        *counts = (counts.0 + groups, counts.1 + members);
    }
}

/// Collects the groups of this shard's loaded coordinators.
async fn local_groups(shard: &Rc<Shard>) -> LocalGroups {
    let mut local = LocalGroups::default();
    let mut pace = shard.pace();
    for coordinator in shard.coordinators::<GroupMachine>().all_loaded() {
        let collecting = async {
            let listed = call(shard, &coordinator, Client::default(), Request::List).await;
            let Response::Listed(listed) = listed else {
                return;
            };
            for group in listed {
                let before = local.offsets();
                inspect(
                    shard,
                    &coordinator,
                    group.group,
                    group.group_type,
                    group.state,
                    &mut local,
                )
                .await;
                pace.steps(1 + local.offsets() - before).await;
            }
        };
        // The metrics must be available when a disk hangs, even if some groups are missing.
        or(
            collecting,
            shard
                .directories()
                .until_stalled(&coordinator.partition().directory()),
        )
        .await;
    }
    local
}

async fn inspect(
    shard: &Shard,
    coordinator: &Rc<Coordinator<GroupMachine>>,
    group: String,
    group_type: GroupType,
    state: GroupState,
    local: &mut LocalGroups,
) {
    let describe = Request::Describe {
        group: group.clone(),
        required_type: None,
    };
    let membership = match call(shard, coordinator, Client::default(), describe).await {
        Response::Described(described) => GroupSample {
            epoch: described.epoch.try_into().unwrap_or(0),
            members: described.members.len() as u32,
        },
        _ => GroupSample::default(),
    };
    let members = membership.members.into();
    local.count((group_type.name(), state.name()), 1, members);
    if membership.epoch > 0 {
        local.memberships.push((group.clone(), membership));
    }
    let fetch = Request::FetchOffsets(FetchOffsets {
        group: group.clone(),
        member: None,
        member_epoch: -1,
        partitions: None,
        require_stable: false,
    });
    let Response::Offsets(offsets) = call(shard, coordinator, Client::default(), fetch).await
    else {
        return;
    };
    for offset in offsets {
        let committed = offset.committed;
        let Some(committed) = committed.and_then(|committed| committed.offset.offset()) else {
            continue;
        };
        if local.progress.len() >= MAX_OFFSETS_PER_SHARD {
            local.omitted += 1;
            continue;
        }
        local.progress.push(GroupProgress {
            group: group.clone(),
            topic: offset.topic,
            partition: offset.partition,
            committed: committed.0,
            high_watermark: None,
        });
    }
}

/// Fills in each partition's high watermark from its owning shard.
async fn find_high_watermarks(
    shard: &Rc<Shard>,
    progress: &mut [GroupProgress],
) -> Result<(), Rejection> {
    let mut by_shard: HashMap<ShardId, Vec<LogId>> = HashMap::default();
    let mut logs = Vec::with_capacity(progress.len());
    let mut pace = shard.pace();
    for row in &*progress {
        pace.step().await;
        let log = log_of(shard, row);
        if let Some(log) = log {
            by_shard.entry(shard.owner(log)).or_default().push(log);
        }
        logs.push(log);
    }
    let mut high_watermarks: HashMap<LogId, Offset> = HashMap::default();
    for (owner, mut logs) in by_shard {
        pace.steps(logs.len()).await;
        logs.sort_unstable();
        logs.dedup();
        let collect_local = async |shard: Rc<Shard>| local_high_watermarks(&shard, logs);
        high_watermarks.extend(shard.on(owner, collect_local).await?);
    }
    for (row, log) in progress.iter_mut().zip(logs) {
        pace.step().await;
        row.high_watermark = log
            .and_then(|log| high_watermarks.get(&log))
            .map(|offset| offset.0);
    }
    Ok(())
}

/// Returns the log of a row's partition, if it still exists.
fn log_of(shard: &Shard, row: &GroupProgress) -> Option<LogId> {
    let cluster = shard.metadata().cluster();
    let topic = cluster.topic_by_name(&row.topic)?;
    let partition = PartitionId(row.partition);
    (row.partition < partition_count(topic)).then_some(LogId {
        topic: topic.id,
        partition,
    })
}

/// Returns the high watermarks of the partitions that are open. The others are opened in the
/// background, one at a time, for the next scrape.
fn local_high_watermarks(shard: &Rc<Shard>, logs: Vec<LogId>) -> Vec<(LogId, Offset)> {
    let mut high_watermarks = Vec::with_capacity(logs.len());
    let mut closed = Vec::new();
    for log in logs {
        match shard.open_partition(log) {
            Some(partition) => {
                // Without readers, only this advances a read-only partition, for the next scrape.
                partition.remote().poll_source();
                if partition.remote().knows_offsets().unwrap_or(false) {
                    high_watermarks.push((log, partition.high_watermark()));
                }
            }
            None => closed.push(log),
        }
    }
    if !closed.is_empty()
        && !shard
            .coordinators::<GroupMachine>()
            .shared
            .is_opening_logs
            .replace(true)
    {
        let opener = Rc::clone(shard);
        shard.spawn_background(async move {
            for log in closed {
                // Ignore the error: clients that need the partition get it themselves.
                let _ = opener.partition(log).await;
            }
            opener
                .coordinators::<GroupMachine>()
                .shared
                .is_opening_logs
                .set(false);
        });
    }
    high_watermarks
}
