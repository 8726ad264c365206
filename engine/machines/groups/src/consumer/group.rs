//! The state of a consumer-protocol group, and how records change it.

use std::collections::BTreeMap;

use millrace_model::{Timestamp, TopicId};

use super::denials::Denials;
use super::timers::{TimerKind, Timers};
use super::{Current, Member, Partitions, RequestContext};
use crate::record::{
    ConsumerGroupValue, ConsumerMemberValue, CurrentMemberValue, MemberState, RegexValue,
    TargetMemberValue, TargetMetadataValue,
};
use crate::{GroupRecord, GroupState};

/// A group of the consumer protocol (KIP-848).
#[derive(Clone, Debug, Default)]
pub struct ConsumerGroup {
    pub(super) name: String,
    pub(super) epoch: i32,
    pub(super) metadata_hash: i64,
    pub(super) target_epoch: i32,
    /// Until this time, the target assignment may stay behind the group epoch.
    pub(super) next_assignment_at: Timestamp,
    pub(super) members: BTreeMap<String, Member>,
    pub(super) targets: BTreeMap<String, Partitions>,
    pub(super) regexes: BTreeMap<String, RegexValue>,
    /// Member ids by instance id.
    pub(super) instances: BTreeMap<String, String>,
    /// The number of owners of each partition. It exceeds one only if an upgraded classic group had
    /// overlapping ownership.
    owner_counts: BTreeMap<TopicId, BTreeMap<u32, u32>>,
    /// The epoch since which each member has owned each of its partitions. After compaction this is
    /// an upper bound: the epoch of the member's last record.
    owned_since: BTreeMap<String, BTreeMap<(TopicId, u32), i32>>,
    pub(super) timers: Timers,
    pub(super) denials: Denials,
}

