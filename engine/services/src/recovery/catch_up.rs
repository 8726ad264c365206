//! Makes a candidate's log as complete as another replica's, or hands the leadership to that replica.
//!
//! Copying works for each log of a partition separately, so it also helps if no replica is best in
//! all of them. A handover is faster if much is missing.

use std::error::Error;
use std::rc::Rc;
use std::time::Duration;

use millrace_model::{BrokerId, EpochStart, ErrorCode, LeaderEpoch, LeaderEpochs, LogId, Offset};
use millrace_replication::cluster::{
    self, AlterPartition, Command, CommandResult, InSyncMember, LeaderRecovery, Resignation,
};
use millrace_replication::partition::{CandidateLog, CatchUp, OtherLog, Position};
use millrace_runtime::sleep;
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;
use millrace_storage::{CopyRequest, ReplicaRun};
use millrace_wire::LogDescription;

use super::requests::read;

/// A candidate that lacks more offsets than this hands over if it can.
const MAX_COPIED_OFFSETS: u64 = 10_000;

/// The leadership can return from a better replica because of a fault, but hardly this often.
const MAX_HANDOVERS: usize = 3;

/// The pause after a failed step.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// One of the candidate's logs.
#[derive(PartialEq, Eq)]
pub(super) struct OwnLog {
    pub(super) id: LogId,
    pub(super) position: Position,
    pub(super) epochs: LeaderEpochs,
    /// The epoch that the log reports to other candidates if all its records are deleted.
    pub(super) deleted_epoch: Option<LeaderEpoch>,
}

/// Another replica that has described its logs, in the order of the candidate's.
pub(super) struct PeerCandidate {
    broker: BrokerId,
    is_eligible: bool,
    logs: Vec<LogDescription>,
    /// How often the candidate has handed the leadership to it.
    handovers: usize,
}

/// The next step for one log.
pub(super) struct Plan {
    pub(super) broker: BrokerId,
    log: LogId,
    step: CatchUp,
    /// The end of the other log.
    end: Offset,
    /// Whether the other replica has all committed records that the candidate has.
    may_lead: bool,
}

pub(super) enum Outcome {
    /// The logs have to be compared again.
    CompareAgain,
    /// The candidate has resigned in favour of the other replica.
    HandedOver,
    /// The other replica can neither supply its further records nor lead.
    Unusable,
}

impl OwnLog {
    fn as_candidate(&self) -> CandidateLog<'_> {
        CandidateLog {
            position: self.position,
            epochs: &self.epochs,
            deleted_epoch: self.deleted_epoch,
        }
    }

    /// Returns whether the other log's offsets mean the same records as in this one.
    fn continues(&self, other: &LogDescription) -> bool {
        let mut epochs = self.epochs.clone();
        epochs.truncate_end(other.end);
        let is_prefix = other.end <= self.position.end && epochs.latest() == other.last_epoch;
        // A log that was reset has no epoch that could prove it.
        is_prefix && other.last_epoch.is_some()
    }
}

impl PeerCandidate {
    pub(super) fn new(
        broker: BrokerId,
        state: &cluster::Partition,
        logs: Vec<LogDescription>,
        handovers: usize,
    ) -> Self {
        let is_eligible = state.in_sync.contains(&broker) || state.eligible.contains(&broker);
        Self {
            broker,
            is_eligible,
            logs,
            handovers,
        }
    }

    /// Returns whether the replica should have all committed records.
    pub(super) fn is_witness(&self) -> bool {
        self.is_eligible && self.is_intact()
    }

