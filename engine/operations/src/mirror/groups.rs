//! Copies the committed offsets of the source's groups.
//!
//! **Invariant:** a copied offset never exceeds the end of the copied records, so a consumer
//! that moves cannot skip a record.
//! **Invariant:** a copy never replaces what a group has committed in this cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use millrace_console::mirror::{Account, GroupCopy, Outcome, Subject};
use millrace_groups::share::StartOffset;
use millrace_groups::{
    Client, ClientOffset, CommitOffset, CommittedOffset, FetchOffsets, PartitionCommit, Request,
    Response,
};
use millrace_kafka::ListedGroup;
use millrace_latency::display::visible;
use millrace_model::{ErrorCode, LogId, Offset, PartitionId, Timestamp};
use millrace_replication::Rejection;
use millrace_shard::join;
use millrace_shard::shard::Shard;
use serde::{Deserialize, Serialize};

use super::client::{SourceClient, SourceMetadata};
use super::definition::{MirrorTopic, pattern};
use super::expiry::{self, Backlog};
use super::group_settings::Mode;
use super::peers::{self, PeerQuery, PeerResponse, Positions, as_broker};
use super::source_groups::{self, FetchedOffset, is_active, is_share_group};
use super::{failure, group_settings, visibility};
use crate::coordinator::groups::Groups;
use crate::operations::share_groups;

/// Maximum offsets per commit, and groups that are committed concurrently.
const OFFSETS_PER_COMMIT: usize = 200;
const CONCURRENT_GROUPS: usize = 128;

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

/// The groups to copy.
#[derive(Clone, Copy)]
pub(super) enum GroupSelection<'a> {
    /// The mirror's pattern.
    Pattern(&'a str),
    Names(&'a [String]),
}

/// What a copy of groups includes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    Offsets,
    /// Also the settings, the groups that are invisible, and the backlogs that may expire.
    Everything,
}

/// The result of one copy of groups.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct GroupRound {
    pub(super) copies: Vec<GroupCopy>,
    /// Why some groups could not be listed.
    pub(super) problems: Vec<String>,
    /// The account of the offsets.
    pub(super) offsets: Account,
    /// The account of what only [`Depth::Everything`] includes.
    pub(super) others: Account,
}

impl GroupRound {
    pub(super) fn new(copies: Vec<GroupCopy>, problems: Vec<String>, others: Account) -> Self {
        let mut offsets = Account::default();
        for problem in &problems {
            offsets.record(Subject::Groups, Outcome::Invisible, problem.clone());
        }
        for it in &copies {
            let name = || visible(&it.group, 300);
            if let Some(reason) = &it.failure {
                let message = format!("group `{}` is not copied: {reason}", name());
                offsets.record(Subject::Groups, Outcome::Missing, message);
            } else if it.uncopied > 0 {
                let message = format!(
                    "group `{}` has offsets that the source does not return, or whose partition has no leader here",
                    name()
                );
                offsets.record(Subject::Groups, Outcome::Missing, message);
            } else if let Some(message) = outdated_message(it) {
                offsets.count(Subject::Groups, Outcome::Skipped, 1);
                offsets.record(Subject::Groups, Outcome::Warning, message);
            } else if it.stopped > 0 {
                let message = format!(
                    "group `{}` has offsets in a topic whose copy has stopped, so they do not follow the source",
                    name()
                );
                offsets.count(Subject::Groups, Outcome::Skipped, 1);
                offsets.record(Subject::Groups, Outcome::Warning, message);
            } else if it.offsets == it.kept {
                offsets.count(Subject::Groups, Outcome::Skipped, 1);
            } else {
                offsets.count(Subject::Groups, Outcome::Copied, 1);
            }
        }
        Self {
            copies,
            problems,
            offsets,
            others,
        }
    }

    pub(super) fn account(&self) -> Account {
        let mut account = self.offsets.clone();
        account.add(&self.others);
        account
    }
}

pub(super) fn outdated_message(copy: &GroupCopy) -> Option<String> {
    (copy.outdated > 0).then(|| {
        let name = visible(&copy.group, 300);
        format!("group `{name}` is in use in this cluster, and some of its offsets are behind the source's")
    })
}

