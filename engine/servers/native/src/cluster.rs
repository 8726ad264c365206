//! Cluster administration in the native protocol.

use std::rc::Rc;

use millrace_controller::ControllerStatus;
use millrace_model::{BrokerId, ErrorCode, LogId};
use millrace_operations::observe::{ClusterSummary, cluster_summary, count_partition};
use millrace_operations::operations::{Caller, cluster, directories, pins};
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    BrokerState, Cluster, ClusterTopic, ElectionKind, MetadataSummary, Partition, VOTER_ALIVE_MS,
    VoterChange,
};
use millrace_replication::quorum::{MemberReport, QuorumReport};
use millrace_shard::shard::Shard;
use millrace_wire::{
    BrokerMode, BrokerStanding, ClusterAsk, ClusterDescription, ClusterTold, CopyState,
    MAX_TROUBLED_PARTITIONS, MemberStanding, MetadataCopy, PartitionCounts, QuorumMember,
    QuorumStanding, Response, Trouble, TroubledPartition,
};

use super::control::broker_to_wire;

/// Handles one request.
pub(super) async fn respond(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    request: ClusterAsk,
) -> Result<Response, Rejection> {
    let response = match request {
        ClusterAsk::Describe => {
            let status = cluster::status(shard, caller).await?;
            ClusterTold::Described(describe(shard, &status).await)
        }
        ClusterAsk::Voters => {
            let report = cluster::quorum(shard, caller).await?;
            ClusterTold::Voters(quorum_to_wire(&report))
        }
        ClusterAsk::Compare => {
            let copies = cluster::compare_metadata(shard, caller).await?;
            ClusterTold::Compared(copies.into_iter().map(copy_to_wire).collect())
        }
        request => {
            change(shard, caller, request).await?;
            ClusterTold::Done
        }
    };
    Ok(Response::Cluster(Box::new(response)))
}

async fn change(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    request: ClusterAsk,
) -> Result<(), Rejection> {
    match request {
        ClusterAsk::AddVoter { broker } => {
            cluster::change_voters(shard, caller, VoterChange::Add(broker)).await
        }
        ClusterAsk::RemoveVoter { broker } => {
            cluster::change_voters(shard, caller, VoterChange::Remove(broker)).await
        }
        ClusterAsk::Cordon { broker, cordoned } => {
            cluster::cordon(shard, caller, broker, cordoned).await
        }
        ClusterAsk::Unregister { broker } => cluster::unregister(shard, caller, broker).await,
        ClusterAsk::Reassign { log, replicas } => {
            cluster::reassign(shard, caller, log, replicas).await
        }
        ClusterAsk::MoveReplica { log, directory } => {
            directories::move_replica(shard, caller, Ok(log), &directory).await
        }
        ClusterAsk::Pin { topic, pinned } => pins::set(shard, caller, topic, pinned).await,
        ClusterAsk::ElectPreferred { logs } => {
            let elected = cluster::elect(shard, caller, ElectionKind::Preferred, &logs).await;
            let is_not_needed =
                |rejection: &Rejection| rejection.code == ErrorCode::ElectionNotNeeded;
            let mut rejected = elected.into_iter().filter_map(Result::err);
            rejected
                .find(|rejection| !is_not_needed(rejection))
                .map_or(Ok(()), Err)
        }
        ClusterAsk::Describe | ClusterAsk::Voters | ClusterAsk::Compare => Ok(()),
    }
}

fn copy_to_wire((broker, summary): (BrokerId, Option<MetadataSummary>)) -> MetadataCopy {
    let state = summary.map(|it| CopyState {
        founding: (it.claim.founding)
            .filter(|_| it.claim.is_committed)
            .map(|it| it.to_string()),
        applied: it.applied,
        fingerprint: it.fingerprint,
        topics: it.topics,
        brokers: it.brokers,
        has_leader: it.leader.is_some(),
    });
    MetadataCopy { broker, state }
}

