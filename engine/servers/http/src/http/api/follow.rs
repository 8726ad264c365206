//! `GET topics/NAME/follow`: streams new records as server-sent events.
//!
//! Each poll reads the partitions in turn. A slow read continues in its own task, and a later poll
//! collects it. A partition that cannot be read is retried and is listed in `progress` events.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::or;
use futures_lite::stream::unfold;
use hyper::StatusCode;
use millrace_console::record::{LISTED_BYTES, Record};
use millrace_console::responses::FollowProgress;
use millrace_model::{ErrorCode, LogId, Offset, PartitionId};
use millrace_net::http::Reply;
use millrace_net::task_watch::{Work, named};
use millrace_operations::operations::browse::{Direction, RecordPage, RecordRange, StartPosition};
use millrace_replication::Rejection;
use millrace_runtime::{Class, Task, elapsed, now, sleep, spawn};
use millrace_shard::clock;
use millrace_shard::join::now_or_never;

use super::problem::Problem;
use super::records::{MAX_MERGED_PARTITIONS, PartitionCursor, ReadPlan, cursor, parse_cursor};
use super::search::{CHUNK_BYTES, StreamState, event, open_stream};
use super::{ApiResult, Request};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Time that a poll waits for a read before it continues with the next partition.
const READ_WAIT: Duration = Duration::from_millis(20);

/// Time after which a partition with a pending read is reported as missing.
const SLOW_READ: Duration = Duration::from_secs(5);

const MAX_RECORDS_PER_SECOND: f64 = 50.0;

/// A connection that is idle for a minute is closed.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

type ReadResult = Result<RecordPage, Rejection>;

struct Follow {
    stream: StreamState,
    /// Pending reads and their start times, by the index of their cursor.
    pending: BTreeMap<usize, (Task<ReadResult>, Instant)>,
    reported: FollowProgress,
    is_first: bool,
    /// Whether the request selects no particular partition.
    covers_topic: bool,
    /// Number of records that the rate limit currently allows.
    allowance: f64,
    polled_at: Instant,
    is_finished: bool,
}

pub(super) async fn follow(request: &Request<'_>, name: &str) -> ApiResult {
    let mut plan = match request.http.header("last-event-id") {
        Some(cursor) => {
            parse_cursor(cursor).ok_or_else(|| Problem::bad_request("invalid `Last-Event-ID`"))?
        }
        None => ReadPlan::all_partitions(Direction::Forward, StartPosition::End),
    };
    (plan.direction, plan.others) = (Direction::Forward, Some(StartPosition::End));
    let started_at = clock::timestamp();
    let mut stream = open_stream(request, name, plan).await?;
    // A slow first read must not skip the records that arrive after the response has begun.
    for (partition, ends) in stream.cursors.iter_mut().zip(&stream.ends) {
        if let (StartPosition::End, Some(end)) = (partition.from, ends.last_stable_offset) {
            partition.from = StartPosition::At(Offset(end.0));
        }
    }
    for index in stream.omitted.unavailable.keys() {
        let log = LogId {
            topic: stream.topic,
            partition: PartitionId(*index),
        };
        let from = match stream.plan.start_position(*index) {
            None | Some(StartPosition::End) => StartPosition::Since(started_at),
            Some(from) => from,
        };
        stream.cursors.push(PartitionCursor::new(log, from, 0));
    }
    let follow = Follow {
        stream,
        pending: BTreeMap::new(),
        reported: FollowProgress::default(),
        is_first: true,
        covers_topic: request.query.value("partition").is_none(),
        allowance: MAX_RECORDS_PER_SECOND,
        polled_at: now(),
        is_finished: false,
    };
    let events = unfold(follow, |mut follow| async move {
        let console = Rc::clone(&follow.stream.console);
        let events = console.track_cost(follow.next()).await?;
        Some((events, follow))
    });
    Ok(Reply::streamed("text/event-stream", events))
}

