//! Sends the in-sync sets that this shard's leaders propose to the controller, and delivers the
//! responses.
//!
//! One command is in flight at a time and batches the queued proposals, because a broker that fails
//! or returns affects many partitions at once.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::{Rc, Weak};

use millrace_model::{BrokerEpoch, BrokerId, ErrorCode, LogId};
use millrace_net::task_watch::{Work, named};
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    AlterPartition, Command, CommandResult, InSyncMember, LeaderRecovery, PartitionOutcome,
    Resignation,
};
use millrace_replication::partition::{
    AlterResponse, InSyncState, Input, LeaderInput, Proposal, ProposalId,
};
use millrace_runtime::{Class, fault_point, spawn};

use crate::partition::Partition;

/// Maximum number of partitions in one command, about 100 KiB of the metadata log.
const PARTITIONS_PER_COMMAND: usize = 1000;

/// The [`fault_point`] before proposals are sent.
#[allow(unreachable_pub, reason = "exported only to the simulator")]
pub const PROPOSAL: &str = "proposal";

/// The [`fault_point`] before the response is delivered to the partitions.
#[allow(unreachable_pub, reason = "exported only to the simulator")]
pub const RESPONSE_TO_PROPOSAL: &str = "answer to a proposal";

/// Submits a command to the controller.
pub(crate) type Propose =
    Box<dyn Fn(Command) -> Pin<Box<dyn Future<Output = Result<CommandResult, Rejection>>>>>;

/// The shard's queue of in-sync set proposals.
pub(super) struct Proposals {
    broker: BrokerId,
    propose: Propose,
    queue: RefCell<VecDeque<QueuedProposal>>,
    is_running: Cell<bool>,
}

struct QueuedProposal {
    partition: Weak<Partition>,
    log: LogId,
    /// This broker's epoch.
    broker_epoch: BrokerEpoch,
    proposal: Proposal,
}

impl Proposals {
    pub(super) fn new(broker: BrokerId, propose: Propose) -> Self {
        Self {
            broker,
            propose,
            queue: RefCell::default(),
            is_running: Cell::new(false),
        }
    }

    /// Asks the controller to move these leaderships to other replicas.
    pub(super) async fn resign(
        &self,
        epoch: BrokerEpoch,
        partitions: Vec<Resignation>,
    ) -> Result<CommandResult, Rejection> {
        let broker = self.broker;
        let command = Command::ResignLeaders {
            broker,
            epoch,
            partitions,
        };
        (self.propose)(command).await
    }

    /// Queues a proposal. The response is delivered to the partition.
    pub(super) fn add(
        self: &Rc<Self>,
        partition: &Weak<Partition>,
        log: LogId,
        proposal: Proposal,
    ) {
        let broker_epoch = proposal.in_sync.get(&self.broker).copied();
        self.queue.borrow_mut().push_back(QueuedProposal {
            partition: Weak::clone(partition),
            log,
            broker_epoch: broker_epoch.unwrap_or_default(),
            proposal,
        });
        if self.is_running.replace(true) {
            return;
        }
        let proposals = Rc::clone(self);
        let running = async move { proposals.run().await };
        spawn(Class::Foreground, named(Work::Foreground, running)).detach();
    }

    #[cfg(test)]
    pub(super) fn queued(&self) -> usize {
        self.queue.borrow().len()
    }

    async fn run(&self) {
        loop {
            let batch: Vec<_> = {
                let mut queue = self.queue.borrow_mut();
                let count = queue.len().min(PARTITIONS_PER_COMMAND);
                queue.drain(..count).collect()
            };
            let Some(first) = batch.first() else { break };
            let command = Command::AlterPartitions {
                broker: self.broker,
                epoch: first.broker_epoch,
                partitions: batch.iter().map(alter).collect(),
            };
            fault_point(PROPOSAL).await;
            let response = (self.propose)(command).await;
            fault_point(RESPONSE_TO_PROPOSAL).await;
            let mut outcomes = match response {
                Ok(CommandResult::Partitions(outcomes)) => outcomes.into_iter().map(Ok).collect(),
                Ok(_) => VecDeque::new(),
                Err(rejection) => {
                    millrace_log::debug!(refusal = %rejection, "cannot change the in-sync replicas");
                    batch.iter().map(|_| Err(rejection.code)).collect()
                }
            };
            for queued in batch {
                let outcome = outcomes.pop_front();
                let outcome = outcome.unwrap_or(Err(ErrorCode::UnknownServerError));
                notify(&queued, outcome);
            }
        }
        self.is_running.set(false);
    }
}

fn alter(queued: &QueuedProposal) -> AlterPartition {
    let proposal = &queued.proposal;
    let members = proposal.in_sync.iter();
    AlterPartition {
        log: queued.log,
        leader_epoch: proposal.leader_epoch,
        partition_epoch: proposal.partition_epoch,
        in_sync: members
            .map(|(&broker, &epoch)| InSyncMember { broker, epoch })
            .collect(),
        // Only a tiered log needs recovery, which precedes all proposals.
        recovery: LeaderRecovery::Recovered,
    }
}

fn notify(queued: &QueuedProposal, outcome: Result<PartitionOutcome, ErrorCode>) {
    // Each leadership numbers its proposals from 1, so a late response must not reach the next one.
    let proposed_in = Some(queued.proposal.leader_epoch);
    let partition = queued.partition.upgrade();
    let is_current = |partition: &Rc<Partition>| partition.leading_epoch() == proposed_in;
    let Some(partition) = partition.filter(is_current) else {
        return;
    };
    partition.handle_input(handle_response(queued.proposal.id, outcome));
}

fn handle_response(id: ProposalId, outcome: Result<PartitionOutcome, ErrorCode>) -> Input {
    let response = match outcome {
        Err(code) => AlterResponse::from_error(code),
        Ok(outcome) => match (outcome.code, outcome.partition) {
            (ErrorCode::None, Some(partition)) => AlterResponse::Committed(InSyncState {
                in_sync: partition.in_sync.into_iter().collect(),
                partition_epoch: partition.partition_epoch,
            }),
            (ErrorCode::None, None) => AlterResponse::Unknown,
            (code, _) => AlterResponse::from_error(code),
        },
    };
    Input::Leader(LeaderInput::ProposalResponse { id, response })
}
