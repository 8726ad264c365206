//! What a caller may ask the coordinator of a group, and what of its answer is not for him.
//!
//! A request about several topics goes on without those that the caller may not use, and its answer has their refusals where they belong.

use millrace_groups::{
    AlterOffsets, DescribedGroup, DescribedOffset, Failure, GroupType, Request, Response,
};
use millrace_model::ErrorCode;
use millrace_replication::Refusal;
use millrace_replication::cluster::Operation;
use millrace_security::rules::Resource;

use super::Caller;

/// The code of a topic that a caller may not use.
const REFUSED: ErrorCode = ErrorCode::TopicAuthorizationFailed;

/// What was taken out of a request.
pub(super) enum Withheld {
    Nothing,
    /// Of the offsets of a change: which were refused, in the order of the request.
    Places(Vec<bool>),
    /// Offsets that were asked for, refused.
    Offsets(Vec<DescribedOffset>),
    /// The caller may not have all that there is.
    FromLists,
}

/// Refuses a request, or takes out of it what the caller may not have.
pub(super) fn judge(caller: &Caller<'_>, request: &mut Request) -> Result<Withheld, Refusal> {
    if caller.rights.is_none() {
        return Ok(Withheld::Nothing);
    }
    if let Some((operation, group)) = needed(request) {
        caller.may(operation, Resource::group(group))?;
    }
    let uses = |operation, topic: &str| caller.has_right(operation, Resource::topic(topic));
    Ok(match request {
        Request::Commit(commit) => {
            let is_refused = |it: &AlterOffsets| !uses(Operation::Read, &it.topic);
            take_out(&mut commit.offsets, is_refused)
        }
        Request::CommitInTransaction(commit) => {
            let is_refused = |it: &AlterOffsets| !uses(Operation::Read, &it.topic);
            take_out(&mut commit.commit.offsets, is_refused)
        }
        Request::DeleteOffsets { partitions, .. } => {
            take_out(partitions, |(topic, _)| !uses(Operation::Read, topic))
        }
        Request::FetchOffsets(fetch) => match &mut fetch.partitions {
            Some(topics) => {
                let refused = topics.extract_if(.., |(topic, _)| !uses(Operation::Describe, topic));
                Withheld::Offsets(refused.flat_map(refused_offsets).collect())
            }
            None => Withheld::FromLists,
        },
        Request::ConsumerHeartbeat(heartbeat) => {
            let topics = heartbeat.subscribed_topics.iter().flatten();
            for topic in topics {
                caller.may(Operation::Describe, Resource::topic(topic))?;
            }
            Withheld::Nothing
        }
        Request::Describe {
            only: Some(GroupType::Consumer),
            ..
        } => Withheld::FromLists,
        Request::List if !caller.can(Operation::Describe, Resource::CLUSTER) => Withheld::FromLists,
        _ => Withheld::Nothing,
    })
}

/// The right with its group that a request needs. Of a list each group is looked at.
fn needed(request: &Request) -> Option<(Operation, &str)> {
    let (operation, group) = match request {
        Request::Join(join) => (Operation::Read, &join.group),
        Request::Sync(sync) => (Operation::Read, &sync.group),
        Request::Heartbeat(heartbeat) => (Operation::Read, &heartbeat.group),
        Request::Leave(leave) => (Operation::Read, &leave.group),
        Request::ConsumerHeartbeat(heartbeat) => (Operation::Read, &heartbeat.group),
        Request::Commit(commit) => (Operation::Read, &commit.group),
        Request::CommitInTransaction(commit) => (Operation::Read, &commit.commit.group),
        Request::FetchOffsets(fetch) => (Operation::Describe, &fetch.group),
        Request::Describe { group, .. } => (Operation::Describe, group),
        Request::Delete { group } | Request::DeleteOffsets { group, .. } => {
            (Operation::Delete, group)
        }
        Request::List | Request::EndTransaction { .. } => return None,
    };
    Some((operation, group))
}

