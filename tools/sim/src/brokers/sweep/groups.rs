//! The group members of a sweep, on a standalone broker.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use millrace_kafka::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatRequestTopicPartitions, JoinGroupRequest,
    JoinGroupRequestProtocol, JoinGroupResponse, SyncGroupRequest, SyncGroupRequestAssignment,
};
use millrace_model::ErrorCode;
use millrace_runtime::sleep;

use super::Shape;
use super::cluster::{Cluster, call, connect};
use crate::brokers::client::{CoordinatorType, Link, pause};
use crate::brokers::committer::OFFSET_COMMIT;
use crate::brokers::context::TOPIC;
use crate::brokers::groups::classic::{JOIN_GROUP, SYNC_GROUP, assignment, subscription};
use crate::brokers::requests;

const GROUP: &str = "members";
const CONSUMER_GROUP_HEARTBEAT: i16 = 1;
const TIMEOUT_MS: i32 = 45_000;

/// The epoch of each member, and the number of its partitions.
type Members = Rc<RefCell<Vec<(i32, usize)>>>;

impl Cluster {
    /// Commits each offset for all partitions, in this many groups at once.
    pub(super) fn commit_offsets(&self, groups: usize, offsets: Range<usize>) {
        let partitions = self.shape.partitions as i32;
        let start = |number| {
            let (client, offsets) = (self.client.clone(), offsets.clone());
            self.spawn(async move {
                let group = format!("group-{number}");
                while offsets.start == 0
                    && (client.coordinator(CoordinatorType::Group, &group).await).is_none()
                {
                    pause().await;
                }
                let mut link = connect(client.brokers[0]).await;
                for offset in offsets {
                    while !commit(&mut link, &group, partitions, offset as i64).await {
                        assert_eq!(offset, 0, "only a loading coordinator may refuse");
                        pause().await;
                    }
                }
            })
        };
        self.finish(&Vec::from_iter((0..groups).map(start)));
    }

    /// Lets all clients join a KIP-848 group, until they have one epoch and all partitions.
    pub(super) fn rebalance(&self) {
        let (shape, broker) = (self.shape, self.client.brokers[0]);
        let members = Rc::new(RefCell::new(vec![(0, 0); shape.clients]));
        let start = |number| {
            let members = Rc::clone(&members);
            self.spawn(async move { join(connect(broker).await, number, shape, members).await })
        };
        self.finish(&Vec::from_iter((0..shape.clients).map(start)));
    }

    /// Lets all clients join a classic group, until they have their assignments.
    pub(super) fn rebalance_classic(&self) {
        let (shape, broker) = (self.shape, self.client.brokers[0]);
        let start = |_| self.spawn(async move { join_classic(connect(broker).await, shape).await });
        let members = Vec::from_iter((0..shape.clients).map(start));
        self.finish(&members);
        let mut generations = members.iter().map(|it| it.take());
        let first = generations.next();
        assert!(generations.all(|it| Some(it) == first));
    }
}

async fn commit(link: &mut Link, group: &str, partitions: i32, offset: i64) -> bool {
    let request = requests::offset_commit(group, TOPIC, 0..partitions, offset);
    let response = call(link, OFFSET_COMMIT, request).await;
    let mut results = response.topics[0].partitions.iter();
    results.all(|it| it.error_code == 0)
}

async fn join(mut link: Link, number: usize, shape: Shape, members: Members) {
    let mut request = ConsumerGroupHeartbeatRequest {
        group_id: GROUP.to_owned(),
        member_id: format!("member-{number}"),
        rebalance_timeout_ms: TIMEOUT_MS,
        subscribed_topic_names: Some(vec![TOPIC.to_owned()]),
        topic_partitions: Some(Vec::new()),
        ..ConsumerGroupHeartbeatRequest::default()
    };
    let is_stable = || {
        let members = members.borrow();
        members.iter().all(|it| it.0 > 0 && it.0 == members[0].0)
            && members.iter().map(|it| it.1).sum::<usize>() == shape.partitions
    };
    while !is_stable() {
        let response = call(&mut link, CONSUMER_GROUP_HEARTBEAT, request.clone()).await;
        assert_eq!(response.error_code, 0, "{response:?}");
        request.member_epoch = response.member_epoch;
        members.borrow_mut()[number].0 = response.member_epoch;
        (request.subscribed_topic_names, request.topic_partitions) = (None, None);
        let Some(assignment) = response.assignment else {
            let interval = response.heartbeat_interval_ms.unsigned_abs();
            sleep(Duration::from_millis(interval.into())).await;
            continue;
        };
        let owned = assignment.topic_partitions.into_iter();
        let owned = Vec::from_iter(
            owned.map(|it| ConsumerGroupHeartbeatRequestTopicPartitions {
                topic_id: it.topic_id,
                partitions: it.partitions,
            }),
        );
        members.borrow_mut()[number].1 = owned.iter().map(|it| it.partitions.len()).sum();
        request.topic_partitions = Some(owned);
    }
}

/// Returns the generation in which the member has received its assignment.
async fn join_classic(mut link: Link, shape: Shape) -> i32 {
    let mut request = JoinGroupRequest {
        group_id: GROUP.to_owned(),
        session_timeout_ms: TIMEOUT_MS,
        rebalance_timeout_ms: TIMEOUT_MS,
        protocol_type: "consumer".to_owned(),
        protocols: vec![JoinGroupRequestProtocol {
            name: "range".to_owned(),
            metadata: subscription(TOPIC),
        }],
        ..JoinGroupRequest::default()
    };
    let joined = loop {
        let joined = call(&mut link, JOIN_GROUP, request.clone()).await;
        match ErrorCode::from_i16(joined.error_code) {
            ErrorCode::MemberIdRequired => request.member_id = joined.member_id,
            ErrorCode::None => break joined,
            code => panic!("a member cannot join: {code:?}"),
        }
    };
    let request = SyncGroupRequest {
        group_id: GROUP.to_owned(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        assignments: assign(&joined, shape.partitions),
        ..SyncGroupRequest::default()
    };
    let synced = call(&mut link, SYNC_GROUP, request).await;
    assert_eq!(synced.error_code, 0, "a member gets no assignment");
    joined.generation_id
}

/// Only the group's leader is sent the members.
fn assign(joined: &JoinGroupResponse, partitions: usize) -> Vec<SyncGroupRequestAssignment> {
    let share = |first| Vec::from_iter((first..partitions as i32).step_by(joined.members.len()));
    let members = (0..).zip(&joined.members);
    members
        .map(|(first, member)| SyncGroupRequestAssignment {
            member_id: member.member_id.clone(),
            assignment: assignment(TOPIC, &share(first)),
        })
        .collect()
}