fn quorum_to_wire(report: &QuorumReport) -> QuorumStanding {
    let member = |it: &MemberReport| MemberStanding {
        broker: it.id,
        votes: it.votes,
        matched: it.matched,
        silent_ms: it.silent_ms,
        alive: it.silent_ms <= VOTER_ALIVE_MS,
    };
    QuorumStanding {
        leader: report.leader,
        term: report.term,
        committed: report.commit,
        // The leader matches its own log, so the maximum is its last index.
        last: report
            .members
            .iter()
            .map(|it| it.matched)
            .max()
            .unwrap_or(0),
        members: report.members.iter().map(member).collect(),
    }
}

async fn describe(shard: &Shard, status: &ControllerStatus) -> ClusterDescription {
    let cluster = shard.metadata().cluster().clone();
    let quorum = &status.quorum;
    let lag = |id: BrokerId| {
        let peer = quorum.peers.iter().find(|peer| peer.id == id);
        peer.map(|peer| quorum.last.0.saturating_sub(peer.matched.0))
    };
    let member = |votes| {
        move |id: &BrokerId| QuorumMember {
            broker: *id,
            votes,
            lag: match quorum.leader == Some(*id) {
                true => Some(0),
                false => lag(*id),
            },
        }
    };
    let membership = &quorum.membership;
    let voters = membership.voters.iter().map(member(true));
    let learners = membership.learners.iter().map(member(false));
    let (partitions, unhealthy) = partition_health(shard, &cluster).await;
    let mut brokers = broker_statuses(&cluster, &cluster_summary(shard, &cluster).await);
    if shard.check_joined().is_err() {
        // The image is from an earlier broker epoch, in which this broker was active.
        let local = brokers.iter_mut().find(|it| it.info.id == shard.broker());
        local
            .into_iter()
            .for_each(|it| it.mode = BrokerMode::Fenced);
    }
    ClusterDescription {
        cluster_id: shard.cluster_id().to_owned(),
        broker: shard.broker(),
        controller: quorum.leader,
        term: quorum.term.0,
        committed: quorum.commit.0,
        quorum: voters.chain(learners).collect(),
        feature_level: cluster.feature_level(),
        brokers,
        partitions,
        troubled: unhealthy,
    }
}

fn broker_statuses(cluster: &Cluster, summary: &ClusterSummary) -> Vec<BrokerStanding> {
    let counts_of = |id| summary.brokers.get(&id).copied().unwrap_or_default();
    cluster
        .brokers()
        .map(|broker| BrokerStanding {
            info: broker_to_wire(broker),
            mode: match broker.state {
                BrokerState::Fenced => BrokerMode::Fenced,
                BrokerState::Active => BrokerMode::Active,
                BrokerState::ShuttingDown => BrokerMode::ShuttingDown,
            },
            cordoned: broker.cordoned,
            epoch: broker.epoch,
            leaders: counts_of(broker.id).0,
            replicas: counts_of(broker.id).1,
        })
        .collect()
}

async fn partition_health(
    shard: &Shard,
    cluster: &Cluster,
) -> (PartitionCounts, Vec<TroubledPartition>) {
    let mut pace = shard.pace();
    let mut counts = PartitionCounts::default();
    let mut unhealthy = Vec::new();
    for topic in cluster.topics() {
        let min = cluster.min_in_sync(topic);
        for (log, partition) in topic.logs() {
            pace.step().await;
            let problem = count_partition(partition, min, &mut counts);
            if let Some(problem) = problem.filter(|_| unhealthy.len() < MAX_TROUBLED_PARTITIONS) {
                unhealthy.push(partition_to_wire(topic, log, partition, problem));
            }
        }
    }
    (counts, unhealthy)
}

fn partition_to_wire(
    topic: &ClusterTopic,
    log: LogId,
    partition: &Partition,
    problem: Trouble,
) -> TroubledPartition {
    TroubledPartition {
        topic: topic.name.to_string(),
        partition: log.partition,
        leader: partition.leader,
        replicas: partition.replicas.clone(),
        in_sync: partition.in_sync.clone(),
        trouble: problem,
    }
}
