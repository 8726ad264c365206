//! `GET topics/NAME/timeline`: record counts over time.

use millrace_console::responses::{Missing, Timeline};
use millrace_console::time;
use millrace_shard::clock;

use super::problem::Problem;
use super::records::readable_topic;
use super::{ApiResult, Request, cluster, json};

/// Default number of bars.
const DEFAULT_BARS: usize = 60;
const MAX_BARS: usize = 240;

/// Maximum number of partitions included.
const MAX_PARTITIONS: usize = 64;

/// Default time range.
const DEFAULT_RANGE_MS: i64 = 10 * 60_000;

pub(super) async fn respond(request: &Request<'_>, name: &str) -> ApiResult {
    let topic = readable_topic(request, name)?;
    let now = clock::timestamp().0;
    let time_parameter = |name: &str| match request.query.value(name) {
        Some(text) => time::parse(text.trim_start_matches('@'), now).map(Some),
        None => Ok(None),
    };
    let to = time_parameter("to")
        .map_err(Problem::bad_request)?
        .unwrap_or(now);
    let from = time_parameter("from").map_err(Problem::bad_request)?;
    let from = from.unwrap_or(to.saturating_sub(DEFAULT_RANGE_MS));
    let bars: Option<usize> = request.query.number("bars").map_err(Problem::bad_request)?;
    let bars = bars.unwrap_or(DEFAULT_BARS).clamp(1, MAX_BARS);
    let step = to.saturating_sub(from) / i64::try_from(bars).unwrap_or(1);
    if step <= 0 {
        return Err(Problem::bad_request("`from` has to be earlier than `to`"));
    }
    let partition_filter: Option<u32> = request
        .query
        .number("partition")
        .map_err(Problem::bad_request)?;
    let logs = topic.logs().map(|(log, _)| log);
    let logs = logs.filter(|log| {
        partition_filter.is_none_or(|partition_filter| partition_filter == log.partition.0)
    });
    let logs: Vec<_> = logs.collect();
    let omitted = logs.len().saturating_sub(MAX_PARTITIONS);
    let logs = logs.into_iter().take(MAX_PARTITIONS).collect();
    // One more boundary than bars, for the end of the last bar.
    let times: Vec<i64> = (0..)
        .take(bars + 1)
        .map(|bar: i64| from + bar * step)
        .collect();
    let _permit = request.console.read_permit().await?;
    let cluster_queries = &request.console.cluster_queries;
    let (timeline, failed_brokers) = cluster_queries
        .timeline(&request.caller(), logs, &times)
        .await;
    let mut records = vec![0; bars];
    for offsets in timeline {
        for (bar, pair) in records.iter_mut().zip(offsets.windows(2)) {
            *bar += pair[1].saturating_sub(pair[0]);
        }
    }
    let mut missing = cluster::missing(request.shard, &failed_brokers);
    if omitted > 0 {
        missing.push(Missing {
            broker: None,
            address: None,
            partitions: u32::try_from(omitted).ok(),
            why: "too many partitions; select one with partition=".to_owned(),
        });
    }
    Ok(json(&Timeline {
        from_ms: from,
        step_ms: step,
        records,
        missing,
    }))
}
