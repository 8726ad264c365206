//! Derives a head from the data objects, if the stored one is lost, damaged or outdated.
//!
//! Every data object holds committed records, whether or not a head has listed it. Offsets without
//! an object get the entry of a missing one, so that readers report them and do not skip them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::Range;

use millrace_model::{LeaderEpoch, LeaderEpochs, LogId, Offset, TierState, Timestamp, sort};

use crate::garbage::{stored_objects, with_descendants};
use crate::inspect::{describe, load_with_retries};
use crate::lookup::load_intact_page;
use crate::swap::swap;
use crate::{Bucket, ChangeAuthor, Entry, Head, ObjectId, TierError, Version, keys};

/// The terms that a lost head may have had beyond those of its objects.
const SKIPPED_TERMS: u32 = 1 << 10;

/// Exceeds any rate of commits, so that the time gives a serial number above the lost one.
const SERIALS_PER_MS: u64 = 1 << 10;

/// The size in the entry of offsets without an object. No object is that small.
const GAP_BYTES: u64 = 2;

/// What the caller of [`rebuild_head`] knows about the partition.
#[derive(Clone, Debug, Default)]
pub struct KnownState {
    /// The caller's epoch. Without one, a head that the cluster already owns is not changed.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The latest head that the caller has seen.
    pub tier: TierState,
    /// The range from the log start offset to the local start, which the head must cover.
    pub evicted: Option<Range<Offset>>,
}

/// Replaces a head that is missing, damaged or outdated, has an unreadable page, or lacks objects
/// that continue it. Returns the new head, or `None` if nothing had to change. This starts a term.
///
/// # Errors
/// [`TierError::Incomplete`] if the store has no object for evicted records, [`TierError::Damaged`]
/// if the head has a later format or the last object is unreadable, and those of a claim.
pub async fn rebuild_head(
    bucket: &dyn Bucket,
    author: ChangeAuthor,
    known: &KnownState,
) -> Result<Option<Head>, TierError> {
    let ChangeAuthor {
        log, owner, now, ..
    } = author;
    let (stored, version) = load_stored(bucket, log).await?;
    match (&stored, known.leader_epoch) {
        (Some(head), _) if head.owner != owner && head.owner.generation >= owner.generation => {
            return Err(TierError::ForeignOwner(head.owner));
        }
        (Some(head), _) if head.is_purged => return Ok(None),
        (Some(head), None) if head.owner == owner => return Ok(None),
        (Some(head), Some(epoch)) if head.owner == owner && head.leader_epoch > epoch => {
            return Err(TierError::Fenced(head.leader_epoch));
        }
        _ => {}
    }
    let Some(head) = derive(bucket, log, stored, known, now).await? else {
        return Ok(None);
    };
    let head = Head {
        owner,
        nonce: author.nonce,
        ..head
    };
    swap(bucket, version.as_ref(), &head).await?;
    Ok(Some(head))
}

/// Returns the head that [`rebuild_head`] would store in a restore, without its owner.
///
/// # Errors
/// [`TierError`] if a request fails, the head has a later format or the last object is unreadable.
pub async fn preview_head(
    bucket: &dyn Bucket,
    log: LogId,
    now: Timestamp,
) -> Result<Option<Head>, TierError> {
    let (stored, _) = load_stored(bucket, log).await?;
    derive(bucket, log, stored, &KnownState::default(), now).await
}

/// Returns the head if it is intact, and its version if it exists.
async fn load_stored(
    bucket: &dyn Bucket,
    log: LogId,
) -> Result<(Option<Head>, Option<Version>), TierError> {
    let key = keys::head(log);
    match load_with_retries(bucket, &key, None, |bytes| Head::decode(bytes, log)).await {
        Ok((Ok(head), object)) => Ok((Some(head), Some(object.version))),
        Ok((Err(reason), object)) => match *object.bytes {
            [b'M', b'R', b'H', b'2'..=b'9', ..] => Err(TierError::Damaged { key, reason }),
            _ => Ok((None, Some(object.version))),
        },
        Err(TierError::Missing { .. }) => Ok((None, None)),
        Err(error) => Err(error),
    }
}

