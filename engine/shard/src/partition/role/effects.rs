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
                role.subscriptions.clear();
                self.report_ends();
            }
            Effect::Propose(proposal) => self.context.propose(&self.weak_self, self.id, proposal),
            Effect::Send {
                to,
                session,
                message,
            } => {
                if let Some(stream) = role.subscriptions.stream(to, session) {
                    stream.queue_message(self.id, session, message);
                    // A successor would be below the minimum, and could not advance its watermark.
                    let min_in_sync = self.log.settings().min_insync_replicas as usize;
                    if role.assigned.in_sync_count() <= min_in_sync {
                        stream.expedite_watermarks();
                    }
                }
            }
            Effect::SendFrames {
                to,
                session,
                from,
                watermark,
                class,
            } => {
                if let Some(stream) = role.subscriptions.stream(to, session)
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
                    .resign(&self.weak_self, self.id, role.assigned.epoch());
            }
            Effect::SendToLeader { to, message } => {
                if matches!(message, FollowerMessage::Subscribe { .. }) {
                    role.follower.begin_session(role.stream_class());
                }
                self.context.send_to_leader(
                    &self.weak_self,
                    self.id,
                    to,
                    role.follower.stream(),
                    message,
                );
            }
            Effect::Append => self.append_incoming(),
            Effect::Truncate(to) => self.truncator().start(Truncation::Truncate(to)),
            Effect::Reset(to) => self.truncator().start(Truncation::Reset(to)),
            Effect::SetLogStart(to) => {
                self.set_cleanup_limits();
                self.truncator().advance_start(to);
            }
        }
    }

    fn report_ends(&self) {
        let ends = self.ends();
        self.role.reported_ends.set(ends);
        self.role.inputs.push_follow_up(Input::Log(ends));
    }

    fn append_incoming(&self) {
        let (run, permits) = self.role.follower.take_frames();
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
                self.role.inputs.push_follow_up(Input::Follower(failed));
            }
        }
        self.report_ends();
        self.writer().write();
        self.record_deadline();
    }
}
