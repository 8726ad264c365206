//! Simulated consumers of both protocols. Each has one request in flight and claims the partitions
//! that it would read.

use std::collections::{BTreeMap, BTreeSet};

use millrace_groups::{
    Client as Identity, CommitOffset, CommittedOffset, ConsumerHeartbeat, Heartbeat, JoinGroup,
    JoinedGroup, LeaveGroup, LeavingMember, OwnedPartitions, PartitionCommit, Request, Response,
    SyncGroup, Ticket, TopicsImage,
};
use millrace_model::{ErrorCode, Offset};

use super::blobs::{self, Partition};

pub(crate) const SESSION_MS: i32 = 10_000;
pub(crate) const REBALANCE_MS: i32 = 12_000;
/// A client drops its claims after this long without contact, because its partitions may have been
/// reassigned. The lease is shorter than a session, and shorter than a rebalance even with the
/// revocation time added. It is longer than a heartbeat can wait behind the previous one.
pub(crate) const LEASE_MS: i64 = 8_000;
/// The maximum time that a client needs to revoke partitions.
const REVOKE_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A classic member that revokes everything before it rejoins.
    Eager,
    /// A classic member that keeps its partitions while it rejoins.
    Cooperative,
    /// A member that uses the consumer protocol.
    Consumer,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    Join,
    Sync(BTreeMap<String, BTreeSet<Partition>>),
    Member,
    /// The member was fenced permanently or has left.
    Stopped,
}

pub(crate) struct Client {
    pub(crate) name: String,
    pub(crate) group: String,
    pub(crate) kind: Kind,
    pub(crate) instance: Option<String>,
    pub(crate) pending: Option<(Ticket, i64)>,
    /// The earliest time of the next action.
    pub(crate) next_at: i64,
    id: String,
    /// Generation or epoch.
    epoch: i32,
    phase: Phase,
    owned: BTreeSet<Partition>,
    /// The topics that a classic leader assigned. Only the leader watches them for changes.
    assigned_topics: Option<TopicsImage>,
    /// The assignment that a consumer protocol member adopts, and when.
    target: Option<(i64, BTreeSet<Partition>)>,
    /// Whether the owned partitions have changed since the last heartbeat (consumer protocol).
    has_changes: bool,
    /// Whether a response was lost or failed, so that a full heartbeat is due (consumer protocol).
    needs_full_heartbeat: bool,
    /// The send time of the last request that succeeded as a member.
    confirmed_at: i64,
}

/// A request that a client wants to send.
pub(crate) struct Outgoing {
    pub(crate) request: Request,
    pub(crate) commits: Option<(Partition, u64)>,
}

impl Client {
    pub(crate) fn new(name: String, group: &str, kind: Kind, instance: Option<String>) -> Self {
        Self {
            name,
            group: group.to_owned(),
            kind,
            instance,
            pending: None,
            next_at: 0,
            id: String::new(),
            epoch: 0,
            phase: Phase::Join,
            owned: BTreeSet::new(),
            assigned_topics: None,
            target: None,
            has_changes: false,
            needs_full_heartbeat: false,
            confirmed_at: i64::MIN / 2,
        }
    }

    pub(crate) fn identity(&self) -> Identity {
        Identity {
            id: self.name.clone(),
            host: "/model".to_owned(),
        }
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.phase == Phase::Stopped
    }

    /// Returns the partitions that the client reads. No other client may own them.
    pub(crate) fn claims(&self, now: i64) -> impl Iterator<Item = &Partition> {
        let is_confirmed = now - self.confirmed_at <= LEASE_MS;
        self.owned.iter().filter(move |_| is_confirmed)
    }

    /// Returns the generation of the client's claims, if applicable.
    pub(crate) fn generation(&self) -> i32 {
        self.epoch
    }

    /// Applies the pending assignment when it is due.
    pub(crate) fn apply_due_assignment(&mut self, now: i64) {
        if self.target.as_ref().is_some_and(|(at, _)| *at <= now)
            && let Some((_, target)) = self.target.take()
        {
            self.owned = target;
            self.has_changes = true;
        }
    }

    /// Returns the next request.
    pub(crate) fn next_request(
        &mut self,
        now: i64,
        random: &mut fastrand::Rng,
        topics: &TopicsImage,
        next_offset: impl FnOnce() -> u64,
    ) -> Option<Outgoing> {
        let commit = self
            .owned
            .iter()
            .nth(random.usize(..8))
            .filter(|_| self.phase == Phase::Member && random.u8(..4) == 0)
            // A commit does not count as a heartbeat.
            .filter(|_| now - self.confirmed_at < LEASE_MS / 2);
        if let Some(partition) = commit.cloned() {
            let offset = next_offset();
            return Some(Outgoing {
                request: self.commit(&partition, offset),
                commits: Some((partition, offset)),
            });
        }
        let is_reassigned = self
            .assigned_topics
            .as_ref()
            .is_some_and(|assigned| assigned != topics);
        if self.phase == Phase::Member && is_reassigned {
            self.phase = Phase::Join;
        }
        let request = match (&self.phase, self.kind) {
            (Phase::Stopped, _) => return None,
            (_, Kind::Consumer) => self.heartbeat(topics),
            (Phase::Join, _) => self.join(topics),
            (Phase::Sync(assignments), _) => {
                let assignments = assignments.iter();
                Request::Sync(SyncGroup {
                    group: self.group.clone(),
                    generation: self.epoch,
                    member: self.id.clone(),
                    instance: self.instance.clone(),
                    protocol_type: None,
                    protocol_name: None,
                    assignments: assignments
                        .map(|(member, partitions)| (member.clone(), blobs::assignment(partitions)))
                        .collect(),
                })
            }
            (Phase::Member, _) => Request::Heartbeat(Heartbeat {
                group: self.group.clone(),
                generation: self.epoch,
                member: self.id.clone(),
                instance: self.instance.clone(),
                can_wait: random.bool(),
            }),
        };
        Some(Outgoing {
            request,
            commits: None,
        })
    }

