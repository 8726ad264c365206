//! Share groups, their dead letters, and delayed records.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_lite::future::or;
use millrace_console::commands;
use millrace_console::record::Long;
use millrace_console::responses::GroupOffset;
use millrace_console::verdict::Verdict;
use millrace_model::{ErrorCode, Offset, sort};
use millrace_operations::operations::progress::GroupSummary;
use millrace_operations::operations::{Intent, queue_admin, topics};
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_services::group_settings;
use millrace_shard::join;
use millrace_shard::shard::pace::offload;
use millrace_wire::{QueueCounts, QueuePartition, Redriven};
use serde::Deserialize;
use serde_json::{Value, json};

use super::changes::{change_response, intent, target};
use super::problem::Problem;
use super::{ApiResult, Request, body, cluster, groups, json};

/// The type of a share group.
pub(super) const SHARE: &str = "share";

/// Maximum groups whose records are counted concurrently.
const MAX_CONCURRENCY: usize = 16;

/// Maximum time that share groups add to a page that lists groups.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RedriveBody {
    #[serde(default)]
    skip_unusable: bool,
    until: Option<Vec<u64>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ResetBody {
    topic: String,
    to: Value,
}

/// `GET queues`.
pub(super) async fn list(request: &Request<'_>) -> ApiResult {
    let all_groups = groups::all(request).await?;
    let queues = request
        .shard
        .pace()
        .filter_map(&all_groups.summaries, |it| {
            (it.kind == SHARE).then(|| (it.group.clone(), it.state.clone(), it.size))
        })
        .await;
    let (total, limit) = (queues.len(), request.limit()?);
    let after = request.query.value("after").unwrap_or_default().to_owned();
    let page = offload(total, move || {
        let mut page: Vec<_> = queues
            .into_iter()
            .filter(|(group, ..)| *group > after)
            .collect();
        page.sort_unstable();
        page.truncate(limit + 1);
        page
    })
    .await;
    let rows = page
        .iter()
        .take(limit)
        .map(async |(group, state, members)| {
            let records = complete_counts(request, group).await.map(counts);
            json!({ "group": group, "state": state, "members": members, "records": records })
        });
    Ok(json(&json!({
        "total": total,
        "queues": join::all(rows, MAX_CONCURRENCY).await,
        "next": page.get(limit).map(|_| &page[limit - 1].0),
        "missing": cluster::missing(request.shard, &all_groups.failed_brokers),
    })))
}

/// The records of a share group, for the lists of all groups.
pub(super) struct QueueSummary {
    pub(super) topics: BTreeSet<String>,
    pub(super) counts: Option<QueueCounts>,
}

/// Summarizes the share groups that can be counted within [`SUMMARY_TIMEOUT`].
pub(super) async fn summaries(
    request: &Request<'_>,
    groups: &[GroupSummary],
) -> BTreeMap<String, QueueSummary> {
    let (summaries, mut pace) = (RefCell::new(BTreeMap::new()), request.shard.pace());
    let queues = pace
        .filter_map(groups, |it| (it.kind == SHARE).then_some(&it.group))
        .await;
    let queries = queues.into_iter().map(async |group| {
        if let Ok(partitions) = queue_admin::describe(request.shard, &request.caller(), group).await
        {
            let counts = total(&partitions);
            let topics = partitions.into_iter().map(|it| it.topic).collect();
            summaries
                .borrow_mut()
                .insert(group.clone(), QueueSummary { topics, counts });
        }
    });
    or(
        async { drop(join::all(queries, MAX_CONCURRENCY).await) },
        sleep(SUMMARY_TIMEOUT),
    )
    .await;
    summaries.take()
}

pub(super) fn verdict(counts: Option<QueueCounts>, members: usize) -> Verdict {
    match (counts.map(|it| it.waiting), members) {
        (Some(0), 0) => Verdict::Idle,
        (Some(0), _) => Verdict::KeepsUp,
        _ => Verdict::Behind,
    }
}

/// Returns the partitions of a share group, with the start offset as the committed offset.
pub(super) async fn group_offsets(
    request: &Request<'_>,
    group: &GroupSummary,
) -> Result<Vec<GroupOffset>, Rejection> {
    if group.kind != SHARE {
        return Ok(Vec::new());
    }
    let partitions = queue_admin::describe(request.shard, &request.caller(), &group.group).await?;
    let row = |it: QueuePartition| {
        let offsets = it.offsets.ok();
        GroupOffset {
            topic: it.topic,
            partition: it.partition,
            committed: offsets.map(|it| Long(it.start.0)),
            high_watermark: offsets.map(|it| Long(it.end.0)),
            lag: offsets.map(|_| it.counts.lag()),
            behind_ms: None,
            verdict: verdict(offsets.map(|_| it.counts), group.size),
            member: None,
            host: None,
        }
    };
    Ok(request.shard.pace().map(partitions, row).await)
}

async fn complete_counts(request: &Request<'_>, group: &str) -> Option<QueueCounts> {
    total(
        &queue_admin::describe(request.shard, &request.caller(), group)
            .await
            .ok()?,
    )
}

/// Adds up the partitions, unless a leader did not respond.
fn total(partitions: &[QueuePartition]) -> Option<QueueCounts> {
    partitions
        .iter()
        .all(|it| it.offsets.is_ok())
        .then(|| QueueCounts::total(partitions))
}

