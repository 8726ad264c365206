//! The simulation: all processes and their common virtual time.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::clock::{Clock, Moment};
use super::fault_points::FaultPointHit;
use super::network::NetworkConditions;
use super::overload::{DelayedTasks, Overload};
use super::ready::ReadyTask;
use super::shard::Shard;
use super::site::{self, ProcessId, ShardId, Shared, Site};
use super::trace::Event;

/// A simulation of processes whose shards run on this thread, in an order and a time determined by
/// a seed. See [the module](super).
pub struct World {
    seed: u64,
    /// The real time at the start, needed because an [`Instant`] cannot be created from a number.
    started_at: Instant,
    shared: Rc<Shared>,
    clocks: RefCell<BTreeMap<ProcessId, Rc<Clock>>>,
    shards: RefCell<BTreeMap<(ProcessId, ShardId), Rc<Shard>>>,
    /// The paused processes, with their ready tasks.
    paused: RefCell<BTreeMap<ProcessId, Vec<ReadyTask>>>,
    /// The next timer of each shard that is not paused, soonest first.
    alarms: RefCell<BTreeSet<(Moment, ProcessId, ShardId)>>,
    delayed_tasks: DelayedTasks,
}

impl World {
    /// Creates a simulation without processes.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            started_at: Instant::now(),
            shared: Rc::new(Shared::new(seed)),
            clocks: RefCell::default(),
            shards: RefCell::default(),
            paused: RefCell::default(),
            alarms: RefCell::default(),
            delayed_tasks: DelayedTasks::default(),
        }
    }

    /// Spawns a detached task on a shard, starting the shard and its process if necessary.
    ///
    /// This crate's functions work only from the task's first poll: write
    /// `async { sleep(time).await }`, not `sleep(time)`.
    pub fn start<T: 'static>(
        &self,
        process: ProcessId,
        shard: ShardId,
        task: impl Future<Output = T> + 'static,
    ) -> Outcome<T> {
        let outcome = Outcome(Rc::default());
        let slot = Rc::clone(&outcome.0);
        let task = Box::pin(task);
        let task = async move {
            let value = task.await;
            slot.replace(Some(value));
        };
        self.shard(process, shard).tasks.spawn(task).detach();
        outcome
    }

    /// Runs the simulation until `condition` returns true, for at most `time`. Returns whether it did.
    ///
    /// `condition` is called whenever no task is ready, before time advances.
    ///
    /// # Panics
    /// If a task panics, the tasks are livelocked, or another thread wakes a task. The seed is
    /// printed.
    pub fn run_until(&self, time: Duration, mut condition: impl FnMut() -> bool) -> bool {
        let _reporter = SeedReporter(self);
        let end = self.shared.now().after(time);
        loop {
            while self.run_one() {}
            if condition() {
                return true;
            }
            if !self.advance(end) {
                return false;
            }
        }
    }

    /// Runs the simulation for `time`.
    ///
    /// # Panics
    /// Same as [`World::run_until`].
    pub fn run_for(&self, time: Duration) {
        self.run_until(time, || false);
    }

    /// Kills a process: drops its tasks at their current await points, and its blocking jobs. Its
    /// clocks keep running.
    ///
    /// A killed process would not run destructors. The network therefore discards anything that
    /// they send, and any other channel between processes must do the same.
    ///
    /// # Panics
    /// If called by a task of this process.
    pub fn kill(&self, process: ProcessId) {
        self.terminate(process, true);
    }

    /// Ends a process by a power loss, so that no operating system notifies its peers.
    ///
    /// # Panics
    /// Same as [`World::kill`].
    pub fn cut_power(&self, process: ProcessId) {
        self.terminate(process, false);
    }

    fn terminate(&self, process: ProcessId, has_power: bool) {
        let caller = site::current_site_id().map(|site_id| site_id.process);
        assert!(caller != Some(process), "a process cannot terminate itself");
        self.resume(process);
        self.delayed_tasks.release(&self.shared, process);
        self.shared
            .network
            .handle_process_exit(&self.shared, process, has_power);
        let shards: Vec<_> = self.shards_of(process);
        for shard in &shards {
            shard.tasks.site.trace(Event::End);
            self.set_alarm(shard, None);
        }
        // Dropping tasks on one shard may wake or spawn tasks on another.
        while shards
            .iter()
            .fold(false, |has_tasks, shard| shard.end_tasks() | has_tasks)
        {}
        self.shared.jobs.drop_jobs_of(process);
        let mut running = self.shards.borrow_mut();
        running.retain(|(owner, _), _| *owner != process);
    }

    /// Suspends a process while time and the other processes continue.
    pub fn pause(&self, process: ProcessId) {
        let mut paused = self.paused.borrow_mut();
        if paused.contains_key(&process) {
            return;
        }
        paused.insert(process, Vec::new());
        for shard in self.shards_of(process) {
            self.set_alarm(&shard, None);
        }
        self.notify_network_of_pause(process, true);
    }

    /// Resumes a paused process.
    pub fn resume(&self, process: ProcessId) {
        let waiting = self.paused.borrow_mut().remove(&process);
        if let Some(waiting) = waiting {
            self.shared.ready.reinsert(waiting);
            for shard in self.shards_of(process) {
                self.set_alarm(&shard, shard.next());
            }
            self.notify_network_of_pause(process, false);
        }
    }

    fn notify_network_of_pause(&self, process: ProcessId, is_paused: bool) {
        let processes: Vec<_> = self.clocks.borrow().keys().copied().collect();
        let network = &self.shared.network;
        network.pause(&self.shared, process, &processes, is_paused);
    }

    /// Sets or clears the overload of a process. The setting persists across restarts.
    pub fn overload(&self, process: ProcessId, overload: Option<Overload>) {
        self.delayed_tasks.set(&self.shared, process, overload);
    }

    /// Sets the maximum delay at the [`crate::fault_point`] with this name, or disables it.
    pub fn set_fault_point(&self, name: &'static str, max_delay: Option<Duration>) {
        self.shared.fault_points.set(name, max_delay);
    }

    /// Returns whether [`World::take_fault_point_hit`] would return an arrival.
    #[must_use]
    pub fn has_fault_point_hit(&self) -> bool {
        self.shared.fault_points.has_hits()
    }

    /// Takes the oldest unreported arrival at a fault point.
    #[must_use]
    pub fn take_fault_point_hit(&self) -> Option<FaultPointHit> {
        self.shared.fault_points.take()
    }

    /// Blocks all traffic from one process to another. Cuts nest: each must be removed separately.
    pub fn cut(&self, from: ProcessId, to: ProcessId) {
        self.shared.network.cut(&self.shared, from, to);
    }

    /// Removes one cut.
    pub fn heal_cut(&self, from: ProcessId, to: ProcessId) {
        self.shared.network.heal_cut(&self.shared, from, to);
    }

    /// Sets the network conditions for all connections.
    pub fn set_conditions(&self, conditions: NetworkConditions) {
        self.shared.network.set_conditions(conditions);
    }

    /// Removes all cuts and restores the default network conditions.
    pub fn heal_network(&self) {
        self.shared.network.heal(&self.shared);
    }

    /// Sets the wall clock of a process, which keeps running from that value.
    pub fn set_wall(&self, process: ProcessId, to: Duration) {
        self.clock(process).set_wall(self.shared.now(), to);
    }

    /// Returns the virtual time since the start, unaffected by clock drift.
    #[must_use]
    pub fn age(&self) -> Duration {
        self.shared.now().since(Moment::default())
    }

    /// Returns a hash of every poll and timer so far.
    #[must_use]
    pub fn trace(&self) -> u64 {
        self.shared.trace.hash()
    }

    /// Returns the total number of polls. Idle tasks are not polled.
    #[must_use]
    pub fn polls(&self) -> u64 {
        self.shared.trace.total_polls()
    }

    fn clock(&self, process: ProcessId) -> Rc<Clock> {
        let mut clocks = self.clocks.borrow_mut();
        let streams = &self.shared.random_streams;
        let draw = || Rc::new(streams.for_clock(|random| Clock::random(self.started_at, random)));
        Rc::clone(clocks.entry(process).or_insert_with(draw))
    }

    fn shard(&self, process: ProcessId, shard: ShardId) -> Rc<Shard> {
        let begin = || {
            let clock = self.clock(process);
            let site = Site::new(&self.shared, &clock, process, shard);
            Rc::new(Shard::new(site))
        };
        let mut shards = self.shards.borrow_mut();
        Rc::clone(shards.entry((process, shard)).or_insert_with(begin))
    }

    fn shards_of(&self, process: ProcessId) -> Vec<Rc<Shard>> {
        let shards = self.shards.borrow();
        let matching = shards.iter().filter(|((owner, _), _)| *owner == process);
        matching.map(|(_, shard)| Rc::clone(shard)).collect()
    }

    /// Runs one ready task and returns whether there was one.
    fn run_one(&self) -> bool {
        self.remove_paused_tasks();
        let streams = &self.shared.random_streams;
        let Some(next) = self.shared.ready.take(|count| streams.next_of(count)) else {
            return false;
        };
        let Some(next) = self.delayed_tasks.delay(&self.shared, next) else {
            return true;
        };
        let key = (next.site_id.process, next.site_id.shard);
        let shard = self.shards.borrow().get(&key).map(Rc::clone);
        let shard = shard.expect("a shard ends after its tasks");
        shard.run(next);
        self.set_alarm(&shard, shard.next());
        true
    }

    /// Removes the tasks of paused processes from the ready set.
    fn remove_paused_tasks(&self) {
        for (process, waiting) in &mut *self.paused.borrow_mut() {
            let paused_tasks = self
                .shared
                .ready
                .take_all(|site_id| site_id.process == *process);
            waiting.extend(paused_tasks);
        }
    }

    fn set_alarm(&self, shard: &Shard, at: Option<Moment>) {
        let before = shard.alarm.replace(at);
        if before == at {
            return;
        }
        let (site_id, mut alarms) = (shard.tasks.site.site_id, self.alarms.borrow_mut());
        if let Some(before) = before {
            alarms.remove(&(before, site_id.process, site_id.shard));
        }
        if let Some(at) = at {
            alarms.insert((at, site_id.process, site_id.shard));
        }
    }

    fn wake_timers(&self, now: Moment) {
        loop {
            let first = self.alarms.borrow().first().copied();
            let Some((_, process, shard)) = first.filter(|(at, ..)| *at <= now) else {
                return;
            };
            let shard = Rc::clone(&self.shards.borrow()[&(process, shard)]);
            shard.wake_timers();
            self.set_alarm(&shard, shard.next());
        }
    }

    /// Advances time to the next event, or to `end` if there is none before it. Returns whether
    /// there was an event.
    fn advance(&self, end: Moment) -> bool {
        self.remove_paused_tasks();
        if !self.shared.ready.is_empty() {
            // The `condition` callback has started or ended something.
            return true;
        }
        let next = self.next().filter(|next| *next <= end);
        // The timers of a resumed process may be overdue.
        let now = next.unwrap_or(end).max(self.shared.now());
        self.shared.advance_to(now);
        self.wake_timers(now);
        self.delayed_tasks.run_due(&self.shared);
        self.shared.jobs.run_due(now);
        self.shared.network.run_due(&self.shared);
        next.is_some()
    }

    /// Returns the time of the next event.
    fn next(&self) -> Option<Moment> {
        let timer = self.alarms.borrow().first().map(|(at, ..)| *at);
        let Shared { jobs, network, .. } = &*self.shared;
        let deadlines = [
            timer,
            jobs.next(),
            network.next(),
            self.delayed_tasks.next(),
        ];
        deadlines.into_iter().flatten().min()
    }
}

impl Drop for World {
    fn drop(&mut self) {
        let running: Vec<_> = self.shards.borrow().keys().map(|(of, _)| *of).collect();
        running.into_iter().for_each(|process| self.kill(process));
    }
}

impl std::fmt::Debug for World {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("World")
            .field("seed", &self.seed)
            .field("age", &self.age())
            .finish_non_exhaustive()
    }
}

/// The result of a task spawned by [`World::start`].
#[derive(Debug)]
pub struct Outcome<T>(Rc<RefCell<Option<T>>>);

impl<T> Outcome<T> {
    /// Returns whether the task has completed and its result has not been taken.
    #[must_use]
    pub fn has_result(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Takes the result, if it is available.
    #[must_use]
    pub fn take(&self) -> Option<T> {
        self.0.take()
    }
}

/// Prints the seed on a panic, so that the run can be reproduced.
struct SeedReporter<'a>(&'a World);

impl Drop for SeedReporter<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let World { seed, .. } = self.0;
            eprintln!(
                "simulated with seed {seed}, {:?} after the start",
                self.0.age()
            );
        }
    }
}
