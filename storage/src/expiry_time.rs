//! The time against which a log measures the age of its data before it deletes any.

use millrace_model::Timestamp;
use std::cell::RefCell;
use std::rc::Rc;

/// Returns the broker's expiry time, which is behind the wall clock while that is in doubt.
pub type ExpiryClock = Rc<dyn Fn() -> Timestamp>;

/// The clock of all logs of a shard. Without one, data expires by the callers' wall clock.
#[derive(Clone, Default)]
pub(crate) struct ExpiryTime(Rc<RefCell<Option<ExpiryClock>>>);

impl ExpiryTime {
    pub(crate) fn set_clock(&self, clock: ExpiryClock) {
        self.0.replace(Some(clock));
    }

    /// Returns the expiry time for a caller whose wall clock shows `now`.
    pub(crate) fn at(&self, now: Timestamp) -> Timestamp {
        let clock = self.0.borrow();
        clock.as_ref().map_or(now, |clock| clock().min(now))
    }
}