    /// Revokes all partitions and returns the leave request. A classic static member sends none.
    pub(crate) fn leave(&mut self) -> Option<Request> {
        self.owned.clear();
        let was_member = std::mem::replace(&mut self.phase, Phase::Stopped) == Phase::Member;
        let is_static = self.instance.is_some();
        match self.kind {
            _ if !was_member => None,
            Kind::Consumer => Some(Request::ConsumerHeartbeat(ConsumerHeartbeat {
                member_epoch: if is_static { -2 } else { -1 },
                owned: None,
                ..self.minimal_heartbeat()
            })),
            _ if is_static => None,
            Kind::Eager | Kind::Cooperative => Some(Request::Leave(LeaveGroup {
                group: self.group.clone(),
                members: vec![LeavingMember {
                    member: self.id.clone(),
                    instance: None,
                    reason: None,
                }],
            })),
        }
    }

    /// Handles the response to the request that was sent at `sent_at`.
    pub(crate) fn handle_response(
        &mut self,
        now: i64,
        sent_at: i64,
        response: Response,
        random: &mut fastrand::Rng,
        topics: &TopicsImage,
    ) {
        match response {
            Response::MemberIdRequired { member } => self.id = member,
            Response::Done => self.confirmed_at = sent_at,
            Response::Joined(joined) => self.handle_join_response(joined, sent_at, topics),
            Response::Synced { assignment, .. } => {
                self.confirmed_at = sent_at;
                let assigned = blobs::assigned_partitions(&assignment);
                let must_revoke = !self.owned.is_subset(&assigned);
                self.owned = assigned;
                self.phase = match must_revoke {
                    true => Phase::Join,
                    false => Phase::Member,
                };
            }
            Response::ConsumerHeartbeat {
                member,
                member_epoch,
                assignment,
                ..
            } => {
                self.confirmed_at = sent_at;
                self.id = member;
                self.epoch = member_epoch;
                self.phase = Phase::Member;
                if let Some(assignment) = assignment {
                    let at = now + i64::try_from(random.u64(..REVOKE_MS)).unwrap();
                    self.target = Some((at, with_topic_names(&assignment, topics)));
                }
            }
            Response::Failed(failure) => self.handle_error(failure.code),
            // A successful commit confirms membership.
            Response::Committed(_) => {}
            other => panic!("{other:?} matches no request of this client"),
        }
    }

    fn handle_join_response(&mut self, joined: JoinedGroup, sent_at: i64, topics: &TopicsImage) {
        self.id = joined.member;
        self.epoch = joined.generation;
        if self.kind == Kind::Cooperative {
            self.confirmed_at = sent_at;
        }
        let is_leader = joined.leader == self.id;
        let should_assign = is_leader && !joined.skip_assignment;
        self.assigned_topics = match should_assign {
            true => Some(topics.clone()),
            // It does not know its predecessor's assignment, so it reassigns once it is a member.
            false => is_leader.then(TopicsImage::default),
        };
        let members: BTreeMap<String, BTreeSet<Partition>> = joined
            .members
            .iter()
            .map(|member| {
                (
                    member.member.clone(),
                    blobs::owned_partitions(&member.metadata),
                )
            })
            .collect();
        self.phase = Phase::Sync(match should_assign {
            true => assign(&members, topics),
            false => BTreeMap::new(),
        });
    }

    fn handle_error(&mut self, code: ErrorCode) {
        self.needs_full_heartbeat = true;
        match code {
            ErrorCode::RebalanceInProgress => {
                if self.kind == Kind::Eager {
                    self.owned.clear();
                }
                self.phase = Phase::Join;
            }
            ErrorCode::UnknownMemberId
            | ErrorCode::FencedMemberEpoch
            | ErrorCode::GroupIdNotFound => {
                self.reset_membership();
                if self.kind != Kind::Consumer {
                    self.id.clear();
                }
            }
            ErrorCode::IllegalGeneration => self.reset_membership(),
            ErrorCode::FencedInstanceId => {
                self.reset_membership();
                self.phase = Phase::Stopped;
            }
            // The commit used the previous epoch.
            ErrorCode::StaleMemberEpoch
            // Retry the request unchanged.
            | ErrorCode::NotCoordinator
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::UnreleasedInstanceId
            | ErrorCode::InconsistentGroupProtocol => {}
            other => panic!("{} of {} received {other}", self.name, self.group),
        }
    }

