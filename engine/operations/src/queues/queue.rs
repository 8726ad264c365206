//! The loaded share state of one partition, with its timer and its waiting consumers.
//!
//! The timer runs only while there is a lock, a backoff or a wait for the object store, and is only
//! ever moved earlier.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_groups::share::ShareSettings;
use millrace_model::{ErrorCode, LeaderEpoch, LogId, Offset, Sequence, Timestamp};
use millrace_queues::{Activity, Context, MAX_RANGES, Settings, SharePartition, StateEpoch};
use millrace_replication::Rejection;
use millrace_runtime::Sleep;
use millrace_services::TieredPartition;
use millrace_services::group_settings;
use millrace_shard::clock;
use millrace_shard::metrics::{Counter, Event, SourceRef};
use millrace_shard::notice::{Notify, Signal};
use millrace_shard::partition::{Partition, Watcher};
use millrace_shard::shard::Shard;

use super::lag::Backlog;
use super::session::{Consumer, Consumers};
use super::share_log::ShareLog;
use super::{dead_letters, not_leader};

/// How long a group waits for the object store before local records overtake the remote ones.
const STORE_WAIT: Duration = Duration::from_secs(2);

/// The loaded share state of one partition.
pub(super) struct Queue {
    partition: Rc<Partition>,
    epoch: LeaderEpoch,
    pub(super) log: ShareLog,
    groups: RefCell<BTreeMap<Arc<str>, Rc<Group>>>,
    timer: Rc<ReviewTimer>,
    /// The log end offset at the last review.
    log_end: Cell<Offset>,
    ended: Signal<()>,
}

/// The part of a share-partition that is not in the state machine. A reset replaces it.
pub(super) struct Group {
    pub(super) name: Arc<str>,
    pub(super) epoch: StateEpoch,
    pub(super) consumers: RefCell<Consumers>,
    pub(super) backlog: Backlog,
    settings: RefCell<Option<Rc<ShareSettings>>>,
    /// The remote offset that the group waits for, and the end of its [`STORE_WAIT`].
    store_wait: Cell<Option<(Offset, Instant)>>,
    is_replaced: Cell<bool>,
    is_writing_letters: Cell<bool>,
    /// The sequence of the next dead letter, as far as this leader knows.
    pub(super) letter_sequence: Cell<Sequence>,
    /// When the writes of dead letters began to fail, and their last error.
    pub(super) letter_failure: Cell<Option<(Timestamp, ErrorCode)>>,
    /// When the group reached [`MAX_RANGES`], if it is still there.
    full_since: Cell<Option<Timestamp>>,
    has_been_full: Cell<bool>,
}

/// Schedules the next review of all groups.
#[derive(Default)]
struct ReviewTimer {
    at: Cell<Option<Instant>>,
    rescheduled: Notify,
    is_watching: Cell<bool>,
    is_ended: Cell<bool>,
}

impl Queue {
    pub(super) fn new(partition: Rc<Partition>, epoch: LeaderEpoch, log: ShareLog) -> Rc<Self> {
        let names: Vec<_> = log.state().groups().cloned().collect();
        let queue = Rc::new(Self {
            log_end: Cell::new(partition.log_end()),
            partition,
            epoch,
            log,
            groups: RefCell::default(),
            timer: Rc::default(),
            ended: Signal::default(),
        });
        names.iter().for_each(|name| queue.state_changed(name));
        queue
    }

    /// Writes the state and serves the timer until one of the logs is closed.
    pub(super) async fn run(self: &Rc<Self>, shard: &Rc<Shard>) {
        let closed = async {
            or(self.partition.closed(), self.log.companion().closed()).await;
        };
        or(
            closed,
            or(self.review_when_due(shard), self.log.write_all(shard)),
        )
        .await;
    }

    /// Fails everything that waits for this queue.
    pub(super) fn end(&self) {
        self.ended.raise(());
        self.timer.is_ended.set(true);
        self.log.fail(not_leader());
        self.groups
            .take()
            .values()
            .for_each(|it| it.retire(self.partition.id()));
    }

    /// Resolves after [`Self::end`].
    pub(super) async fn ended(&self) {
        self.ended.wait().await;
    }

