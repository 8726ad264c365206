//! A consumer's partitions, shared between the consumer's shard and the shards that own them.
//!
//! A partition that has nothing for a consumer *parks* it, and is not visited again until it marks
//! itself ready. New records wake one waiting consumer, whose visit wakes the next if records remain.
//!
//! **Invariant:** each partition of a session is ready, has failed, or has parked the consumer.
//! **Invariant:** a consumer that was woken visits the partition or passes the wake-up on.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Poll, Waker};

use millrace_model::{ErrorCode, LogId, ShardId};
use millrace_queues::Holder;
use millrace_runtime::across;
use millrace_shard::shard::Shard;

use super::{Queue, Queues};

static NEXT_SESSION: AtomicU64 = AtomicU64::new(0);

/// One connection of a group member to this broker. It can be used on any shard.
#[derive(Debug)]
pub struct ShareSession(pub(super) Arc<Consumer>);

#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) group: Arc<str>,
    pub(super) holder: Holder,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    partitions: BTreeSet<LogId>,
    /// The partitions that may have records.
    ready: BTreeSet<LogId>,
    /// The partitions that failed in the latest fetch.
    failed: BTreeMap<LogId, ErrorCode>,
    /// The partitions in which the session may hold locks.
    locked: BTreeSet<LogId>,
    /// The partition that the last round began with.
    first: Option<LogId>,
    /// The number of the only fetch that may acquire records.
    fetch: u64,
    waker: Option<Waker>,
    woken_by: Option<LogId>,
    has_acknowledged: bool,
    is_closed: bool,
}

impl ShareSession {
    pub fn new(group: &str, member: &str) -> Self {
        let session = NEXT_SESSION.fetch_add(1, Ordering::Relaxed);
        Self(Arc::new(Consumer {
            group: group.into(),
            holder: Holder {
                session,
                member: member.into(),
            },
            state: Mutex::default(),
        }))
    }

    pub fn group(&self) -> &str {
        &self.0.group
    }

    pub fn member(&self) -> &str {
        &self.0.holder.member
    }

    pub fn partitions(&self) -> Vec<LogId> {
        self.0.state().partitions.iter().copied().collect()
    }

    pub fn partition_count(&self) -> usize {
        self.0.state().partitions.len()
    }

    /// Adds a partition to those that are fetched.
    pub fn add(&self, log: LogId) {
        let mut state = self.0.state();
        if !state.is_closed && state.partitions.insert(log) {
            state.ready.insert(log);
        }
    }

    /// Stops fetching a partition. Its locks remain.
    pub fn forget(&self, shard: &Rc<Shard>, log: LogId) {
        let mut state = self.0.state();
        state.ready.remove(&log);
        state.failed.remove(&log);
        let was_known = state.partitions.remove(&log);
        drop(state);
        if was_known && shard.metadata().leading_epoch(log).is_ok() {
            self.0
                .dispatch(shard, [log], |_, queue, consumer| queue.leave(consumer));
        }
    }

    /// Releases the session's locks, whose deliveries count, and ends a waiting fetch.
    pub fn close(&self, shard: &Rc<Shard>) {
        let closed = State {
            is_closed: true,
            ..State::default()
        };
        let state = std::mem::replace(&mut *self.0.state(), closed);
        state.waker.into_iter().for_each(Waker::wake);
        let logs = state
            .partitions
            .union(&state.locked)
            .copied()
            .chain(state.woken_by);
        self.0.dispatch(shard, logs, |shard, queue, consumer| {
            queue.leave(consumer);
            queue.update(shard, &consumer.group, |it, context| {
                it.release(&consumer.holder, context)
            });
        });
    }
}

impl Consumer {
    /// Returns the number of a new fetch, and the errors of the previous one, which are retried.
    pub(super) fn begin_fetch(&self) -> (u64, BTreeMap<LogId, ErrorCode>) {
        let mut state = self.state();
        let failed = std::mem::take(&mut state.failed);
        state.ready.extend(failed.keys());
        state.fetch += 1;
        (state.fetch, failed)
    }

    /// Prevents further acquisitions for a fetch.
    pub(super) fn end_fetch(&self, fetch: u64) {
        let mut state = self.state();
        if state.fetch == fetch {
            state.fetch += 1;
            state.waker = None;
        }
    }

    /// Returns whether a fetch may acquire records now. If the fetch or the session ends later, its
    /// message reaches the partition's shard after the current task has yielded.
    pub(super) fn may_acquire(&self, fetch: u64, log: LogId) -> bool {
        let mut state = self.state();
        state.locked.insert(log);
        state.fetch == fetch && !state.is_closed
    }

    /// Returns up to `limit` ready partitions. Each round begins with another one.
    pub(super) fn next_round(&self, limit: usize) -> Vec<LogId> {
        let state = &mut *self.state();
        let ready = &state.ready;
        let after = |first| ready.range(first..).copied().find(|log| *log != first);
        let next = state.woken_by.or_else(|| state.first.and_then(after));
        let Some(first) = next.or(ready.first().copied()) else {
            return Vec::new();
        };
        state.first = Some(first);
        let rotated = ready.range(first..).chain(ready.range(..first));
        rotated.copied().take(limit).collect()
    }

    pub(super) fn record_acknowledgement(&self) {
        self.state().has_acknowledged = true;
    }

    pub(super) fn has_acknowledged(&self) -> bool {
        self.state().has_acknowledged
    }

