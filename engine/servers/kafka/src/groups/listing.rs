//! DescribeGroups, ListGroups and DeleteGroups.

use std::collections::BTreeMap;
use std::rc::Rc;

use millrace_groups::{self as groups, GroupState, GroupType, Request, Response};
use millrace_kafka::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest,
    DescribeGroupsResponse, DescribedGroup, DescribedGroupMember, ListGroupsRequest,
    ListGroupsResponse, ListedGroup,
};
use millrace_model::ErrorCode;
use millrace_shard::shard::Shard;

use super::super::context::RequestContext;
use super::super::distinct::distinct;
use super::{call_group, failure, operations};

/// Handles DescribeGroups. Groups that are not classic are reported as not found.
pub(in super::super) async fn describe_groups(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let mut described = Vec::with_capacity(request.groups.len());
    let mut pace = shard.pace();
    for group in distinct(request.groups, String::clone) {
        let describe = Request::Describe {
            group: group.clone(),
            required_type: Some(GroupType::Classic),
        };
        let mut entry = match call_group(shard, context, describe).await {
            Response::Described(group) => described_group(group),
            other => error_entry(group, failure(other), context.version),
        };
        let is_requested = request.include_authorized_operations;
        entry.authorized_operations = operations(context, &entry.group_id, is_requested);
        pace.steps(1 + entry.members.len()).await;
        described.push(entry);
    }
    DescribeGroupsResponse {
        groups: described,
        ..DescribeGroupsResponse::default()
    }
}

fn described_group(group: groups::DescribedGroup) -> DescribedGroup {
    let members = group.members.into_iter();
    DescribedGroup {
        group_id: group.group,
        group_state: group.state.name().to_owned(),
        protocol_type: group.protocol_type,
        protocol_data: group.protocol_name,
        members: members
            .map(|member| DescribedGroupMember {
                member_id: member.member,
                group_instance_id: member.instance,
                client_id: member.client.id,
                client_host: member.client.host,
                member_metadata: member.metadata,
                member_assignment: member.assignment,
            })
            .collect(),
        ..DescribedGroup::default()
    }
}

/// Builds an error entry. Up to version 5, a missing group is reported as `Dead` without an error.
fn error_entry(group: String, failure: groups::Failure, version: i16) -> DescribedGroup {
    let is_missing = failure.code == ErrorCode::GroupIdNotFound;
    let code = match is_missing && version < 6 {
        true => ErrorCode::None,
        false => failure.code,
    };
    let state = if is_missing {
        GroupState::Dead.name()
    } else {
        ""
    };
    DescribedGroup {
        error_code: code as i16,
        error_message: failure.message,
        group_id: group,
        group_state: state.to_owned(),
        ..DescribedGroup::default()
    }
}

/// Handles ListGroups. Unknown state and type names match nothing.
pub(in super::super) async fn list_groups(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    let listed = match call_group(shard, context, Request::List).await {
        Response::Listed(listed) => listed,
        other => {
            return ListGroupsResponse {
                error_code: failure(other).code as i16,
                ..ListGroupsResponse::default()
            };
        }
    };
    let mut states = NameFilter::new(&request.states_filter);
    let mut types = NameFilter::new(&request.types_filter);
    let entry = |group: groups::ListedGroup| {
        let (state, kind) = (group.state.name(), group.group_type.name());
        (states.matches(state) && types.matches(kind)).then(|| ListedGroup {
            group_id: group.group,
            protocol_type: group.protocol_type,
            group_state: state.to_owned(),
            group_type: kind.to_owned(),
        })
    };
    ListGroupsResponse {
        groups: shard.pace().filter_map(listed, entry).await,
        ..ListGroupsResponse::default()
    }
}

/// A filter of ListGroups. It is searched once for each state or type, not once for each group.
struct NameFilter<'a> {
    names: &'a [String],
    cache: BTreeMap<&'static str, bool>,
}

impl<'a> NameFilter<'a> {
    fn new(requested: &'a [String]) -> Self {
        let cache = BTreeMap::new();
        Self {
            names: requested,
            cache,
        }
    }

    fn matches(&mut self, name: &'static str) -> bool {
        let is_listed = || self.names.iter().any(|it| it.eq_ignore_ascii_case(name));
        self.names.is_empty() || *self.cache.entry(name).or_insert_with(is_listed)
    }
}

/// Handles DeleteGroups.
pub(in super::super) async fn delete_groups(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let mut results = Vec::with_capacity(request.groups_names.len());
    let mut pace = shard.pace();
    for group_id in distinct(request.groups_names, String::clone) {
        pace.step().await;
        let delete = Request::Delete {
            group: group_id.clone(),
        };
        let code = match call_group(shard, context, delete).await {
            Response::Done => ErrorCode::None,
            other => failure(other).code,
        };
        results.push(DeletableGroupResult {
            group_id,
            error_code: code as i16,
        });
    }
    DeleteGroupsResponse {
        results,
        ..DeleteGroupsResponse::default()
    }
}
