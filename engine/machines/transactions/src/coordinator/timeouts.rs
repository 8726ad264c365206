//! Aborts timed-out transactions and expires unused transactional ids.

use millrace_model::Now;

use super::Coordinator;
use crate::record::max_bytes;
use crate::{Effect, Partitions, TransactionRecord};

/// Maximum tombstones per write.
const MAX_TOMBSTONES_PER_WRITE: usize = 1_000;

impl Coordinator {
    /// Aborts the transactions that have timed out.
    pub(super) fn abort_timed_out(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let flow = self.settings.version.flow();
        let mut aborted = Vec::new();
        for (id, transaction) in &mut self.transactions {
            let Some(timeout_at) = transaction.timeout_at(now) else {
                continue;
            };
            let holder = Some(transaction.producer());
            // If a write is in flight or a needed producer id is unavailable, the next scan
            // retries.
            let is_aborted = transaction.has_timed_out(now)
                && transaction.write.is_none()
                && transaction
                    .abort(now.wall, holder, flow, &mut self.ids)
                    .is_ok();
            match is_aborted {
                true => aborted.push(id.clone()),
                false => self.timers.register_timeout(timeout_at),
            }
        }
        aborted.iter().for_each(|id| self.write(id, effects));
    }

    /// Removes the expired ids and writes their tombstones.
    pub(super) fn expire(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let expiration_ms = self.settings.expiration_ms;
        let transactions = self.transactions.iter();
        let expired = transactions
            .filter(|(_, transaction)| transaction.is_expired(now.expiry, expiration_ms));
        let expired: Vec<String> = expired.map(|(id, _)| id.clone()).collect();
        let mut tombstones = Vec::new();
        let mut bytes = 0;
        for transactional_id in expired {
            self.transactions.remove(&transactional_id);
            let record_bytes = max_bytes(&transactional_id, &Partitions::EMPTY);
            let is_full = tombstones.len() == MAX_TOMBSTONES_PER_WRITE
                || bytes + record_bytes > self.settings.max_write_bytes;
            if is_full && !tombstones.is_empty() {
                let full = std::mem::take(&mut tombstones);
                self.responses.append(None, full, effects);
                bytes = 0;
            }
            bytes += record_bytes;
            let record = TransactionRecord {
                transactional_id,
                value: None,
            };
            tombstones.push(record.encode(self.settings.version));
        }
        if !tombstones.is_empty() {
            self.responses.append(None, tombstones, effects);
        }
    }
}
