//! Sends and handles the requests that describe and read another broker's logs.

use std::ops::RangeInclusive;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_lite::future::{BoxedLocal, or};
use millrace_macros::boxed;
use millrace_model::{
    BrokerId, ErrorCode, GapCause, LeaderEpoch, LogId, MAX_FRAME_LEN, ShardCount, ShardId, sort,
};
use millrace_replication::Rejection;
use millrace_replication::cluster::{BrokerState, Cluster, DiskFault};
use millrace_replication::partition::OtherLog;
use millrace_runtime::sleep;
use millrace_shard::partition::{CopyResponse, OtherReplica, OtherReplicas, Restorer};
use millrace_shard::peers::unexpected_response;
use millrace_shard::shard::Shard;
use millrace_storage::{CopyRequest, CopyResult};
use millrace_wire::{
    LogDescription, LogRequest, LogResponse, LogState, MAX_MESSAGE_LEN, Request, Response,
};

use super::rebuild::LogRestorer;
use super::{bucket, scrubber, unverified_epochs};

/// A description comes from memory, while a read may have to search a segment.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(1);
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum bytes of frames in one response.
const MAX_RESPONSE_LEN: usize = MAX_MESSAGE_LEN / 2;

/// Handles an authorized request.
///
/// # Errors
/// The broker has not joined its cluster, or a log cannot be read.
#[boxed]
pub async fn respond(shard: &Rc<Shard>, request: LogRequest) -> Result<LogResponse, Rejection> {
    shard.check_joined()?;
    match request {
        LogRequest::Describe(logs) => {
            let owner = logs
                .first()
                .map_or(shard.id(), |(log, _)| shard.owner(*log));
            let describe = async move |owner: Rc<Shard>| {
                logs.into_iter()
                    .map(|(log, last)| state_of(&owner, log, last))
                    .collect()
            };
            shard.on(owner, describe).await.map(LogResponse::Described)
        }
        LogRequest::Read {
            log,
            from,
            to,
            anchor,
            skip,
        } => {
            let offsets = from..to;
            let copy = read_local(shard, log, CopyRequest { offsets, anchor }).await?;
            match copy.map_err(|gap| gap.cause) {
                Err(GapCause::Mismatch) => Err(Rejection::new(
                    ErrorCode::OffsetOutOfRange,
                    "the log starts later or has other epochs",
                )),
                Err(GapCause::DiskError) => Err(Rejection::new(
                    ErrorCode::KafkaStorageError,
                    "the log cannot be read",
                )),
                frames => Ok(frames_response(&frames.unwrap_or_default(), skip)),
            }
        }
        LogRequest::Find {
            log,
            from,
            to,
            anchor,
        } => {
            let offsets = from..to;
            let copy = read_local(shard, log, CopyRequest { offsets, anchor }).await?;
            Ok(copy.map_or_else(LogResponse::Gap, |frames| frames_response(&frames, 0)))
        }
        LogRequest::Scrub { start } => scrubber::progress(shard, start)
            .await
            .map(LogResponse::Scrub),
    }
}

fn state_of(shard: &Shard, log: LogId, last: Option<LeaderEpoch>) -> LogState {
    let Some(partition) = shard.open_partition(log) else {
        let is_offline = shard
            .directories()
            .of(log)
            .is_some_and(|it| !it.is_online() || it.is_stalled());
        return match is_offline
            || shard.partitions().has_failed(log)
            || !shard.metadata().has_replica(log)
        {
            true => LogState::Offline,
            false => LogState::Opening,
        };
    };
    if partition.repair().is_completing() {
        return LogState::Opening;
    }
    let (position, epochs) = partition.candidate().position();
    let shared = OtherLog::shared_end(&epochs, position.end, last);
    LogState::Open(LogDescription {
        start: position.log_start,
        end: position.end,
        last_epoch: position
            .last_epoch
            .or(partition.candidate().last_deleted_epoch()),
        shared: shared.map(|it| (it.epoch, it.start)),
        compacted_end: partition.log().compacted_end(),
        is_faulty: partition.is_faulty() || partition.repair().is_damaged_leader(),
    })
}

