//! The broker's diagnostic pages.
//!
//! The same paths and queries are served over HTTP and the native protocol, so `millctl` needs only
//! its native connection. Each shard collects its own data, yielding between stages, and the shard
//! that received the request merges the results.
//!
//! | path | query | response |
//! | --- | --- | --- |
//! | `/hist` | `format` (text, json, hgrm, html), `window` (start, 1m, 5m, 10m), `shard`, `stage`, `topic`, `per=shard` | latencies by stage |
//! | `/slow` | `format` (text, json), `shard`, `limit`, `topic`, `since_ms`, `until_ms` | the slowest batches of the last ten minutes |
//! | `/history` | `stage`, `topic` | latency and traffic over the last hour |
//! | `/connections` | `format` (text, json), `shard`, `limit` | open connections and their activity |
//! | `/clients` | `format` (text, json), `limit` | metrics reported by clients |
//! | `/troubles` | `format` (text, json, message), `limit`, `topic`, `partition` | partitions that are damaged, read-only, offline or out of space |
//! | `/held-back` | `format` (text, json), `limit`, `topic` | partitions where an open transaction holds back `read_committed` consumers |
//! | `/replicas` | `topic`, `partition` | a page of the replicas of all partitions, starting at the given one |
//! | `/single-replicas` | | a summary of the partitions that have one replica in a cluster of several brokers |
//! | `/balance` | | the balancer's plan; not served over HTTP |
//! | `/storage` | `topic` | data directories, stores and backlogs, or the directories of a topic's replicas |
//! | `/sample` | | the counters that `millctl doctor` evaluates; not served over HTTP |
//! | `/workload` | `shard` | the traffic of a shard, for `millrace-bench capture`; not served over HTTP |
//! | `/batches` | `topic`, `partition`, `offset` | statistics of the batches at an offset; not served over HTTP |
//! | `/settings` | | the settings that are not defaults; served by the native server, with DescribeConfigs |
//! | `/client-settings` | a JSON request | lists or changes quotas and client metrics subscriptions; served only by the native server |
//! | `/console` | | the address of the console, preceded by `https://` if it uses TLS |
//!
//! The first three also take `brokers`, and are rendered by
//! [`ClusterQueries::page`](crate::cluster_queries::ClusterQueries::page).
//!
//! Metrics ([`metrics`]) and readiness ([`readiness`]) have their own requests and paths.
//!
//! A topic's latencies are recorded separately from the first query for it until ten minutes after
//! the last.

mod balance;
mod broker;
mod clients;
mod connections;
mod health;
mod held_back;
mod hist;
mod history;
mod limits;
mod partitions;
mod query;
mod replicas;
mod report;
mod sample;
mod slow;
mod storage;
mod summary;
mod traffic;
pub mod workload;

use std::rc::Rc;

use millrace_model::ShardId;
use millrace_replication::Rejection;
use millrace_shard::shard::Shard;

pub(crate) use hist::HistReport;
pub(crate) use history::HistoryReport;
pub(crate) use query::Query;
pub(crate) use report::Report;
pub(crate) use slow::SlowReport;

pub use broker::metrics;
pub use clients::gather as pushed_client_metrics;
pub(crate) use health::broker_health;
pub use health::{SetAside, not_in_sync, problems, readiness};
pub use partitions::count_partition;
pub use summary::{ClusterSummary, Move, UnhealthyTopic, cluster_summary};
pub use traffic::traffic;

/// A rendered page.
#[derive(Debug)]
pub struct Page {
    /// The media type.
    pub content_type: &'static str,
    /// The content.
    pub text: String,
}