impl Withheld {
    /// Whether nothing is left to ask the coordinator for, so that this is the answer.
    pub(super) fn is_all_of(&self, request: &Request) -> Option<Response> {
        let Self::Places(refused) = self else {
            return None;
        };
        let codes = vec![REFUSED; refused.len()];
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

    /// The coordinator's answer, as the caller may have it.
    pub(super) fn told_in(self, caller: &Caller<'_>, response: Response) -> Response {
        let describes = |topic: &str| caller.can(Operation::Describe, Resource::topic(topic));
        match (self, response) {
            (Self::Places(refused), Response::Committed(codes)) => {
                Response::Committed(in_places(&refused, codes))
            }
            (Self::Places(refused), Response::OffsetsDeleted(codes)) => {
                Response::OffsetsDeleted(in_places(&refused, codes))
            }
            (Self::Offsets(refused), Response::Offsets(mut offsets)) => {
                offsets.extend(refused);
                Response::Offsets(offsets)
            }
            (Self::FromLists, Response::Offsets(mut offsets)) => {
                offsets.retain(|offset| describes(&offset.topic));
                Response::Offsets(offsets)
            }
            // Who is a member says what is read.
            (Self::FromLists, Response::Described(group)) => {
                let unknown = topics_of(&group).find(|topic| !describes(topic));
                let refusal = unknown.map(|topic| {
                    let topic = Resource::topic(topic);
                    caller.refusal(Operation::Describe, topic)
                });
                refusal.map_or(Response::Described(group), refused)
            }
            (_, response) => response,
        }
    }
}

/// Takes out what is refused, and notes its places.
fn take_out<T>(all: &mut Vec<T>, is_refused: impl Fn(&T) -> bool) -> Withheld {
    let refused: Vec<bool> = all.iter().map(is_refused).collect();
    if !refused.contains(&true) {
        return Withheld::Nothing;
    }
    let mut places = refused.iter();
    all.retain(|_| !places.next().expect("one place for each"));
    Withheld::Places(refused)
}

/// The codes of what was asked for, with those of what was refused between them.
fn in_places(refused: &[bool], codes: Vec<ErrorCode>) -> Vec<ErrorCode> {
    let mut codes = codes.into_iter();
    let code = |is_refused: &bool| match is_refused {
        true => REFUSED,
        false => codes.next().unwrap_or(ErrorCode::UnknownServerError),
    };
    refused.iter().map(code).collect()
}

fn refused_offsets(
    (topic, partitions): (String, Vec<u32>),
) -> impl Iterator<Item = DescribedOffset> {
    let partitions = partitions.into_iter();
    partitions.map(move |partition| DescribedOffset {
        topic: topic.clone(),
        partition,
        committed: None,
        error: REFUSED,
    })
}

fn topics_of(group: &DescribedGroup) -> impl Iterator<Item = &str> {
    let members = group.members.iter();
    let assigned = members.filter_map(|member| member.consumer.as_ref());
    let topics = assigned.flat_map(|it| it.current.iter().chain(&it.target));
    topics.map(|(_, topic, _)| topic.as_str())
}

/// A refusal as the coordinator would tell it.
pub(super) fn refused(refusal: Refusal) -> Response {
    Response::Failed(Failure {
        code: refusal.code,
        message: Some(refusal.message),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_stand_where_their_offsets_stood() {
        let mut all = vec!["a", "secret", "b", "secret"];
        let Withheld::Places(refused) = take_out(&mut all, |it| *it == "secret") else {
            panic!("something was refused");
        };
        assert_eq!(all, ["a", "b"]);
        let codes = in_places(&refused, vec![ErrorCode::None, ErrorCode::StaleMemberEpoch]);
        let expected = [
            ErrorCode::None,
            REFUSED,
            ErrorCode::StaleMemberEpoch,
            REFUSED,
        ];
        assert_eq!(codes, expected);
        assert!(matches!(take_out(&mut all, |_| false), Withheld::Nothing));
    }
}