    /// Returns the latest epoch in the replica's logs.
    pub(super) fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.logs.iter().filter_map(|it| it.last_epoch).max()
    }

    /// Returns a step if one of the replica's logs is better than that of the candidate for `epoch`.
    /// `peers` are the replicas that have responded.
    pub(super) fn plan(
        &self,
        local_logs: &[OwnLog],
        epoch: LeaderEpoch,
        peers: &[Self],
    ) -> Option<Plan> {
        let contains_all = self.contains_all(local_logs);
        let may_lead = self.is_witness() || self.is_intact() && contains_all;
        // Each replica may have a log that the other cannot copy. If the leadership keeps coming
        // back, the first such log decides.
        let mut may_hand_back = false;
        let mut logs = local_logs.iter().zip(&self.logs).enumerate();
        logs.find_map(|(index, (local_logs, other))| {
            let (view, end) = (self.view(other), local_logs.position.end);
            let may_hand_over =
                self.is_intact() && !(self.handovers >= MAX_HANDOVERS && may_hand_back);
            may_hand_back |= view.may_hand_back(local_logs.as_candidate());
            // Records of a later epoch mean that this broker has been replaced.
            if other.last_epoch >= Some(epoch) {
                return None;
            }
            let witnesses = peers.iter().filter(|it| it.is_witness());
            let starts = witnesses.map(|it| it.logs[index].start);
            let highest_start = starts.fold(local_logs.position.log_start, Offset::max);
            // A copy of compacted records may lack the tombstones of the candidate's keys.
            let is_far = other.end > end.plus(MAX_COPIED_OFFSETS) || other.compacted_end > end;
            let step = match view.catch_up(local_logs.as_candidate(), highest_start)? {
                CatchUp::Append if is_far && may_lead && contains_all => {
                    CatchUp::TransferLeadership
                }
                CatchUp::TransferLeadership if !may_hand_over => return None,
                step => step,
            };
            Some(Plan {
                broker: self.broker,
                log: local_logs.id,
                step,
                end: other.end,
                may_lead,
            })
        })
    }

    /// Returns whether one of this replica's logs ends in a later epoch, or later in the same one.
    pub(super) fn outranks(&self, local_logs: &[OwnLog]) -> bool {
        let mut logs = local_logs.iter().zip(&self.logs);
        logs.any(|(local, other)| {
            let last_epoch = local.position.last_epoch.or(local.deleted_epoch);
            (other.last_epoch, other.end) > (last_epoch, local.position.end)
        })
    }

    /// Returns whether each of the candidate's logs is a prefix of this replica's.
    pub(super) fn contains_all(&self, local_logs: &[OwnLog]) -> bool {
        local_logs
            .iter()
            .zip(&self.logs)
            .all(|(local_logs, other)| self.view(other).contains(local_logs.position))
    }

    /// Returns the candidate's logs whose start offset is below this replica's, with that offset.
    /// An older or damaged disk may have lost a deletion. A tiered log learns its start from the
    /// bucket instead.
    pub(super) fn later_starts(
        &self,
        shard: &Shard,
        local_logs: &[OwnLog],
    ) -> Vec<(LogId, Offset)> {
        let is_local =
            |it: Rc<Partition>| !it.log().settings().tiers() && !it.tier().has_remote_tier();
        local_logs
            .iter()
            .zip(&self.logs)
            .filter(|(local_logs, other)| {
                self.is_intact()
                    && other.start > local_logs.position.log_start
                    && local_logs.continues(other)
                    && shard.open_partition(local_logs.id).is_some_and(is_local)
            })
            .map(|(local_logs, other)| (local_logs.id, other.start))
            .collect()
    }

    fn is_intact(&self) -> bool {
        !self.logs.iter().any(|it| it.is_faulty)
    }

    fn view(&self, log: &LogDescription) -> OtherLog {
        OtherLog {
            position: Position {
                end: log.end,
                last_epoch: log.last_epoch,
                log_start: log.start,
            },
            shared: log.shared.map(|(epoch, start)| EpochStart { epoch, start }),
            is_eligible: self.is_witness(),
        }
    }
}

/// Carries out a plan that was made for the assignment `state`.
pub(super) async fn run(shard: &Shard, plan: &Plan, state: &cluster::Partition) -> Outcome {
    let Some(partition) = shard.open_partition(plan.log) else {
        return Outcome::CompareAgain;
    };
    let (name, from, step) = (
        partition.name(),
        partition.candidate().position().0.end,
        plan.step,
    );
    millrace_log::info!(partition = name, broker = %plan.broker, %from, to = %plan.end, ?step, "another replica has records that the elected leader lacks");
    let result = match step {
        CatchUp::Truncate(to) => match partition
            .candidate()
            .truncate_diverged(state.leader_epoch, to)
            .await
        {
            Err(_) => hand_over(shard, plan, state).await,
            Ok(()) => Ok(Outcome::CompareAgain),
        },
        CatchUp::TransferLeadership => hand_over(shard, plan, state).await,
        CatchUp::Append => match append(shard, &partition, plan, state.leader_epoch).await {
            // For example, this broker's disk is full.
            Ok(Outcome::Unusable) | Err(_) if plan.may_lead => hand_over(shard, plan, state).await,
            result => result,
        },
    };
    match result {
        Ok(outcome) => outcome,
        Err(error) => {
            millrace_log::warn!(partition = name, broker = %plan.broker, %error, "cannot catch up with another replica yet");
            sleep(RETRY_DELAY).await;
            Outcome::CompareAgain
        }
    }
}

