//! A value that can be replaced while references to it exist.

use std::cell::{Cell, OnceCell};
use std::ops::Deref;

/// Dereferences to its current value. Earlier values are kept and reused, so its size is bounded by
/// the number of distinct values.
pub(crate) struct Switchable<T> {
    value: T,
    is_current: Cell<bool>,
    next: OnceCell<Box<Self>>,
}

impl<T> Switchable<T> {
    pub(crate) fn new(value: T) -> Self {
        Self {
            value,
            is_current: Cell::new(true),
            next: OnceCell::new(),
        }
    }

    /// Makes `value` the current value.
    pub(crate) fn switch(&self, value: T, is_same: fn(&T, &T) -> bool) {
        self.is_current.set(is_same(&self.value, &value));
        match self.next.get() {
            _ if self.is_current.get() => {}
            Some(next) => next.switch(value, is_same),
            None => _ = self.next.set(Box::new(Self::new(value))),
        }
    }
}

impl<T> Deref for Switchable<T> {
    type Target = T;

    fn deref(&self) -> &T {
        let mut node = self;
        while !node.is_current.get() {
            node = node.next.get().expect("one value is current");
        }
        &node.value
    }
}
