//! Authorizes requests to the group coordinator and filters its responses.
//!
//! A request for several topics proceeds without the unauthorized ones, and their errors are
//! inserted into the response in the original order.

use std::any::Any;
use std::collections::BTreeSet;
use std::sync::Arc;

use millrace_groups::{
    DescribedGroup, DescribedOffset, Failure, GroupType, Identity, PartitionCommit, Request,
    Response, TopicAcls, TopicPermissions,
};
use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_security::Principal;
use millrace_security::rules::{Resource, Rules, Subject};
use millrace_shard::shard::Shard;

use super::{Caller, CallerIdentity};

/// The error code for an unauthorized topic.
const UNAUTHORIZED: ErrorCode = ErrorCode::TopicAuthorizationFailed;

/// The items removed from a request.
pub(super) enum DeniedItems {
    Nothing,
    /// For each offset to commit or delete, in request order, whether it was denied.
    Positions(Vec<bool>),
    /// Error entries for requested offsets that were denied.
    Offsets(Vec<DescribedOffset>),
    /// The response must be filtered by the caller's permissions.
    FilterResponse,
}

/// Rejects a request, or removes its unauthorized items.
pub(super) fn authorize(
    caller: &Caller<'_>,
    request: &mut Request,
) -> Result<DeniedItems, Rejection> {
    if caller.permissions.is_none() {
        return Ok(DeniedItems::Nothing);
    }
    if let Some((operation, group)) = required_permission(request) {
        caller.authorize(operation, Resource::group(group))?;
    }
    let is_allowed =
        |operation, topic: &str| caller.has_permission(operation, Resource::topic(topic));
    Ok(match request {
        Request::Commit(commit) => {
            let is_denied = |it: &PartitionCommit| !is_allowed(Operation::Read, &it.topic);
            remove_denied(&mut commit.offsets, is_denied)
        }
        Request::CommitInTransaction(commit) => {
            let is_denied = |it: &PartitionCommit| !is_allowed(Operation::Read, &it.topic);
            remove_denied(&mut commit.commit.offsets, is_denied)
        }
        Request::DeleteOffsets { partitions, .. } => {
            remove_denied(partitions, |(topic, _)| !is_allowed(Operation::Read, topic))
        }
        Request::StreamsHeartbeat(heartbeat) => {
            for topic in heartbeat.topology.iter().flat_map(|it| it.topics()) {
                caller.authorize(Operation::Describe, Resource::topic(topic))?;
            }
            DeniedItems::Nothing
        }
        Request::DescribeStreams { .. } => DeniedItems::FilterResponse,
        Request::FetchOffsets(fetch) => match &mut fetch.partitions {
            Some(topics) => {
                let denied =
                    topics.extract_if(.., |(topic, _)| !is_allowed(Operation::Describe, topic));
                DeniedItems::Offsets(denied.flat_map(denied_offsets).collect())
            }
            None => DeniedItems::FilterResponse,
        },
        Request::ConsumerHeartbeat(heartbeat) => {
            let topics = heartbeat.subscribed_topics.iter().flatten();
            for topic in topics {
                caller.authorize(Operation::Describe, Resource::topic(topic))?;
            }
            DeniedItems::Nothing
        }
        Request::ShareHeartbeat(heartbeat) => {
            for topic in heartbeat.subscribed_topics.iter().flatten() {
                caller.authorize(Operation::Describe, Resource::topic(topic))?;
            }
            DeniedItems::Nothing
        }
        Request::Describe {
            required_type: Some(GroupType::Consumer | GroupType::Share),
            ..
        } => DeniedItems::FilterResponse,
        Request::List if !caller.can(Operation::Describe, Resource::CLUSTER) => {
            DeniedItems::FilterResponse
        }
        _ => DeniedItems::Nothing,
    })
}

