//! An application's topology, and the checks that do not depend on the existing topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_model::{ErrorCode, TopicName, is_internal_topic, sort};

use super::limits::{MAX_ID_LEN, MAX_TOPOLOGY_LEN};
use super::{failure, record};
use crate::Failure;

/// Kafka's internal topics that Millrace does not have.
const RESERVED_TOPICS: [&str; 2] = ["__cluster_metadata", "__share_group_state"];

/// The topics that an application reads and maintains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// The topology epoch.
    pub epoch: i32,
    /// The subtopologies.
    pub subtopologies: Vec<Subtopology>,
}

/// A part of a topology that is connected to the others only through topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subtopology {
    /// The id, unique in the topology.
    pub id: Arc<str>,
    /// The input topics, which the user creates.
    pub sources: Vec<String>,
    /// The changelog topics of the state stores.
    pub changelogs: Vec<InternalTopic>,
    /// The repartition topics that it writes.
    pub repartition_sinks: Vec<String>,
    /// The repartition topics that it reads.
    pub repartition_sources: Vec<InternalTopic>,
    /// The sets of topics that it joins.
    pub copartition_groups: Vec<CopartitionGroup>,
}

/// A changelog or repartition topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InternalTopic {
    /// The name.
    pub name: String,
    /// The partition count, or 0 to derive it.
    pub partitions: u32,
    /// The replication factor. A value below 1 selects the broker's default.
    pub replication_factor: i16,
    /// The topic settings.
    pub settings: Vec<(String, String)>,
}

/// Topics that must have the same partition count.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CopartitionGroup {
    /// Indexes into [`Subtopology::sources`].
    pub sources: Vec<i16>,
    /// Indexes into [`Subtopology::repartition_sources`].
    pub repartition_sources: Vec<i16>,
}

impl Topology {
    /// Returns the names of all topics, possibly with duplicates.
    pub fn topics(&self) -> impl Iterator<Item = &String> {
        self.subtopologies.iter().flat_map(|it| {
            let changelogs = it.changelogs.iter().map(|topic| &topic.name);
            it.inputs().chain(&it.repartition_sinks).chain(changelogs)
        })
    }

    /// Validates a member's topology, and sorts it so that equivalent topologies are equal.
    pub(super) fn normalized(mut self) -> Result<Self, Failure> {
        let invalid = |message| failure(ErrorCode::StreamsInvalidTopology, message);
        self.check().map_err(invalid)?;
        sort::by(&mut self.subtopologies, |a, b| {
            sort_key(&a.id).cmp(&sort_key(&b.id))
        });
        for subtopology in &mut self.subtopologies {
            subtopology.repartition_sinks.sort();
            subtopology.copartition_groups.sort();
            sort::by(&mut subtopology.changelogs, |a, b| a.name.cmp(&b.name));
            subtopology
                .internal_topics_mut()
                .for_each(|it| it.settings.sort());
        }
        Ok(self)
    }

    /// Returns the index of a subtopology in a normalized topology.
    pub(super) fn position(&self, id: &str) -> Option<usize> {
        let subtopologies = &self.subtopologies;
        subtopologies
            .binary_search_by_key(&sort_key(id), |it| sort_key(&it.id))
            .ok()
    }

