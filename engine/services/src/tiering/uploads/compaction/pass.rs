//! One compaction pass: it scans the keys of the dirty objects, and then rewrites the objects from
//! the log start. Each step transfers one object, and can be repeated after an error.
//!
//! **Invariant:** objects are replaced oldest first, so the draft can be committed after any step.

use millrace_model::{LogId, Offset};
use millrace_runtime::blocking;
use millrace_storage::{AbortedTransaction, RangeScan, TombstoneRules};
use millrace_tier::{
    Bucket, BucketError, DataObject, Entry, FormatError, Head, Object, Priority, Seek, TierError,
    Writer, decode_object, find,
};

use super::rewrite::{Rewrite, Totals};

#[derive(Clone, Copy, Debug)]
pub(super) struct PassLimits {
    /// The size of the key table.
    pub(super) key_memory: usize,
    /// Small objects are merged up to this size.
    pub(super) object_bytes: usize,
}

pub(super) struct Pass {
    /// Absent while another thread processes an object, and if that step was cancelled.
    phase: Option<Phase>,
    /// The offsets that the current phase has yet to read.
    next: Offset,
    end: Offset,
    /// The draft's `compacted_to` after the last step.
    compacted_to: Offset,
    object_bytes: usize,
}

enum Phase {
    Scan(Box<RangeScan>),
    Rewrite(Box<Rewrite>),
}

impl Pass {
    /// Starts a pass over the objects below `end`.
    pub(super) fn start(writer: &Writer, end: Offset, limits: PassLimits) -> Self {
        let Head {
            log,
            log_start,
            cleaned_to,
            compacted_to,
            ..
        } = *writer.draft();
        let next = cleaned_to.max(log_start).min(end);
        let scan = RangeScan::new(log, next..end, limits.key_memory);
        Self {
            phase: Some(Phase::Scan(Box::new(scan))),
            next,
            end,
            compacted_to,
            object_bytes: limits.object_bytes,
        }
    }

    /// Takes the next step of a pass that [`Self::continues`]. Returns the totals after the last.
    pub(super) async fn step(
        &mut self,
        bucket: &dyn Bucket,
        writer: &mut Writer,
        rules: TombstoneRules,
    ) -> Result<Option<Totals>, TierError> {
        if let Some(Phase::Rewrite(rewrite)) = &mut self.phase
            && let Some(object) = rewrite.ready.front()
        {
            writer.append(bucket, object.clone()).await?;
            rewrite.ready.pop_front();
            return Ok(None);
        }
        let draft = writer.draft();
        let next = self.next.max(draft.log_start);
        if next < self.end
            && let Some(entry) =
                find(bucket, draft, Seek::Offset(next), Priority::Background).await?
        {
            let cleaned_to = draft.cleaned_to;
            self.read(bucket, draft.log, entry).await?;
            // Replicas evict the marked records, so only an intact object is marked.
            writer.mark_compacted(entry.end, cleaned_to);
            self.compacted_to = writer.draft().compacted_to;
            return Ok(None);
        }
        self.phase = Some(Phase::Rewrite(match self.take_phase() {
            Phase::Scan(scan) => {
                self.next = Offset::ZERO;
                Box::new(Rewrite::new(draft, scan.finish(rules), self.object_bytes))
            }
            Phase::Rewrite(mut rewrite) => {
                rewrite.end_group();
                if rewrite.ready.is_empty() {
                    writer.mark_compacted(self.end, self.end);
                    return Ok(Some(rewrite.totals));
                }
                rewrite
            }
        }));
        Ok(None)
    }

    /// Whether no step was cancelled, and the head was not emptied since the pass started.
    pub(super) fn continues(&self, draft: &Head) -> bool {
        self.phase.is_some() && draft.compacted_to >= self.compacted_to
    }

    /// Returns the offset of the object that the next step reads.
    pub(super) const fn next_read(&self) -> Offset {
        self.next
    }

    /// Returns the size of the object that the next step uploads.
    pub(super) fn next_upload(&self) -> Option<u64> {
        match self.phase.as_ref()? {
            Phase::Scan(_) => None,
            Phase::Rewrite(rewrite) => rewrite.ready.front().map(DataObject::bytes),
        }
    }

    async fn read(
        &mut self,
        bucket: &dyn Bucket,
        log: LogId,
        entry: Entry,
    ) -> Result<(), TierError> {
        let key = entry.key(log);
        let object = match bucket
            .get(&key, Some(0..entry.bytes), Priority::Background)
            .await
        {
            Err(BucketError::NotFound) => return Err(TierError::Missing { key }),
            object => object?,
        };
        let mut phase = self.take_phase();
        let (result, phase) = blocking(move || (phase.add(log, &entry, &object), phase)).await;
        if let Phase::Scan(scan) = self.phase.insert(phase) {
            self.end = scan.end();
        }
        result.map_err(|reason| TierError::Damaged { key, reason })?;
        self.next = entry.end;
        Ok(())
    }

    fn take_phase(&mut self) -> Phase {
        self.phase
            .take()
            .expect("a cancelled pass is not continued")
    }
}

impl Phase {
    fn add(&mut self, log: LogId, entry: &Entry, object: &Object) -> Result<(), FormatError> {
        let (index, frames) = decode_object(&object.bytes, log, entry)?;
        let aborted = index.aborted.iter().map(|aborted| AbortedTransaction {
            producer: aborted.producer,
            first: aborted.first,
            marker: aborted.marker,
        });
        match self {
            Self::Scan(scan) => scan.add(&frames, aborted.collect()),
            Self::Rewrite(rewrite) => rewrite.add(entry.base(), &frames, aborted.collect()),
        }
        Ok(())
    }
}