/// Copies the offsets that the selected groups have in `topics`.
pub(super) async fn copy(
    shard: &Rc<Shard>,
    client: &mut SourceClient,
    topics: &[MirrorTopic],
    selection: GroupSelection<'_>,
    depth: Depth,
) -> Result<GroupRound, Rejection> {
    let is_selected: Box<dyn Fn(&str) -> bool + '_> = match selection {
        GroupSelection::Names(names) => Box::new(move |name| names.iter().any(|it| it == name)),
        GroupSelection::Pattern(text) => {
            let selected = pattern(text)?;
            Box::new(move |name| selected.matches(name))
        }
    };
    let topics = Vec::from_iter(topics.iter().filter(|it| !it.state.stage.is_sealed()));
    let names = topics.iter().map(|it| it.topic.name.to_string());
    let metadata = client.metadata(shard, Some(names.collect())).await?;
    let is_requested = matches!(selection, GroupSelection::Names(_));
    let mode = match is_requested || topics.iter().any(|it| it.state.stage.copies()) {
        true => Mode::Copy,
        false => Mode::Compare,
    };
    let topics = BTreeMap::from_iter(topics.into_iter().map(|it| (&*it.topic.name, it)));
    let mut in_use = BTreeSet::new();

    let (mut groups, mut problems, mut others) = (Vec::new(), Vec::new(), Account::default());
    let mut coordinators =
        source_groups::list(shard, client, &metadata, &is_selected, &mut problems).await;
    for coordinator in &mut coordinators {
        if depth == Depth::Everything {
            coordinator.read_states(shard, client).await;
        }
        let offsets = coordinator.offsets(shard, client).await;
        for (listed, fetched) in coordinator.groups.iter().zip(offsets) {
            let mut group = SourceGroup::new(listed);
            group.report.failure = fetched.as_ref().err().map(|it| it.message.clone());
            for (topic, offsets) in fetched.unwrap_or_default() {
                if is_sealed(shard, &client.name, &topic) {
                    in_use.insert(listed.group_id.clone());
                }
                group.add(topics.get(&*topic).copied(), offsets);
            }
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
    if depth == Depth::Everything {
        let backlogs = Vec::from_iter(groups.iter().flat_map(|it| it.backlogs(&positions)));
        expiry::check(shard, client, &metadata, &backlogs, &mut others).await;
    }
    let commits = groups.into_iter().map(|it| it.commit(shard, &positions));
    let copies = join::all(commits, CONCURRENT_GROUPS).await;
    if depth == Depth::Everything {
        let settings =
            group_settings::read(shard, client, &coordinators, &is_selected, &mut others);
        let settings = settings.await?;
        let advanced = copies.iter().filter(|it| it.kept > 0);
        in_use.extend(advanced.map(|it| it.group.clone()));
        group_settings::apply(shard, settings, mode, &in_use, &mut others).await;
        if let GroupSelection::Pattern(text) = selection
            && problems.is_empty()
        {
            let listed = copies.iter().map(|it| &*it.group).collect();
            visibility::check_groups(shard, client, text, &listed, &mut others).await?;
        }
    }
    Ok(GroupRound::new(copies, problems, others))
}

/// Returns whether a topic came from this mirror, and takes nothing from it any more.
fn is_sealed(shard: &Shard, mirror: &str, topic: &str) -> bool {
    let cluster = shard.metadata().cluster();
    let state = cluster.topic_by_name(topic).and_then(|it| it.mirror());
    state.is_some_and(|it| it.mirror == mirror && it.stage.is_sealed())
}

impl<'a> SourceGroup<'a> {
    fn new(listed: &ListedGroup) -> Self {
        Self {
            report: GroupCopy {
                group: listed.group_id.clone(),
                is_active_at_source: is_active(listed),
                ..GroupCopy::default()
            },
            is_share_group: is_share_group(listed),
            topics: Vec::new(),
        }
    }

    fn add(&mut self, topic: Option<&'a MirrorTopic>, entries: Vec<FetchedOffset>) {
        let Some(topic) = topic else { return };
        let mut offsets = Vec::new();
        for it in entries {
            self.report.pending += usize::from(it.is_pending || it.error_code != 0);
            match (u32::try_from(it.partition), u64::try_from(it.offset)) {
                _ if it.error_code != 0 => self.report.uncopied += 1,
                (Ok(index), Ok(offset)) => {
                    offsets.push((index, offset, it.metadata.unwrap_or_default()))
                }
                _ => continue,
            }
            self.report.offsets += 1;
        }
        self.topics.push((topic, offsets));
    }

    /// Returns the offsets at which the group would read a copied record.
    fn backlogs(&self, positions: &Positions) -> Vec<Backlog<'_>> {
        let mut backlogs = Vec::new();
        for (topic, offsets) in &self.topics {
            for &(partition, offset, _) in offsets {
                let position = log_of(topic, partition).and_then(|log| positions.get(&log));
                if let Some(Ok(position)) = position
                    && (position.start..position.copied).contains(&offset)
                {
                    backlogs.push(Backlog {
                        group: &self.report.group,
                        topic,
                        partition,
                        offset,
                        size_cutoff: position.size_cutoff,
                    });
                }
            }
        }
        backlogs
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
                report.stopped += offsets.len();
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
                self.report.uncopied += usize::from(end.is_none());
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
