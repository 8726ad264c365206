//! DescribeQuorum and UnregisterBroker.

use std::rc::Rc;

use millrace_controller::QUIC_LISTENER;
use millrace_kafka::{
    DescribeQuorumRequest, DescribeQuorumResponse, DescribeQuorumResponsePartition,
    DescribeQuorumResponseTopic, QuorumListener, QuorumNode, QuorumReplicaState,
    UnregisterBrokerRequest, UnregisterBrokerResponse,
};
use millrace_model::{BrokerId, ErrorCode};
use millrace_operations::operations::cluster;
use millrace_replication::Rejection;
use millrace_replication::quorum::{MemberReport, QuorumReport};
use millrace_shard::clock;
use millrace_shard::shard::Shard;

use super::code_and_message;
use crate::cluster::{address_of, signed_id};
use crate::context::RequestContext;

/// The name of the metadata log for Kafka clients. Its only partition is 0.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// Handles DescribeQuorum. Any broker accepts the request and queries the leader of the metadata
/// quorum.
pub(crate) async fn describe_quorum(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DescribeQuorumRequest,
) -> DescribeQuorumResponse {
    if !is_for_metadata_log(&request) {
        return unknown_partition_response(request);
    }
    let report = match cluster::quorum(shard, &context.caller()).await {
        Ok(report) => report,
        Err(rejection) => {
            let (error_code, error_message) = code_and_message(Err(retriable(rejection)));
            return DescribeQuorumResponse {
                error_code,
                error_message,
                ..DescribeQuorumResponse::default()
            };
        }
    };
    let now = clock::timestamp().0;
    let (voters, observers): (Vec<_>, Vec<_>) = report.members.iter().partition(|it| it.votes);
    let states = |members: Vec<&MemberReport>| {
        let states = members.into_iter();
        states.map(|member| state(member, now)).collect()
    };
    let partition = DescribeQuorumResponsePartition {
        error_message: None,
        leader_id: signed_id(Some(report.leader)),
        leader_epoch: i32::try_from(report.term).unwrap_or(i32::MAX),
        high_watermark: signed(report.commit),
        current_voters: states(voters),
        observers: states(observers),
        ..DescribeQuorumResponsePartition::default()
    };
    DescribeQuorumResponse {
        error_message: None,
        topics: vec![DescribeQuorumResponseTopic {
            topic_name: METADATA_TOPIC.to_owned(),
            partitions: vec![partition],
        }],
        nodes: nodes(shard, context, &report),
        ..DescribeQuorumResponse::default()
    }
}

fn is_for_metadata_log(request: &DescribeQuorumRequest) -> bool {
    let [topic] = &request.topics[..] else {
        return false;
    };
    let [partition] = &topic.partitions[..] else {
        return false;
    };
    topic.topic_name == METADATA_TOPIC && partition.partition_index == 0
}

/// Builds the error response for any other partition: only the metadata has a quorum.
fn unknown_partition_response(request: DescribeQuorumRequest) -> DescribeQuorumResponse {
    let topics = request.topics.into_iter();
    let topics = topics.map(|topic| DescribeQuorumResponseTopic {
        topic_name: topic.topic_name,
        partitions: topic
            .partitions
            .iter()
            .map(|partition| DescribeQuorumResponsePartition {
                partition_index: partition.partition_index,
                error_code: ErrorCode::UnknownTopicOrPartition as i16,
                error_message: None,
                leader_id: signed_id(None),
                leader_epoch: -1,
                high_watermark: -1,
                ..DescribeQuorumResponsePartition::default()
            })
            .collect(),
    });
    DescribeQuorumResponse {
        error_message: None,
        topics: topics.collect(),
        ..DescribeQuorumResponse::default()
    }
}

/// Replaces `NOT_CONTROLLER`, which would make clients look for another controller. That is
/// unnecessary here, because any broker accepts the request.
pub(super) fn retriable(rejection: Rejection) -> Rejection {
    match rejection.code {
        ErrorCode::NotController => {
            Rejection::new(ErrorCode::LeaderNotAvailable, rejection.message)
        }
        _ => rejection,
    }
}

fn state(member: &MemberReport, now: i64) -> QuorumReplicaState {
    let silent = i64::try_from(member.silent_ms).unwrap_or(i64::MAX);
    let last_contact = now
        .checked_sub(silent)
        .filter(|last_contact| *last_contact > 0);
    let last_contact = last_contact.unwrap_or(-1);
    QuorumReplicaState {
        replica_id: signed_id(Some(member.id)),
        log_end_offset: signed(member.matched),
        last_fetch_timestamp: last_contact,
        // The time at which a lagging member was last caught up is not recorded.
        last_caught_up_timestamp: match member.is_caught_up {
            true => last_contact,
            false => -1,
        },
        ..QuorumReplicaState::default()
    }
}

/// Lists each member with the QUIC endpoint, which the quorum uses, and the request's listener.
pub(super) fn nodes(
    shard: &Shard,
    context: &RequestContext,
    report: &QuorumReport,
) -> Vec<QuorumNode> {
    let cluster = shard.metadata().cluster();
    let node = |member: &MemberReport| {
        let quic = cluster.broker(member.id);
        let quic = quic.and_then(|broker| broker.endpoint(QUIC_LISTENER));
        let quic = quic.map(|endpoint| QuorumListener {
            name: endpoint.listener.clone(),
            host: endpoint.host.clone(),
            port: endpoint.port,
        });
        let kafka = address_of(shard, context, member.id).and_then(|(host, port)| {
            Some(QuorumListener {
                name: context.listener.endpoint().to_string(),
                host,
                port: u16::try_from(port).ok()?,
            })
        });
        QuorumNode {
            node_id: signed_id(Some(member.id)),
            listeners: quic.into_iter().chain(kafka).collect(),
        }
    };
    report.members.iter().map(node).collect()
}

fn signed(index: u64) -> i64 {
    i64::try_from(index).unwrap_or(i64::MAX)
}

/// Handles UnregisterBroker. The broker must be stopped and have no replicas.
pub(crate) async fn unregister_broker(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let result = match u32::try_from(request.broker_id) {
        Ok(id) => {
            let caller = context.caller();
            cluster::unregister(shard, &caller, BrokerId(id)).await
        }
        Err(_) => Err(Rejection::new(
            ErrorCode::BrokerIdNotRegistered,
            format!("no broker has the id {}", request.broker_id),
        )),
    };
    let (error_code, error_message) = code_and_message(result);
    UnregisterBrokerResponse {
        error_code,
        error_message,
        ..UnregisterBrokerResponse::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_ages_are_converted_to_timestamps() {
        let member = |silent_ms, is_caught_up| MemberReport {
            id: BrokerId(2),
            votes: true,
            matched: 7,
            is_caught_up,
            silent_ms,
        };
        let replica_state = state(&member(30, true), 1_000);
        assert_eq!(
            (
                replica_state.last_fetch_timestamp,
                replica_state.last_caught_up_timestamp
            ),
            (970, 970)
        );
        let replica_state = state(&member(30, false), 1_000);
        assert_eq!(
            (
                replica_state.last_fetch_timestamp,
                replica_state.last_caught_up_timestamp
            ),
            (970, -1)
        );
        let replica_state = state(&member(u64::MAX, false), 1_000);
        assert_eq!(
            (
                replica_state.last_fetch_timestamp,
                replica_state.last_caught_up_timestamp
            ),
            (-1, -1)
        );
    }
}
