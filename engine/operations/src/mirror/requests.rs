//! Authorizes and routes the requests of `millctl mirror`.

use std::rc::Rc;
use std::time::Duration;

use millrace_console::mirror::{
    Account, GroupCopy, MirrorAction, MirrorPlan, MirrorRequest, Outcome, Selection,
};
use millrace_latency::display::visible;
use millrace_macros::boxed;
use millrace_mirror::Pattern;
use millrace_model::{
    ErrorCode, LogId, MIRRORED_SETTINGS, MirrorStage, PartitionId, TopicSettings,
};
use millrace_replication::Rejection;
use millrace_replication::cluster::{MIRRORS, MirrorChange, Operation};
use millrace_runtime::now;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;

use super::access::{self, AccessPlan, is_cutting_over};
use super::client::{self, EARLIEST, LATEST, SourceClient};
use super::definition::{
    Definition, MirrorTopic, pattern, propose, set_halted, set_stage, topics_of,
};
use super::peers::{self, PeerQuery, PeerResponse};
use super::plan::{self, MAX_LISTED};
use super::supervisor::GroupsRequest;
use super::topics::SourceTopics;
use super::{account, failure, promotion, status};
use crate::operations::names::TopicRef;
use crate::operations::{Caller, tiering_settings, topics};

/// How long a request creates topics. The supervisor creates the rest.
const CREATION_TIME_LIMIT: Duration = Duration::from_secs(10);

/// Handles a request in JSON. It requires ALTER on the cluster, because a mirror creates topics,
/// offsets and ACLs.
#[boxed]
pub async fn handle_request(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    request: &str,
) -> Result<String, Rejection> {
    caller.authorize(Operation::Alter, Resource::CLUSTER)?;
    shard.check_joined()?;
    let invalid = |error| {
        Rejection::new(
            ErrorCode::InvalidRequest,
            format!("invalid request: {error}"),
        )
    };
    let request: MirrorRequest = serde_json::from_str(request).map_err(invalid)?;
    shard.controller().catch_up().await?;
    let filter = request.topics.as_deref().map(pattern).transpose()?;
    let call = Call {
        shard,
        caller,
        name: &request.mirror,
        filter: filter.as_ref(),
        scope: request.topics.as_deref(),
    };
    call.run(request.action).await
}

/// A request about one mirror.
struct Call<'a> {
    shard: &'a Rc<Shard>,
    caller: &'a Caller<'a>,
    name: &'a str,
    filter: Option<&'a Pattern>,
    /// The text of `filter`.
    scope: Option<&'a str>,
}

