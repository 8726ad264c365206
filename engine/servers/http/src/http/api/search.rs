//! `GET topics/NAME/search`: streams matching records as server-sent events.
//!
//! A search reads all partitions backward in step: it always continues with the partition that has
//! the newest unread records. All records newer than some timestamp have therefore been searched,
//! and progress events report that timestamp. If the query has a key, the partitions that producers
//! would choose for it are searched first. A search reads in chunks, yields to producers as a
//! catching-up follower does, and stops when the browser disconnects.
//!
//! The broker does not keep the position of a search: each progress event carries the cursor as its
//! event ID.
//!
//! A stream ends with an `error` event when the client's login or permission to read ends.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::stream::unfold;
use millrace_console::keys::likely_partitions;
use millrace_console::query::Query;
use millrace_console::record::LISTED_BYTES;
use millrace_console::responses::{Progress, ReadableRange, SearchEnd, Undecoded};
use millrace_console::time;
use millrace_model::{Timestamp, TopicId};
use millrace_net::http::Reply;
use millrace_operations::operations::browse::{Direction, RecordRange, StartPosition};
use millrace_shard::budget::Permit;
use millrace_shard::clock;
use serde::Serialize;

use super::problem::Problem;
use super::records::{
    Omitted, OpenPartitions, PartitionCursor, ReadPlan, cursor, open_cursors, parse_cursor, query,
    readable_topic, unstable_offsets,
};
use super::{ApiResult, Request};
use crate::http::console::Console;
use crate::http::identity::HttpClient;

/// Maximum number of matches per search.
const MAX_MATCHES: u64 = 500;

/// Maximum log bytes read per search.
const MAX_BYTES: u64 = 8 << 30;

/// Maximum duration of a search.
const MAX_TIME: Duration = Duration::from_secs(60);

/// Bytes read before yielding to other work.
pub(super) const CHUNK_BYTES: u64 = 2 << 20;

/// Interval between progress events.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// State common to `search` and `follow`.
pub(super) struct StreamState {
    pub(super) console: Rc<Console>,
    pub(super) client: HttpClient,
    pub(super) topic: TopicId,
    /// The topic's number of partitions when cursors were last opened for it.
    pub(super) partition_count: usize,
    pub(super) plan: ReadPlan,
    pub(super) cursors: Vec<PartitionCursor>,
    pub(super) query: Arc<Query>,
    pub(super) omitted: Omitted,
    pub(super) ends: Vec<ReadableRange>,
    pub(super) reported_at: Instant,
    /// The permit that limits the number of concurrent streams.
    _permit: Permit,
}

struct Search {
    stream: StreamState,
    since: Option<Timestamp>,
    started_at: Instant,
    progress: Progress,
    undecoded: Undecoded,
    /// Events waiting to be sent.
    events: VecDeque<Bytes>,
    is_finished: bool,
}

/// Formats a server-sent event. The JSON has no line breaks, so one `data` line suffices.
pub(super) fn event(name: &str, id: Option<&str>, data: &impl Serialize) -> Bytes {
    let data = serde_json::to_string(data).expect("all map keys are strings");
    let id = id.map_or_else(String::new, |id| format!("id: {id}\n"));
    Bytes::from(format!("event: {name}\n{id}data: {data}\n\n"))
}

/// `GET topics/NAME/search`.
pub(super) async fn search(request: &Request<'_>, name: &str) -> ApiResult {
    let since = match request
        .query
        .value("from")
        .map(|from| from.trim_start_matches('@'))
    {
        None | Some("oldest") => None,
        Some(from) => {
            let since = time::parse(from, clock::timestamp().0).map_err(Problem::bad_request)?;
            Some(Timestamp(since))
        }
    };
    // A reconnecting browser sends its last cursor.
    let cursor = request.http.header("last-event-id");
    let cursor = cursor.or_else(|| request.query.value("cursor"));
    let plan = match cursor {
        Some(cursor) => parse_cursor(cursor)
            .ok_or_else(|| Problem::bad_request("`cursor` must come from an earlier search"))?,
        None => ReadPlan::all_partitions(Direction::Back, StartPosition::End),
    };
    let search = Search {
        stream: open_stream(request, name, plan).await?,
        since,
        started_at: millrace_runtime::now(),
        progress: Progress::default(),
        undecoded: Undecoded::default(),
        events: VecDeque::new(),
        is_finished: false,
    };
    let events = unfold(search, |mut search| async move {
        let console = Rc::clone(&search.stream.console);
        let event = console.track_cost(search.next()).await?;
        Some((event, search))
    });
    Ok(Reply::streamed("text/event-stream", events))
}

