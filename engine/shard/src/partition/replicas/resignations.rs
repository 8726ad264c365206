//! Resigns the leadership of partitions whose logs have failed.
//!
//! Each resignation is retried until another in-sync replica takes over. While none is available,
//! the partition rejects writes, unless the broker restarts or an operator elects another leader. A
//! disk failure affects many logs, so one command is in flight at a time and batches all pending
//! resignations.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use millrace_model::{BrokerEpoch, ErrorCode, LeaderEpoch, LogId};
use millrace_net::task_watch::{Work, named};
use millrace_replication::cluster::{CommandResult, Resignation};
use millrace_runtime::{Class, sleep, spawn};

use super::proposals::Proposals;
use crate::partition::Partition;

/// Retry interval if the controller made no decision because it was unreachable or had no leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Retry interval if no other replica could lead. An in-sync replica may come back.
const NO_SUCCESSOR_RETRY: Duration = Duration::from_secs(5);

/// Maximum number of partitions in one command, about 30 KiB of the metadata log.
const PARTITIONS_PER_COMMAND: usize = 1000;

/// The shard's pending resignations.
pub(super) struct Resignations {
    proposals: Rc<Proposals>,
    pending: RefCell<BTreeMap<LogId, PendingResignation>>,
    is_running: Cell<bool>,
}

struct PendingResignation {
    partition: Weak<Partition>,
    epoch: LeaderEpoch,
    /// Time of the next attempt.
    at: Instant,
    /// Whether the lack of another leader has been logged.
    is_logged: bool,
}

impl Resignations {
    pub(super) fn new(proposals: Rc<Proposals>) -> Self {
        Self {
            proposals,
            pending: RefCell::default(),
            is_running: Cell::new(false),
        }
    }

    /// Queues the resignation of a partition's leadership in `epoch`.
    pub(super) fn add(
        self: &Rc<Self>,
        partition: &Weak<Partition>,
        log: LogId,
        epoch: LeaderEpoch,
        broker_epoch: BrokerEpoch,
    ) {
        let resignation = PendingResignation {
            partition: Weak::clone(partition),
            epoch,
            at: millrace_runtime::now(),
            is_logged: false,
        };
        self.pending.borrow_mut().insert(log, resignation);
        if self.is_running.replace(true) {
            return;
        }
        let resignations = Rc::clone(self);
        let running = async move { resignations.run(broker_epoch).await };
        spawn(Class::Foreground, named(Work::Foreground, running)).detach();
    }

    async fn run(&self, broker_epoch: BrokerEpoch) {
        loop {
            let batch = self.due();
            if self.pending.borrow().is_empty() {
                break;
            }
            if batch.is_empty() {
                sleep(RETRY_INTERVAL).await;
                continue;
            }
            match self.proposals.resign(broker_epoch, batch.clone()).await {
                Ok(CommandResult::Partitions(outcomes)) => {
                    for (resignation, outcome) in batch.iter().zip(outcomes) {
                        self.handle_decision(*resignation, outcome.code, broker_epoch);
                    }
                }
                // A newer incarnation is replacing this broker.
                Err(rejection) if rejection.code == ErrorCode::StaleBrokerEpoch => break,
                Ok(_) => sleep(RETRY_INTERVAL).await,
                Err(rejection) => {
                    millrace_log::warn!(refusal = %rejection, "cannot resign as leader of failed logs yet");
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
        self.is_running.set(false);
    }

    /// Drops obsolete resignations and returns those that are due.
    fn due(&self) -> Vec<Resignation> {
        let mut pending = self.pending.borrow_mut();
        pending.retain(|_, pending| {
            // Drop it if the partition is closed or has a newer leader epoch.
            let partition = pending.partition.upgrade();
            partition.is_some_and(|partition| partition.leader_epoch() == pending.epoch)
        });
        let resignation = |(log, pending): (&LogId, &PendingResignation)| Resignation {
            log: *log,
            leader_epoch: pending.epoch,
        };
        let now = millrace_runtime::now();
        pending
            .iter()
            .filter(|(_, pending)| pending.at <= now)
            .map(resignation)
            .take(PARTITIONS_PER_COMMAND)
            .collect()
    }

    fn handle_decision(
        &self,
        resignation: Resignation,
        code: ErrorCode,
        broker_epoch: BrokerEpoch,
    ) {
        let log = resignation.log;
        let mut pending = self.pending.borrow_mut();
        let entry = pending.get_mut(&log);
        let Some(entry) = entry.filter(|entry| entry.epoch == resignation.leader_epoch) else {
            return;
        };
        let partition = entry.partition.upgrade();
        let name = partition.as_ref().map(|partition| partition.name());
        if code != ErrorCode::EligibleLeadersNotAvailable {
            millrace_log::warn!(partition = name, ?code, "resigned as leader");
            pending.remove(&log);
            return;
        }
        if let Some(proposal) = partition
            .as_ref()
            .and_then(|it| it.repair().propose_successor(broker_epoch))
        {
            self.proposals.add(&entry.partition, log, proposal);
            entry.at = millrace_runtime::now() + RETRY_INTERVAL;
            return;
        }
        entry.at = millrace_runtime::now() + NO_SUCCESSOR_RETRY;
        if !std::mem::replace(&mut entry.is_logged, true) {
            millrace_log::error!(
                partition = name,
                "no other in-sync replica can become leader: writes are rejected until one returns or this broker restarts on a working disk"
            );
        }
    }
}
