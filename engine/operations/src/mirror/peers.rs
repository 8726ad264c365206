//! Queries to this cluster's partition leaders, group coordinators and supervisor.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_console::mirror::{GroupCopy, Verification};
use millrace_model::{BrokerId, ErrorCode, LogId, Offset, ShardId};
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_services::mirror::mirrored_end;
use millrace_shard::join;
use millrace_shard::partition::high_watermark_unknown;
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::ServiceFuture;
use millrace_wire::InterBrokerApi;
use serde::{Deserialize, Serialize};

use super::definition::MirrorTopic;
use super::groups::{self, GroupOffsets, GroupRound, RetainedOffsets};
use super::supervisor::{GroupsRequest, Supervision, Supervisor};
use super::{Mirrors, expiry, failure, verify};
use crate::coordinator::groups::share::peer::{PeerLog, by_leader};
use crate::inter_broker::{self, TypedRequest};
use crate::operations::Caller;
use crate::operations::owners::{call_owner, call_owners};

/// Timeout for a query, which may wait for a source.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout for a copy of all groups, which also waits for the one that is running.
const GROUPS_TIMEOUT: Duration = Duration::from_secs(300);

/// Timeout for a query about positions, and the number of concurrent ones.
const POSITIONS_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_QUERIES: usize = 16;

/// A query to one broker. The broker that sends it has authorized its client.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum PeerQuery {
    /// To the partitions' leader.
    Positions(Vec<PeerLog>),
    /// To the partition's leader, with the first offset.
    Verify(PeerLog, u64),
    /// To the group's coordinator.
    CopyOffsets(GroupOffsets),
    /// To the supervisor, with the name of the mirror.
    Supervision(String),
    /// To the supervisor.
    CopyGroups(GroupsRequest),
}

impl TypedRequest for PeerQuery {
    type Response = PeerResponse;

    const API: InterBrokerApi = InterBrokerApi::Mirror;
    /// The code of [`failure`], which clients do not retry.
    const TIMEOUT_CODE: ErrorCode = ErrorCode::PolicyViolation;

    fn timeout(&self) -> Duration {
        match self {
            Self::CopyGroups(_) => GROUPS_TIMEOUT,
            _ => TIMEOUT,
        }
    }

    fn serve(self, shard: &Rc<Shard>) -> ServiceFuture<'_, Result<PeerResponse, Rejection>> {
        Box::pin(serve(shard, self))
    }
}

/// The response to a [`PeerQuery`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum PeerResponse {
    Positions(Vec<Result<Position, String>>),
    Verification(Verification),
    /// The number of offsets that were not replaced.
    Kept(usize),
    /// Replaces `Kept` if the sender understands it.
    Outdated(RetainedOffsets),
    Supervision(Box<Supervision>),
    /// The result for each group, and the problems of the listing.
    Groups((Vec<GroupCopy>, Vec<String>)),
    /// Replaces `Groups` if the sender understands it.
    GroupRound(Box<GroupRound>),
}

/// The state of a partition at its leader.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) start: u64,
    /// The end of the committed records.
    pub(super) committed: u64,
    /// The end of the committed records that came from the source.
    pub(super) copied: u64,
    /// Whether all records are committed and no transaction is open.
    pub(super) is_settled: bool,
    pub(super) is_sealed: bool,
    pub(super) is_unverified: bool,
    pub(super) lag_ms: u64,
    #[serde(default)]
    pub(super) is_first_copy: bool,
    pub(super) lost: u64,
    /// The time since this leader has last copied a batch.
    #[serde(default)]
    pub(super) idle_ms: Option<u64>,
    /// The offset below which `retention.bytes` would delete records.
    #[serde(default)]
    pub(super) size_cutoff: u64,
    pub(super) problem: Option<String>,
}

/// The position of each partition, or why it is unknown.
pub(super) type Positions = BTreeMap<LogId, Result<Position, String>>;

