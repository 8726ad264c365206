//! Passes the messages of replica streams to the state machine, as leader and as follower.

use std::rc::Rc;

use millrace_model::{BrokerId, ErrorCode, Offset};
use millrace_replication::partition::{
    FollowerInput, FollowerMessage, FramesHeader, Input, LeaderInput, LeaderMessage, SessionId,
    Watermark,
};
use millrace_storage::ReplicaRun;

use crate::partition::Partition;
use crate::partition::replicas::{FollowerStream, RunPermits, Snapshot};

impl Partition {
    /// Handles a message from a follower's stream.
    pub(crate) fn handle_follower_message(
        &self,
        from: BrokerId,
        stream: &Rc<FollowerStream>,
        message: FollowerMessage,
    ) {
        let FollowerMessage::Subscribe {
            session, position, ..
        } = message
        else {
            let deliver = || self.handle_input(Input::FromFollower { from, message });
            return self.context.follower_waits.attribute(from, deliver);
        };
        if !self.role.subscriptions.subscribe(from, session, stream) {
            return;
        }
        let compacted_end = match self.role.assigned.is_complete(from) {
            true => Offset::ZERO,
            false => self.log.compacted_end(),
        };
        self.input(Input::Leader(LeaderInput::CompactedEnd(compacted_end)));
        if self.tier().needs_restart(from, position) {
            self.input(Input::Leader(LeaderInput::Restart(from, session)));
        }
        self.handle_input(Input::FromFollower { from, message });
        self.tier().send_state(from, session, stream);
        self.set_cleanup_limits();
    }

    /// Ends all replication sessions of a closed partition, as leader and as follower.
    pub(in crate::partition) fn end_sessions(&self) {
        self.watchers.notify_all(self.id);
        self.role.subscriptions.clear();
        if let Some(replica) = self.role.replica.borrow().as_ref() {
            self.context.forget(self.id, replica.session());
        }
    }

    /// Returns whether this stream should still send frames for this session of a follower.
    pub fn is_serving(
        &self,
        from: BrokerId,
        stream: &Rc<FollowerStream>,
        session: SessionId,
    ) -> bool {
        let current = self.role.subscriptions.stream(from, session);
        self.is_leader()
            && self.closed.raised().is_none()
            && current.is_some_and(|it| Rc::ptr_eq(&it, stream))
    }

    /// Handles the end of a follower's stream.
    pub(crate) fn stream_lost(&self, from: BrokerId, stream: &Rc<FollowerStream>) {
        if let Some(session) = self.role.subscriptions.remove(from, stream) {
            let code = ErrorCode::RequestTimedOut;
            let failed = LeaderInput::SendingFailed {
                to: from,
                session,
                code,
            };
            self.handle_input(Input::Leader(failed));
        }
    }

    /// Handles frames received from the leader in a session.
    pub(crate) fn store(
        &self,
        session: SessionId,
        run: ReplicaRun,
        permits: RunPermits,
        watermark: Watermark,
    ) {
        let header = FramesHeader {
            base: run.base(),
            end: run.end(),
            epochs: run.epochs().to_vec(),
            watermark,
        };
        let message = LeaderMessage::Frames(header);
        let input = Input::Follower(FollowerInput::Message { session, message });
        self.role
            .follower
            .with_frames(run, permits, || self.handle_input(input));
    }

    /// Handles the leader's request to restart the log from a snapshot.
    pub(crate) fn restore(&self, session: SessionId, snapshot: Snapshot) {
        let log_start = snapshot.offset();
        let message = LeaderMessage::OutOfRange { log_start };
        let input = Input::Follower(FollowerInput::Message { session, message });
        self.role
            .follower
            .with_snapshot(snapshot, || self.handle_input(input));
    }
}
