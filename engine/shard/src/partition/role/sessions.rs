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

/// The replication sessions, as leader and as follower.
#[derive(Clone, Copy)]
pub(crate) struct Sessions<'a> {
    pub(in crate::partition) partition: &'a Partition,
}

impl Sessions<'_> {
    /// Handles a message from a follower's stream.
    pub(crate) fn handle_follower_message(
        self,
        from: BrokerId,
        stream: &Rc<FollowerStream>,
        message: FollowerMessage,
    ) {
        let FollowerMessage::Subscribe {
            session, position, ..
        } = message
        else {
            let deliver = || {
                self.partition
                    .handle_input(Input::FromFollower { from, message })
            };
            return self
                .partition
                .context
                .follower_waits
                .attribute(from, deliver);
        };
        if !self
            .partition
            .role
            .subscriptions
            .subscribe(from, session, stream)
        {
            return;
        }
        let compacted_end = match self.partition.role.assigned.is_complete(from) {
            true => Offset::ZERO,
            false => self.partition.log.compacted_end(),
        };
        self.partition
            .input(Input::Leader(LeaderInput::CompactedEnd(compacted_end)));
        if self.partition.tier().needs_restart(from, position) {
            self.partition
                .input(Input::Leader(LeaderInput::Restart(from, session)));
        }
        self.partition
            .handle_input(Input::FromFollower { from, message });
        self.partition.tier().send_state(from, session, stream);
        self.partition.set_cleanup_limits();
    }

    /// Ends all replication sessions of a closed partition, as leader and as follower.
    pub(in crate::partition) fn end_all(self) {
        self.partition.watchers.notify_all(self.partition.id);
        self.partition.role.subscriptions.clear();
        if let Some(replica) = self.partition.role.replica.borrow().as_ref() {
            self.partition
                .context
                .forget(self.partition.id, replica.session());
        }
    }

    /// Returns whether this stream should still send frames for this session of a follower.
    pub(crate) fn is_serving(
        self,
        from: BrokerId,
        stream: &Rc<FollowerStream>,
        session: SessionId,
    ) -> bool {
        let current = self.partition.role.subscriptions.stream(from, session);
        self.partition.is_leader()
            && self.partition.closed.raised().is_none()
            && current.is_some_and(|it| Rc::ptr_eq(&it, stream))
    }

    /// Handles the end of a follower's stream.
    pub(crate) fn stream_lost(self, from: BrokerId, stream: &Rc<FollowerStream>) {
        if let Some(session) = self.partition.role.subscriptions.remove(from, stream) {
            let code = ErrorCode::RequestTimedOut;
            let failed = LeaderInput::SendingFailed {
                to: from,
                session,
                code,
            };
            self.partition.handle_input(Input::Leader(failed));
        }
    }

    /// Handles frames received from the leader in a session.
    pub(crate) fn store(
        self,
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
        self.partition
            .role
            .follower
            .with_frames(run, permits, || self.partition.handle_input(input));
    }

    /// Handles the leader's request to restart the log from a snapshot.
    pub(crate) fn restore(self, session: SessionId, snapshot: Snapshot) {
        let log_start = snapshot.offset();
        let message = LeaderMessage::OutOfRange { log_start };
        let input = Input::Follower(FollowerInput::Message { session, message });
        self.partition
            .role
            .follower
            .with_snapshot(snapshot, || self.partition.handle_input(input));
    }
}