/// Advances the start offsets of a candidate's logs, so that it serves no deleted record.
pub(super) async fn advance_starts(shard: &Shard, starts: Vec<(LogId, Offset)>) {
    for (log, start) in starts {
        if let Some(partition) = shard.open_partition(log)
            && partition.writer().set_log_start(start).await.is_err()
        {
            // A full disk must not keep the partition without a leader.
            partition.truncator().advance_start(start);
        }
    }
}

async fn append(
    shard: &Shard,
    partition: &Partition,
    plan: &Plan,
    epoch: LeaderEpoch,
) -> Result<Outcome, Box<dyn Error>> {
    while partition.candidate().is_ready(epoch) && partition.candidate().position().0.end < plan.end
    {
        let Position {
            end, last_epoch, ..
        } = partition.candidate().position().0;
        let request = CopyRequest {
            offsets: end..plan.end,
            anchor: end.0.checked_sub(1).map(Offset).zip(last_epoch),
        };
        let frames = match read(shard, plan.broker, plan.log, request).await {
            Ok(Ok(frames)) => frames,
            Ok(Err(_)) => return Ok(Outcome::Unusable),
            // A replica that does not respond must not be made the leader.
            Err(_) => {
                sleep(RETRY_DELAY).await;
                break;
            }
        };
        let is_contiguous = |run: &ReplicaRun| {
            !run.is_empty() && run.base() == end && run.epochs().iter().all(|it| it.epoch < epoch)
        };
        match ReplicaRun::check(plan.log, vec![frames.into()])
            .ok()
            .filter(is_contiguous)
        {
            Some(run) => partition.candidate().append_missing(epoch, &run).await?,
            None => return Ok(Outcome::Unusable),
        }
    }
    Ok(Outcome::CompareAgain)
}

/// Adds the other replica to the ISR, and resigns.
async fn hand_over(
    shard: &Shard,
    plan: &Plan,
    state: &cluster::Partition,
) -> Result<Outcome, Box<dyn Error>> {
    let (broker, epoch) = (shard.broker(), shard.broker_epoch()?);
    let (log, leader_epoch) = (plan.log.parent(), state.leader_epoch);
    if !state.in_sync.contains(&plan.broker) {
        let member = |&broker: &BrokerId| {
            let epoch = shard.metadata().cluster().broker(broker)?.epoch;
            Some(InSyncMember { broker, epoch })
        };
        let partitions = vec![AlterPartition {
            log,
            leader_epoch,
            partition_epoch: state.partition_epoch,
            in_sync: state
                .in_sync
                .iter()
                .chain([&plan.broker])
                .filter_map(member)
                .collect(),
            recovery: LeaderRecovery::Recovered,
        }];
        propose(
            shard,
            Command::AlterPartitions {
                broker,
                epoch,
                partitions,
            },
        )
        .await?;
    }
    let partitions = vec![Resignation { log, leader_epoch }];
    propose(
        shard,
        Command::ResignLeaders {
            broker,
            epoch,
            partitions,
        },
    )
    .await?;
    Ok(Outcome::HandedOver)
}

async fn propose(shard: &Shard, command: Command) -> Result<(), Box<dyn Error>> {
    let CommandResult::Partitions(outcomes) = shard.controller().propose(command).await? else {
        return Ok(());
    };
    match outcomes.iter().find(|it| it.code != ErrorCode::None) {
        Some(outcome) => Err(format!("the controller responded with {:?}", outcome.code).into()),
        None => Ok(()),
    }
}