    /// Follows an initialization, a reset or a deletion in the state machine.
    pub(super) fn state_changed(&self, name: &Arc<str>) {
        let (epoch, mut groups) = (self.log.state().epoch(name), self.groups.borrow_mut());
        if groups.get(name).map(|it| it.epoch) == epoch {
            return;
        }
        if let Some(previous) = groups.remove(name) {
            previous.retire(self.partition.id());
        }
        if let Some(epoch) = epoch {
            let group = Group {
                name: Arc::clone(name),
                epoch,
                consumers: RefCell::default(),
                backlog: Backlog::default(),
                settings: RefCell::default(),
                store_wait: Cell::default(),
                is_replaced: Cell::new(false),
                is_writing_letters: Cell::new(false),
                letter_sequence: Cell::new(Sequence(0)),
                letter_failure: Cell::default(),
                full_since: Cell::default(),
                has_been_full: Cell::new(false),
            };
            groups.insert(Arc::clone(name), Rc::new(group));
        }
    }

    /// Applies changed settings or ACLs. Parked consumers are authorized again.
    pub(super) fn reconfigure(&self) {
        for group in self.groups() {
            group.settings.take();
            group.consumers.borrow_mut().wake_all(self.partition.id());
        }
        self.review();
    }

    /// Schedules an immediate review of all groups.
    pub(super) fn review(&self) {
        self.timer.set(Duration::ZERO);
    }

    /// Runs an operation on a group's state and carries out its consequences.
    pub(super) fn update<T>(
        &self,
        shard: &Shard,
        name: &str,
        operation: impl FnOnce(&mut SharePartition, &Context) -> T,
    ) -> Option<T> {
        let group = self.group(name)?;
        let result = self.apply(shard, &group, operation);
        self.finish_update(shard, &group);
        result
    }

    /// Wakes a consumer of the group if records are available.
    pub(super) fn refresh(&self, shard: &Shard, name: &str) {
        self.update(shard, name, |_, _| ());
    }

    /// Brings a group's state up to date and runs an operation on it. The caller must call
    /// [`Self::finish_update`] afterwards. Returns `None` if the state was replaced.
    pub(super) fn apply<T>(
        &self,
        shard: &Shard,
        group: &Group,
        operation: impl FnOnce(&mut SharePartition, &Context) -> T,
    ) -> Option<T> {
        if group.is_replaced.get() {
            return None;
        }
        let uptime = millrace_runtime::elapsed(shard.started_at()) + clock::offset();
        let context = Context {
            settings: group.delivery_settings(shard),
            monotonic: Timestamp(i64::try_from(uptime.as_millis()).unwrap_or(i64::MAX)),
            wall: clock::timestamp(),
            random: millrace_runtime::random(),
        };
        self.log.change(|state| {
            state.update(&group.name, |it| {
                it.advance_log_start(self.partition.log_start());
                it.tick(&context);
                operation(it, &context)
            })
        })
    }

    /// Sets the timer, updates the metrics and wakes a consumer. Returns whether records are
    /// available.
    pub(super) fn finish_update(&self, shard: &Shard, group: &Group) -> bool {
        // With write.caching, a full disk can take back records that were delivered.
        if self.partition.log().settings().write_caching && !self.partition.is_read_only() {
            self.watch();
        }
        let end = self.readable_end(shard, group);
        let next = self.apply(shard, group, |state, context| {
            let source = SourceRef {
                group: Some(&group.name),
                ..SourceRef::topic(self.partition.id().topic)
            };
            record_activity(shard, source, state.take_activity());
            let since = group.full_since.get().unwrap_or(context.wall);
            group.full_since.set(state.is_full().then_some(since));
            if state.is_full() && !group.has_been_full.replace(true) {
                millrace_log::warn!(partition = self.partition.name(), group = ?group.name, "the share group gets no new records while {MAX_RANGES} ranges of records are unfinished");
            }
            if let Some(deadline) = state.next_lock_deadline() {
                self.timer.set(Duration::from_millis(
                    deadline.0.abs_diff(context.monotonic.0),
                ));
            }
            if let Some(wait) = state.next_backoff_end().and_then(clock::until) {
                self.timer.set(wait);
            }
            if !group.is_writing_letters.get() && state.archiving().next().is_some() {
                self.review();
            }
            state.next_available(Offset::ZERO..end, &context.settings)
        });
        // The end of a load notifies the watcher. Asking at the end releases the last remote records.
        let is_loading = self
            .partition
            .remote()
            .is_loading(next.flatten().unwrap_or(end));
        let is_available = next
            .flatten()
            .is_some_and(|next| !is_loading || self.can_overtake(shard, group, next..end));
        let mut consumers = group.consumers.borrow_mut();
        if is_available {
            consumers.wake_one(self.partition.id());
        }
        if consumers.has_parked() {
            self.watch();
        }
        is_available
    }

