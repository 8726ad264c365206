//! A partition's replica role. Feeds events to the state machine and carries out its effects in
//! order, before the next input.
//!
//! Effects can produce further inputs: an append, for example, is reported back as the next input.
//! Inputs are therefore queued, and the outermost call drains the queue.
//!
//! **Invariant:** a leader's epoch has begun in the log before any frame is admitted in that epoch.

mod assigned;
mod comparison;
mod difference;
mod effects;
mod follower;
mod input_queue;
mod recovery;
mod removal;
mod sessions;
mod status;
mod subscriptions;
mod tiering;
mod truncation;

pub use comparison::Candidate;
pub use recovery::BucketEnd;
pub(super) use removal::Remover;
pub(crate) use sessions::Sessions;
pub use truncation::Truncator;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use millrace_model::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, Timestamp};
use millrace_replication::cluster;
use millrace_replication::partition::{
    Acks, Admission, BrokerStatus, Follower, FollowerInput, Input, Leader, LogEnds, LogView,
    PullClass, Replica, Role,
};
use millrace_storage::Latch;

use super::Partition;
use crate::partition::replicas::{StreamClass, image};
use crate::planted::{Planted, is_planted};
use assigned::AssignedRole;
use follower::FollowerState;
use input_queue::InputQueue;
use subscriptions::Subscriptions;

/// The state of a partition's replica role.
pub(super) struct RoleState {
    replica: RefCell<Option<Replica>>,
    inputs: InputQueue,
    assigned: AssignedRole,
    follower: FollowerState,
    subscriptions: Subscriptions,
    /// The log's end offsets as last reported to the state machine.
    reported_ends: Cell<LogEnds>,
    /// Whether the state machine has been notified that the log accepts no more writes.
    failed: Cell<bool>,
    /// Whether a truncation is in progress.
    is_truncating: Cell<bool>,
    high_watermark: Cell<Offset>,
    /// The epoch in which this broker leads.
    leading_epoch: Cell<Option<LeaderEpoch>>,
    /// See [`Replica::await_comparison`].
    awaits_comparison: Cell<bool>,
    /// The leader epoch whose recovery appends its markers only after that comparison.
    deferred_markers: Cell<Option<LeaderEpoch>>,
    /// Time of the state machine's next scheduled tick.
    tick_at: Cell<Option<Timestamp>>,
}

impl RoleState {
    pub(super) fn new(high_watermark: Offset) -> Self {
        Self {
            replica: RefCell::default(),
            inputs: InputQueue::default(),
            assigned: AssignedRole::default(),
            follower: FollowerState::new(),
            subscriptions: Subscriptions::default(),
            reported_ends: Cell::default(),
            failed: Cell::new(false),
            is_truncating: Cell::new(false),
            high_watermark: Cell::new(high_watermark),
            leading_epoch: Cell::new(None),
            awaits_comparison: Cell::new(false),
            deferred_markers: Cell::new(None),
            tick_at: Cell::new(None),
        }
    }

    /// Returns whether the state machine has been notified that the log accepts no more writes.
    pub(super) fn has_failed(&self) -> bool {
        self.failed.get()
    }

    /// Returns whether the metadata names this broker as the leader.
    pub(super) fn is_assigned_leader(&self) -> bool {
        self.assigned.is_leader()
    }

    pub(super) fn is_truncating(&self) -> bool {
        self.is_truncating.get()
    }

    /// Returns the stream on which this replica belongs as a follower.
    fn stream_class(&self) -> StreamClass {
        match self.assigned.is_in_sync() || is_planted(Planted::CatchUpOnLiveStream) {
            true => StreamClass::Live,
            false => StreamClass::CatchUp,
        }
    }
}

