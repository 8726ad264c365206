//! Asynchronous rebalance callbacks, and the task that runs them.
//!
//! The callbacks have their own task, so that cancelling a request for records can neither
//! interrupt a flush nor suspend it while it holds a lock.

use std::error::Error;
use std::sync::Arc;

use millrace_model::Offset;
use millrace_wire::OffsetSpec;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::GroupPartition;
use super::commit::{Committer, to_commit};
use super::driver::Activity;
use crate::runtime::{Runtime, race};
use crate::{ClientError, ErrorCode};

/// The result of a callback. The consumer reports an error as [`ClientError::Callback`].
pub type CallbackResult = Result<(), Box<dyn Error + Send + Sync>>;

/// Callbacks for assignment changes that can await. See [`crate::GroupConsumer::set_listener`].
///
/// A callback starts while the application requests records or closes the consumer. Callbacks run
/// one at a time, in the order of the changes, and the consumer returns no record and commits
/// nothing automatically until they have ended. Heartbeats continue meanwhile.
///
/// # Cancellation
///
/// Callbacks run in a task of their own. If the future of [`crate::GroupConsumer::next`] is dropped
/// during a callback, the callback **keeps running** and is not called again for that change. The
/// next request for records, or `close`, waits for it and returns its error. Revoked partitions are
/// released only by that call, so it must come within the rebalance timeout.
///
/// Dropping the consumer cancels the running callback at its next `await`. A callback that panics
/// ends the membership without a commit. Do not hold a lock that a callback needs while you wait
/// for records.
///
/// ```no_run
/// # use millrace_client::{AsyncRebalanceListener, CallbackResult, Producer, Revocation};
/// struct FlushFirst(std::sync::Arc<Producer>);
///
/// impl AsyncRebalanceListener for FlushFirst {
///     async fn revoked(&mut self, revocation: &mut Revocation) -> CallbackResult {
///         self.0.flush().await;
///         Ok(revocation.commit().await?)
///     }
/// }
/// ```
pub trait AsyncRebalanceListener: Send + 'static {
    /// Called when partitions are assigned, before their first record is returned. After an error
    /// they are read all the same.
    fn assigned(
        &mut self,
        assignment: &mut Assignment,
    ) -> impl Future<Output = CallbackResult> + Send {
        let _ = assignment;
        async { Ok(()) }
    }

    /// Called before partitions are reassigned, and on close. No other member reads them until the
    /// callback has ended, unless it exceeds the rebalance timeout.
    ///
    /// With [`crate::CommitMode::Every`], the consumer then commits the partitions for which the
    /// callback has requested no commit. After an error it releases them without a commit.
    fn revoked(
        &mut self,
        revocation: &mut Revocation,
    ) -> impl Future<Output = CallbackResult> + Send {
        let _ = revocation;
        async { Ok(()) }
    }

    /// Called when these partitions have already been reassigned, because the member was silent for
    /// too long. Their offsets can no longer be committed.
    fn lost(
        &mut self,
        partitions: &[GroupPartition],
    ) -> impl Future<Output = CallbackResult> + Send {
        let _ = partitions;
        async { Ok(()) }
    }
}

/// Newly assigned partitions.
#[derive(Debug)]
pub struct Assignment {
    pub(super) partitions: Vec<GroupPartition>,
    pub(super) seeks: Vec<(GroupPartition, OffsetSpec)>,
}

impl Assignment {
    /// Returns the partitions.
    #[must_use]
    pub fn partitions(&self) -> &[GroupPartition] {
        &self.partitions
    }

    /// Reads a partition from this position instead of from its committed offset. This has no
    /// effect on a partition that the member does not own when the callback ends.
    pub fn seek(&mut self, partition: GroupPartition, to: OffsetSpec) {
        self.seeks.push((partition, to));
    }
}

/// Partitions that are about to be reassigned. All their returned records count as processed.
#[derive(Debug)]
pub struct Revocation {
    pub(super) partitions: Vec<GroupPartition>,
    pub(super) uncommitted: Vec<(GroupPartition, Offset)>,
    /// The partitions that the consumer must not commit afterwards.
    pub(super) settled: Vec<GroupPartition>,
    pub(super) committer: Committer,
    pub(super) activity: Arc<Activity>,
    /// The value of [`Activity::losses`] while the member owns the partitions.
    pub(super) losses: u64,
}

