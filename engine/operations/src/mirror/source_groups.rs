//! Reads the source's groups and their offsets.
//!
//! **Invariant:** the round trips grow with the coordinators, and with hundreds of groups at a time.

use std::collections::BTreeMap;

use millrace_kafka::{
    DescribeGroupsRequest, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
    ListGroupsRequest, ListedGroup, OffsetFetchRequest, OffsetFetchRequestGroup,
};
use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_shard::shard::Shard;

use super::client::{SourceClient, SourceMetadata};
use super::connection::{Address, check};
use super::failure;

/// Maximum groups per request.
const GROUPS_PER_REQUEST: usize = 100;

/// The first OffsetFetch versions that wait for transactions, and that take several groups.
const STABLE_OFFSETS_VERSION: i16 = 7;
const BATCHED_OFFSETS_VERSION: i16 = 8;

/// The groups of one broker.
pub(super) struct Coordinator {
    address: Address,
    pub(super) groups: Vec<ListedGroup>,
}

/// A partition's entry in a response.
pub(super) struct FetchedOffset {
    pub(super) partition: i32,
    pub(super) error_code: i16,
    pub(super) offset: i64,
    pub(super) metadata: Option<String>,
    /// Whether an open transaction may replace the offset.
    pub(super) is_pending: bool,
}

type FetchedTopic = (String, Vec<FetchedOffset>);

/// A group's offsets by topic, or why they are unknown.
pub(super) type FetchedGroup = Result<Vec<FetchedTopic>, Rejection>;

/// What a fetch returns for a partition with an offset in an open transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stability {
    /// An error.
    Stable,
    /// The last committed offset.
    Last,
}

/// Replaces the errors of pending offsets with the entries of `last`, which omits a partition
/// without a committed offset.
fn fill_pending(topics: &mut [FetchedTopic], last: Vec<FetchedTopic>) {
    let mut last = BTreeMap::from_iter(last);
    for (topic, offsets) in topics {
        let last = last.remove(topic).unwrap_or_default();
        let mut last = BTreeMap::from_iter(last.into_iter().map(|it| (it.partition, it)));
        for it in offsets.iter_mut().filter(|it| it.is_pending) {
            (it.error_code, it.offset, it.metadata) = match last.remove(&it.partition) {
                Some(last) => (last.error_code, last.offset, last.metadata),
                None => (0, -1, None),
            };
        }
    }
}

/// Lists the selected groups. Adds to `problems` if a broker does not list its groups.
pub(super) async fn list(
    shard: &Shard,
    client: &mut SourceClient,
    metadata: &SourceMetadata,
    is_selected: &dyn Fn(&str) -> bool,
    problems: &mut Vec<String>,
) -> Vec<Coordinator> {
    let mut coordinators = Vec::new();
    for address in metadata.brokers.values().cloned() {
        let request = ListGroupsRequest::default();
        let listed = client.call(shard, &address, request).await;
        match listed.and_then(|it| check(it.error_code, "ListGroups", None).map(|()| it.groups)) {
            Ok(mut groups) => {
                groups.retain(|it| is_selected(&it.group_id));
                coordinators.push(Coordinator { address, groups });
            }
            Err(error) => problems.push(format!("some groups are not copied: {}", error.message)),
        }
    }
    coordinators
}

pub(super) fn is_share_group(group: &ListedGroup) -> bool {
    group.protocol_type == "share"
}

/// Returns whether a group may have members.
pub(super) fn is_active(group: &ListedGroup) -> bool {
    !["Empty", "Dead"].contains(&group.group_state.as_str())
}

impl Coordinator {
    /// Reads the states that ListGroups omits before Kafka 2.6. A group whose state stays unknown
    /// counts as active.
    pub(super) async fn read_states(&mut self, shard: &Shard, client: &mut SourceClient) {
        let request = |groups: &[String]| DescribeGroupsRequest {
            groups: groups.to_vec(),
            ..DescribeGroupsRequest::default()
        };
        let names = self.names(|it| it.group_state.is_empty());
        let requests = names.chunks(GROUPS_PER_REQUEST).map(request).collect();
        let responses = client.call_all(shard, &self.address, requests).await;
        let described = responses.into_iter().flatten().flat_map(|it| it.groups);
        let described = described.filter(|it| it.error_code == 0);
        let mut states = BTreeMap::from_iter(described.map(|it| (it.group_id, it.group_state)));
        for group in &mut self.groups {
            if let Some(state) = states.remove(&group.group_id) {
                group.group_state = state;
            }
        }
    }

    /// Returns the offsets of each group, in the order of the groups.
    pub(super) async fn offsets(
        &self,
        shard: &Shard,
        client: &mut SourceClient,
    ) -> Vec<FetchedGroup> {
        let mut committed = self.committed_offsets(shard, client).await;
        let mut starts = self.start_offsets(shard, client).await;
        let take = |group: &ListedGroup| {
            let fetched = match is_share_group(group) {
                true => starts.as_mut(),
                false => committed.as_mut(),
            };
            let fetched = fetched.map_err(|it| it.clone())?.remove(&group.group_id);
            fetched.unwrap_or_else(|| Err(failure("the source omits its offsets")))
        };
        self.groups.iter().map(take).collect()
    }

