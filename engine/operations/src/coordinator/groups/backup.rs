//! Exports committed offsets for snapshots in an object store, and imports them again.

use std::collections::BTreeSet;
use std::rc::Rc;

use millrace_groups::share::ShareOperation;
use millrace_groups::{
    Client, ClientOffset, CommitOffset, CommittedOffset, FetchOffsets, GroupType, PartitionCommit,
    Request, Response,
};
use millrace_model::{ErrorCode, LeaderEpoch, LogId, Offset, sort};
use millrace_replication::Rejection;
use millrace_shard::shard::Shard;
use serde::{Deserialize, Serialize};

use super::{GroupMachine, Groups, handle_locally};
use crate::coordinator::ShardCoordinators;

/// The committed offsets of a group. This is a stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupBackup {
    pub(crate) group: String,
    pub(crate) offsets: Vec<OffsetBackup>,
    /// The IDs of the topics in which a share group has state.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) share_topics: BTreeSet<String>,
}

/// A committed offset. Its leader epoch is omitted, because a restored log may lack that epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct OffsetBackup {
    pub(crate) topic_id: String,
    pub(crate) partition: u32,
    pub(crate) offset: i64,
    pub(crate) metadata: String,
}

/// The state of a coordinator's log. Its offsets change only if this changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CoordinatorPosition {
    pub(crate) log: LogId,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) end: Offset,
}

/// Returns the positions of this shard's loaded coordinators.
pub(crate) fn positions(shard: &Shard) -> Vec<CoordinatorPosition> {
    let coordinators = shard
        .coordinators::<GroupMachine>()
        .all_loaded()
        .into_iter();
    coordinators
        .map(|it| CoordinatorPosition {
            log: it.log(),
            epoch: it.epoch(),
            end: it.partition().high_watermark(),
        })
        .collect()
}

/// Returns the offsets of a coordinator on this shard, ordered by group.
pub(crate) async fn export(shard: &Rc<Shard>, log: LogId) -> Result<Vec<GroupBackup>, Rejection> {
    let send = |request| {
        let turn = shard.coordinators::<GroupMachine>().take_turn(log);
        handle_locally(shard, log, turn, Client::default(), request, None)
    };
    let listed = match send(Request::List).await {
        Response::Listed(listed) => listed,
        other => return Err(rejection(other)),
    };
    let (mut groups, mut pace) = (Vec::new(), shard.pace());
    for listed in listed {
        if listed.group_type == GroupType::Share {
            let (group, operation) = (listed.group.clone(), ShareOperation::ListPartitions);
            let logs = match send(Request::Share { group, operation }).await {
                Response::SharePartitions(logs) => logs,
                other => return Err(rejection(other)),
            };
            let topics = BTreeSet::from_iter(logs.iter().map(|log| log.topic));
            groups.push(GroupBackup {
                group: listed.group,
                offsets: Vec::new(),
                share_topics: topics.iter().map(ToString::to_string).collect(),
            });
            pace.step().await;
            continue;
        }
        // Taken first, so that a deleted topic's offsets never get the ID of its successor.
        let cluster = shard.metadata().cluster().clone();
        let offsets = match send(fetch(&listed.group, None)).await {
            Response::Offsets(offsets) => offsets,
            other => return Err(rejection(other)),
        };
        let offsets = pace.filter_map(offsets, |it| {
            let committed = it.committed?;
            Some(OffsetBackup {
                topic_id: cluster.topic_by_name(&it.topic)?.id.to_string(),
                partition: it.partition,
                offset: committed.offset.0,
                metadata: committed.metadata,
            })
        });
        let (group, offsets) = (listed.group, offsets.await);
        groups.extend((!offsets.is_empty()).then_some(GroupBackup {
            group,
            offsets,
            ..GroupBackup::default()
        }));
        pace.step().await;
    }
    sort::by(&mut groups, |a, b| a.group.cmp(&b.group));
    Ok(groups)
}

/// Commits those offsets that a group of this broker does not have yet.
pub(crate) async fn import(shard: &Rc<Shard>, backup: GroupBackup) -> Result<(), Rejection> {
    let send = |request| Groups::of(shard).call(Client::default(), request);
    let offsets = backup.offsets.into_iter().map(|it| PartitionCommit {
        topic: shard
            .metadata()
            .name(it.topic_id.parse().unwrap_or_default())
            .to_string(),
        partition: it.partition,
        committed: CommittedOffset {
            offset: ClientOffset(it.offset),
            leader_epoch: None,
            metadata: it.metadata,
        },
    });
    let mut offsets = Vec::from_iter(offsets);
    let present = match send(fetch(
        &backup.group,
        Some(
            offsets
                .iter()
                .map(|it| (it.topic.clone(), vec![it.partition]))
                .collect(),
        ),
    ))
    .await
    {
        Response::Offsets(present) => present.into_iter().filter(|it| it.committed.is_some()),
        other => return Err(rejection(other)),
    };
    let present: BTreeSet<_> = present.map(|it| (it.topic, it.partition)).collect();
    offsets.retain(|it| !present.contains(&(it.topic.clone(), it.partition)));
    if offsets.is_empty() {
        return Ok(());
    }
    let commit = CommitOffset {
        group: backup.group,
        generation_or_epoch: -1,
        member: String::new(),
        instance: None,
        retention_ms: None,
        offsets,
    };
    match send(Request::Commit(commit)).await {
        Response::Committed(codes) => {
            let failed = codes.into_iter().find(|code| *code != ErrorCode::None);
            failed.map_or(Ok(()), |code| Err(Rejection::new(code, code.name())))
        }
        other => Err(rejection(other)),
    }
}

fn fetch(group: &str, partitions: Option<Vec<(String, Vec<u32>)>>) -> Request {
    Request::FetchOffsets(FetchOffsets {
        group: group.to_owned(),
        member: None,
        member_epoch: -1,
        partitions,
        require_stable: false,
    })
}

fn rejection(response: Response) -> Rejection {
    let code = match response {
        Response::Failed(failure) => failure.code,
        _ => ErrorCode::UnknownServerError,
    };
    Rejection::new(code, code.name())
}
