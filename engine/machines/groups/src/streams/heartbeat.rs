//! StreamsGroupHeartbeat: joining, leaving, and computing and delivering assignments.

use millrace_model::ErrorCode;

use super::layout::TaskRange;
use super::limits::{MAX_ID_LEN, MAX_TAGS_LEN};
use super::{
    MemberMetadata, Status, StatusCode, StreamsGroup, StreamsHeartbeat, StreamsHeartbeatResponse,
    StreamsRecord, Task, Topology, assignor, failure, hash,
};
use crate::consumer::{JOIN_EPOCH, LEAVE_EPOCH};
use crate::context::GroupContext;
use crate::deadlines::after;
use crate::record::MemberState;
use crate::{Client, Failure};

/// The maximum heartbeat interval of a member that is waiting for tasks.
pub const REBALANCE_HEARTBEAT_INTERVAL_MS: u32 = 500;

impl StreamsGroup {
    /// Handles a heartbeat and queues its records.
    pub(crate) fn heartbeat(
        &mut self,
        context: &mut GroupContext<'_>,
        client: Client,
        mut request: StreamsHeartbeat,
    ) -> Result<StreamsHeartbeatResponse, Failure> {
        request.check()?;
        match request.topology.take() {
            Some(topology) => self.admit(context, &request.member, topology)?,
            None => self.check_member(&request)?,
        }
        let id = &request.member;
        if request.shutdown_application {
            self.shutdown_by.get_or_insert_with(|| id.clone());
        }
        if request.member_epoch == LEAVE_EPOCH {
            self.remove_member(context, id);
            return Ok(StreamsHeartbeatResponse {
                member_epoch: LEAVE_EPOCH,
                ..Default::default()
            });
        }
        self.update_metadata(context, client, &request);
        self.delayed_until.take_if(|until| *until <= context.now);
        let tasks_hash = self.tasks_hash(context);
        if request.member_epoch == JOIN_EPOCH || tasks_hash != self.metadata.tasks_hash {
            self.bump_epoch(context, tasks_hash);
        }
        if self.target_epoch < self.metadata.epoch {
            self.compute_target(context);
        }
        self.reconcile(context, &request);
        self.renew_session(context, id);
        Ok(self.response(context, &request))
    }

    /// Checks a joining member, and initializes a new or empty group.
    fn admit(
        &mut self,
        context: &mut GroupContext<'_>,
        id: &str,
        topology: Topology,
    ) -> Result<(), Failure> {
        let (topology, settings) = (topology.normalized()?, context.settings.streams);
        let is_rejoin = self.members.contains_key(id);
        if !is_rejoin && self.members.len() >= settings.max_size as usize {
            let message = "the group has reached group.streams.max.size";
            return Err(failure(ErrorCode::GroupMaxSizeReached, message));
        }
        if self.metadata.epoch == 0 {
            self.write(context, StreamsRecord::Topology(Some(topology)));
            self.topics_changed(context.topics);
        } else if topology != self.topology {
            return Err(invalid(
                "the topology differs from the group's; delete the group or use another application.id",
            ));
        }
        if self.is_empty() {
            self.delayed_until = Some(after(
                context.now,
                settings.initial_rebalance_delay_ms.into(),
            ));
        } else if is_rejoin {
            // The member has closed its tasks. It keeps its target, so they are likely to return.
            self.write(context, StreamsRecord::Current(id.to_owned(), None));
        }
        Ok(())
    }

    fn check_member(&self, request: &StreamsHeartbeat) -> Result<(), Failure> {
        let member = self.member(&request.member)?;
        let (current, epoch) = (&member.current, request.member_epoch);
        if epoch == LEAVE_EPOCH {
            return Ok(());
        }
        let owned = request.owned.as_ref();
        let unassigned = owned.map(|it| it.without(&current.assigned).without(&current.revoking));
        let lost_response =
            epoch == current.previous_epoch && unassigned.as_ref().is_some_and(|it| it.is_empty());
        if epoch != current.epoch && !lost_response {
            let message = format!(
                "the member epoch is {}, not {epoch}; rejoin the group",
                current.epoch
            );
            return Err(failure(ErrorCode::FencedMemberEpoch, message));
        }
        if request
            .process
            .as_ref()
            .is_some_and(|it| *it != member.metadata.process)
        {
            return Err(invalid("the process id can change only when joining"));
        }
        // Assigned tasks are exempt, because their partitions may have been deleted.
        match unassigned
            .unwrap_or_default()
            .tasks()
            .all(|task| self.may_exist(task))
        {
            true => Ok(()),
            false => Err(invalid(
                "the member reports a task that is not in the topology",
            )),
        }
    }

    fn may_exist(&self, task: &Task) -> bool {
        self.topology.position(&task.subtopology).is_some_and(|at| {
            self.layout
                .tasks
                .get(at)
                .is_none_or(|it| task.partition < it.count)
        })
    }

    fn update_metadata(
        &mut self,
        context: &mut GroupContext<'_>,
        client: Client,
        request: &StreamsHeartbeat,
    ) {
        let stored = self.members.get(&request.member).map(|it| &it.metadata);
        let old = stored
            .filter(|_| request.member_epoch != JOIN_EPOCH)
            .cloned()
            .unwrap_or_default();
        let new = MemberMetadata {
            rack: request.rack.clone().or(old.rack),
            client,
            rebalance_timeout_ms: request
                .rebalance_timeout_ms
                .unwrap_or(old.rebalance_timeout_ms),
            topology_epoch: self.topology.epoch,
            process: request.process.clone().unwrap_or(old.process),
            endpoint: request.endpoint.clone().or(old.endpoint),
            tags: request.tags.clone().unwrap_or(old.tags),
        };
        if stored != Some(&new) {
            self.write(
                context,
                StreamsRecord::Member(request.member.clone(), Some(new)),
            );
        }
    }

