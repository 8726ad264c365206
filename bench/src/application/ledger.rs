//! The state that the clients of one process share, and the accounting of their records.
//!
//! **Invariant:** every measured record is counted once as acknowledged, unanswered or unsent.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

use super::node::{Control, Membership, Outcome, Status};
use super::source::{MARK_LEN, Record, key_weights};
use super::{Events, Plan};
use crate::measure::ClientResults;
use crate::options::{AcksOption, STAMP_LEN};
use crate::payload::stamp_of;
use crate::window::Clock;

/// What the clients are to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Consumers join their groups, and producers wait.
    Preparing,
    Running,
    /// Consumers fetch nothing.
    Paused,
    Finished,
}

pub(super) struct Ledger {
    pub(super) plan: Plan,
    pub(super) key_weights: Vec<f64>,
    state: watch::Sender<State>,
    clock: OnceLock<Clock>,
    end_nanos: AtomicU64,
    pauses_producers: AtomicBool,
    /// One for each core, so that clients rarely wait and histograms do not grow with their number.
    accounts: Vec<Mutex<Account>>,
    /// The highest position reached, by group and partition.
    positions: Vec<Vec<AtomicU64>>,
    failure: OnceLock<String>,
}

/// The counters of some clients.
#[derive(Default)]
pub(super) struct Account {
    pub(super) results: ClientResults,
    pub(super) events: Events,
    pub(super) status: Status,
    expected: u64,
}

impl Ledger {
    pub(super) fn new(plan: Plan) -> Arc<Self> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let starts = |topic: usize| {
            plan.topics[topic]
                .starts
                .iter()
                .copied()
                .map(AtomicU64::new)
        };
        Arc::new(Self {
            key_weights: key_weights(&plan),
            state: watch::Sender::new(State::Preparing),
            clock: OnceLock::new(),
            end_nanos: plan
                .window
                .to
                .map_or(u64::MAX, |end| end.as_nanos() as u64)
                .into(),
            pauses_producers: false.into(),
            accounts: (0..cores).map(|_| Mutex::default()).collect(),
            positions: plan
                .group_names()
                .map(|(_, topic)| starts(topic).collect())
                .collect(),
            failure: OnceLock::new(),
            plan,
        })
    }

    pub(super) fn start(&self, clock: Clock) {
        self.clock.get_or_init(|| clock);
        self.state.send_replace(State::Running);
    }

    pub(super) fn control(&self, control: Control) {
        if let Some(end) = control.end {
            self.end_nanos.store(end.as_nanos() as u64, Relaxed);
        }
        self.pauses_producers.store(control.hold_producers, Relaxed);
        let next = match (self.state(), control.pause_consumers) {
            (State::Running, true) => State::Paused,
            (State::Paused, false) => State::Running,
            _ => return,
        };
        self.state.send_replace(next);
    }

    pub(super) fn finish(&self) {
        self.state.send_replace(State::Finished);
    }

    pub(super) fn state(&self) -> State {
        *self.state.borrow()
    }

    pub(super) fn is_finished(&self) -> bool {
        self.state() == State::Finished
    }

    pub(super) async fn wait_until(&self, condition: fn(State) -> bool) {
        // Cannot fail, because `self` owns the sender.
        let _ = self
            .state
            .subscribe()
            .wait_for(|state| condition(*state))
            .await;
    }

    /// Waits until the clock runs, or the run is abandoned.
    pub(super) async fn started(&self) {
        self.wait_until(|state| state != State::Preparing).await;
        if let Some(clock) = self.clock.get() {
            tokio::time::sleep_until(clock.at(Duration::ZERO).into()).await;
        }
    }

    /// Runs `work`, or returns `None` as soon as the run is finished.
    pub(super) async fn unless_finished<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.wait_until(|state| state == State::Finished) => None,
            result = work => Some(result),
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.clock.get().map_or(Duration::ZERO, Clock::now)
    }

    /// Returns whether the warm-up is over.
    pub(super) fn is_measuring(&self) -> bool {
        self.now() > self.plan.window.from
    }

    /// Returns the end of the schedule, which is far away while it is unknown.
    pub(super) fn end(&self) -> Duration {
        Duration::from_nanos(self.end_nanos.load(Relaxed))
    }

    pub(super) fn pauses_producers(&self) -> bool {
        self.pauses_producers.load(Relaxed)
    }

    pub(super) fn account(&self, client: usize) -> MutexGuard<'_, Account> {
        let account = &self.accounts[client % self.accounts.len()];
        account.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an error that ended a client, which also ends the run.
    pub(super) fn fail(&self, error: impl fmt::Display) {
        self.failure.get_or_init(|| error.to_string());
        self.account(0).results.error(error);
    }

    pub(super) fn record_unsent(
        &self,
        producer: usize,
        due: Duration,
        records: u64,
        now: Duration,
    ) {
        let results = &mut self.account(producer).results;
        results.lost.unsent += records;
        results.acked.record_overdue(
            due.saturating_sub(self.plan.window.from),
            now.saturating_sub(due),
            records,
        );
    }

    pub(super) fn status(&self) -> Status {
        let mut sum = Status {
            failure: self.failure.get().cloned(),
            ..Status::default()
        };
        for index in 0..self.accounts.len() {
            let mut account = self.account(index);
            account.status.acked = account.results.acked.completed().0;
            account.status.delivered = account.results.delivered.completed().0;
            sum.add(&account.status);
            account.status.slowest = Duration::ZERO;
        }
        if self.plan.producers.is_empty() {
            sum.positions = self.positions();
        }
        sum
    }

    pub(super) fn outcome(&self) -> Outcome {
        let mut outcome = Outcome {
            positions: self.positions(),
            ..Outcome::default()
        };
        for index in 0..self.accounts.len() {
            let account = self.account(index);
            outcome.tally.merge(&account.results);
            outcome.events.add(&account.events);
            outcome.expected += account.expected;
        }
        outcome
    }

    fn positions(&self) -> Vec<Vec<u64>> {
        let of_group = |group: &Vec<AtomicU64>| group.iter().map(|at| at.load(Relaxed)).collect();
        self.positions.iter().map(of_group).collect()
    }
}

