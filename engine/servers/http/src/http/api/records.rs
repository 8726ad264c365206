//! `GET topics/NAME/records`: lists records backward from the newest or forward from a position,
//! and returns single records.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use millrace_console::query::Query;
use millrace_console::record::{LISTED_BYTES, Long, OPENED_BYTES, Record};
use millrace_console::responses::{
    Missing, ReadableRange, RecordDetails, Records, ScanTotals, Undecoded,
};
use millrace_console::time;
use millrace_model::{BrokerId, ErrorCode, LogId, Offset, PartitionId, Timestamp};
use millrace_operations::operations::browse::{Direction, RecordPage, RecordRange, StartPosition};
use millrace_operations::operations::{names, topics};
use millrace_replication::Rejection;
use millrace_replication::cluster::{ClusterTopic, Operation};
use millrace_shard::clock;
use millrace_shard::join;

use super::groups::read_by;
use super::problem::Problem;
use super::{ApiResult, Request, json};

/// Maximum number of partitions merged in a forward read. A backward read of more starts with the
/// most recently written.
pub(super) const MAX_MERGED_PARTITIONS: usize = 64;

/// Maximum number of partitions whose logs are opened to read their start and end offsets.
const MAX_OPENED: usize = 512;

/// Minimum number of records read from a partition at a time, unless the request's limit is lower.
const MIN_READ_AHEAD: usize = 8;

/// Maximum log bytes read per request. The last batch may exceed it, and so may the reads that
/// find the first timestamp of each partition in a forward merge.
const MAX_READ: u64 = 16 << 20;

/// Time after which a request starts no further read. Decoding can be slower than reading.
const MAX_TIME: Duration = Duration::from_secs(30);

/// Approximate maximum response size in bytes. The last record may exceed it.
const MAX_RESPONSE_LEN: usize = 2 << 20;

/// Maximum number of partitions whose offsets are queried concurrently.
const MAX_CONCURRENCY: usize = 32;

/// The prefix of a forward cursor.
const FORWARD: char = 'f';

/// The next timestamp of a partition in which a forward merge has found no record. It sorts first.
const UNKNOWN_TIMESTAMP: i64 = i64::MIN;

/// The read state of one partition.
pub(super) struct PartitionCursor {
    pub(super) log: LogId,
    pub(super) from: StartPosition,
    /// Records that have been read but not yet returned.
    pub(super) records: VecDeque<Record>,
    pub(super) is_end: bool,
    is_started: bool,
    /// Whether a search reads this partition before the others.
    pub(super) has_priority: bool,
    /// The approximate timestamp of the next record.
    pub(super) next_timestamp: i64,
    /// The fraction of the partition read so far, from 0 to 1.
    pub(super) fraction_read: f64,
}

/// The start positions and direction of a read.
pub(super) struct ReadPlan {
    pub(super) direction: Direction,
    /// Start positions by partition. Partitions not listed start at `others`.
    start_positions: BTreeMap<u32, StartPosition>,
    /// The next timestamps that the previous page found, which order partitions without a read.
    timestamps: BTreeMap<u32, i64>,
    pub(super) others: Option<StartPosition>,
}

impl ReadPlan {
    pub(super) fn start_position(&self, partition: u32) -> Option<StartPosition> {
        self.start_positions
            .get(&partition)
            .copied()
            .or(self.others)
    }

    /// Starts all partitions from the same position.
    pub(super) const fn all_partitions(direction: Direction, from: StartPosition) -> Self {
        Self {
            direction,
            start_positions: BTreeMap::new(),
            timestamps: BTreeMap::new(),
            others: Some(from),
        }
    }
}

/// Returns a topic whose records the client may read.
pub(super) fn readable_topic(request: &Request<'_>, name: &str) -> Result<ClusterTopic, Problem> {
    let caller = request.caller();
    let topic = topics::describe(request.shard, &caller, name)?;
    names::authorize_topic(request.shard, &caller, Operation::Read, topic.id)?;
    Ok(topic)
}