impl Partition {
    /// Applies the metadata of the partition and its brokers. `broker_epoch` is this broker's
    /// current epoch and must be the same in every call.
    pub fn apply_assignment(
        &self,
        state: &cluster::Partition,
        broker_statuses: BTreeMap<BrokerId, BrokerStatus>,
        broker_epoch: BrokerEpoch,
    ) {
        let assignment = image::assignment(state);
        self.context.broker_epoch.set(broker_epoch);
        let assigned = &self.role.assigned;
        let was_in_sync = assigned.is_in_sync();
        assigned.update(self.context.broker, &assignment, state);
        let in_sync = assigned.is_in_sync();
        let min_in_sync = self.log.settings().min_insync_replicas as usize;
        self.repair
            .assign(self.context.broker, &assignment, state, min_in_sync);
        if self.role.replica.borrow().is_none() {
            let ends = self.ends();
            let view = LogView::new(ends, self.log.leader_epochs());
            let identity = (self.context.broker, self.context.session(broker_epoch));
            let mut settings = self.context.settings.clone();
            settings.min_in_sync = self.log.settings().min_insync_replicas;
            *self.role.replica.borrow_mut() =
                Some(Replica::new(identity.0, identity.1, view, settings));
            self.role.reported_ends.set(ends);
        }
        if let Some(replica) = self.role.replica.borrow_mut().as_mut() {
            replica.await_comparison(self.role.awaits_comparison.get());
            // Another replica may turn out to have a better log.
            if !self.role.awaits_comparison.get() {
                replica.restore_high_watermark(self.restored_high_watermark());
            }
            if self.shared_isr().is_shared() {
                replica.share_in_sync();
            }
        }
        if !self.is_only_replica() {
            self.repair.update_brokers(&broker_statuses);
            self.input(Input::BrokerStatuses(broker_statuses));
        }
        self.handle_input(Input::Assigned(assignment));
        self.configure_log();
        if was_in_sync != in_sync {
            if self.role.follower.stream() != self.role.stream_class() {
                self.handle_input(Input::Follower(FollowerInput::Resubscribe));
            }
            // Wake the consumers that read from this follower.
            self.log.notify();
        }
        self.repair().start_if_needed();
        self.watchers.notify_all(self.id);
    }

    /// Applies changed broker states.
    pub fn set_broker_statuses(&self, broker_statuses: &BTreeMap<BrokerId, BrokerStatus>) {
        if !self.is_only_replica() {
            self.repair.update_brokers(broker_statuses);
            self.handle_input(Input::BrokerStatuses(broker_statuses.clone()));
        }
    }

    /// Feeds an input to the state machine and settles the affected frames.
    pub fn handle_input(&self, input: Input) {
        self.input(input);
        if !self.role.inputs.is_draining() {
            self.settle();
        }
    }

    /// Restarts the state machine if it had failed.
    pub(super) fn restart_after_repair(&self) {
        // A leader cannot resume an epoch in which it has written, so it waits for the next one.
        let has_led = self.role.assigned.is_leader()
            && self.log.leader_epochs().latest() == Some(self.leader_epoch());
        if (!has_led || self.is_only_replica()) && self.role.failed.replace(false) {
            self.repair.finish_handover();
            let ends = self.ends();
            self.role.reported_ends.set(ends);
            let view = LogView::new(ends, self.log.leader_epochs());
            self.handle_input(Input::Repaired(view));
            self.configure_log();
        } else if self.repair().awaits_new_epoch() {
            (self.context.withdraw)(self.id);
        }
    }

    /// Returns the log's end offsets in the state machine's terms.
    fn ends(&self) -> LogEnds {
        let ends = self.log.ends();
        LogEnds {
            stored: ends.stored,
            start: ends.start,
            durable: ends.acknowledged,
            streamable: ends.streamable,
            accepted: ends.accepted,
        }
    }

    /// Reports a log failure or changed end offsets to the state machine.
    fn observe(&self) {
        let failed = matches!(self.log.latch_reason(), Some(Latch::Failed(_)))
            || self.repair().must_resign();
        // Report the failure first, because it may have lowered the end offsets. A sole replica
        // does not report it: its data is still readable, and no other replica could lead.
        if failed && !self.is_only_replica() && !self.role.failed.replace(true) {
            self.input(Input::LogFailed);
        }
        let ends = self.ends();
        if ends != self.role.reported_ends.get() {
            self.role.reported_ends.set(ends);
            self.input(Input::Log(ends));
        }
    }

    /// Queues an input and drains the queue, unless an outer call is already doing so.
    pub(super) fn input(&self, input: Input) {
        let role = &self.role;
        if role.replica.borrow().is_none() {
            return;
        }
        let Some(mut effects) = role.inputs.push(input) else {
            return;
        };
        let was_waiting = self.shared_isr().is_new_companion() && self.awaits_subscription();
        let now = self.now();
        while let Some(input) = role.inputs.pop() {
            if let Some(replica) = role.replica.borrow_mut().as_mut() {
                replica.handle(now, input, &mut effects);
            }
            self.refresh_role();
            for effect in effects.drain(..) {
                self.execute(effect);
            }
        }
        role.inputs.finish(effects);
        self.schedule_wake();
        if self.shared_isr().is_shared() {
            self.shared_isr().expand();
            if was_waiting && !self.awaits_subscription() {
                self.log.notify();
            }
        }
    }

    /// Returns the state machine's time. A sole replica needs no clock.
    fn now(&self) -> Timestamp {
        match self.is_only_replica() {
            true => Timestamp::NONE,
            false => self.context.now(),
        }
    }

