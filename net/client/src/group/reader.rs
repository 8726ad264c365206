//! Reads a member's partitions: merges their streams in arrival order, and tracks the returned and
//! processed offsets of each.
//!
//! A stopped partition returns no records but is kept until it is removed, because its position
//! still has to be committed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::vec;

use millrace_model::{Decompressor, LogId, Offset, PartitionId};
use millrace_wire::OffsetSpec;

use super::commit::is_recreated;
use super::initial_partitions::InitialPartitions;
use super::{GroupPartition, GroupRecord};
use crate::consumer::credit::HeldCredit;
pub(super) use crate::consumer::feed::Until;
use crate::consumer::feed::{BufferedFrame, Feed, Item, Numbered};
use crate::consumer::fetcher::{OpenPolicy, Stop};
use crate::consumer::record;
use crate::{Client, ClientError, ConsumerRecord, OffsetReset};

/// The state of one partition.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) partition: GroupPartition,
    /// The next offset to return to the application.
    pub(super) position: Offset,
    /// The first unprocessed offset. It is below `position` while the application processes the
    /// latest records.
    pub(super) processed: Offset,
    /// The committed offset.
    pub(super) committed: Option<Offset>,
    /// The high watermark when the stream was first opened.
    end: Offset,
    open: bool,
    failed: bool,
    /// Whether the fetcher has reported an error, and has delivered nothing since.
    interrupted: bool,
    stopped: bool,
    /// Whether the partition is paused. Its fetcher stops as soon as the start offset is known.
    paused: bool,
    /// Dropped to stop the fetcher.
    fetcher: Option<Stop>,
}

/// The fetchers, buffered frames and positions of a member's partitions.
#[derive(Debug)]
pub(super) struct Reader {
    client: Client,
    initial_partitions: InitialPartitions,
    decompressed_bytes_max: usize,
    /// Keyed by fetcher number. Numbers are never reused, so items from a stopped fetcher are
    /// ignored.
    slots: BTreeMap<usize, Slot>,
    /// The slot at which the last search for one with unread records has stopped.
    unfinished: AtomicUsize,
    feed: Feed,
    current: Option<CurrentFrame>,
    /// The slot whose records were returned last.
    last: Option<usize>,
    decompressor: Decompressor,
}

/// The frame whose records are currently being returned.
#[derive(Debug)]
struct CurrentFrame {
    number: usize,
    topic: Arc<str>,
    records: vec::IntoIter<ConsumerRecord>,
    next: Offset,
    _credit: HeldCredit,
}

impl Reader {
    pub(super) fn new(
        client: Client,
        reset: OffsetReset,
        initial_partitions: InitialPartitions,
        buffer_bytes: usize,
        decompressed_bytes_max: usize,
        rack: Option<&str>,
    ) -> Result<Self, ClientError> {
        Ok(Self {
            feed: Feed::new(client.clone(), reset, rack, buffer_bytes)?,
            client,
            initial_partitions,
            decompressed_bytes_max,
            slots: BTreeMap::new(),
            unfinished: AtomicUsize::new(0),
            current: None,
            last: None,
            decompressor: Decompressor::new(),
        })
    }

    /// Starts reading a partition at the committed offset, or according to the reset policy.
    pub(super) fn start(&mut self, partition: GroupPartition, committed: Option<Offset>) {
        let from = match committed {
            Some(offset) => OffsetSpec::At(offset),
            None => self.initial_partitions.start_of(partition.log),
        };
        // The assignment may be newer than the cached metadata.
        let (shared, id) = (self.client.shared(), partition.log.topic);
        shared.metadata_cache().set_topic_id(&partition.topic, id);
        self.start_at(partition, from, committed);
    }

    /// Restarts the partition in slot `number` at a new position.
    pub(super) fn seek(&mut self, number: usize, to: OffsetSpec) {
        if let Some(slot) = self.slots.get(&number) {
            let (partition, committed) = (slot.partition.clone(), slot.committed);
            self.remove(std::slice::from_ref(&partition));
            self.start_at(partition, to, committed);
        }
    }

    /// Pauses a partition and discards its buffered frames.
    pub(super) fn pause(&mut self, number: usize) {
        let Some(slot) = self.slots.get_mut(&number) else {
            return;
        };
        slot.paused = true;
        if slot.open {
            slot.fetcher = None;
        }
        self.feed.forget(number);
        self.current.take_if(|current| current.number == number);
    }

