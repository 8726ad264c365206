//! A queue of batches that keeps the first one outside the heap.
//!
//! With keyed records, most partitions have at most one batch at a time and are not in the
//! processor's cache, so a separate buffer would cost a cache miss for each batch.

use std::collections::VecDeque;

use super::batch::Batch;

/// **Invariant:** `rest` is empty if there is no `first`.
#[derive(Debug, Default)]
pub(super) struct BatchList {
    first: Option<Box<Batch>>,
    rest: VecDeque<Box<Batch>>,
}

impl BatchList {
    pub(super) fn push_back(&mut self, batch: Box<Batch>) {
        match self.first {
            None => self.first = Some(batch),
            Some(_) => self.rest.push_back(batch),
        }
    }

    pub(super) fn push_front(&mut self, batch: Box<Batch>) {
        if let Some(second) = self.first.replace(batch) {
            self.rest.push_front(second);
        }
    }

    pub(super) fn pop_front(&mut self) -> Option<Box<Batch>> {
        let first = self.first.take()?;
        self.first = self.rest.pop_front();
        Some(first)
    }

    pub(super) fn pop_front_if(
        &mut self,
        predicate: impl FnOnce(&Batch) -> bool,
    ) -> Option<Box<Batch>> {
        self.front().filter(|it| predicate(it))?;
        self.pop_front()
    }

    /// Moves all batches of `other` to the end.
    pub(super) fn append(&mut self, other: &mut Self) {
        while let Some(batch) = other.pop_front() {
            self.push_back(batch);
        }
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Batch> {
        let batches = self.first.iter_mut().chain(&mut self.rest);
        batches.map(AsMut::as_mut)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Batch> {
        self.first.iter().chain(&self.rest).map(AsRef::as_ref)
    }

    pub(super) fn front(&self) -> Option<&Batch> {
        self.first.as_deref()
    }

    pub(super) fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.rest.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_none()
    }
}