pub(super) async fn serve(shard: &Rc<Shard>, query: PeerQuery) -> Result<PeerResponse, Rejection> {
    Ok(match query {
        PeerQuery::Positions(logs) => {
            let logs = logs.into_iter().map(|it| (it.into(), ())).collect();
            let results = call_owners(shard, logs, |shard, log, ()| position(shard, log)).await;
            PeerResponse::Positions(
                results
                    .into_iter()
                    .map(|it| it.map_err(|it| it.message))
                    .collect(),
            )
        }
        PeerQuery::Verify(partition, from) => {
            let log = partition.into();
            let compare = move |shard| Box::pin(verify::compare_part(shard, log, Offset(from)));
            PeerResponse::Verification(call_owner(shard, log, compare).await?)
        }
        PeerQuery::CopyOffsets(offsets) if offsets.counts_outdated => {
            PeerResponse::Outdated(groups::store(shard, offsets).await?)
        }
        PeerQuery::CopyOffsets(offsets) => {
            PeerResponse::Kept(groups::store(shard, offsets).await?.count)
        }
        PeerQuery::CopyGroups(request) => {
            let wants_round = request.wants_round;
            let copy = move |shard| -> ServiceFuture<'static, _> {
                Box::pin(Supervisor::copy_groups(shard, request))
            };
            let round: GroupRound = shard.on(ShardId(0), copy).await??;
            match wants_round {
                true => PeerResponse::GroupRound(Box::new(round)),
                false => PeerResponse::Groups((round.copies, round.problems)),
            }
        }
        PeerQuery::Supervision(name) => {
            let read = async move |it: Rc<Shard>| it.service::<Mirrors>().supervisor.report(&name);
            PeerResponse::Supervision(Box::new(shard.on(ShardId(0), read).await?))
        }
    })
}

pub(super) async fn call(
    shard: &Rc<Shard>,
    broker: Option<BrokerId>,
    query: PeerQuery,
) -> Result<PeerResponse, Rejection> {
    let no_leader = || Rejection::new(ErrorCode::LeaderNotAvailable, "the partition has no leader");
    inter_broker::call(shard, broker.ok_or_else(no_leader)?, query).await
}

pub(super) fn as_broker(shard: &Shard) -> Caller<'_> {
    Caller::of_broker(shard.broker(), shard.audit())
}

pub(super) fn unexpected() -> Rejection {
    failure("another broker has sent an unexpected response")
}

/// Returns the positions of all partitions of `topics`.
pub(super) async fn positions_of(shard: &Rc<Shard>, topics: &[MirrorTopic]) -> Positions {
    let logs = topics.iter().flat_map(|it| it.topic.logs());
    positions(shard, logs.map(|(log, _)| log).collect()).await
}

pub(super) async fn positions(shard: &Rc<Shard>, logs: Vec<LogId>) -> Positions {
    let query = async |(leader, logs): (Option<BrokerId>, Vec<LogId>)| {
        let query = PeerQuery::Positions(logs.iter().copied().map(PeerLog::from).collect());
        let timed_out = async {
            sleep(POSITIONS_TIMEOUT).await;
            Err(failure("the partition's leader does not respond"))
        };
        let results = match or(call(shard, leader, query), timed_out).await {
            Ok(PeerResponse::Positions(results)) if results.len() == logs.len() => results,
            other => vec![Err(other.err().unwrap_or_else(unexpected).message); logs.len()],
        };
        logs.into_iter().zip(results)
    };
    let queries = by_leader(shard, logs, |log| *log).into_iter().map(query);
    join::all(queries, CONCURRENT_QUERIES)
        .await
        .into_iter()
        .flatten()
        .collect()
}

async fn position(shard: Rc<Shard>, log: LogId) -> Result<Position, Rejection> {
    let partition = shard.partition(log).await?;
    partition.check_leader()?;
    let committed = partition.visible_end().ok_or_else(high_watermark_unknown)?;
    let mut position = Position {
        start: partition.log_start().0,
        committed: committed.0,
        copied: mirrored_end(&partition).min(committed).0,
        is_settled: partition.stable_end() == partition.log().accepted_end(),
        size_cutoff: expiry::size_cutoff(&shard, &partition).map_or(0, |it| it.0),
        ..Position::default()
    };
    if let Some(copy) = shard.service::<Mirrors>().copies.borrow().get(&log) {
        position.is_sealed = copy.is_sealed.get();
        position.is_unverified = copy.is_unverified.get();
        position.lag_ms = copy.lag().ms;
        position.is_first_copy = copy.is_initial_copy();
        position.lost = copy.lost.get();
        position.idle_ms = copy.idle_ms();
        position.problem = copy.problem().map(|(_, message)| message);
    }
    Ok(position)
}