/// `GET queue`.
pub(super) async fn describe(request: &Request<'_>) -> ApiResult {
    let (name, shard, caller) = (groups::name(request)?, request.shard, request.caller());
    let (group, ..) = request.console.cluster_queries.group(&caller, name).await?;
    if group.kind != SHARE {
        let message = format!("`{}` is not a share group", name.escape_debug());
        return Err(Rejection::new(ErrorCode::GroupIdNotFound, message).into());
    }
    let (mut partitions, limit) = (
        queue_admin::describe(shard, &caller, name).await?,
        request.limit()?,
    );
    let configs = queue_admin::overrides(shard, &caller, name).ok();
    let has_dead_letter_topic = group_settings::share_settings(shard, name)
        .dead_letter_topic
        .is_some();
    let described = offload(partitions.len() + group.size, move || {
        sort::by_key(&mut partitions, |it| {
            (it.offsets.is_ok(), std::cmp::Reverse(it.counts.lag()))
        });
        json!({
            "group": group.group,
            "state": group.state,
            "members": group.members,
            "configs": configs,
            "has_dead_letter_topic": has_dead_letter_topic,
            "records": counts(QueueCounts::total(&partitions)),
            "topics": BTreeSet::from_iter(partitions.iter().map(|it| &it.topic)),
            "partition_count": partitions.len(),
            "partitions": Vec::from_iter(partitions.iter().take(limit).map(partition)),
        })
    });
    Ok(json(&described.await))
}

fn partition(partition: &QueuePartition) -> Value {
    let offsets = partition.offsets.as_ref();
    json!({
        "topic": partition.topic,
        "partition": partition.partition,
        "start": offsets.ok().map(|it| Long(it.start.0)),
        "end": offsets.ok().map(|it| Long(it.end.0)),
        "records": offsets.ok().map(|_| counts(partition.counts)),
        "error": offsets.err().map(|error| &error.message),
    })
}

fn counts(counts: QueueCounts) -> Value {
    json!({
        "waiting": counts.waiting,
        "in_flight": counts.in_flight,
        "retried": counts.retried,
        "dead": counts.dead,
        "pending_dead_letters": counts.pending_dead_letters,
        "expired": counts.expired,
    })
}

/// `POST queue/reset`.
pub(super) async fn reset(request: &Request<'_>) -> ApiResult {
    let (group, shard, caller) = (groups::name(request)?, request.shard, request.caller());
    let ResetBody { topic, to } = body(request)?;
    let (position, ..) = target(&to)?;
    let count = topics::describe(shard, &caller, &topic)?.partitions.len();
    let starts = (0..).take(count).map(|partition| (partition, position));
    queue_admin::reset(shard, &caller, group, &topic, starts, intent(request)).await?;
    let to = to.as_str().map_or_else(|| to.to_string(), str::to_owned);
    Ok(json(&change_response(
        request,
        Some(commands::reset_queue(group, &topic, &to)),
    )))
}

/// `GET queue/dead-letters`.
pub(super) async fn dead_letters(request: &Request<'_>) -> ApiResult {
    let parse = |text: &str| {
        let (partition, offset) = text.split_once(':')?;
        Some((partition.parse().ok()?, Offset(offset.parse().ok()?)))
    };
    let from = request.query.value("from");
    let from = from
        .map(|it| parse(it).ok_or_else(|| Problem::bad_request("`from` must be PARTITION:OFFSET")));
    let (cluster, group) = (&request.console.cluster_queries, groups::name(request)?);
    let page = cluster
        .dead_letters(&request.caller(), group, from.transpose()?)
        .await?;
    let letters = page.letters.iter().map(|letter| {
        json!({
            "partition": letter.partition,
            "offset": Long(letter.offset.0),
            "timestamp": letter.timestamp.0,
            "source_topic": letter.source_topic,
            "source_partition": letter.source_partition,
            "source_offset": Long(letter.source_offset.0),
            "delivery_count": letter.delivery_count,
            "reason": letter.reason,
            "preview": letter.preview,
        })
    });
    let next = page
        .next
        .map(|(partition, offset)| format!("{partition}:{offset}"));
    Ok(json(
        &json!({ "topic": page.topic, "letters": Vec::from_iter(letters), "next": next }),
    ))
}

/// `POST queue/redrive`.
pub(super) async fn redrive(request: &Request<'_>) -> ApiResult {
    let (cluster, group, caller) = (
        &request.console.cluster_queries,
        groups::name(request)?,
        request.caller(),
    );
    let RedriveBody {
        skip_unusable,
        until,
    } = body(request)?;
    let mut redrive = cluster.plan_redrive(&caller, group).await?;
    (redrive.skip_unusable, redrive.until) = (skip_unusable, until);
    let result = match intent(request) {
        Intent::Apply => cluster.redrive(&caller, redrive).await?,
        Intent::ValidateOnly => Redriven::default(),
    };
    Ok(json(&json!({
        "done": intent(request) == Intent::Apply,
        "command": commands::redrive(group, skip_unusable),
        "sent": result.sent,
        "skipped": result.skipped,
        "until": result.until,
    })))
}

/// `GET delays`.
pub(super) async fn delays(request: &Request<'_>) -> ApiResult {
    let (cluster, topic) = (
        &request.console.cluster_queries,
        request.query.value("topic"),
    );
    let (topics, failed) = cluster.delayed_records(&request.caller(), topic).await?;
    let mut topics = Vec::from_iter(topics);
    sort::by_key(&mut topics, |(_, it)| std::cmp::Reverse(it.records));
    let rows = topics
        .iter()
        .take(request.limit()?)
        .map(|(topic, delayed)| {
            json!({
                "topic": topic,
                "records": delayed.records,
                "bytes": delayed.bytes,
                "late_ms": delayed.late_ms,
                "next_due_ms": delayed.next_due.map(|it| it.0),
                "missing_partitions": delayed.missing_partitions,
            })
        });
    let missing = cluster::missing(request.shard, &failed);
    Ok(json(
        &json!({ "total": topics.len(), "topics": Vec::from_iter(rows), "missing": missing }),
    ))
}
