//! A consumer's partitions from one Fetch to the next, so that only those that have changed are read.
//!
//! A partition is *idle* if its last read reached the end, the consumer asks for that offset, and the
//! owning shard has reported no change since. All other partitions are *due*.
//!
//! **Invariant:** between requests, every due partition is a candidate or on the change list.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::{Arc, Weak};

use millrace_kafka::{FetchPartition, FetchRequest};
use millrace_model::{ErrorCode, LogId, Offset, ShardId, TopicId};
use millrace_operations::operations::names::TopicRef;
use millrace_runtime::collections::HashMap;
use millrace_security::Principal;
use millrace_security::rules::Rules;
use millrace_storage::Backlog;
use slab::Slab;

use super::read::{ConsumerView, Interest, PartitionRead};
use super::result::PartitionResult;
use super::signed;
use crate::context::RequestContext;

/// The partitions of a fetch session, or of a connection's last Fetch without a session.
pub(super) struct Subscription {
    /// Whether its topics are named by id.
    pub(super) by_id: bool,
    slots: Slab<Slot>,
    index: HashMap<(TopicKey, i32), usize>,
    next_order: u64,
    /// Slots that may be due. Some may have been removed.
    candidates: Vec<usize>,
    /// Slots of partitions that the request names again. They are not in `index`.
    duplicates: Vec<usize>,
    /// The consumer and the ACLs for which the idle partitions were read.
    reader: Option<(Reader, Weak<Rules>)>,
    interest: Arc<Interest>,
}

/// A topic's name or id, as given in the request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum TopicKey {
    Name(Rc<str>),
    Id(TopicId),
}

/// A partition of a subscription.
pub(super) struct Slot {
    pub(super) topic: TopicKey,
    pub(super) requested: FetchPartition,
    /// Partitions are served in this order. One that has returned records moves to the end.
    pub(super) order: u64,
    pub(super) is_duplicate: bool,
    /// The position of its result in the running Fetch.
    pub(super) result: Option<usize>,
    /// Its key in the shared reads.
    pub(super) log: Option<LogId>,
    /// The offsets in the last response.
    reported: Option<Offsets>,
    /// The offset at which the last response ended.
    next: Option<Offset>,
    /// The frames at `next`, if the last response had space for none of them.
    backlog: Backlog,
    /// Whether `reported` and `backlog` still describe the partition.
    is_current: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Offsets {
    high_watermark: i64,
    last_stable_offset: i64,
    log_start: i64,
}

#[derive(PartialEq, Eq)]
struct Reader {
    user: Option<Principal>,
    address: IpAddr,
    /// The address of the listener's state, which lives as long as the shard.
    listener: usize,
    view: ConsumerView,
}

impl Subscription {
    pub(super) fn new(consumer_shard: ShardId, by_id: bool) -> Self {
        Self {
            by_id,
            slots: Slab::new(),
            index: HashMap::default(),
            next_order: 0,
            candidates: Vec::new(),
            duplicates: Vec::new(),
            reader: None,
            interest: Interest::new(consumer_shard),
        }
    }

    /// Applies a full request: its partitions, in its order, replace the present ones.
    pub(super) fn replace(&mut self, request: &FetchRequest) {
        let first = self.next_order;
        for (topic, requested) in partitions(request, self.by_id) {
            match self
                .index
                .get(&(topic.clone(), requested.partition))
                .copied()
            {
                Some(at) if self.slots[at].order >= first => {
                    let at = self.insert(topic, requested);
                    self.slots[at].is_duplicate = true;
                    self.duplicates.push(at);
                }
                Some(at) => {
                    self.move_to_end(at);
                    self.change(at, requested);
                }
                None => self.add(topic, requested),
            }
        }
        self.remove_where(|slot| slot.order < first);
    }

    /// Applies an incremental request.
    pub(super) fn update(&mut self, request: &FetchRequest) {
        for forgotten in &request.forgotten_topics_data {
            let topic = TopicKey::new(&forgotten.topic, forgotten.topic_id, self.by_id);
            for partition in &forgotten.partitions {
                if let Some(&at) = self.index.get(&(topic.clone(), *partition)) {
                    self.remove(at);
                }
            }
        }
        for (topic, requested) in partitions(request, self.by_id) {
            match self.index.get(&(topic.clone(), requested.partition)) {
                Some(&at) => self.change(at, requested),
                None => self.add(topic, requested),
            }
        }
    }

