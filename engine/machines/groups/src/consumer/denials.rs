//! Removes from each member's regular expression the topics that the member may not describe.
//!
//! The log stores all matches of an expression and no principals. Like timers, denials exist only
//! in memory: every heartbeat carries the member's permissions, so a new coordinator learns them within
//! one heartbeat interval and then checks them against the stored target assignment.
//!
//! **Invariant:** a member's permissions are applied before its heartbeat is reconciled, so its
//! expression never gives it a partition of a denied topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_model::TopicId;

use super::ConsumerGroup;
use crate::{Identity, TopicAcls, TopicPermissions, TopicsImage};

/// The denied topics of the members that subscribe to a regular expression.
#[derive(Clone, Debug, Default)]
pub(super) struct Denials {
    /// The ACLs of the latest heartbeat. They are applied to all members at once, so that a change
    /// causes one rebalance instead of one per member.
    acls: Option<Arc<dyn TopicAcls>>,
    /// The members that have sent a heartbeat to this coordinator.
    members: BTreeMap<String, MemberDenials>,
}

#[derive(Clone, Debug)]
struct MemberDenials {
    /// `None` if no ACLs apply to the member.
    identity: Option<Identity>,
    /// Members with equal sets share one.
    topics: Arc<BTreeSet<String>>,
}

impl Denials {
    pub(super) fn forget(&mut self, member: &str) {
        self.members.remove(member);
        if self.members.is_empty() {
            self.acls = None;
        }
    }

    /// Returns the topics that a member may not describe, or `None` if there are none.
    pub(super) fn of(&self, member: &str) -> Option<&BTreeSet<String>> {
        let topics = &*self.members.get(member)?.topics;
        (!topics.is_empty()).then_some(topics)
    }

    fn set(&mut self, member: &str, identity: Option<Identity>, topics: BTreeSet<String>) {
        let mut existing = self.members.values().map(|member| &member.topics);
        let shared = existing.find(|existing| ***existing == topics).cloned();
        let topics = shared.unwrap_or_else(|| Arc::new(topics));
        let denials = MemberDenials { identity, topics };
        self.members.insert(member.to_owned(), denials);
    }

    fn evaluate(&self, identity: Option<&Identity>, topics: &[String]) -> BTreeSet<String> {
        let restricted = self.acls.as_ref().zip(identity);
        restricted.map_or_else(BTreeSet::new, |(acls, identity)| {
            acls.denied(identity, topics)
        })
    }

    /// Returns the members to which ACLs apply.
    fn restricted_members(&self) -> Vec<(String, Identity)> {
        let members = self.members.iter();
        members
            .filter_map(|(id, member)| Some((id.clone(), member.identity.clone()?)))
            .collect()
    }
}

impl ConsumerGroup {
    /// Applies the permissions of a member's heartbeat. Returns whether the target assignment must be
    /// recomputed.
    pub(super) fn apply_permissions(
        &mut self,
        id: &str,
        permissions: Option<TopicPermissions>,
        topics: &TopicsImage,
    ) -> bool {
        if self.members[id].details.subscribed_regex.is_none() {
            return false;
        }
        let (identity, acls) = permissions.map(|it| (it.identity, it.acls)).unzip();
        let changed_by_acls = acls.is_some_and(|acls| self.apply_acls(acls));
        let changed_by_member = match self.denials.members.get(id) {
            Some(existing) if existing.identity == identity => false,
            Some(_) => self.evaluate_member(id, identity),
            None => {
                self.evaluate_member(id, identity);
                self.epoch <= self.target_epoch && !self.target_fits_permissions(id, topics)
            }
        };
        changed_by_acls || changed_by_member
    }

    /// Extends the denials when an expression is about to match `matches`.
    pub(super) fn deny_new_matches(&mut self, expression: &str, matches: &[String]) {
        let restricted = self.denials.restricted_members();
        let Some(resolved) = self.regexes.get(expression) else {
            return;
        };
        if restricted.is_empty() {
            return;
        }
        let is_new = |name: &&String| resolved.topics.binary_search(name).is_err();
        let new: Vec<String> = matches.iter().filter(is_new).cloned().collect();
        for (id, identity) in restricted {
            if self.members[&id].details.subscribed_regex.as_deref() != Some(expression) {
                continue;
            }
            let mut denied = self.denials.evaluate(Some(&identity), &new);
            if denied.is_empty() {
                continue;
            }
            let before = self.denials.of(&id).into_iter().flatten();
            let remaining = before.filter(|name| matches.binary_search(name).is_ok());
            denied.extend(remaining.cloned());
            self.denials.set(&id, Some(identity), denied);
        }
    }

    /// Returns whether these ACLs change the topics of any member.
    fn apply_acls(&mut self, acls: Arc<dyn TopicAcls>) -> bool {
        let current_acls = self.denials.acls.as_ref();
        if current_acls.is_some_and(|current_acls| current_acls.is_same(&*acls)) {
            return false;
        }
        self.denials.acls = Some(acls);
        let mut has_changed = false;
        for (id, identity) in self.denials.restricted_members() {
            has_changed |= self.evaluate_member(&id, Some(identity));
        }
        has_changed
    }

    /// Recomputes a member's denials. Returns whether its topics have changed.
    fn evaluate_member(&mut self, id: &str, identity: Option<Identity>) -> bool {
        let matches = self.matches_of(self.members[id].details.subscribed_regex.as_deref());
        let denied = self.denials.evaluate(identity.as_ref(), matches);
        let before = self.denials.of(id);
        let was_denied = |name: &String| before.is_some_and(|before| before.contains(name));
        let differs = |name: &String| was_denied(name) != denied.contains(name);
        let has_changed = matches.iter().any(differs);
        self.denials.set(id, identity, denied);
        has_changed
    }

    /// Checks a target that was computed without knowing the member's permissions. It must not give the
    /// member a denied topic, nor leave one of its permitted topics unassigned.
    fn target_fits_permissions(&self, id: &str, topics: &TopicsImage) -> bool {
        let names = self.topics_of_member(id);
        let permitted: BTreeSet<TopicId> = names
            .filter_map(|name| Some(topics.by_name.get(name)?.id))
            .collect();
        let member_target = self.targets.get(id).into_iter();
        let mut member_target = member_target.flat_map(|target| target.iter());
        let all_targets = self.targets.values().flat_map(|target| target.iter());
        let assigned: BTreeSet<TopicId> = all_targets.map(|(topic, _)| topic).collect();
        member_target.all(|(topic, _)| permitted.contains(&topic)) && permitted.is_subset(&assigned)
    }
}