    /// Excludes a partition from the rest of this fetch.
    pub(super) fn fail(&self, log: LogId, code: ErrorCode) {
        let mut state = self.state();
        if state.ready.remove(&log) {
            state.failed.insert(log, code);
        }
    }

    /// Records that a partition has handled a visit.
    pub(super) fn record_visit(&self, log: LogId) {
        self.state().woken_by.take_if(|it| *it == log);
    }

    /// Wakes another consumer if this one was woken and has not visited the partition.
    pub(super) fn wake_next(self: &Arc<Self>, shard: &Rc<Shard>) {
        let log = self.state().woken_by.take();
        self.dispatch(shard, log, |shard, queue, consumer| {
            queue.refresh(shard, &consumer.group)
        });
    }

    /// Waits until a partition is ready. Returns `false` if the session is closed.
    pub(super) async fn until_ready(&self) -> bool {
        across(poll_fn(|cx| {
            let mut state = self.state();
            if state.is_closed || !state.ready.is_empty() {
                state.waker = None;
                return Poll::Ready(!state.is_closed);
            }
            state.waker = Some(cx.waker().clone());
            Poll::Pending
        }))
        .await
    }

    /// Runs `action` for each loaded partition on its shard, without waiting for it.
    pub(super) fn dispatch(
        self: &Arc<Self>,
        shard: &Rc<Shard>,
        logs: impl IntoIterator<Item = LogId>,
        action: impl Fn(&Shard, &Queue, &Self) + Copy + Send + 'static,
    ) {
        for (owner, logs) in by_owner(logs, |log| shard.owner(*log)) {
            let consumer = Arc::clone(self);
            let work = move |owner: Rc<Shard>| async move {
                let visit = |log| {
                    if let Some(queue) = owner.service::<Queues>().loaded(log) {
                        action(&owner, &queue, &consumer);
                    }
                };
                owner.pace().for_each(logs, visit).await;
            };
            let start = move |owner: &Rc<Shard>| owner.run_or_spawn(work(Rc::clone(owner)));
            shard.exchange().post(owner, start);
        }
    }

    /// Marks a partition as ready. Returns whether that woke a fetch.
    fn wake(&self, log: LogId) -> bool {
        let mut state = self.state();
        if !state.partitions.contains(&log) || state.failed.contains_key(&log) {
            return false;
        }
        state.ready.insert(log);
        let Some(waker) = state.waker.take() else {
            return false;
        };
        state.woken_by = Some(log);
        drop(state);
        waker.wake();
        true
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The sessions that fetch from a share-partition.
#[derive(Default)]
pub(super) struct Consumers {
    registrations: BTreeMap<u64, Registration>,
    /// The parked sessions, longest wait first.
    parked: VecDeque<u64>,
}

struct Registration {
    consumer: Weak<Consumer>,
    is_parked: bool,
}

impl Consumers {
    /// Registers a session, and returns the number of sessions.
    pub(super) fn join(&mut self, consumer: &Arc<Consumer>) -> usize {
        self.register(consumer);
        self.registrations.len()
    }

    /// Removes a session, unless it has added the partition again.
    pub(super) fn leave(&mut self, consumer: &Consumer, log: LogId) {
        let id = consumer.holder.session;
        if !consumer.state().partitions.contains(&log) && self.registrations.remove(&id).is_some() {
            self.parked.retain(|it| *it != id);
        }
    }

    pub(super) fn park(&mut self, consumer: &Arc<Consumer>, log: LogId) {
        consumer.state().ready.remove(&log);
        if !std::mem::replace(&mut self.register(consumer).is_parked, true) {
            self.parked.push_back(consumer.holder.session);
        }
    }

    /// Unparks sessions up to the first that has a waiting fetch.
    pub(super) fn wake_one(&mut self, log: LogId) {
        while let Some(id) = self.parked.pop_front() {
            let entry = self
                .registrations
                .get_mut(&id)
                .expect("parked sessions are registered");
            entry.is_parked = false;
            if entry.consumer.upgrade().is_some_and(|it| it.wake(log)) {
                return;
            }
        }
    }

    pub(super) fn wake_all(&mut self, log: LogId) {
        while self.has_parked() {
            self.wake_one(log);
        }
    }

    pub(super) fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    fn register(&mut self, consumer: &Arc<Consumer>) -> &mut Registration {
        let id = consumer.holder.session;
        if !self.registrations.contains_key(&id) {
            // A visit can arrive after the end of its session.
            let before = self.registrations.len();
            self.registrations
                .retain(|_, it| it.consumer.strong_count() > 0);
            if self.registrations.len() < before {
                self.parked.retain(|it| self.registrations.contains_key(it));
            }
        }
        self.registrations
            .entry(id)
            .or_insert_with(|| Registration {
                consumer: Arc::downgrade(consumer),
                is_parked: false,
            })
    }
}

/// Groups items by shard, in the order of their first appearance.
pub(super) fn by_owner<T>(
    items: impl IntoIterator<Item = T>,
    owner: impl Fn(&T) -> ShardId,
) -> Vec<(ShardId, Vec<T>)> {
    let mut groups: Vec<(ShardId, Vec<T>)> = Vec::new();
    for item in items {
        let owner = owner(&item);
        match groups.iter_mut().find(|(it, _)| *it == owner) {
            Some((_, group)) => group.push(item),
            None => groups.push((owner, vec![item])),
        }
    }
    groups
}