impl Follow {
    /// Waits for new records or the keep-alive interval and returns the resulting events, or
    /// `None` after the last.
    async fn next(&mut self) -> Option<Bytes> {
        const DENIED: [StatusCode; 2] = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN];
        while !self.is_finished {
            // The first poll responds immediately to show that the stream has started.
            let is_first = std::mem::take(&mut self.is_first);
            if !is_first {
                sleep(POLL_INTERVAL).await;
            }
            let polled = self.poll().await;
            let (records, problem) = polled.unwrap_or_else(|it| (Vec::new(), Some(it)));
            let mut events = Vec::from_iter(records.iter().map(|it| event("hit", None, it)));
            if let Some(problem) = problem {
                events.push(event("error", None, &problem.body()));
                let metadata = self.stream.console.shard.metadata();
                let is_deleted = metadata.cluster().topic(self.stream.topic).is_none();
                if is_deleted || DENIED.contains(&problem.status()) {
                    self.is_finished = true;
                    return events.pop();
                }
            }
            let missing = self.stream.omitted.missing();
            let is_due = is_first || elapsed(self.stream.reported_at) >= KEEP_ALIVE_INTERVAL;
            if events.is_empty() && !is_due && missing == self.reported.missing {
                continue;
            }
            (self.stream.reported_at, self.reported.missing) = (now(), missing);
            let resume_cursor = cursor(&self.stream.cursors, &self.stream.plan, Direction::Forward);
            events.push(event("progress", resume_cursor.as_deref(), &self.reported));
            return Some(events.concat().into());
        }
        None
    }

    /// Returns the new records, and an error that has not been reported yet.
    async fn poll(&mut self) -> Result<(Vec<Record>, Option<Problem>), Problem> {
        self.stream.renew()?;
        // Fails once the topic has been deleted.
        self.stream.console.shard.metadata().partition(LogId {
            topic: self.stream.topic,
            partition: PartitionId(0),
        })?;
        if self.covers_topic {
            self.add_new_partitions();
        }
        let (mut records, mut problem) = (Vec::new(), None);
        let refill = elapsed(self.polled_at).as_secs_f64() * MAX_RECORDS_PER_SECOND;
        self.polled_at = now();
        self.allowance = (self.allowance + refill).min(MAX_RECORDS_PER_SECOND);
        let allowed = self.allowance as usize;
        for at in 0..self.stream.cursors.len() {
            let Some(result) = self
                .read(at, allowed.saturating_sub(records.len()).max(1))
                .await
            else {
                continue;
            };
            let partition = &mut self.stream.cursors[at];
            let (index, unavailable) = (
                partition.log.partition.0,
                &mut self.stream.omitted.unavailable,
            );
            match result {
                Ok(page) => {
                    unavailable.remove(&index);
                    self.reported.records += page.next.0.saturating_sub(page.start.0);
                    partition.from = StartPosition::At(page.next);
                    records.extend(page.records);
                }
                Err(rejection) => {
                    if rejection.code == ErrorCode::OffsetOutOfRange {
                        partition.from = StartPosition::End;
                    }
                    if unavailable
                        .get(&index)
                        .is_none_or(|(_, reason)| *reason != rejection.message)
                    {
                        unavailable.insert(index, (None, rejection.message.clone()));
                        problem = Some(rejection.into());
                    }
                }
            }
        }
        // The reads may have returned records that were written after a permission ended.
        self.stream.renew()?;
        records.truncate(allowed);
        self.allowance -= records.len() as f64;
        self.reported.shown += records.len() as u64;
        Ok((records, problem))
    }

    /// Follows the partitions that have been added to the topic, from their first record.
    fn add_new_partitions(&mut self) {
        let stream = &mut self.stream;
        let cluster = stream.console.shard.metadata().cluster();
        let Some(topic) = cluster.topic(stream.topic) else {
            return;
        };
        for index in stream.partition_count..topic.partitions.len() {
            let log = LogId {
                topic: stream.topic,
                partition: PartitionId(index as u32),
            };
            if !stream.query.may_match_in(log.partition.0) {
                continue;
            }
            if stream.cursors.len() < MAX_MERGED_PARTITIONS {
                let cursor = PartitionCursor::new(log, StartPosition::Start, 0);
                stream.cursors.push(cursor);
            } else {
                stream.omitted.over_limit += 1;
            }
        }
        stream.partition_count = topic.partitions.len();
    }

    /// Starts a read of a partition unless one is pending, and returns its result if it is complete.
    async fn read(&mut self, at: usize, max_records: usize) -> Option<ReadResult> {
        let (mut task, started_at) = match self.pending.remove(&at) {
            Some(pending) => pending,
            None => (self.start_read(at, max_records), now()),
        };
        let result = match READ_WAIT.checked_sub(elapsed(started_at)) {
            Some(wait) => {
                let timeout = async {
                    sleep(wait).await;
                    None
                };
                or(async { Some((&mut task).await) }, timeout).await
            }
            None => now_or_never(&mut task),
        };
        if result.is_none() {
            self.pending.insert(at, (task, started_at));
            if elapsed(started_at) >= SLOW_READ {
                let index = self.stream.cursors[at].log.partition.0;
                let entry = self.stream.omitted.unavailable.entry(index);
                entry.or_insert_with(|| (None, "a read has not completed".to_owned()));
            }
        }
        result
    }

    fn start_read(&self, at: usize, max_records: usize) -> Task<ReadResult> {
        let (console, client) = (Rc::clone(&self.stream.console), self.stream.client.clone());
        let PartitionCursor { log, from, .. } = self.stream.cursors[at];
        let requested = RecordRange {
            way: Direction::Forward,
            from,
            since: None,
            query: Arc::clone(&self.stream.query),
            records: max_records,
            bytes: CHUNK_BYTES,
            shown: LISTED_BYTES,
        };
        let read = async move {
            let (queries, caller) = (&console.cluster_queries, client.caller(&console.shard));
            let mut page = console
                .track_cost(queries.read(&caller, log, requested))
                .await?;
            if !page.is_end
                && let Ok(ends) = queries.ends(&caller, log).await
            {
                // Records arrive faster than they can be sent: count and skip the rest.
                page.next = ends.high_watermark;
            }
            Ok(page)
        };
        spawn(Class::CatchUp, named(Work::CatchUp, read))
    }
}
