//! Creates a mirror's topics, and keeps their partitions and settings equal to the source's.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

use millrace_console::mirror::{Account, Outcome, Subject};
use millrace_controller::random_topic_id;
use millrace_kafka::{
    DescribeConfigsRequest, DescribeConfigsResource, MetadataResponseTopic,
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use millrace_latency::display::visible;
use millrace_mirror::{Pattern, SourceSettings, exclusion_reason};
use millrace_model::{LeaderEpoch, MIRROR_STATE, MirrorStage, MirrorState, TopicId, TopicSettings};
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    ClusterRequest, ClusterTopic, Command, ConfigChange, MirrorChange, Operation,
};
use millrace_runtime::now;
use millrace_shard::clock;
use millrace_shard::shard::{Shard, default_replication};

use super::access::AccessPlan;
use super::client::{SourceClient, SourceMetadata};
use super::connection::check;
use super::definition::{Definition, pattern, propose};
use super::peers::{as_broker, positions};
use super::{MIRROR_ORIGIN, failure};
use crate::operations::tiering_settings;

/// The distance from the source's leader epochs to a new topic's, which the source never covers.
const EPOCH_GAP: u32 = 1 << 20;

/// Maximum topics per DescribeConfigs request.
const TOPICS_PER_REQUEST: usize = 200;

/// The resource type of a topic in DescribeConfigs.
pub(super) const TOPIC_RESOURCE_TYPE: i8 = 2;

/// The topics of a source that a mirror copies or would add.
pub(super) struct SourceTopics {
    /// Has only those topics.
    pub(super) metadata: SourceMetadata,
    settings: BTreeMap<String, SourceSettings>,
    /// The local topics that can continue as mirror topics.
    adopted: Vec<TopicId>,
    /// The topics that should be copied and are not.
    pub(super) problems: Vec<String>,
    /// Those of the problems that keep a mirror topic from following the source's settings.
    outdated: Vec<String>,
    /// The topics that are left out by design.
    pub(super) skipped: Vec<String>,
    /// The settings that are left out or replaced.
    pub(super) notes: Vec<String>,
}

impl SourceTopics {
    /// Reads the source's topics that match `filter`. With `adopts`, a local topic of the same name
    /// is no obstacle.
    pub(super) async fn discover(
        shard: &Rc<Shard>,
        client: &mut SourceClient,
        definition: &Definition,
        filter: Option<&Pattern>,
        adopts: bool,
    ) -> Result<Self, Rejection> {
        let mut discovered = Self::new(client.metadata(shard, None).await?);
        let is_selected = |name: &str| filter.is_none_or(|it| it.matches(name));
        discovered
            .metadata
            .topics
            .retain(|name, _| is_selected(name));
        discovered.select(shard, &client.name, definition, adopts)?;
        discovered.read_all_settings(shard, client).await?;
        for (name, source) in &discovered.metadata.topics {
            let local = shard.metadata().cluster().topic_by_name(name).cloned();
            if let Some(local) = local.filter(|it| it.mirror_stage().is_none()) {
                match check_origin(shard, client, &discovered.metadata, source, &local).await {
                    Ok(()) if adopts => discovered.adopted.push(local.id),
                    result => {
                        let describe = |it: Rejection| not_copied(name, &it.message);
                        discovered.problems.extend(result.err().map(describe));
                        discovered.settings.remove(name);
                    }
                }
            }
        }
        let settings = &discovered.settings;
        discovered
            .metadata
            .topics
            .retain(|name, _| settings.contains_key(name));
        Ok(discovered)
    }

