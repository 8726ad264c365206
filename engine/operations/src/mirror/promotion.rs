//! A planned promotion. The client repeats its request until the topics are complete and the source
//! has been idle for long enough, so a promotion has no state besides the topics' stages.

use std::rc::Rc;

use millrace_console::mirror::{Account, Promotion, Subject};
use millrace_latency::display::visible;
use millrace_model::{MirrorStage, sort};
use millrace_replication::Rejection;
use millrace_shard::shard::Shard;

use super::client::SourceClient;
use super::definition::{Definition, MirrorTopic, pattern, set_halted, set_stage, topics_of};
use super::peers::positions_of;
use super::status::SourceEnds;
use super::supervisor::{GroupsRequest, MAX_NAMED_GROUPS, Supervision};
use super::topics::SourceTopics;
use super::{account, failure};

/// Maximum topics that a report names as written.
const MAX_WRITTEN: usize = 5;

/// Drains the topics. Seals them if they are complete and the source's ends are still `seal_at`.
pub(super) async fn step(
    shard: &Rc<Shard>,
    name: &str,
    scope: Option<&str>,
    seal_at: Option<u64>,
) -> Result<Promotion, Rejection> {
    let mut definition = Definition::load(shard, name)?;
    let filter = scope.map(pattern).transpose()?;
    let unsealed = || {
        let mut topics = topics_of(shard, name, filter.as_ref());
        topics.retain(|it| !it.state.stage.is_sealed());
        topics
    };
    let (mut client, mut promotion) = (SourceClient::new(name), Promotion::default());
    if let Some(stopped) = unsealed().iter().find(|it| !it.state.cause.is_empty()) {
        return Err(failure(format!(
            "topic `{}`: {}",
            stopped.topic.name, stopped.state.cause
        )));
    }
    let is_halted = std::mem::take(&mut definition.is_halted);
    // The source may have topics that the mirror has not added yet, unless it has been retired.
    let is_open = !unsealed().is_empty()
        || topics_of(shard, name, None).is_empty()
        || filter.is_none()
            && !is_halted
            && SourceEnds::fetch_with_timeout(shard, &mut client, &[])
                .await
                .is_ok();
    if is_open {
        let drained = async {
            if seal_at.is_some() {
                // The last topics, partitions and settings arrive now.
                let mut source_topics =
                    SourceTopics::discover(shard, &mut client, &definition, filter.as_ref(), false)
                        .await?;
                source_topics
                    .apply(shard, &mut client, &definition, None)
                    .await;
                source_topics.first_problem()?;
            }
            set_stage(shard, &unsealed(), None, MirrorStage::Draining).await?;
            let topics = unsealed();
            check_complete(shard, &mut client, &topics, &mut promotion).await?;
            if seal_at != Some(promotion.source_ends) {
                return Ok(None);
            }
            let mut supervision = Supervision::default();
            if !definition.selection.groups.is_empty() {
                supervision.groups = Some(copy_groups(shard, name, scope, &mut promotion).await?);
            }
            let account = account::take(shard, &mut client, filter.as_ref(), &supervision);
            let account = Box::pin(account).await?;
            // Settings and ACLs can still be changed after the promotion.
            let mut gaps = account.gaps();
            if let Some(gap) =
                gaps.find(|it| matches!(it.subject, Subject::Topics | Subject::Groups))
            {
                return Err(failure(&gap.message));
            }
            check_complete(shard, &mut client, &topics, &mut promotion).await?;
            Ok::<_, Rejection>((seal_at == Some(promotion.source_ends)).then_some(topics))
        };
        let topics = match drained.await {
            Ok(Some(topics)) => topics,
            Ok(None) => return Ok(promotion),
            Err(error) => {
                promotion.waiting = Some(error.message);
                return Ok(promotion);
            }
        };
        set_stage(
            shard,
            &topics,
            Some(MirrorStage::Draining),
            MirrorStage::Sealing,
        )
        .await?;
    }
    promotion.is_sealed = unsealed().is_empty();
    if promotion.is_sealed && filter.is_none() {
        set_halted(shard, name, true).await?;
    }
    Ok(promotion)
}

/// Fails with what the topics wait for.
async fn check_complete(
    shard: &Rc<Shard>,
    client: &mut SourceClient,
    topics: &[MirrorTopic],
    promotion: &mut Promotion,
) -> Result<(), Rejection> {
    let positions = positions_of(shard, topics).await;
    let source = SourceEnds::fetch(shard, client, topics).await?;
    promotion.source_ends = 0;
    let written = topics.iter().filter_map(|it| {
        let idle = it
            .topic
            .logs()
            .filter_map(|(log, _)| positions[&log].as_ref().ok()?.idle_ms);
        Some((it.topic.name.to_string(), idle.min()?))
    });
    promotion.written = written.collect();
    sort::by_key(&mut promotion.written, |it| it.1);
    promotion.written.truncate(MAX_WRITTEN);
    for it in topics {
        let name = &it.topic.name;
        let topic_error = |error: Rejection| failure(format!("topic `{name}`: {}", error.message));
        let at_source = source
            .metadata
            .topic(name, it.state.source_id)
            .map_err(topic_error)?;
        if at_source.partitions.len() != it.topic.partitions.len() {
            return Err(failure(format!(
                "topic `{name}` lacks partitions of the source"
            )));
        }
        for (log, _) in it.topic.logs() {
            let reason = match (&positions[&log], source.end(it, log)) {
                (Err(problem), _) => problem.clone(),
                (Ok(position), _) if position.problem.is_some() => {
                    position.problem.clone().unwrap_or_default()
                }
                (_, None) => "the source does not report its end".to_owned(),
                (Ok(position), Some(end)) if position.committed != end => {
                    format!(
                        "the source ends at offset {end}, and the copy at {}",
                        position.committed
                    )
                }
                (Ok(position), _) if !position.is_settled => "a transaction is open".to_owned(),
                (_, Some(end)) => {
                    promotion.source_ends = promotion.source_ends.wrapping_add(end);
                    continue;
                }
            };
            let partition = &at_source.partitions[log.partition.0 as usize];
            let replicas = match (partition.isr_nodes.len(), partition.replica_nodes.len()) {
                (in_sync, all) if in_sync < all => {
                    format!("; only {in_sync} of its {all} replicas are in sync at the source")
                }
                _ => String::new(),
            };
            return Err(failure(format!(
                "{name}-{}: {reason}{replicas}",
                log.partition
            )));
        }
    }
    Ok(())
}

/// Returns the account of the groups, or fails if some of their offsets may still change.
async fn copy_groups(
    shard: &Rc<Shard>,
    mirror: &str,
    scope: Option<&str>,
    promotion: &mut Promotion,
) -> Result<Account, Rejection> {
    let round = GroupsRequest::new(mirror, scope, None).send(shard).await?;
    // The topics are complete, so an offset that is behind lies beyond the source's end too.
    if let Some(copy) = round.copies.iter().find(|it| it.pending > 0) {
        let name = visible(&copy.group, 300);
        return Err(failure(format!(
            "group `{name}`: some of its offsets are not final"
        )));
    }
    for copy in &round.copies {
        if copy.outdated > 0 && promotion.outdated_groups.len() < MAX_NAMED_GROUPS {
            promotion.outdated_groups.push(copy.group.clone());
        }
        if copy.is_active_at_source
            && copy.offsets > 0
            && promotion.active_groups.len() < MAX_NAMED_GROUPS
        {
            promotion.active_groups.push(copy.group.clone());
        }
    }
    Ok(round.account())
}
