//! `GET groups` and `GET group`: consumer groups and their lag, worst first.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::StatusCode;
use millrace_console::record::Long;
use millrace_console::responses::{
    Group, GroupDetails, GroupOffset, Groups, Missing, ReadingGroup,
};
use millrace_console::summaries::{self, WorstPartition};
use millrace_console::verdict::{SAMPLES, Sample, Verdict, classify, rates};
use millrace_model::{BrokerId, sort};
use millrace_net::http::Reply;
use millrace_operations::cluster_queries::FailedBroker;
use millrace_operations::operations::progress::{GroupSummary, PartitionProgress};
use millrace_replication::Rejection;
use millrace_runtime::collections::HashMap;
use millrace_shard::clock;
use millrace_shard::shard::pace::{Pace, discard, offload};

use super::problem::Problem;
use super::{ApiResult, Request, cluster, json, queues, transactions};
use crate::http::identity::HttpClient;

/// Maximum age of the cached list of groups.
const MAX_CACHE_AGE: Duration = Duration::from_secs(2);

/// Minimum interval between two stored lag samples of a partition.
const MIN_SAMPLE_INTERVAL_MS: i64 = 1_500;

/// Age at which a lag sample is discarded.
const MAX_SAMPLE_AGE_MS: i64 = 60_000;

/// Maximum number of group partitions for which samples are stored.
const MAX_SAMPLED_PARTITIONS: usize = 5_000;

/// A group, topic and partition.
type Key = (String, String, u32);

/// The console's lag samples and cached list of groups.
#[derive(Default)]
pub(in crate::http) struct GroupCache {
    samples: RefCell<HashMap<Key, VecDeque<Sample>>>,
    /// The time at which outdated samples were last removed.
    swept_ms: Cell<i64>,
    cached: RefCell<Option<CachedGroups>>,
}

/// The list of groups, cached for one client while the ACLs stay the same.
struct CachedGroups {
    client: HttpClient,
    cached_at: Instant,
    groups: Rc<AllGroups>,
}

/// The groups of a cluster, and the brokers that did not report theirs.
pub(super) struct AllGroups {
    pub(super) summaries: Vec<GroupSummary>,
    queues: BTreeMap<String, queues::QueueSummary>,
    pub(super) failed_brokers: Vec<FailedBroker>,
}

impl AllGroups {
    /// Frees the groups off the shard's thread, unless a request still uses them.
    fn discard(self: Rc<Self>) {
        if let Some(Self {
            summaries: readings,
            ..
        }) = Rc::into_inner(self)
        {
            let partitions: usize = readings.iter().map(|it| it.places.len()).sum();
            discard(readings.len() + partitions, readings);
        }
    }
}

impl GroupCache {
    /// Records a lag sample for a group's partition and returns the recent samples.
    fn sample_lag(&self, group: &str, partition: &PartitionProgress, now: i64) -> Vec<Sample> {
        let Some(stable_end) = partition.end else {
            return Vec::new();
        };
        let end = partition.log.map_or(stable_end.0, |log| log.end);
        let has_lag = partition
            .committed
            .is_some_and(|committed| committed.0 < end);
        let sample = Sample {
            at: now,
            committed: partition.committed.map(|offset| offset.0),
            start: partition.log.map_or(0, |log| log.start),
            stable_end: stable_end.0,
            end,
            lag_ms: match has_lag {
                true => partition
                    .next_at
                    .map(|created| now.saturating_sub(created.0).max(0)),
                false => partition.committed.map(|_| 0),
            },
        };
        let mut samples = self.samples.borrow_mut();
        if samples.len() >= MAX_SAMPLED_PARTITIONS
            && (now - self.swept_ms.get()).abs() >= MIN_SAMPLE_INTERVAL_MS
        {
            self.swept_ms.set(now);
            samples.retain(|_, samples| {
                samples
                    .back()
                    .is_some_and(|it| now - it.at < MAX_SAMPLE_AGE_MS)
            });
        }
        let key = (
            group.to_owned(),
            partition.topic.clone(),
            partition.partition,
        );
        if samples.len() >= MAX_SAMPLED_PARTITIONS && !samples.contains_key(&key) {
            return vec![sample];
        }
        let stored = samples.entry(key).or_default();
        stored.retain(|it| now - it.at < MAX_SAMPLE_AGE_MS);
        let mut history: Vec<Sample> = stored.iter().copied().collect();
        if history
            .last()
            .is_none_or(|last| now - last.at >= MIN_SAMPLE_INTERVAL_MS)
        {
            stored.push_back(sample);
            if stored.len() > SAMPLES {
                stored.pop_front();
            }
        } else {
            history.pop();
        }
        history.push(sample);
        history.drain(..history.len().saturating_sub(SAMPLES));
        history
    }
}