    /// Returns since when and why a group gets no new records, or eventually will not.
    pub(super) fn blocker(&self) -> Option<(Timestamp, String)> {
        self.groups.borrow().values().find_map(|group| {
            Some(match (group.letter_failure.get(), group.full_since.get()) {
                (Some((since, code)), _) => (since, format!(
                    "a share group cannot write its dead letters ({code}), and gets no new records while {MAX_RANGES} are pending; create or repair the dead-letter topic of the group that the broker's log names"
                )),
                (None, since) => (since?, format!(
                    "a share group gets no new records because {MAX_RANGES} ranges of records are unfinished; find it with `millctl queue list`, and check why its consumers release records"
                )),
            })
        })
    }

    /// Parks a consumer until records are available.
    pub(super) fn park(&self, group: &Group, consumer: &Arc<Consumer>) {
        if !group.is_replaced.get() {
            group
                .consumers
                .borrow_mut()
                .park(consumer, self.partition.id());
            self.watch();
        }
    }

    pub(super) fn leave(&self, consumer: &Consumer) {
        if let Some(group) = self.group(&consumer.group) {
            group
                .consumers
                .borrow_mut()
                .leave(consumer, self.partition.id());
        }
    }

    pub(super) fn partition(&self) -> &Rc<Partition> {
        &self.partition
    }

    pub(super) fn group(&self, name: &str) -> Option<Rc<Group>> {
        self.groups.borrow().get(name).cloned()
    }

    pub(super) fn groups(&self) -> Vec<Rc<Group>> {
        self.groups.borrow().values().cloned().collect()
    }

    /// Returns the offset up to which a group may acquire.
    pub(super) fn readable_end(&self, shard: &Shard, group: &Group) -> Offset {
        match group.settings(shard).read_committed {
            true => self.partition.stable_end(),
            false => self.partition.readable_end(),
        }
    }

    pub(super) fn check_leader(&self) -> Result<(), Rejection> {
        let is_leader =
            self.ended.raised().is_none() && self.partition.leading_epoch() == Some(self.epoch);
        is_leader.then_some(()).ok_or_else(not_leader)
    }

    /// Returns whether local records are to be delivered while the first of `offsets` is loading.
    fn can_overtake(&self, shard: &Shard, group: &Group, offsets: Range<Offset>) -> bool {
        let wait = group.remaining_store_wait(offsets.start);
        if !wait.is_zero() {
            self.timer.set(wait);
            return false;
        }
        let local = self.partition.local_start()..offsets.end;
        let next = self.apply(shard, group, |it, context| {
            it.next_available(local, &context.settings)
        });
        next.flatten().is_some()
    }

    fn watch(&self) {
        if !self.timer.is_watching.replace(true) {
            self.partition
                .watch(&(Rc::clone(&self.timer) as Rc<dyn Watcher>));
        }
        self.log_end
            .set(self.log_end.get().max(self.partition.log_end()));
    }

    async fn review_when_due(self: &Rc<Self>, shard: &Rc<Shard>) {
        loop {
            let end = self.partition.log_end();
            if end < self.log_end.replace(end) {
                self.log.change(|state| state.truncate(end));
                for group in self.groups() {
                    group.backlog.counts.borrow_mut().clear();
                }
            }
            let mut pace = shard.pace();
            for group in self.groups() {
                self.start_dead_letters(shard, &group);
                self.finish_update(shard, &group);
                pace.step().await;
            }
            self.timer.expired().await;
        }
    }