/// Returns the permissions with which the caller's regular expression is resolved, or `None` if no
/// ACLs apply to it.
pub(super) fn topic_permissions(shard: &Shard, caller: &Caller<'_>) -> Option<TopicPermissions> {
    caller.permissions?;
    let principal = match caller.identity {
        CallerIdentity::User(user) => user.clone(),
        CallerIdentity::Anonymous | CallerIdentity::Broker(_) => Principal::anonymous(),
    };
    Some(TopicPermissions {
        identity: Identity {
            principal: principal.as_str().to_owned(),
            address: caller.address,
        },
        acls: Arc::new(SharedAcls(shard.access().rules()?)),
    })
}

/// The ACL index, as the group coordinator uses it.
struct SharedAcls(Arc<Rules>);

impl TopicAcls for SharedAcls {
    fn denied(&self, identity: &Identity, topics: &[String]) -> BTreeSet<String> {
        let principal = identity.principal.parse::<Principal>().ok();
        let subject = principal.as_ref().map(|principal| Subject {
            principal,
            address: identity.address,
        });
        let is_denied = |topic: &&String| {
            let topic = Resource::topic(topic);
            subject.is_none_or(|subject| !self.0.allows(subject, Operation::Describe, topic))
        };
        topics.iter().filter(is_denied).cloned().collect()
    }

    fn is_same(&self, other: &dyn TopicAcls) -> bool {
        let other = (other as &dyn Any).downcast_ref::<Self>();
        other.is_some_and(|other| other.0.version() == self.0.version())
    }
}

/// Returns the group permission that a request needs. Listings are filtered per group instead.
fn required_permission(request: &Request) -> Option<(Operation, &str)> {
    let (operation, group) = match request {
        Request::ShareHeartbeat(heartbeat) => (Operation::Read, &heartbeat.group),
        Request::Join(join) => (Operation::Read, &join.group),
        Request::Sync(sync) => (Operation::Read, &sync.group),
        Request::Heartbeat(heartbeat) => (Operation::Read, &heartbeat.group),
        Request::Leave(leave) => (Operation::Read, &leave.group),
        Request::ConsumerHeartbeat(heartbeat) => (Operation::Read, &heartbeat.group),
        Request::Commit(commit) | Request::CopyOffsets { commit, .. } => {
            (Operation::Read, &commit.group)
        }
        Request::CommitInTransaction(commit) => (Operation::Read, &commit.commit.group),
        Request::StreamsHeartbeat(heartbeat) => (Operation::Read, &heartbeat.group),
        Request::DescribeStreams { group } => (Operation::Describe, group),
        Request::FetchOffsets(fetch) => (Operation::Describe, &fetch.group),
        Request::Describe { group, .. } => (Operation::Describe, group),
        Request::Delete { group }
        | Request::Share { group, .. }
        | Request::DeleteOffsets { group, .. } => (Operation::Delete, group),
        Request::List | Request::EndTransaction { .. } => return None,
    };
    Some((operation, group))
}

impl DeniedItems {
    /// Returns the response if every item was denied, so that the coordinator is not needed.
    pub(super) fn response_if_all_denied(&self, request: &Request) -> Option<Response> {
        let Self::Positions(denied) = self else {
            return None;
        };
        let codes = vec![UNAUTHORIZED; denied.len()];
        match request {
            Request::Commit(commit) if commit.offsets.is_empty() => {
                Some(Response::Committed(codes))
            }
            Request::CommitInTransaction(commit) if commit.commit.offsets.is_empty() => {
                Some(Response::Committed(codes))
            }
            Request::DeleteOffsets { partitions, .. } if partitions.is_empty() => {
                Some(Response::OffsetsDeleted(codes))
            }
            _ => None,
        }
    }

