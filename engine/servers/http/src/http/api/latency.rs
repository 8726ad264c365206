//! `GET latency`, `history`, `slow`, `cores` and `connections`: batch latency and CPU usage.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::zip;
use hyper::StatusCode;
use millrace_console::responses::{
    Core, CoresResponse, LagHistory, Latency, LatencyBaseline, StageLatency,
};
use millrace_console::summaries;
use millrace_latency::{Document, ShardDocument, ShardTime, Stage, StageCounts};
use millrace_model::{BrokerId, ErrorCode, sort};
use millrace_net::http::Reply;
use millrace_operations::cluster_queries::FailedBroker;
use millrace_operations::observe::PageError;
use millrace_operations::operations::topics;
use millrace_replication::cluster::Operation;
use millrace_runtime::sleep;
use millrace_security::rules::Resource;
use millrace_shard::join;
use millrace_shard::shard::pace::offload;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::problem::Problem;
use super::{ApiResult, Request, cluster, json};
use crate::http::console::Console;

/// Time that the first request waits to obtain a second sample to compare with.
const FIRST_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of brokers queried concurrently.
const MAX_CONCURRENCY: usize = 32;

/// The window over which CPU usage is measured.
const CPU_WINDOW: Duration = Duration::from_secs(2);

/// The shortest latency window, computed from the console's samples. Brokers maintain the longer
/// ones.
const TEN_SECONDS: Duration = Duration::from_secs(10);

/// Requires the Describe permission on the cluster.
fn authorize(request: &Request<'_>) -> Result<(), Problem> {
    let caller = request.caller();
    caller.authorize(Operation::Describe, Resource::CLUSTER)?;
    Ok(())
}

/// Fetches the diagnostic page at `path` from the broker in the `broker` parameter, or else from
/// all brokers.
async fn fetch_pages<T: DeserializeOwned>(
    request: &Request<'_>,
    path: &str,
) -> Result<(BTreeMap<BrokerId, T>, Vec<FailedBroker>), Problem> {
    let (local_id, cluster_queries) = (request.shard.broker(), &request.console.cluster_queries);
    let selected = selected_brokers(request)?;
    let requested = |broker: &BrokerId| selected.contains(broker);
    let others = cluster_queries
        .other_brokers()
        .into_iter()
        .filter(requested);
    let calls = others
        .map(|broker| async move { (broker, cluster_queries.read_status(broker, path).await) });
    let local = async {
        match requested(&local_id) {
            true => Some(cluster_queries.page(path, &|_| true).await),
            false => None,
        }
    };
    // Some pages take a second to produce, so fetch them concurrently.
    let (responses, local) = zip(join::all(calls, MAX_CONCURRENCY), local).await;
    let (mut by_broker, mut failed_brokers) = (BTreeMap::new(), Vec::new());
    for (broker, responses) in responses {
        let responses = responses.map_err(|rejection| rejection.message);
        match responses.and_then(|text| serde_json::from_str(&text).map_err(|it| it.to_string())) {
            Ok(responses) => drop(by_broker.insert(broker, responses)),
            Err(reason) => failed_brokers.push(FailedBroker {
                broker,
                reason,
                is_unavailable: false,
            }),
        }
    }
    if let Some(responses) = local {
        let text = responses.map(|page| page.text).map_err(problem)?;
        let responses = serde_json::from_str(&text).expect("the broker can parse its own output");
        by_broker.insert(local_id, responses);
    }
    Ok((by_broker, failed_brokers))
}

fn problem(error: PageError) -> Problem {
    let message = error.to_string();
    let (status, code) = match error {
        PageError::Shard(rejection) => return rejection.into(),
        PageError::Peer(_) => (
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::BrokerNotAvailable,
        ),
        PageError::Query(_) => (StatusCode::BAD_REQUEST, ErrorCode::InvalidRequest),
        PageError::Busy(_) => (
            StatusCode::TOO_MANY_REQUESTS,
            ErrorCode::ThrottlingQuotaExceeded,
        ),
        PageError::Missing(_) | PageError::Path(_) => {
            (StatusCode::NOT_FOUND, ErrorCode::UnknownTopicOrPartition)
        }
    };
    Problem::new(status, code, message)
}