/// `GET topics/NAME/records`.
pub(super) async fn list(request: &Request<'_>, name: &str) -> ApiResult {
    let topic = readable_topic(request, name)?;
    let mut plan = read_plan(request)?;
    let partition_filter: Option<u32> = request
        .query
        .number("partition")
        .map_err(Problem::bad_request)?;
    let query = query(request)?;
    let limit = request.limit()?;
    let _permit = request.console.read_permit().await?;
    let opened = open_cursors(request, &topic, &mut plan, partition_filter, &query).await?;
    let (missing, mut cursors, ends) = (opened.omitted.missing(), opened.cursors, opened.ends);
    let (cluster_queries, caller) = (&request.console.cluster_queries, request.caller());
    let (mut records, mut scanned) = (Vec::new(), ScanTotals::default());
    let (mut cost, mut undecoded) = (0, Undecoded::default());
    let started_at = millrace_runtime::now();
    while records.len() < limit && cost < MAX_RESPONSE_LEN {
        let Some(at) = next_in_time_order(&cursors, plan.direction) else {
            break;
        };
        if let Some(record) = cursors[at].records.pop_front() {
            cursors[at].next_timestamp = record.timestamp;
            cost += record.estimated_size();
            records.push(record);
            continue;
        }
        let remaining_bytes = MAX_READ.saturating_sub(scanned.bytes);
        // The first page would be empty without a read of each partition.
        let is_required = !cursors[at].is_started && cursors[at].timestamp() == UNKNOWN_TIMESTAMP;
        if (remaining_bytes == 0 && !is_required)
            || millrace_runtime::elapsed(started_at) >= MAX_TIME
        {
            break;
        }
        let requested = RecordRange {
            way: plan.direction,
            from: cursors[at].from,
            since: None,
            query: Arc::clone(&query),
            records: (2 * limit / cursors.len()).max(MIN_READ_AHEAD).min(limit),
            bytes: remaining_bytes.clamp(1, MAX_READ / cursors.len() as u64),
            shown: LISTED_BYTES,
        };
        let mut page = cluster_queries
            .read(&caller, cursors[at].log, requested)
            .await?;
        scanned.records += page.looked_at.records;
        scanned.bytes += page.looked_at.bytes;
        undecoded.add(&page.undecoded);
        // A skipped record with a late timestamp must not postpone the matches that follow it.
        page.reached = page.reached.filter(|_| plan.direction == Direction::Back);
        cursors[at].add_page(page);
    }
    let started = cursors.iter().filter(|it| it.is_started);
    plan.timestamps
        .extend(started.map(|it| (it.log.partition.0, it.timestamp())));
    Ok(json(&Records {
        records,
        next: cursor(&cursors, &plan, plan.direction),
        looked_at: scanned,
        undecoded,
        held_back: unstable_offsets(&ends),
        ends,
        isolation: "read_committed",
        missing,
    }))
}

/// Returns the number of offsets that cannot be read because of open transactions.
pub(super) fn unstable_offsets(ends: &[ReadableRange]) -> u64 {
    let unstable_count = |ends: &ReadableRange| {
        ends.high_watermark
            .0
            .checked_sub(ends.last_stable_offset?.0)
    };
    ends.iter().filter_map(unstable_count).sum()
}

impl PartitionCursor {
    pub(super) const fn new(log: LogId, from: StartPosition, next_timestamp: i64) -> Self {
        Self {
            log,
            from,
            records: VecDeque::new(),
            is_end: false,
            is_started: false,
            has_priority: false,
            next_timestamp,
            fraction_read: 0.0,
        }
    }

    /// Returns the timestamp of the next record, which is approximate unless it is buffered.
    fn timestamp(&self) -> i64 {
        self.records
            .front()
            .map_or(self.next_timestamp, |it| it.timestamp)
    }