async fn derive(
    bucket: &dyn Bucket,
    log: LogId,
    stored: Option<Head>,
    known: &KnownState,
    now: Timestamp,
) -> Result<Option<Head>, TierError> {
    let is_lost = stored.is_none();
    let old = Head {
        log,
        ..stored.unwrap_or_default()
    };
    let listing = bucket.list(&keys::partition_directory(log)).await?;
    if is_lost && listing.objects.is_empty() && known.tier.serial == 0 {
        return Ok(None);
    }
    let present = BTreeSet::from_iter(stored_objects(&listing));
    let inventory = Inventory::load(bucket, &old, &present, now).await?;
    let last_term = present.iter().map(|id| id.term).fold(old.term, u32::max);
    let is_outdated = is_lost || old.serial < known.tier.serial || last_term > old.term;
    let start = match &known.evicted {
        Some(evicted) => evicted.start.max(old.log_start),
        // Replicas adopt the start, so a missing first object must not advance it.
        None if is_lost && known.tier.serial > 0 => known.tier.start,
        None if is_lost => present.first().map_or(Offset::ZERO, |id| id.base),
        None => old.log_start,
    };
    let mut chain = inventory.best_chain(start, is_outdated);
    let lacks_last = |it: &Entry| !present.contains(&it.id);
    if !is_outdated && !inventory.listed.last().is_some_and(lacks_last) {
        // Concurrent uploads leave a gap when they are interrupted, and none was committed.
        let mut end = old.tiered_end;
        chain.retain(|it| {
            let is_contiguous = it.base() <= end;
            end = if is_contiguous { end.max(it.end) } else { end };
            is_contiguous
        });
    }
    let listed = inventory.listed.iter().filter(|it| it.end > start);
    if !is_outdated && !inventory.has_missing_page && chain.iter().eq(listed) {
        return Ok(None);
    }

    let mut end = chain.last().map_or(start, |it| it.end).max(old.tiered_end);
    // The successor of a small last object begins at the same offset.
    let last = chain.last().map(|it| it.id);
    let replaces = |id: &ObjectId, last: ObjectId| {
        id.base >= last.base && (id.term, id.number) > (last.term, last.number)
    };
    let may_be_last = |id: &ObjectId| id.base >= end || last.is_some_and(|it| replaces(id, it));
    if let Some((_, error)) = inventory.damaged.iter().find(|(id, _)| may_be_last(id)) {
        return Err(error.clone());
    }
    if let Some(local_start) = known.evicted.as_ref().map(|it| it.end)
        && end < local_start
    {
        // An empty listing may come from the wrong bucket, and a current head needs no guess.
        if present.is_empty() || !is_outdated {
            return Err(TierError::Incomplete { end, local_start });
        }
        end = local_start;
    }
    let (term, serial) = match is_outdated {
        true => (
            last_term.saturating_add(SKIPPED_TERMS),
            now.0.unsigned_abs().saturating_mul(SERIALS_PER_MS),
        ),
        false => (old.term + 1, 0),
    };
    let epochs = inventory.epochs(&old.epochs, &chain, start..end);
    let leader_epoch = epochs.latest().unwrap_or_default().max(old.leader_epoch);
    let head = Head {
        leader_epoch,
        term,
        serial: serial
            .max(old.serial.max(known.tier.serial))
            .saturating_add(1),
        committed_at: now,
        // The records of a later leader show that the topic was restored.
        deleted_at: old.deleted_at.filter(|_| leader_epoch == old.leader_epoch),
        log_start: start,
        tiered_end: end,
        compacted_to: old.compacted_to.max(known.tier.compacted_to).min(end),
        cleaned_to: Offset::ZERO,
        epochs,
        entries: inventory.fill_gaps(chain, start..end, term, now),
        ..old
    };
    head.check().map_err(|reason| TierError::Damaged {
        key: keys::head(log),
        reason,
    })?;
    Ok(Some(head))
}

/// The offsets that stay uncovered from an object on, whether it is unlisted, and its age.
type Rank = (u64, bool, Reverse<(u32, u32)>);

/// The data objects that a new head could list.
#[derive(Default)]
struct Inventory {
    /// The data objects of the old head and its readable pages, in offset order.
    listed: Vec<Entry>,
    /// Those of them that do not exist.
    missing: BTreeSet<ObjectId>,
    has_missing_page: bool,
    unlisted: BTreeMap<ObjectId, (Entry, LeaderEpochs)>,
    /// The unlisted objects whose indexes are unreadable.
    damaged: Vec<(ObjectId, TierError)>,
}

impl Inventory {
    async fn load(
        bucket: &dyn Bucket,
        old: &Head,
        present: &BTreeSet<ObjectId>,
        now: Timestamp,
    ) -> Result<Self, TierError> {
        let (mut inventory, mut gaps) = (Self::default(), Vec::new());
        let mut known = BTreeSet::from_iter(with_descendants(bucket, old.log, &old.trash).await?);
        let mut unvisited = Vec::from_iter(old.entries.iter().rev().copied());
        while let Some(entry) = unvisited.pop() {
            if !entry.is_page() {
                known.insert(entry.id);
                inventory.listed.push(entry);
                gaps.extend((entry.bytes == GAP_BYTES).then_some(entry.base()..entry.end));
                inventory
                    .missing
                    .extend((!present.contains(&entry.id)).then_some(entry.id));
            } else if let Some(children) = load_intact_page(bucket, old.log, entry.id).await? {
                unvisited.extend(children.iter().rev());
            } else {
                inventory.has_missing_page = true;
                gaps.push(entry.base()..entry.end);
            }
        }
        // Other objects of earlier terms are orphans, and may precede an unclean election.
        let is_candidate = |id: &&ObjectId| {
            id.level == 0 && (id.term >= old.term || gaps.iter().any(|it| it.contains(&id.base)))
        };
        for id in Vec::from_iter(present.difference(&known).filter(is_candidate).copied()) {
            match describe(bucket, old.log, id, now).await {
                Ok(described) => inventory.unlisted.extend([(id, described)]),
                Err(TierError::Missing { .. }) => {}
                Err(error @ TierError::Damaged { .. }) => inventory.damaged.push((id, error)),
                Err(error) => return Err(error),
            }
        }
        inventory.drop_diverged(&old.epochs);
        Ok(inventory)
    }

