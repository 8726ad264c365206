//! The invariants T1 to T5 of `storage/FORMAT.md`, and what readers must see.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_lite::future::block_on;
use millrace_model::Offset;
use millrace_tier::memory::MemoryBucket;
use millrace_tier::{Head, ObjectId, Priority, Seek, find, keys, load_index};

use crate::support::{LOG, aborted, epoch_of, frames, time_of};

pub(crate) fn ensure(condition: bool, violation: &str) -> Result<(), String> {
    condition.then_some(()).ok_or_else(|| violation.to_owned())
}

/// Compares each state of the bucket with the previous one.
#[derive(Default)]
pub(crate) struct Checker {
    pub(crate) head: Head,
    listed: BTreeSet<ObjectId>,
    /// The keys, the head and the number of writes at the last audit.
    objects: (Vec<String>, Option<Bytes>, u64),
}

impl Checker {
    /// `evicted` and `expired` are the highest local start and log start offsets of all replicas.
    pub(crate) fn check(
        &mut self,
        bucket: &MemoryBucket,
        evicted: u64,
        expired: u64,
    ) -> Result<(), String> {
        let objects = (
            bucket.keys(),
            bucket.object(&keys::head(LOG)),
            bucket.requests().puts,
        );
        if objects != self.objects {
            self.objects = objects;
            self.check_objects(bucket, expired)?;
        }
        ensure(
            evicted <= self.head.tiered_end.0.max(expired),
            "T2: evicted records are not in the bucket",
        )
    }

    fn check_objects(&mut self, bucket: &MemoryBucket, expired: u64) -> Result<(), String> {
        let audit = bucket.audit(LOG).map_err(|error| format!("T1: {error}"))?;
        let (old, head) = (&self.head, audit.head.unwrap_or_default());
        let offsets = head.log_start.0..head.tiered_end.0;
        if head == *old {
            return Ok(());
        }
        let rank = |head: &Head| (head.owner.generation, head.leader_epoch, head.term);
        ensure(
            rank(&head) >= rank(old) && head.serial > old.serial,
            "a fenced writer replaced the head",
        )?;
        let has_log =
            offsets.is_empty() || audit.frames.concat().ends_with(&frames(offsets.clone()));
        ensure(has_log, "T3: the frames differ from the log")?;
        ensure(
            offsets
                .clone()
                .all(|at| head.epoch_at(Offset(at)) == Some(epoch_of(at))),
            "T3: the epochs differ from the log",
        )?;
        ensure(
            audit
                .listed
                .difference(&self.listed)
                .all(|id| id.term == head.term),
            "T4: the head adopted another term's object",
        )?;
        ensure(
            (old.log_start.0..=expired).contains(&offsets.start),
            "T5: the log start offset is wrong",
        )?;
        (self.head, self.listed) = (head, audit.listed);
        Ok(())
    }
}

/// Compares the lookups of every offset and timestamp with a scan of the log.
pub(crate) fn check_lookups(bucket: &MemoryBucket, head: &Head) -> Result<(), String> {
    let lookup = |seek| {
        block_on(find(bucket, head, seek, Priority::Read)).map_err(|error| error.to_string())
    };
    for offset in head.log_start.0..head.tiered_end.0 {
        let from = Offset(offset);
        let entry = lookup(Seek::Offset(from))?.ok_or("an offset was not found")?;
        ensure(
            (entry.base()..entry.end).contains(&from),
            "an offset was found in another object",
        )?;
        let index = block_on(load_index(bucket, LOG, &entry, Priority::Read))
            .map_err(|error| error.to_string())?;
        ensure(
            index
                .aborted_in(from..from.plus(1))
                .eq(aborted(offset..offset + 1)),
            "an aborted transaction is visible",
        )?;
        let time = time_of(offset + 3);
        let first = (entry.base().0..head.tiered_end.0).find(|at| time_of(at & !1) >= time);
        let expected = lookup(Seek::Offset(first.map_or(head.tiered_end, Offset)))?;
        ensure(
            lookup(Seek::Time { time, from })? == expected,
            "a timestamp was found in another object",
        )?;
    }
    Ok(())
}
