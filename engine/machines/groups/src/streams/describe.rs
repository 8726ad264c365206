//! Describes a Streams group to administrators, and its endpoints to members.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::member::Member;
use super::{
    DescribedStreamsGroup, DescribedStreamsMember, Endpoint, EndpointPartitions, PROTOCOL_TYPE,
    PartitionsByTopic, StreamsGroup, Task, assignor,
};
use crate::{ConsumerAssignment, DescribedGroup, DescribedMember, GroupType, TopicsImage};

impl StreamsGroup {
    /// Describes the group with its topology and tasks.
    pub(crate) fn describe_tasks(&self) -> DescribedStreamsGroup {
        let mut topology = self.topology.clone();
        for topic in topology
            .subtopologies
            .iter_mut()
            .flat_map(|it| it.internal_topics_mut())
        {
            if let Some(partitions) = self.layout.partitions.get(&topic.name) {
                topic.partitions = *partitions;
            }
        }
        let member = |(id, member): (&String, &Member)| DescribedStreamsMember {
            member: id.clone(),
            epoch: member.current.epoch,
            metadata: member.metadata.clone(),
            current: member.current.assigned.clone(),
            target: member.target.clone(),
        };
        DescribedStreamsGroup {
            state: self.state(),
            epoch: self.metadata.epoch,
            assignment_epoch: self.target_epoch,
            topology,
            members: self.members.iter().map(member).collect(),
        }
    }

    /// Describes the group like a consumer group: a member has the partitions of its active tasks.
    pub(crate) fn describe(&self, topics: &TopicsImage) -> DescribedGroup {
        let partitions = |tasks: &BTreeSet<Task>| {
            let mut by_topic = PartitionsByTopic::new();
            self.add_partitions(topics, tasks, &mut by_topic);
            by_topic
                .into_iter()
                .filter_map(|(name, all)| Some((topics.by_name.get(&name)?.id, name, all)))
                .collect()
        };
        let member = |(id, member): (&String, &Member)| DescribedMember {
            member: id.clone(),
            instance: None,
            rack: member.metadata.rack.clone(),
            member_epoch: member.current.epoch,
            client: member.metadata.client.clone(),
            metadata: Bytes::new(),
            assignment: Bytes::new(),
            subscribed_topics: Vec::new(),
            subscribed_regex: None,
            consumer: Some(ConsumerAssignment {
                current: partitions(&member.current.assigned.active),
                target: partitions(&member.target.active),
            }),
            is_classic: false,
        };
        DescribedGroup {
            group: self.name.clone(),
            state: self.state(),
            group_type: GroupType::Streams,
            protocol_type: PROTOCOL_TYPE.to_owned(),
            protocol_name: assignor::NAME.to_owned(),
            epoch: self.metadata.epoch,
            assignment_epoch: self.target_epoch,
            members: self.members.iter().map(member).collect(),
        }
    }

    /// Returns the partitions of each endpoint, combined over the threads that share it.
    pub(super) fn endpoints(&self, topics: &TopicsImage) -> BTreeMap<Endpoint, EndpointPartitions> {
        let mut by_endpoint = BTreeMap::<_, EndpointPartitions>::new();
        for Member {
            metadata, current, ..
        } in self.members.values()
        {
            if let Some(endpoint) = &metadata.endpoint {
                let partitions = by_endpoint.entry(endpoint.clone()).or_default();
                self.add_partitions(topics, &current.assigned.active, &mut partitions.active);
                self.add_partitions(topics, &current.assigned.standby, &mut partitions.standby);
            }
        }
        by_endpoint
    }

    /// Adds the input partitions of tasks. A smaller topic has no partition for the higher tasks.
    fn add_partitions(
        &self,
        topics: &TopicsImage,
        tasks: &BTreeSet<Task>,
        by_topic: &mut PartitionsByTopic,
    ) {
        for (id, partitions) in Task::by_subtopology(tasks) {
            let Some(at) = self.topology.position(id) else {
                continue;
            };
            for name in self.topology.subtopologies[at].inputs() {
                let count = topics.by_name.get(name).map_or(0, |topic| topic.partitions);
                let existing = &partitions[..partitions.partition_point(|it| *it < count)];
                if !existing.is_empty() {
                    by_topic.entry(name.clone()).or_default().extend(existing);
                }
            }
        }
    }
}
