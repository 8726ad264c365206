//! Validates a peer's message, handles its term and dispatches it.

use std::collections::BTreeSet;

use millrace_model::{BrokerId, Timestamp};

use super::limits::{MAX_INDEX, MAX_MEMBERS, MAX_TERM, MAX_TERM_STEP, NO_BROKER};
use super::{
    AppendOutcome, Body, Effect, Entry, Index, MAX_SNAPSHOT_LEN, Membership, Message, Payload,
    Quorum, Role, Term,
};

/// A protocol violation, which a correct peer never commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// The message is addressed to another node.
    #[error("received a metadata quorum message addressed to broker {0}")]
    WrongReceiver(BrokerId),
    /// The sender is this node or the reserved ID.
    #[error("a metadata quorum message claims to be from broker {0}")]
    Sender(BrokerId),
    /// The term is implausibly far ahead.
    #[error("term {0} is too far ahead")]
    Term(Term),
    /// The message refers to a term later than its own.
    #[error("an entry of term {0} in a message of an earlier term")]
    FutureTerm(Term),
    /// The entries have gaps or decreasing terms.
    #[error("entry {0} does not follow the previous entry")]
    Order(Index),
    /// An index exceeds the maximum.
    #[error("{0} is not a valid index in a log")]
    Index(Index),
    /// A membership is invalid: for example, it has no voters, too many members, or a voter that is
    /// also a learner.
    #[error("its membership is invalid")]
    Membership,
    /// A snapshot chunk is out of bounds, or the snapshot is too large.
    #[error("the part of a snapshot at {offset} is not within {total} bytes")]
    InvalidSnapshotPart {
        /// The byte offset of the chunk.
        offset: u64,
        /// The snapshot's total size.
        total: u64,
    },
    /// Two leaders in one term.
    #[error("the sender claims to lead in a term that broker {0} leads")]
    SecondLeader(BrokerId),
    /// The leader's log conflicts with a committed entry.
    #[error("the message contradicts committed entry {0}")]
    ConflictsWithCommitted(Index),
    /// A follower acknowledges an entry that the leader does not have.
    #[error("the sender reports entry {0}, which the leader does not have")]
    BeyondLog(Index),
    /// A follower acknowledges more bytes than the snapshot has.
    #[error("the sender reports {0} bytes of a snapshot that is shorter")]
    BeyondSnapshot(u64),
}

