//! AddRaftVoter and RemoveRaftVoter (KIP-853).
//!
//! A voter is a registered broker, identified by its id. A request cannot change its directory id
//! or its listeners, so they must agree with DescribeQuorum.

use std::rc::Rc;

use millrace_kafka::{
    AddRaftVoterRequest, AddRaftVoterResponse, RemoveRaftVoterRequest, RemoveRaftVoterResponse,
};
use millrace_model::{BrokerId, ErrorCode, TopicId};
use millrace_operations::operations::cluster;
use millrace_replication::Rejection;
use millrace_replication::cluster::VoterChange;
use millrace_replication::quorum::QuorumReport;
use millrace_shard::shard::Shard;

use super::code_and_message;
use super::quorum::{nodes, retriable};
use crate::cluster::cluster_id;
use crate::context::RequestContext;

/// Handles AddRaftVoter. The response always waits for the commit.
pub(crate) async fn add_voter(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: AddRaftVoterRequest,
) -> AddRaftVoterResponse {
    let added = async {
        let broker = identify(
            shard,
            request.cluster_id.as_deref(),
            request.voter_id,
            request.voter_directory_id,
        )?;
        let report = cluster::quorum(shard, &context.caller()).await?;
        if is_voter(&report, broker) {
            let message = format!("broker {broker} is already a voter");
            return Err(Rejection::new(ErrorCode::DuplicateVoter, message));
        }
        let nodes = nodes(shard, context, &report);
        if let Some(node) = nodes.iter().find(|it| it.node_id == request.voter_id)
            && !request
                .listeners
                .iter()
                .all(|it| node.listeners.contains(it))
        {
            let message = format!(
                "name no listeners, or those that DescribeQuorum reports for broker {broker}"
            );
            return Err(Rejection::new(ErrorCode::InvalidRequest, message));
        }
        cluster::change_voters(shard, &context.caller(), VoterChange::Add(broker)).await
    };
    let (error_code, error_message) = code_and_message(added.await.map_err(retriable));
    AddRaftVoterResponse {
        error_code,
        error_message,
        ..Default::default()
    }
}

/// Handles RemoveRaftVoter. The broker remains a learner.
pub(crate) async fn remove_voter(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: RemoveRaftVoterRequest,
) -> RemoveRaftVoterResponse {
    let removed = async {
        let broker = identify(
            shard,
            request.cluster_id.as_deref(),
            request.voter_id,
            request.voter_directory_id,
        )?;
        if !is_voter(&cluster::quorum(shard, &context.caller()).await?, broker) {
            let message = format!("broker {broker} is not a voter");
            return Err(Rejection::new(ErrorCode::VoterNotFound, message));
        }
        cluster::change_voters(shard, &context.caller(), VoterChange::Remove(broker)).await
    };
    let (error_code, error_message) = code_and_message(removed.await.map_err(retriable));
    RemoveRaftVoterResponse {
        error_code,
        error_message,
        ..Default::default()
    }
}

/// Returns the broker that a request names.
fn identify(
    shard: &Shard,
    cluster: Option<&str>,
    voter: i32,
    directory: TopicId,
) -> Result<BrokerId, Rejection> {
    let local_id = cluster_id(shard);
    if cluster.is_some_and(|it| it != local_id) {
        let message = format!("the id of this cluster is {local_id}");
        return Err(Rejection::new(ErrorCode::InconsistentClusterId, message));
    }
    match u32::try_from(voter) {
        Ok(id) if directory == TopicId([0; 16]) => Ok(BrokerId(id)),
        _ => Err(Rejection::new(
            ErrorCode::InvalidRequest,
            "name a voter by its broker id and the directory id AAAAAAAAAAAAAAAAAAAAAA",
        )),
    }
}

fn is_voter(report: &QuorumReport, broker: BrokerId) -> bool {
    report.members.iter().any(|it| it.id == broker && it.votes)
}
