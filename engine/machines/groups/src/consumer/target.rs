//! Computes the target assignment for a group epoch.

use super::assignor::{MemberSpec, Spec, assign};
use super::{ConsumerGroup, Member, RequestContext};
use crate::{AssignorName, GroupRecord, GroupSettings, TopicsImage};

/// From this many members on, a group collects changes between two assignments. Otherwise a group
/// that starts would assign all its partitions once for each member.
const LARGE_GROUP: usize = 32;

/// The time between two assignments of a large group, for each member and at most.
const INTERVAL_PER_MEMBER_MS: usize = 4;
const MAX_INTERVAL_MS: usize = 1_000;

impl ConsumerGroup {
    /// Computes the target assignment if it is behind the group epoch.
    pub(super) fn update_target(
        &mut self,
        context: &RequestContext<'_>,
        records: &mut Vec<GroupRecord>,
    ) {
        if self.epoch <= self.target_epoch {
            return;
        }
        if self.members.len() >= LARGE_GROUP {
            let interval = MAX_INTERVAL_MS.min(self.members.len() * INTERVAL_PER_MEMBER_MS);
            self.next_assignment_at = context.after(interval as i64);
        }
        let spec = self.spec(context.topics);
        for (member, target) in assign(self.assignor(context.settings), &spec) {
            if self.targets.get(&member) != Some(&target) {
                let target_record = self.target_record(&member, &target);
                self.write(records, target_record);
            }
        }
        let epoch = self.target_epoch_record(self.epoch);
        self.write(records, epoch);
    }

    /// Returns the configured assignor that most members request, or the default.
    pub(super) fn assignor(&self, settings: &GroupSettings) -> AssignorName {
        let prefers = |member: &Member, assignor: AssignorName| {
            member.details.assignor.as_deref() == Some(assignor.name())
        };
        let votes = |assignor| {
            self.members
                .values()
                .filter(|m| prefers(m, assignor))
                .count()
        };
        // `max_by_key` returns the last of equal elements, but the first configured assignor must
        // win ties.
        let supported = settings.consumer_assignors.iter().rev().copied();
        supported
            .max_by_key(|assignor| votes(*assignor))
            .unwrap_or(AssignorName::Uniform)
    }

    fn spec(&self, topics: &TopicsImage) -> Spec {
        let mut spec = Spec::default();
        for (id, subscribed) in self.subscriptions(topics) {
            for topic in &*subscribed {
                let image = topics
                    .by_id
                    .get(topic)
                    .and_then(|name| topics.by_name.get(name));
                spec.topics
                    .insert(*topic, image.map_or(0, |image| image.partitions));
            }
            let member = MemberSpec {
                instance: self.members[id].details.instance.clone(),
                topics: subscribed,
                current: self.targets.get(id).cloned().unwrap_or_default(),
            };
            spec.members.insert(id.to_owned(), member);
        }
        spec
    }
}