impl ConsumerGroup {
    /// Creates an empty group.
    #[must_use]
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }

    /// Applies a record of this group. Offset and classic-group records are ignored.
    pub fn replay(&mut self, record: &GroupRecord) {
        match record {
            GroupRecord::ConsumerGroup { value, .. } => {
                self.epoch = value.map_or(0, |value| value.epoch);
                self.metadata_hash = value.map_or(0, |value| value.metadata_hash);
            }
            GroupRecord::TargetMetadata { value, .. } => {
                self.target_epoch = value.map_or(0, |value| value.epoch);
            }
            GroupRecord::ConsumerMember { member, value, .. } => match value {
                Some(value) => self.set_member_metadata(member, value),
                None => self.drop_member(member),
            },
            GroupRecord::TargetMember { member, value, .. } => match value {
                Some(value) => {
                    let target = Partitions::from_list(&value.partitions);
                    self.targets.insert(member.clone(), target);
                }
                None => {
                    self.targets.remove(member);
                }
            },
            GroupRecord::CurrentMember { member, value, .. } => match value {
                Some(value) => self.set_current(member, Current::from_value(value)),
                None if self.members.contains_key(member) => {
                    self.set_current(member, Current::default());
                }
                None => {}
            },
            GroupRecord::Regex { regex, value, .. } => match value {
                Some(value) => {
                    self.regexes.insert(regex.clone(), value.clone());
                }
                None => {
                    self.regexes.remove(regex);
                }
            },
            GroupRecord::Offset { .. }
            | GroupRecord::ClassicGroup { .. }
            | GroupRecord::Streams { .. } => {}
        }
    }

    /// Starts every member's session and revocation timers after the log is replayed.
    pub fn start_timers(&mut self, context: &RequestContext<'_>) {
        let ids: Vec<String> = self.members.keys().cloned().collect();
        for id in ids {
            self.renew_session(context, &id);
            self.update_revocation_deadline(context, &id);
        }
    }

    /// Removes members that missed a deadline. Returns the records, to be written as one batch.
    pub fn expire(&mut self, context: &RequestContext<'_>) -> Vec<GroupRecord> {
        let expired: Vec<String> = self.timers.expired(context.now).into_iter().collect();
        let mut records = Vec::new();
        self.remove_members(context, &expired, &mut records);
        records
    }

    /// Returns when [`ConsumerGroup::expire`] must be called next.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        self.timers.next()
    }

    /// Returns the group id.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the group epoch, which is 0 if the group is not in the log.
    #[must_use]
    pub const fn epoch(&self) -> i32 {
        self.epoch
    }

    /// Returns the members, by id.
    #[must_use]
    pub const fn members(&self) -> &BTreeMap<String, Member> {
        &self.members
    }

    /// Returns a member's target assignment.
    #[must_use]
    pub fn target(&self, member: &str) -> Option<&Partitions> {
        self.targets.get(member)
    }

    /// Returns the group's state.
    #[must_use]
    pub fn state(&self) -> GroupState {
        let is_reconciled = |member: &Member| member.current.is_reconciled_to(self.target_epoch);
        if self.members.is_empty() {
            GroupState::Empty
        } else if self.epoch > self.target_epoch {
            GroupState::Assigning
        } else if self.members.values().all(is_reconciled) {
            GroupState::Stable
        } else {
            GroupState::Reconciling
        }
    }

    /// Returns the records that recreate the current state.
    #[must_use]
    pub fn records(&self) -> Vec<GroupRecord> {
        let group = || self.name.clone();
        let members = self
            .members
            .iter()
            .map(|(id, member)| GroupRecord::ConsumerMember {
                group: group(),
                member: id.clone(),
                value: Some(member.details.clone()),
            });
        let regexes = self
            .regexes
            .iter()
            .map(|(regex, value)| GroupRecord::Regex {
                group: group(),
                regex: regex.clone(),
                value: Some(value.clone()),
            });
        let epoch = GroupRecord::ConsumerGroup {
            group: group(),
            value: Some(ConsumerGroupValue {
                epoch: self.epoch,
                metadata_hash: self.metadata_hash,
            }),
        };
        let targets = self
            .targets
            .iter()
            .map(|(id, target)| self.target_record(id, target));
        let target_epoch = self.target_epoch_record(self.target_epoch);
        let current_records = self.members.iter();
        let current_records =
            current_records.map(|(id, member)| self.current_record(id, &member.current));
        [epoch]
            .into_iter()
            .chain(regexes)
            .chain(members)
            .chain([target_epoch])
            .chain(targets)
            .chain(current_records)
            .collect()
    }

    /// Returns the tombstones that remove the group from the log, for a deletion or downgrade. They
    /// are not applied.
    #[must_use]
    pub fn tombstones(&self) -> Vec<GroupRecord> {
        let to_tombstone = |record| match record {
            GroupRecord::ConsumerGroup { group, .. } => {
                GroupRecord::ConsumerGroup { group, value: None }
            }
            GroupRecord::ConsumerMember { group, member, .. } => GroupRecord::ConsumerMember {
                group,
                member,
                value: None,
            },
            GroupRecord::TargetMetadata { group, .. } => {
                GroupRecord::TargetMetadata { group, value: None }
            }
            GroupRecord::TargetMember { group, member, .. } => GroupRecord::TargetMember {
                group,
                member,
                value: None,
            },
            GroupRecord::CurrentMember { group, member, .. } => GroupRecord::CurrentMember {
                group,
                member,
                value: None,
            },
            GroupRecord::Regex { group, regex, .. } => GroupRecord::Regex {
                group,
                regex,
                value: None,
            },
            other => other,
        };
        // Delete assignments before members, and members before the group.
        self.records().into_iter().rev().map(to_tombstone).collect()
    }

    /// Applies a record and adds it to `records`.
    pub(super) fn write(&mut self, records: &mut Vec<GroupRecord>, record: GroupRecord) {
        self.replay(&record);
        records.push(record);
    }

    /// Removes members and bumps the group epoch once.
    pub(super) fn remove_members(
        &mut self,
        context: &RequestContext<'_>,
        ids: &[String],
        records: &mut Vec<GroupRecord>,
    ) {
        if ids.is_empty() {
            return;
        }
        for id in ids {
            self.remove_member(id, records);
        }
        self.remove_unused_regexes(records);
        self.bump_epoch(context.topics, records);
        if self.members.is_empty() {
            let epoch_record = self.target_epoch_record(self.epoch);
            self.write(records, epoch_record);
        }
    }

    /// Transfers a static member's assignment and target to its new member id.
    pub(super) fn replace_member(
        &mut self,
        old: &str,
        new: &str,
        details: ConsumerMemberValue,
        records: &mut Vec<GroupRecord>,
    ) {
        let current = Current {
            epoch: 0,
            previous_epoch: 0,
            ..self.members[old].current.clone()
        };
        let target = self.targets.get(old).cloned().unwrap_or_default();
        self.remove_member(old, records);
        let member_record = self.member_record(new, details);
        self.write(records, member_record);
        let target_record = self.target_record(new, &target);
        self.write(records, target_record);
        let current_record = self.current_record(new, &current);
        self.write(records, current_record);
    }

    fn remove_member(&mut self, id: &str, records: &mut Vec<GroupRecord>) {
        let (group, member) = (self.name.clone(), id.to_owned());
        let current = GroupRecord::CurrentMember {
            group: group.clone(),
            member: member.clone(),
            value: None,
        };
        let target = GroupRecord::TargetMember {
            group: group.clone(),
            member: member.clone(),
            value: None,
        };
        let metadata = GroupRecord::ConsumerMember {
            group,
            member,
            value: None,
        };
        for record in [current, target, metadata] {
            self.write(records, record);
        }
    }

    pub(super) fn member_record(&self, id: &str, details: ConsumerMemberValue) -> GroupRecord {
        GroupRecord::ConsumerMember {
            group: self.name.clone(),
            member: id.to_owned(),
            value: Some(details),
        }
    }

    pub(super) fn target_record(&self, id: &str, target: &Partitions) -> GroupRecord {
        GroupRecord::TargetMember {
            group: self.name.clone(),
            member: id.to_owned(),
            value: Some(TargetMemberValue {
                partitions: target.to_list(),
            }),
        }
    }

    pub(super) fn target_epoch_record(&self, epoch: i32) -> GroupRecord {
        GroupRecord::TargetMetadata {
            group: self.name.clone(),
            value: Some(TargetMetadataValue { epoch }),
        }
    }

    pub(super) fn current_record(&self, id: &str, current: &Current) -> GroupRecord {
        let value: CurrentMemberValue = current.to_value();
        GroupRecord::CurrentMember {
            group: self.name.clone(),
            member: id.to_owned(),
            value: Some(value),
        }
    }

    /// Returns the number of members that own a partition.
    pub(super) fn owner_count(&self, topic: TopicId, partition: u32) -> u32 {
        let owners = self
            .owner_counts
            .get(&topic)
            .and_then(|topic| topic.get(&partition));
        owners.copied().unwrap_or(0)
    }

    /// Returns the epoch since which a member has owned a partition, if it does.
    pub(super) fn owned_since(&self, id: &str, partition: &(TopicId, u32)) -> Option<i32> {
        self.owned_since.get(id)?.get(partition).copied()
    }

    /// Restarts a member's session timer.
    pub(super) fn renew_session(&mut self, context: &RequestContext<'_>, id: &str) {
        let Some(member) = self.members.get(id) else {
            return;
        };
        let ms = match &member.details.classic {
            Some(classic) => i64::from(classic.session_timeout_ms),
            None => i64::from(context.settings.consumer_session_timeout_ms),
        };
        self.timers.set(id, TimerKind::Session, context.after(ms));
    }

    /// Sets or clears the member's revocation deadline. It also applies to a classic member,
    /// however often it rejoins.
    pub(super) fn update_revocation_deadline(&mut self, context: &RequestContext<'_>, id: &str) {
        let Some(member) = self.members.get(id) else {
            return;
        };
        let is_revoking = member.current.state == MemberState::UnrevokedPartitions;
        if is_revoking && !member.has_left_temporarily() {
            let ms = i64::from(member.details.rebalance_timeout_ms);
            self.timers.set(id, TimerKind::Revoke, context.after(ms));
        } else {
            self.timers.clear(id, TimerKind::Revoke);
        }
    }

    fn set_member_metadata(&mut self, id: &str, value: &ConsumerMemberValue) {
        let mut details = value.clone();
        details.subscribed_topics.sort_unstable();
        details.subscribed_topics.dedup();
        details.subscribed_regex = details.subscribed_regex.filter(|regex| !regex.is_empty());
        self.remove_instance(id);
        if let Some(instance) = &details.instance {
            self.instances.insert(instance.clone(), id.to_owned());
        }
        self.members.entry(id.to_owned()).or_default().details = details;
    }

    fn drop_member(&mut self, id: &str) {
        self.remove_instance(id);
        self.owned_since.remove(id);
        if let Some(member) = self.members.remove(id) {
            self.release(&member.current);
        }
        self.timers.forget(id);
        self.denials.forget(id);
    }

    /// Removes the member's instance id, unless another member has taken it over.
    fn remove_instance(&mut self, id: &str) {
        let instance = self
            .members
            .get(id)
            .and_then(|member| member.details.instance.as_ref());
        if let Some(instance) = instance
            && self
                .instances
                .get(instance)
                .is_some_and(|holder| holder == id)
        {
            self.instances.remove(instance);
        }
    }

    fn set_current(&mut self, id: &str, current: Current) {
        for (topic, partition) in current
            .assigned
            .iter()
            .chain(current.pending_revocation.iter())
        {
            *self
                .owner_counts
                .entry(topic)
                .or_default()
                .entry(partition)
                .or_default() += 1;
        }
        let owned_since = self.owned_since.entry(id.to_owned()).or_default();
        let owned = current.assigned.iter();
        let owned = owned.chain(current.pending_revocation.iter());
        *owned_since = owned
            .map(|it| (it, owned_since.get(&it).copied().unwrap_or(current.epoch)))
            .collect();
        let member = self.members.entry(id.to_owned()).or_default();
        let before = std::mem::replace(&mut member.current, current);
        self.release(&before);
    }

    fn release(&mut self, current: &Current) {
        for (topic, partition) in current
            .assigned
            .iter()
            .chain(current.pending_revocation.iter())
        {
            let Some(owners) = self.owner_counts.get_mut(&topic) else {
                continue;
            };
            match owners.get_mut(&partition) {
                Some(count) if *count > 1 => *count -= 1,
                _ => {
                    owners.remove(&partition);
                }
            }
            if owners.is_empty() {
                self.owner_counts.remove(&topic);
            }
        }
    }
}
