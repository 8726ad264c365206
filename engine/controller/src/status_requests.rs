//! Quorum status requests. Only the leader can serve them, because it tracks each member's
//! progress.

use std::time::Duration;

use millrace_model::{ErrorCode, Timestamp};
use millrace_replication::Rejection;
use millrace_replication::cluster::{PeerRequest, PeerResponse};
use millrace_replication::quorum::QuorumReport;

use super::core::Core;
use super::state::replies::ReportReply;

/// Timeout for the leader's response, which is served from memory.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of requests waiting for the leader. Each comes from a client session.
const MAX_STATUS_REQUESTS: usize = 256;

impl Core {
    /// Replies with the quorum status, forwarding the request if this node is not the leader.
    pub(super) fn request_status(&mut self, now: Timestamp, reply: ReportReply) {
        if let Some(report) = self.report(now) {
            let _ = reply.try_send(Ok(report));
            return;
        }
        match self.presumed_leader() {
            Some(leader) if self.status_requests.len() < MAX_STATUS_REQUESTS => {
                let id = self.call(leader, &PeerRequest::Status, RESPONSE_TIMEOUT);
                self.status_requests.insert(id, reply);
            }
            Some(_) => {
                let message = "too many pending quorum status requests; try again";
                let rejection = Rejection::new(ErrorCode::RequestTimedOut, message);
                let _ = reply.try_send(Err(rejection));
            }
            None => {
                let message = "this broker knows no leader of the metadata quorum; try again";
                let rejection = Rejection::new(ErrorCode::LeaderNotAvailable, message);
                let _ = reply.try_send(Err(rejection));
            }
        }
    }

    /// Returns the quorum status if this node is the leader.
    pub(super) fn report(&self, now: Timestamp) -> Option<QuorumReport> {
        self.quorum().status().report(self.identity().broker, now)
    }

    /// Returns the error for a request that only the leader can serve.
    pub(super) fn not_leader_error(&self) -> Rejection {
        let message = format!("broker {} does not lead the quorum", self.identity().broker);
        Rejection::new(ErrorCode::NotController, message)
    }
}

/// Extracts the report from another controller's response.
pub(super) fn extract_report(
    result: Result<PeerResponse, Rejection>,
) -> Result<QuorumReport, Rejection> {
    match result? {
        PeerResponse::Status(report) => Ok(report),
        PeerResponse::Outcome {
            outcome: Err(rejection),
            ..
        } => Err(rejection),
        PeerResponse::Outcome { outcome: Ok(_), .. }
        | PeerResponse::Heartbeat { .. }
        | PeerResponse::Discovery(_)
        | PeerResponse::Load(_)
        | PeerResponse::Condition(_)
        | PeerResponse::Summary(_) => {
            let message = "the leader of the metadata quorum sent an unexpected response";
            Err(Rejection::new(ErrorCode::UnknownServerError, message))
        }
    }
}