    /// Forgets the objects of deposed leaders that end after a later leader has begun.
    fn drop_diverged(&mut self, listed: &LeaderEpochs) {
        let all_epochs = self.unlisted.values().map(|(_, it)| it).chain([listed]);
        let mut starts = BTreeMap::<LeaderEpoch, Offset>::new();
        for it in all_epochs.flat_map(LeaderEpochs::starts) {
            let start = starts.entry(it.epoch).or_insert(it.start);
            *start = it.start.min(*start);
        }
        self.unlisted.retain(|_, (entry, epochs)| {
            epochs.latest().is_none_or(|last| {
                let mut later_epochs = starts.range((Excluded(last), Unbounded));
                later_epochs.all(|(_, start)| entry.end <= *start)
            })
        });
    }

    /// Returns objects without overlaps that leave the fewest offsets from `start` uncovered. Among
    /// equal choices, it prefers a listed object, and then the latest. An outdated head may list
    /// values whose tombstones compaction has since removed, so its objects get no preference.
    fn best_chain(&self, start: Offset, is_outdated: bool) -> Vec<Entry> {
        let unlisted = self.unlisted.values().map(|(entry, _)| entry);
        let candidates = self.listed.iter().chain(unlisted);
        let mut candidates = Vec::from_iter(candidates.filter(|it| it.end > start));
        sort::by_key(&mut candidates, |it| Reverse(it.base()));
        let end = candidates.iter().map(|it| it.end).fold(start, Offset::max);
        // The object with the lowest rank at each offset.
        let mut best = BTreeMap::<Offset, (Rank, Entry)>::new();
        for entry in candidates {
            let (id, base) = (entry.id, entry.base().max(start));
            let mut uncovered = match best.range(entry.end..).next() {
                Some((next, ((uncovered, ..), _))) => next.0 - entry.end.0 + uncovered,
                None => end.0 - entry.end.0,
            };
            if self.missing.contains(&id) {
                uncovered += entry.end.0 - base.0;
            }
            let is_unlisted = is_outdated || self.unlisted.contains_key(&id);
            let rank = (uncovered, is_unlisted, Reverse((id.term, id.number)));
            if best.get(&base).is_none_or(|(other, _)| rank < *other) {
                best.insert(base, (rank, *entry));
            }
        }
        let (mut chain, mut next) = (Vec::new(), start);
        while let Some((_, (_, entry))) = best.range(next..).next() {
            chain.push(*entry);
            next = entry.end;
        }
        chain
    }

    fn epochs(&self, old: &LeaderEpochs, chain: &[Entry], offsets: Range<Offset>) -> LeaderEpochs {
        if offsets.is_empty() {
            return LeaderEpochs::default();
        }
        let mut epochs = old.clone();
        for (_, object_epochs) in chain.iter().filter_map(|it| self.unlisted.get(&it.id)) {
            for it in object_epochs.starts() {
                epochs.assign(it.epoch, it.start);
            }
        }
        epochs.truncate_start(offsets.start);
        epochs
    }

    /// Adds entries for the offsets that `chain` lacks. A damaged object stays listed, so that the
    /// sweep keeps it.
    fn fill_gaps(
        &self,
        chain: Vec<Entry>,
        offsets: Range<Offset>,
        term: u32,
        now: Timestamp,
    ) -> Vec<Entry> {
        let (mut entries, mut next, mut number) = (Vec::new(), offsets.start, 0);
        for entry in chain.into_iter().map(Some).chain([None]) {
            let (gap_end, time) =
                entry.map_or((offsets.end, now), |it| (it.base(), it.newest_timestamp));
            while next < gap_end {
                let mut damaged = self.damaged.iter().map(|(id, _)| *id);
                let id = damaged.clone().rfind(|id| id.base == next);
                let following = damaged.find(|id| id.base > next);
                let end = following.map_or(gap_end, |id| id.base.min(gap_end));
                number += 1;
                entries.push(Entry {
                    id: id.unwrap_or(ObjectId {
                        base: next,
                        term,
                        number,
                        level: 0,
                    }),
                    index_len: 1,
                    end,
                    bytes: GAP_BYTES,
                    max_timestamp: time,
                    newest_timestamp: time,
                    first_appended: time,
                });
                next = end;
            }
            next = entry.map_or(next, |it| it.end);
            entries.extend(entry);
        }
        entries
    }
}
