//! Uploads the records of a missing or damaged object again from the leader's log.
//!
//! **Invariant:** the new objects have every record of the one that they replace.

use std::ops::Range;

use millrace_model::Offset;
use millrace_shard::partition::Partition;
use millrace_tier::{
    AbortedRange, Bucket, Entry, ObjectBuilder, Priority, Seek, TierError, Writer, find,
    load_prefix,
};

use super::claim::Term;
use super::compaction::Compaction;
use super::task::Uploader;
use super::turn::log_failure;
use crate::ShardServices;
use crate::TieredPartition;
use crate::tiering::status::{BacklogCause, StoreRepair};

impl Uploader {
    /// Checks the object that contains `offset`, and replaces it if its local records are damaged
    /// in the store. The next turn then checks the following object.
    pub(super) async fn repair_object(
        &self,
        partition: &Partition,
        bucket: &dyn Bucket,
        term: &mut Term,
        offset: Offset,
    ) -> Result<(), BacklogCause> {
        let (log, draft) = (partition.log(), term.writer.draft());
        let at = |offset| find(bucket, draft, Seek::Offset(offset), Priority::Upload);
        let entry = match at(offset.max(draft.log_start)).await {
            Ok(Some(entry)) => entry,
            Ok(None) => return Ok(()),
            Err(error @ TierError::Bucket(_)) => return Err(error.into()),
            Err(_) => {
                partition.upload().request_store_repair(StoreRepair::Head);
                return Ok(());
            }
        };
        let local = log.local_start().max(entry.base())..entry.end;
        if local.is_empty() || term.replacement.is_some() || !self.may_upload(partition) {
            return Ok(());
        }
        let checked = self
            .shard
            .uploads()
            .check_object(bucket, partition.id(), &entry, local);
        let damage = match checked.await {
            Ok(()) => return Ok(()),
            Err(error @ TierError::Bucket(_)) => return Err(error.into()),
            Err(damage) => damage,
        };
        let start = entry.base().max(draft.log_start);
        // A log that was compacted locally may lack the tombstones of values in earlier objects.
        let lacks_tombstones = draft.log_start < start && start < log.precompacted_end();
        if lacks_tombstones || log.has_problem() || log.lost().iter().any(|it| it.to > start) {
            return Err(log_failure(format!(
                "{damage}, and the log may lack some of its records"
            )));
        }
        // The local copy has values whose tombstones compaction has removed from later objects.
        let end = match draft.compacted_to > entry.end {
            true => at(Offset(draft.compacted_to.0 - 1)).await?,
            false => None,
        };
        let (end, cleaned_to) = (end.unwrap_or(entry).end, draft.cleaned_to.min(start));
        term.compaction = Compaction::default();
        let writer = &mut term.writer;
        let replaced = self.reupload(partition, bucket, writer, &entry, start..end);
        if let Err(cause) = replaced.await {
            writer.discard_uploads();
            return Err(cause);
        }
        writer.mark_compacted(Offset::ZERO, cleaned_to);
        millrace_log::warn!(partition = partition.name(), %damage, "uploaded records again");
        partition
            .upload()
            .request_store_repair(StoreRepair::Object(end));
        Ok(())
    }

    /// Replaces the objects of `offsets`. The evicted records of the first are copied from it.
    async fn reupload(
        &self,
        partition: &Partition,
        bucket: &dyn Bucket,
        writer: &mut Writer,
        first: &Entry,
        offsets: Range<Offset>,
    ) -> Result<(), BacklogCause> {
        let (log, id, budget) = (
            partition.log(),
            partition.id(),
            &self.shard.uploads().state().memory,
        );
        let limit = self
            .shard
            .tiering()
            .settings()
            .object_bytes
            .min(budget.limit());
        let (mut next, mut objects) = (offsets.start, Vec::new());
        while next < offsets.end {
            let _memory = budget.reserve(limit).await;
            let (mut builder, mut aborted) = (ObjectBuilder::new(id, next), Vec::new());
            if objects.is_empty() && next < log.local_start() {
                let frames;
                (frames, aborted) = load_prefix(bucket, id, first, log.local_start()).await?;
                builder = ObjectBuilder::new(id, first.base());
                builder.push(&frames, usize::MAX).map_err(log_failure)?;
            }
            let from = builder.offsets().end;
            // No record is new, so the copy lag holds none back.
            self.fill(partition, &mut builder, offsets.end..offsets.end, limit)
                .await?;
            let end = builder.offsets().end;
            let local = log.aborted_transactions(from..end).await;
            aborted.extend(
                local
                    .map_err(log_failure)?
                    .into_iter()
                    .map(|it| AbortedRange {
                        producer: it.producer,
                        first: it.first,
                        marker: it.marker,
                    }),
            );
            if end <= next || from < log.local_start() || !self.may_upload(partition) {
                return Err(log_failure(format!(
                    "the batch at offset {next} cannot be uploaded again"
                )));
            }
            self.shard.tiering().copy_quota(builder.len() as u64).await;
            objects.push(writer.upload(bucket, builder.finish(aborted)).await?);
            next = end;
        }
        Ok(writer.replace(bucket, &objects).await?)
    }
}