    fn assignable_tasks(&self) -> &[TaskRange] {
        match self.delayed_until {
            Some(_) => &[],
            None => &self.layout.tasks,
        }
    }

    /// Hashes the assignor's input, except for the members.
    fn tasks_hash(&self, context: &GroupContext<'_>) -> i64 {
        let counts = self.assignable_tasks().iter().map(|it| it.count);
        let standbys = context.settings.streams.standby_replicas;
        hash(counts.chain([standbys]).map(u64::from)).cast_signed()
    }

    fn compute_target(&mut self, context: &mut GroupContext<'_>) {
        let members: Vec<_> = self.members.values().collect();
        let standbys = context.settings.streams.standby_replicas;
        let targets = assignor::assign(&members, self.assignable_tasks(), standbys);
        let changes: Vec<_> = self
            .members
            .iter()
            .zip(targets)
            .filter(|((_, member), target)| member.target != *target)
            .map(|((id, _), target)| StreamsRecord::Target(id.clone(), Some(target)))
            .collect();
        for record in changes {
            self.write(context, record);
        }
        self.write(
            context,
            StreamsRecord::TargetEpoch(Some(self.metadata.epoch)),
        );
    }

    fn reconcile(&mut self, context: &mut GroupContext<'_>, request: &StreamsHeartbeat) {
        let (id, owned) = (&request.member, request.owned.as_ref());
        let member = self.members.get_mut(id).expect("the member has joined");
        if let Some(owned) = owned {
            member.has_acknowledged = *owned == member.current.assigned;
        }
        if let Some(next) = member.reconciled(self.target_epoch, owned, &self.ownership) {
            self.write(context, StreamsRecord::Current(id.clone(), Some(next)));
            self.update_revocation_deadline(context, id);
        }
    }

    fn response(
        &self,
        context: &GroupContext<'_>,
        request: &StreamsHeartbeat,
    ) -> StreamsHeartbeatResponse {
        let member = &self.members[&request.member];
        let is_join = request.member_epoch == JOIN_EPOCH;
        let is_waiting = self.delayed_until.is_some()
            || member.current.state == MemberState::UnreleasedPartitions;
        let mut heartbeat_interval_ms = context.settings.streams.heartbeat_interval_ms;
        // Clients wait for missing source topics for two intervals, which must not be shortened.
        if is_waiting && self.layout.problem.is_none() {
            heartbeat_interval_ms = heartbeat_interval_ms.min(REBALANCE_HEARTBEAT_INTERVAL_MS);
        }
        let needs_endpoints = is_join || request.endpoint_epoch != self.endpoint_epoch;
        StreamsHeartbeatResponse {
            member_epoch: member.current.epoch,
            heartbeat_interval_ms,
            statuses: self.statuses(),
            assignment: (is_join || !member.has_acknowledged)
                .then(|| member.current.assigned.clone()),
            endpoint_epoch: self.endpoint_epoch,
            endpoints: needs_endpoints.then(|| self.endpoints(context.topics)),
            missing_topics: self.layout.missing.clone(),
        }
    }

    fn statuses(&self) -> Vec<Status> {
        let shutdown = self.shutdown_by.as_ref().map(|member| Status {
            code: StatusCode::ShutdownApplication,
            detail: format!("member {member:?} requested the shutdown of the application"),
        });
        let delay = self.delayed_until.map(|_| Status {
            code: StatusCode::AssignmentDelayed,
            detail: "waiting for more members (streams.initial.rebalance.delay.ms)".to_owned(),
        });
        [self.layout.problem.clone(), shutdown, delay]
            .into_iter()
            .flatten()
            .collect()
    }
}

impl StreamsHeartbeat {
    /// Checks everything that does not depend on the group.
    fn check(&self) -> Result<(), Failure> {
        let host = self.endpoint.as_ref().map(|it| &it.host);
        let ids = [
            ("group id", Some(&self.group)),
            ("member id", Some(&self.member)),
            ("process id", self.process.as_ref()),
            ("rack", self.rack.as_ref()),
            ("endpoint's host", host),
        ];
        for (name, id) in ids {
            if id.is_some_and(|id| id.is_empty() || id.len() > MAX_ID_LEN) {
                return Err(invalid(format!(
                    "the {name} must have 1 to {MAX_ID_LEN} bytes"
                )));
            }
        }
        let tags = self.tags.iter().flatten();
        if tags
            .map(|(key, value)| key.len() + "=".len() + value.len())
            .sum::<usize>()
            > MAX_TAGS_LEN
        {
            return Err(invalid(format!(
                "the client tags exceed {MAX_TAGS_LEN} bytes"
            )));
        }
        let message = match self.member_epoch {
            ..LEAVE_EPOCH => "the member epoch is below -1; static members are not supported",
            _ if self.rebalance_timeout_ms.is_some_and(i32::is_negative) => {
                "the rebalance timeout is negative"
            }
            JOIN_EPOCH if self.topology.is_none() => "a join needs a topology",
            JOIN_EPOCH if self.process.is_none() => "a join needs a process id",
            JOIN_EPOCH if self.rebalance_timeout_ms.is_none() => "a join needs a rebalance timeout",
            JOIN_EPOCH if self.owned.as_ref().is_none_or(|it| !it.is_empty()) => {
                "a join needs empty task lists"
            }
            LEAVE_EPOCH | 1.. if self.topology.is_some() => "only a join can have a topology",
            _ => return Ok(()),
        };
        Err(invalid(message))
    }
}

fn invalid(message: impl Into<String>) -> Failure {
    failure(ErrorCode::InvalidRequest, message)
}
