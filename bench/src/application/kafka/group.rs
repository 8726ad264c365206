//! A member of a consumer group. It uses the classic protocol with the range assignor, which every
//! broker supports.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use millrace_kafka::{
    CONSUMER_PROTOCOL_TYPE, ConsumerProtocolAssignment, ConsumerProtocolSubscription,
    ConsumerProtocolTopicPartition, HeartbeatRequest, JoinGroupRequest, JoinGroupRequestProtocol,
    JoinGroupResponseMember, LeaveGroupRequest, OffsetCommitRequest, OffsetCommitRequestPartition,
    OffsetCommitRequestTopic, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchRequestTopic,
    SyncGroupRequest, SyncGroupRequestAssignment,
};
use millrace_model::ErrorCode;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::fetcher::{Fetchers, Positions};
use crate::application::Commits;
use crate::application::ledger::Member;
use crate::application::plan::TopicPlan;
use crate::kafka::{Cluster, Coordinator, CoordinatorKey, KafkaError};

/// The session and rebalance timeout. A join must complete within the request timeout.
const TIMEOUT_MS: i32 = 30_000;

/// The heartbeat interval, which bounds how late a member learns of a rebalance.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// The commits that a member sends without waiting, as the Java consumer does.
const MAX_PENDING_COMMITS: usize = 100;

/// Joins the group and consumes until the member's departure.
pub(in crate::application) async fn consume(
    cluster: &Cluster,
    member: &Member,
) -> Result<(), KafkaError> {
    let (plan, group) = (&member.ledger.plan, member.group());
    let mut session = Session {
        member,
        topic: plan.topic_of_group(group),
        coordinator: Coordinator::new(cluster, CoordinatorKey::Group(plan.name(group))),
        group_id: plan.name(group),
        member_id: String::new(),
        generation: -1,
    };
    let mut departure = std::pin::pin!(member.departure());
    loop {
        let positions = match session.join().await {
            Ok(positions) => Arc::new(positions),
            Err(error) => {
                session.recover(error)?;
                continue;
            }
        };
        let _assignment = member.assign(positions.len());
        let (sender, polls) = mpsc::channel(MAX_PENDING_COMMITS);
        let sender = (plan.groups[group].commits == Commits::EachFetch).then_some(sender);
        let mut fetchers = Fetchers::new(cluster, member, &positions, sender);
        let interruption = tokio::select! {
            Err(error) = fetchers.run() => Some(error),
            Err(error) = session.maintain(&positions, polls) => Some(error),
            () = &mut departure => None,
        };
        fetchers.stop().await;
        if let Err(error) = session.commit(&positions).await {
            session.recover(error)?;
        }
        let failure = match interruption.map(|error| session.recover(error)) {
            Some(Ok(())) if !member.ledger.is_finished() => continue,
            result => result.unwrap_or(Ok(())),
        };
        return failure.and(session.leave().await);
    }
}

struct Session<'a> {
    member: &'a Member,
    topic: &'a TopicPlan,
    coordinator: Coordinator,
    group_id: String,
    member_id: String,
    generation: i32,
}

