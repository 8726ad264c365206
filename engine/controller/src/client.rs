//! The handle through which shards send requests to the controller.

use std::sync::Arc;

use bytes::Bytes;
use millrace_model::{BrokerId, ErrorCode};
use millrace_replication::Rejection;
use millrace_replication::cluster::balancer::Plan;
use millrace_replication::cluster::{
    ClusterRequest, Command, CommandResult, FoundingClaim, MetadataChange, MetadataSummary,
    VoterChange,
};
use millrace_replication::quorum::QuorumReport;
use millrace_runtime::across;

use super::state::condition::{Condition, DiskProbe, FullFiles};
use super::state::replies::{PeerReply, Reply, ReportReply, SummariesReply};
use super::{ControllerSettings, ControllerStatus};

/// Capacity of the controller's request queue. Many changes share one durable write; further
/// callers wait in their own tasks.
const MAX_WAITING_SUBMISSIONS: usize = 256;

/// Capacity of the queue of quorum messages. Senders retransmit dropped messages.
const MAX_WAITING_MESSAGES: usize = 128;

/// Requests metadata changes from any shard.
#[derive(Clone, Debug)]
pub struct ControllerClient {
    submissions: flume::Sender<Submission>,
    messages: flume::Sender<InboundMessage>,
    conditions: flume::Receiver<Condition>,
    full_files: FullFiles,
}

/// A request to the controller.
pub(super) enum Submission {
    /// A metadata change.
    Change(MetadataChange, Reply),
    /// A request from another broker's controller.
    Peer(BrokerId, Bytes, PeerReply),
    /// A request for this node's status.
    Status(flume::Sender<ControllerStatus>),
    /// A request for the leader's view of the quorum.
    DescribeQuorum(ReportReply),
    /// A request for the metadata summaries of all brokers.
    CompareMetadata(SummariesReply),
    /// A request for the balancer's latest plan.
    BalancePlan(flume::Sender<Option<Arc<Plan>>>),
    /// New settings.
    Configure(ControllerSettings),
    /// A disk probe has started or finished.
    DiskProbe(DiskProbe),
    /// This broker is about to shut down.
    PrepareShutdown(flume::Sender<()>),
}

/// A quorum message from an authenticated broker.
pub(super) struct InboundMessage {
    pub(super) from: BrokerId,
    pub(super) claim: Option<FoundingClaim>,
    pub(super) message: Bytes,
}

/// The controller's ends of the channels.
pub(super) struct Inbox {
    pub(super) submissions: flume::Receiver<Submission>,
    pub(super) messages: flume::Receiver<InboundMessage>,
    /// Has capacity one: the next condition is sent after the previous one is received.
    pub(super) conditions: flume::Sender<Condition>,
}

impl ControllerClient {
    pub(super) fn new(full_files: FullFiles) -> (Self, Inbox) {
        let (condition_sender, conditions) = flume::bounded(1);
        let (submissions, submission_receiver) = flume::bounded(MAX_WAITING_SUBMISSIONS);
        let (messages, message_receiver) = flume::bounded(MAX_WAITING_MESSAGES);
        let inbox = Inbox {
            submissions: submission_receiver,
            messages: message_receiver,
            conditions: condition_sender,
        };
        let client = Self {
            submissions,
            messages,
            conditions,
            full_files,
        };
        (client, inbox)
    }

    /// Requests a change that the leader validates against its own state. On success, a majority of
    /// the voters has stored the change and every shard of this broker has applied it.
    ///
    /// # Errors
    /// The reason for the rejection, or `REQUEST_TIMED_OUT` if no quorum leader was found in time
    /// or the broker is stopping. After a timeout the outcome is unknown.
    pub async fn request(&self, request: ClusterRequest) -> Result<CommandResult, Rejection> {
        self.submit(|reply| Submission::Change(MetadataChange::Request(request), reply))
            .await?
    }

    /// Proposes exactly this command, with the guarantees of [`Self::request`].
    ///
    /// # Errors
    /// The same as for [`Self::request`].
    pub async fn propose(&self, command: Command) -> Result<CommandResult, Rejection> {
        self.submit(|reply| Submission::Change(MetadataChange::Command(command), reply))
            .await?
    }

    /// Waits until every shard of this broker has applied what the quorum leader has applied.
    ///
    /// # Errors
    /// No quorum leader accepts changes, as for [`Self::request`].
    pub async fn catch_up(&self) -> Result<(), Rejection> {
        // No topic has an empty name, so a leader of any release rejects this without a write.
        // The rejection is withheld until this broker has reached the leader's state.
        let name = String::new();
        match self.request(ClusterRequest::DeleteTopic { name }).await {
            Err(rejection) if rejection.code != ErrorCode::UnknownTopicOrPartition => {
                Err(rejection)
            }
            _ => Ok(()),
        }
    }

