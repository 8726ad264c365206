//! Quorum status requests. Only the leader can serve them, because it tracks each member's
//! progress.

use std::time::Duration;

use millrace_model::{ErrorCode, Timestamp};
use millrace_replication::Refusal;
use millrace_replication::cluster::{PeerAnswer, PeerRequest};
use millrace_replication::quorum::QuorumReport;

use super::core::Core;
use super::state::replies::ReportReply;

/// Timeout for the leader's response, which is served from memory.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of requests waiting for the leader. Each comes from a client session.
const MAX_INQUIRIES: usize = 256;

impl Core {
    /// Replies with the quorum status, forwarding the request if this node is not the leader.
    pub(super) fn inquire(&mut self, now: Timestamp, reply: ReportReply) {
        if let Some(report) = self.report(now) {
            let _ = reply.try_send(Ok(report));
            return;
        }
        match self.presumed_leader() {
            Some(leader) if self.inquiries.len() < MAX_INQUIRIES => {
                let id = self.call(leader, &PeerRequest::Status, ANSWER_TIMEOUT);
                self.inquiries.insert(id, reply);
            }
            Some(_) => {
                let message = "too many pending quorum status requests; try again";
                let refusal = Refusal::new(ErrorCode::RequestTimedOut, message);
                let _ = reply.try_send(Err(refusal));
            }
            None => {
                let message = "this broker knows no leader of the metadata quorum; try again";
                let refusal = Refusal::new(ErrorCode::LeaderNotAvailable, message);
                let _ = reply.try_send(Err(refusal));
            }
        }
    }

    /// Returns the quorum status if this node is the leader.
    pub(super) fn report(&self, now: Timestamp) -> Option<QuorumReport> {
        self.quorum().status().report(self.identity().broker, now)
    }

    /// Returns the error for a request that only the leader can serve.
    pub(super) fn leads_not(&self) -> Refusal {
        let message = format!("broker {} does not lead the quorum", self.identity().broker);
        Refusal::new(ErrorCode::NotController, message)
    }
}

/// Extracts the report from another controller's response.
pub(super) fn reported(result: Result<PeerAnswer, Refusal>) -> Result<QuorumReport, Refusal> {
    match result? {
        PeerAnswer::Status(report) => Ok(report),
        PeerAnswer::Outcome {
            outcome: Err(refusal),
            ..
        } => Err(refusal),
        PeerAnswer::Outcome { outcome: Ok(_), .. }
        | PeerAnswer::Heartbeat { .. }
        | PeerAnswer::Introduction(_)
        | PeerAnswer::Load(_)
        | PeerAnswer::Condition(_)
        | PeerAnswer::Compared(_) => {
            let message = "the leader of the metadata quorum sent an unexpected response";
            Err(Refusal::new(ErrorCode::UnknownServerError, message))
        }
    }
}
