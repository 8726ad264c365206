//! `GET latency`, `slow`, `cores` and `connections`: batch latency and CPU usage.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::zip;
use hyper::StatusCode;
use millrace_console::answers::{Before, Core, CoresTold, Latency, StageTold};
use millrace_console::sentences;
use millrace_latency::{Document, ShardDocument, Stage, StageCounts};
use millrace_model::{BrokerId, ErrorCode};
use millrace_operations::cluster_queries::FailedBroker;
use millrace_operations::observe::{self, PageError};
use millrace_operations::operations::topics;
use millrace_replication::cluster::Operation;
use millrace_runtime::sleep;
use millrace_security::rules::Resource;
use millrace_shard::join;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::problem::Problem;
use super::{ApiResult, Request, cluster, json};
use crate::http::console::Console;

/// Time that the first request waits to obtain a second sample to compare with.
const FIRST_LOOK: Duration = Duration::from_secs(1);

/// Maximum number of brokers queried concurrently.
const AT_A_TIME: usize = 32;

/// The window over which CPU usage is measured.
const CORES: Duration = Duration::from_secs(2);

/// The shortest latency window, computed from the console's samples. Brokers maintain the longer
/// ones.
const TEN_SECONDS: Duration = Duration::from_secs(10);

/// Requires the Describe permission on the cluster.
fn check(request: &Request<'_>) -> Result<(), Problem> {
    let caller = request.caller();
    caller.may(Operation::Describe, Resource::CLUSTER)?;
    Ok(())
}

/// Fetches the diagnostic page at `path` from the broker in the `broker` parameter, or else from
/// all brokers.
async fn observed<T: DeserializeOwned>(
    request: &Request<'_>,
    path: &str,
) -> Result<(BTreeMap<BrokerId, T>, Vec<FailedBroker>), Problem> {
    let (here, cluster_queries) = (request.shard.broker(), &request.console.cluster_queries);
    let only: Option<u32> = request.query.number("broker").map_err(Problem::query)?;
    let wanted = |broker: &BrokerId| only.is_none_or(|only| only == broker.0);
    let others = cluster_queries.others().into_iter().filter(wanted);
    let asked =
        others.map(|broker| async move { (broker, cluster_queries.observed(broker, path).await) });
    let own = async {
        match wanted(&here) {
            true => Some(observe::answer(request.shard, path).await),
            false => None,
        }
    };
    // Some pages take a second to produce, so fetch them concurrently.
    let (told, own) = zip(join::all(asked, AT_A_TIME), own).await;
    let (mut all, mut unheard) = (BTreeMap::new(), Vec::new());
    for (broker, told) in told {
        let told = told.map_err(|refusal| refusal.message);
        match told.and_then(|text| serde_json::from_str(&text).map_err(|it| it.to_string())) {
            Ok(told) => drop(all.insert(broker, told)),
            Err(why) => unheard.push(FailedBroker {
                broker,
                why,
                is_away: false,
            }),
        }
    }
    if let Some(told) = own {
        let text = told.map(|shown| shown.text).map_err(problem)?;
        let told = serde_json::from_str(&text).expect("the broker can parse its own output");
        all.insert(here, told);
    }
    if let (Some(only), true) = (only, all.is_empty() && unheard.is_empty()) {
        let message = format!("there is no broker {only}");
        let code = ErrorCode::BrokerNotAvailable;
        return Err(Problem::new(StatusCode::NOT_FOUND, code, message));
    }
    Ok((all, unheard))
}

