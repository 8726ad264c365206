//! A member of a group whose coordinator assigns the partitions (KIP-848).

use std::collections::BTreeSet;

use millrace_kafka::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatRequestTopicPartitions};
use millrace_model::{ErrorCode, TopicId};
use millrace_runtime::random;

use super::{HeartbeatOutcome, Member, REBALANCE_MS};
use crate::brokers::client::{Link, pause};

const HEARTBEAT: i16 = 1;

/// A group member that uses the KIP-848 protocol.
pub(super) struct ConsumerMember {
    member: Member,
    epoch: i32,
    topic: TopicId,
}

impl ConsumerMember {
    pub(super) fn new(member: Member) -> Self {
        Self {
            member,
            epoch: 0,
            topic: TopicId::default(),
        }
    }

    /// Runs until the member disappears without leaving the group.
    pub(super) async fn run(mut self) {
        loop {
            let context = self.member.context.clone();
            let group = self.member.protocol.group();
            let Some((mut link, coordinator_epoch)) = context.client.coordinator_of(group).await
            else {
                pause().await;
                continue;
            };
            // Check the committed offsets before any member commits again.
            let _ = self.member.check_offsets(&mut link).await;
            while self.heartbeat(&mut link, coordinator_epoch).await == HeartbeatOutcome::Accepted {
                let id = self.member.id();
                if random().is_multiple_of(2) {
                    let _ = self.member.commit(&mut link, &id, self.epoch).await;
                }
                if random().is_multiple_of(3) {
                    let _ = self.member.check_offsets(&mut link).await;
                }
                if self.member.should_disappear() {
                    return;
                }
                Member::pause().await;
            }
            pause().await;
        }
    }

    /// Sends a heartbeat with the member's full state.
    async fn heartbeat(&mut self, link: &mut Link, coordinator_epoch: i32) -> HeartbeatOutcome {
        let context = self.member.context.clone();
        let sent_at = context.age.get();
        let owned = &self.member.owned;
        let owned = (!owned.is_empty()).then(|| ConsumerGroupHeartbeatRequestTopicPartitions {
            topic_id: self.topic,
            partitions: owned.iter().copied().collect(),
        });
        let request = ConsumerGroupHeartbeatRequest {
            group_id: self.member.protocol.group().to_owned(),
            member_id: self.member.id(),
            member_epoch: self.epoch,
            rebalance_timeout_ms: REBALANCE_MS,
            subscribed_topic_names: Some(vec![context.topic.to_owned()]),
            topic_partitions: Some(owned.into_iter().collect()),
            ..ConsumerGroupHeartbeatRequest::default()
        };
        let Some(response) = link.call(HEARTBEAT, request).await else {
            return HeartbeatOutcome::NoResponse;
        };
        match ErrorCode::from_i16(response.error_code) {
            ErrorCode::None => {}
            ErrorCode::FencedMemberEpoch
            | ErrorCode::UnknownMemberId
            | ErrorCode::GroupIdNotFound
            | ErrorCode::StaleMemberEpoch => {
                self.epoch = 0;
                self.member.give_up_partitions();
                return HeartbeatOutcome::Fenced;
            }
            code => {
                tracing::debug!(number = self.member.number, ?code, "a heartbeat failed");
                return HeartbeatOutcome::NoResponse;
            }
        }
        self.epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            let mut assigned = BTreeSet::new();
            for topic in assignment.topic_partitions {
                self.topic = topic.topic_id;
                assigned.extend(topic.partitions);
            }
            self.member.owned = assigned;
        }
        self.member.claim(coordinator_epoch, sent_at);
        HeartbeatOutcome::Accepted
    }
}
