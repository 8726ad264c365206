//! `/storage`: the broker's directories, stores and backlogs, or the directories of one topic.

use std::rc::Rc;

use millrace_latency::storage::PlacementEntry;
use millrace_model::LogId;
use millrace_services::moves;
use millrace_shard::partition::Directory;
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;

use super::{Page, PageError, Query, TopicFilter, json};
use crate::operations::disk;
use crate::operations::owners::call_owners;

pub(super) const KEYS: &[&str] = &["topic"];

pub(super) async fn respond(
    shard: &Rc<Shard>,
    query: &Query<'_>,
    may_describe: TopicFilter<'_>,
) -> Result<Page, PageError> {
    let Some(name) = query.value("topic") else {
        return Ok(json(&disk::measure(shard, may_describe).await?.storage));
    };
    let cluster = shard.metadata().cluster().clone();
    let topic = cluster
        .topic_by_name(name)
        .filter(|_| may_describe(name))
        .ok_or_else(|| {
            PageError::Missing(format!(
                "topic `{name}` does not exist, or you may not describe it"
            ))
        })?;
    let if_local = |(log, _)| shard.metadata().has_replica(log).then_some((log, ()));
    let logs = shard.pace().filter_map(topic.logs(), if_local).await;
    let find_placement = |owner: Rc<Shard>, log, ()| async move { Ok(placement(&owner, log)) };
    let entries = call_owners(shard, logs, find_placement).await.into_iter();
    let entries = entries.collect::<Result<Vec<_>, _>>()?;
    Ok(offload(entries.len(), move || json(&entries)).await)
}

fn placement(owner: &Shard, log: LogId) -> PlacementEntry {
    let path = |it: &Rc<Directory>| it.state().path().display().to_string();
    let status = moves::status(owner, log);
    let running = status.as_ref().filter(|it| it.failure.is_none());
    PlacementEntry {
        partition: log.partition.0,
        directory: owner.directories().of(log).map(path),
        moving_to: running.map(|it| path(owner.directories().at(it.target))),
        failure: status.and_then(|it| it.failure),
    }
}