fn problem(unseen: PageError) -> Problem {
    let message = unseen.to_string();
    let (status, code) = match unseen {
        PageError::Shard(refusal) => return refusal.into(),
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

/// Fetches the latency documents of the selected brokers and merges them.
async fn document(
    request: &Request<'_>,
    path: &str,
) -> Result<(Document, Vec<FailedBroker>), Problem> {
    let (told, unheard) = observed(request, path).await?;
    Ok((sum(told.into_values()), unheard))
}

fn sum(documents: impl Iterator<Item = Document>) -> Document {
    let sum = documents.reduce(|mut sum, one| {
        sum.merge(&one);
        sum
    });
    sum.unwrap_or_default()
}

/// `GET slow` and `GET connections`: merges the lists of all brokers and adds the broker ID to each
/// row.
pub(super) async fn passed_on(request: &Request<'_>, path: &str, list: &str) -> ApiResult {
    check(request)?;
    let (told, unheard) = observed::<Map<String, Value>>(request, path).await?;
    let (mut whole, mut rows) = (Map::new(), Vec::new());
    for (broker, mut told) in told {
        if let Some(Value::Array(own)) = told.remove(list) {
            rows.extend(own.into_iter().map(|mut row| {
                if let Some(peer) = row.get("broker").filter(|_| list == "connections").cloned() {
                    row["peer_broker"] = peer;
                }
                row["broker"] = broker.0.into();
                row
            }));
        }
        let total = |all: &Map<_, Value>| all.get("total").and_then(Value::as_u64);
        if let (Some(before), Some(more)) = (total(&whole), total(&told)) {
            told.insert("total".to_owned(), (before + more).into());
        }
        whole.extend(told);
    }
    // Order slow batches by latency across all brokers.
    let slowness = |row: &Value| row["total_us"].as_f64().unwrap_or(0.0);
    rows.sort_by(|one, other| slowness(other).total_cmp(&slowness(one)));
    whole.insert(list.to_owned(), rows.into());
    let missing = cluster::missing(request.shard, &unheard);
    if !missing.is_empty() {
        let missing = serde_json::to_value(missing).expect("all map keys are strings");
        whole.insert("missing".to_owned(), missing);
    }
    Ok(json(&whole))
}

/// Returns each broker's activity over the last `window`, or since the oldest sample. Waits for a
/// second sample if there is no earlier one.
async fn lately(
    request: &Request<'_>,
    window: Duration,
) -> Result<(BTreeMap<BrokerId, Document>, Vec<FailedBroker>), Problem> {
    let console: &Console = request.console;
    loop {
        let path = "/hist?format=json&per=shard";
        let (now, unheard) = observed::<Document>(request, path).await?;
        let (now, at) = (Rc::new(now), millrace_runtime::now());
        let looks = match request.query.has("broker") {
            true => &console.one_document,
            false => &console.documents,
        };
        if let Some((_, earlier)) = looks.compare(at, window, Rc::clone(&now)) {
            let passed = now.iter();
            let passed = passed.filter_map(|(id, now)| Some((*id, now.since(earlier.get(id)?))));
            let passed: BTreeMap<_, _> = passed.collect();
            if !passed.is_empty() {
                return Ok((passed, unheard));
            }
        }
        sleep(FIRST_LOOK).await;
    }
}

/// `GET latency`.
pub(super) async fn latency(request: &Request<'_>) -> ApiResult {
    check(request)?;
    let window = request.query.value("window").unwrap_or("1m");
    let topic = request.query.value("topic");
    if let Some(topic) = topic {
        topics::describe(request.shard, &request.caller(), topic)?;
    }
    let (now, unheard) = match (window, topic) {
        (_, Some(topic)) => document(request, &format!("/hist?format=json&topic={topic}")).await?,
        ("10s", None) => {
            let (passed, unheard) = lately(request, TEN_SECONDS).await?;
            (sum(passed.into_values()), unheard)
        }
        ("start" | "1m" | "5m" | "10m", None) => {
            document(request, &format!("/hist?format=json&window={window}")).await?
        }
        (other, None) => {
            let message = format!("`window` must be start, 10m, 5m, 1m or 10s, not `{other}`");
            return Err(Problem::query(message));
        }
    };
    let is_all = window == "start" || topic.is_some();
    let before = match is_all {
        true => None,
        false => Some(document(request, "/hist?format=json").await?.0),
    };
    let compared = before.as_ref().map(|before| {
        let stages: &[StageCounts] = &before.stages;
        ("since the start", stages)
    });
    Ok(json(&Latency {
        window: window.to_owned(),
        seconds: now.seconds,
        sentence: sentences::latency(&now.stages, compared),
        total_p50_us: sentences::total_us(&now.stages),
        stages: told(&now.stages),
        before: before.map(|before| Before {
            sentence: sentences::latency(&before.stages, None),
            stages: told(&before.stages),
        }),
        missing: cluster::missing(request.shard, &unheard),
    }))
}

fn told(stages: &[StageCounts]) -> Vec<StageTold> {
    let known = stages.iter().filter(|stage| !stage.latency.is_empty());
    let told = known.map(|counts| {
        let us = |quantile| counts.latency.quantile(quantile) as f64 / 1e3;
        StageTold {
            stage: counts.stage.clone(),
            words: Stage::named(&counts.stage).map_or("", sentences::words),
            count: counts.latency.count(),
            p10_us: us(0.1),
            p50_us: us(0.5),
            p90_us: us(0.9),
            p99_us: us(0.99),
            max_us: counts.latency.longest() as f64 / 1e3,
            counts: counts.latency.counts.clone(),
        }
    });
    told.collect()
}

/// `GET cores`.
pub(super) async fn cores(request: &Request<'_>) -> ApiResult {
    check(request)?;
    let (passed, unheard) = lately(request, CORES).await?;
    let cores = passed.iter().flat_map(|(broker, passed)| {
        let shards = passed.shards.iter();
        shards.map(|shard| core(*broker, shard, passed.seconds))
    });
    Ok(json(&CoresTold {
        seconds: passed.values().map(|it| it.seconds).fold(0.0, f64::max),
        shards: cores.collect(),
        missing: cluster::missing(request.shard, &unheard),
    }))
}

fn core(broker: BrokerId, shard: &ShardDocument, seconds: f64) -> Core {
    let count = |name: &str| shard.counters.get(name).copied().unwrap_or(0) as f64;
    let gauge = |name: &str| shard.gauges.get(name).copied().unwrap_or(0);
    let seconds = seconds.max(f64::MIN_POSITIVE);
    let rate = |name| count(name) / seconds;
    let percent = |part: f64, whole: f64| match whole > 0.0 {
        true => (100.0 * part / whole).clamp(0.0, 100.0),
        false => 0.0,
    };
    let busy = percent(count("task_microseconds"), 1e6 * seconds);
    let awake = percent(count("cpu_microseconds"), 1e6 * seconds).max(busy);
    Core {
        broker: broker.0,
        name: shard.shard.to_string(),
        busy_percent: busy,
        spin_percent: awake - busy,
        sleep_percent: 100.0 - awake,
        in_bytes: rate("produced"),
        out_bytes: rate("consumed"),
        memory_percent: percent(gauge("memory_used") as f64, gauge("memory_limit") as f64),
        device_writes: rate("device_writes"),
        connections: gauge("connections") + gauge("kafka_connections"),
        stalls: count("stalls") as u64,
    }
}
