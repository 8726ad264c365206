//! Takes the account of a mirror: what it selects, and what of that is copied, skipped, missing or
//! invisible.
//!
//! Topics and ACLs are compared with the source for each account. The parts that take a request for
//! each topic or group come from the supervisor.
//!
//! **Invariant:** what cannot be read at the source counts as invisible, never as copied.

use std::rc::Rc;

use millrace_console::mirror::{Account, Outcome, Subject};
use millrace_kafka::{DescribeConfigsRequest, DescribeConfigsResource, MetadataResponsePartition};
use millrace_mirror::Pattern;
use millrace_replication::Rejection;
use millrace_shard::shard::Shard;

use super::client::{SourceClient, SourceMetadata};
use super::connection::check;
use super::definition::{Definition, MirrorTopic, pattern, topics_of};
use super::supervisor::{GroupsRequest, Supervision};
use super::topics::{SourceTopics, TOPIC_RESOURCE_TYPE, describe_topic, not_copied};
use super::{access, visibility};

const MIN_ISR: &str = "min.insync.replicas";

/// Returns the account of the topics in `scope`, after a copy of the group offsets.
pub(super) async fn take_now(
    shard: &Rc<Shard>,
    name: &str,
    scope: Option<&str>,
) -> Result<Account, Rejection> {
    let filter = scope.map(pattern).transpose()?;
    let mut supervision = Supervision::fetch(shard, name).await?;
    let topics = topics_of(shard, name, filter.as_ref());
    if !Definition::load(shard, name)?.selection.groups.is_empty() && !topics.is_empty() {
        let round = GroupsRequest::new(name, scope, None).send(shard).await?;
        supervision.groups = Some(round.account());
    }
    let mut client = SourceClient::new(name);
    take(shard, &mut client, filter.as_ref(), &supervision).await
}

/// Returns the account of the topics that match `filter`.
pub(super) async fn take(
    shard: &Rc<Shard>,
    client: &mut SourceClient,
    filter: Option<&Pattern>,
    supervision: &Supervision,
) -> Result<Account, Rejection> {
    let definition = Definition::load(shard, &client.name)?;
    let metadata = client.metadata(shard, None).await?;
    let local = topics_of(shard, &client.name, filter);
    let mut account = supervision.topic_settings.clone();
    account.count(Subject::Topics, Outcome::Copied, local.len());
    let selection = &definition.selection;
    visibility::check_topics(shard, client, selection, filter, &metadata, &mut account).await?;
    check_replicas(shard, client, &local, &metadata, &mut account).await?;

    let absent = SourceTopics::absent(shard, client, &definition, filter, metadata).await?;
    for message in absent.skipped {
        account.record(Subject::Topics, Outcome::Skipped, message);
    }
    let waiting = absent.metadata.topics.keys().map(|topic| {
        let prefix = format!("topic `{topic}`");
        let mut problems = supervision.problems.iter();
        match problems.find(|it| it.starts_with(&prefix)) {
            _ if definition.is_halted => not_copied(topic, "the mirror is paused or promoted"),
            Some(problem) => problem.clone(),
            None => not_copied(topic, "the mirror has not added it yet"),
        }
    });
    for message in absent.problems.into_iter().chain(waiting) {
        account.record(Subject::Topics, Outcome::Missing, message);
    }

    let follows_groups =
        !selection.groups.is_empty() && local.iter().any(|it| !it.state.stage.is_sealed());
    match &supervision.groups {
        Some(groups) => account.add(groups),
        None if follows_groups => {
            let message = "the group offsets have not been compared with the source's yet";
            account.record(Subject::Groups, Outcome::Warning, message.to_owned());
        }
        None => {}
    }
    Box::pin(access::account(shard, client, &definition, &mut account)).await?;
    Ok(account)
}

/// Returns the account of a mirror whose source cannot be read.
pub(super) fn without_source(error: Rejection) -> Account {
    let mut account = Account::default();
    account.record(Subject::Topics, Outcome::Invisible, error.message);
    account
}

/// Finds the topics whose high watermark stands still at the source, because too few replicas are in
/// sync. Records that were acknowledged with `acks=1` can wait above it.
async fn check_replicas(
    shard: &Shard,
    client: &mut SourceClient,
    local: &[MirrorTopic],
    metadata: &SourceMetadata,
    account: &mut Account,
) -> Result<(), Rejection> {
    let lacks_replicas =
        |it: &&MetadataResponsePartition| it.isr_nodes.len() < it.replica_nodes.len();
    let weakest = |name: &str| {
        let partitions = metadata.topics.get(name)?.partitions.iter();
        partitions
            .filter(lacks_replicas)
            .min_by_key(|it| it.isr_nodes.len())
    };
    let affected = local
        .iter()
        .filter(|it| !it.state.stage.is_sealed() && weakest(&it.topic.name).is_some());
    let resources = Vec::from_iter(affected.map(|it| DescribeConfigsResource {
        resource_type: TOPIC_RESOURCE_TYPE,
        resource_name: it.topic.name.to_string(),
        configuration_keys: Some(vec![MIN_ISR.to_owned()]),
    }));
    if resources.is_empty() {
        return Ok(());
    }
    let request = DescribeConfigsRequest {
        resources,
        ..DescribeConfigsRequest::default()
    };
    for result in client.call_any(shard, request).await?.results {
        check(result.error_code, "DescribeConfigs", None)?;
        let entry = result.configs.iter().find(|it| it.name == MIN_ISR);
        let minimum = entry.and_then(|it| it.value.as_ref()?.parse::<usize>().ok());
        if let Some((partition, minimum)) = weakest(&result.resource_name).zip(minimum)
            && partition.isr_nodes.len() < minimum
        {
            let (index, in_sync) = (partition.partition_index, partition.isr_nodes.len());
            let message = format!(
                "the source's partition {index} has {in_sync} of the {minimum} in-sync replicas that {MIN_ISR} requires, so its newest records may be invisible; restore the replicas there, or lower that setting"
            );
            let message = describe_topic(&result.resource_name, &message);
            account.record(Subject::Topics, Outcome::Invisible, message);
        }
    }
    Ok(())
}
