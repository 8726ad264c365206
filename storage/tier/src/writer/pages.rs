//! Moves entries into pages, and rewrites the pages whose objects are replaced.

use std::ops::Range;

use millrace_model::Offset;

use super::Writer;
use crate::entry::encode_page;
use crate::{Bucket, Condition, Entry, ObjectId, Priority, TierError, Trash, load_page};

/// The replacement of a range of offsets. It changes the draft only when all pages are stored.
pub(super) struct Splice {
    offsets: Range<Offset>,
    /// The new data objects, until they have been placed.
    unplaced: Vec<Entry>,
    added: Vec<ObjectId>,
    removed: Vec<Trash>,
}

impl Splice {
    pub(super) fn new(offsets: Range<Offset>, objects: Vec<Entry>) -> Self {
        Self {
            offsets,
            added: objects.iter().map(|entry| entry.id).collect(),
            unplaced: objects,
            removed: Vec::new(),
        }
    }
}

impl Writer {
    pub(super) async fn splice(
        &mut self,
        bucket: &dyn Bucket,
        mut splice: Splice,
    ) -> Result<(), TierError> {
        let first = self.created;
        let entries = self
            .splice_into(bucket, self.draft.entries.clone(), &mut splice)
            .await;
        let mut entries = entries.inspect_err(|_| self.discard_from(first))?;
        entries.append(&mut splice.unplaced);
        for id in &splice.added {
            self.unlisted.remove(id);
        }
        let draft = self.edit();
        draft.entries = entries;
        draft.trash.append(&mut splice.removed);
        Ok(())
    }

    /// Creates pages until the draft has at most two pages' worth of adjacent entries of one level.
    pub(super) async fn fold(&mut self, bucket: &dyn Bucket) -> Result<(), TierError> {
        while let Some(range) = self.foldable() {
            let children = self.draft.entries[range.clone()].to_vec();
            let page = self.put_page(bucket, &children).await?;
            self.unlisted.remove(&page.id);
            self.edit().entries.splice(range, [page]);
        }
        Ok(())
    }

    fn foldable(&self) -> Option<Range<usize>> {
        let mut start = 0;
        for run in self.draft.entries.chunk_by(|a, b| a.id.level == b.id.level) {
            if run.len() > 2 * self.page_entries {
                // The first objects expire next, which would dissolve their page at once.
                let start = if start == 0 { self.page_entries } else { start };
                return Some(start..start + self.page_entries);
            }
            start += run.len();
        }
        None
    }

    /// Applies a splice to the entries of the head or of a page. The new objects take the place of
    /// the first one that they replace.
    async fn splice_into(
        &mut self,
        bucket: &dyn Bucket,
        entries: Vec<Entry>,
        splice: &mut Splice,
    ) -> Result<Vec<Entry>, TierError> {
        let Range { start: base, end } = splice.offsets;
        let mut result = Vec::with_capacity(entries.len() + 1);
        for entry in entries {
            let is_covered = base <= entry.base() && entry.end <= end;
            if entry.end <= base || end <= entry.base() {
                result.push(entry);
            } else if is_covered && (!entry.is_page() || splice.unplaced.is_empty()) {
                result.append(&mut splice.unplaced);
                splice.removed.push(Trash::tree(entry.id));
            } else if entry.is_page() {
                let children = load_page(bucket, self.head.log, entry.id, Priority::Upload).await?;
                let children = Box::pin(self.splice_into(bucket, children, splice)).await?;
                for children in children.chunks(2 * self.page_entries) {
                    let page = self.put_page(bucket, children).await?;
                    splice.added.push(page.id);
                    result.push(page);
                }
                splice.removed.push(Trash::single(entry.id));
            } else {
                return Err(TierError::Misaligned { base, end });
            }
        }
        Ok(result)
    }

    async fn put_page(
        &mut self,
        bucket: &dyn Bucket,
        children: &[Entry],
    ) -> Result<Entry, TierError> {
        let log = self.head.log;
        let id = self.new_id(children[0].base(), children[0].id.level + 1);
        let put = bucket.put(
            &id.key(log),
            vec![encode_page(log, id, children)],
            Condition::None,
        );
        put.await.inspect_err(|_| self.discard(id))?;
        Ok(Entry::of_page(id, children))
    }
}
