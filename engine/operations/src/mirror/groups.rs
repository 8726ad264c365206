//! Copies the committed offsets of the source's groups.
//!
//! **Invariant:** a copied offset never exceeds the end of the copied records, so a consumer
//! that moves cannot skip a record.
//! **Invariant:** a copy never replaces what a group has committed in this cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use millrace_console::mirror::GroupCopy;
use millrace_groups::share::StartOffset;
use millrace_groups::{
    Client, ClientOffset, CommitOffset, CommittedOffset, FetchOffsets, PartitionCommit, Request,
    Response,
};
use millrace_kafka::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup, ListGroupsRequest,
    ListedGroup, OffsetFetchRequest,
};
use millrace_model::{ErrorCode, LogId, Offset, PartitionId, Timestamp};
use millrace_replication::Rejection;
use millrace_shard::join;
use millrace_shard::shard::Shard;
use serde::{Deserialize, Serialize};

use super::client::{SourceClient, SourceMetadata};
use super::connection::{Address, check};
use super::definition::MirrorTopic;
use super::failure;
use super::peers::{self, PeerQuery, PeerResponse, Positions, as_broker};
use crate::coordinator::groups::Groups;
use crate::operations::share_groups;

/// Maximum offsets per commit, and groups that are committed concurrently.
const OFFSETS_PER_COMMIT: usize = 200;
const CONCURRENT_GROUPS: usize = 32;

/// The first OffsetFetch version that waits for transactions.
const STABLE_OFFSETS_VERSION: i16 = 7;

/// A partition, its offset and the offset's metadata.
type GroupOffset = (u32, u64, String);

/// Offsets of one group in one topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct GroupOffsets {
    group: String,
    topic: String,
    /// When the topic became a mirror.
    since_ms: i64,
    offsets: Vec<GroupOffset>,
    /// Whether the sender understands [`PeerResponse::Outdated`].
    #[serde(default)]
    pub(super) counts_outdated: bool,
}

impl GroupOffsets {
    /// Rejects offsets that were limited to the records of a topic that has since been replaced.
    fn check_topic(&self, shard: &Shard) -> Result<(), Rejection> {
        let cluster = shard.metadata().cluster();
        match cluster
            .topic_by_name(&self.topic)
            .and_then(|it| it.mirror())
        {
            Some(state) if state.since.0 == self.since_ms => Ok(()),
            _ => Err(failure(format!(
                "topic `{}` is being created or replaced",
                self.topic
            ))),
        }
    }
}

/// The offsets that a copy has not replaced.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct RetainedOffsets {
    pub(super) count: usize,
    /// How many of them are missing or below the source's.
    pub(super) outdated: usize,
}

/// A group at the source, with its offsets in mirror topics.
struct SourceGroup<'a> {
    report: GroupCopy,
    is_share_group: bool,
    topics: Vec<(&'a MirrorTopic, Vec<GroupOffset>)>,
}

/// Returns the source's groups with their coordinators.
pub(super) async fn list(
    shard: &Shard,
    client: &mut SourceClient,
    metadata: &SourceMetadata,
    problems: &mut Vec<String>,
) -> Vec<(Address, ListedGroup)> {
    let mut groups = Vec::new();
    for address in metadata.brokers.values() {
        let listed = client
            .call(shard, address, ListGroupsRequest::default())
            .await;
        match listed.and_then(|it| check(it.error_code, "ListGroups", None).map(|()| it.groups)) {
            Ok(listed) => groups.extend(listed.into_iter().map(|it| (address.clone(), it))),
            Err(error) => problems.push(format!("some groups are not copied: {}", error.message)),
        }
    }
    groups
}

/// Copies the offsets that the selected groups have in `topics`. Adds to `problems` if some groups
/// could not be listed.
pub(super) async fn copy(
    shard: &Rc<Shard>,
    client: &mut SourceClient,
    topics: &[MirrorTopic],
    is_selected: &dyn Fn(&str) -> bool,
    problems: &mut Vec<String>,
) -> Result<Vec<GroupCopy>, Rejection> {
    let topics = Vec::from_iter(topics.iter().filter(|it| !it.state.stage.is_sealed()));
    let names = topics.iter().map(|it| it.topic.name.to_string());
    let metadata = client.metadata(shard, Some(names.collect())).await?;
    let topics = BTreeMap::from_iter(topics.into_iter().map(|it| (&*it.topic.name, it)));

    let mut groups = Vec::new();
    for (address, listed) in list(shard, client, &metadata, problems).await {
        if is_selected(&listed.group_id) {
            let mut group = SourceGroup::new(&listed);
            let fetched = group.fetch(shard, client, &address, &topics).await;
            group.report.failure = fetched.err().map(|it| it.message);
            group.omit_stopped_topics(&metadata);
            groups.push(group);
        }
    }
    let mut logs = BTreeSet::new();
    for (topic, offsets) in groups.iter().flat_map(|it| &it.topics) {
        logs.extend(
            offsets
                .iter()
                .filter_map(|(index, ..)| log_of(topic, *index)),
        );
    }
    let positions = peers::positions(shard, logs.into_iter().collect()).await;
    let commits = groups.into_iter().map(|it| it.commit(shard, &positions));
    Ok(join::all(commits, CONCURRENT_GROUPS).await)
}