    pub(super) fn add_page(&mut self, page: RecordPage) {
        self.from = StartPosition::At(page.next);
        self.is_end = page.is_end;
        self.is_started = true;
        self.records = page.records;
        self.next_timestamp = page
            .reached
            .map_or(self.next_timestamp, |reached| reached.0);
        let total = page.start.0.saturating_sub(page.floor.0) as f64;
        let remaining = page.next.0.saturating_sub(page.floor.0) as f64;
        self.fraction_read = match self.is_end || total == 0.0 {
            true => 1.0,
            // Each read covers a fraction of what remained.
            false => 1.0 - (1.0 - self.fraction_read) * remaining / total,
        };
    }

    /// Returns the position from which to resume after the records returned so far.
    fn resume_position(&self, direction: Direction) -> StartPosition {
        let next = self.records.front().map(|next| Offset(next.offset.0));
        match (next, direction) {
            (Some(next), Direction::Forward) => StartPosition::At(next),
            (Some(next), Direction::Back) => StartPosition::At(next.plus(1)),
            (None, _) => self.from,
        }
    }
}

/// Returns the index of the partition that holds the next record in time order.
fn next_in_time_order(cursors: &[PartitionCursor], direction: Direction) -> Option<usize> {
    let waiting = cursors.iter().enumerate();
    let waiting = waiting.filter(|(_, cursor)| !cursor.records.is_empty() || !cursor.is_end);
    let found = match direction {
        Direction::Forward => waiting.min_by_key(|(_, cursor)| cursor.timestamp()),
        Direction::Back => waiting.max_by_key(|(_, cursor)| cursor.timestamp()),
    };
    found.map(|(at, _)| at)
}

/// The partitions that a request selects.
pub(super) struct OpenPartitions {
    pub(super) cursors: Vec<PartitionCursor>,
    pub(super) ends: Vec<ReadableRange>,
    pub(super) omitted: Omitted,
}

/// The selected partitions that are not being read.
pub(super) struct Omitted {
    /// The leader and the error of each unavailable partition.
    pub(super) unavailable: BTreeMap<u32, (Option<BrokerId>, String)>,
    pub(super) over_limit: usize,
}

impl Omitted {
    pub(super) fn missing(&self) -> Vec<Missing> {
        let mut counts = BTreeMap::new();
        for (broker, reason) in self.unavailable.values() {
            *counts.entry((*broker, reason.as_str())).or_default() += 1;
        }
        let reason = "too many partitions to read at once; select one with partition=";
        let over_limit = (self.over_limit > 0).then_some(((None, reason), self.over_limit));
        let counts = counts.into_iter().chain(over_limit);
        let missing = counts.map(|((broker, reason), partitions)| Missing {
            broker: broker.map(|broker| broker.0),
            address: None,
            partitions: u32::try_from(partitions).ok(),
            why: reason.to_owned(),
        });
        missing.collect()
    }
}

