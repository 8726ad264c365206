//! The leader's handling of messages from followers: subscriptions, progress reports and stops.

use millrace_model::{BrokerId, ErrorCode, LeaderEpoch, Offset, Timestamp};

use super::{Leader, send};
use crate::partition::planted::{Planted, is_planted};
use crate::partition::{Effect, FollowerMessage, LeaderMessage, Position, SessionId};

impl Leader {
    pub(super) fn on_message(
        &mut self,
        now: Timestamp,
        from: BrokerId,
        message: FollowerMessage,
        effects: &mut Vec<Effect>,
    ) {
        let session = message.session();
        let result = match message {
            FollowerMessage::Subscribe {
                epoch, position, ..
            } => self
                .check_sender(from, session, epoch)
                .and_then(|()| self.subscribe(now, from, session, position)),
            FollowerMessage::Progress { epoch, end, .. } => self
                .check_sender(from, session, epoch)
                .and_then(|()| self.progress(now, from, session, end)),
            FollowerMessage::Unsubscribe { .. } => {
                if let Some(member) = self.members.get_mut(&from) {
                    member.record_unsubscription(session, now);
                }
                Ok(())
            }
        };
        if let Err(response) = result {
            send(effects, from, session, response);
        }
    }

    /// Checks a message's leader epoch, sender and broker epoch.
    fn check_sender(
        &self,
        from: BrokerId,
        session: SessionId,
        epoch: LeaderEpoch,
    ) -> Result<(), LeaderMessage> {
        let member = self.members.get(&from);
        let code = match epoch.cmp(&self.epoch) {
            std::cmp::Ordering::Less if !is_planted(Planted::SkippedFencing) => {
                ErrorCode::FencedLeaderEpoch
            }
            std::cmp::Ordering::Greater if !is_planted(Planted::SkippedFencing) => {
                ErrorCode::UnknownLeaderEpoch
            }
            _ => match member {
                None => ErrorCode::NotLeaderOrFollower,
                Some(member) if member.is_outdated(session) => ErrorCode::StaleBrokerEpoch,
                Some(_) => return Ok(()),
            },
        };
        Err(LeaderMessage::Rejected(code))
    }

    fn subscribe(
        &mut self,
        now: Timestamp,
        from: BrokerId,
        session: SessionId,
        position: Position,
    ) -> Result<(), LeaderMessage> {
        let is_restart = self.restart == Some((from, session))
            && self.in_sync.maximal().all(|replica| replica != from);
        let verification = match is_restart || self.may_lack_tombstones(from, position) {
            true => Err(LeaderMessage::OutOfRange {
                log_start: self.log.ends().stored,
            }),
            false => self.check_prefix(from, position),
        };
        let leader_end = self.log.ends().durable;
        let Some(member) = self.members.get_mut(&from) else {
            return Ok(());
        };
        if member.has_seen(session) {
            return Ok(());
        }
        match verification {
            Ok(()) => {
                member.record_subscription(session, position.end);
                member.record_report(leader_end, now);
            }
            Err(_) => member.record_divergence(session, now),
        }
        verification
    }

    /// Returns whether a follower may hold records whose tombstone or transaction marker this log
    /// no longer has.
    fn may_lack_tombstones(&self, follower: BrokerId, position: Position) -> bool {
        let is_empty = position.end <= position.log_start.max(self.log.ends().stored);
        let member = self.members.get(&follower);
        let were_retained = member.is_some_and(|it| it.has_fetched() && it.end() <= position.end);
        let is_in_sync = self.in_sync.maximal().any(|replica| replica == follower);
        position.end < self.compacted_end
            && !(is_empty || were_retained || is_in_sync || is_planted(Planted::MissedTombstones))
    }

    /// Checks that a follower's log at `position` is a prefix of this log.
    fn check_prefix(&self, follower: BrokerId, position: Position) -> Result<(), LeaderMessage> {
        let ends = self.log.ends();
        let out_of_range = LeaderMessage::OutOfRange {
            log_start: ends.stored,
        };
        if position.end < ends.stored {
            return Err(out_of_range);
        }
        if is_planted(Planted::SkippedDivergence) && position.end <= ends.streamable {
            return Ok(());
        }
        let Some(last) = position.last_epoch else {
            return match position.end <= ends.streamable {
                true => Ok(()),
                false => Err(out_of_range),
            };
        };
        if !self.log.has_epoch_at_or_before(last) {
            // The follower's records above this log's start are not from this log. Those below it
            // cannot be verified, because they have been deleted here. In an in-sync follower they
            // are committed, and a reset would take its end below the high watermark.
            let is_in_sync = self.in_sync.maximal().any(|replica| replica == follower);
            if !is_in_sync || position.end < ends.start || ends.stored >= ends.start {
                return Err(out_of_range);
            }
            return match position.end == ends.start {
                true => Ok(()),
                false => Err(LeaderMessage::Diverging {
                    epoch: last,
                    end: ends.start,
                }),
            };
        }
        let epoch_end = self.log.end_of_epoch(last);
        match epoch_end.epoch == last && epoch_end.start >= position.end {
            true => Ok(()),
            false => Err(LeaderMessage::Diverging {
                epoch: epoch_end.epoch,
                end: epoch_end.start,
            }),
        }
    }

    fn progress(
        &mut self,
        now: Timestamp,
        from: BrokerId,
        session: SessionId,
        end: Offset,
    ) -> Result<(), LeaderMessage> {
        let ends = self.log.ends();
        let member = self.members.get_mut(&from);
        let Some(member) = member.filter(|member| member.is_active_session(session)) else {
            return Ok(());
        };
        if end > ends.streamable {
            // The follower reports records that were never sent.
            member.stop(session, now);
            return Err(LeaderMessage::Rejected(ErrorCode::InvalidRequest));
        }
        member.record_progress(end);
        member.record_report(ends.durable, now);
        Ok(())
    }

    pub(super) fn stop(&mut self, now: Timestamp, replica: BrokerId, session: SessionId) -> bool {
        let member = self.members.get_mut(&replica);
        member.is_some_and(|member| member.stop(session, now))
    }
}
