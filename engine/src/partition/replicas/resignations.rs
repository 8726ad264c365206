//! Leaderships that this shard gives up because their logs have failed, on their way to the
//! controller.
//!
//! Each is asked for until another replica in sync leads. While there is none that is there, the partition stays as it is,
//! with writes refused, unless the broker starts again or a person elects another leader. A disk that fails takes many logs with it: one command is under way at
//! a time, for all that have failed when it is sent.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use millrace_model::{BrokerEpoch, ErrorCode, LeaderEpoch, LogId};
use millrace_net::task_watch::{Work, named};
use millrace_replication::cluster::{Answer, Resignation};
use millrace_runtime::{Class, sleep, spawn};

use super::proposals::Proposals;
use crate::partition::Partition;

/// Before the controller is asked again that did not decide: it was between two leaders, or out of reach.
const AGAIN: Duration = Duration::from_millis(500);

/// The same where it found nobody else who could lead: another replica in sync may come back.
const NOBODY_ELSE: Duration = Duration::from_secs(5);

/// Partitions in one command: some 30 KiB of the metadata's log.
const PARTITIONS_A_COMMAND: usize = 1000;

/// See the module's documentation.
pub(super) struct Resignations {
    proposals: Rc<Proposals>,
    wanted: RefCell<BTreeMap<LogId, PendingResignation>>,
    runs: Cell<bool>,
}

struct PendingResignation {
    partition: Weak<Partition>,
    epoch: LeaderEpoch,
    /// When it is asked for.
    at: Instant,
    /// The log has said that nobody else can lead.
    told: bool,
}

impl Resignations {
    pub(super) fn new(proposals: Rc<Proposals>) -> Self {
        Self {
            proposals,
            wanted: RefCell::default(),
            runs: Cell::new(false),
        }
    }

    /// Gives up leading a partition in this epoch. `broker_epoch` is the broker's.
    pub(super) fn add(
        self: &Rc<Self>,
        (partition, log): (&Weak<Partition>, LogId),
        epoch: LeaderEpoch,
        broker_epoch: BrokerEpoch,
    ) {
        let wanted = PendingResignation {
            partition: Weak::clone(partition),
            epoch,
            at: millrace_runtime::now(),
            told: false,
        };
        self.wanted.borrow_mut().insert(log, wanted);
        if self.runs.replace(true) {
            return;
        }
        let resignations = Rc::clone(self);
        let running = async move { resignations.run(broker_epoch).await };
        spawn(Class::Foreground, named(Work::Foreground, running)).detach();
    }

    async fn run(&self, broker_epoch: BrokerEpoch) {
        loop {
            let batch = self.due();
            if self.wanted.borrow().is_empty() {
                break;
            }
            if batch.is_empty() {
                sleep(AGAIN).await;
                continue;
            }
            match self.proposals.resign(broker_epoch, batch.clone()).await {
                Ok(Answer::Partitions(outcomes)) => {
                    for (resignation, outcome) in batch.iter().zip(outcomes) {
                        self.decided(*resignation, outcome.code);
                    }
                }
                // Another life of this broker has begun: it is being replaced.
                Err(refusal) if refusal.code == ErrorCode::StaleBrokerEpoch => break,
                Ok(_) => sleep(AGAIN).await,
                Err(refusal) => {
                    tracing::warn!(%refusal, "leaderships of failed logs are not given up yet");
                    sleep(AGAIN).await;
                }
            }
        }
        self.runs.set(false);
    }

    /// What is still to be given up.
    fn due(&self) -> Vec<Resignation> {
        let mut wanted = self.wanted.borrow_mut();
        wanted.retain(|_, wanted| {
            // It is closed, or the metadata has gone on.
            let partition = wanted.partition.upgrade();
            partition.is_some_and(|partition| partition.leader_epoch() == wanted.epoch)
        });
        let resignation = |(log, wanted): (&LogId, &PendingResignation)| Resignation {
            log: *log,
            leader_epoch: wanted.epoch,
        };
        let now = millrace_runtime::now();
        wanted
            .iter()
            .filter(|(_, wanted)| wanted.at <= now)
            .map(resignation)
            .take(PARTITIONS_A_COMMAND)
            .collect()
    }

    fn decided(&self, resignation: Resignation, code: ErrorCode) {
        let log = resignation.log;
        let mut all = self.wanted.borrow_mut();
        let wanted = all.get_mut(&log);
        let Some(wanted) = wanted.filter(|wanted| wanted.epoch == resignation.leader_epoch) else {
            return;
        };
        let partition = wanted.partition.upgrade();
        let name = partition.as_ref().map(|partition| partition.name());
        if code != ErrorCode::EligibleLeadersNotAvailable {
            tracing::warn!(partition = name, ?code, "gave up leading");
            all.remove(&log);
            return;
        }
        wanted.at = millrace_runtime::now() + NOBODY_ELSE;
        if !std::mem::replace(&mut wanted.told, true) {
            tracing::error!(
                partition = name,
                "no other replica in sync is there, so nobody can lead instead: writes are refused until one comes \
                 back, or this broker is started again on a disk that works"
            );
        }
    }
}
