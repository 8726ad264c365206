//! How a shard asks the controller.

use bytes::Bytes;
use millrace_model::{BrokerId, ErrorCode};
use millrace_replication::Refusal;
use millrace_replication::cluster::{
    Answer, Ask, ClusterRequest, Command, FoundingClaim, MetadataSummary, VoterChange,
};
use millrace_replication::quorum::QuorumReport;
use millrace_runtime::across;

use super::condition::{Condition, DiskProbe, FullFiles};
use super::foundings::CopiesReply;
use super::inquiries::ReportReply;
use super::{ControllerSettings, ControllerStatus};

/// Requests that wait for the controller at a time. A change takes a durable write, and many share
/// one; who comes later than a few hundred others waits in its own task.
const MAX_WAITING_SUBMISSIONS: usize = 256;

/// Messages of the quorum that wait to be handled. The sender says again what is dropped.
const MAX_WAITING_MESSAGES: usize = 128;

/// Asks for changes of the cluster, from any shard.
#[derive(Clone, Debug)]
pub struct ControllerClient {
    submissions: flume::Sender<Submission>,
    messages: flume::Sender<Arrived>,
    conditions: flume::Receiver<Condition>,
    full_files: FullFiles,
}

/// A request on its way to the controller.
pub(super) enum Submission {
    /// A change.
    Ask(Ask, Reply),
    /// What another broker's controller asks.
    Peer(BrokerId, Bytes, PeerReply),
    /// How it stands.
    Status(flume::Sender<ControllerStatus>),
    /// How the quorum stands, as its leader sees it.
    Inquire(ReportReply),
    /// How the metadata of all brokers is.
    Survey(CopiesReply),
    /// It has other settings from now on.
    Configure(ControllerSettings),
    /// A probe of the disk has begun or ended.
    Probed(DiskProbe),
    /// This broker wants to stop.
    PrepareToStop(flume::Sender<()>),
}

/// A message of the quorum, from a broker that has proved who it is.
pub(super) struct Arrived {
    pub(super) from: BrokerId,
    pub(super) claim: Option<FoundingClaim>,
    pub(super) message: Bytes,
}

pub(super) type Outcome = Result<Answer, Refusal>;
pub(super) type Reply = flume::Sender<Outcome>;
pub(super) type PeerReply = flume::Sender<Result<Bytes, Refusal>>;

/// The controller's ends.
pub(super) struct Inbox {
    pub(super) submissions: flume::Receiver<Submission>,
    pub(super) messages: flume::Receiver<Arrived>,
    /// Holds one; a later one is sent when that is taken.
    pub(super) conditions: flume::Sender<Condition>,
}

impl ControllerClient {
    pub(super) fn new(full_files: FullFiles) -> (Self, Inbox) {
        let (changed, conditions) = flume::bounded(1);
        let (submissions, asked) = flume::bounded(MAX_WAITING_SUBMISSIONS);
        let (messages, arrived) = flume::bounded(MAX_WAITING_MESSAGES);
        let inbox = Inbox {
            submissions: asked,
            messages: arrived,
            conditions: changed,
        };
        let client = Self {
            submissions,
            messages,
            conditions,
            full_files,
        };
        (client, inbox)
    }

    /// Asks for a change that the leader judges on its own state. When it returns, a majority of the
    /// voters has it, and every shard of this broker has applied it.
    ///
    /// # Errors
    /// Why it is refused. `REQUEST_TIMED_OUT` when no leader of the quorum was found in time, or the
    /// broker is stopping: whether it was done is unknown then.
    pub async fn request(&self, request: ClusterRequest) -> Result<Answer, Refusal> {
        self.submit(|reply| Submission::Ask(Ask::Request(request), reply))
            .await?
    }

    /// Asks for exactly this command. As [`Self::request`] otherwise.
    ///
    /// # Errors
    /// As [`Self::request`].
    pub async fn propose(&self, command: Command) -> Result<Answer, Refusal> {
        self.submit(|reply| Submission::Ask(Ask::Command(command), reply))
            .await?
    }

