//! Clients that behave as applications do: producers that partition and batch single records, and
//! consumer groups. They run in this process or on workers.
//!
//! | file | purpose |
//! | --- | --- |
//! | `plan` | the load, as it is sent to a worker |
//! | `settings` | the settings of a topic's producers and of a group |
//! | `source` | the schedule, keys and values of a producer's records |
//! | `ledger` | the accounting of every record |
//! | `kafka`, `native` | the clients of each protocol |
//! | `node` | the clients of one process |
//! | `fleet` | all nodes of a run |
//! | `phases` | the decisions about backlog and the end of the run, without I/O |
//! | `activity` | the part of the report that only these clients have |

mod activity;
mod fleet;
mod kafka;
mod ledger;
mod native;
pub(crate) mod node;
mod phases;
mod plan;
mod settings;
mod source;
mod threads;
mod timer;
mod unordered;

use std::sync::Arc;
use std::time::{Duration, Instant};

pub use activity::{Activity, Backlog, Events, WorkerReport};
pub(crate) use node::STILL_WAITING;
pub(crate) use plan::Plan;
pub(crate) use settings::{Commits, FetchWait, ProducerSettings};
pub(crate) use source::{MARK_LEN, MAX_VALUE_LEN, MAX_ZIPF_KEYS, mark};

use self::fleet::Fleet;
use self::node::{Control, Outcome};
use self::phases::Phases;
use crate::measure::ClientResults;
use crate::options::{AcksOption, Kind, Load, StartFrom};
use crate::progress::{LiveCounters, Progress};
use crate::report::Measurements;
use crate::target::{BenchTopics, Target};
use crate::usage::Usage;
use crate::{BenchError, interrupt, produce};

/// The interval at which the nodes are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Timeout for the first assignment of all partitions.
const JOIN_TIMEOUT: Duration = Duration::from_secs(120);

/// Timeout for a request after the run, in case the broker has died.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a load with application clients.
///
/// # Errors
/// A broker or worker is unreachable, or rejects the load.
pub async fn run(kind: Kind, load: &Load) -> Result<Measurements, BenchError> {
    let target = Target::open(load).await?;
    let measured = run_on(&target, kind, load).await?;
    Ok(crate::context::close(target, measured).await)
}

/// Runs the load, and deletes the topics and groups that it created.
pub(crate) async fn run_on(
    target: &Target,
    kind: Kind,
    load: &Load,
) -> Result<Measurements, BenchError> {
    let mut fleet = Fleet::connect(load).await?;
    interrupt::set_measuring(true);
    let topics = target.topics(load).await?;
    let mut failures = Vec::new();
    let measured = async {
        let plan = Plan::new(target, &topics, kind, load).await?;
        let run = Run {
            target,
            topics: &topics,
            load,
            plan: &plan,
        };
        let measured = run.measure(&mut fleet).await;
        if measured.is_err() {
            // Only empty groups can be deleted.
            fleet.finish().await;
        }
        let groups = plan.group_names().map(|(group, _)| group).collect();
        let delete = |group: String| async move { target.delete_group(&group).await };
        if let Err((undeleted, error)) =
            crate::cleanup::delete_each(groups, REQUEST_TIMEOUT, delete).await
        {
            failures.push(format!(
                "{} of the groups could not be deleted, first {}: {error}",
                undeleted.len(),
                undeleted[0]
            ));
        }
        measured
    };
    let mut measured = measured.await;
    failures.extend(
        target
            .delete(&topics)
            .await
            .err()
            .map(|error| error.to_string()),
    );
    interrupt::set_measuring(false);
    for failure in failures {
        match &mut measured {
            Ok(measured) => measured.results.error(failure),
            Err(_) => eprintln!("millrace-bench: {failure}"),
        }
    }
    measured
}

async fn with_timeout<T>(
    request: impl Future<Output = Result<T, BenchError>>,
) -> Result<T, BenchError> {
    let response = tokio::time::timeout(REQUEST_TIMEOUT, request).await;
    response.unwrap_or(Err(BenchError::TimedOut(
        "a request after the run timed out",
    )))
}

struct Run<'a> {
    target: &'a Target,
    topics: &'a BenchTopics,
    load: &'a Load,
    plan: &'a Plan,
}

