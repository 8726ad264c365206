//! A list with one item per batch of a request.

use std::ops::{Deref, DerefMut};

/// A list that does not allocate for a single item, because librdkafka sends one batch per request.
pub(crate) struct PerBatch<T> {
    single: Option<T>,
    /// All items, if there are at least two.
    multiple: Vec<T>,
}

impl<T> Default for PerBatch<T> {
    fn default() -> Self {
        Self {
            single: None,
            multiple: Vec::new(),
        }
    }
}

impl<T> PerBatch<T> {
    /// Returns an empty list with room for `count` items.
    pub(super) fn with_capacity(count: usize) -> Self {
        Self {
            single: None,
            multiple: Vec::with_capacity(if count > 1 { count } else { 0 }),
        }
    }

    /// Returns a list of `count` copies of `item`.
    pub(super) fn repeat(item: T, count: usize) -> Self
    where
        T: Clone,
    {
        let (single, multiple) = match count {
            1 => (Some(item), Vec::new()),
            _ => (None, vec![item; count]),
        };
        Self { single, multiple }
    }

    pub(super) fn push(&mut self, item: T) {
        match self.is_empty() {
            true => self.single = Some(item),
            false => self
                .multiple
                .extend(self.single.take().into_iter().chain([item])),
        }
    }

    pub(super) fn into_items(self) -> impl Iterator<Item = T> {
        self.single.into_iter().chain(self.multiple)
    }
}

impl<T> Deref for PerBatch<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        match &self.single {
            Some(single) => std::slice::from_ref(single),
            None => &self.multiple,
        }
    }
}

impl<T> DerefMut for PerBatch<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        match &mut self.single {
            Some(single) => std::slice::from_mut(single),
            None => &mut self.multiple,
        }
    }
}