impl Quorum {
    pub(super) fn step(
        &mut self,
        now: Timestamp,
        message: Message,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Violation> {
        self.check(&message)?;
        let from = message.from;
        if let Body::PreVote {
            last_index,
            last_term,
        } = message.body
        {
            self.on_pre_vote(now, &message, (last_term, last_index), effects);
            return Ok(());
        }
        if let Body::PreVoteResponse { granted: true } = message.body {
            self.on_pre_vote_response(now, &message);
            return Ok(());
        }
        if message.term < self.hard_state.term {
            self.respond_to_stale_term(&message);
            return Ok(());
        }
        if message.term > self.hard_state.term {
            if let Body::Vote {
                is_transfer: false, ..
            } = message.body
                && self.has_live_leader(now)
            {
                return Ok(());
            }
            self.follow_term(now, message.term, None);
        }
        self.dispatch(now, from, message.body, effects)
    }

    /// Handles a message of the current term.
    fn dispatch(
        &mut self,
        now: Timestamp,
        from: BrokerId,
        body: Body,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Violation> {
        match body {
            Body::PreVote { .. } | Body::PreVoteResponse { .. } => {}
            Body::Vote {
                last_index,
                last_term,
                ..
            } => self.on_vote(now, from, (last_term, last_index)),
            Body::VoteResponse { granted } => self.on_vote_response(now, from, granted),
            Body::Append {
                previous,
                previous_term,
                commit,
                entries,
            } => {
                self.check_leader(from)?;
                self.on_append(
                    now,
                    from,
                    (previous, previous_term),
                    commit,
                    entries,
                    effects,
                )?;
            }
            Body::AppendResponse(response) => self.on_append_response(now, from, response)?,
            Body::SnapshotPart {
                meta,
                total,
                offset,
                data,
            } => {
                self.check_leader(from)?;
                self.record_leader_contact(now, from);
                self.check_committed(meta.index, meta.term)?;
                self.on_snapshot_part(from, meta, total, offset, &data);
            }
            Body::SnapshotResponse { index, received } => {
                self.on_snapshot_response(now, from, index, received)?;
            }
            Body::CampaignNow => self.on_campaign_now(now, from),
        }
        Ok(())
    }

    /// Responds to a message from an earlier term, so that its sender learns the current one.
    fn respond_to_stale_term(&mut self, message: &Message) {
        let body = match message.body {
            Body::Vote { .. } => Body::VoteResponse { granted: false },
            Body::Append { previous, .. } => Body::AppendResponse(AppendOutcome::Mismatch {
                previous,
                hint: Index::ZERO,
                hint_term: Term::default(),
            }),
            Body::SnapshotPart { ref meta, .. } => Body::SnapshotResponse {
                index: meta.index,
                received: 0,
            },
            _ => return,
        };
        self.send_when_durable(message.from, body);
    }

    fn check_leader(&self, from: BrokerId) -> Result<(), Violation> {
        match (&self.role, self.leader()) {
            (Role::Leader(_), _) => Err(Violation::SecondLeader(self.id)),
            (_, Some(leader)) if leader != from => Err(Violation::SecondLeader(leader)),
            _ => Ok(()),
        }
    }

    fn check(&self, message: &Message) -> Result<(), Violation> {
        if message.to != self.id {
            return Err(Violation::WrongReceiver(message.to));
        }
        if message.from == self.id || message.from == NO_BROKER {
            return Err(Violation::Sender(message.from));
        }
        let max = self
            .hard_state
            .term
            .0
            .saturating_add(MAX_TERM_STEP)
            .min(MAX_TERM);
        if message.term.0 > max {
            return Err(Violation::Term(message.term));
        }
        match &message.body {
            Body::PreVote {
                last_index,
                last_term,
            }
            | Body::Vote {
                last_index,
                last_term,
                ..
            } => check_position(*last_index, *last_term, message.term),
            Body::Append {
                previous,
                previous_term,
                entries,
                ..
            } => {
                check_position(*previous, *previous_term, message.term)?;
                check_entries(*previous, *previous_term, entries, message.term)
            }
            Body::SnapshotPart {
                meta,
                total,
                offset,
                data,
            } => {
                check_position(meta.index, meta.term, message.term)?;
                check_membership(&meta.membership)?;
                let (offset, total) = (*offset, *total);
                let end = offset.checked_add(data.len() as u64);
                match end {
                    Some(end) if end <= total && total <= MAX_SNAPSHOT_LEN => Ok(()),
                    _ => Err(Violation::InvalidSnapshotPart { offset, total }),
                }
            }
            _ => Ok(()),
        }
    }
}

fn check_position(index: Index, term: Term, message_term: Term) -> Result<(), Violation> {
    if index.0 > MAX_INDEX {
        return Err(Violation::Index(index));
    }
    if term > message_term {
        return Err(Violation::FutureTerm(term));
    }
    Ok(())
}

fn check_entries(
    previous: Index,
    previous_term: Term,
    entries: &[Entry],
    message_term: Term,
) -> Result<(), Violation> {
    let (mut last, mut term) = (previous, previous_term);
    for entry in entries {
        if entry.index != last.next() || entry.term < term {
            return Err(Violation::Order(entry.index));
        }
        check_position(entry.index, entry.term, message_term)?;
        if let Payload::Membership(membership) = &entry.payload {
            check_membership(membership)?;
        }
        (last, term) = (entry.index, entry.term);
    }
    Ok(())
}

fn check_membership(membership: &Membership) -> Result<(), Violation> {
    let Membership { voters, learners } = membership;
    let is_valid = !voters.is_empty()
        && voters.is_disjoint(learners)
        && voters.len() + learners.len() <= MAX_MEMBERS
        && !has_reserved_id(voters)
        && !has_reserved_id(learners);
    match is_valid {
        true => Ok(()),
        false => Err(Violation::Membership),
    }
}

fn has_reserved_id(members: &BTreeSet<BrokerId>) -> bool {
    members.contains(&NO_BROKER)
}