    /// Makes all partitions due if the consumer, its options or the ACLs have changed.
    pub(super) fn set_reader(&mut self, context: &RequestContext, view: &ConsumerView) {
        let reader = Reader {
            user: context.user.clone(),
            address: context.peer.ip(),
            listener: Rc::as_ptr(&context.listener).addr(),
            view: view.clone(),
        };
        let rules = context
            .rules
            .as_ref()
            .map_or_else(Weak::new, Arc::downgrade);
        if !matches!(&self.reader, Some((current, current_rules)) if *current == reader && current_rules.ptr_eq(&rules))
        {
            self.reader = Some((reader, rules));
            self.mark_all_due();
        }
    }

    pub(super) fn mark_all_due(&mut self) {
        self.candidates.clear();
        for (at, slot) in &mut self.slots {
            slot.is_current = false;
            self.candidates.push(at);
        }
    }

    /// Moves the partitions that have become due to `due`, and sorts that in serving order. The
    /// caller must pass a result for each to [`Self::report`].
    pub(super) fn take_due(&mut self, due: &mut Vec<usize>) {
        let reads = self.interest.reads();
        self.interest.changes.drain(|log| {
            if let Some(read) = reads.get(&log) {
                self.slots[read.at].is_current = false;
                self.candidates.push(read.at);
            }
        });
        drop(reads);
        let is_due = |at: &usize| self.slots.get(*at).is_some_and(|slot| !slot.is_idle());
        due.extend(self.candidates.drain(..).filter(is_due));
        due.sort_unstable_by_key(|at| self.slots[*at].order);
        due.dedup();
    }

    /// Records the log that a slot names, or `None` if the consumer may not read it.
    pub(super) fn resolve(&mut self, at: usize, log: Option<LogId>) {
        let slot = &mut self.slots[at];
        let before = std::mem::replace(&mut slot.log, log);
        if before != log {
            let mut reads = self.interest.reads();
            if let Some(before) = before {
                reads.remove(&before);
            }
            reads.extend(log.map(|log| (log, slot.read(at, log))));
        }
    }

    /// Records a partition's final result. Returns whether an incremental response must include it.
    pub(super) fn report(&mut self, result: &PartitionResult) -> bool {
        let slot = &mut self.slots[result.at];
        let offsets = (result.code == ErrorCode::None).then_some(Offsets {
            high_watermark: result.high_watermark,
            last_stable_offset: result.last_stable_offset,
            log_start: result.log_start,
        });
        let has_moved = std::mem::replace(&mut slot.reported, offsets) != offsets;
        (slot.next, slot.result) = (result.next, None);
        slot.backlog = match result.records.is_empty() {
            true => result.backlog,
            false => Backlog::default(),
        };
        slot.is_current = result.is_stable && slot.backlog.len == result.backlog.len;
        if !slot.is_idle() {
            self.candidates.push(result.at);
        }
        if !result.records.is_empty() {
            self.move_to_end(result.at);
        }
        has_moved || result.is_urgent() || !result.records.is_empty()
    }

    /// Drops what only the finished request needed.
    pub(super) fn end_request(&mut self) {
        for at in self.duplicates.drain(..) {
            self.slots.remove(at);
        }
        // Requests that a quota keeps from reading would let the list grow.
        self.candidates.sort_unstable();
        self.candidates.dedup();
    }

    /// Removes the partitions that do not exist or may not be read, whose names can be long.
    pub(super) fn remove_unresolved(&mut self) {
        self.remove_where(|slot| slot.log.is_none());
    }

    pub(super) fn slot_mut(&mut self, at: usize) -> &mut Slot {
        &mut self.slots[at]
    }

    pub(super) fn slot(&self, at: usize) -> &Slot {
        &self.slots[at]
    }

    /// Adds the results of the partitions that were not read, because a full response names all.
    pub(super) fn add_idle_results(&self, results: &mut Vec<PartitionResult>) {
        results.reserve_exact(self.slots.len() - results.len());
        for (at, slot) in self.slots.iter().filter(|(_, slot)| slot.result.is_none()) {
            results.push(slot.last_result(at));
        }
    }

    /// Returns whether no request has read it yet.
    pub(super) fn is_new(&self) -> bool {
        self.reader.is_none()
    }

    pub(super) fn interest(&self) -> &Arc<Interest> {
        &self.interest
    }

    pub(super) fn len(&self) -> usize {
        self.index.len()
    }

    /// Returns the number of partitions for which it holds memory.
    pub(super) fn capacity(&self) -> usize {
        self.slots.capacity()
    }

