//! Starts the asynchronous callbacks of a group member, and applies their outcomes.

use std::sync::Arc;

use super::GroupConsumer;
use crate::ClientError;
use crate::group::GroupPartition;
use crate::group::driver::Command;
use crate::group::listener::{
    Assignment, AsyncRebalanceListener, Call, ListenerTask, Outcome, Revocation,
};

/// The state of a member's asynchronous callbacks.
#[derive(Default)]
pub(super) struct Callbacks {
    task: Option<ListenerTask>,
    /// The first error that has not been returned yet.
    error: Option<ClientError>,
    /// How often the application side has seen the member lose its partitions.
    losses: u64,
}

impl Callbacks {
    pub(super) fn are_pending(&self) -> bool {
        self.task.as_ref().is_some_and(ListenerTask::is_busy)
    }

    pub(super) fn assigned(&mut self, partitions: &[GroupPartition]) {
        if let Some(task) = &mut self.task {
            let (partitions, seeks) = (partitions.to_vec(), Vec::new());
            task.call(Call::Assigned(Assignment { partitions, seeks }));
        }
    }

    pub(super) fn lost(&mut self, partitions: &[GroupPartition]) {
        self.losses += 1;
        if let Some(task) = &mut self.task {
            task.call(Call::Lost(partitions.to_vec()));
        }
    }
}

impl GroupConsumer {
    /// Sets the asynchronous rebalance callbacks. Call this before the first request for records,
    /// which is when partitions are first assigned. They run after those of
    /// [`crate::GroupOptions::listener()`], if both are set.
    ///
    /// # Errors
    /// [`ClientError::Options`] if the member already has such callbacks.
    pub fn set_listener(
        &mut self,
        listener: impl AsyncRebalanceListener,
    ) -> Result<(), ClientError> {
        if self.callbacks.task.is_some() {
            return Err(ClientError::Options {
                name: "listener",
                reason: "the member already has an asynchronous listener".to_owned(),
            });
        }
        let runtime = &self.client.shared().runtime;
        self.callbacks.task = Some(ListenerTask::start(runtime, listener));
        Ok(())
    }

    /// Starts the callback for partitions that have been stopped.
    pub(super) fn start_revoked_callback(&mut self, partitions: &[GroupPartition]) {
        let Some(task) = &mut self.callbacks.task else {
            return;
        };
        let uncommitted = self.reader.uncommitted();
        let uncommitted = uncommitted.filter(|slot| partitions.contains(&slot.partition));
        task.call(Call::Revoked(Box::new(Revocation {
            partitions: partitions.to_vec(),
            uncommitted: uncommitted
                .map(|slot| (slot.partition.clone(), slot.processed))
                .collect(),
            settled: Vec::new(),
            committer: self.committer.clone(),
            activity: Arc::clone(&self.activity),
            losses: self.callbacks.losses,
        })));
    }

    /// Waits for all pending callbacks, and returns their first error. It is safe to cancel.
    pub(super) async fn finish_callbacks(&mut self) -> Result<(), ClientError> {
        while let Some(task) = self.callbacks.task.as_mut().filter(|task| task.is_busy()) {
            match task.next_outcome().await {
                Some(outcome) => self.apply(outcome),
                None => self.abandon("a callback panicked".to_owned()),
            }
        }
        self.callbacks.error.take().map_or(Ok(()), Err)
    }

    /// Revokes all partitions of a member that is closing, within the rebalance timeout.
    pub(super) async fn revoke_on_close(&mut self) -> Result<(), ClientError> {
        if self.callbacks.task.is_none() {
            return Ok(());
        }
        let _call = self.begin_call();
        let runtime = self.client.shared().runtime.clone();
        let timeout = self.options.rebalance_timeout;
        let revoke = async {
            let events = self.drain_events();
            let earlier = self.finish_callbacks().await;
            let partitions: Vec<_> = self.assignment().cloned().collect();
            if !partitions.is_empty() {
                self.reader.stop(&partitions);
                self.start_revoked_callback(&partitions);
            }
            let last = self.finish_callbacks().await;
            events.and(earlier).and(last)
        };
        match runtime.timeout(timeout, revoke).await {
            Some(result) => result,
            None => {
                self.abandon(format!("a callback did not end within {timeout:?}"));
                self.finish_callbacks().await
            }
        }
    }

    fn apply(&mut self, Outcome { call, error }: Outcome) {
        match call {
            Call::Assigned(assignment) => {
                for (partition, to) in assignment.seeks {
                    // The partition may have been lost meanwhile.
                    let _ = self.seek(&partition.topic, partition.partition(), to);
                }
            }
            // A partition that is removed is left out of all later commits.
            Call::Revoked(revocation) => self.reader.remove(match error {
                Some(_) => &revocation.partitions,
                None => &revocation.settled,
            }),
            Call::Lost(_) => {}
        }
        self.callbacks.error = self.callbacks.error.take().or(error);
    }

    /// Cancels the callbacks and leaves the group without a commit.
    fn abandon(&mut self, reason: String) {
        self.callbacks.task = None;
        self.callbacks.error = Some(ClientError::Callback { reason });
        self.is_closed = true;
        let partitions: Vec<_> = self.assignment().cloned().collect();
        self.reader.remove(&partitions);
        self.steps.clear();
        // If the driver has ended, the member has already left.
        let _ = self.commands.send(Command::Leave);
    }
}