/// Opens the selected partitions. Lists unavailable ones in `plan`, so that cursors keep their
/// positions.
pub(super) async fn open_cursors(
    request: &Request<'_>,
    topic: &ClusterTopic,
    plan: &mut ReadPlan,
    partition_filter: Option<u32>,
    query: &Query,
) -> Result<OpenPartitions, Problem> {
    if let Some(partition_filter) = partition_filter
        && partition_filter as usize >= topic.partitions.len()
    {
        let message = format!("`{}` has {} partitions", topic.name, topic.partitions.len());
        let code = ErrorCode::UnknownTopicOrPartition;
        return Err(Problem::new(StatusCode::NOT_FOUND, code, message));
    }
    let is_selected = |log: &LogId| {
        partition_filter.is_none_or(|partition_filter| partition_filter == log.partition.0)
            && query.may_match_in(log.partition.0)
            && plan.start_position(log.partition.0).is_some()
    };
    let requested: Vec<_> = topic.logs().filter(|(log, _)| is_selected(log)).collect();
    let limit = match plan.direction {
        Direction::Forward => MAX_MERGED_PARTITIONS,
        Direction::Back => MAX_OPENED,
    };
    let over_limit = requested.len().saturating_sub(limit);
    let (cluster_queries, caller) = (&request.console.cluster_queries, request.caller());
    let calls = requested.iter().take(MAX_OPENED).map(|(log, partition)| {
        let (leader, caller) = (partition.leader.or(partition.last_leader), &caller);
        async move { (*log, leader, cluster_queries.ends(caller, *log).await) }
    });
    let (mut cursors, mut ends, mut unavailable) = (Vec::new(), Vec::new(), BTreeMap::new());
    for (log, leader, offsets) in join::all(calls, MAX_CONCURRENCY).await {
        let index = log.partition.0;
        let from = plan
            .start_position(index)
            .expect("partitions without a position were filtered out");
        let is_over_limit = cursors.len() + unavailable.len() == limit;
        let offsets = match offsets {
            Ok(offsets) => offsets,
            Err(_) if is_over_limit => continue,
            Err(rejection) => {
                unavailable.insert(index, (leader, rejection.message));
                plan.start_positions.insert(index, from);
                continue;
            }
        };
        ends.push(ReadableRange {
            partition: log.partition.0,
            log_start: Long(offsets.log_start.0),
            high_watermark: Long(offsets.high_watermark.0),
            last_stable_offset: offsets.last_stable.map(|offset| Long(offset.0)),
        });
        if is_over_limit {
            continue;
        }
        let next_timestamp = match (plan.timestamps.get(&index), plan.direction) {
            (Some(timestamp), _) => *timestamp,
            (None, Direction::Forward) => UNKNOWN_TIMESTAMP,
            (None, Direction::Back) => offsets.latest.0,
        };
        let mut partition = PartitionCursor::new(log, from, next_timestamp);
        if let (Direction::Back, StartPosition::At(offset)) = (plan.direction, from)
            && offset <= offsets.log_start
        {
            (partition.is_end, partition.fraction_read) = (true, 1.0);
        }
        cursors.push(partition);
    }
    let omitted = Omitted {
        unavailable,
        over_limit,
    };
    Ok(OpenPartitions {
        cursors,
        ends,
        omitted,
    })
}

pub(super) fn query(request: &Request<'_>) -> Result<Arc<Query>, Problem> {
    let query = Query::parse(request.query.value("q").unwrap_or_default());
    query.map(Arc::new).map_err(|error| {
        Problem::bad_request(format!("character {}: {}", error.at + 1, error.message))
    })
}

fn read_plan(request: &Request<'_>) -> Result<ReadPlan, Problem> {
    if let Some(cursor) = request.query.value("cursor") {
        return parse_cursor(cursor).ok_or_else(|| {
            Problem::bad_request("`cursor` must be the `next` value of an earlier response")
        });
    }
    match request.query.value("from").unwrap_or("newest") {
        "newest" => Ok(ReadPlan::all_partitions(
            Direction::Back,
            StartPosition::End,
        )),
        "oldest" => Ok(ReadPlan::all_partitions(
            Direction::Forward,
            StartPosition::Start,
        )),
        from => match (from.strip_prefix('@'), from.split_once(':')) {
            (Some(text), _) => {
                let time = time::parse(text, clock::timestamp().0).map_err(Problem::bad_request)?;
                let since = StartPosition::Since(Timestamp(time));
                Ok(ReadPlan::all_partitions(Direction::Forward, since))
            }
            (None, Some(position)) => match (position.0.parse(), position.1.parse()) {
                (Ok(partition), Ok(offset)) => Ok(ReadPlan {
                    direction: Direction::Forward,
                    start_positions: [(partition, StartPosition::At(Offset(offset)))].into(),
                    timestamps: BTreeMap::new(),
                    others: None,
                }),
                _ => Err(unknown_position(from)),
            },
            _ => Err(unknown_position(from)),
        },
    }
}