impl<'a> SourceGroup<'a> {
    fn new(listed: &ListedGroup) -> Self {
        let is_empty = ["", "Empty", "Dead"].contains(&listed.group_state.as_str());
        Self {
            report: GroupCopy {
                group: listed.group_id.clone(),
                is_active_at_source: !is_empty,
                ..GroupCopy::default()
            },
            is_share_group: listed.protocol_type == "share",
            topics: Vec::new(),
        }
    }

    async fn fetch(
        &mut self,
        shard: &Shard,
        client: &mut SourceClient,
        coordinator: &Address,
        topics: &BTreeMap<&str, &'a MirrorTopic>,
    ) -> Result<(), Rejection> {
        let group_id = self.report.group.clone();
        if self.is_share_group {
            let group = DescribeShareGroupOffsetsRequestGroup {
                group_id,
                topics: None,
            };
            let request = DescribeShareGroupOffsetsRequest {
                groups: vec![group],
            };
            for group in client.call(shard, coordinator, request).await?.groups {
                check(group.error_code, "DescribeShareGroupOffsets", None)?;
                for topic in group.topics {
                    let offsets = topic.partitions.into_iter();
                    let offsets = offsets
                        .map(|it| (it.partition_index, it.error_code, it.start_offset, None));
                    self.add(topics.get(&*topic.topic_name).copied(), offsets);
                }
            }
            return Ok(());
        }
        let version = client.version::<OffsetFetchRequest>(coordinator);
        let request = OffsetFetchRequest {
            group_id,
            topics: None,
            require_stable: version.is_none_or(|it| it >= STABLE_OFFSETS_VERSION),
            ..OffsetFetchRequest::default()
        };
        let response = client.call(shard, coordinator, request).await?;
        check(response.error_code, "OffsetFetch", None)?;
        for topic in response.topics {
            let offsets = topic.partitions.into_iter();
            let offsets = offsets.map(|it| {
                (
                    it.partition_index,
                    it.error_code,
                    it.committed_offset,
                    it.metadata,
                )
            });
            self.add(topics.get(&*topic.name).copied(), offsets);
        }
        Ok(())
    }

    /// Adds entries of a partition, an error code, an offset and its metadata.
    fn add(
        &mut self,
        topic: Option<&'a MirrorTopic>,
        entries: impl Iterator<Item = (i32, i16, i64, Option<String>)>,
    ) {
        let Some(topic) = topic else { return };
        let mut offsets = Vec::new();
        for (index, code, offset, metadata) in entries {
            match (u32::try_from(index), u64::try_from(offset)) {
                _ if code != 0 => self.report.pending += 1,
                (Ok(index), Ok(offset)) => {
                    offsets.push((index, offset, metadata.unwrap_or_default()))
                }
                _ => continue,
            }
            self.report.offsets += 1;
        }
        self.topics.push((topic, offsets));
    }

    /// Counts the offsets in topics that are not being copied as behind. Those in a recreated topic
    /// refer to other records.
    fn omit_stopped_topics(&mut self, metadata: &SourceMetadata) {
        let report = &mut self.report;
        self.topics.retain(|(it, offsets)| {
            let is_same = metadata.topic(&it.topic.name, it.state.source_id).is_ok();
            let is_copied = is_same && it.state.stage.copies();
            if !is_copied {
                report.behind += offsets.len();
            }
            is_copied
        });
    }

    async fn commit(mut self, shard: &Rc<Shard>, positions: &Positions) -> GroupCopy {
        for (topic, mut offsets) in std::mem::take(&mut self.topics) {
            offsets.retain_mut(|(index, offset, _)| {
                let position =
                    log_of(topic, *index).and_then(|log| positions.get(&log)?.as_ref().ok());
                // A failover may have sealed the topic since the source's offsets were read.
                let end = position.map(|it| it.copied);
                self.report.pending += usize::from(end.is_none());
                self.report.behind += usize::from(end.is_some_and(|end| end < *offset));
                end.map(|end| *offset = end.min(*offset)).is_some()
            });
            for offsets in offsets.chunks(OFFSETS_PER_COMMIT) {
                let offsets = GroupOffsets {
                    group: self.report.group.clone(),
                    topic: topic.topic.name.to_string(),
                    since_ms: topic.state.since.0,
                    offsets: offsets.to_vec(),
                    counts_outdated: true,
                };
                let retained = match self.is_share_group {
                    true => Box::pin(advance_share_group(shard, offsets)).await,
                    false => send(shard, offsets).await,
                };
                match retained {
                    Ok(retained) => {
                        self.report.kept += retained.count;
                        self.report.outdated += retained.outdated;
                    }
                    Err(error) => self.report.failure = Some(error.message),
                }
            }
        }
        self.report
    }
}