async fn read_local(
    shard: &Rc<Shard>,
    log: LogId,
    request: CopyRequest,
) -> Result<CopyResult, Rejection> {
    let read = async move |owner: Rc<Shard>| {
        let partition = owner.open_partition(log)?;
        let copy = partition.log().read_copy(&request).await;
        partition.repair().start_if_needed();
        Some(copy)
    };
    let copy = shard.on(shard.owner(log), read).await?;
    copy.ok_or_else(|| Rejection::new(ErrorCode::ReplicaNotAvailable, "the log is not open"))
}

fn frames_response(frames: &[u8], skip: u32) -> LogResponse {
    let rest = frames.get(skip as usize..).unwrap_or_default();
    LogResponse::Frames {
        len: u32::try_from(frames.len()).expect("a frame is below 4 GiB"),
        bytes: rest[..rest.len().min(MAX_RESPONSE_LEN)].to_vec(),
    }
}

/// Returns the shard that has a broker's replica, if it can be expected to respond.
pub(super) fn online_shard(cluster: &Cluster, broker: BrokerId, log: LogId) -> Option<ShardId> {
    let registration = cluster
        .broker(broker)
        .filter(|it| it.state != BrokerState::Fenced)?;
    let is_hung = cluster.disk_fault(broker) == Some(DiskFault::Hung);
    let shards = ShardCount::new(registration.shards)?;
    (!is_hung && !cluster.is_offline(log, broker)).then(|| log.shard(shards))
}

/// Describes logs that belong to one shard of a broker. Returns `None` for an earlier release.
pub(super) async fn describe(
    shard: &Shard,
    broker: BrokerId,
    logs: &[(LogId, Option<LeaderEpoch>)],
) -> Result<Option<Vec<LogState>>, Rejection> {
    let request = LogRequest::Describe(logs.to_vec());
    match send(shard, broker, logs[0].0, request, DESCRIBE_TIMEOUT).await {
        Ok(LogResponse::Described(states)) if states.len() == logs.len() => Ok(Some(states)),
        Ok(_) => Err(unexpected_response(broker, "it did not describe the logs")),
        Err(rejection) if rejection.code == ErrorCode::InvalidRequest => Ok(None),
        Err(rejection) => Err(rejection),
    }
}

/// Reads frames from a broker's replica. The caller must validate them.
///
/// An earlier release only has `Read`, which does not report where a gap ends. Its gaps are empty.
pub(super) async fn read(
    shard: &Shard,
    broker: BrokerId,
    log: LogId,
    request: CopyRequest,
) -> Result<CopyResult, Rejection> {
    let (from, to, anchor) = (request.offsets.start, request.offsets.end, request.anchor);
    let (mut part, mut frames) = (
        LogRequest::Find {
            log,
            from,
            to,
            anchor,
        },
        Vec::new(),
    );
    loop {
        let is_find = matches!(part, LogRequest::Find { .. });
        match send(shard, broker, log, part, READ_TIMEOUT).await {
            Ok(LogResponse::Gap(gap)) => return Ok(Err(gap)),
            Ok(LogResponse::Frames { len: 0, .. }) if frames.is_empty() => {
                return Ok(Err(GapCause::Missing.until(from)));
            }
            Ok(LogResponse::Frames { len, bytes })
                if len as usize <= MAX_FRAME_LEN && !bytes.is_empty() =>
            {
                frames.extend_from_slice(&bytes);
                if frames.len() >= len as usize {
                    return Ok(Ok(frames));
                }
            }
            Ok(_) => return Err(unexpected_response(broker, "it did not send frames")),
            Err(rejection) => match rejection.code {
                ErrorCode::InvalidRequest if is_find => {}
                ErrorCode::OffsetOutOfRange => return Ok(Err(GapCause::Mismatch.until(from))),
                ErrorCode::KafkaStorageError => return Ok(Err(GapCause::DiskError.until(from))),
                _ => return Err(rejection),
            },
        }
        let skip = u32::try_from(frames.len()).expect("a frame is below 4 GiB");
        part = LogRequest::Read {
            log,
            from,
            to,
            anchor,
            skip,
        };
    }
}