    fn add(&mut self, topic: TopicKey, requested: &FetchPartition) {
        let at = self.insert(topic.clone(), requested);
        self.index.insert((topic, requested.partition), at);
    }

    fn insert(&mut self, topic: TopicKey, requested: &FetchPartition) -> usize {
        let at = self.slots.insert(Slot {
            topic,
            requested: requested.clone(),
            order: 0,
            is_duplicate: false,
            result: None,
            log: None,
            reported: None,
            next: None,
            backlog: Backlog::default(),
            is_current: false,
        });
        self.move_to_end(at);
        self.candidates.push(at);
        at
    }

    fn change(&mut self, at: usize, requested: &FetchPartition) {
        let slot = &mut self.slots[at];
        if slot.requested == *requested {
            return;
        }
        let epochs = |it: &FetchPartition| (it.current_leader_epoch, it.last_fetched_epoch);
        if epochs(&slot.requested) != epochs(requested) {
            slot.is_current = false;
        }
        slot.requested = requested.clone();
        if let Some(log) = slot.log {
            self.interest.reads().insert(log, slot.read(at, log));
        }
        self.candidates.push(at);
    }

    fn move_to_end(&mut self, at: usize) {
        self.slots[at].order = self.next_order;
        self.next_order += 1;
    }

    fn remove_where(&mut self, should_remove: impl Fn(&Slot) -> bool) {
        let removed = self.slots.iter().filter(|(_, slot)| should_remove(slot));
        let removed: Vec<usize> = removed.map(|(at, _)| at).collect();
        removed.into_iter().for_each(|at| self.remove(at));
    }

    fn remove(&mut self, at: usize) {
        self.resolve(at, None);
        let slot = self.slots.remove(at);
        self.index.remove(&(slot.topic, slot.requested.partition));
    }
}

impl Slot {
    pub(super) fn read(&self, at: usize, log: LogId) -> PartitionRead {
        PartitionRead {
            at,
            log,
            offset: self.requested.fetch_offset,
            max_bytes: self.max_bytes(),
            leader_epoch: self.requested.current_leader_epoch,
            last_fetched_epoch: self.requested.last_fetched_epoch,
            resume_at: None,
            at_least_one: false,
        }
    }

    pub(super) fn max_bytes(&self) -> usize {
        usize::try_from(self.requested.partition_max_bytes).unwrap_or(0)
    }

    /// Returns whether the last response left out all its records, or the consumer has moved.
    pub(super) fn may_be_behind(&self) -> bool {
        self.backlog.len > 0 || self.next.is_some() && !self.is_at_next()
    }

    /// Returns whether [`Self::last_result`] makes a survey unnecessary.
    pub(super) fn is_unchanged(&self) -> bool {
        self.is_current && self.is_at_next()
    }

    /// Returns the result of an unchanged partition.
    pub(super) fn last_result(&self, at: usize) -> PartitionResult {
        let offsets = self
            .reported
            .expect("an unchanged partition has been reported");
        PartitionResult {
            high_watermark: offsets.high_watermark,
            last_stable_offset: offsets.last_stable_offset,
            log_start: offsets.log_start,
            next: self.next,
            backlog: self.backlog,
            is_stable: self.is_current,
            ..PartitionResult::rejected(at, ErrorCode::None)
        }
    }

    /// Returns the [`Backlog::min_read`] that earlier requests have found at this offset.
    pub(super) fn min_read(&self, offset: Option<Offset>) -> usize {
        if offset == self.next {
            self.backlog.min_read
        } else {
            0
        }
    }

    fn is_at_next(&self) -> bool {
        self.next.map(signed) == Some(self.requested.fetch_offset)
    }

    fn is_idle(&self) -> bool {
        self.is_unchanged() && self.backlog.len == 0
    }
}

impl TopicKey {
    fn new(name: &str, id: TopicId, by_id: bool) -> Self {
        match by_id {
            true => Self::Id(id),
            false => Self::Name(name.into()),
        }
    }

    pub(super) fn topic_ref(&self) -> TopicRef<'_> {
        match self {
            Self::Name(name) => TopicRef::Name(name),
            Self::Id(id) => TopicRef::Id(*id),
        }
    }
}

/// Returns the partitions listed in a request.
fn partitions(
    request: &FetchRequest,
    by_id: bool,
) -> impl Iterator<Item = (TopicKey, &FetchPartition)> {
    request.topics.iter().flat_map(move |topic| {
        let key = TopicKey::new(&topic.topic, topic.topic_id, by_id);
        topic
            .partitions
            .iter()
            .map(move |requested| (key.clone(), requested))
    })
}
