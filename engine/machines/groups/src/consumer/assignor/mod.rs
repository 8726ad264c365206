//! Server-side assignors: pure functions of the members, the topics and the previous target
//! assignment.
//!
//! **Invariant:** each partition of a subscribed topic is assigned to exactly one subscriber, and
//! no other partition is assigned.

mod range;
#[cfg(test)]
mod tests;
mod uniform;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use millrace_model::TopicId;

use super::Partitions;
use crate::AssignorName;

/// The input of an assignor.
#[derive(Clone, Debug, Default)]
pub struct Spec {
    /// The partition count of each topic.
    pub topics: BTreeMap<TopicId, u32>,
    /// The members.
    pub members: BTreeMap<String, MemberSpec>,
}

/// A member, as assignors see it.
#[derive(Clone, Debug, Default)]
pub struct MemberSpec {
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The subscribed topics that exist. Members with equal subscriptions share the set.
    pub topics: Rc<BTreeSet<TopicId>>,
    /// The member's previous target assignment.
    pub current: Partitions,
}

/// The target assignment of each member.
pub type Assignment = BTreeMap<String, Partitions>;

/// Computes the target assignment with the given assignor.
#[must_use]
pub fn assign(assignor: AssignorName, spec: &Spec) -> Assignment {
    match assignor {
        AssignorName::Uniform => uniform::assign(spec),
        AssignorName::Range => range::assign(spec),
    }
}

impl AssignorName {
    /// Returns the assignor's name in Kafka.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }
}

impl Spec {
    /// Returns the subscribed topics if all members have the same subscription.
    fn common_topics(&self) -> Option<&BTreeSet<TopicId>> {
        let first = &self.members.values().next()?.topics;
        let has_same_topics =
            |member: &MemberSpec| Rc::ptr_eq(&member.topics, first) || member.topics == *first;
        self.members
            .values()
            .all(has_same_topics)
            .then_some(&**first)
    }

    fn partitions(&self, topic: TopicId) -> u32 {
        self.topics.get(&topic).copied().unwrap_or(0)
    }
}