/// Sends a request to the shard that has `log`.
async fn send(
    shard: &Shard,
    broker: BrokerId,
    log: LogId,
    request: LogRequest,
    timeout: Duration,
) -> Result<LogResponse, Rejection> {
    let unavailable = || {
        Rejection::new(
            ErrorCode::BrokerNotAvailable,
            format!("broker {broker} does not respond"),
        )
    };
    let owner = online_shard(&shard.metadata().cluster(), broker, log);
    let (peers, owner) = shard.peers().zip(owner).ok_or_else(unavailable)?;
    let request = Request::Logs(Box::new(request));
    let expired = async {
        sleep(timeout).await;
        Err(unavailable())
    };
    match or(peers.call(broker, owner, &request), expired).await? {
        Response::Logs(response) => Ok(*response),
        _ => Err(unexpected_response(
            broker,
            "its response is not about logs",
        )),
    }
}

/// Gives a shard's partitions access to their other replicas.
pub(crate) struct PeerReplicas(pub(crate) Weak<Shard>);

impl OtherReplicas for PeerReplicas {
    fn of(&self, log: LogId) -> Vec<OtherReplica> {
        let Some(shard) = self.0.upgrade() else {
            return Vec::new();
        };
        let mut state = shard.metadata().partition(log).unwrap_or_default();
        state.replicas.retain(|it| *it != shard.broker());
        sort::by_key(&mut state.replicas, |it| {
            (
                state.leader != Some(*it),
                !state.in_sync.contains(it),
                !state.eligible.contains(it),
            )
        });
        let replica = |broker| OtherReplica {
            broker,
            is_leader: state.leader == Some(broker),
            is_complete: state.in_sync.contains(&broker) || state.eligible.contains(&broker),
            is_online: online_shard(&shard.metadata().cluster(), broker, log).is_some(),
        };
        state.replicas.into_iter().map(replica).collect()
    }

    fn read(&self, broker: BrokerId, log: LogId, request: CopyRequest) -> CopyResponse {
        let shard = self.0.upgrade().ok_or_else(stopped);
        Box::pin(async move { read(&*shard?, broker, log, request).await })
    }

    fn describe(&self, broker: BrokerId, log: LogId) -> BoxedLocal<Option<LogDescription>> {
        let shard = self.0.upgrade();
        Box::pin(async move {
            match describe(&*shard?, broker, &[(log, None)]).await.ok()??[0] {
                LogState::Open(log) => Some(log),
                _ => None,
            }
        })
    }

    fn read_bucket(&self, log: LogId, request: CopyRequest) -> CopyResponse {
        let shard = self.0.upgrade().ok_or_else(stopped);
        Box::pin(async move { bucket::read(&*shard?, log, &request).await })
    }

    fn may_have_lost(&self, log: LogId, epochs: &RangeInclusive<LeaderEpoch>) -> bool {
        let shard = self.0.upgrade();
        shard.is_some_and(|it| unverified_epochs::covers(&it.metadata().cluster(), log, epochs))
    }

    fn accepts_loss(&self, log: LogId) -> bool {
        self.0.upgrade().is_some_and(|shard| {
            let cluster = shard.metadata().cluster();
            cluster
                .topic(log.topic)
                .is_some_and(|it| cluster.allows_unclean_leader(it))
        })
    }

    fn restorer(self: Rc<Self>) -> Box<dyn Restorer> {
        Box::new(LogRestorer::new(self))
    }
}

fn stopped() -> Rejection {
    Rejection::new(ErrorCode::BrokerNotAvailable, "the shard has stopped")
}
