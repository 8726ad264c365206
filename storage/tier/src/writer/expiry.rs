//! Removes objects from the start of the draft, and deletes them after a grace period.

use std::collections::BTreeSet;

use millrace_model::{LeaderEpochs, Offset, Timestamp};

use super::Writer;
use crate::garbage::delete_trash;
use crate::lookup::load_intact_page;
use crate::planted::{Planted, is_planted};
use crate::{Bucket, Entry, TierError, Trash};

/// Selects the oldest objects for expiry. Either condition is sufficient.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retention {
    /// An object expires if all its records are older than this time.
    pub before: Option<Timestamp>,
    /// Whole objects of up to this total size expire.
    pub excess_bytes: u64,
    /// How to recognize the objects of a broker whose clock was ahead.
    pub future: Option<FutureTimes>,
}

/// Recognizes objects whose timestamps are in the future because a broker's clock was ahead. They
/// expire with the first later object that was appended before [`Retention::before`].
#[derive(Clone, Copy, Debug)]
pub struct FutureTimes {
    /// Later times are in the future.
    pub after: Timestamp,
    /// Whether the timestamps of records are a broker's. Otherwise only append times are.
    pub is_log_append_time: bool,
}

impl FutureTimes {
    fn matches(self, entry: &Entry) -> bool {
        entry.newest_timestamp > self.after
            && (self.is_log_append_time || entry.first_appended > self.after)
    }
}

impl Writer {
    /// Returns the log start offset that retention asks for. The caller makes it durable in the log
    /// before it calls [`Self::trim`]. An unreadable page expires only as a whole.
    ///
    /// # Errors
    /// [`TierError::Bucket`] if a request fails.
    pub async fn expired_below(
        &self,
        bucket: &dyn Bucket,
        retention: Retention,
    ) -> Result<Offset, TierError> {
        let (mut start, mut excess) = (self.draft.log_start, retention.excess_bytes);
        let mut unvisited: Vec<_> = self.draft.entries.iter().rev().copied().collect();
        let is_old = |time| retention.before.is_some_and(|before| time < before);
        // Whether objects with future timestamps lie between `start` and the current one.
        let mut has_skipped = false;
        while let Some(entry) = unvisited.pop() {
            if has_skipped && is_old(entry.first_appended) {
                (start, has_skipped) = (start.max(entry.base()), false);
            }
            if !has_skipped && (entry.bytes <= excess || is_old(entry.newest_timestamp)) {
                excess = excess.saturating_sub(entry.bytes);
                start = start.max(entry.end);
            } else if entry.is_page()
                && let Some(children) = load_intact_page(bucket, self.head.log, entry.id).await?
            {
                unvisited.extend(children.iter().rev());
            } else if retention.future.is_some_and(|it| it.matches(&entry)) {
                (excess, has_skipped) = (0, true);
            } else {
                break;
            }
        }
        Ok(start)
    }

    /// Raises the draft's log start offset and moves the objects below it to the trash. If it
    /// reaches the tiered end offset, the next object starts there.
    ///
    /// # Errors
    /// [`TierError::Bucket`] if a request fails. The log start offset is raised nevertheless.
    pub async fn trim(&mut self, bucket: &dyn Bucket, log_start: Offset) -> Result<(), TierError> {
        if log_start > self.draft.log_start {
            match log_start < self.draft.tiered_end {
                true => self.remove_below(log_start),
                false => self.restart_at(log_start),
            }
        }
        while let Some(page) = self.draft.entries.first().copied().filter(Entry::is_page)
            && let Some(children) = load_intact_page(bucket, self.head.log, page.id).await?
        {
            let draft = self.edit();
            draft.entries.splice(..1, children);
            draft.trash.push(Trash::single(page.id));
            self.remove_below(self.draft.log_start);
        }
        if is_planted(Planted::StartFalls)
            && let Some(first) = self.draft.entries.first()
        {
            self.edit().log_start = log_start.max(first.base());
        }
        Ok(())
    }

    /// Moves all objects to the trash. The next object starts at `log_start`, or at the draft's log
    /// start offset if that is higher.
    pub fn restart_at(&mut self, log_start: Offset) {
        let draft = self.edit();
        draft
            .trash
            .extend(draft.entries.drain(..).map(|entry| Trash::tree(entry.id)));
        draft.log_start = draft.log_start.max(log_start);
        draft.cleared_end = draft.cleared_end.max(draft.tiered_end);
        draft.tiered_end = draft.log_start;
        draft.compacted_to = draft.compacted_to.min(draft.log_start);
        draft.cleaned_to = draft.cleaned_to.min(draft.log_start);
        draft.epochs = LeaderEpochs::default();
    }

    /// Deletes the objects that were committed to the trash at or before `before`, removes them from
    /// the draft, and returns their number.
    ///
    /// # Errors
    /// [`TierError::Bucket`] if a request fails.
    pub async fn empty_trash(
        &mut self,
        bucket: &dyn Bucket,
        before: Timestamp,
    ) -> Result<usize, TierError> {
        let head = if is_planted(Planted::DeleteBeforeHead) {
            &self.draft
        } else {
            &self.head
        };
        let expired = head.trash.iter().filter(|trash| trash.since <= before);
        let expired: BTreeSet<_> = expired.map(|trash| trash.id).collect();
        let (due, retained): (Vec<Trash>, _) = self
            .draft
            .trash
            .iter()
            .partition(|trash| expired.contains(&trash.id));
        let deleted = delete_trash(bucket, self.head.log, &due).await?;
        if deleted > 0 {
            self.edit().trash = retained;
        }
        Ok(deleted)
    }

    fn remove_below(&mut self, log_start: Offset) {
        let draft = self.edit();
        let expired = draft
            .entries
            .partition_point(|entry| entry.end <= log_start);
        draft.trash.extend(
            draft
                .entries
                .drain(..expired)
                .map(|entry| Trash::tree(entry.id)),
        );
        draft.log_start = log_start;
        draft.epochs.truncate_start(log_start);
    }
}
