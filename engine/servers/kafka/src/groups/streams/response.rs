//! Converts the coordinator's responses about Streams groups to the Kafka protocol.

use std::collections::BTreeSet;

use millrace_groups::streams::{
    Assignment, DescribedStreamsGroup, DescribedStreamsMember, Endpoint, InternalTopic,
    PartitionsByTopic, StreamsHeartbeatResponse, Subtopology, Task,
};
use millrace_kafka::{
    StreamsAssignment, StreamsDescribedGroup, StreamsDescribedMember, StreamsDescribedSubtopology,
    StreamsDescribedTopology, StreamsEndpoint, StreamsEndpointToPartitions,
    StreamsGroupHeartbeatResponse, StreamsKeyValue, StreamsStatus, StreamsTaskIds,
    StreamsTopicInfo, StreamsTopicPartition,
};

pub(super) fn heartbeat(
    member_id: String,
    response: StreamsHeartbeatResponse,
) -> StreamsGroupHeartbeatResponse {
    let assigned = response.assignment.as_ref();
    let endpoints = response.endpoints.map(|entries| {
        list(entries, |(address, served)| StreamsEndpointToPartitions {
            user_endpoint: endpoint(address),
            active_partitions: partitions(served.active),
            standby_partitions: partitions(served.standby),
        })
    });
    StreamsGroupHeartbeatResponse {
        member_id,
        member_epoch: response.member_epoch,
        heartbeat_interval_ms: signed(response.heartbeat_interval_ms),
        // With a null list, the client would keep its previous statuses.
        status: Some(list(response.statuses, |it| StreamsStatus {
            status_code: it.code as i8,
            status_detail: it.detail,
        })),
        active_tasks: assigned.map(|it| tasks(&it.active)),
        standby_tasks: assigned.map(|it| tasks(&it.standby)),
        warmup_tasks: assigned.map(|_| Vec::new()),
        endpoint_information_epoch: response.endpoint_epoch,
        partitions_by_user_endpoint: endpoints,
        ..Default::default()
    }
}

pub(super) fn described_group(group: DescribedStreamsGroup) -> StreamsDescribedGroup {
    StreamsDescribedGroup {
        group_state: group.state.name().to_owned(),
        group_epoch: group.epoch,
        assignment_epoch: group.assignment_epoch,
        topology: Some(StreamsDescribedTopology {
            epoch: group.topology.epoch,
            subtopologies: Some(list(group.topology.subtopologies, subtopology)),
        }),
        members: list(group.members, member),
        ..Default::default()
    }
}

fn subtopology(subtopology: Subtopology) -> StreamsDescribedSubtopology {
    let topic = |it: InternalTopic| StreamsTopicInfo {
        name: it.name,
        partitions: signed(it.partitions),
        replication_factor: it.replication_factor,
        topic_configs: pairs(it.settings),
    };
    StreamsDescribedSubtopology {
        subtopology_id: subtopology.id.to_string(),
        source_topics: subtopology.sources,
        repartition_sink_topics: subtopology.repartition_sinks,
        state_changelog_topics: list(subtopology.changelogs, topic),
        repartition_source_topics: list(subtopology.repartition_sources, topic),
    }
}

fn member(member: DescribedStreamsMember) -> StreamsDescribedMember {
    let assignment = |it: Assignment| StreamsAssignment {
        active_tasks: tasks(&it.active),
        standby_tasks: tasks(&it.standby),
        warmup_tasks: Vec::new(),
    };
    let metadata = member.metadata;
    StreamsDescribedMember {
        member_id: member.member,
        member_epoch: member.epoch,
        rack_id: metadata.rack,
        client_id: metadata.client.id,
        client_host: metadata.client.host,
        topology_epoch: metadata.topology_epoch,
        process_id: metadata.process,
        user_endpoint: metadata.endpoint.map(endpoint),
        client_tags: pairs(metadata.tags),
        assignment: assignment(member.current),
        target_assignment: assignment(member.target),
        ..Default::default()
    }
}

fn tasks(tasks: &BTreeSet<Task>) -> Vec<StreamsTaskIds> {
    list(Task::by_subtopology(tasks), |(id, partitions)| {
        StreamsTaskIds {
            subtopology_id: id.to_string(),
            partitions: list(partitions, signed),
        }
    })
}

fn partitions(topics: PartitionsByTopic) -> Vec<StreamsTopicPartition> {
    list(topics, |(topic, indexes)| StreamsTopicPartition {
        topic,
        partitions: list(indexes, signed),
    })
}

fn endpoint(Endpoint { host, port }: Endpoint) -> StreamsEndpoint {
    StreamsEndpoint { host, port }
}

fn pairs(entries: Vec<(String, String)>) -> Vec<StreamsKeyValue> {
    list(entries, |(key, value)| StreamsKeyValue { key, value })
}

fn signed(number: u32) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

fn list<T, U>(items: impl IntoIterator<Item = T>, convert: impl FnMut(T) -> U) -> Vec<U> {
    items.into_iter().map(convert).collect()
}