    /// Derives the partition counts of repartition topics from those of the source topics.
    ///
    /// A topic gets the largest count that is known among the inputs of its writers. Foreign-key
    /// joins form cycles, so subtopologies are visited in order as soon as one input is known.
    pub(super) fn repartition_counts(
        &self,
        source: impl Fn(&String) -> u32,
    ) -> BTreeMap<&String, u32> {
        let (mut counts, mut readers) = (BTreeMap::new(), BTreeMap::new());
        let mut writers = BTreeMap::<_, Vec<_>>::new();
        let mut largest = Vec::new();
        for (at, subtopology) in self.subtopologies.iter().enumerate() {
            let mut max_count = subtopology.sources.iter().map(&source).max().unwrap_or(0);
            for topic in &subtopology.repartition_sources {
                counts.insert(&topic.name, topic.partitions);
                max_count = max_count.max(topic.partitions);
                if topic.partitions == 0 {
                    readers.insert(&topic.name, at);
                }
            }
            for sink in &subtopology.repartition_sinks {
                writers.entry(sink).or_default().push(at);
            }
            largest.push(max_count);
        }
        let mut ready: BTreeSet<_> = (0..largest.len()).filter(|at| largest[*at] > 0).collect();
        while let Some(at) = ready.pop_first() {
            for sink in &self.subtopologies[at].repartition_sinks {
                let Some(reader) = readers.remove(sink) else {
                    continue;
                };
                let count = writers[sink]
                    .iter()
                    .map(|at| largest[*at])
                    .fold(0, u32::max);
                counts.insert(sink, count);
                if largest[reader] == 0 {
                    ready.insert(reader);
                }
                largest[reader] = largest[reader].max(count);
            }
        }
        counts
    }

    fn check(&self) -> Result<(), String> {
        if record::encoded_len(self) > MAX_TOPOLOGY_LEN {
            return Err(format!("the topology exceeds {MAX_TOPOLOGY_LEN} bytes"));
        }
        for name in self.topics() {
            TopicName::parse(name).map_err(|error| format!("invalid topic name: {error}"))?;
            if is_internal_topic(name) || RESERVED_TOPICS.contains(&name.as_str()) {
                return Err(format!("a topology cannot use the internal topic {name}"));
            }
        }
        let (mut ids, mut inputs, mut sinks) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for subtopology in &self.subtopologies {
            subtopology.check()?;
            if !ids.insert(&subtopology.id) {
                return Err(format!(
                    "the subtopology id {:?} is used twice",
                    subtopology.id
                ));
            }
            if let Some(name) = subtopology.inputs().find(|name| !inputs.insert(*name)) {
                return Err(format!("the topic {name} is read twice"));
            }
            sinks.extend(&subtopology.repartition_sinks);
        }
        let mut counts = self.repartition_counts(|_| 1).into_iter();
        match counts.find(|(name, count)| *count == 0 || !sinks.contains(name)) {
            Some((name, _)) => Err(format!(
                "no source topic feeds the repartition topic {name}"
            )),
            None => Ok(()),
        }
    }
}

impl Subtopology {
    /// Returns the source topics and the repartition topics that it reads.
    pub(super) fn inputs(&self) -> impl Iterator<Item = &String> {
        let repartitioned = self.repartition_sources.iter().map(|topic| &topic.name);
        self.sources.iter().chain(repartitioned)
    }

    pub(super) fn internal_topics_mut(&mut self) -> impl Iterator<Item = &mut InternalTopic> {
        self.changelogs
            .iter_mut()
            .chain(&mut self.repartition_sources)
    }

    fn check(&self) -> Result<(), String> {
        if self.id.len() > MAX_ID_LEN {
            return Err(format!("a subtopology id exceeds {MAX_ID_LEN} bytes"));
        }
        if self.inputs().next().is_none() {
            return Err(format!("the subtopology {:?} reads no topic", self.id));
        }
        if let Some(topic) = self.changelogs.iter().find(|it| it.partitions != 0) {
            return Err(format!(
                "the changelog {} must not have a partition count",
                topic.name
            ));
        }
        let is_valid = |group: &CopartitionGroup| {
            let selected_count = select(&self.sources, &group.sources).count()
                + select(&self.repartition_sources, &group.repartition_sources).count();
            selected_count == group.sources.len() + group.repartition_sources.len()
        };
        match self.copartition_groups.iter().all(is_valid) {
            true => Ok(()),
            false => Err("a copartition group has an index that is out of range".to_owned()),
        }
    }
}

/// Returns the items at those of `indexes` that are in range.
pub(super) fn select<'a, T>(items: &'a [T], indexes: &'a [i16]) -> impl Iterator<Item = &'a T> {
    indexes
        .iter()
        .filter_map(|at| items.get(usize::try_from(*at).ok()?))
}

/// Returns a key that sorts decimal ids numerically.
const fn sort_key(id: &str) -> (usize, &str) {
    (id.len(), id)
}