    /// Filters the coordinator's response and adds the errors for denied items.
    pub(super) fn apply_to(self, caller: &Caller<'_>, response: Response) -> Response {
        let can_describe = |topic: &str| caller.can(Operation::Describe, Resource::topic(topic));
        match (self, response) {
            (Self::Positions(denied), Response::Committed(codes)) => {
                Response::Committed(merge_codes(&denied, codes))
            }
            (Self::Positions(denied), Response::OffsetsDeleted(codes)) => {
                Response::OffsetsDeleted(merge_codes(&denied, codes))
            }
            (Self::Offsets(denied), Response::Offsets(mut offsets)) => {
                offsets.extend(denied);
                Response::Offsets(offsets)
            }
            (Self::FilterResponse, Response::Offsets(mut offsets)) => {
                offsets.retain(|offset| can_describe(&offset.topic));
                Response::Offsets(offsets)
            }
            (Self::FilterResponse, Response::StreamsDescribed(group)) => {
                if group.topology.topics().all(|topic| can_describe(topic)) {
                    return Response::StreamsDescribed(group);
                }
                let message = "the group uses topics that the client may not describe";
                failure_response(Rejection::new(UNAUTHORIZED, message))
            }
            // The members' assignments reveal topic names.
            (Self::FilterResponse, Response::Described(group)) => {
                let hidden = topics_of(&group).find(|topic| !can_describe(topic));
                let rejection = hidden.map(|topic| {
                    let topic = Resource::topic(topic);
                    caller.rejection(Operation::Describe, topic)
                });
                rejection.map_or(Response::Described(group), failure_response)
            }
            (_, response) => response,
        }
    }
}

/// Removes the denied items and records their positions.
fn remove_denied<T>(items: &mut Vec<T>, is_denied: impl Fn(&T) -> bool) -> DeniedItems {
    let denied: Vec<bool> = items.iter().map(is_denied).collect();
    if !denied.contains(&true) {
        return DeniedItems::Nothing;
    }
    let mut flags = denied.iter();
    items.retain(|_| !flags.next().expect("there is one slot per item"));
    DeniedItems::Positions(denied)
}

/// Merges the coordinator's codes with those of the denied items, in request order.
fn merge_codes(denied: &[bool], codes: Vec<ErrorCode>) -> Vec<ErrorCode> {
    let mut codes = codes.into_iter();
    let code = |is_denied: &bool| match is_denied {
        true => UNAUTHORIZED,
        false => codes.next().unwrap_or(ErrorCode::UnknownServerError),
    };
    denied.iter().map(code).collect()
}

fn denied_offsets(
    (topic, partitions): (String, Vec<u32>),
) -> impl Iterator<Item = DescribedOffset> {
    let partitions = partitions.into_iter();
    partitions.map(move |partition| DescribedOffset {
        topic: topic.clone(),
        partition,
        committed: None,
        error: UNAUTHORIZED,
    })
}

fn topics_of(group: &DescribedGroup) -> impl Iterator<Item = &str> {
    let members = group.members.iter();
    let assigned = members.filter_map(|member| member.consumer.as_ref());
    let topics = assigned.flat_map(|it| it.current.iter().chain(&it.target));
    // A share member's topics are assigned only after they have been initialized.
    let share_members = group
        .members
        .iter()
        .filter(|_| group.group_type == GroupType::Share);
    let subscribed = share_members.flat_map(|member| &member.subscribed_topics);
    topics
        .map(|(_, topic, _)| topic)
        .chain(subscribed)
        .map(String::as_str)
}

/// Converts a rejection to a coordinator response.
pub(super) fn failure_response(rejection: Rejection) -> Response {
    Response::Failed(Failure {
        code: rejection.code,
        message: Some(rejection.message),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_keep_the_positions_of_their_offsets() {
        let mut items = vec!["a", "secret", "b", "secret"];
        let DeniedItems::Positions(rejected) = remove_denied(&mut items, |it| *it == "secret")
        else {
            panic!("expected denied items");
        };
        assert_eq!(items, ["a", "b"]);
        let codes = merge_codes(
            &rejected,
            vec![ErrorCode::None, ErrorCode::StaleMemberEpoch],
        );
        let expected = [
            ErrorCode::None,
            UNAUTHORIZED,
            ErrorCode::StaleMemberEpoch,
            UNAUTHORIZED,
        ];
        assert_eq!(codes, expected);
        assert!(matches!(
            remove_denied(&mut items, |_| false),
            DeniedItems::Nothing
        ));
    }
}
