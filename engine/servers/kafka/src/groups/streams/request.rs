//! Converts a StreamsGroupHeartbeat request for the coordinator.

use std::collections::BTreeSet;
use std::sync::Arc;

use millrace_groups::streams::{
    Assignment, CopartitionGroup, Endpoint, InternalTopic, MAX_ID_LEN, MAX_TASKS, StreamsHeartbeat,
    Subtopology, Task, Topology,
};
use millrace_kafka::{
    StreamsGroupHeartbeatRequest, StreamsKeyValue, StreamsSubtopology, StreamsTaskIds,
    StreamsTopicInfo, StreamsTopology,
};

/// A converted value, or the message of an `INVALID_REQUEST` error.
type Converted<T> = Result<T, &'static str>;

/// Converts a request. Task offsets are ignored, because only warm-up tasks need them.
pub(super) fn heartbeat(request: StreamsGroupHeartbeatRequest) -> Converted<StreamsHeartbeat> {
    if request.instance_id.is_some() {
        return Err("Streams groups do not support static members; unset group.instance.id");
    }
    let owned = match (
        request.active_tasks,
        request.standby_tasks,
        request.warmup_tasks,
    ) {
        (None, None, None) => None,
        (Some(active), Some(standby), Some(warmup)) if warmup.is_empty() => Some(Assignment {
            active: tasks(active)?,
            standby: tasks(standby)?,
        }),
        (Some(_), Some(_), Some(_)) => return Err("warm-up tasks are not supported"),
        _ => return Err("the three task lists must be all null or all present"),
    };
    Ok(StreamsHeartbeat {
        group: request.group_id,
        member: request.member_id,
        member_epoch: request.member_epoch,
        endpoint_epoch: request.endpoint_information_epoch,
        rack: request.rack_id,
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|ms| *ms != -1),
        topology: request.topology.map(topology).transpose()?,
        owned,
        process: request.process_id,
        endpoint: request.user_endpoint.map(|it| Endpoint {
            host: it.host,
            port: it.port,
        }),
        tags: request.client_tags.map(pairs),
        shutdown_application: request.shutdown_application,
    })
}

fn tasks(lists: Vec<StreamsTaskIds>) -> Converted<BTreeSet<Task>> {
    if lists
        .iter()
        .map(|it| it.partitions.len() as u64)
        .sum::<u64>()
        > MAX_TASKS
    {
        return Err("the member reports more tasks than a group can have");
    }
    let mut tasks = BTreeSet::new();
    for list in lists {
        if list.subtopology_id.len() > MAX_ID_LEN {
            return Err("a task's subtopology id is too long");
        }
        let id: Arc<str> = list.subtopology_id.into();
        for partition in list.partitions {
            tasks.insert(Task {
                subtopology: Arc::clone(&id),
                partition: u32::try_from(partition).or(Err("a task's partition is negative"))?,
            });
        }
    }
    Ok(tasks)
}

fn topology(topology: StreamsTopology) -> Converted<Topology> {
    let subtopologies = topology.subtopologies.into_iter().map(subtopology);
    Ok(Topology {
        epoch: topology.epoch,
        subtopologies: subtopologies.collect::<Converted<_>>()?,
    })
}

fn subtopology(subtopology: StreamsSubtopology) -> Converted<Subtopology> {
    let groups = subtopology.copartition_groups;
    if !subtopology.source_topic_regex.is_empty()
        || groups.iter().any(|it| !it.source_topic_regex.is_empty())
    {
        return Err(
            "Streams groups do not support source topic patterns; use group.protocol=classic",
        );
    }
    let groups = groups.into_iter().map(|it| CopartitionGroup {
        sources: it.source_topics,
        repartition_sources: it.repartition_source_topics,
    });
    Ok(Subtopology {
        id: subtopology.subtopology_id.into(),
        sources: subtopology.source_topics,
        changelogs: internal_topics(subtopology.state_changelog_topics)?,
        repartition_sinks: subtopology.repartition_sink_topics,
        repartition_sources: internal_topics(subtopology.repartition_source_topics)?,
        copartition_groups: groups.collect(),
    })
}

fn internal_topics(topics: Vec<StreamsTopicInfo>) -> Converted<Vec<InternalTopic>> {
    let topics = topics.into_iter().map(|it| {
        Ok(InternalTopic {
            name: it.name,
            partitions: u32::try_from(it.partitions).or(Err("a partition count is negative"))?,
            replication_factor: it.replication_factor,
            settings: pairs(it.topic_configs),
        })
    });
    topics.collect()
}

fn pairs(entries: Vec<StreamsKeyValue>) -> Vec<(String, String)> {
    entries.into_iter().map(|it| (it.key, it.value)).collect()
}