/// The reason a page cannot be produced.
#[derive(Debug, thiserror::Error)]
pub enum PageError {
    /// The path is unknown.
    #[error(
        "unknown path `{0}`; use /hist, /slow, /history, /connections, /clients, /troubles or /held-back"
    )]
    Path(String),
    /// The query is invalid.
    #[error("{0}")]
    Query(String),
    /// The requested resource does not exist.
    #[error("{0}")]
    Missing(String),
    /// The maximum number of topics is already being watched.
    #[error("{0}")]
    Busy(String),
    /// The only selected broker is another one, and did not provide its report.
    #[error("{0}")]
    Peer(String),
    /// A shard did not respond.
    #[error("{}", .0.message)]
    Shard(#[from] Rejection),
}

const TEXT: &str = "text/plain; charset=utf-8";
const HTML: &str = "text/html; charset=utf-8";
const JSON: &str = "application/json";

/// Returns whether the caller may describe a topic.
pub type TopicFilter<'a> = &'a dyn Fn(&str) -> bool;

/// Renders a page that covers only this broker. `target` is a path with an optional query. The
/// pages about partitions omit the topics that the caller may not describe.
pub(crate) async fn render_local_page(
    shard: &Rc<Shard>,
    target: &str,
    may_describe: TopicFilter<'_>,
) -> Result<Page, PageError> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    match path {
        "/connections" => {
            connections::respond(shard, &Query::parse(query, connections::KEYS)?).await
        }
        "/clients" => clients::respond(shard, &Query::parse(query, clients::KEYS)?).await,
        "/troubles" => {
            health::respond(shard, &Query::parse(query, health::KEYS)?, may_describe).await
        }
        "/held-back" => {
            held_back::respond(shard, &Query::parse(query, held_back::KEYS)?, may_describe).await
        }
        "/replicas" => {
            replicas::respond(shard, &Query::parse(query, replicas::KEYS)?, may_describe).await
        }
        "/single-replicas" => Ok(replicas::single_replicas(shard, may_describe).await),
        "/balance" => Box::pin(balance::respond(shard, may_describe)).await,
        "/storage" => {
            storage::respond(shard, &Query::parse(query, storage::KEYS)?, may_describe).await
        }
        "/sample" => sample::respond(shard, query, may_describe).await,
        "/console" => Ok(text(console(shard).await?)),
        other => Err(PageError::Path(other.to_owned())),
    }
}

/// Returns the console's address for `millctl`, which connects over the native protocol.
async fn console(shard: &Rc<Shard>) -> Result<String, PageError> {
    let http_address = async |shard: Rc<Shard>| shard.http();
    let address = shard.on(ShardId(0), http_address).await?;
    let http_disabled =
        || PageError::Missing("HTTP is disabled on this broker: `http` is none".to_owned());
    let address = address.ok_or_else(http_disabled)?;
    Ok(match shard.config().https() {
        Some(_) => format!("https://{address}"),
        None => address.to_string(),
    })
}

/// Returns the topic if the request asks only for that topic's problem messages. Clients use this
/// to learn why their records are rejected.
pub fn problems_topic(target: &str) -> Option<&str> {
    let query = Query::parse(target.strip_prefix("/troubles?")?, health::KEYS).ok()?;
    query
        .value("topic")
        .filter(|_| query.value("format") == Some("message"))
}

/// Returns the shard that the `shard` parameter selects, or all shards.
fn shards(shard: &Shard, selected: Option<&str>) -> Result<Vec<ShardId>, PageError> {
    let Some(text) = selected else {
        return Ok(shard.all_shards().collect());
    };
    let number: Option<u8> = text.parse().ok();
    let valid = number.filter(|number| *number < shard.shards().get());
    let valid = valid.ok_or_else(|| {
        let last = shard.shards().get() - 1;
        PageError::Missing(format!("there is no shard `{text}`, only 0 to {last}"))
    })?;
    Ok(vec![ShardId(valid)])
}

fn json(value: &impl serde::Serialize) -> Page {
    let text = serde_json::to_string(value).expect("all map keys are strings");
    let content_type = JSON;
    Page { content_type, text }
}

fn html(text: String) -> Page {
    let content_type = HTML;
    Page { content_type, text }
}

fn text(text: String) -> Page {
    let content_type = TEXT;
    Page { content_type, text }
}