    /// A message of the quorum has arrived from a broker that has proved who it is, and claims to be of this
    /// founding; `None` if its version knows of none. It is dropped when too many wait: the protocol says it again.
    pub fn deliver(&self, from: BrokerId, claim: Option<FoundingClaim>, message: Bytes) {
        let _ = self.messages.try_send(Arrived {
            from,
            claim,
            message,
        });
    }

    /// Answers what the controller of another broker asks, which has proved who it is.
    ///
    /// # Errors
    /// The bytes are no request, or the broker is stopping. A request that is refused is an answer.
    pub async fn serve(&self, from: BrokerId, request: Bytes) -> Result<Bytes, Refusal> {
        self.submit(|reply| Submission::Peer(from, request, reply))
            .await?
    }

    /// Makes a broker a voter of the quorum, or a voter no longer one. When it returns, a majority
    /// of the voters has it.
    ///
    /// # Errors
    /// As [`Self::request`]; why not.
    pub async fn change_voters(&self, change: VoterChange) -> Result<Answer, Refusal> {
        self.submit(|reply| Submission::Ask(Ask::Voters(change), reply))
            .await?
    }

    /// How the quorum stands, as this node sees it.
    ///
    /// # Errors
    /// `REQUEST_TIMED_OUT` when the broker is stopping.
    pub async fn status(&self) -> Result<ControllerStatus, Refusal> {
        self.submit(Submission::Status).await
    }

    /// How the quorum stands, as its leader sees it.
    ///
    /// # Errors
    /// The leader is not known, or does not answer: try again.
    pub async fn quorum_report(&self) -> Result<QuorumReport, Refusal> {
        self.submit(Submission::Inquire).await?
    }

    /// How the metadata of each broker is that this one knows, its own first; `None` for who does not answer, or cannot
    /// because of its version.
    ///
    /// # Errors
    /// `REQUEST_TIMED_OUT` when the broker is stopping, or too many ask.
    pub async fn compare_metadata(
        &self,
    ) -> Result<Vec<(BrokerId, Option<MetadataSummary>)>, Refusal> {
        self.submit(Submission::Survey).await?
    }

    /// These settings hold from now on.
    pub async fn configure(&self, settings: ControllerSettings) {
        // A controller that has ended needs none.
        let _ = self
            .submissions
            .send_async(Submission::Configure(settings))
            .await;
    }

    /// Reports the progress of a probe write.
    pub async fn probed(&self, probe: DiskProbe) {
        // A controller that has ended judges nothing.
        let _ = self.submissions.send_async(Submission::Probed(probe)).await;
    }

    /// Where files that lack space are counted.
    #[must_use]
    pub fn full_files(&self) -> &FullFiles {
        &self.full_files
    }

    /// The broker's condition when it has changed; `None` when the controller has ended. For one caller, on the controller's shard.
    pub async fn next_condition(&self) -> Option<Condition> {
        self.conditions.recv_async().await.ok()
    }

    /// Gives up what others can lead: partitions, and the quorum. Returns when nothing depends on
    /// this broker any more that another could take over, or when waiting for that is not worth
    /// it. The broker must still serve meanwhile.
    pub async fn prepare_to_stop(&self) {
        // A controller that has ended leads nothing.
        let _ = self.submit(Submission::PrepareToStop).await;
    }

    async fn submit<T>(
        &self,
        submission: impl FnOnce(flume::Sender<T>) -> Submission,
    ) -> Result<T, Refusal> {
        let (reply, answer) = flume::bounded(1);
        let sent = self.submissions.send_async(submission(reply)).await;
        sent.map_err(|_| stopping())?;
        across(answer.recv_async()).await.map_err(|_| stopping())
    }
}

fn stopping() -> Refusal {
    Refusal::new(
        ErrorCode::RequestTimedOut,
        "the broker is stopping; try again later",
    )
}
