//! What clients were told, and whether it fits.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::sim::trace::{Violation, ensure};

/// A record: its producer, and its number among those of this producer. What it says is both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Sent {
    pub(super) producer: u32,
    pub(super) number: u64,
}

impl Sent {
    pub(super) fn text(self) -> String {
        format!("{}/{}", self.producer, self.number)
    }

    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        // Spaces that only make it longer follow.
        let text = text.split(|byte| *byte == b' ').next()?;
        let (producer, number) = std::str::from_utf8(text).ok()?.split_once('/')?;
        Some(Self {
            producer: producer.parse().ok()?,
            number: number.parse().ok()?,
        })
    }
}

/// What is known of one partition.
#[derive(Default)]
struct Partition {
    /// Which record stands at an offset, by who has read it or was told so.
    at: BTreeMap<u64, Sent>,
    /// Where records were said to stand.
    acknowledged: BTreeMap<Sent, Option<u64>>,
    /// Where the log started when a record was acknowledged, if retention works on it.
    started: BTreeMap<Sent, u64>,
    /// The end of what was acknowledged.
    end: u64,
    /// For each leader epoch that was seen before all later ones, what was acknowledged by then: its leader has that.
    begun: BTreeMap<i32, u64>,
    /// The lowest and the highest end that clients were told in a leader epoch.
    told_ends: BTreeMap<i32, (u64, u64)>,
    /// Somebody has asked for the deletion of what is below.
    deleted_to: u64,
}

/// See the module's documentation.
#[derive(Default)]
pub(super) struct Ledger {
    partitions: RefCell<BTreeMap<i32, Partition>>,
    violation: RefCell<Option<Violation>>,
    commits: RefCell<BTreeMap<String, (i64, i64)>>,
}

impl Ledger {
    /// Notes the first violation, for what comes after may be its consequence.
    pub(super) fn note(&self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.violation.borrow_mut().get_or_insert(violation);
        }
    }

    pub(super) fn violation(&self) -> Option<Violation> {
        self.violation.borrow().clone()
    }

    fn of<T>(&self, partition: i32, change: impl FnOnce(&mut Partition) -> T) -> T {
        change(self.partitions.borrow_mut().entry(partition).or_default())
    }

    /// A record was acknowledged, at this offset if that was said.
    pub(super) fn acknowledged(&self, partition: i32, sent: Sent, offset: Option<u64>) {
        self.note(self.of(partition, |known| {
            known.acknowledged.insert(sent, offset);
            known.end = known.end.max(offset.map_or(0, |offset| offset + 1));
            offset.map_or(Ok(()), |offset| known.stands(partition, offset, sent))
        }));
    }

    /// The log started there when this record was acknowledged.
    pub(super) fn acknowledged_from(&self, partition: i32, sent: Sent, start: u64) {
        if self.has_retention(partition) {
            self.of(partition, |known| known.started.insert(sent, start));
        }
    }

    /// Whether any record may be removed at any time. A log need not know a producer's batch again that is gone: a new replica never
    /// had it, and a full disk has no room for a note of it.
    pub(super) fn has_retention(&self, partition: i32) -> bool {
        self.kept_from(partition) == u64::MAX
    }

    /// A record was read at this offset.
    pub(super) fn read(&self, partition: i32, offset: u64, sent: Sent) {
        self.note(self.of(partition, |known| known.stands(partition, offset, sent)));
    }

    /// Somebody was told that a partition is led in this epoch.
    pub(super) fn sighted(&self, partition: i32, epoch: i32) {
        self.of(partition, |known| {
            if known
                .begun
                .last_key_value()
                .is_none_or(|(last, _)| *last < epoch)
            {
                known.begun.insert(epoch, known.end);
            }
        });
    }

    /// Who leads a partition in this epoch says that it ends there.
    pub(super) fn ends(&self, partition: i32, epoch: i32, end: u64) {
        let least = self.of(partition, |known| known.begun.get(&epoch).copied());
        self.note(match least {
            Some(least) if end < least => Err(Violation(format!(
                "partition {partition} ends at {end} by its leader in epoch {epoch}, and {least} was acknowledged before"
            ))),
            _ => Ok(()),
        });
    }

    /// Who leads a partition in an epoch says that this begins at `start`, and that the partition ends at `end`. A leader before it may have
    /// told any end up to that start, so it is to tell none below (KIP-207).
    pub(super) fn begins(&self, (partition, epoch): (i32, i32), start: u64, end: u64) {
        // An epoch whose first records are deleted begins with the log.
        if end < start && self.kept_from(partition) < start {
            self.note(Err(Violation(format!(
                "partition {partition} ends at {end} by its leader in epoch {epoch}, which begins at {start}"
            ))));
        }
    }

    /// Who asks the leader of an epoch for the end is told that so much is committed. With records it may for a moment tell less than an
    /// earlier one, as Kafka's leaders do.
    pub(super) fn commits_to(&self, partition: i32, epoch: i32, end: u64) {
        self.note(self.of(partition, |known| {
            let (lowest, highest) = known.told_ends.entry(epoch).or_insert((end, end));
            (*lowest, *highest) = (end.min(*lowest), end.max(*highest));
            let (lowest, highest) = (*lowest, *highest);
            let before = known.told_ends.range(..epoch);
            let before = before.map(|(_, (_, highest))| *highest).max();
            let after = known.told_ends.range(epoch + 1..);
            let after = after.map(|(_, (lowest, _))| *lowest).min();
            ensure!(
                before.is_none_or(|before| before <= lowest)
                    && after.is_none_or(|after| highest <= after),
                "partition {partition}: the end was told in epoch {epoch} as {lowest} to {highest}, \
                 {before:?} in one before, and {after:?} in one after"
            );
            Ok(())
        }));
    }

    /// Somebody is about to ask for the deletion of what is below.
    pub(super) fn deletes(&self, partition: i32, before: u64) {
        self.of(partition, |known| {
            known.deleted_to = known.deleted_to.max(before);
        });
    }

    /// What nobody has asked to delete begins there.
    pub(super) fn kept_from(&self, partition: i32) -> u64 {
        self.of(partition, |known| known.deleted_to)
    }

    /// The end of what was acknowledged.
    pub(super) fn acknowledged_end(&self, partition: i32) -> u64 {
        self.of(partition, |known| known.end)
    }

    /// The end of what was acknowledged or read.
    pub(super) fn committed_end(&self, partition: i32) -> u64 {
        let last = self.of(partition, |known| known.at.keys().next_back().copied());
        last.map_or(0, |last| last + 1)
    }

    /// Somebody is told that a partition starts there.
    pub(super) fn starts(&self, partition: i32, start: u64) {
        let deleted_to = self.kept_from(partition);
        self.note(match start <= deleted_to {
            true => Ok(()),
            false => Err(Violation(format!(
                "partition {partition} is said to start at {start}, and was deleted to {deleted_to} only"
            ))),
        });
    }

    /// What a group has asked to be committed, and what it was told that is.
    pub(super) fn committed(&self, group: &str, asked: i64, is_done: bool) {
        let mut commits = self.commits.borrow_mut();
        let (done, highest) = commits.entry(group.to_owned()).or_insert((-1, -1));
        *highest = asked.max(*highest);
        if is_done {
            *done = asked.max(*done);
        }
    }

    /// What a group was told to be committed.
    pub(super) fn found(&self, group: &str, offset: i64) {
        let known = self.commits.borrow().get(group).copied();
        let (done, highest) = known.unwrap_or((-1, -1));
        let fits = (done..=highest).contains(&offset);
        self.note(match fits {
            true => Ok(()),
            false => Err(Violation(format!(
                "{group} has committed {done} and asked for no more than {highest}, and was told {offset}"
            ))),
        });
    }

    /// Every record that somebody knows, with its partition and offset.
    pub(super) fn each(&self, mut look: impl FnMut(i32, u64, Sent)) {
        for (partition, known) in &*self.partitions.borrow() {
            known
                .at
                .iter()
                .for_each(|(offset, sent)| look(*partition, *offset, *sent));
        }
    }

    /// How much was acknowledged, read and committed.
    pub(super) fn sums(&self) -> (u64, u64, u64) {
        let partitions = self.partitions.borrow();
        let acknowledged = partitions
            .values()
            .map(|known| known.acknowledged.len() as u64);
        let read = partitions.values().map(|known| known.at.len() as u64);
        let commits = self
            .commits
            .borrow()
            .values()
            .map(|(done, _)| done + 1)
            .sum::<i64>();
        (
            acknowledged.sum(),
            read.sum(),
            u64::try_from(commits).unwrap_or(0),
        )
    }

    /// Looks at a partition after all of it was read, up to `end`. `idempotent` says which producers are.
    pub(super) fn audit(&self, partition: i32, end: u64, idempotent: impl Fn(u32) -> bool) {
        self.note(self.of(partition, |known| known.audit(partition, end, idempotent)));
    }
}