/// Returns the broker in the `broker` parameter, or else all brokers.
fn selected_brokers(request: &Request<'_>) -> Result<Vec<BrokerId>, Problem> {
    let mut brokers = request.console.cluster_queries.other_brokers();
    brokers.push(request.shard.broker());
    match request
        .query
        .number("broker")
        .map_err(Problem::bad_request)?
    {
        None => Ok(brokers),
        Some(id) if brokers.contains(&BrokerId(id)) => Ok(vec![BrokerId(id)]),
        Some(id) => {
            let message = format!("there is no broker {id}");
            let code = ErrorCode::BrokerNotAvailable;
            Err(Problem::new(StatusCode::NOT_FOUND, code, message))
        }
    }
}

/// Fetches the latency document of each selected broker.
async fn documents(
    request: &Request<'_>,
    query: &str,
) -> Result<(BTreeMap<BrokerId, Document>, Vec<FailedBroker>), Problem> {
    let queries = &request.console.cluster_queries;
    let calls = selected_brokers(request)?
        .into_iter()
        .map(|broker| async move {
            (
                broker,
                queries
                    .latencies(&format!("{query}&brokers={broker}"))
                    .await,
            )
        });
    let (mut by_broker, mut failed_brokers) = (BTreeMap::new(), Vec::new());
    for (broker, response) in join::all(calls, MAX_CONCURRENCY).await {
        match response {
            Ok(document) => drop(by_broker.insert(broker, document)),
            Err(PageError::Peer(reason)) => failed_brokers.push(FailedBroker {
                broker,
                reason,
                is_unavailable: false,
            }),
            Err(error) => return Err(problem(error)),
        }
    }
    Ok((by_broker, failed_brokers))
}

/// Fetches the latency documents of the selected brokers and merges them.
async fn document(
    request: &Request<'_>,
    query: &str,
) -> Result<(Document, Vec<FailedBroker>), Problem> {
    let (responses, failed_brokers) = documents(request, query).await?;
    Ok((sum(responses).await, failed_brokers))
}

async fn sum(documents: BTreeMap<BrokerId, Document>) -> Document {
    let items = documents.values().map(Document::buckets).sum();
    let merge = move || {
        let mut sum = Document::default();
        documents.values().for_each(|document| sum.merge(document));
        sum
    };
    offload(items, merge).await
}

/// `GET slow` and `GET connections`: merges the lists of all brokers and adds the broker ID to each
/// row.
pub(super) async fn merge_from_brokers(request: &Request<'_>, path: &str, list: &str) -> ApiResult {
    authorize(request)?;
    let (responses, failed_brokers) = fetch_pages::<Map<String, Value>>(request, path).await?;
    let (mut merged, mut rows) = (Map::new(), Vec::new());
    for (broker, mut responses) in responses {
        if let Some(Value::Array(broker_rows)) = responses.remove(list) {
            rows.extend(broker_rows.into_iter().map(|mut row| {
                if let Some(peer) = row.get("broker").filter(|_| list == "connections").cloned() {
                    row["peer_broker"] = peer;
                }
                row["broker"] = broker.0.into();
                row
            }));
        }
        let total = |object: &Map<_, Value>| object.get("total").and_then(Value::as_u64);
        if let (Some(before), Some(additional)) = (total(&merged), total(&responses)) {
            responses.insert("total".to_owned(), (before + additional).into());
        }
        merged.extend(responses);
    }
    let caller = request.caller();
    let may_describe = |topic: &str| caller.can(Operation::Describe, Resource::topic(topic));
    let visible = |row: Value| {
        row["topic"]
            .as_str()
            .is_none_or(may_describe)
            .then_some(row)
    };
    let mut rows = request.shard.pace().filter_map(rows, visible).await;
    // Order slow batches by latency across all brokers.
    let total_us = |row: &Value| row["total_us"].as_f64().unwrap_or(0.0);
    sort::by(&mut rows, |one, other| {
        total_us(other).total_cmp(&total_us(one))
    });
    // Each broker has named only itself.
    merged.remove("brokers");
    merged.insert(list.to_owned(), rows.into());
    let missing = cluster::missing(request.shard, &failed_brokers);
    if !missing.is_empty() {
        let missing = serde_json::to_value(missing).expect("all map keys are strings");
        merged.insert("missing".to_owned(), missing);
    }
    Ok(json(&merged))
}

