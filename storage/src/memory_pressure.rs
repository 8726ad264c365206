//! Signals that a storage's readers would benefit from more memory.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// Invokes a callback when readers would benefit from more memory. It fires once, until it is
/// re-armed.
#[derive(Default)]
pub(crate) struct MemoryPressureSignal {
    is_notified: Cell<bool>,
    callback: RefCell<Option<Rc<dyn Fn()>>>,
}

impl MemoryPressureSignal {
    /// Sets the callback.
    pub(crate) fn set_callback(&self, callback: Rc<dyn Fn()>) {
        self.callback.replace(Some(callback));
    }

    pub(crate) fn rearm(&self) {
        self.is_notified.set(false);
    }

    pub(crate) fn notify(&self) {
        if self.is_notified.replace(true) {
            return;
        }
        if let Some(callback) = self.callback.borrow().as_deref() {
            callback();
        }
    }
}