    /// Returns the selected topics of `metadata` that match `filter` and are not in the mirror, also
    /// if it is halted.
    pub(super) async fn absent(
        shard: &Shard,
        client: &mut SourceClient,
        definition: &Definition,
        filter: Option<&Pattern>,
        metadata: SourceMetadata,
    ) -> Result<Self, Rejection> {
        let (mut absent, mut definition) = (Self::new(metadata), definition.clone());
        definition.is_halted = false;
        let is_selected = |name: &str| filter.is_none_or(|it| it.matches(name));
        absent.metadata.topics.retain(|name, _| is_selected(name));
        absent.select(shard, &client.name, &definition, false)?;
        let is_local = |name: &str| shard.metadata().cluster().topic_by_name(name).is_some();
        absent.metadata.topics.retain(|name, _| !is_local(name));
        absent.read_all_settings(shard, client).await?;
        let settings = &absent.settings;
        absent
            .metadata
            .topics
            .retain(|name, _| settings.contains_key(name));
        Ok(absent)
    }

    /// Returns the account of the topics' settings.
    pub(super) fn settings_account(&self) -> Account {
        let mut account = Account::default();
        let copied = self.settings.values().map(|it| it.copied.len()).sum();
        account.count(Subject::TopicSettings, Outcome::Copied, copied);
        for note in &self.notes {
            account.record(Subject::TopicSettings, Outcome::Skipped, note.clone());
        }
        for problem in &self.outdated {
            account.record(Subject::TopicSettings, Outcome::Missing, problem.clone());
        }
        account
    }

    /// Checks that the topics in `metadata` could be created here, if their names were free.
    pub(super) async fn check_creation(
        shard: &Rc<Shard>,
        client: &mut SourceClient,
        definition: &Definition,
        metadata: SourceMetadata,
    ) -> Result<(), Rejection> {
        let mut source_topics = Self::new(metadata);
        source_topics.read_all_settings(shard, client).await?;
        source_topics.first_problem()?;
        let access = AccessPlan::of_acls(shard, client, definition).await;
        for (name, source) in &source_topics.metadata.topics {
            let omitted = || failure(format!("the source omits the settings of `{name}`"));
            let topic = TopicCopy {
                shard,
                name,
                source,
                settings: source_topics.settings.get(name).ok_or_else(omitted)?,
            };
            let (cluster, partitions) = (shard.metadata().cluster(), topic.partitions());
            let placed = cluster.place(
                TopicId::default(),
                partitions,
                replication(shard, definition),
            );
            drop(cluster);
            let checked = placed.and(topic.overrides(definition));
            let checked = checked.and(access.check_topic(shard, name));
            checked.map_err(|error| failure(format!("topic `{name}`: {}", error.message)))?;
        }
        Ok(())
    }

    /// Fails if a topic should be copied and is not.
    pub(super) fn first_problem(&self) -> Result<(), Rejection> {
        self.problems.first().map_or(Ok(()), |it| Err(failure(it)))
    }

    /// Applies the differences, until `deadline` if there is one.
    pub(super) async fn apply(
        &mut self,
        shard: &Rc<Shard>,
        client: &mut SourceClient,
        definition: &Definition,
        deadline: Option<Instant>,
    ) {
        let is_followed = |it: &ClusterTopic| it.mirror_stage().is_some();
        let mut access = None;
        for (name, source) in &self.metadata.topics {
            let local = shard.metadata().cluster().topic_by_name(name).cloned();
            if !local.as_ref().is_some_and(is_followed) {
                let plan = match &access {
                    Some(plan) => plan,
                    None => &*access.insert(AccessPlan::of_acls(shard, client, definition).await),
                };
                if let Err(error) = plan.check_topic(shard, name) {
                    self.problems.push(not_copied(name, &error.message));
                    continue;
                }
            }
            let topic = TopicCopy {
                shard,
                name,
                source,
                settings: &self.settings[name],
            };
            let result = match &local {
                // The supervisor does the rest.
                Some(local) if is_followed(local) && deadline.is_some_and(|it| now() > it) => {
                    Ok(())
                }
                None if deadline.is_some_and(|it| now() > it) => Ok(()),
                None => topic.create(&client.name, definition).await,
                // A topic of this name was created after the discovery.
                Some(local) if !is_followed(local) && !self.adopted.contains(&local.id) => Ok(()),
                Some(local) if is_followed(local) => topic.update(local).await,
                Some(local) => topic.adopt(&client.name, local).await,
            };
            // Another broker may have made the same change.
            let is_added = || {
                shard
                    .metadata()
                    .cluster()
                    .topic_by_name(name)
                    .is_some_and(is_followed)
            };
            if let Err(error) = result
                && (local.is_some() || !is_added())
            {
                let problem = describe_topic(name, &error.message);
                if local.as_ref().is_some_and(is_followed) {
                    self.outdated.push(problem.clone());
                }
                self.problems.push(problem);
            }
        }
    }