    fn reset_membership(&mut self) {
        self.owned.clear();
        self.target = None;
        self.epoch = 0;
        self.phase = Phase::Join;
    }

    fn join(&mut self, topics: &TopicsImage) -> Request {
        let topics: Vec<&str> = topics.by_name.keys().map(String::as_str).collect();
        if self.kind == Kind::Eager {
            self.owned.clear();
        }
        let name = match self.kind {
            Kind::Eager => "range",
            _ => "cooperative-sticky",
        };
        Request::Join(JoinGroup {
            group: self.group.clone(),
            member: self.id.clone(),
            instance: self.instance.clone(),
            protocol_type: "consumer".to_owned(),
            protocols: vec![(name.to_owned(), blobs::subscription(&topics, &self.owned))],
            session_timeout_ms: SESSION_MS,
            rebalance_timeout_ms: REBALANCE_MS,
            needs_member_id: true,
            can_skip_assignment: true,
            reason: None,
        })
    }

    fn heartbeat(&mut self, topics: &TopicsImage) -> Request {
        if self.phase == Phase::Join {
            let names = topics.by_name.keys().cloned().collect();
            return Request::ConsumerHeartbeat(ConsumerHeartbeat {
                member_epoch: 0,
                rebalance_timeout_ms: REBALANCE_MS,
                subscribed_topics: Some(names),
                owned: Some(Vec::new()),
                ..self.minimal_heartbeat()
            });
        }
        let is_full = std::mem::take(&mut self.needs_full_heartbeat);
        let sends_owned = std::mem::take(&mut self.has_changes) || is_full;
        let owned = sends_owned.then(|| {
            let mut by_topic: BTreeMap<_, Vec<u32>> = BTreeMap::new();
            for (topic, partition) in &self.owned {
                let id = topics.by_name[topic].id;
                by_topic.entry(id).or_default().push(*partition);
            }
            let entries = by_topic.into_iter();
            entries
                .map(|(topic, partitions)| OwnedPartitions { topic, partitions })
                .collect()
        });
        Request::ConsumerHeartbeat(ConsumerHeartbeat {
            rebalance_timeout_ms: if is_full { REBALANCE_MS } else { -1 },
            subscribed_topics: is_full.then(|| topics.by_name.keys().cloned().collect()),
            owned,
            ..self.minimal_heartbeat()
        })
    }

    fn minimal_heartbeat(&self) -> ConsumerHeartbeat {
        ConsumerHeartbeat {
            group: self.group.clone(),
            member: self.id.clone(),
            member_epoch: self.epoch,
            instance: self.instance.clone(),
            rack: None,
            rebalance_timeout_ms: -1,
            subscribed_topics: None,
            subscribed_regex: None,
            assignor: None,
            owned: None,
            permissions: None,
        }
    }

    fn commit(&self, (topic, partition): &Partition, offset: u64) -> Request {
        Request::Commit(CommitOffset {
            group: self.group.clone(),
            generation_or_epoch: self.epoch,
            member: self.id.clone(),
            instance: self.instance.clone(),
            retention_ms: None,
            offsets: vec![PartitionCommit {
                topic: topic.clone(),
                partition: *partition,
                committed: CommittedOffset {
                    offset: Offset(offset).into(),
                    leader_epoch: None,
                    metadata: String::new(),
                },
            }],
        })
    }

    /// Marks the request as lost, so that its contents are sent again.
    pub(crate) fn mark_request_lost(&mut self) {
        self.pending = None;
        self.needs_full_heartbeat = true;
    }
}

/// Assigns partitions round-robin. A partition that another member still owns stays unassigned
/// until that member revokes it and rejoins.
fn assign(
    members: &BTreeMap<String, BTreeSet<Partition>>,
    topics: &TopicsImage,
) -> BTreeMap<String, BTreeSet<Partition>> {
    let mut assignments: BTreeMap<String, BTreeSet<Partition>> = members
        .keys()
        .map(|id| (id.clone(), BTreeSet::new()))
        .collect();
    let partitions = topics
        .by_name
        .iter()
        .flat_map(|(name, topic)| (0..topic.partitions).map(move |at| (name.clone(), at)));
    for (partition, id) in partitions.zip(members.keys().cycle()) {
        let mut owners = members
            .iter()
            .filter(|(_, owned)| owned.contains(&partition));
        if owners.all(|(owner, _)| owner == id) {
            assignments.entry(id.clone()).or_default().insert(partition);
        }
    }
    assignments
}

fn with_topic_names(owned: &[OwnedPartitions], topics: &TopicsImage) -> BTreeSet<Partition> {
    let with_names = owned.iter().flat_map(|owned| {
        let name = topics.by_id[&owned.topic].clone();
        let partitions = owned.partitions.iter();
        partitions.map(move |partition| (name.clone(), *partition))
    });
    with_names.collect()
}