pub(super) async fn open_stream(
    request: &Request<'_>,
    name: &str,
    mut plan: ReadPlan,
) -> Result<StreamState, Problem> {
    let topic = readable_topic(request, name)?;
    let partition_filter = request
        .query
        .number("partition")
        .map_err(Problem::bad_request)?;
    let query = query(request)?;
    let permit = request.console.stream_permit().await?;
    let OpenPartitions {
        mut cursors,
        ends,
        omitted,
    } = open_cursors(request, &topic, &mut plan, partition_filter, &query).await?;
    if let Some(key) = query.key() {
        let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        let likely = likely_partitions(key.as_bytes(), count);
        for partition in &mut cursors {
            partition.has_priority = likely.contains(&partition.log.partition.0);
        }
    }
    Ok(StreamState {
        console: Rc::clone(request.console),
        client: request.client.clone(),
        topic: topic.id,
        partition_count: topic.partitions.len(),
        plan,
        cursors,
        query,
        omitted,
        ends,
        reported_at: millrace_runtime::now(),
        _permit: permit,
    })
}

impl StreamState {
    pub(super) fn renew(&mut self) -> Result<(), Problem> {
        self.client.renew(&self.console, self.topic)
    }
}

impl Search {
    /// Returns the next event, or `None` after the last.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if self.is_finished && self.events.is_empty() {
                return None;
            }
            if let Err(problem) = self.stream.renew() {
                self.events.clear();
                self.is_finished = true;
                return Some(event("error", None, &problem.body()));
            }
            if let Some(event) = self.events.pop_front() {
                return Some(event);
            }
            self.advance().await;
        }
    }

    /// Reads the next chunk, or ends the search if it is complete or has reached a limit.
    async fn advance(&mut self) {
        let is_timed_out = millrace_runtime::elapsed(self.started_at) >= MAX_TIME;
        let end_reason = match self.next_partition() {
            None => Some("all"),
            Some(_) if self.progress.hits >= MAX_MATCHES => Some("hits"),
            Some(_) if self.progress.bytes >= MAX_BYTES => Some("bytes"),
            Some(_) if is_timed_out => Some("time"),
            Some(_) => None,
        };
        let at = match (end_reason, self.next_partition()) {
            (None, Some(at)) => at,
            (reason, _) => return self.end(reason.unwrap_or("all")),
        };
        let remaining_hits = usize::try_from(MAX_MATCHES - self.progress.hits).unwrap_or(0);
        let stream = &mut self.stream;
        let requested = RecordRange {
            way: Direction::Back,
            from: stream.cursors[at].from,
            since: self.since,
            query: Arc::clone(&stream.query),
            records: remaining_hits,
            bytes: CHUNK_BYTES,
            shown: LISTED_BYTES,
        };
        let shard = &stream.console.shard;
        let caller = stream.client.caller(shard);
        let cluster_queries = &stream.console.cluster_queries;
        let mut page = match cluster_queries
            .read(&caller, stream.cursors[at].log, requested)
            .await
        {
            Ok(page) => page,
            Err(rejection) => {
                self.events
                    .push_back(event("error", None, &Problem::from(rejection).body()));
                self.is_finished = true;
                return;
            }
        };
        self.progress.records += page.looked_at.records;
        self.progress.bytes += page.looked_at.bytes;
        self.undecoded.add(&page.undecoded);
        self.progress.hits += page.records.len() as u64;
        let read = usize::try_from(page.looked_at.bytes).unwrap_or(usize::MAX);
        for hit in std::mem::take(&mut page.records) {
            self.events.push_back(event("hit", None, &hit));
        }
        stream.cursors[at].add_page(page);
        shard.replicas().throttle_reader(read).await;
        // A client that reconnects receives the hits since the last cursor again.
        if !self.events.is_empty()
            || millrace_runtime::elapsed(stream.reported_at) >= PROGRESS_INTERVAL
        {
            stream.reported_at = millrace_runtime::now();
            self.report_progress();
        }
    }

    /// Returns the partition with the newest unread records, preferring those likely to contain the
    /// key.
    fn next_partition(&self) -> Option<usize> {
        let cursors = self.stream.cursors.iter().enumerate();
        let open = cursors.filter(|(_, partition)| !partition.is_end);
        let nearest = open.max_by_key(|(at, partition)| {
            (
                partition.has_priority,
                partition.next_timestamp,
                Reverse(*at),
            )
        });
        nearest.map(|(at, _)| at)
    }

    fn report_progress(&mut self) {
        let cursors = &self.stream.cursors;
        let open = cursors.iter().filter(|partition| !partition.is_end);
        // For a partition not started yet, this is its newest timestamp.
        self.progress.back_to_ms = open.map(|partition| partition.next_timestamp).max();
        let parts: f64 = cursors
            .iter()
            .map(|partition| partition.fraction_read)
            .sum();
        self.progress.part = parts / cursors.len().max(1) as f64;
        let cursor = cursor(cursors, &self.stream.plan, Direction::Back);
        let progress = event("progress", cursor.as_deref(), &self.progress);
        self.events.push_back(progress);
    }

    fn end(&mut self, reason: &'static str) {
        self.report_progress();
        self.is_finished = true;
        let end = SearchEnd {
            why: reason,
            cursor: cursor(&self.stream.cursors, &self.stream.plan, Direction::Back)
                .filter(|_| reason != "all"),
            records: self.progress.records,
            missing: self.stream.omitted.missing(),
            held_back: unstable_offsets(&self.stream.ends),
            undecoded: std::mem::take(&mut self.undecoded),
        };
        self.events.push_back(event("end", None, &end));
    }
}