    /// Resumes a paused partition at its position.
    pub(super) fn resume(&mut self, number: usize) {
        match self.slots.get_mut(&number) {
            Some(slot) if slot.paused && slot.open => {
                let position = slot.position;
                self.seek(number, OffsetSpec::At(position));
            }
            // The fetcher is still running and has fetched nothing.
            Some(slot) => slot.paused = false,
            None => {}
        }
    }

    /// Returns a partition's slot number, if it is being read.
    pub(super) fn number_of(&self, topic: &str, partition: PartitionId) -> Option<usize> {
        let mut slots = self.slots.iter();
        let found = slots.find(|(_, slot)| {
            let assigned = &slot.partition;
            !slot.stopped && *assigned.topic == *topic && assigned.log.partition == partition
        });
        found.map(|(number, _)| *number)
    }

    fn start_at(&mut self, partition: GroupPartition, from: OffsetSpec, committed: Option<Offset>) {
        let (number, stop) = self.feed.start(partition.log, from, OpenPolicy::Retry);
        let slot = Slot {
            partition,
            position: committed.unwrap_or(Offset::ZERO),
            processed: committed.unwrap_or(Offset::ZERO),
            committed,
            end: Offset::ZERO,
            open: false,
            failed: false,
            interrupted: false,
            stopped: false,
            paused: false,
            fetcher: Some(stop),
        };
        self.slots.insert(number, slot);
    }

    /// Stops these partitions; no more of their records are returned.
    pub(super) fn stop(&mut self, partitions: &[GroupPartition]) {
        let logs: BTreeSet<_> = partitions.iter().map(|it| it.log).collect();
        for (number, slot) in &mut self.slots {
            if logs.contains(&slot.partition.log) {
                (slot.stopped, slot.fetcher) = (true, None);
                self.feed.forget(*number);
                self.current.take_if(|current| current.number == *number);
            }
        }
    }

    /// Stops and removes these partitions.
    pub(super) fn remove(&mut self, partitions: &[GroupPartition]) {
        self.stop(partitions);
        let logs: BTreeSet<_> = partitions.iter().map(|it| it.log).collect();
        self.slots
            .retain(|_, slot| !logs.contains(&slot.partition.log));
    }

    /// Marks all returned records as processed. Called when the application calls again.
    pub(super) fn mark_processed(&mut self) {
        // All records returned since the last call are from one partition.
        if let Some(slot) = self.last.take().and_then(|last| self.slots.get_mut(&last)) {
            slot.processed = slot.position;
        }
    }

    /// Returns the partitions whose processed offset differs from the committed offset. Partitions
    /// that are not open yet have no position and are skipped.
    pub(super) fn uncommitted(&self) -> impl Iterator<Item = &Slot> {
        self.slots
            .values()
            .filter(|slot| slot.open && slot.committed != Some(slot.processed))
    }

    /// Like [`Reader::uncommitted`], without the partitions of recreated topics.
    pub(super) fn committable(&self) -> Vec<&Slot> {
        let is_current = |slot: &&Slot| !is_recreated(&self.client, &slot.partition);
        self.uncommitted().filter(is_current).collect()
    }

    /// Records these offsets as committed.
    pub(super) fn mark_committed(&mut self, offsets: &[(LogId, Offset)]) {
        let offsets: BTreeMap<_, _> = offsets.iter().rev().copied().collect();
        for slot in self.slots.values_mut() {
            if let Some(offset) = offsets.get(&slot.partition.log) {
                slot.committed = Some(*offset);
            }
        }
    }

    /// Returns all partitions that are not stopped.
    pub(super) fn slots(&self) -> impl Iterator<Item = &Slot> {
        self.slots.values().filter(|slot| !slot.stopped)
    }

    /// Returns whether every partition has reached the end offset it had when it was opened.
    pub(super) fn is_at_end(&self) -> bool {
        // Starting at the last result keeps the calls for one backlog linear in its partitions.
        let first = self.unfinished.load(Ordering::Relaxed);
        let mut slots = self.slots.range(first..).chain(self.slots.range(..first));
        let unfinished = slots.find(|(_, slot)| !slot.stopped && !slot.is_at_end());
        self.unfinished.store(
            unfinished.map_or(0, |(number, _)| *number),
            Ordering::Relaxed,
        );
        unfinished.is_none()
    }

