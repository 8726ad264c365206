//! ConsumerGroupDescribe and ShareGroupDescribe, which differ only in their members.

use std::rc::Rc;

use millrace_groups::{ConsumerAssignment, DescribedMember, Failure, GroupType, Request, Response};
use millrace_kafka::{
    ConsumerGroupDescribeAssignment, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse,
    ConsumerGroupDescribeTopicPartitions, ConsumerGroupDescribedGroup, Member,
    ShareGroupDescribeMember, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
    ShareGroupDescribedGroup,
};
use millrace_model::TopicId;
use millrace_shard::shard::Shard;

use super::consumer::numbers;
use super::{call_group, failure, operations};
use crate::context::RequestContext;
use crate::distinct::distinct;

/// The `member_type` values for the classic and the consumer protocol.
const CLASSIC_MEMBER: i8 = 0;
const CONSUMER_MEMBER: i8 = 1;

/// Generates a handler. The two APIs have separate message types with the same fields.
macro_rules! handler {
    ($name:ident($request:ident) -> $response:ident, $kind:path, $entry:ident, $member:ident) => {
        /// Describes groups. Those of other types are reported as not found.
        pub(crate) async fn $name(
            shard: &Rc<Shard>,
            context: &RequestContext,
            request: $request,
        ) -> $response {
            let (mut response, mut pace) = ($response::default(), shard.pace());
            for group_id in distinct(request.group_ids, String::clone) {
                let (group, required_type) = (group_id.clone(), Some($kind));
                let mut entry = $entry::default();
                match call_group(
                    shard,
                    context,
                    Request::Describe {
                        group,
                        required_type,
                    },
                )
                .await
                {
                    Response::Described(group) => {
                        entry.group_state = group.state.name().into();
                        entry.group_epoch = group.epoch;
                        entry.assignment_epoch = group.assignment_epoch;
                        entry.assignor_name = group.protocol_name;
                        entry.members = group.members.into_iter().map($member).collect();
                    }
                    other => {
                        let Failure { code, message } = failure(other);
                        (entry.error_code, entry.error_message) = (code as i16, message);
                    }
                }
                let is_requested = request.include_authorized_operations;
                entry.authorized_operations = operations(context, &group_id, is_requested);
                entry.group_id = group_id;
                pace.steps(1 + entry.members.len()).await;
                response.groups.push(entry);
            }
            response
        }
    };
}

handler! {
    consumer_group_describe(ConsumerGroupDescribeRequest) -> ConsumerGroupDescribeResponse,
    GroupType::Consumer, ConsumerGroupDescribedGroup, consumer_member
}

handler! {
    share_group_describe(ShareGroupDescribeRequest) -> ShareGroupDescribeResponse,
    GroupType::Share, ShareGroupDescribedGroup, share_member
}

fn share_member(member: DescribedMember) -> ShareGroupDescribeMember {
    ShareGroupDescribeMember {
        member_id: member.member,
        rack_id: member.rack,
        member_epoch: member.member_epoch,
        client_id: member.client.id,
        client_host: member.client.host,
        subscribed_topic_names: member.subscribed_topics,
        assignment: described_assignment(member.consumer.unwrap_or_default().current),
    }
}

fn consumer_member(member: DescribedMember) -> Member {
    let ConsumerAssignment { current, target } = member.consumer.unwrap_or_default();
    Member {
        member_id: member.member,
        instance_id: member.instance,
        rack_id: member.rack,
        member_epoch: member.member_epoch,
        client_id: member.client.id,
        client_host: member.client.host,
        subscribed_topic_names: member.subscribed_topics,
        subscribed_topic_regex: Some(member.subscribed_regex.unwrap_or_default()),
        assignment: described_assignment(current),
        target_assignment: described_assignment(target),
        member_type: match member.is_classic {
            true => CLASSIC_MEMBER,
            false => CONSUMER_MEMBER,
        },
    }
}

fn described_assignment(
    topics: Vec<(TopicId, String, Vec<u32>)>,
) -> ConsumerGroupDescribeAssignment {
    let topics = topics.into_iter();
    let topics =
        topics.map(
            |(topic_id, topic_name, partitions)| ConsumerGroupDescribeTopicPartitions {
                topic_id,
                topic_name,
                partitions: numbers(partitions),
            },
        );
    ConsumerGroupDescribeAssignment {
        topic_partitions: topics.collect(),
    }
}