impl Revocation {
    /// Returns the partitions.
    #[must_use]
    pub fn partitions(&self) -> &[GroupPartition] {
        &self.partitions
    }

    /// Returns the next offset to read in each partition in which that offset is not committed.
    #[must_use]
    pub fn uncommitted(&self) -> &[(GroupPartition, Offset)] {
        &self.uncommitted
    }

    /// Commits [`Revocation::uncommitted`].
    ///
    /// # Errors
    /// Same as [`crate::GroupConsumer::commit`].
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        let offsets = self.uncommitted.clone();
        self.commit_offsets(&offsets).await
    }

    /// Commits these offsets. Each is the next offset to read in its partition.
    ///
    /// # Errors
    /// Same as [`crate::GroupConsumer::commit`].
    pub async fn commit_offsets(
        &mut self,
        offsets: &[(GroupPartition, Offset)],
    ) -> Result<(), ClientError> {
        let listed = offsets.iter().map(|(partition, _)| partition);
        let revoked = listed.filter(|partition| self.partitions.contains(partition));
        self.settled.extend(revoked.cloned());
        // A member that has joined again has a valid epoch, and would overwrite the new owner's offsets.
        if self.activity.losses() != self.losses {
            let message = "the partitions were reassigned before the commit";
            return Err(ClientError::rejected(ErrorCode::FencedMemberEpoch, message));
        }
        let committer = &self.committer;
        committer
            .commit_revoked(&self.partitions, to_commit(offsets))
            .await
    }
}

/// A callback and its argument.
#[derive(Debug)]
pub(super) enum Call {
    Assigned(Assignment),
    Revoked(Box<Revocation>),
    Lost(Vec<GroupPartition>),
}

/// A callback that has ended, and its error.
pub(super) struct Outcome {
    pub(super) call: Call,
    pub(super) error: Option<ClientError>,
}

/// The consumer's handle to the task of a listener. Dropping it cancels the task.
pub(super) struct ListenerTask {
    calls: UnboundedSender<Call>,
    outcomes: UnboundedReceiver<Outcome>,
    /// The number of calls whose outcome has not been taken.
    pending: usize,
}

impl ListenerTask {
    pub(super) fn start(runtime: &Runtime, mut listener: impl AsyncRebalanceListener) -> Self {
        let (calls, mut call_receiver) = unbounded_channel();
        let (outcome_sender, outcomes) = unbounded_channel();
        runtime.spawn(async move {
            let serve = async {
                while let Some(call) = call_receiver.recv().await {
                    // A send fails only if the consumer was dropped.
                    let _ = outcome_sender.send(run(&mut listener, call).await);
                }
            };
            race(outcome_sender.closed(), serve).await;
        });
        Self {
            calls,
            outcomes,
            pending: 0,
        }
    }

    pub(super) fn call(&mut self, call: Call) {
        // If a callback has panicked, `next_outcome` reports that.
        let _ = self.calls.send(call);
        self.pending += 1;
    }

    pub(super) fn is_busy(&self) -> bool {
        self.pending > 0
    }

    /// Waits for the oldest pending call. Returns `None` if a callback has panicked. It is safe to
    /// cancel.
    pub(super) async fn next_outcome(&mut self) -> Option<Outcome> {
        let outcome = self.outcomes.recv().await?;
        self.pending -= 1;
        Some(outcome)
    }
}

async fn run(listener: &mut impl AsyncRebalanceListener, mut call: Call) -> Outcome {
    let (name, result) = match &mut call {
        Call::Assigned(assignment) => ("assigned", listener.assigned(assignment).await),
        Call::Revoked(revocation) => ("revoked", listener.revoked(revocation).await),
        Call::Lost(partitions) => ("lost", listener.lost(partitions).await),
    };
    let error = result.err().map(|error| ClientError::Callback {
        reason: format!("`{name}` failed: {error}"),
    });
    Outcome { call, error }
}
