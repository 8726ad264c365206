//! Attributes the `replicate` stage of each batch to the follower whose message ended it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use millrace_latency::sample::FollowerWait;
use millrace_model::BrokerId;

/// How long a shard's batches have waited for each follower.
#[derive(Default)]
pub(crate) struct FollowerWaits {
    /// The waits that have ended since the current message arrived.
    ended: Cell<FollowerWait>,
    totals: RefCell<BTreeMap<u32, FollowerWait>>,
}

impl FollowerWaits {
    /// Runs the handler of a follower's message, and attributes the waits that it ends.
    pub(crate) fn attribute(&self, follower: BrokerId, handle: impl FnOnce()) {
        // Earlier waits were ended by something else, such as an ISR change.
        self.ended.take();
        handle();
        let ended = self.ended.take();
        if ended.batches > 0 {
            let mut totals = self.totals.borrow_mut();
            totals.entry(follower.0).or_default().merge(ended);
        }
    }

    /// Records that a batch was replicated after `wait`.
    pub(crate) fn record(&self, wait: Duration) {
        let mut ended = self.ended.get();
        ended.merge(FollowerWait {
            batches: 1,
            wait_us: wait.as_micros() as u64,
        });
        self.ended.set(ended);
    }

    pub(crate) fn totals(&self) -> BTreeMap<u32, FollowerWait> {
        self.totals.borrow().clone()
    }
}