fn log_of(topic: &MirrorTopic, index: u32) -> Option<LogId> {
    ((index as usize) < topic.topic.partitions.len()).then_some(LogId {
        topic: topic.topic.id,
        partition: PartitionId(index),
    })
}

async fn send(shard: &Rc<Shard>, offsets: GroupOffsets) -> Result<RetainedOffsets, Rejection> {
    let coordinator = Groups::of(shard).coordinator_of(&offsets.group).await?;
    match peers::call(shard, Some(coordinator), PeerQuery::CopyOffsets(offsets)).await? {
        PeerResponse::Kept(count) => Ok(RetainedOffsets { count, outdated: 0 }),
        PeerResponse::Outdated(retained) => Ok(retained),
        _ => Err(peers::unexpected()),
    }
}

/// Stores offsets at their coordinator, which is this broker.
pub(super) async fn store(
    shard: &Rc<Shard>,
    copy: GroupOffsets,
) -> Result<RetainedOffsets, Rejection> {
    copy.check_topic(shard)?;
    let send = |request| Box::pin(Groups::of(shard).call(Client::default(), request));
    let rejection = |code: ErrorCode| {
        failure(format!(
            "this cluster rejects its offsets with {}",
            code.name()
        ))
    };
    let offsets = copy
        .offsets
        .iter()
        .map(|(partition, offset, metadata)| PartitionCommit {
            topic: copy.topic.clone(),
            partition: *partition,
            committed: CommittedOffset {
                offset: ClientOffset(offset.cast_signed()),
                // The source's epochs mean nothing here.
                leader_epoch: None,
                metadata: metadata.clone(),
            },
        });
    let commit = CommitOffset {
        group: copy.group.clone(),
        generation_or_epoch: -1,
        member: String::new(),
        instance: None,
        retention_ms: None,
        offsets: offsets.collect(),
    };
    let since = Timestamp(copy.since_ms);
    let code = match send(Request::CopyOffsets { commit, since }).await {
        Response::Committed(codes) => codes.into_iter().find(|it| *it != ErrorCode::None),
        // The group has members here.
        Response::Failed(failure) if failure.code == ErrorCode::UnknownMemberId => None,
        Response::Failed(failure) => Some(failure.code),
        _ => Some(ErrorCode::UnknownServerError),
    };
    code.map_or(Ok(()), |code| Err(rejection(code)))?;
    let requested = BTreeMap::from_iter(
        copy.offsets
            .iter()
            .map(|(index, offset, _)| (*index, *offset)),
    );
    let fetch = FetchOffsets {
        group: copy.group,
        member: None,
        member_epoch: -1,
        partitions: Some(vec![(copy.topic, requested.keys().copied().collect())]),
        require_stable: false,
    };
    let Response::Offsets(stored) = send(Request::FetchOffsets(fetch)).await else {
        return Err(rejection(ErrorCode::CoordinatorNotAvailable));
    };
    let mut retained = RetainedOffsets::default();
    for it in &stored {
        let offset = it.committed.as_ref().map(|it| it.offset.0.cast_unsigned());
        let requested = requested.get(&it.partition).copied();
        retained.count += usize::from(offset != requested);
        retained.outdated += usize::from(offset < requested);
    }
    Ok(retained)
}

/// Raises the start offsets of a share group.
async fn advance_share_group(
    shard: &Rc<Shard>,
    copy: GroupOffsets,
) -> Result<RetainedOffsets, Rejection> {
    let (caller, topic) = (as_broker(shard), &copy.topic);
    let partitions = Vec::from_iter(copy.offsets.iter().map(|(index, ..)| *index));
    let current = share_groups::offsets(
        shard,
        &caller,
        &copy.group,
        Some(vec![(topic.clone(), partitions)]),
    );
    let mut starts = BTreeMap::new();
    for it in current.await? {
        starts.extend(it.statistics?.map(|current| (it.partition, current.start)));
    }
    let (mut raised, mut retained) = (Vec::new(), RetainedOffsets::default());
    for (index, offset, _) in &copy.offsets {
        match starts.get(index) {
            Some(start) if start >= offset => retained.count += usize::from(start > offset),
            _ => raised.push((topic.clone(), *index, StartOffset::Offset(Offset(*offset)))),
        }
    }
    let count = raised.len();
    if count == 0 {
        return Ok(retained);
    }
    copy.check_topic(shard)?;
    match share_groups::alter_offsets(shard, &caller, &copy.group, raised).await {
        Err(error) if error.code == ErrorCode::NonEmptyGroup => Ok(RetainedOffsets {
            count: retained.count + count,
            outdated: count,
        }),
        results => results?
            .into_iter()
            .collect::<Result<(), _>>()
            .map(|()| retained),
    }
}
