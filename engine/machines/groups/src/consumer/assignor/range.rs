//! The `range` assignor. Each topic is divided into contiguous ranges, one per subscriber in order,
//! and the first subscribers each get one of the remaining partitions. Topics with the same
//! partition count and subscribers are divided alike, which gives the co-partitioning that stream
//! joins need.
//!
//! Static members come first, ordered by instance id, so a restart under a new member id moves
//! nothing.

use std::collections::BTreeMap;

use millrace_model::sort;

use super::{Assignment, MemberSpec, Spec};
use crate::consumer::Partitions;

pub(super) fn assign(spec: &Spec) -> Assignment {
    let mut members: Vec<(&String, &MemberSpec)> = spec.members.iter().collect();
    sort::by_key(&mut members, |(id, member)| {
        (member.instance.is_none(), &member.instance, *id)
    });
    let mut subscribers = BTreeMap::new();
    for topic in members.iter().flat_map(|(_, member)| &*member.topics) {
        *subscribers.entry(*topic).or_insert(0u32) += 1;
    }
    // Per topic: the number of subscribers served and of partitions assigned so far.
    let mut progress = BTreeMap::new();
    let mut assignment = Assignment::new();
    for (id, member) in members {
        let mut target = Partitions::new();
        for topic in &*member.topics {
            let (subscriber_index, start) = progress.entry(*topic).or_insert((0u32, 0u32));
            let (partitions, subscriber_count) = (spec.partitions(*topic), subscribers[topic]);
            let end = *start
                + partitions / subscriber_count
                + u32::from(*subscriber_index < partitions % subscriber_count);
            target.extend((*start..end).map(|partition| (*topic, partition)));
            (*subscriber_index, *start) = (*subscriber_index + 1, end);
        }
        assignment.insert(id.clone(), target);
    }
    assignment
}