    /// Returns the next record of the current frame.
    pub(super) fn next_of_current(&mut self) -> Option<GroupRecord> {
        let current = self.current.as_mut()?;
        let record = current.records.next()?;
        let is_last = current.records.as_slice().is_empty();
        let position = match is_last {
            true => current.next,
            false => record.offset.plus(1),
        };
        if let Some(slot) = self.slots.get_mut(&current.number) {
            slot.position = position;
        }
        self.last = Some(current.number);
        let topic = Arc::clone(&current.topic);
        if is_last {
            self.current = None;
        }
        Some(GroupRecord { topic, record })
    }

    /// Makes the next frame of a selected partition the current frame, waiting for one if needed.
    pub(super) async fn load(&mut self, until: Until) -> Result<(), ClientError> {
        let item = self.feed.receive(until).await;
        self.handle(item, until)
    }

    /// Like [`Self::load`], but returns false instead of waiting.
    pub(super) fn try_load(&mut self, until: Until) -> Result<bool, ClientError> {
        let item = self.feed.try_receive(until);
        item.map_or(Ok(false), |item| self.handle(item, until).map(|()| true))
    }

    /// Returns the number of remaining records in the current frame.
    pub(super) fn current_len(&self) -> usize {
        self.current.as_ref().map_or(0, |it| it.records.len())
    }

    fn handle(&mut self, (number, item): Numbered, until: Until) -> Result<(), ClientError> {
        if let Some(slot) = self.slots.get_mut(&number) {
            slot.interrupted = matches!(item, Item::Interrupted(_));
        }
        match item {
            Item::Frame(fetched) if self.is_selected(number, until) => self.decode(number, fetched),
            Item::Frame(fetched) => {
                let is_read = |slot: &Slot| !slot.stopped && !slot.paused && !slot.failed;
                if self.slots.get(&number).is_some_and(is_read) {
                    self.feed.postpone(number, fetched);
                }
                Ok(())
            }
            Item::Opened(opened) => {
                if let Some(slot) = self.slots.get_mut(&number) {
                    slot.open = true;
                    slot.position = opened.start;
                    slot.processed = opened.start;
                    slot.end = opened.high_watermark;
                    if slot.paused {
                        slot.fetcher = None;
                    }
                }
                Ok(())
            }
            Item::PartitionCount(_) => unreachable!("the coordinator assigns added partitions"),
            Item::Failed(error) => match self.slots.get_mut(&number) {
                Some(slot) if !slot.stopped => {
                    slot.failed = true;
                    Err(*error)
                }
                _ => Ok(()),
            },
            Item::Interrupted(error) => match self.slots.get(&number) {
                Some(slot) if !slot.stopped => Err(*error),
                _ => Ok(()),
            },
        }
    }

    fn is_selected(&self, number: usize, until: Until) -> bool {
        self.slots.get(&number).is_some_and(|slot| {
            !slot.stopped
                && !slot.paused
                && !slot.failed
                && (until == Until::Forever || !slot.is_at_end())
        })
    }

    fn decode(&mut self, number: usize, fetched: BufferedFrame) -> Result<(), ClientError> {
        let Some(slot) = self.slots.get_mut(&number) else {
            return Ok(());
        };
        let decoded = record::decode(
            slot.partition.log,
            &fetched.bytes,
            slot.position,
            &mut self.decompressor,
            self.decompressed_bytes_max,
        );
        slot.failed = decoded.is_err();
        let (records, next) = decoded?;
        if records.is_empty() {
            let from = std::mem::replace(&mut slot.position, next);
            slot.processed = next;
            let GroupPartition { topic, log, .. } = &slot.partition;
            let lost = record::lost(topic, log.partition, from, next);
            let lost = lost.filter(|_| fetched.follows_corruption);
            return lost.map_or(Ok(()), Err);
        }
        self.current = Some(CurrentFrame {
            number,
            topic: Arc::clone(&slot.partition.topic),
            records: records.into_iter(),
            next,
            _credit: fetched.credit,
        });
        Ok(())
    }
}

impl Slot {
    fn is_at_end(&self) -> bool {
        self.failed || self.interrupted || self.paused || (self.open && self.position >= self.end)
    }
}