/// Returns each broker's activity over the last `window`, or since the oldest sample. Waits for a
/// second sample if there is no earlier one.
async fn recent_activity(
    request: &Request<'_>,
    window: Duration,
) -> Result<(BTreeMap<BrokerId, Document>, Vec<FailedBroker>), Problem> {
    let console: &Console = request.console;
    loop {
        let (now, mut failed_brokers) = documents(request, "format=json&per=shard").await?;
        if now.is_empty() {
            return Ok((now, failed_brokers));
        }
        let (now, at) = (Rc::new(now), millrace_runtime::now());
        let samples = match request.query.has("broker") {
            true => &console.broker_documents,
            false => &console.documents,
        };
        if let Some((_, earlier)) = samples.compare(at, window, Rc::clone(&now)) {
            let (mut activity, mut pace) = (BTreeMap::new(), request.shard.pace());
            for (id, now) in now.iter() {
                match earlier.get(id).filter(|earlier| now.continues(earlier)) {
                    Some(earlier) => drop(activity.insert(*id, now.since(earlier))),
                    None => failed_brokers.push(FailedBroker {
                        broker: *id,
                        reason: format!("broker {id} has no earlier sample to compare with"),
                        is_unavailable: false,
                    }),
                }
                pace.steps(now.buckets()).await;
            }
            if !activity.is_empty() {
                return Ok((activity, failed_brokers));
            }
        }
        sleep(FIRST_SAMPLE_INTERVAL).await;
    }
}

/// `GET latency`.
pub(super) async fn latency(request: &Request<'_>) -> ApiResult {
    authorize(request)?;
    let mut window = request.query.value("window").unwrap_or("1m");
    let topic = request.query.value("topic");
    if let Some(topic) = topic {
        // A topic's histograms have no other window.
        window = "start";
        topics::describe(request.shard, &request.caller(), topic)?;
    }
    let (now, failed_brokers) = match (window, topic) {
        (_, Some(topic)) => document(request, &format!("format=json&topic={topic}")).await?,
        ("10s", None) => {
            let (activity, failed_brokers) = recent_activity(request, TEN_SECONDS).await?;
            (sum(activity).await, failed_brokers)
        }
        ("start" | "1m" | "5m" | "10m", None) => {
            document(request, &format!("format=json&window={window}")).await?
        }
        (other, None) => {
            let message = format!("`window` must be start, 10m, 5m, 1m or 10s, not `{other}`");
            return Err(Problem::bad_request(message));
        }
    };
    let before = match window == "start" {
        true => None,
        false => Some(document(request, "format=json").await?.0),
    };
    let (window, missing) = (
        window.to_owned(),
        cluster::missing(request.shard, &failed_brokers),
    );
    let items = before.iter().chain([&now]).map(Document::buckets).sum();
    let encode = move || {
        let compared = before.as_ref().map(|before| ("since the start", before));
        let requests = now.request_rows().into_iter();
        serde_json::to_string(&Latency {
            window,
            seconds: now.seconds,
            sentence: summaries::latency(&now, compared),
            total_p50_us: now.median_us(),
            total: now
                .stages
                .iter()
                .find(|it| is_total(it))
                .and_then(stage_latency),
            breakdown: now.breakdown.bands(),
            requests: requests
                .map(|(api, it)| (api.to_owned(), it.summary()))
                .collect(),
            brokers: now.brokers.covered.clone(),
            stages: stages(&now),
            before: before.as_ref().map(|before| LatencyBaseline {
                sentence: summaries::latency(before, None),
                stages: stages(before),
            }),
            missing,
        })
    };
    Ok(encoded(offload(items, encode).await))
}

fn encoded(json: serde_json::Result<String>) -> Reply {
    let text = json.expect("all map keys are strings or numbers");
    Reply::new(StatusCode::OK, "application/json", text)
}

