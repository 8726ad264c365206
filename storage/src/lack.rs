//! Signals that a storage's readers would benefit from more memory.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// Invokes a callback when readers would benefit from more memory. It fires once, until it is
/// re-armed.
#[derive(Default)]
pub(crate) struct MemoryPressureSignal {
    is_told: Cell<bool>,
    callback: RefCell<Option<Rc<dyn Fn()>>>,
}

impl MemoryPressureSignal {
    /// Sets the callback.
    pub(crate) fn tell_to(&self, callback: Rc<dyn Fn()>) {
        self.callback.replace(Some(callback));
    }

    pub(crate) fn tell_again(&self) {
        self.is_told.set(false);
    }

    pub(crate) fn tell(&self) {
        if self.is_told.replace(true) {
            return;
        }
        if let Some(callback) = self.callback.borrow().as_deref() {
            callback();
        }
    }
}
