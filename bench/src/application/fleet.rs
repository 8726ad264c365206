//! The nodes of a run: this process, or the workers.

use std::time::{Duration, Instant};

use super::node::{Control, Node, Outcome, Share, Status};
use super::{Plan, WorkerReport};
use crate::BenchError;
use crate::endpoint::{Address, Endpoint};
use crate::options::Load;
use crate::window::Clock;
use crate::workers::{Command, Remote, shared_secret};

/// The time for the start command to reach all workers.
const START_DELAY: Duration = Duration::from_millis(300);

pub(super) struct Fleet {
    local: Option<Node>,
    workers: Vec<Remote>,
    /// The brokers, unless the broker is embedded.
    brokers: Option<Address>,
}

impl Fleet {
    pub(super) async fn connect(load: &Load) -> Result<Self, BenchError> {
        let mut workers = Vec::new();
        if let Some(file) = &load.application.secret_file {
            let secret = shared_secret(file)?;
            for address in &load.application.workers {
                workers.push(Remote::connect(address, &secret).await?);
            }
        }
        Ok(Self {
            local: None,
            workers,
            brokers: Address::for_load(load),
        })
    }

    pub(super) async fn prepare(
        &mut self,
        plan: &Plan,
        endpoint: &Endpoint,
    ) -> Result<(), BenchError> {
        let nodes = self.workers.len();
        let Some(brokers) = self.brokers.as_ref().filter(|_| nodes > 0) else {
            self.local =
                Some(Node::prepare(plan.clone(), Share { node: 0, nodes: 1 }, endpoint).await?);
            return Ok(());
        };
        for (node, worker) in self.workers.iter_mut().enumerate() {
            let command = Command::Prepare {
                plan: Box::new(plan.clone()),
                share: Share { node, nodes },
                brokers: brokers.clone(),
            };
            worker.send(&command).await;
        }
        self.await_acks().await
    }

    pub(super) async fn start(&mut self) -> Result<Clock, BenchError> {
        if let Some(node) = &mut self.local {
            let clock = Clock::start();
            node.start(clock);
            return Ok(clock);
        }
        for worker in &mut self.workers {
            worker.synchronize().await;
        }
        let epoch = Instant::now() + START_DELAY;
        for worker in &mut self.workers {
            let command = Command::Start(worker.time_at(epoch));
            worker.send(&command).await;
        }
        self.await_acks().await.map(|()| Clock::starting_at(epoch))
    }

    pub(super) async fn poll(&mut self, control: Control) -> Status {
        let mut sum = self
            .local
            .as_mut()
            .map(|node| node.poll(control))
            .unwrap_or_default();
        self.broadcast(&Command::Poll(control)).await;
        for worker in &mut self.workers {
            sum.add(&worker.receive().await.unwrap_or_default());
        }
        sum
    }

    /// Stops all clients, and adds up the results of the nodes that have not failed.
    pub(super) async fn finish(&mut self) -> Outcome {
        if let Some(node) = self.local.take() {
            return node.finish().await;
        }
        let mut sum = Outcome {
            is_complete: true,
            ..Outcome::default()
        };
        self.broadcast(&Command::Finish).await;
        for worker in &mut self.workers {
            let results: Option<(Outcome, Option<f64>)> = worker.receive().await;
            worker.measure_drift().await;
            match (results, &worker.report.failure) {
                (Some((outcome, cpu_seconds)), None) => {
                    worker.report.produced = outcome.tally.acked.records;
                    worker.report.consumed = outcome.tally.delivered.records;
                    worker.report.cpu_seconds = cpu_seconds;
                    sum.add(&outcome);
                }
                _ => sum
                    .tally
                    .error(format!("worker {} failed", worker.report.address)),
            }
        }
        sum
    }

    /// Returns the failure of the first worker that has failed.
    pub(super) fn check(&self) -> Result<(), BenchError> {
        for WorkerReport {
            address, failure, ..
        } in self.workers.iter().map(|worker| &worker.report)
        {
            if let Some(failure) = failure {
                return Err(BenchError::Run(format!("worker {address}: {failure}")));
            }
        }
        Ok(())
    }

    pub(super) fn reports(&self) -> Vec<WorkerReport> {
        self.workers
            .iter()
            .map(|worker| worker.report.clone())
            .collect()
    }

    async fn broadcast(&mut self, command: &Command) {
        for worker in &mut self.workers {
            worker.send(command).await;
        }
    }

    async fn await_acks(&mut self) -> Result<(), BenchError> {
        for worker in &mut self.workers {
            worker.receive::<()>().await;
        }
        self.check()
    }
}