fn unknown_position(from: &str) -> Problem {
    Problem::bad_request(format!(
        "`from` must be newest, oldest, @TIME or PARTITION:OFFSET, not `{from}`"
    ))
}

/// Parses a cursor written by [`cursor`].
pub(super) fn parse_cursor(text: &str) -> Option<ReadPlan> {
    let (direction, text) = match text.strip_prefix(FORWARD) {
        Some(text) => (Direction::Forward, text),
        None => (Direction::Back, text),
    };
    let (text, others) = match text.strip_suffix('*') {
        Some(text) => (text.trim_end_matches(','), Some(StartPosition::End)),
        None => (text, None),
    };
    let (mut start_positions, mut timestamps) = (BTreeMap::new(), BTreeMap::new());
    let mut timestamp = 0_i64;
    for entry in text.split(',').filter(|entry| !entry.is_empty()) {
        let mut fields = entry.splitn(3, ':');
        let (partition, position) = (fields.next()?.parse().ok()?, fields.next()?);
        let position = match (position, position.strip_prefix('@')) {
            ("oldest", _) => StartPosition::Start,
            ("newest", _) => StartPosition::End,
            (_, Some(time)) => StartPosition::Since(Timestamp(time.parse().ok()?)),
            (offset, None) => StartPosition::At(Offset(offset.parse().ok()?)),
        };
        start_positions.insert(partition, position);
        if let Some(delta) = fields.next() {
            timestamp = timestamp.wrapping_add(delta.parse().ok()?);
            timestamps.insert(partition, timestamp);
        }
    }
    Some(ReadPlan {
        direction,
        start_positions,
        timestamps,
        others,
    })
}

/// Returns the cursor from which to resume, such as `0:17,3:91204117`. An optional third field is
/// the partition's next timestamp minus the previous one in the cursor. A trailing `*` covers
/// partitions not started yet. Returns `None` if no available partition has further records.
pub(super) fn cursor(
    cursors: &[PartitionCursor],
    plan: &ReadPlan,
    direction: Direction,
) -> Option<String> {
    if cursors
        .iter()
        .all(|partition| partition.is_end && partition.records.is_empty())
    {
        return None;
    }
    // Unavailable partitions keep their positions.
    let mut positions = plan.start_positions.clone();
    for partition in cursors {
        let index = partition.log.partition.0;
        let is_exhausted = partition.is_end && partition.records.is_empty();
        // A partition read back to its start must stay listed, or it would be read again from the
        // end.
        match partition.resume_position(direction) {
            StartPosition::End => positions.remove(&index),
            _ if is_exhausted && direction == Direction::Forward => positions.remove(&index),
            position => positions.insert(index, position),
        };
    }
    let mut previous = 0_i64;
    let mut entries = Vec::from_iter(positions.iter().map(|(index, position)| match position {
        StartPosition::Start => format!("{index}:oldest"),
        StartPosition::End => format!("{index}:newest"),
        StartPosition::Since(time) => format!("{index}:@{}", time.0),
        StartPosition::At(offset) => match plan.timestamps.get(index) {
            Some(timestamp) => {
                let delta = timestamp.wrapping_sub(std::mem::replace(&mut previous, *timestamp));
                format!("{index}:{offset}:{delta}")
            }
            None => format!("{index}:{offset}"),
        },
    }));
    if cursors.iter().any(|it| it.from == StartPosition::End) {
        entries.push("*".to_owned());
    }
    let entries = entries.join(",");
    Some(match direction {
        Direction::Forward => format!("{FORWARD}{entries}"),
        Direction::Back => entries,
    })
}

