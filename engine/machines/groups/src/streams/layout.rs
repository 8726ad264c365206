//! Derives a topology's tasks and internal topics from the topics that exist.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::limits::{MAX_CREATIONS, MAX_TASKS};
use super::topology::select;
use super::{CopartitionGroup, InternalTopic, Status, StatusCode, Subtopology, Topology};
use crate::TopicsImage;

/// The number of topic names that a status lists.
const LISTED_NAMES: usize = 5;

/// A topology resolved against the topic metadata. It is not durable.
#[derive(Debug, Default)]
pub(super) struct Layout {
    /// The reason why no task can be assigned, if any.
    pub(super) problem: Option<Status>,
    /// The tasks of each subtopology. Empty if there is a problem.
    pub(super) tasks: Vec<TaskRange>,
    /// The partition counts that the internal topics must have.
    pub(super) partitions: BTreeMap<String, u32>,
    /// The next internal topics to create.
    pub(super) missing: Vec<InternalTopic>,
}

/// The tasks of one subtopology.
#[derive(Debug)]
pub(super) struct TaskRange {
    pub(super) subtopology: Arc<str>,
    pub(super) count: u32,
    pub(super) is_stateful: bool,
}

/// Partition counts by topic name.
type Counts<'a> = BTreeMap<&'a String, u32>;

impl Layout {
    pub(super) fn resolve(topology: &Topology, topics: &TopicsImage) -> Self {
        let mut layout = Self::default();
        let result = input_counts(topology, topics)
            .and_then(|counts| layout.derive_tasks(topology, &counts))
            .and_then(|()| layout.check_internal_topics(topology, topics));
        if let Err(status) = result {
            layout.tasks.clear();
            layout.problem = Some(status);
        }
        layout
    }

    fn derive_tasks(&mut self, topology: &Topology, counts: &Counts<'_>) -> Result<(), Status> {
        for subtopology in &topology.subtopologies {
            let count = subtopology
                .inputs()
                .map(|name| counts[name])
                .fold(0, u32::max);
            for topic in &subtopology.repartition_sources {
                self.partitions
                    .insert(topic.name.clone(), counts[&topic.name]);
            }
            for topic in &subtopology.changelogs {
                let partitions = self.partitions.entry(topic.name.clone()).or_default();
                *partitions = count.max(*partitions);
            }
            self.tasks.push(TaskRange {
                subtopology: Arc::clone(&subtopology.id),
                count,
                is_stateful: !subtopology.changelogs.is_empty(),
            });
        }
        match self.tasks.iter().map(|it| u64::from(it.count)).sum::<u64>() {
            ..=MAX_TASKS => Ok(()),
            total => Err(incorrectly_partitioned(format!(
                "the topology has {total} tasks, and the limit is {MAX_TASKS}"
            ))),
        }
    }

    fn check_internal_topics(
        &mut self,
        topology: &Topology,
        topics: &TopicsImage,
    ) -> Result<(), Status> {
        let mut missing = BTreeMap::new();
        let subtopologies = topology.subtopologies.iter();
        for topic in
            subtopologies.flat_map(|it| it.repartition_sources.iter().chain(&it.changelogs))
        {
            let (name, required) = (&topic.name, self.partitions[&topic.name]);
            match topics.by_name.get(name).map(|it| it.partitions) {
                Some(actual) if actual == required => {}
                Some(actual) => {
                    return Err(incorrectly_partitioned(format!(
                        "the internal topic {name} has {actual} partitions but needs {required}"
                    )));
                }
                None => {
                    missing.insert(name, topic);
                }
            }
        }
        let next = missing.values().copied().take(MAX_CREATIONS);
        let sized = |topic: &InternalTopic| InternalTopic {
            partitions: self.partitions[&topic.name],
            ..topic.clone()
        };
        self.missing = next.map(sized).collect();
        check_none_missing(
            StatusCode::MissingInternalTopics,
            "internal",
            &missing.into_keys().collect(),
        )
    }
}

/// Returns the partition counts of all source and repartition topics.
fn input_counts<'a>(topology: &'a Topology, topics: &TopicsImage) -> Result<Counts<'a>, Status> {
    let count = |name: &String| topics.by_name.get(name).map_or(0, |it| it.partitions);
    let sources = || topology.subtopologies.iter().flat_map(|it| &it.sources);
    let missing = sources().filter(|name| count(name) == 0).collect();
    check_none_missing(StatusCode::MissingSourceTopics, "source", &missing)?;
    let mut counts = topology.repartition_counts(count);
    counts.extend(sources().map(|name| (name, count(name))));
    for subtopology in &topology.subtopologies {
        for group in &subtopology.copartition_groups {
            copartition(subtopology, group, &mut counts)?;
        }
    }
    Ok(counts)
}

/// Gives the group's repartition topics the count of its fixed topics, or else their largest count.
fn copartition<'a>(
    subtopology: &'a Subtopology,
    group: &'a CopartitionGroup,
    counts: &mut Counts<'a>,
) -> Result<(), Status> {
    let repartitioned = || select(&subtopology.repartition_sources, &group.repartition_sources);
    let explicit = repartitioned()
        .filter(|it| it.partitions > 0)
        .map(|it| &it.name);
    let mut fixed = select(&subtopology.sources, &group.sources).chain(explicit);
    let count = match fixed.next() {
        Some(first) => match fixed.find(|other| counts[other] != counts[first]) {
            Some(other) => {
                return Err(incorrectly_partitioned(format!(
                    "joined topics need equal partition counts, but {first} has {} and {other} has {}",
                    counts[first], counts[other]
                )));
            }
            None => counts[first],
        },
        None => repartitioned().map(|it| counts[&it.name]).fold(0, u32::max),
    };
    counts.extend(repartitioned().map(|it| (&it.name, count)));
    Ok(())
}

fn check_none_missing(
    code: StatusCode,
    kind: &str,
    names: &BTreeSet<&String>,
) -> Result<(), Status> {
    let listed: Vec<_> = names
        .iter()
        .take(LISTED_NAMES)
        .map(|it| it.as_str())
        .collect();
    let suffix = match names.len() {
        0 => return Ok(()),
        1..=LISTED_NAMES => String::new(),
        count => format!(" and {} more", count - LISTED_NAMES),
    };
    let detail = format!("{kind} topics are missing: {}{suffix}", listed.join(", "));
    Err(Status { code, detail })
}

const fn incorrectly_partitioned(detail: String) -> Status {
    Status {
        code: StatusCode::IncorrectlyPartitionedTopics,
        detail,
    }
}