impl Call<'_> {
    async fn run(&self, action: MirrorAction) -> Result<String, Rejection> {
        let Self {
            shard,
            name,
            filter,
            ..
        } = *self;
        if !matches!(action, MirrorAction::List | MirrorAction::Define { .. }) {
            Definition::load(shard, name)?;
        }
        let topics = topics_of(shard, name, filter);
        if let Some(scope) = self.scope.filter(|_| topics.is_empty()) {
            let message = format!("no topic of mirror `{name}` matches `{scope}`");
            return Err(Rejection::new(ErrorCode::UnknownTopicOrPartition, message));
        }
        match action {
            MirrorAction::List => json(Vec::from_iter(shard.metadata().cluster().mirrors())),
            MirrorAction::Define {
                selection,
                adds: is_addition,
                adopts,
                dry_run,
            } => json(Box::pin(self.define(selection, is_addition, adopts, dry_run)).await?),
            MirrorAction::Status { after } => {
                json(Box::pin(status::page(shard, name, filter, topics, after)).await?)
            }
            MirrorAction::Account => {
                json(Box::pin(account::take_now(shard, name, self.scope)).await?)
            }
            MirrorAction::Pause => {
                self.enter_stage(MirrorStage::Paused, Some(true), "mirror paused")
                    .await
            }
            MirrorAction::Resume => {
                self.enter_stage(MirrorStage::Mirroring, Some(false), "mirror resumed")
                    .await
            }
            MirrorAction::Drain => {
                self.enter_stage(MirrorStage::Draining, None, "mirror draining")
                    .await
            }
            MirrorAction::Failover => {
                self.enter_stage(MirrorStage::Sealing, Some(true), "mirror failed over")
                    .await
            }
            MirrorAction::Promote { seal_at } => {
                let promotion = Box::pin(promotion::step(shard, name, self.scope, seal_at)).await?;
                if promotion.is_sealed {
                    self.audit("mirror promoted", Operation::Alter);
                }
                json(promotion)
            }
            MirrorAction::Resync => json(Box::pin(self.resync()).await?),
            MirrorAction::SyncGroups(names) => json(Box::pin(self.sync_groups(&names)).await?),
            MirrorAction::SyncAccess { applies } => {
                let owner = self.caller.principal();
                let plan = Box::pin(AccessPlan::compare(
                    shard,
                    &mut SourceClient::new(name),
                    owner,
                ))
                .await;
                let report = plan.report();
                if applies {
                    let acl_error = plan.acl_error.clone();
                    Box::pin(plan.apply(shard, self.caller, (owner, self.caller.address))).await?;
                    if let Some(reason) = acl_error {
                        return Err(failure(format!("no ACL was copied: {reason}")));
                    }
                }
                json(report)
            }
            MirrorAction::Verify {
                topic,
                partition,
                from,
            } => {
                let topic = topics.iter().find(|it| *it.topic.name == topic);
                let topic = topic
                    .ok_or_else(|| failure("the mirror has no such topic"))?
                    .topic
                    .id;
                let log = LogId {
                    topic,
                    partition: PartitionId(partition),
                };
                let leader = shard.metadata().partition(log)?.leader;
                match peers::call(shard, leader, PeerQuery::Verify(log.into(), from)).await? {
                    PeerResponse::Verification(result) => json(result),
                    _ => Err(peers::unexpected()),
                }
            }
            MirrorAction::Delete => {
                propose(
                    shard,
                    MirrorChange::Delete {
                        name: name.to_owned(),
                    },
                )
                .await?;
                self.audit("mirror deleted", Operation::Delete);
                json(())
            }
        }
    }

    /// Moves the topics to a stage. A request for the whole mirror also sets whether it `should_halt`.
    async fn enter_stage(
        &self,
        stage: MirrorStage,
        should_halt: Option<bool>,
        message: &'static str,
    ) -> Result<String, Rejection> {
        if let Some(should_halt) = should_halt.filter(|_| self.filter.is_none()) {
            set_halted(self.shard, self.name, should_halt).await?;
        }
        let topics = topics_of(self.shard, self.name, self.filter);
        set_stage(self.shard, &topics, None, stage).await?;
        self.audit(message, Operation::Alter);
        json(())
    }

    async fn define(
        &self,
        selection: Selection,
        is_addition: bool,
        adopts: bool,
        dry_run: bool,
    ) -> Result<MirrorPlan, Rejection> {
        let Self { shard, name, .. } = *self;
        let unused = client::settings(shard, name).await?.unused;
        let mut definition = self.merge(selection, is_addition)?;
        check_selection(shard, &definition.selection)?;
        let mut client = SourceClient::new(name);
        let mut source_topics =
            SourceTopics::discover(shard, &mut client, &definition, None, adopts).await?;
        definition
            .cluster_id
            .clone_from(&source_topics.metadata.cluster_id);
        if definition.cluster_id == shard.cluster_id() {
            return Err(failure(format!("the source `{name}` is this cluster")));
        }
        let mut plan = plan::measure(shard, &mut client, &source_topics.metadata).await;
        let selection = &definition.selection;
        let mut account = Account::default();
        let inspection = plan::inspect(shard, &mut client, selection, &mut account);
        plan.groups = Box::pin(inspection).await?;
        for finding in account.findings {
            match finding.outcome {
                Outcome::Missing | Outcome::Invisible => {
                    source_topics.problems.push(finding.message)
                }
                _ => source_topics.skipped.push(finding.message),
            }
        }
        if !unused.is_empty() {
            source_topics.notes.push(format!(
                "these settings of the client file are not used: {}",
                unused.join(", ")
            ));
        }
        if dry_run {
            Box::pin(plan::check_formats(shard, &mut client, &mut source_topics)).await;
            let access = AccessPlan::compare(shard, &mut client, self.caller.principal())
                .await
                .report();
            if access.count > 0 && !definition.selection.access {
                let count = access.count;
                source_topics.notes.push(format!(
                    "{count} ACLs and quotas differ; --access copies them"
                ));
            }
            source_topics.notes.extend(access.warnings);
        } else {
            shard.require_feature_level(MIRRORS).await?;
            definition.store(shard, name).await?;
            self.audit("mirror defined", Operation::Create);
            // The source's denials must be in force before its records arrive.
            let notes = Box::pin(access::follow(shard, &mut client, &definition)).await;
            source_topics.notes.extend(notes);
            source_topics
                .apply(
                    shard,
                    &mut client,
                    &definition,
                    Some(now() + CREATION_TIME_LIMIT),
                )
                .await;
        }
        if definition.selection.access && is_cutting_over(shard, name) && !(dry_run && adopts) {
            source_topics.problems.push(format!(
                "ACLs and quotas do not follow the source, because topics of `{name}` are draining or promoted; `millctl mirror sync --access` copies them once"
            ));
        }
        plan.problems = source_topics.problems.len();
        plan.warnings = source_topics
            .problems
            .into_iter()
            .chain(source_topics.skipped)
            .chain(source_topics.notes)
            .take(MAX_LISTED)
            .collect();
        Ok(plan)
    }

    /// Returns the definition after a request that creates the mirror or `is_addition` to it.
    fn merge(&self, selection: Selection, is_addition: bool) -> Result<Definition, Rejection> {
        let mut definition = match (Definition::load(self.shard, self.name), is_addition) {
            (existing, true) => existing?,
            (Ok(existing), false) if existing.selection != selection => {
                let name = self.name;
                let message = format!("mirror `{name}` exists; `millctl mirror add` extends it");
                return Err(Rejection::new(ErrorCode::DuplicateResource, message));
            }
            (existing, false) => {
                existing.unwrap_or_else(|_| Definition::new(self.shard, self.name))
            }
        };
        if definition.is_halted {
            return Err(failure("the mirror is paused or promoted; resume it first"));
        }
        let existing = &mut definition.selection;
        // Adding an excluded pattern ends its exclusion.
        let excluded =
            format!(",{},", existing.exclude).replace(&format!(",{},", selection.topics), ",");
        excluded.trim_matches(',').clone_into(&mut existing.exclude);
        for (existing, added) in [
            (&mut existing.topics, selection.topics),
            (&mut existing.exclude, selection.exclude),
            (&mut existing.groups, selection.groups),
        ] {
            if !added.is_empty() && !format!(",{existing},").contains(&format!(",{added},")) {
                pattern(&added)?;
                *existing = if existing.is_empty() {
                    added
                } else {
                    format!("{existing},{added}")
                };
            }
        }
        existing.replication = selection.replication.or(existing.replication);
        existing
            .settings
            .retain(|(name, _)| selection.settings.iter().all(|it| it.0 != *name));
        existing.settings.extend(selection.settings);
        if selection.access {
            existing.access = true;
            definition.owner = Some((
                self.caller.principal().as_str().to_owned(),
                self.caller.address,
            ));
        }
        Ok(definition)
    }

    /// Deletes the topics, but only if the source can replace all of them.
    async fn resync(&self) -> Result<(), Rejection> {
        let Self { shard, name, .. } = *self;
        let definition = Definition::load(shard, name)?;
        if definition.is_halted {
            return Err(failure("the mirror is paused or promoted; resume it first"));
        }
        let mut client = SourceClient::new(name);
        let excluded = pattern(&definition.selection.exclude)?;
        let mut local = topics_of(shard, name, self.filter);
        local.retain(|it| !it.state.stage.is_sealed());
        let names = local.iter().map(|it| it.topic.name.to_string());
        let metadata = client.metadata(shard, Some(names.collect())).await?;
        let starts = client.offsets(shard, &metadata, EARLIEST).await;
        let ends = client.offsets(shard, &metadata, LATEST).await;
        let positions = peers::positions_of(shard, &local).await;
        for it in &local {
            let topic = &it.topic.name;
            if metadata.topic(topic, Default::default()).is_err() || excluded.matches(topic) {
                return Err(failure(format!(
                    "the source lacks `{topic}`, or it is excluded; nothing was deleted"
                )));
            }
            for (log, _) in it.topic.logs() {
                let position = positions[&log].as_ref();
                if position.is_ok_and(|it| it.start == it.committed) {
                    continue;
                }
                let (index, count) = (log.partition.0, metadata.topics[&**topic].partitions.len());
                let key = (topic.clone(), index.cast_signed());
                let reason = match starts.get(&key).zip(ends.get(&key)) {
                    Some((start, end)) if start < end => continue,
                    None if (index as usize) < count => "cannot serve it now",
                    _ => {
                        "has no records in it; `failover` keeps the copy, and `millctl topic delete` discards it"
                    }
                };
                return Err(failure(format!(
                    "nothing was deleted, because {topic}-{index} may have the only copy of its records: the source {reason}"
                )));
            }
        }
        let checked = SourceTopics::check_creation(shard, &mut client, &definition, metadata).await;
        checked.map_err(|error| failure(format!("nothing was deleted: {}", error.message)))?;
        for it in &local {
            topics::delete(shard, self.caller, TopicRef::Id(it.topic.id)).await?;
        }
        self.audit("mirror topics copied again", Operation::Alter);
        let mut source_topics =
            SourceTopics::discover(shard, &mut client, &definition, self.filter, false).await?;
        source_topics
            .apply(
                shard,
                &mut client,
                &definition,
                Some(now() + CREATION_TIME_LIMIT),
            )
            .await;
        // The status reports the problems of other topics.
        let is_lost = |it: &&MirrorTopic| {
            shard
                .metadata()
                .cluster()
                .topic_by_name(&it.topic.name)
                .is_none()
        };
        match local.iter().find(is_lost) {
            Some(_) => source_topics.first_problem(),
            None => Ok(()),
        }
    }

    async fn sync_groups(&self, names: &[String]) -> Result<Vec<GroupCopy>, Rejection> {
        let request = GroupsRequest::new(self.name, self.scope, Some(names.to_vec()));
        let round = request.send(self.shard).await?;
        let (mut copies, problems) = (round.copies, round.problems);
        for finding in round.others.findings {
            // A finding that names no group concerns all.
            let is_named = |it: &GroupCopy| {
                let name = format!("group `{}`", visible(&it.group, 300));
                finding.message.contains(&name)
            };
            let at = copies.iter().position(is_named).unwrap_or(0);
            if let Some(copy) = copies.get_mut(at) {
                copy.findings.push(finding);
            }
        }
        for name in names {
            if !copies.iter().any(|it| it.group == *name) {
                let message =
                    format!("the source has no group {name:?}, or its user may not describe it");
                let missing = failure(message);
                copies.push(GroupCopy {
                    group: name.clone(),
                    failure: Some(problems.first().cloned().ok_or(missing)?),
                    ..GroupCopy::default()
                });
            }
        }
        Ok(copies)
    }

    fn audit(&self, message: &'static str, operation: Operation) {
        let subject = format!("{}: {:?}", self.name, self.scope.unwrap_or(".*"));
        self.caller
            .audit_change(message, operation, "mirror", subject);
    }
}

fn check_selection(shard: &Shard, selection: &Selection) -> Result<(), Rejection> {
    let invalid = |message: String| Rejection::new(ErrorCode::InvalidConfig, message);
    let names = selection.settings.iter().map(|(name, _)| name);
    let is_fixed =
        |it: &&String| MIRRORED_SETTINGS.contains(&it.as_str()) || it.starts_with("delivery.");
    if let Some(name) = names.clone().find(is_fixed) {
        return Err(invalid(format!(
            "a mirror topic takes {name} from its source"
        )));
    }
    let mut settings = TopicSettings::resolve(&shard.metadata().defaults(), &selection.settings)
        .map_err(|error| invalid(error.to_string()))?;
    // The source decides the retention that the local one must not exceed.
    (settings.retention_ms, settings.retention_bytes) = (None, None);
    tiering_settings::check(shard, "", names, &settings)?;
    match selection.replication {
        Some(count) => shard
            .metadata()
            .cluster()
            .place(Default::default(), 1, count.into())
            .map(drop),
        None => Ok(()),
    }
}

fn json(response: impl serde::Serialize) -> Result<String, Rejection> {
    Ok(serde_json::to_string(&response).expect("the responses have no maps"))
}
