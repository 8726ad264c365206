//! Kafka's rule: records are numbered, and a COMMIT marker replaces the committed offset with the
//! pending one if the pending record has a higher number.

use std::collections::{BTreeMap, BTreeSet};

/// Group, topic, partition.
pub(crate) type Key = (&'static str, &'static str, u32);

/// The effect of a batch on one offset, or of a marker on all offsets of a producer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    Commit(Key, i64),
    Stage(i64, Key, i64),
    Remove(Key),
    End { producer: i64, is_commit: bool },
}

/// An offset as sent by a client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentOffset {
    number: u64,
    pub(crate) offset: i64,
    /// The time of the request.
    pub(crate) at: i64,
}

/// All offsets after a number of events.
#[derive(Clone, Debug, Default)]
pub(crate) struct Offsets {
    next: u64,
    pub(crate) committed: BTreeMap<Key, SentOffset>,
    pub(crate) pending: BTreeMap<(Key, i64), SentOffset>,
    /// Counts of offsets that markers committed, and of those that were superseded.
    pub(crate) committed_by_marker: usize,
    pub(crate) superseded: usize,
}

impl Offsets {
    fn apply(&mut self, event: Event, at: i64) {
        self.next += 1;
        let sent = |offset| SentOffset {
            number: self.next,
            offset,
            at,
        };
        match event {
            Event::Commit(key, offset) => {
                self.committed.insert(key, sent(offset));
            }
            Event::Stage(producer, key, offset) => {
                self.pending.insert((key, producer), sent(offset));
            }
            Event::Remove(key) => {
                self.committed.remove(&key);
                self.pending
                    .retain(|(pending_key, _), _| *pending_key != key);
            }
            Event::End {
                producer,
                is_commit,
            } => {
                let ended = self
                    .pending
                    .extract_if(.., |(_, owner), _| *owner == producer);
                for ((key, _), sent) in ended.filter(|_| is_commit) {
                    let committed = self.committed.get(&key);
                    if committed.is_some_and(|committed| committed.number > sent.number) {
                        self.superseded += 1;
                        continue;
                    }
                    self.committed_by_marker += 1;
                    self.committed.insert(key, sent);
                }
            }
        }
    }

    pub(crate) fn is_pending(&self, key: Key) -> bool {
        self.pending.keys().any(|(pending, _)| *pending == key)
    }

    /// Returns the keys of all committed and pending offsets.
    pub(crate) fn keys(&self) -> BTreeSet<Key> {
        let pending = self.pending.keys().map(|(key, _)| *key);
        self.committed.keys().copied().chain(pending).collect()
    }

    /// Returns the offsets that clients see.
    pub(crate) fn visible(&self) -> Vec<(Key, i64)> {
        let committed = self.committed.iter();
        committed.map(|(key, sent)| (*key, sent.offset)).collect()
    }

    fn groups_of(&self, event: Event) -> Vec<&'static str> {
        match event {
            Event::Commit(key, _) | Event::Stage(_, key, _) | Event::Remove(key) => vec![key.0],
            Event::End { producer, .. } => {
                let pending = self.pending.keys();
                let ended = pending.filter(|(_, owner)| *owner == producer);
                ended.map(|(key, _)| key.0).collect()
            }
        }
    }
}

/// The history of durable and in-flight writes.
#[derive(Default)]
pub(crate) struct Oracle {
    durable: Offsets,
    in_flight: Vec<(u64, Event, i64)>,
    pub(crate) current: Offsets,
    /// The last write that changed a group.
    latest_writes: BTreeMap<&'static str, u64>,
}

impl Oracle {
    pub(crate) fn append(&mut self, write: u64, event: Event, at: i64) {
        for group in self.current.groups_of(event) {
            self.latest_writes.insert(group, write);
        }
        self.current.apply(event, at);
        self.in_flight.push((write, event, at));
    }

    /// Marks the writes below this number as durable.
    pub(crate) fn mark_durable(&mut self, end: u64) {
        self.durable = self.after(end);
        self.in_flight.retain(|(write, ..)| *write >= end);
    }

    /// Discards all writes in flight.
    pub(crate) fn crash(&mut self) {
        self.in_flight.clear();
        self.current = self.durable.clone();
        self.latest_writes.clear();
    }

    /// Returns the state after exactly the writes below this number.
    pub(crate) fn after(&self, end: u64) -> Offsets {
        let mut offsets = self.durable.clone();
        let surviving = self.in_flight.iter().filter(|(write, ..)| *write < end);
        surviving.for_each(|(_, event, at)| offsets.apply(*event, *at));
        offsets
    }

    /// Returns the number of writes that must be durable before a response about the group.
    pub(crate) fn required_writes(&self, group: &str) -> u64 {
        self.latest_writes.get(group).map_or(0, |write| write + 1)
    }
}
