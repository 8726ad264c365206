//! Confirms that a partition leader has not been replaced. The leader cannot know this locally, so
//! it queries its possible successors. Concurrent callers share one query.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::rc::Rc;

use millrace_runtime::{Class, spawn};

use crate::notice::Signal;

/// Batches the leadership checks of one partition.
#[derive(Default)]
pub(super) struct Confirmation {
    /// Signals the callers that arrived after the current query was sent. They wait for the next
    /// query, because the current one may predate what they know.
    next: RefCell<Option<Rc<Signal<bool>>>>,
    is_running: Cell<bool>,
}

impl Confirmation {
    /// Returns the result of a query that starts after this call.
    pub(super) async fn result<F: Future<Output = bool> + 'static>(
        self: &Rc<Self>,
        query: impl Fn() -> F + 'static,
    ) -> bool {
        let signal = Rc::clone(self.next.borrow_mut().get_or_insert_default());
        if !self.is_running.replace(true) {
            let confirmation = Rc::clone(self);
            let task = async move {
                while let Some(signal) = confirmation.take() {
                    signal.raise(query().await);
                }
                confirmation.is_running.set(false);
            };
            // Run in a separate task, because the first caller may be cancelled while others wait.
            spawn(Class::Foreground, task).detach();
        }
        signal.wait().await
    }

    fn take(&self) -> Option<Rc<Signal<bool>>> {
        self.next.borrow_mut().take()
    }
}