    fn start_dead_letters(self: &Rc<Self>, shard: &Rc<Shard>, group: &Rc<Group>) {
        let first = self.apply(shard, group, |it, _| it.archiving().next());
        if first.flatten().is_some() && !group.is_writing_letters.replace(true) {
            let (task, queue, group) = (Rc::clone(shard), Rc::clone(self), Rc::clone(group));
            shard.spawn_catch_up_detached(async move {
                let ended = or(queue.ended(), task.draining().wait());
                let written = async {
                    dead_letters::write_all(&task, &queue, &group).await;
                    group.is_writing_letters.set(false);
                    queue.finish_update(&task, &group);
                };
                or(ended, written).await;
            });
        }
    }
}

impl Group {
    pub(super) fn settings(&self, shard: &Shard) -> Rc<ShareSettings> {
        let mut cached = self.settings.borrow_mut();
        Rc::clone(
            cached
                .get_or_insert_with(|| Rc::new(group_settings::share_settings(shard, &self.name))),
        )
    }

    pub(super) fn delivery_settings(&self, shard: &Shard) -> Settings {
        let settings = self.settings(shard);
        Settings {
            lock_ms: settings.record_lock_duration_ms,
            delivery_limit: settings.delivery_count_limit,
            max_locks: settings.max_record_locks,
            allows_renewal: settings.renew_enabled,
            backoff_ms: settings.retry_backoff_ms.into(),
            backoff_max_ms: settings.retry_backoff_max_ms.into(),
            has_dead_letters: settings.dead_letter_topic.is_some(),
        }
    }

    /// Starts to wait for a remote offset, unless the group already waits, and returns the time left.
    pub(super) fn remaining_store_wait(&self, offset: Offset) -> Duration {
        let now = millrace_runtime::now();
        let end = self
            .store_wait
            .get()
            .map_or(now + STORE_WAIT, |(_, end)| end);
        self.store_wait.set(Some((offset, end)));
        end.saturating_duration_since(now)
    }

    /// Ends the wait for the store if a remote read has reached its offset.
    pub(super) fn end_store_wait(&self, read_end: Offset) {
        self.store_wait
            .update(|wait| wait.filter(|(offset, _)| *offset >= read_end));
    }

    fn retire(&self, log: LogId) {
        self.is_replaced.set(true);
        self.consumers.take().wake_all(log);
    }
}

impl ReviewTimer {
    fn set(&self, wait: Duration) {
        let at = millrace_runtime::now() + wait;
        if self.at.get().is_none_or(|before| at < before) {
            self.at.set(Some(at));
            self.rescheduled.notify();
        }
    }

    async fn expired(&self) {
        let is_due = || {
            self.at
                .get()
                .is_some_and(|at| at <= millrace_runtime::now())
        };
        if is_due() {
            millrace_runtime::yield_to_all().await;
        }
        while !is_due() {
            match self.at.get() {
                Some(at) => or(self.rescheduled.notified(), Sleep::until(at)).await,
                None => self.rescheduled.notified().await,
            }
        }
        self.at.set(None);
    }
}

impl Watcher for ReviewTimer {
    fn id(&self) -> Option<usize> {
        (!self.is_ended.get()).then(|| std::ptr::from_ref(self).addr())
    }

    fn changed(&self, _: LogId) {
        self.is_watching.set(false);
        self.set(Duration::ZERO);
    }
}

fn record_activity(shard: &Shard, source: SourceRef<'_>, activity: Activity) {
    if activity == Activity::default() {
        return;
    }
    let metrics = shard.metrics();
    metrics.add(Counter::ShareRecordsAcquired, activity.acquired);
    metrics.add(Counter::ShareRecordsAccepted, activity.accepted);
    metrics.add(Counter::ShareRecordsReleased, activity.released);
    metrics.add(Counter::ShareLockTimeouts, activity.timed_out);
    metrics.add(Counter::ShareRecordsDead, activity.dead);
    metrics.add(Counter::ShareRecordsExpired, activity.expired);
    if activity.timed_out > 0 {
        metrics.attribute(Event::LockTimeout, "", source, activity.timed_out);
    }
}