impl Partition {
    fn stands(&mut self, partition: i32, offset: u64, sent: Sent) -> Result<(), Violation> {
        let before = *self.at.entry(offset).or_insert(sent);
        ensure!(
            before == sent,
            "partition {partition}: at offset {offset} stood {before:?}, now {sent:?}"
        );
        Ok(())
    }

    fn audit(
        &self,
        partition: i32,
        end: u64,
        idempotent: impl Fn(u32) -> bool,
    ) -> Result<(), Violation> {
        let mut places: BTreeMap<Sent, u64> = BTreeMap::new();
        // Of each producer its last record, and where that stands.
        let mut last: BTreeMap<u32, (u64, u64)> = BTreeMap::new();
        for (offset, sent) in self.at.range(..end) {
            let twice = places.insert(*sent, *offset);
            if !idempotent(sent.producer) {
                continue;
            }
            let started = self.started.get(sent);
            if twice.is_some_and(|first| started.is_some_and(|start| first < *start)) {
                // Retention had taken it when it was sent again. What follows it is held to every rule.
                last.insert(sent.producer, (sent.number, *offset));
                continue;
            }
            ensure!(
                twice.is_none(),
                "partition {partition}: {sent:?} stands at {twice:?} and at {offset}"
            );
            let before = last.insert(sent.producer, (sent.number, *offset));
            let expected = before.map_or(0, |(number, _)| number + 1);
            // Nobody may have read what was deleted.
            let may_miss = before.map_or(0, |(_, at)| at + 1) < self.deleted_to;
            ensure!(
                sent.number == expected || may_miss && sent.number > expected,
                "partition {partition}: {sent:?} stands at {offset} where number {expected} belongs"
            );
        }
        for (sent, offset) in &self.acknowledged {
            let is_deleted = match offset {
                Some(offset) => *offset < self.deleted_to,
                None => self.deleted_to > 0,
            };
            ensure!(
                places.contains_key(sent) || is_deleted,
                "partition {partition}: {sent:?} was acknowledged at {offset:?} and is gone; the end is {end}"
            );
        }
        Ok(())
    }
}
