//! The requests between brokers about share groups. The sender has authorized its client.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use millrace_groups::share::{STATE_CHANGE_TIMEOUT_MS, ShareOperation, StartOffset};
use millrace_groups::{self as groups, Client};
use millrace_model::{BrokerId, ErrorCode, LogId, Offset, PartitionId, Timestamp, TopicId};
use millrace_replication::Rejection;
use millrace_shard::peers::unexpected_response;
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::ServiceFuture;
use millrace_wire::InterBrokerApi;
use serde::{Deserialize, Serialize};

use crate::coordinator::groups::Groups;
use crate::inter_broker::{TypedRequest, call};
use crate::queues::{self, StateChange, StateEpoch, Statistics};

/// Maximum partitions in one message to a leader.
pub(super) const MAX_PARTITIONS: usize = 500;

/// Maximum concurrent messages of one group or request.
pub(crate) const MAX_MESSAGES: usize = 64;

/// Timeout for a leader, which waits at most 5 s for a commit.
const LEADER_TIMEOUT: Duration = Duration::from_secs(6);

/// Timeout for a coordinator, which may have to load before it waits for the leaders.
const COORDINATOR_TIMEOUT: Duration = Duration::from_millis(STATE_CHANGE_TIMEOUT_MS as u64 + 6_000);

/// A group ID and a request about that group.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ShareRequest(String, PeerRequest);

impl TypedRequest for ShareRequest {
    type Response = PeerResponse;

    const API: InterBrokerApi = InterBrokerApi::ShareGroup;
    const USES_RELAY: bool = true;

    fn timeout(&self) -> Duration {
        match self.1 {
            PeerRequest::ChangeState(_) | PeerRequest::Statistics(_) => LEADER_TIMEOUT,
            PeerRequest::ListPartitions
            | PeerRequest::Reset(_)
            | PeerRequest::DeleteTopics(_)
            | PeerRequest::Restore(_) => COORDINATOR_TIMEOUT,
        }
    }

    fn serve(self, shard: &Rc<Shard>) -> ServiceFuture<'_, Result<PeerResponse, Rejection>> {
        Box::pin(async move { serve(shard, &self.0, self.1).await })
    }
}

/// A request about one group.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    /// To a leader: changes with their state epochs. A change without a start is a deletion.
    ChangeState(Vec<(PeerLog, u64, Option<PeerStart>)>),
    /// To a leader.
    Statistics(Vec<PeerLog>),
    /// To the coordinator.
    ListPartitions,
    /// To the coordinator.
    Reset(Vec<(PeerLog, PeerStart)>),
    /// To the coordinator.
    DeleteTopics(Vec<[u8; 16]>),
    /// To the coordinator.
    Restore(Vec<PeerLog>),
}

/// A response, of which each request uses one field at most.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct PeerResponse {
    pub(crate) partitions: Vec<PeerLog>,
    /// The partitions to restore, with their state epochs.
    pub(super) restorable: Vec<(PeerLog, u64)>,
    /// A leader's result for each partition, with a code and message if it failed.
    results: Vec<Result<Option<Statistics>, (i16, String)>>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PeerLog([u8; 16], u32);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum PeerStart {
    Earliest,
    Latest,
    Timestamp(i64),
    Offset(u64),
    EndAt(i64),
}

impl From<StartOffset> for PeerStart {
    fn from(start: StartOffset) -> Self {
        match start {
            StartOffset::Earliest => Self::Earliest,
            StartOffset::Latest => Self::Latest,
            StartOffset::Timestamp(time) => Self::Timestamp(time.0),
            StartOffset::Offset(offset) => Self::Offset(offset.0),
            StartOffset::EndAt(time) => Self::EndAt(time.0),
        }
    }
}

impl From<PeerStart> for StartOffset {
    fn from(start: PeerStart) -> Self {
        match start {
            PeerStart::Earliest => Self::Earliest,
            PeerStart::Latest => Self::Latest,
            PeerStart::Timestamp(ms) => Self::Timestamp(Timestamp(ms)),
            PeerStart::Offset(offset) => Self::Offset(Offset(offset)),
            PeerStart::EndAt(ms) => Self::EndAt(Timestamp(ms)),
        }
    }
}

impl From<LogId> for PeerLog {
    fn from(log: LogId) -> Self {
        Self(log.topic.0, log.partition.0)
    }
}

impl From<PeerLog> for LogId {
    fn from(PeerLog(topic, partition): PeerLog) -> Self {
        Self {
            topic: TopicId(topic),
            partition: PartitionId(partition),
        }
    }
}

