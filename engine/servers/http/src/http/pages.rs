//! The pages for health probes, metrics scrapers and operators. `/` lists them, and redirects
//! browsers to the console.

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use hyper::StatusCode;
use millrace_net::http::{HttpRequest, Reply};
use millrace_operations::observe::{self, Page, PageError};
use millrace_operations::operations::is_secured;
use millrace_replication::cluster::Operation;
use millrace_runtime::sleep;
use millrace_security::rules::Resource;
use millrace_shard::metrics::Exposition;
use millrace_shard::shard::Shard;
use millrace_shard::shard::mesh::Message;

use super::assets::CONSOLE;
use super::console::Console;
use super::identity::{self, HttpClient};
use super::lacks_tls;

/// Time after which a shard that does not respond is considered stuck.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Handler {
    Index,
    Health,
    Readiness,
    Metrics,
    /// A page of [`observe`].
    Diagnostic,
}

/// The path, handler and description of each page. The index omits pages without a description.
const PAGES: &[(&str, Handler, &str)] = &[
    ("/", Handler::Index, ""),
    ("/ui", Handler::Index, ""),
    ("/console", Handler::Diagnostic, ""),
    ("/replicas", Handler::Diagnostic, ""),
    ("/single-replicas", Handler::Diagnostic, ""),
    (
        "/metrics",
        Handler::Metrics,
        "counters, gauges and histograms, for Prometheus",
    ),
    (
        "/healthz",
        Handler::Health,
        "liveness: all parts of the broker respond",
    ),
    (
        "/readyz",
        Handler::Readiness,
        "readiness and unhealthy partitions; ?verbose lists all of them, ?in-sync also requires its replicas to be in sync",
    ),
    (
        "/troubles",
        Handler::Diagnostic,
        "partitions that are damaged, read-only, offline or without space; ?format=json",
    ),
    (
        "/storage",
        Handler::Diagnostic,
        "data directories, object stores and upload backlogs, as JSON; ?topic=NAME",
    ),
    (
        "/connections",
        Handler::Diagnostic,
        "client connections and their activity; ?format=json",
    ),
    (
        "/clients",
        Handler::Diagnostic,
        "metrics reported by clients, with the broker's latency; ?format=json",
    ),
    (
        "/held-back",
        Handler::Diagnostic,
        "partitions where an open transaction blocks read_committed consumers; ?format=json",
    ),
    (
        "/hist",
        Handler::Diagnostic,
        "batch latency by stage; ?format=html, ?topic=NAME, ?brokers=all",
    ),
    (
        "/history",
        Handler::Diagnostic,
        "latency and traffic over the last hour, as JSON; ?stage=NAME, ?brokers=all",
    ),
    (
        "/slow",
        Handler::Diagnostic,
        "the slowest batches of the last ten minutes; ?brokers=all",
    ),
];

/// Returns the paths of all pages.
pub(super) fn paths() -> impl Iterator<Item = &'static str> {
    PAGES.iter().map(|(path, ..)| *path)
}

/// Returns whether the path is that of a health probe.
pub(super) fn is_probe(path: &str) -> bool {
    matches!(handler(path), Some(Handler::Health | Handler::Readiness))
}

fn handler(path: &str) -> Option<Handler> {
    let page = PAGES.iter().find(|(page_path, ..)| *page_path == path);
    page.map(|(_, handler, _)| *handler)
}

/// Handles a request that is not for the console or its API.
pub(super) async fn respond(console: &Console, request: &HttpRequest) -> Reply {
    let (shard, path) = (&console.shard, request.path.as_str());
    let handler = handler(path);
    let is_public = is_probe(path) || handler == Some(Handler::Index);
    let admitted = match is_public {
        true => Ok(None),
        false => identity::admit(console, request).await,
    };
    let client = match admitted {
        Ok(client) => client,
        Err(rejection) => return rejection,
    };
    match handler {
        Some(Handler::Index) if request.accept.contains("text/html") => redirect_to_console(),
        Some(Handler::Index) if path == "/" => index(shard),
        Some(Handler::Health) => health(shard).await,
        Some(Handler::Readiness) => readiness(console, request).await,
        Some(Handler::Metrics) => metrics(shard, request).await,
        Some(Handler::Diagnostic) => {
            diagnostic_page(
                console,
                client.as_ref(),
                &format!("{path}?{}", request.query),
            )
            .await
        }
        Some(Handler::Index) | None => not_found(),
    }
}

