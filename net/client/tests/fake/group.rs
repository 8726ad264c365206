//! An in-memory coordinator of one group. It assigns partitions round-robin by member id, each only
//! after its previous owner has released it.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use millrace_model::{ErrorCode, Offset};
use millrace_wire::{
    AssignedPartitions, CommittedOffset, GroupAssignment, GroupHeartbeat, GroupOffset,
    GroupRequest, GroupResponse, JOIN_EPOCH, OwnedPartitions, Response, WireError,
};

use super::{TOPIC, log};

/// A short interval keeps the tests fast.
const HEARTBEAT_INTERVAL_MS: u32 = 20;

#[derive(Default)]
pub(crate) struct FakeGroup {
    pub(crate) members: BTreeMap<String, FakeMember>,
    epoch: i32,
    pub(crate) committed: HashMap<u32, u64>,
    /// The commits in order, as member, partition and offset.
    pub(crate) commits: Vec<(String, u32, u64)>,
    /// Errors to return for the next heartbeats.
    pub(crate) heartbeat_errors: VecDeque<ErrorCode>,
    /// Errors to return for the next commits.
    pub(crate) commit_errors: VecDeque<ErrorCode>,
    /// The epochs that members have sent.
    pub(crate) epochs_seen: Vec<i32>,
}

pub(crate) struct FakeMember {
    epoch: i32,
    /// The partitions that the member was assigned or reports as owned.
    pub(crate) owned: BTreeSet<u32>,
    pub(crate) last: GroupHeartbeat,
}

impl FakeGroup {
    pub(super) fn respond(&mut self, partitions: u32, request: GroupRequest) -> Response {
        let response = match request {
            GroupRequest::Heartbeat(heartbeat) => self.heartbeat(partitions, heartbeat),
            GroupRequest::Commit(commit) => match self.commit_errors.pop_front() {
                Some(code) => Err(code),
                None => {
                    for offset in &commit.offsets {
                        let (partition, next) = (offset.partition, offset.committed.offset.0);
                        self.committed.insert(partition, next);
                        self.commits.push((commit.member.clone(), partition, next));
                    }
                    Ok(GroupResponse::Committed(vec![0; commit.offsets.len()]))
                }
            },
            GroupRequest::FetchOffsets { .. } => Ok(GroupResponse::Offsets(self.offsets())),
            _ => Err(ErrorCode::InvalidRequest),
        };
        match response {
            Ok(response) => Response::Group(Box::new(response)),
            Err(code) => Response::Error(WireError {
                code: code as i16,
                message: "the fake coordinator says so".to_owned(),
            }),
        }
    }

    /// Removes a member as if its session had expired.
    pub(crate) fn fence(&mut self, member: &str) {
        self.members.remove(member);
        self.epoch += 1;
    }

    fn offsets(&self) -> Vec<GroupOffset> {
        let offset = |(&partition, &next): (&u32, &u64)| GroupOffset {
            topic: TOPIC.to_owned(),
            partition,
            committed: Some(CommittedOffset {
                offset: Offset(next),
                leader_epoch: None,
                metadata: String::new(),
            }),
            code: 0,
        };
        self.committed.iter().map(offset).collect()
    }

    fn heartbeat(
        &mut self,
        partitions: u32,
        heartbeat: GroupHeartbeat,
    ) -> Result<GroupResponse, ErrorCode> {
        self.epochs_seen.push(heartbeat.epoch);
        if let Some(code) = self.heartbeat_errors.pop_front() {
            return Err(code);
        }
        let id = heartbeat.member.clone();
        if heartbeat.epoch < JOIN_EPOCH {
            self.fence(&id);
            return Ok(assignment(heartbeat.epoch, None));
        }
        let reported: BTreeSet<u32> = heartbeat.owned.iter().flat_map(partition_ids).collect();
        if heartbeat.epoch == JOIN_EPOCH {
            assert!(reported.is_empty(), "a joining member owns no partitions");
            self.epoch += 1;
        } else {
            let member = self.members.get(&id).ok_or(ErrorCode::UnknownMemberId)?;
            assert!(
                reported.is_subset(&member.owned),
                "a member owns only assigned partitions"
            );
        }
        let member = FakeMember {
            epoch: heartbeat.epoch,
            owned: reported.clone(),
            last: heartbeat,
        };
        self.members.insert(id.clone(), member);
        let target = self.target(partitions, &id);
        let others = self.members.iter().filter(|(other, _)| **other != id);
        let owned_by_others: BTreeSet<u32> =
            others.flat_map(|(_, other)| other.owned.clone()).collect();
        let member = self
            .members
            .get_mut(&id)
            .expect("the member was just inserted");
        let assigned: BTreeSet<u32> = if reported.is_subset(&target) {
            member.epoch = self.epoch;
            target.difference(&owned_by_others).copied().collect()
        } else {
            reported.intersection(&target).copied().collect()
        };
        member.owned.extend(&assigned);
        let epoch = member.epoch.max(1);
        Ok(assignment(epoch, Some(assigned)))
    }

    fn target(&self, partitions: u32, id: &str) -> BTreeSet<u32> {
        let count = u32::try_from(self.members.len()).unwrap();
        let index = self.members.keys().position(|member| member == id).unwrap();
        let index = u32::try_from(index).unwrap();
        (0..partitions)
            .filter(|partition| partition % count == index)
            .collect()
    }
}

fn partition_ids(owned: &OwnedPartitions) -> Vec<u32> {
    assert_eq!(owned.topic, log(0).topic);
    owned.partitions.clone()
}

fn assignment(epoch: i32, partitions: Option<BTreeSet<u32>>) -> GroupResponse {
    let assigned = |partitions: BTreeSet<u32>| {
        vec![AssignedPartitions {
            id: log(0).topic,
            topic: TOPIC.to_owned(),
            partitions: partitions.into_iter().collect(),
        }]
    };
    GroupResponse::Heartbeat(GroupAssignment {
        epoch,
        heartbeat_interval_ms: HEARTBEAT_INTERVAL_MS,
        partitions: partitions.map(assigned),
    })
}