impl Session<'_> {
    /// Returns the error unless joining again resolves it.
    fn recover(&mut self, error: KafkaError) -> Result<(), KafkaError> {
        let KafkaError::Rejected { code, .. } = error else {
            return Err(error);
        };
        match code {
            ErrorCode::UnknownMemberId => self.member_id.clear(),
            ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration => {}
            _ => return Err(error),
        }
        Ok(())
    }

    /// Takes part in a rebalance, and returns where the assigned partitions start.
    async fn join(&mut self) -> Result<Positions, KafkaError> {
        let subscription = ConsumerProtocolSubscription {
            topics: vec![self.topic.name.clone()],
            ..Default::default()
        };
        let joined = loop {
            let request = JoinGroupRequest {
                group_id: self.group_id.clone(),
                session_timeout_ms: TIMEOUT_MS,
                rebalance_timeout_ms: TIMEOUT_MS,
                member_id: self.member_id.clone(),
                protocol_type: CONSUMER_PROTOCOL_TYPE.to_owned(),
                protocols: vec![JoinGroupRequestProtocol {
                    name: "range".to_owned(),
                    metadata: subscription.encode(0)?,
                }],
                ..Default::default()
            };
            let joined = self.coordinator.call(request, |response| {
                match ErrorCode::from_i16(response.error_code) {
                    ErrorCode::MemberIdRequired => 0,
                    _ => response.error_code,
                }
            });
            let joined = joined.await?;
            self.member_id.clone_from(&joined.member_id);
            if joined.error_code == 0 {
                break joined;
            }
        };
        self.generation = joined.generation_id;
        let request = SyncGroupRequest {
            group_id: self.group_id.clone(),
            generation_id: self.generation,
            member_id: self.member_id.clone(),
            group_instance_id: None,
            protocol_type: Some(CONSUMER_PROTOCOL_TYPE.to_owned()),
            protocol_name: joined.protocol_name,
            assignments: self.ranges(joined.members)?,
        };
        let synced = self
            .coordinator
            .call(request, |response| response.error_code)
            .await?;
        let (_, mut assignment) = ConsumerProtocolAssignment::decode(synced.assignment)?;
        self.committed_positions(
            assignment
                .assigned_partitions
                .pop()
                .unwrap_or_default()
                .partitions,
        )
        .await
    }

    /// Assigns a range of partitions to each member. Only the leader receives the members.
    fn ranges(
        &self,
        mut members: Vec<JoinGroupResponseMember>,
    ) -> Result<Vec<SyncGroupRequestAssignment>, KafkaError> {
        members.sort_by(|a, b| a.member_id.cmp(&b.member_id));
        let count = members.len();
        let first = |member: usize| (member * self.topic.starts.len() / count) as i32;
        let assignments = members.into_iter().enumerate().map(|(index, member)| {
            let range = ConsumerProtocolTopicPartition {
                topic: self.topic.name.clone(),
                partitions: (first(index)..first(index + 1)).collect(),
            };
            let assignment = ConsumerProtocolAssignment {
                assigned_partitions: vec![range],
                user_data: None,
            };
            Ok(SyncGroupRequestAssignment {
                member_id: member.member_id,
                assignment: assignment.encode(0)?,
            })
        });
        assignments.collect()
    }

    async fn committed_positions(
        &mut self,
        partition_indexes: Vec<i32>,
    ) -> Result<Positions, KafkaError> {
        let request = OffsetFetchRequest {
            group_id: self.group_id.clone(),
            topics: Some(vec![OffsetFetchRequestTopic {
                name: self.topic.name.clone(),
                partition_indexes,
            }]),
            ..Default::default()
        };
        let response = self.coordinator.call(request, |response| {
            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            partitions
                .map(|partition| partition.error_code)
                .find(|code| *code != 0)
                .unwrap_or(response.error_code)
        });
        let topics = response.await?.topics;
        let positions = topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .map(|committed| {
                let start = self.topic.starts.get(committed.partition_index as usize)?;
                let offset = u64::try_from(committed.committed_offset).unwrap_or(*start);
                Some((committed.partition_index, AtomicU64::new(offset)))
            });
        positions
            .collect::<Option<_>>()
            .ok_or(KafkaError::Protocol("an unknown partition was assigned"))
    }

    /// Sends heartbeats and commits until one fails, as it does when a rebalance starts.
    async fn maintain(
        &mut self,
        positions: &Positions,
        mut polls: mpsc::Receiver<Vec<i32>>,
    ) -> Result<Infallible, KafkaError> {
        let interval = match self.member.ledger.plan.groups[self.member.group()].commits {
            Commits::EachFetch => Commits::Never.interval(),
            commits => commits.interval(),
        };
        let (mut heartbeat_at, mut commit_at) = (
            Instant::now() + HEARTBEAT_INTERVAL,
            Instant::now() + interval,
        );
        loop {
            let mut pending = Vec::new();
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(heartbeat_at.min(commit_at)) => {}
                1.. = polls.recv_many(&mut pending, MAX_PENDING_COMMITS) => {
                    self.commit_polls(positions, pending).await?;
                    continue;
                }
            }
            if commit_at < heartbeat_at {
                // The timer's rounding does not lower the rate, and a stall is not made up for.
                commit_at = (commit_at + interval).max(Instant::now());
                self.commit(positions).await?;
                continue;
            }
            heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
            let request = HeartbeatRequest {
                group_id: self.group_id.clone(),
                generation_id: self.generation,
                member_id: self.member_id.clone(),
                group_instance_id: None,
            };
            self.coordinator
                .call(request, |response| response.error_code)
                .await?;
        }
    }

    async fn commit(&mut self, positions: &Positions) -> Result<(), KafkaError> {
        if positions.is_empty() {
            return Ok(());
        }
        let request = self.commit_request(positions, positions.keys());
        self.coordinator.call(request, commit_error).await?;
        self.count_commits(1);
        Ok(())
    }

    /// Sends a commit for each poll at once. After a failure, one commit with retries replaces them.
    async fn commit_polls(
        &mut self,
        positions: &Positions,
        polls: Vec<Vec<i32>>,
    ) -> Result<(), KafkaError> {
        let requests = polls
            .iter()
            .map(|it| self.commit_request(positions, it.iter()));
        match self.coordinator.pipeline(requests.collect()).await {
            Ok(responses) if responses.iter().all(|it| commit_error(it) == 0) => {
                self.count_commits(responses.len() as u64);
                Ok(())
            }
            _ => self.commit(positions).await,
        }
    }

    fn commit_request<'p>(
        &self,
        positions: &Positions,
        partitions: impl Iterator<Item = &'p i32>,
    ) -> OffsetCommitRequest {
        let partitions = partitions.map(|partition| OffsetCommitRequestPartition {
            partition_index: *partition,
            committed_offset: positions[partition].load(Ordering::Relaxed).cast_signed(),
            ..Default::default()
        });
        OffsetCommitRequest {
            group_id: self.group_id.clone(),
            generation_id_or_member_epoch: self.generation,
            member_id: self.member_id.clone(),
            topics: vec![OffsetCommitRequestTopic {
                name: self.topic.name.clone(),
                partitions: partitions.collect(),
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    fn count_commits(&self, commits: u64) {
        if self.member.ledger.is_measuring() {
            self.member.account().events.commits += commits;
        }
    }

    async fn leave(&mut self) -> Result<(), KafkaError> {
        let request = LeaveGroupRequest {
            group_id: self.group_id.clone(),
            member_id: self.member_id.clone(),
            members: Vec::new(),
        };
        let result = self
            .coordinator
            .call(request, |response| response.error_code)
            .await;
        result.map(drop).or_else(|error| self.recover(error))
    }
}

fn commit_error(response: &OffsetCommitResponse) -> i16 {
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let mut codes = partitions.map(|partition| partition.error_code);
    codes.find(|code| *code != 0).unwrap_or(0)
}
