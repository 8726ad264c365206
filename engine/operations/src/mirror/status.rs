//! Reports the progress of a mirror's topics against the source's current offsets.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_console::mirror::{MirrorStatus, TopicStatus};
use millrace_mirror::Pattern;
use millrace_model::{LogId, MirrorStage, PartitionId};
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_shard::shard::Shard;

use super::client::{LATEST, Offsets, SourceClient, SourceMetadata};
use super::definition::{Definition, MirrorTopic};
use super::peers::{Positions, positions_of};
use super::supervisor::Supervision;
use super::{account, failure};

/// Maximum topics per page, which then fits in a native message.
const PAGE_LEN: usize = 2_000;

/// How long a report waits for the source.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(6);

/// The high watermarks of a source.
#[derive(Default)]
pub(super) struct SourceEnds {
    pub(super) metadata: SourceMetadata,
    ends: Offsets,
}

impl SourceEnds {
    pub(super) async fn fetch(
        shard: &Shard,
        client: &mut SourceClient,
        topics: &[MirrorTopic],
    ) -> Result<Self, Rejection> {
        let names = topics.iter().map(|it| it.topic.name.to_string());
        let mut metadata = client.metadata(shard, Some(names.collect())).await?;
        let mut ends = client.offsets(shard, &metadata, LATEST).await;
        for it in topics {
            if metadata.topic(&it.topic.name, it.state.source_id).is_err() {
                ends.retain(|(name, _), _| *name != it.topic.name);
                metadata
                    .topics
                    .entry(it.topic.name.to_string())
                    .and_modify(|it| it.partitions.clear());
            }
        }
        Ok(Self { metadata, ends })
    }

    /// Like [`Self::fetch`], but gives up before a command's request would.
    pub(super) async fn fetch_with_timeout(
        shard: &Shard,
        client: &mut SourceClient,
        topics: &[MirrorTopic],
    ) -> Result<Self, Rejection> {
        or(Self::fetch(shard, client, topics), timed_out()).await
    }

    pub(super) fn end(&self, topic: &MirrorTopic, log: LogId) -> Option<u64> {
        let partition = (Arc::clone(&topic.topic.name), log.partition.0.cast_signed());
        self.ends.get(&partition).map(|it| it.0)
    }

    pub(super) fn status(&self, mirrored: &MirrorTopic, positions: &Positions) -> TopicStatus {
        let MirrorTopic { topic, state } = mirrored;
        let mut status = TopicStatus {
            topic: topic.name.to_string(),
            state: state.stage.name().to_owned(),
            partitions: topic.partitions.len() as u32,
            lag: Some(0),
            problem: Some(state.cause.clone()).filter(|it| !it.is_empty()),
            ..TopicStatus::default()
        };
        let mut surplus = 0_u64;
        for (log, _) in topic.logs() {
            let position = positions[&log].as_ref();
            let problem = position.map_or_else(Some, |it| it.problem.as_ref());
            if let Some(problem) = problem.filter(|_| state.stage != MirrorStage::Promoted) {
                status.failed += 1;
                status
                    .problem
                    .get_or_insert(format!("partition {}: {problem}", log.partition));
            }
            let ends = position.ok().zip(self.end(mirrored, log));
            let lag = ends.map(|(position, end)| end.saturating_sub(position.copied));
            surplus = surplus.saturating_add(lag.unwrap_or(0));
            status.lag = status
                .lag
                .zip(lag)
                .map(|(sum, lag)| sum.saturating_add(lag));
            if let Ok(position) = position {
                status.copied += position.copied.saturating_sub(position.start);
                status.unverified += u32::from(position.is_unverified);
                status.lost += position.lost;
                if lag != Some(0) && !state.stage.is_sealed() {
                    status.lag_ms = status.lag_ms.max(position.lag_ms);
                    status.is_first_copy |= position.is_first_copy;
                }
            }
        }
        let at_source = self.metadata.topics.get(&*topic.name);
        let count = at_source.map_or(0, |it| it.partitions.len() as u32);
        status.missing_partitions = count.saturating_sub(status.partitions);
        for partition in (status.partitions..count).map(PartitionId) {
            let end = self.end(
                mirrored,
                LogId {
                    topic: topic.id,
                    partition,
                },
            );
            surplus = surplus.saturating_add(end.unwrap_or(0));
            status.lag = status
                .lag
                .zip(end)
                .map(|(sum, end)| sum.saturating_add(end));
        }
        if status.missing_partitions > 0 && !state.stage.copies() {
            let message = format!(
                "the source has {count} partitions, and this copy has {}",
                status.partitions
            );
            status.problem.get_or_insert(message);
        }
        if state.stage.is_sealed() && surplus > 0 {
            status.problem = Some(format!(
                "the source has {surplus} offsets that were not copied before the promotion"
            ));
        }
        status
    }
}

async fn timed_out<T>() -> Result<T, Rejection> {
    sleep(SOURCE_TIMEOUT).await;
    Err(failure("the source does not respond"))
}

/// Returns the status of `topics`, which are those that match `filter`.
pub(super) async fn page(
    shard: &Rc<Shard>,
    name: &str,
    filter: Option<&Pattern>,
    mut topics: Vec<MirrorTopic>,
    after: Option<String>,
) -> Result<MirrorStatus, Rejection> {
    let definition = Definition::load(shard, name)?;
    topics.retain(|it| after.as_deref() < Some(&it.topic.name));
    let mut status = MirrorStatus {
        mirror: name.to_owned(),
        selection: definition.selection,
        has_more: topics.len() > PAGE_LEN,
        ..MirrorStatus::default()
    };
    topics.truncate(PAGE_LEN);
    let mut client = SourceClient::new(name);
    let source = SourceEnds::fetch_with_timeout(shard, &mut client, &topics).await;
    let source_error = source.as_ref().err().cloned();
    status
        .problems
        .extend(source_error.iter().map(|it| it.message.clone()));
    let (source, positions) = (
        source.unwrap_or_default(),
        positions_of(shard, &topics).await,
    );
    status.topics = topics
        .iter()
        .map(|it| source.status(it, &positions))
        .collect();
    let supervision = Supervision::fetch(shard, name).await;
    let supervision = supervision.inspect_err(|it| status.problems.push(it.message.clone()));
    let supervision = supervision.unwrap_or_default();
    status.groups_age_ms = supervision.groups_age_ms;
    if after.is_none() {
        let account = match source_error {
            Some(error) => Err(error),
            None => {
                let account = account::take(shard, &mut client, filter, &supervision);
                or(Box::pin(account), timed_out()).await
            }
        };
        status.account = Some(account.unwrap_or_else(account::without_source));
    }
    let gaps = status.account.iter().flat_map(|it| it.gaps());
    let gaps = gaps.map(|it| it.message.clone());
    for problem in supervision.problems.into_iter().chain(gaps) {
        if !status.problems.contains(&problem) {
            status.problems.push(problem);
        }
    }
    Ok(status)
}
