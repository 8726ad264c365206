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
        {
            let mut followers = self.role.followers.borrow_mut();
            match followers.get(&from) {
                Some((current, _)) if *current >= session => return,
                _ => followers.insert(from, (session, Rc::clone(stream))),
            };
        }
        let compacted_end = match self.role.complete_replicas.borrow().contains(&from) {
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
        self.role.followers.borrow_mut().clear();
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
        let followers = self.role.followers.borrow();
        self.is_leader()
            && self.closed.raised().is_none()
            && followers
                .get(&from)
                .is_some_and(|(current, current_stream)| {
                    *current == session && Rc::ptr_eq(current_stream, stream)
                })
    }

    /// Handles the end of a follower's stream.
    pub(crate) fn stream_lost(&self, from: BrokerId, stream: &Rc<FollowerStream>) {
        let lost = {
            let mut followers = self.role.followers.borrow_mut();
            let is_this = |(_, current_stream): &(SessionId, _)| Rc::ptr_eq(current_stream, stream);
            let lost = followers.get(&from).filter(|served| is_this(served));
            let lost = lost.map(|(session, _)| *session);
            if lost.is_some() {
                followers.remove(&from);
            }
            lost
        };
        if let Some(session) = lost {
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
        *self.role.incoming.borrow_mut() = Some((run, permits));
        let message = LeaderMessage::Frames(header);
        self.handle_input(Input::Follower(FollowerInput::Message { session, message }));
        // Drop the frames if the state machine did not append them.
        self.role.incoming.borrow_mut().take();
    }

    /// Handles the leader's request to restart the log from a snapshot.
    pub(crate) fn restore(&self, session: SessionId, snapshot: Snapshot) {
        let log_start = snapshot.offset();
        self.role.snapshot.set(Some(Box::new(snapshot)));
        let message = LeaderMessage::OutOfRange { log_start };
        self.handle_input(Input::Follower(FollowerInput::Message { session, message }));
        // Drop the snapshot if the state machine did not reset the log.
        self.role.snapshot.set(None);
    }
}