/// Records that await the same acknowledgement. Dropping them counts them as unanswered.
pub(super) struct Pending {
    ledger: Arc<Ledger>,
    producer: usize,
    runs: Vec<ScheduledGroup>,
}

#[derive(Clone, Copy)]
pub(super) struct ScheduledGroup {
    send_delay: Duration,
    due: Duration,
    records: u64,
    bytes: u64,
}

impl ScheduledGroup {
    pub(super) fn of(record: &Record<'_>) -> Self {
        Self {
            send_delay: record.send_delay,
            due: record.due,
            records: 1,
            bytes: record.value.len() as u64,
        }
    }

    /// Adds the records to the last of `groups` if they were due at the same time.
    pub(super) fn append_to(self, groups: &mut Vec<Self>) {
        match groups.last_mut().filter(|last| last.due == self.due) {
            Some(last) => {
                (last.records, last.bytes) = (last.records + self.records, last.bytes + self.bytes)
            }
            None => groups.push(self),
        }
    }
}

impl Pending {
    pub(super) fn new(ledger: &Arc<Ledger>, producer: usize) -> Self {
        Self {
            ledger: Arc::clone(ledger),
            producer,
            runs: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, record: &Record<'_>) {
        self.add_group(ScheduledGroup::of(record));
    }

    pub(super) fn add_group(&mut self, group: ScheduledGroup) {
        group.append_to(&mut self.runs);
    }

    /// Returns whether any of the records was scheduled after the warm-up.
    pub(super) fn is_measured(&self) -> bool {
        self.runs
            .last()
            .is_some_and(|run| run.due >= self.ledger.plan.window.from)
    }

    pub(super) fn acknowledge(mut self, now: Duration) {
        let (plan, from) = (&self.ledger.plan, self.ledger.plan.window.from);
        let is_in_window = (from..self.ledger.end()).contains(&now);
        let topic = plan.topic(self.producer);
        let Account {
            results,
            status,
            expected,
            ..
        } = &mut *self.ledger.account(self.producer);
        for ScheduledGroup {
            send_delay,
            due,
            records,
            bytes,
        } in self.runs.drain(..)
        {
            results.acked.arrived += if is_in_window { records } else { 0 };
            status.all_acked += records;
            status.all_expected += records * topic.readers;
            if let Some(time) = now.checked_sub(from) {
                results.acked.complete(time, records, bytes);
            }
            if let Some(time) = due.checked_sub(from) {
                *expected += records * topic.readers;
                let latency =
                    (topic.producers.acks != AcksOption::None).then(|| now.saturating_sub(due));
                if plan.rate.is_some() {
                    results.send_delay.record_n(send_delay, records);
                }
                results.acked.count_each(time, records, bytes, latency);
                status.slowest = status.slowest.max(latency.unwrap_or_default());
            }
        }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        for run in &self.runs {
            if let Some(time) = run.due.checked_sub(self.ledger.plan.window.from) {
                let results = &mut self.ledger.account(self.producer).results;
                results.lost.unanswered += run.records;
                results.acked.record_overdue(
                    time,
                    self.ledger.now().saturating_sub(run.due),
                    run.records,
                );
            }
        }
    }
}

/// A member of a consumer group.
#[derive(Clone)]
pub(super) struct Member {
    pub(super) ledger: Arc<Ledger>,
    /// The index among the members of all groups.
    index: usize,
    group: usize,
}

impl Member {
    pub(super) fn new(ledger: &Arc<Ledger>, index: usize) -> Self {
        let groups = &ledger.plan.groups;
        Self {
            ledger: Arc::clone(ledger),
            index,
            group: groups.partition_point(|group| group.members.end <= index),
        }
    }

