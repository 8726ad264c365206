//! Checks delayed delivery in one partition: each record becomes visible exactly once, never early
//! and with the ticket that its producer received, and records without a delay keep their order.

use crate::trace::{Violation, ensure};

/// The records of one idempotent producer, which numbers them from 0.
#[derive(Default)]
pub(super) struct Schedule {
    sent: Vec<SentRecord>,
    /// The record number at each offset that has been read.
    visible: Vec<usize>,
    last_without_delay: Option<usize>,
}

struct SentRecord {
    due_ms: Option<u64>,
    ticket: Option<u64>,
    offset: Option<u64>,
}

impl Schedule {
    /// Adds a record that must not be visible before `due_ms`, and returns its number.
    pub(super) fn send(&mut self, due_ms: Option<u64>) -> usize {
        self.sent.push(SentRecord {
            due_ms,
            ticket: None,
            offset: None,
        });
        self.sent.len() - 1
    }

    /// Checks a ticket from a Produce response or a record header against all earlier ones.
    pub(super) fn check_ticket(&mut self, number: usize, ticket: u64) -> Result<(), Violation> {
        let recorded = *self.sent[number].ticket.get_or_insert(ticket);
        ensure!(
            recorded == ticket,
            "record {number} has tickets {recorded} and {ticket}"
        );
        Ok(())
    }

    /// Checks a record that any consumer has received.
    pub(super) fn check_received(
        &mut self,
        number: usize,
        offset: u64,
        now_ms: u64,
    ) -> Result<(), Violation> {
        let sent = &mut self.sent[number];
        let early_ms = sent.due_ms.unwrap_or(0).saturating_sub(now_ms);
        ensure!(
            early_ms == 0,
            "record {number} is visible {early_ms} ms early"
        );
        let recorded = *sent.offset.get_or_insert(offset);
        ensure!(
            recorded == offset,
            "record {number} is at offsets {recorded} and {offset}"
        );
        Ok(())
    }

    /// Checks the next record of the sequential reader.
    pub(super) fn check_next(&mut self, number: usize, offset: u64) -> Result<(), Violation> {
        ensure!(offset == self.end(), "offset {} is missing", self.end());
        self.visible.push(number);
        if self.sent[number].due_ms.is_none() {
            let last = self.last_without_delay.replace(number);
            ensure!(last < Some(number), "record {number} follows {last:?}");
        }
        Ok(())
    }

    /// Returns the next offset of the sequential reader.
    pub(super) fn end(&self) -> u64 {
        self.visible.len() as u64
    }

    pub(super) fn unfinished(&self) -> Option<String> {
        let (sent, visible) = (self.sent.len(), self.visible.len());
        (visible < sent).then(|| format!("{visible} of {sent} records are visible"))
    }
}