    fn new(metadata: SourceMetadata) -> Self {
        Self {
            metadata,
            settings: BTreeMap::new(),
            adopted: Vec::new(),
            problems: Vec::new(),
            outdated: Vec::new(),
            skipped: Vec::new(),
            notes: Vec::new(),
        }
    }

    fn select(
        &mut self,
        shard: &Shard,
        mirror: &str,
        definition: &Definition,
        adopts: bool,
    ) -> Result<(), Rejection> {
        let included = pattern(&definition.selection.topics)?;
        let excluded = pattern(&definition.selection.exclude)?;
        let cluster = shard.metadata().cluster();
        self.metadata.topics.retain(|name, source| {
            let local = cluster.topic_by_name(name);
            let state = local.and_then(ClusterTopic::mirror);
            if let Some(state) = state.filter(|it| it.mirror == mirror && !definition.is_earlier(it))
                && !(adopts && state.stage == MirrorStage::Promoted)
            {
                let is_same = [source.topic_id, Default::default()].contains(&state.source_id);
                return state.stage.copies() && is_same && source.error_code == 0;
            }
            if definition.is_halted || !included.matches(name) || excluded.matches(name) {
                return false;
            }
            let describe = |reason: &str| not_copied(name, reason);
            if let Some(reason) = exclusion_reason(name, source.is_internal) {
                self.skipped.push(describe(reason));
                return false;
            }
            let blocker = match local {
                Some(local) if adopts && !local.is_read_only() => Ok(()),
                Some(_) => Err(failure(
                    "this cluster has a topic of that name; delete it or exclude it, or use --existing if the source's topic was copied from it",
                )),
                None => cluster.check_new_name(name),
            };
            let blocker = blocker.and(check(source.error_code, "Metadata", None)).err();
            self.problems.extend(blocker.iter().map(|it| describe(&it.message)));
            blocker.is_none()
        });
        Ok(())
    }

    async fn read_all_settings(
        &mut self,
        shard: &Shard,
        client: &mut SourceClient,
    ) -> Result<(), Rejection> {
        let names = Vec::from_iter(self.metadata.topics.keys().cloned());
        for names in names.chunks(TOPICS_PER_REQUEST) {
            self.read_settings(shard, client, names).await?;
        }
        Ok(())
    }

    async fn read_settings(
        &mut self,
        shard: &Shard,
        client: &mut SourceClient,
        names: &[String],
    ) -> Result<(), Rejection> {
        let resource = |name: &String| DescribeConfigsResource {
            resource_type: TOPIC_RESOURCE_TYPE,
            resource_name: name.clone(),
            configuration_keys: None,
        };
        let request = DescribeConfigsRequest {
            resources: names.iter().map(resource).collect(),
            ..DescribeConfigsRequest::default()
        };
        let results = client.call_any(shard, request).await?.results;
        for name in names {
            let result = results.iter().find(|it| it.resource_name == *name);
            let result = result.ok_or_else(|| "the source omits its settings".to_owned());
            let settings = result.and_then(|it| {
                check(it.error_code, "DescribeConfigs", None).map_err(|error| error.message)?;
                SourceSettings::from_entries(&it.configs)
            });
            match settings {
                Ok(settings) => {
                    let describe = |note: &String| describe_topic(name, &visible(note, 300));
                    self.notes.extend(settings.notes.iter().map(describe));
                    self.settings.insert(name.clone(), settings);
                }
                Err(reason) => {
                    let problem = not_copied(name, &visible(&reason, 300));
                    let cluster = shard.metadata().cluster();
                    let local = cluster.topic_by_name(name);
                    if local.is_some_and(|it| it.mirror_stage().is_some()) {
                        self.outdated.push(problem.clone());
                    }
                    self.problems.push(problem);
                }
            }
        }
        Ok(())
    }
}

