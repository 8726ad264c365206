//! Tracks the partitions of all of a client's producers, including dropped ones, so that
//! closing the client can wait for them.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use super::mailbox::Mailbox;

/// The mailboxes of all partitions of a client.
#[derive(Debug, Default)]
pub(crate) struct Outstanding(Mutex<Vec<Weak<Mailbox>>>);

impl Outstanding {
    /// Registers a partition.
    pub(super) fn add(&self, mailbox: &Arc<Mailbox>) {
        let mut mailboxes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if mailboxes.len() == mailboxes.capacity() {
            mailboxes.retain(|mailbox| mailbox.strong_count() > 0);
            let live = mailboxes.len();
            mailboxes.reserve(live);
        }
        mailboxes.push(Arc::downgrade(mailbox));
    }

    /// Waits for the records of dropped producers and of producers without acknowledgements, and
    /// ends the latter. Other producers are skipped because the application can await their
    /// deliveries.
    pub(crate) async fn wait_for_delivery(&self) {
        let mailboxes: Vec<_> = {
            let mailboxes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            mailboxes.iter().filter_map(Weak::upgrade).collect()
        };
        for mailbox in &mailboxes {
            mailbox.on_close();
        }
        for mailbox in mailboxes.iter().filter(|mailbox| mailbox.has_ended()) {
            mailbox.finished().await;
        }
    }
}
