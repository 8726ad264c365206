//! Uploads data objects and adds them to the draft.

use millrace_model::{LeaderEpochs, Offset, Timestamp};

use super::Writer;
use super::pages::Splice;
use crate::entry::are_consecutive;
use crate::planted::{Planted, is_planted};
use crate::{Bucket, Condition, DataObject, Entry, Head, ObjectId, TierError, Trash};

/// A smaller last object is replaced by one that includes it, so that a quiet partition does not
/// accumulate tiny objects.
const SMALL_OBJECT_BYTES: u64 = 1 << 20;

/// Failed uploads are left to the sweep once the trash is this long, so that an outage does not
/// grow the head.
const TRASH_FOR_FAILURES: usize = 256;

/// A data object that the bucket has confirmed.
#[derive(Clone, Debug)]
pub struct UploadedObject {
    entry: Entry,
    epochs: LeaderEpochs,
}

impl Writer {
    /// The offset at which the next object starts. It includes the last object if that is small,
    /// local, not compacted, and was first appended to at or after `since`.
    #[must_use]
    pub fn next_base(&self, local_start: Offset, since: Timestamp) -> Offset {
        let draft = self.draft();
        let lowest = local_start.max(draft.log_start).max(draft.compacted_to);
        let small = draft.entries.last().filter(|last| {
            last.bytes < SMALL_OBJECT_BYTES && last.base() >= lowest && last.first_appended >= since
        });
        small.map_or(draft.tiered_end, Entry::base)
    }

    /// Uploads an object and adds it to the draft, in place of any objects with the same offsets.
    ///
    /// # Errors
    /// Same as [`Self::replace`].
    pub async fn append(
        &mut self,
        bucket: &dyn Bucket,
        object: DataObject,
    ) -> Result<(), TierError> {
        let first = self.created;
        let result = match self.upload(bucket, object).await {
            Ok(uploaded) => self.replace(bucket, &[uploaded]).await,
            Err(error) => Err(error),
        };
        self.discard_from(first);
        result
    }

    /// Uploads an object under a new key, for [`Self::replace`]. Uploads can run concurrently.
    pub fn upload(
        &mut self,
        bucket: &dyn Bucket,
        object: DataObject,
    ) -> impl Future<Output = Result<UploadedObject, TierError>> + use<> {
        let DataObject {
            mut entry,
            epochs,
            parts,
        } = object;
        entry.id = self.new_id(entry.base(), 0);
        let put = bucket.put(&entry.key(self.head.log), parts, Condition::None);
        async move {
            match put.await {
                Err(error) if !is_planted(Planted::HeadBeforeObject) => Err(error.into()),
                _ => Ok(UploadedObject { entry, epochs }),
            }
        }
    }

    /// Adds consecutive objects to the draft, and moves those with the same offsets to the trash.
    ///
    /// # Errors
    /// [`TierError::Misaligned`] if the result would have a gap or an overlap, or if an object is
    /// not an unused upload of this writer. Others if a request fails. The entries are unchanged.
    pub async fn replace(
        &mut self,
        bucket: &dyn Bucket,
        objects: &[UploadedObject],
    ) -> Result<(), TierError> {
        let Head {
            log_start,
            tiered_end,
            ..
        } = *self.draft;
        let entries = objects.iter().map(|object| object.entry);
        let (expired, new): (Vec<_>, Vec<_>) = entries.partition(|entry| entry.end <= log_start);
        if let Some((first, last)) = new.first().zip(new.last()) {
            let (base, end) = (first.base(), last.end);
            let are_unused = new.iter().all(|entry| self.unlisted.contains(&entry.id));
            if base > tiered_end || !are_consecutive(&new) || !are_unused {
                return Err(TierError::Misaligned { base, end });
            }
            // The old and new first objects may start at different offsets below the log start.
            let base = if base <= log_start {
                Offset::ZERO
            } else {
                base
            };
            self.splice(bucket, Splice::new(base..end, new)).await?;
            let draft = self.edit();
            draft.tiered_end = tiered_end.max(end);
            for epoch in objects.iter().flat_map(|object| object.epochs.starts()) {
                draft.epochs.assign(epoch.epoch, epoch.start);
            }
            draft.epochs.truncate_start(log_start);
        }
        expired.iter().for_each(|entry| self.discard(entry.id));
        Ok(())
    }

    /// Records that compaction may rewrite the objects below `compacted_to`, which never decreases,
    /// and that no key has two records below `cleaned_to`.
    pub fn mark_compacted(&mut self, compacted_to: Offset, cleaned_to: Offset) {
        let draft = self.edit();
        draft.compacted_to = draft.compacted_to.max(compacted_to).min(draft.tiered_end);
        draft.cleaned_to = cleaned_to.min(draft.compacted_to);
    }

    /// Abandons every upload that has not been added to the draft.
    pub fn discard_uploads(&mut self) {
        self.discard_from(0);
    }

    /// Abandons the unlisted objects from this number on.
    pub(super) fn discard_from(&mut self, number: u32) {
        let ids: Vec<_> = self
            .unlisted
            .iter()
            .copied()
            .filter(|id| id.number >= number)
            .collect();
        ids.into_iter().for_each(|id| self.discard(id));
    }

    pub(super) fn discard(&mut self, id: ObjectId) {
        if self.unlisted.remove(&id) && self.draft.trash.len() < TRASH_FOR_FAILURES {
            self.edit().trash.push(Trash::single(id));
        }
    }

    pub(super) fn new_id(&mut self, base: Offset, level: u32) -> ObjectId {
        let id = ObjectId {
            base,
            term: self.head.term,
            number: self.created,
            level,
        };
        if !is_planted(Planted::ReusedKey) {
            self.created = self
                .created
                .checked_add(1)
                .expect("a term creates fewer than 2^32 objects");
        }
        self.unlisted.insert(id);
        id
    }
}