    pub(super) fn group(&self) -> usize {
        self.group
    }

    pub(super) fn account(&self) -> MutexGuard<'_, Account> {
        self.ledger.account(self.index)
    }

    /// Completes when the member is to leave: at the end of the run, or to cause a rebalance.
    pub(super) async fn departure(&self) {
        let plan = &self.ledger.plan;
        let interval = plan
            .rebalance_every
            .filter(|_| self.index == plan.groups[self.group].members.start);
        let rebalance = async {
            self.ledger.started().await;
            tokio::time::sleep(interval.unwrap_or(Duration::MAX)).await;
            if self.ledger.now() >= self.ledger.end() {
                std::future::pending::<()>().await;
            }
        };
        self.ledger.unless_finished(rebalance).await;
    }

    /// Registers an assignment until the result is dropped.
    pub(super) fn assign(&self, partitions: usize) -> Assignment {
        let share = Membership {
            members: 1,
            readers: partitions.min(1),
            partitions,
        };
        let mut account = self.account();
        account.status.membership.add(&share);
        account.events.assignments += u64::from(partitions > 0 && self.ledger.is_measuring());
        Assignment {
            member: self.clone(),
            share,
        }
    }

    /// Records the group's position in a partition, and returns the highest one before.
    pub(super) fn record_position(&self, partition: usize, position: u64) -> u64 {
        let highest = self.ledger.positions[self.group()].get(partition);
        highest.map_or(0, |highest| highest.fetch_max(position, Relaxed))
    }

    /// Counts the offsets and values of a batch that ends before `next`.
    pub(super) fn consume<'a>(
        &self,
        partition: usize,
        next: u64,
        records: impl Iterator<Item = (u64, &'a [u8])>,
    ) {
        let (plan, now) = (&self.ledger.plan, self.ledger.now());
        let Account {
            results,
            events,
            status,
            ..
        } = &mut *self.account();
        let previous_position = self.record_position(partition, next);
        let (mut completed, mut bytes) = (0, 0);
        for (offset, value) in records {
            let is_own = value.get(STAMP_LEN..MARK_LEN) == Some(&plan.id.to_le_bytes()[..]);
            let due = stamp_of(value).filter(|_| is_own);
            if offset < previous_position {
                events.redelivered += u64::from(due.unwrap_or(now) >= plan.window.from);
            } else if is_own || plan.producers.is_empty() {
                status.all_delivered += 1;
                completed += 1;
                bytes += value.len() as u64;
                if let Some(time) = due.unwrap_or(now).checked_sub(plan.window.from) {
                    results.delivered.count(
                        time,
                        1,
                        value.len() as u64,
                        due.map(|due| now.saturating_sub(due)),
                    );
                }
            }
        }
        if let Some(time) = now.checked_sub(plan.window.from).filter(|_| completed > 0) {
            results.delivered.complete(time, completed, bytes);
        }
    }
}

/// A member's share of the membership that its node reports.
pub(super) struct Assignment {
    pub(super) member: Member,
    pub(super) share: Membership,
}

impl Drop for Assignment {
    fn drop(&mut self) {
        let total = &mut self.member.account().status.membership;
        total.members -= self.share.members;
        total.readers -= self.share.readers;
        total.partitions -= self.share.partitions;
    }
}