    /// Updates the cached role and high watermark from the state machine.
    fn refresh_role(&self) {
        let role = &self.role;
        let (leadership, in_bulk, high_watermark) = {
            let replica = role.replica.borrow();
            let Some(replica) = replica.as_ref() else {
                return;
            };
            let (leadership, in_bulk) = match replica.role() {
                Role::Leader(leader) => {
                    let leadership = leader.admit(Acks::Leader) != Admission::NotLeader;
                    (leadership.then_some(leader.epoch()), false)
                }
                Role::Follower(follower) => {
                    if follower.is_pulling() {
                        role.follower.record_followed();
                    }
                    (None, self.writes_in_bulk(follower))
                }
                Role::Idle(_) => (None, false),
            };
            (leadership, in_bulk, replica.high_watermark())
        };
        if role.follower.set_bulk_writes(in_bulk) {
            self.log.set_bulk_writes(in_bulk);
            self.log.set_catching_up(false);
        }
        if in_bulk {
            // Producers wait for a follower in the ISR, however far behind it is.
            self.log.set_catching_up(!role.assigned.is_in_sync());
        }
        let moved = role.high_watermark.replace(high_watermark) != high_watermark;
        let has_role_changed = role.leading_epoch.replace(leadership) != leadership;
        if let Some(epoch) = leadership.filter(|_| has_role_changed)
            && let Err(error) = self.log.begin_epoch(epoch)
        {
            millrace_log::error!(partition = self.name(), %error, "this broker cannot lead");
            role.leading_epoch.set(None);
            role.inputs.push_follow_up(Input::LogFailed);
        }
        // A sole replica's high watermark follows the log, which sends its own notifications.
        if has_role_changed || moved && !self.is_only_replica() {
            self.configure_log();
            self.log.notify();
        }
    }

    /// Returns whether a follower syncs several writes at once. Outside the ISR, such writes wait for
    /// the I/O scheduler.
    fn writes_in_bulk(&self, follower: &Follower) -> bool {
        let role = &self.role;
        let is_far_behind = follower.class() == PullClass::CatchUp;
        if is_far_behind || role.follower.stream() == StreamClass::Live {
            return is_far_behind;
        }
        let settings = self.log.settings();
        let is_needed = role.assigned.in_sync_count() < settings.min_insync_replicas as usize;
        // Records beyond the backlog are not delayed, so that the follower can overtake the producers.
        let has_long_backlog = follower.has_backlog() && role.follower.has_had_long_run();
        // A cached write would occupy the catch-up window until it is due.
        settings.write_caching || has_long_backlog && !is_needed
    }

    /// Configures the log for the current role: whether followers stream it, and what it may
    /// remove.
    fn configure_log(&self) {
        self.log
            .stream_writes(self.is_leader() && !self.is_only_replica());
        self.set_cleanup_limits();
    }

    /// Sets the limits for retention and compaction, which must not touch uncommitted records. On a
    /// sole replica, all records are committed. A follower deletes only what its leader has
    /// deleted, so that consumers find the same records on both, but it compacts independently.
    pub(crate) fn set_cleanup_limits(&self) {
        let high_watermark = self.role.high_watermark.get();
        let replica = self.role.replica.borrow();
        // A log can be opened before the broker has registered. Its replicas are unknown until then.
        let is_only_replica = replica.is_some() && self.is_only_replica();
        self.log.compact_below(match is_only_replica {
            true => Offset(u64::MAX),
            false => high_watermark,
        });
        let leader = replica.as_ref().and_then(Replica::as_leader);
        let slowest = leader.and_then(Leader::slowest_end);
        let cursor = self.delays().cursor_retention_start(high_watermark);
        self.log.evict_below(high_watermark.min(cursor));
        self.log
            .retain_tombstones_from(slowest.map_or(cursor, |end| end.min(cursor)));
        self.log
            .retain_from(match replica.as_ref().map(Replica::role) {
                _ if is_only_replica => cursor,
                Some(Role::Follower(follower)) => follower.retain_from().min(high_watermark),
                _ => high_watermark.min(cursor),
            });
    }

    fn schedule_wake(&self) {
        let deadline = {
            let replica = self.role.replica.borrow();
            replica.as_ref().and_then(Replica::next_deadline)
        };
        let scheduled = self.role.tick_at.get();
        let Some(at) = deadline.filter(|at| scheduled.is_none_or(|scheduled| *at < scheduled))
        else {
            return;
        };
        // Wait at least 1 ms, so that other tasks can run.
        let at = at.max(Timestamp(self.context.now().0 + 1));
        if scheduled.is_none_or(|scheduled| at < scheduled) {
            self.role.tick_at.set(Some(at));
            self.context.wake_at(at, &self.weak_self);
        }
    }

    /// Handles a timer. Ignores it unless `at` is the currently scheduled time.
    pub(crate) fn tick(&self, at: Timestamp) {
        if self.role.tick_at.get() == Some(at) {
            self.role.tick_at.set(None);
            self.handle_input(Input::Tick);
        }
    }
}