/// Returns all groups visible to the user, from the cache if it is fresh.
pub(super) async fn all(request: &Request<'_>) -> Result<Rc<AllGroups>, Rejection> {
    let cache = &request.console.groups;
    if let Some(cached) = &*cache.cached.borrow()
        && cached.client.has_permissions_of(request.client)
        && millrace_runtime::elapsed(cached.cached_at) < MAX_CACHE_AGE
    {
        return Ok(Rc::clone(&cached.groups));
    }
    let groups = request
        .console
        .cluster_queries
        .groups(&request.caller())
        .await?;
    let all_groups = Rc::new(AllGroups {
        queues: queues::summaries(request, &groups.0).await,
        summaries: groups.0,
        failed_brokers: groups.1,
    });
    let outdated = cache.cached.replace(Some(CachedGroups {
        client: request.client.clone(),
        cached_at: millrace_runtime::now(),
        groups: Rc::clone(&all_groups),
    }));
    if let Some(outdated) = outdated {
        outdated.groups.discard();
    }
    Ok(all_groups)
}

/// Returns the groups that consume a topic or have committed offsets for it.
pub(super) async fn of_topic(request: &Request<'_>, topic: &str) -> Result<Vec<String>, Rejection> {
    let all_groups = all(request).await?;
    let (mut names, mut pace) = (Vec::new(), request.shard.pace());
    for summary in &all_groups.summaries {
        let queue = all_groups.queues.get(&summary.group);
        if summary
            .places
            .iter()
            .any(|partition| partition.topic == topic)
            || queue.is_some_and(|it| it.topics.contains(topic))
        {
            names.push(summary.group.clone());
        }
        pace.steps(1 + summary.places.len()).await;
    }
    Ok(names)
}

/// Returns the groups with a committed offset for a partition, and whether each has consumed the
/// record at `offset`.
pub(super) async fn read_by(
    request: &Request<'_>,
    topic: &str,
    partition: u32,
    offset: u64,
) -> Result<Vec<ReadingGroup>, Rejection> {
    let all_groups = all(request).await?;
    let read_by = |summary: &GroupSummary| {
        let mut partitions = summary.places.iter();
        let progress = partitions.find(|it| it.topic == topic && it.partition == partition)?;
        let committed = progress.committed?;
        Some(ReadingGroup {
            group: summary.group.clone(),
            committed: Long(committed.0),
            has_read: committed.0 > offset,
        })
    };
    Ok(request
        .shard
        .pace()
        .filter_map(&all_groups.summaries, read_by)
        .await)
}

/// `GET groups`.
pub(super) async fn list(request: &Request<'_>) -> ApiResult {
    let all_groups = all(request).await?;
    let pattern = request.query.value("match").unwrap_or_default();
    let (pattern, limit) = (pattern.to_lowercase(), request.limit()?);
    let now = clock::timestamp().0;
    let (mut rows, mut pace) = (Vec::new(), request.shard.pace());
    for summary in &all_groups.summaries {
        if pattern.is_empty() || summary.group.to_lowercase().contains(&pattern) {
            let mut row = row(request, summary, now, &mut pace).await;
            if summary.kind == queues::SHARE {
                let counts = all_groups
                    .queues
                    .get(&summary.group)
                    .and_then(|it| it.counts);
                (row.lag, row.verdict) = (
                    counts.map(|it| it.lag()),
                    queues::verdict(counts, summary.size),
                );
            }
            rows.push(row);
        }
        pace.step().await;
    }
    let total = rows.len();
    let after = request.query.value("after").map(str::to_owned);
    let (from, page) = offload(total, move || page(rows, after.as_deref(), limit)).await;
    let last = page.last().filter(|_| from + page.len() < total);
    Ok(json(&Groups {
        total,
        next: last.map(|last| last.group.clone()),
        groups: page,
        missing: cluster::missing(request.shard, &all_groups.failed_brokers),
    }))
}

/// Sorts the rows worst first and returns the page after the group `after`, with the index of its
/// first row.
fn page(mut rows: Vec<Group>, after: Option<&str>, limit: usize) -> (usize, Vec<Group>) {
    let sort_key = |row: &Group| Reverse((row.verdict, row.behind_ms, row.lag));
    sort::by(&mut rows, |a, b| {
        (sort_key(a), &a.group).cmp(&(sort_key(b), &b.group))
    });
    let position = after.and_then(|after| rows.iter().position(|row| row.group == after));
    let from = position.map_or(0, |position| position + 1);
    (from, rows.into_iter().skip(from).take(limit).collect())
}

async fn row(request: &Request<'_>, group: &GroupSummary, now: i64, pace: &mut Pace<'_>) -> Group {
    let sample = |partition| {
        let samples = request
            .console
            .groups
            .sample_lag(&group.group, partition, now);
        (!samples.is_empty()).then_some(samples)
    };
    let samples: Vec<Vec<Sample>> = pace.filter_map(&group.places, sample).await;
    let last = || samples.iter().filter_map(|samples| samples.last());
    let verdicts = samples
        .iter()
        .map(|samples| classify(samples, group.size > 0));
    Group {
        group: group.group.clone(),
        state: group.state.clone(),
        kind: group.kind.clone(),
        protocol: group.protocol.clone(),
        members: group.size,
        lag: last().map(Sample::lag).reduce(|sum, lag| sum + lag),
        unread_partitions: last().filter(|sample| sample.is_unread()).count(),
        behind_ms: last().filter_map(|sample| sample.lag_ms).max(),
        verdict: verdicts.max().unwrap_or(Verdict::Idle),
    }
}