/// Splits items into one list for each message, with the leader of their partitions.
pub(crate) fn by_leader<T: Clone>(
    shard: &Shard,
    items: Vec<T>,
    log: impl Fn(&T) -> LogId,
) -> Vec<(Option<BrokerId>, Vec<T>)> {
    let cluster = shard.metadata().cluster();
    let mut lists: BTreeMap<_, Vec<T>> = BTreeMap::new();
    for item in items {
        let leader = cluster.partition(log(&item)).and_then(|it| it.leader);
        lists.entry(leader).or_default().push(item);
    }
    let lists = lists.iter();
    lists
        .flat_map(|(leader, items)| {
            items
                .chunks(MAX_PARTITIONS)
                .map(|chunk| (*leader, chunk.to_vec()))
        })
        .collect()
}

/// Sends a request about `count` partitions to their leader, and returns a result for each.
pub(crate) async fn call_leader(
    shard: &Rc<Shard>,
    leader: Option<BrokerId>,
    group: &str,
    request: PeerRequest,
    count: usize,
) -> Vec<Result<Option<Statistics>, Rejection>> {
    let rejection = match leader {
        None => Rejection::new(
            ErrorCode::LeaderNotAvailable,
            "the partition currently has no leader",
        ),
        Some(leader) => match call(shard, leader, ShareRequest(group.to_owned(), request)).await {
            Ok(response) if response.results.len() == count => {
                let rejection = |(code, message): (i16, String)| {
                    Rejection::new(ErrorCode::from_i16(code), message)
                };
                return response
                    .results
                    .into_iter()
                    .map(|it| it.map_err(rejection))
                    .collect();
            }
            Ok(_) => unexpected_response(leader, "it returned the wrong number of results"),
            Err(rejection) => rejection,
        },
    };
    vec![Err(rejection); count]
}

/// Sends a request to the group's coordinator.
pub(crate) async fn call_coordinator(
    shard: &Rc<Shard>,
    group: &str,
    request: PeerRequest,
) -> Result<PeerResponse, Rejection> {
    let coordinator = Groups::of(shard).coordinator_of(group).await?;
    let response = call(shard, coordinator, ShareRequest(group.to_owned(), request)).await;
    response.map_err(|rejection| match rejection.code {
        ErrorCode::BrokerNotAvailable => {
            Rejection::new(ErrorCode::CoordinatorNotAvailable, rejection.message)
        }
        _ => rejection,
    })
}

async fn serve(
    shard: &Rc<Shard>,
    group: &str,
    request: PeerRequest,
) -> Result<PeerResponse, Rejection> {
    let operation = match request {
        PeerRequest::ChangeState(changes) => {
            let changes = changes
                .into_iter()
                .map(|(log, epoch, start)| (log.into(), StateEpoch(epoch), state_change(start)));
            let results = queues::change_state(shard, group, changes.collect()).await;
            return Ok(leader_response(
                results.into_iter().map(|it| it.map(|()| None)),
            ));
        }
        PeerRequest::Statistics(logs) => {
            let logs = logs.into_iter().map(LogId::from).collect();
            return Ok(leader_response(
                queues::statistics(shard, group, logs).await.into_iter(),
            ));
        }
        PeerRequest::Restore(logs) => {
            ShareOperation::Restore(logs.into_iter().map(LogId::from).collect())
        }
        PeerRequest::ListPartitions => ShareOperation::ListPartitions,
        PeerRequest::Reset(starts) => ShareOperation::Reset(
            starts
                .into_iter()
                .map(|(log, start)| (log.into(), start.into()))
                .collect(),
        ),
        PeerRequest::DeleteTopics(topics) => {
            ShareOperation::DeleteTopics(topics.into_iter().map(TopicId).collect())
        }
    };
    let request = groups::Request::Share {
        group: group.to_owned(),
        operation,
    };
    match Groups::of(shard).call(Client::default(), request).await {
        groups::Response::Failed(failure) => Err(Rejection::new(
            failure.code,
            failure.message.unwrap_or_default(),
        )),
        groups::Response::SharePartitions(logs) => Ok(PeerResponse {
            partitions: logs.into_iter().map(PeerLog::from).collect(),
            ..PeerResponse::default()
        }),
        groups::Response::ShareChanges(changes) => Ok(PeerResponse {
            restorable: changes
                .iter()
                .map(|it| (it.log.into(), it.state_epoch))
                .collect(),
            ..PeerResponse::default()
        }),
        _ => Ok(PeerResponse::default()),
    }
}

fn leader_response(
    results: impl Iterator<Item = Result<Option<Statistics>, Rejection>>,
) -> PeerResponse {
    let results = results.map(|result| result.map_err(|it| (it.code as i16, it.message)));
    PeerResponse {
        results: results.collect(),
        ..PeerResponse::default()
    }
}

fn state_change(start: Option<PeerStart>) -> StateChange {
    start.map_or(StateChange::Delete, |it| StateChange::Initialize(it.into()))
}