    /// Reads the stable offsets, and the last committed ones where a transaction is open. A busy
    /// transactional group nearly always has one, and would otherwise never be copied.
    async fn committed_offsets(
        &self,
        shard: &Shard,
        client: &mut SourceClient,
    ) -> Result<BTreeMap<String, FetchedGroup>, Rejection> {
        let names = self.names(|it| !is_share_group(it));
        let mut groups = self.fetch(shard, client, names, Stability::Stable).await?;
        let has_pending = |group: &FetchedGroup| {
            let mut topics = group.iter().flatten();
            topics.any(|(_, offsets)| offsets.iter().any(|it| it.is_pending))
        };
        let unstable = groups.iter().filter(|(_, group)| has_pending(group));
        let names = unstable.map(|(name, _)| name.clone()).collect();
        for (name, last) in self.fetch(shard, client, names, Stability::Last).await? {
            if let (Some(Ok(topics)), Ok(last)) = (groups.get_mut(&name), last) {
                fill_pending(topics, last);
            }
        }
        Ok(groups)
    }

    async fn fetch(
        &self,
        shard: &Shard,
        client: &mut SourceClient,
        names: Vec<String>,
        stability: Stability,
    ) -> Result<BTreeMap<String, FetchedGroup>, Rejection> {
        // The versions with one group and with several have equal fields in different types.
        macro_rules! offsets_of {
            ($group:expr) => {
                check($group.error_code, "OffsetFetch", None).map(|()| {
                    Vec::from_iter($group.topics.into_iter().map(|topic| {
                        let offsets = topic.partitions.into_iter().map(|it| FetchedOffset {
                            partition: it.partition_index,
                            error_code: it.error_code,
                            offset: it.committed_offset,
                            metadata: it.metadata,
                            is_pending: it.error_code == ErrorCode::UnstableOffsetCommit as i16,
                        });
                        (topic.name, Vec::from_iter(offsets))
                    }))
                })
            };
        }
        let require_stable = stability == Stability::Stable;
        if names.is_empty() {
            return Ok(BTreeMap::new());
        }
        let version = client.version::<OffsetFetchRequest>(shard, &self.address);
        let version = version.await?;
        if version < Some(BATCHED_OFFSETS_VERSION) {
            let request = |name: &String| OffsetFetchRequest {
                group_id: name.clone(),
                topics: None,
                require_stable: require_stable && version >= Some(STABLE_OFFSETS_VERSION),
                ..OffsetFetchRequest::default()
            };
            let requests = names.iter().map(request).collect();
            let responses = client.call_all(shard, &self.address, requests).await?;
            let groups = names.into_iter().zip(responses);
            return Ok(groups.map(|(name, it)| (name, offsets_of!(it))).collect());
        }
        let group = |name: &String| OffsetFetchRequestGroup {
            group_id: name.clone(),
            topics: None,
            ..OffsetFetchRequestGroup::default()
        };
        let request = |names: &[String]| OffsetFetchRequest {
            groups: names.iter().map(group).collect(),
            require_stable,
            ..OffsetFetchRequest::default()
        };
        let requests = names.chunks(GROUPS_PER_REQUEST).map(request).collect();
        let responses = client.call_all(shard, &self.address, requests).await?;
        let groups = responses.into_iter().flat_map(|it| it.groups);
        Ok(groups.map(|it| (it.group_id, offsets_of!(it))).collect())
    }

    async fn start_offsets(
        &self,
        shard: &Shard,
        client: &mut SourceClient,
    ) -> Result<BTreeMap<String, FetchedGroup>, Rejection> {
        let group = |name: &String| DescribeShareGroupOffsetsRequestGroup {
            group_id: name.clone(),
            topics: None,
        };
        let request = |names: &[String]| DescribeShareGroupOffsetsRequest {
            groups: names.iter().map(group).collect(),
        };
        let names = self.names(is_share_group);
        let requests = names.chunks(GROUPS_PER_REQUEST).map(request).collect();
        let responses = client.call_all(shard, &self.address, requests).await?;
        let mut groups = BTreeMap::new();
        for group in responses.into_iter().flat_map(|it| it.groups) {
            let topics = group.topics.into_iter().map(|topic| {
                let offsets = topic.partitions.into_iter().map(|it| FetchedOffset {
                    partition: it.partition_index,
                    error_code: it.error_code,
                    offset: it.start_offset,
                    metadata: None,
                    is_pending: false,
                });
                (topic.topic_name, Vec::from_iter(offsets))
            });
            let checked = check(group.error_code, "DescribeShareGroupOffsets", None);
            groups.insert(group.group_id, checked.map(|()| Vec::from_iter(topics)));
        }
        Ok(groups)
    }

    fn names(&self, filter: fn(&ListedGroup) -> bool) -> Vec<String> {
        let groups = self.groups.iter().filter(|it| filter(it));
        groups.map(|it| it.group_id.clone()).collect()
    }
}