    /// Delivers a quorum message from an authenticated broker. `claim` is the sender's founding ID,
    /// or `None` if its version predates founding IDs. The message is dropped if the queue is full,
    /// because the protocol retransmits.
    pub fn deliver(&self, from: BrokerId, claim: Option<FoundingClaim>, message: Bytes) {
        let _ = self.messages.try_send(InboundMessage {
            from,
            claim,
            message,
        });
    }

    /// Serves a request from the controller of an authenticated broker.
    ///
    /// # Errors
    /// The request is malformed or the broker is stopping. A rejected change is a normal response.
    pub async fn serve(&self, from: BrokerId, request: Bytes) -> Result<Bytes, Rejection> {
        self.submit(|reply| Submission::Peer(from, request, reply))
            .await?
    }

    /// Adds or removes a voter. On success, a majority of the voters has stored the change.
    ///
    /// # Errors
    /// The same as for [`Self::request`].
    pub async fn change_voters(&self, change: VoterChange) -> Result<CommandResult, Rejection> {
        self.submit(|reply| Submission::Change(MetadataChange::Voters(change), reply))
            .await?
    }

    /// Returns this node's view of the quorum.
    ///
    /// # Errors
    /// `REQUEST_TIMED_OUT` if the broker is stopping.
    pub async fn status(&self) -> Result<ControllerStatus, Rejection> {
        self.submit(Submission::Status).await
    }

    /// Returns the leader's view of the quorum.
    ///
    /// # Errors
    /// The leader is unknown or does not respond. The caller can retry.
    pub async fn quorum_report(&self) -> Result<QuorumReport, Rejection> {
        self.submit(Submission::DescribeQuorum).await?
    }

    /// Returns the metadata summary of each known broker, starting with this one. The summary is
    /// `None` if the broker does not respond or its version does not support the request.
    ///
    /// # Errors
    /// `REQUEST_TIMED_OUT` if the broker is stopping or too many comparisons are pending.
    pub async fn compare_metadata(
        &self,
    ) -> Result<Vec<(BrokerId, Option<MetadataSummary>)>, Rejection> {
        self.submit(Submission::CompareMetadata).await?
    }

    /// Returns the balancer's latest plan, if this broker leads the quorum and has made one.
    ///
    /// # Errors
    /// `REQUEST_TIMED_OUT` if the broker is stopping.
    pub async fn balance_plan(&self) -> Result<Option<Arc<Plan>>, Rejection> {
        self.submit(Submission::BalancePlan).await
    }

    /// Applies new settings.
    pub async fn configure(&self, settings: ControllerSettings) {
        // The send fails only if the controller has stopped.
        let _ = across(self.submissions.send_async(Submission::Configure(settings))).await;
    }

    /// Reports the progress of a probe write.
    pub async fn report_disk_probe(&self, probe: DiskProbe) {
        // The send fails only if the controller has stopped.
        let _ = across(self.submissions.send_async(Submission::DiskProbe(probe))).await;
    }

    /// Returns the counter of files that are out of disk space.
    #[must_use]
    pub fn full_files(&self) -> &FullFiles {
        &self.full_files
    }

    /// Waits for the broker's condition to change. Returns `None` once the controller has stopped.
    /// Intended for a single caller on the controller's shard.
    pub async fn next_condition(&self) -> Option<Condition> {
        self.conditions.recv_async().await.ok()
    }

    /// Hands over the leadership of partitions and of the quorum. Returns when nothing is left that
    /// another broker could take over, or after a timeout. The broker must keep serving until then.
    pub async fn prepare_shutdown(&self) {
        // A stopped controller has nothing to hand over.
        let _ = self.submit(Submission::PrepareShutdown).await;
    }

    async fn submit<T>(
        &self,
        submission: impl FnOnce(flume::Sender<T>) -> Submission,
    ) -> Result<T, Rejection> {
        let (reply, response) = flume::bounded(1);
        let sent = across(self.submissions.send_async(submission(reply))).await;
        sent.map_err(|_| stopping_error())?;
        across(response.recv_async())
            .await
            .map_err(|_| stopping_error())
    }
}

fn stopping_error() -> Rejection {
    Rejection::new(
        ErrorCode::RequestTimedOut,
        "the broker is stopping; try again later",
    )
}
