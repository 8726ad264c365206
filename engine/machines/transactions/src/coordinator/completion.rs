//! Completes decided transactions: writes markers to all their partitions, after which the next
//! transaction may begin.

use millrace_model::{ErrorCode, Now};

use super::Coordinator;
use super::requests::HoldState;
use crate::{Effect, MarkerId, Partitions};

impl Coordinator {
    /// Queues markers for a transaction whose outcome is decided and durable.
    pub(super) fn queue_markers(&mut self, now: Now, id: &str, effects: &mut Vec<Effect>) {
        let Some(transaction) = self.transactions.get(id) else {
            return;
        };
        match transaction.partitions().is_empty() {
            true => self.complete(now, id, effects),
            false => self.markers.enqueue(id, transaction.partitions()),
        }
    }

    /// Handles a leader's response to a marker.
    pub(super) fn handle_marker_response(
        &mut self,
        now: Now,
        marker: MarkerId,
        codes: &[ErrorCode],
        effects: &mut Vec<Effect>,
    ) {
        let Some(result) = self.markers.classify_response(marker, codes) else {
            return;
        };
        let id = result.transactional_id;
        self.complete_partitions(now, &id, &result.done, effects);
        let Some(transaction) = self.transactions.get_mut(&id) else {
            return;
        };
        match result.fatal_error {
            Some(code) if !transaction.is_abandoned => {
                transaction.is_abandoned = true;
                self.markers.abandon(&id);
                effects.push(Effect::Abandoned {
                    transactional_id: id,
                    code,
                });
            }
            _ if transaction.is_abandoned => {}
            _ => self.markers.retry(now.monotonic, (id, result.rejected)),
        }
    }

    /// Records that these partitions have their marker or need none.
    pub(super) fn complete_partitions(
        &mut self,
        now: Now,
        id: &str,
        partitions: &Partitions,
        effects: &mut Vec<Effect>,
    ) {
        let mut was_last = false;
        if let Some(transaction) = self.transactions.get_mut(id) {
            for (topic, partition) in partitions.iter() {
                was_last |= transaction.complete_partition(topic, partition);
            }
        }
        if was_last {
            self.complete(now, id, effects);
        }
    }

    /// Completes the transaction and serves the requests that waited for it.
    fn complete(&mut self, now: Now, id: &str, effects: &mut Vec<Effect>) {
        if let Some(transaction) = self.transactions.get_mut(id) {
            transaction.complete(now.wall);
        }
        self.write(id, effects);
        for (ticket, request) in self.held.release(id) {
            self.serve(now, ticket, request, HoldState::AlreadyHeld, effects);
        }
    }
}