fn is_total(counts: &StageCounts) -> bool {
    counts.stage == Stage::Total.name()
}

fn stages(document: &Document) -> Vec<StageLatency> {
    let parts = document.stages.iter().filter(|it| !is_total(it));
    parts.filter_map(stage_latency).collect()
}

fn stage_latency(counts: &StageCounts) -> Option<StageLatency> {
    let us = |quantile| counts.latency.quantile(quantile) as f64 / 1e3;
    (!counts.latency.is_empty()).then(|| StageLatency {
        stage: counts.stage.clone(),
        words: Stage::from_name(&counts.stage).map_or("", summaries::describe_stage),
        count: counts.latency.count(),
        p10_us: us(0.1),
        p50_us: us(0.5),
        p90_us: us(0.9),
        p99_us: us(0.99),
        max_us: counts.latency.max_nanos() as f64 / 1e3,
        counts: counts.latency.counts.clone(),
    })
}

/// `GET history`.
pub(super) async fn history(request: &Request<'_>) -> ApiResult {
    authorize(request)?;
    let name = request.query.value("stage").unwrap_or(Stage::Total.name());
    let stage = Stage::from_name(name)
        .ok_or_else(|| Problem::bad_request(format!("there is no stage `{name}`")))?;
    let brokers = match selected_brokers(request)?.as_slice() {
        [single] => single.to_string(),
        _ => "all".to_owned(),
    };
    let mut path = format!("/history?stage={}&brokers={brokers}", stage.name());
    if let Some(topic) = request.query.value("topic") {
        topics::describe(request.shard, &request.caller(), topic)?;
        path += &format!("&topic={topic}");
    }
    let page = request.console.cluster_queries.page(&path, &|_| true).await;
    let page = page.map_err(problem)?;
    Ok(Reply::new(StatusCode::OK, page.content_type, page.text))
}

/// `GET history/lag`.
pub(super) async fn lag(request: &Request<'_>) -> ApiResult {
    authorize(request)?;
    let queries = &request.console.cluster_queries;
    let (groups, failed_brokers) = queries.lag_history(&request.caller()).await?;
    let missing = cluster::missing(request.shard, &failed_brokers);
    let items = groups.values().map(BTreeMap::len).sum();
    let encode = move || serde_json::to_string(&LagHistory { groups, missing });
    Ok(encoded(offload(items, encode).await))
}

/// `GET cores`.
pub(super) async fn cores(request: &Request<'_>) -> ApiResult {
    authorize(request)?;
    let (activity, failed_brokers) = recent_activity(request, CPU_WINDOW).await?;
    let cores = activity.iter().flat_map(|(broker, activity)| {
        let shards = activity.shards.iter();
        shards.map(|shard| core(*broker, shard, activity.seconds))
    });
    Ok(json(&CoresResponse {
        seconds: activity.values().map(|it| it.seconds).fold(0.0, f64::max),
        shards: cores.collect(),
        missing: cluster::missing(request.shard, &failed_brokers),
    }))
}

fn core(broker: BrokerId, shard: &ShardDocument, seconds: f64) -> Core {
    let count = |name: &str| shard.counters.get(name).copied().unwrap_or(0) as f64;
    let gauge = |name: &str| shard.gauges.get(name).copied().unwrap_or(0);
    let seconds = seconds.max(f64::MIN_POSITIVE);
    let rate = |name| count(name) / seconds;
    let percent = |part: f64, total: f64| match total > 0.0 {
        true => (100.0 * part / total).clamp(0.0, 100.0),
        false => 0.0,
    };
    let time = ShardTime::new(shard, seconds);
    Core {
        broker: broker.0,
        name: shard.shard.to_string(),
        busy_percent: time.busy,
        spin_percent: time.spin,
        wait_percent: time.wait,
        sleep_percent: time.sleep,
        pauses: count("pauses") as u64,
        in_bytes: rate("produced"),
        out_bytes: rate("consumed"),
        memory_percent: percent(gauge("memory_used") as f64, gauge("memory_limit") as f64),
        device_writes: rate("device_writes"),
        connections: gauge("connections") + gauge("kafka_connections"),
        stalls: count("stalls") as u64,
    }
}