async fn metrics(shard: &Rc<Shard>, request: &HttpRequest) -> Reply {
    let format = Exposition::accepted(&request.accept);
    match observe::metrics(shard, format).await {
        Ok(text) => Reply::new(StatusCode::OK, format.content_type(), text),
        Err(rejection) => unavailable(rejection.message),
    }
}

/// Reports readiness to every client, and names partitions and files only to clients that may see
/// `/troubles`.
async fn readiness(console: &Console, request: &HttpRequest) -> Reply {
    let shard = &console.shard;
    let has_parameter = |name: &str| request.query.split('&').any(|parameter| parameter == name);
    let mut readiness = observe::readiness(shard, has_parameter("verbose")).await;
    if readiness.not_ready.is_none() && has_parameter("in-sync") {
        readiness.not_ready = observe::not_in_sync(shard).await;
    }
    let has_names = !readiness.troubles.is_empty() || !readiness.certificates.is_empty();
    if has_names && let Some(client) = admitted(console, request).await {
        readiness
            .troubles
            .retain(|it| may_describe(shard, client.as_ref(), &it.topic));
    } else {
        readiness.troubles.clear();
        readiness.certificates.clear();
    }
    let status = match readiness.not_ready {
        None => StatusCode::OK,
        Some(_) => StatusCode::SERVICE_UNAVAILABLE,
    };
    Reply::text(status, readiness.to_string())
}

/// Returns the result of the login if the client may see names on a public page.
async fn admitted(console: &Console, request: &HttpRequest) -> Option<Option<HttpClient>> {
    if !is_secured(&console.shard) || lacks_tls(&console.shard, request) {
        return None;
    }
    identity::admit(console, request).await.ok()
}

fn may_describe(shard: &Rc<Shard>, client: Option<&HttpClient>, topic: &str) -> bool {
    client.is_none_or(|it| {
        it.caller(shard)
            .can(Operation::Describe, Resource::topic(topic))
    })
}

fn not_found() -> Reply {
    let message = "not found; / lists the available pages\n";
    Reply::text(StatusCode::NOT_FOUND, message)
}

/// Redirects to the console. The location is relative so that it works under any proxy prefix.
fn redirect_to_console() -> Reply {
    let message = "the console is at ui/\n";
    Reply::text(StatusCode::FOUND, message)
        .with("location", CONSOLE.trim_start_matches('/'))
        .with("vary", "accept")
}

/// Lists the pages for programs.
fn index(shard: &Shard) -> Reply {
    let (broker, version) = (shard.broker(), millrace_config::VERSION);
    let width = paths().map(str::len).max().unwrap_or(0);
    let pages = PAGES
        .iter()
        .filter(|(.., description)| !description.is_empty());
    let pages = pages.map(|(path, _, description)| format!("{path:width$}  {description}\n"));
    let pages = pages.collect::<String>();
    let text = format!("Millrace {version}, broker {broker}\n\n{pages}");
    Reply::text(StatusCode::OK, text)
}

async fn diagnostic_page(console: &Console, client: Option<&HttpClient>, target: &str) -> Reply {
    let may_describe = |topic: &str| may_describe(&console.shard, client, topic);
    let page = console.cluster_queries.page(target, &may_describe).await;
    let error = match page {
        Ok(Page { content_type, text }) => {
            return Reply::new(StatusCode::OK, content_type, text);
        }
        Err(error) => error,
    };
    let status = match &error {
        PageError::Path(_) => return not_found(),
        PageError::Query(_) => StatusCode::BAD_REQUEST,
        PageError::Missing(_) => StatusCode::NOT_FOUND,
        PageError::Busy(_) => StatusCode::TOO_MANY_REQUESTS,
        PageError::Peer(_) | PageError::Shard(_) => StatusCode::SERVICE_UNAVAILABLE,
    };
    Reply::text(status, format!("{error}\n"))
}

async fn health(shard: &Rc<Shard>) -> Reply {
    for other in shard.all_shards() {
        let ping = async { shard.round_trip(other, Message::Ping).await.is_ok() };
        let timeout = async {
            sleep(HEALTH_TIMEOUT).await;
            false
        };
        if !or(ping, timeout).await {
            return unavailable(format!("shard {other} does not answer"));
        }
    }
    Reply::text(StatusCode::OK, "alive\n")
}

fn unavailable(message: String) -> Reply {
    Reply::text(StatusCode::SERVICE_UNAVAILABLE, message + "\n")
}