impl Run<'_> {
    async fn measure(&self, fleet: &mut Fleet) -> Result<Measurements, BenchError> {
        let Self {
            target, load, plan, ..
        } = *self;
        let (meter, brokers) = (target.meter(load)?, target.brokers().await?);
        if let (None, false) = (&load.kafka, load.application.topic.is_empty()) {
            native::position_groups(target.client(), plan).await?;
        }
        fleet.prepare(plan, target.endpoint()).await?;
        self.await_assignment(fleet).await?;

        let (clock, mut window) = (fleet.start().await?, plan.window);
        let from = clock.at(window.from);
        let (metering, observation) = (meter.start(from), target.probe(load).start(from));
        let live = Arc::new(LiveCounters::default());
        let progress = Progress::start(
            clock,
            window,
            produce::goal(load),
            Arc::clone(&live),
            load.progress,
        );
        let mut phases = Phases::new(plan, load);
        while !phases.is_finished() {
            tokio::time::sleep(POLL_INTERVAL).await;
            let status = fleet.poll(phases.control).await;
            live.set(status.acked, status.delivered, status.lag());
            live.record_latency(status.slowest);
            if interrupt::is_signalled() {
                phases.stop(clock.now(), "interrupted before the end of the run");
            } else if fleet.check().is_err() || status.failure.is_some() {
                phases.stop(
                    clock.now(),
                    "the run ended early because a client or worker failed",
                );
            }
            phases.advance(clock.now(), &status);
        }
        drop(progress);
        let ran = clock.now().saturating_sub(window.from);

        let (usage, stages) = match clock.now() >= window.from {
            true => (metering.end().await, observation.end().await),
            false => (Ok(Usage::default()), None),
        };
        let mut outcome = fleet.finish().await;
        if fleet.check().is_ok() {
            self.classify_unconsumed(&mut outcome).await;
        }
        let Outcome {
            tally: mut results,
            events,
            ..
        } = outcome;
        results.record_unconsumed(plan.readers(), ran);
        self.check_brokers(&brokers, &mut results).await;
        phases
            .failure
            .iter()
            .for_each(|failure| results.error(failure));
        let usage = usage.unwrap_or_else(|error| {
            results.error(format!("cannot read the broker's resource usage: {error}"));
            Usage::default()
        });
        window.to = phases.control.end.map(|end| end.max(window.from));
        let wall = window.wall(if plan.producers.is_empty() {
            results.delivered.until
        } else {
            results.acked.until
        });
        let activity = Activity {
            window_seconds: window.to.map_or(wall, |to| to - window.from).as_secs_f64(),
            events,
            backlog: phases.backlog,
            workers: fleet.reports(),
        };
        Ok(Measurements {
            results,
            wall,
            usage,
            stages,
            start: clock.wall_time(window.from),
            activity: Some(activity),
            broker_settings: None,
        })
    }

    /// Waits until every group has spread all partitions over all of its members.
    async fn await_assignment(&self, fleet: &mut Fleet) -> Result<(), BenchError> {
        let deadline = Instant::now() + JOIN_TIMEOUT;
        loop {
            let status = fleet.poll(Control::default()).await;
            fleet.check()?;
            if let Some(failure) = status.failure {
                return Err(BenchError::Run(failure));
            }
            if self.plan.producers.is_empty() || status.membership == self.plan.full_membership() {
                return Ok(());
            }
            if interrupt::is_signalled() {
                return Err(BenchError::Interrupted);
            }
            if Instant::now() > deadline {
                return Err(BenchError::TimedOut(
                    "the groups were not assigned all partitions",
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Classifies the acknowledged records that were not consumed. They are lost only if every
    /// group has read to the end of every partition.
    async fn classify_unconsumed(&self, outcome: &mut Outcome) {
        let (plan, results) = (self.plan, &mut outcome.tally);
        let unconsumed = outcome.expected.saturating_sub(results.delivered.records);
        if unconsumed == 0 {
            return;
        }
        let ends = with_timeout(self.target.offsets(self.topics, StartFrom::Tail)).await;
        let is_read = ends.is_ok_and(|ends| {
            let mut groups = plan.group_names().zip(&outcome.positions);
            groups.all(|((_, topic), read)| {
                read.iter().zip(&ends[topic]).all(|(read, end)| read >= end)
            })
        });
        let is_guaranteed = (plan.topics.iter()).all(|it| it.producers.acks != AcksOption::None)
            && (plan.transaction().is_none() || outcome.is_complete);
        match is_read && is_guaranteed {
            true => results.lost.missing = unconsumed,
            false => results.lost.undelivered = unconsumed,
        }
    }

    /// Reports the brokers that have left the cluster, which retries would otherwise hide.
    async fn check_brokers(&self, before: &[i64], results: &mut ClientResults) {
        match with_timeout(self.target.brokers()).await {
            Ok(now) => {
                for broker in before.iter().filter(|broker| !now.contains(broker)) {
                    results.error(format!("broker {broker} left the cluster during the run"));
                }
            }
            Err(error) => results.error(format!("no broker responded after the run: {error}")),
        }
    }
}
