//! Limits the concurrent requests to a store, and orders those that wait.
//!
//! Reads go before uploads, and uploads before background work. Each priority first receives an
//! eighth of the slots, so that none starves, and long uploads cannot take all slots from reads.

use std::collections::BTreeMap;
use std::sync::Mutex;

use millrace_tier::Priority;
use tokio::sync::oneshot;

use crate::lock;

const MAX_SLOTS: usize = 128;
const MIN_SLOTS: usize = 4;

pub(crate) struct Slots(Mutex<State>);

struct State {
    limit: usize,
    /// Successes since the limit changed.
    successes: usize,
    /// Requests below this ticket were made before the limit was last halved.
    halved_at: u64,
    next_ticket: u64,
    running: [usize; 3],
    waiting: [BTreeMap<u64, oneshot::Sender<()>>; 3],
}

/// A running or waiting request.
pub(crate) struct Slot<'a> {
    slots: &'a Slots,
    class: usize,
    ticket: u64,
}

impl Slots {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(State {
            limit: MAX_SLOTS,
            successes: 0,
            halved_at: 0,
            next_ticket: 0,
            running: [0; 3],
            waiting: Default::default(),
        }))
    }

    pub(crate) async fn acquire(&self, priority: Priority) -> Slot<'_> {
        let (admit, admitted) = oneshot::channel();
        let slot = {
            let mut state = lock(&self.0);
            let (class, ticket) = (priority as usize, state.next_ticket);
            state.next_ticket += 1;
            state.waiting[class].insert(ticket, admit);
            state.admit();
            Slot {
                slots: self,
                class,
                ticket,
            }
        };
        // Admission drops the sender.
        let _ = admitted.await;
        slot
    }
}

impl Slot<'_> {
    /// Halves the limit, once for all requests that were made together.
    pub(crate) fn record_throttling(self) {
        let mut state = lock(&self.slots.0);
        if self.ticket >= state.halved_at {
            state.limit = (state.limit / 2).max(MIN_SLOTS);
            state.halved_at = state.next_ticket;
            state.successes = 0;
        }
    }

    /// Raises the limit by one for each round of successes.
    pub(crate) fn record_success(self) {
        let mut state = lock(&self.slots.0);
        state.successes += 1;
        if state.successes >= state.limit {
            state.limit = (state.limit + 1).min(MAX_SLOTS);
            state.successes = 0;
        }
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.slots.0);
        if state.waiting[self.class].remove(&self.ticket).is_none() {
            state.running[self.class] -= 1;
            state.admit();
        }
    }
}

impl State {
    fn admit(&mut self) {
        let minimum = self.limit.div_ceil(8);
        let maximums = [self.limit, self.limit / 2, self.limit / 4];
        while self.running.iter().sum::<usize>() < self.limit {
            let first_below = |limits: [usize; 3]| {
                (0..3).find(|it| !self.waiting[*it].is_empty() && self.running[*it] < limits[*it])
            };
            let Some(class) = first_below([minimum; 3]).or_else(|| first_below(maximums)) else {
                return;
            };
            self.waiting[class].pop_first();
            self.running[class] += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    fn fill(slots: &Slots, priority: Priority) -> Vec<Slot<'_>> {
        std::iter::from_fn(|| block_on(poll_once(slots.acquire(priority)))).collect()
    }

    #[test]
    fn throttling_halves_the_limit_and_successes_raise_it() {
        let slots = Slots::new();
        fill(&slots, Priority::Read)
            .into_iter()
            .for_each(Slot::record_throttling);
        let halved = fill(&slots, Priority::Read);
        assert_eq!(halved.len(), MAX_SLOTS / 2);
        halved.into_iter().for_each(Slot::record_success);
        assert_eq!(fill(&slots, Priority::Read).len(), MAX_SLOTS / 2 + 1);
    }

    #[test]
    fn reads_overtake_uploads_and_nothing_starves() {
        let slots = Slots::new();
        let mut uploads = fill(&slots, Priority::Upload);
        let reads = fill(&slots, Priority::Read);
        assert_eq!(reads.len(), MAX_SLOTS / 2);
        let mut waiting = [Priority::Upload, Priority::Read, Priority::Background]
            .map(|it| Box::pin(slots.acquire(it)));
        assert!(
            waiting
                .iter_mut()
                .all(|it| block_on(poll_once(it)).is_none())
        );
        uploads.truncate(uploads.len() - 2);
        let admitted = waiting.each_mut().map(|it| block_on(poll_once(it)));
        assert_eq!(admitted.map(|it| it.is_some()), [false, true, true]);
    }
}