/// Returns the group ID from the query string.
pub(super) fn name<'a>(request: &'a Request<'_>) -> Result<&'a str, Problem> {
    let name = request.query.value("id");
    name.ok_or_else(|| Problem::bad_request("a group id is required: `?id=billing`"))
}

/// `GET group`.
pub(super) async fn describe(request: &Request<'_>) -> ApiResult {
    let name = name(request)?;
    let cluster_queries = &request.console.cluster_queries;
    let (group, coordinator, failed_brokers) =
        cluster_queries.group(&request.caller(), name).await?;
    let now = clock::timestamp().0;
    let sample = |partition| request.console.groups.sample_lag(name, partition, now);
    let samples = request.shard.pace().map(&group.places, sample).await;
    let blocker = |(partition, samples): (&PartitionProgress, &Vec<Sample>)| {
        partition
            .log?
            .producer
            .filter(|_| classify(samples, group.size > 0) == Verdict::Blocked)
    };
    let partitions = group.places.iter().zip(&samples);
    let blockers = request.shard.pace().filter_map(partitions, blocker).await;
    let transactions = transactions::ids_of(request, blockers).await;
    let missing = cluster::missing(request.shard, &failed_brokers);
    let share_offsets = queues::group_offsets(request, &group).await?;
    let items = share_offsets.len() + group.places.len() + group.members.len();
    let text = offload(items, move || {
        let mut described = group_details(group, samples, &transactions, coordinator, missing);
        described.offsets.extend(share_offsets);
        serde_json::to_string(&described).expect("all map keys are strings")
    });
    Ok(Reply::new(StatusCode::OK, "application/json", text.await))
}

/// Builds the description of a group from the recent lag samples of its partitions, worst partition
/// first.
fn group_details(
    group: GroupSummary,
    samples: Vec<Vec<Sample>>,
    transactions: &BTreeMap<i64, String>,
    coordinator: BrokerId,
    missing: Vec<Missing>,
) -> GroupDetails {
    let mut readers: HashMap<(&str, u32), (&str, &str)> = HashMap::default();
    for member in &group.members {
        for (topic, partitions) in &member.partitions {
            for partition in partitions {
                let reader = (member.member.as_str(), member.host.as_str());
                readers.insert((topic, *partition), reader);
            }
        }
    }
    let classified = group.places.iter().zip(samples);
    let classified = classified
        .map(|(progress, samples)| (classify(&samples, group.size > 0), samples, progress));
    let mut classified: Vec<_> = classified.collect();
    sort::by_key(&mut classified, |(verdict, samples, progress)| {
        let lag_ms = samples.last().and_then(|sample| sample.lag_ms);
        (
            Reverse((*verdict, lag_ms)),
            &progress.topic,
            progress.partition,
        )
    });
    let worst = classified
        .first()
        .map(|(verdict, samples, progress)| WorstPartition {
            topic: &progress.topic,
            partition: progress.partition,
            verdict: *verdict,
            lag_ms: samples.last().and_then(|sample| sample.lag_ms),
            rates: rates(samples),
            transaction: progress
                .log
                .and_then(|log| transactions.get(&log.producer?))
                .map(String::as_str),
        });
    let mut sentence = match group.kind == queues::SHARE {
        true => "This is a share group, whose records are acknowledged individually.".to_owned(),
        false => summaries::group(group.size, worst),
    };
    let latest = classified
        .iter()
        .filter_map(|(_, samples, _)| samples.last());
    let unread: Vec<u64> = latest
        .filter(|it| it.is_unread())
        .map(Sample::lag)
        .collect();
    if !unread.is_empty() {
        let records = summaries::pluralize(unread.iter().sum(), "record");
        let partitions = summaries::pluralize(unread.len() as u64, "partition");
        sentence += &format!(" The lag includes {records} in {partitions} not read yet.");
    }
    let offsets = classified.iter().map(|(verdict, samples, progress)| {
        let reader = readers.get(&(progress.topic.as_str(), progress.partition));
        let sample = samples.last();
        GroupOffset {
            topic: progress.topic.clone(),
            partition: progress.partition,
            committed: progress.committed.map(|offset| Long(offset.0)),
            high_watermark: sample.map(|sample| Long(sample.end)),
            lag: sample.map(Sample::lag),
            behind_ms: sample.and_then(|sample| sample.lag_ms),
            verdict: *verdict,
            member: reader.map(|(member, _)| (*member).to_owned()),
            host: reader.map(|(_, host)| (*host).to_owned()),
        }
    });
    let offsets = offsets.collect();
    GroupDetails {
        sentence,
        offsets,
        coordinator: Some(coordinator.0),
        missing,
        group: group.group,
        state: group.state,
        kind: group.kind,
        protocol: group.protocol,
        assignor: group.assignor,
        epoch: group.epoch,
        members: group.members,
    }
}
