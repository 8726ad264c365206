//! Replaces all objects by the copy of a leader that compacted its log before tiering began.
//!
//! Such a log may lack the tombstone of a value that another replica has uploaded, so it must not
//! continue that replica's objects.

use millrace_model::Offset;
use millrace_shard::partition::PartitionLog;
use millrace_tier::{Bucket, Head, TierError, UploadedObject};

use super::claim::Term;

/// Objects that enter the head together once they cover all of it.
#[derive(Default)]
pub(super) struct Replacement {
    objects: Vec<UploadedObject>,
    pub(super) end: Offset,
}

impl Replacement {
    pub(super) fn if_needed(log: &PartitionLog, head: &Head) -> Option<Self> {
        let is_complete = log.local_start() <= log.log_start().max(head.log_start);
        (is_complete && log.precompacted_end() > head.tiered_end).then(Self::default)
    }
}

impl Term {
    /// Returns the offset at which the next object starts.
    pub(super) fn next_upload(&mut self) -> Offset {
        let draft = self.writer.draft();
        self.replacement.take_if(|_| draft.entries.is_empty());
        self.replacement.as_mut().map_or(draft.tiered_end, |it| {
            it.end = it.end.max(draft.log_start);
            it.end
        })
    }

    /// Adds the next object, which ends at `end`, to the replacement or to the draft.
    pub(super) async fn add(
        &mut self,
        bucket: &dyn Bucket,
        log: &PartitionLog,
        object: UploadedObject,
        end: Offset,
    ) -> Result<(), TierError> {
        let mut objects = match &mut self.replacement {
            Some(replacement) if end < self.writer.draft().tiered_end => {
                replacement.objects.push(object);
                replacement.end = end;
                return Ok(());
            }
            Some(replacement) => replacement.objects.clone(),
            None => Vec::new(),
        };
        objects.push(object);
        self.writer.replace(bucket, &objects).await?;
        // The copy may have records that compaction had removed from the old objects.
        let cleaned_to = self
            .replacement
            .take()
            .map_or(self.writer.draft().cleaned_to, |_| Offset::ZERO);
        // Other replicas must not serve values whose tombstones these objects lack.
        self.writer
            .mark_compacted(log.precompacted_end(), cleaned_to);
        Ok(())
    }
}