/// A topic of the source.
struct TopicCopy<'a> {
    shard: &'a Rc<Shard>,
    name: &'a str,
    source: &'a MetadataResponseTopic,
    settings: &'a SourceSettings,
}

impl TopicCopy<'_> {
    /// Returns the settings of a new local topic.
    fn overrides(&self, definition: &Definition) -> Result<Vec<(String, String)>, Rejection> {
        let (shard, local) = (self.shard, &definition.selection.settings);
        let mut initial = self.settings.initial.clone();
        initial.retain(|(name, _)| local.iter().all(|it| it.0 != *name));
        let mut overrides = [&self.settings.copied[..], &initial, local].concat();
        let settings = TopicSettings::resolve(&shard.metadata().defaults(), &overrides);
        let settings = settings.map_err(|error| failure(error.to_string()))?;
        let names = local.iter().map(|(name, _)| name);
        overrides.extend(tiering_settings::check(shard, self.name, names, &settings)?);
        Ok(overrides)
    }

    async fn create(&self, mirror: &str, definition: &Definition) -> Result<(), Rejection> {
        let (shard, mut overrides) = (self.shard, self.overrides(definition)?);
        overrides.push((
            MIRROR_STATE.to_owned(),
            self.new_state(mirror, LeaderEpoch(0)),
        ));
        let request = ClusterRequest::CreateTopic {
            name: self.name.to_owned(),
            id: random_topic_id().map_err(|error| failure(error.to_string()))?,
            partitions: self.partitions(),
            replication: replication(shard, definition),
            overrides,
            internal: false,
        };
        let Command::CreateTopic(topic) = shard.metadata().cluster().plan(request)? else {
            unreachable!("the request creates a topic");
        };
        propose(shard, MirrorChange::CreateTopic(topic)).await?;
        as_broker(shard).audit_change(
            "mirror topic created",
            Operation::Create,
            "topic",
            self.name,
        );
        Ok(())
    }

    async fn update(&self, local: &ClusterTopic) -> Result<(), Rejection> {
        let (topic, present) = (local.id, local.partitions.len() as u32);
        let differs = |(name, value): &&(String, String)| {
            !local
                .overrides
                .iter()
                .any(|it| it.name == *name && it.value == *value)
        };
        let changes = self.settings.copied.iter().filter(differs).cloned();
        let changes = Vec::from_iter(changes.map(|(name, value)| ConfigChange {
            name,
            value: Some(value),
        }));
        if !changes.is_empty() {
            propose(self.shard, MirrorChange::Configure { topic, changes }).await?;
        }
        if let Some(additional @ 1..) = self.partitions().checked_sub(present) {
            let replication = local.replication() as usize;
            let assignments =
                self.shard
                    .metadata()
                    .cluster()
                    .place(topic, additional, replication)?;
            let grow = MirrorChange::Grow {
                topic,
                present,
                assignments,
            };
            propose(self.shard, grow).await?;
        }
        Ok(())
    }

    /// Makes a local topic the mirror of the topic that was copied from it and promoted.
    async fn adopt(&self, mirror: &str, local: &ClusterTopic) -> Result<(), Rejection> {
        let highest_epoch = local.logs().map(|(_, it)| it.leader_epoch).max();
        let (topic, state) = (
            local.id,
            self.new_state(mirror, highest_epoch.unwrap_or_default()),
        );
        propose(self.shard, MirrorChange::Adopt { topic, state }).await?;
        self.update(local).await
    }

    fn new_state(&self, mirror: &str, local_epoch: LeaderEpoch) -> String {
        let epochs = self.source.partitions.iter();
        let epochs = epochs.map(|it| it.leader_epoch.try_into().unwrap_or(0));
        let state = MirrorState {
            stage: MirrorStage::Mirroring,
            mirror: mirror.to_owned(),
            source_id: self.source.topic_id,
            first_epoch: LeaderEpoch(epochs.fold(local_epoch.0, u32::max) + EPOCH_GAP),
            promoted_epoch: None,
            first_producer_id: self.shard.metadata().cluster().first_mirror_producer_id(),
            since: clock::timestamp(),
            cause: String::new(),
        };
        state.to_string()
    }

    fn partitions(&self) -> u32 {
        u32::try_from(self.source.partitions.len()).unwrap_or(u32::MAX)
    }
}

