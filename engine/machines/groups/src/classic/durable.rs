//! Persistence of a classic group, and its description for administrators.

use millrace_model::Timestamp;

use super::hold::Hold;
use super::{ClassicGroup, Member, State};
use crate::context::GroupContext;
use crate::record::{ClassicGroupValue, ClassicMemberValue};
use crate::size::max_bytes_of_member;
use crate::{DescribedGroup, DescribedMember, GroupRecord, GroupType};

impl ClassicGroup {
    /// Restores a group from its record. It is either Stable with members or Empty.
    pub(crate) fn from_record(name: &str, value: ClassicGroupValue) -> Self {
        let mut group = Self::new(name, value.state_timestamp);
        group.generation = value.generation;
        group.protocol_type = Some(value.protocol_type.clone()).filter(|kind| !kind.is_empty());
        group.protocol.clone_from(&value.protocol);
        group.leader.clone_from(&value.leader);
        if !value.members.is_empty() {
            group.state = State::Stable;
        }
        let protocol = value.protocol.clone().unwrap_or_default();
        for member in &value.members {
            group.insert_member(
                member.member.clone(),
                Member {
                    instance: member.instance.clone(),
                    client: member.client.clone(),
                    rebalance_timeout_ms: member.rebalance_timeout_ms,
                    session_timeout_ms: member.session_timeout_ms,
                    protocols: vec![(protocol.clone(), member.subscription.clone())],
                    assignment: member.assignment.clone(),
                    pending_join: None,
                    pending_sync: None,
                    hold: Hold::default(),
                },
            );
        }
        group.written = Some(value);
        group
    }

    /// Restarts all sessions after the log is replayed, because no heartbeats could be received
    /// meanwhile.
    pub(crate) fn handle_loaded(&mut self, context: &mut GroupContext<'_>) {
        let ids: Vec<String> = self.members.keys().cloned().collect();
        for id in &ids {
            self.touch(context.now, id);
        }
        let max_size = usize::try_from(context.settings.max_size).unwrap_or(usize::MAX);
        // A group without a leader was downgraded from the consumer protocol and has not rebalanced
        // yet.
        let is_leaderless = self.leader.is_none() && !self.members.is_empty();
        if is_leaderless || self.members.len() > max_size {
            self.restart_rebalance(context);
        }
    }

    /// Returns the group's last written record.
    pub(crate) fn durable_record(&self) -> Option<GroupRecord> {
        let value = self.written.clone()?;
        Some(GroupRecord::ClassicGroup {
            group: self.name.clone(),
            value: Some(value),
        })
    }

    /// Adds a tombstone for the group if it is in the log.
    pub(crate) fn add_tombstones(&mut self, records: &mut Vec<GroupRecord>) {
        if self.written.take().is_some() {
            records.push(GroupRecord::ClassicGroup {
                group: self.name.clone(),
                value: None,
            });
        }
    }

    pub(crate) fn describe(&self) -> DescribedGroup {
        let is_stable = self.state == State::Stable;
        let protocol = self.protocol.as_deref().filter(|_| is_stable);
        DescribedGroup {
            group: self.name.clone(),
            state: self.state(),
            group_type: GroupType::Classic,
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            protocol_name: protocol.unwrap_or_default().to_owned(),
            epoch: self.generation,
            assignment_epoch: self.generation,
            members: self
                .members
                .iter()
                .map(|(id, member)| member.describe(id, protocol))
                .collect(),
        }
    }

    /// Writes the group's current state to the log.
    pub(super) fn write(&mut self, context: &mut GroupContext<'_>) {
        let value = self.value(context.wall);
        self.written = Some(value.clone());
        context.records.push(GroupRecord::ClassicGroup {
            group: self.name.clone(),
            value: Some(value),
        });
    }

    /// Returns whether the group's record fits in one write.
    pub(super) fn can_be_written(&self, context: &GroupContext<'_>) -> bool {
        let protocol = self.protocol.as_deref();
        let members = self.members.iter().map(|(id, member)| {
            let blob_lens = [member.metadata(protocol).len(), member.assignment.len()];
            max_bytes_of_member(id, member.instance.as_deref(), &member.client, blob_lens)
        });
        let names = [
            Some(&self.name),
            self.protocol_type.as_ref(),
            self.protocol.as_ref(),
            self.leader.as_ref(),
        ];
        let names = names.into_iter().flatten().map(String::len);
        context.settings.fits(members.chain(names).sum())
    }

    fn value(&self, now: Timestamp) -> ClassicGroupValue {
        let protocol = self.protocol.as_deref();
        ClassicGroupValue {
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            state_timestamp: now,
            members: self
                .members
                .iter()
                .map(|(id, member)| ClassicMemberValue {
                    member: id.clone(),
                    instance: member.instance.clone(),
                    client: member.client.clone(),
                    rebalance_timeout_ms: member.rebalance_timeout_ms,
                    session_timeout_ms: member.session_timeout_ms,
                    subscription: member.metadata(protocol),
                    assignment: member.assignment.clone(),
                })
                .collect(),
        }
    }
}

impl Member {
    /// As in Kafka, metadata and assignment are shown only while the group is stable.
    fn describe(&self, id: &str, protocol: Option<&str>) -> DescribedMember {
        let assignment = protocol.map(|_| self.assignment.clone());
        DescribedMember {
            member: id.to_owned(),
            instance: self.instance.clone(),
            rack: None,
            member_epoch: -1,
            client: self.client.clone(),
            metadata: self.metadata(protocol),
            assignment: assignment.unwrap_or_default(),
            subscribed_topics: Vec::new(),
            subscribed_regex: None,
            consumer: None,
            is_classic: true,
        }
    }
}