/// Resolves the topic, partition and offset of a request path to a log and an offset.
pub(super) fn resolve_position(
    request: &Request<'_>,
    name: &str,
    partition: &str,
    offset: &str,
) -> Result<(LogId, Offset), Problem> {
    let topic = readable_topic(request, name)?;
    let number = |text: &str| text.parse::<u64>().ok();
    let (Some(partition), Some(offset)) = (number(partition), number(offset)) else {
        return Err(Problem::bad_request(
            "the partition and the offset must be numbers",
        ));
    };
    let count = topic.partitions.len() as u64;
    let partition = u32::try_from(partition)
        .ok()
        .filter(|it| u64::from(*it) < count);
    let Some(partition) = partition else {
        let message = format!("`{name}` has {count} partitions");
        let code = ErrorCode::UnknownTopicOrPartition;
        return Err(Problem::new(StatusCode::NOT_FOUND, code, message));
    };
    let log = LogId {
        topic: topic.id,
        partition: PartitionId(partition),
    };
    Ok((log, Offset(offset)))
}

/// Returns the first record from a position in the given direction.
pub(super) async fn next_record(
    request: &Request<'_>,
    log: LogId,
    direction: Direction,
    from: StartPosition,
    max_shown_bytes: usize,
) -> Result<Option<Record>, Rejection> {
    let requested = RecordRange {
        way: direction,
        from,
        since: None,
        query: Arc::default(),
        records: 1,
        bytes: MAX_READ,
        shown: max_shown_bytes,
    };
    let cluster_queries = &request.console.cluster_queries;
    let page = cluster_queries
        .read(&request.caller(), log, requested)
        .await?;
    Ok(page.records.into_iter().next())
}

/// `GET topics/NAME/records/P/OFFSET`.
pub(super) async fn describe(
    request: &Request<'_>,
    name: &str,
    partition: &str,
    offset: &str,
) -> ApiResult {
    let (log, offset) = resolve_position(request, name, partition, offset)?;
    let _permit = request.console.read_permit().await?;
    let found = next_record(
        request,
        log,
        Direction::Forward,
        StartPosition::At(offset),
        OPENED_BYTES,
    )
    .await?;
    let Some(record) = found.filter(|record| record.offset.0 == offset.0) else {
        let message = format!(
            "there is no record at offset {offset} of partition {}",
            log.partition
        );
        return Err(Rejection::new(ErrorCode::OffsetOutOfRange, message).into());
    };
    let previous = next_record(request, log, Direction::Back, StartPosition::At(offset), 0).await?;
    let next = next_record(
        request,
        log,
        Direction::Forward,
        StartPosition::At(offset.plus(1)),
        0,
    )
    .await?;
    Ok(json(&RecordDetails {
        record,
        previous: previous.map(|it| it.offset),
        next: next.map(|it| it.offset),
        read_by: read_by(request, name, log.partition.0, offset.0).await?,
    }))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn a_cursor_keeps_the_positions_of_unavailable_partitions() {
        let log = LogId {
            topic: millrace_model::TopicId([1; 16]),
            partition: PartitionId(0),
        };
        let available = PartitionCursor::new(log, StartPosition::End, 0);
        for text in ["3:17:900,4:newest,5:2:-7,*", "f3:17,4:oldest,5:@9,*"] {
            let plan = parse_cursor(text).unwrap();
            let next = cursor(std::slice::from_ref(&available), &plan, plan.direction);
            assert_eq!(next.unwrap(), text);
        }
    }

    #[test]
    fn a_pagination_cursor_round_trips() {
        let plan = parse_cursor("3:91204117,0:17,*").unwrap();
        assert_eq!(
            plan.start_positions,
            [(3, Offset(91_204_117)), (0, Offset(17))]
                .map(|(index, offset)| (index, StartPosition::At(offset)))
                .into()
        );
        assert!(plan.direction == Direction::Back && plan.others == Some(StartPosition::End));
        let plan = parse_cursor("f0:17").unwrap();
        assert!(plan.direction == Direction::Forward && plan.others.is_none());
        for invalid in ["3", "a:1", "1:b", "f1:2;", "1:2:", "1:2:3:4"] {
            assert!(parse_cursor(invalid).is_none(), "{invalid}");
        }
    }
}
