//! Carries out the effects of a replica's state machine.

use millrace_model::{ErrorCode, Offset};
use millrace_replication::partition::{Acks, Effect, FollowerInput, FollowerMessage, Input};

use super::truncation::Truncation;
use crate::clock;
use crate::partition::Partition;
use crate::partition::replicas::Job;

impl Partition {
    pub(super) fn execute(&self, effect: Effect) {
        let role = &self.role;
        match effect {
            // Already handled by `refresh_role`.
            Effect::HighWatermark(_) | Effect::Class(_) => {}
            Effect::FailWaiting => {
                let code = ErrorCode::NotEnoughReplicasAfterAppend;
                self.fail_above(Acks::All, role.high_watermark.get(), code);
            }
            Effect::LeadershipLost => {
                let code = ErrorCode::NotLeaderOrFollower;
                self.fail_above(Acks::All, Offset::ZERO, code);
                self.fail_above(Acks::Leader, Offset::ZERO, code);
                role.followers.borrow_mut().clear();
                self.report_ends();
            }
            Effect::Propose(proposal) => self.context.propose(&self.weak_self, self.id, proposal),
            Effect::Send {
                to,
                session,
                message,
            } => {
                if let Some((current, stream)) = role.followers.borrow().get(&to)
                    && *current == session
                {
                    stream.queue_message(self.id, session, message);
                }
            }
            Effect::SendFrames {
                to,
                session,
                from,
                watermark,
                class,
            } => {
                if let Some((current, stream)) = role.followers.borrow().get(&to)
                    && *current == session
                    && let Some(partition) = self.weak_self.upgrade()
                {
                    stream.send_frames(Job {
                        partition,
                        session,
                        from,
                        watermark,
                        class,
                    });
                }
            }
            Effect::Resign => {
                millrace_log::error!(
                    partition = self.name(),
                    "the leader's log has failed or is corrupt; this broker resigns as leader until it restarts"
                );
                self.context
                    .resign(&self.weak_self, self.id, role.epoch.get());
            }
            Effect::SendToLeader { to, message } => {
                if matches!(message, FollowerMessage::Subscribe { .. }) {
                    role.stream.set(role.stream_class());
                }
                self.context.send_to_leader(
                    &self.weak_self,
                    self.id,
                    to,
                    role.stream.get(),
                    message,
                );
            }
            Effect::Append => self.append_incoming(),
            Effect::Truncate(to) => self.start_truncation(Truncation::Truncate(to)),
            Effect::Reset(to) => self.start_truncation(Truncation::Reset(to)),
            Effect::SetLogStart(to) => {
                self.set_cleanup_limits();
                self.advance_start(to);
            }
        }
    }

    fn report_ends(&self) {
        let ends = self.ends();
        self.role.reported_ends.set(ends);
        self.role.inputs.borrow_mut().push_back(Input::Log(ends));
    }

    fn append_incoming(&self) {
        let incoming = self.role.incoming.borrow_mut().take();
        let (run, permits) =
            incoming.expect("an append is requested only after frames have arrived");
        match self.log.append_replica(clock::timestamp(), &run) {
            Ok(()) => {
                self.memory.hold(run.end(), permits.memory);
                if let Some(window) = permits.catch_up {
                    self.memory.hold(run.end(), window);
                }
            }
            Err(error) => {
                millrace_log::warn!(partition = self.name(), %error, "cannot store frames from the leader");
                let failed = FollowerInput::AppendFailed(error.code());
                let mut inputs = self.role.inputs.borrow_mut();
                inputs.push_back(Input::Follower(failed));
            }
        }
        self.report_ends();
        self.write();
        self.record_deadline();
    }
}