pub(super) fn not_copied(topic: &str, reason: &str) -> String {
    format!("topic `{}` is not copied: {reason}", visible(topic, 300))
}

pub(super) fn describe_topic(topic: &str, message: &str) -> String {
    format!("topic `{}`: {message}", visible(topic, 300))
}

fn replication(shard: &Shard, definition: &Definition) -> usize {
    let chosen = definition.selection.replication;
    chosen.map_or_else(|| default_replication(shard), usize::from)
}

/// Checks that the source's topic is a promoted mirror of `local`, and has copied all its records.
async fn check_origin(
    shard: &Rc<Shard>,
    client: &mut SourceClient,
    metadata: &SourceMetadata,
    source: &MetadataResponseTopic,
    local: &ClusterTopic,
) -> Result<(), Rejection> {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: TOPIC_RESOURCE_TYPE,
            resource_name: local.name.to_string(),
            configuration_keys: Some(vec![MIRROR_ORIGIN.to_owned()]),
        }],
        ..DescribeConfigsRequest::default()
    };
    let response = client.call_any(shard, request).await?;
    let mut entries = response.results.iter().flat_map(|it| &it.configs);
    if !entries.any(|it| it.name == MIRROR_ORIGIN && it.value == Some(local.id.to_string())) {
        return Err(failure(
            "the source's topic is not a promoted mirror of this cluster's",
        ));
    }
    let mut positions = positions(shard, local.logs().map(|(log, _)| log).collect()).await;
    for (log, partition) in local.logs() {
        let position = positions
            .remove(&log)
            .expect("every partition has a result");
        let (position, index) = (position.map_err(failure)?, log.partition.0.cast_signed());
        let (address, current_leader_epoch) = metadata.leader(source, index)?;
        // The epochs of a mirror topic's source end at the cut-over.
        let partition = OffsetForLeaderPartition {
            partition: index,
            current_leader_epoch,
            leader_epoch: partition.leader_epoch.0.cast_signed(),
        };
        let request = OffsetForLeaderEpochRequest {
            replica_id: -1,
            topics: vec![OffsetForLeaderTopic {
                topic: local.name.to_string(),
                partitions: vec![partition],
            }],
        };
        let response = client.call(shard, address, request).await?;
        let found = response.topics.first().and_then(|it| it.partitions.first());
        check(
            found.map_or(-1, |it| it.error_code),
            "OffsetForLeaderEpoch",
            None,
        )?;
        let cut_over = found
            .and_then(|it| it.end_offset.try_into().ok())
            .unwrap_or(0);
        if !position.is_settled || position.committed > cut_over {
            return Err(failure(format!(
                "partition {index} has records or open transactions that the source's topic did not copy, from offset {cut_over}; export them, and delete the topic"
            )));
        }
    }
    Ok(())
}
