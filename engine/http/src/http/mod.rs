//! The HTTP server for the console, health probes and metrics scrapers. It runs on shard 0.
//!
//! [`PAGES`] lists the pages for programs and is shown at `/`. Browsers are redirected from there
//! to the console.
//!
//! | file | purpose |
//! | --- | --- |
//! | `visitors` | authentication and authorization of pages |
//! | `assets` | the console's static files |
//! | `api` | the JSON API for the console and scripts |
//! | `console` | the console's state between requests |
//! | `dev` | the endpoints of `millrace dev` |
//! | `looks`, `sessions` | samples for rates; login sessions |

mod api;
mod assets;
mod console;
mod dev;
mod looks;
mod sessions;
mod visitors;

use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;
use hyper::StatusCode;
use millrace_net::http::{self, HttpLimits, HttpRequest, Reply};
use millrace_operations::observe::{self, Page, PageError};
use millrace_runtime::sleep;
use millrace_shard::metrics::Exposition;
use millrace_shard::shard::mesh::Message;
use millrace_shard::shard::{Shard, Switchboard};

use assets::CONSOLE;
use console::Console;

/// Time after which a shard that does not respond is considered stuck.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);

/// The path and description of each page.
const PAGES: &[(&str, &str)] = &[
    (
        "/metrics",
        "counters, gauges and histograms, for Prometheus",
    ),
    ("/healthz", "liveness: all parts of the broker respond"),
    (
        "/readyz",
        "readiness and unhealthy partitions; ?verbose lists all of them, ?in-sync also requires its replicas to be in sync",
    ),
    (
        "/troubles",
        "partitions that are damaged, read-only, offline or without space; ?format=json",
    ),
    (
        "/connections",
        "client connections and their activity; ?format=json",
    ),
    (
        "/clients",
        "metrics reported by clients, with the broker's latency; ?format=json",
    ),
    (
        "/held-back",
        "partitions where an open transaction blocks read_committed consumers; ?format=json",
    ),
    ("/hist", "batch latency by stage; ?format=html, ?topic=NAME"),
    ("/slow", "the slowest batches of the last ten minutes"),
];

/// Serves HTTP until the shard stops. `dev` enables the endpoints of `millrace dev`.
pub fn serve(shard: &Rc<Shard>, listener: TcpListener, dev: Option<Arc<Switchboard>>) {
    if let Ok(address) = listener.local_addr() {
        shard.serves_http(address);
    }
    let console = Console::new(shard);
    let limits = HttpLimits {
        // Mutating requests are accepted only under these paths.
        changing: match dev {
            Some(_) => &[api::ROOT, dev::ROOT],
            None => &[api::ROOT],
        },
        refusal: api::refusal,
        ..HttpLimits::default()
    };
    shard.spawn(async move {
        let handler = async move |asked: HttpRequest| match &dev {
            Some(dev) if asked.path.starts_with(dev::ROOT) => {
                let guarded = api::check_host(&console.shard, &asked)
                    .and_then(|()| api::check_origin(&console.shard, &asked));
                match (guarded, visitors::admit(&console.shard, &asked).await) {
                    (Ok(()), Ok(())) => dev::answer(dev, &asked).await,
                    (Err(problem), _) => Reply::text(problem.status(), problem.text()),
                    (_, Err(refusal)) => refusal,
                }
            }
            _ => reply(&console, asked).await,
        };
        if let Err(error) = http::serve(listener, limits, handler).await {
            millrace_log::error!(%error, "cannot serve HTTP");
        }
    });
}

async fn reply(console: &Rc<Console>, asked: HttpRequest) -> Reply {
    let shard = &console.shard;
    if asked.path.starts_with(api::ROOT) {
        return console.counting(api::answer(console, asked)).await;
    }
    if let Some(path) = asked.path.strip_prefix(CONSOLE) {
        return match api::check_host(shard, &asked) {
            Ok(()) => assets::answer(&asked, path).await,
            Err(problem) => Reply::text(problem.status(), problem.text()),
        };
    }
    let asked = &asked;
    if let Err(refusal) = visitors::admit(shard, asked).await {
        return refusal;
    }
    match asked.path.as_str() {
        "/" | "/ui" if asked.accept.contains("text/html") => to_console(),
        "/" => index(shard),
        "/metrics" => {
            let format = Exposition::accepted(&asked.accept);
            match observe::metrics(shard, format).await {
                Ok(text) => Reply::new(StatusCode::OK, format.content_type(), text),
                Err(refusal) => unavailable(refusal.message),
            }
        }
        "/healthz" => health(shard).await,
        "/readyz" => {
            let asks = |what: &str| asked.query.split('&').any(|word| word == what);
            let mut readiness = observe::readiness(shard, asks("verbose")).await;
            if readiness.not_ready.is_none() && asks("in-sync") {
                readiness.not_ready = observe::not_in_sync(shard).await;
            }
            let status = match readiness.not_ready {
                None => StatusCode::OK,
                Some(_) => StatusCode::SERVICE_UNAVAILABLE,
            };
            Reply::text(status, readiness.to_string())
        }
        path => observed(shard, &format!("{path}?{}", asked.query)).await,
    }
}

/// Redirects to the console. The location is relative so that it works under any proxy prefix.
fn to_console() -> Reply {
    let message = "the console is at ui/\n";
    Reply::text(StatusCode::FOUND, message)
        .with("location", CONSOLE.trim_start_matches('/'))
        .with("vary", "accept")
}

/// Lists the pages for programs.
fn index(shard: &Shard) -> Reply {
    let (broker, version) = (shard.broker(), env!("CARGO_PKG_VERSION"));
    let widest = PAGES.iter().map(|(path, _)| path.len()).max().unwrap_or(0);
    let pages = PAGES.iter();
    let pages = pages.map(|(path, what)| format!("{path:widest$}  {what}\n"));
    let pages = pages.collect::<String>();
    let text = format!("Millrace {version}, broker {broker}\n\n{pages}");
    Reply::text(StatusCode::OK, text)
}

async fn observed(shard: &Rc<Shard>, asked: &str) -> Reply {
    let told = observe::answer(shard, asked).await;
    let error = match told {
        Ok(Page { content_type, text }) => {
            return Reply::new(StatusCode::OK, content_type, text);
        }
        Err(error) => error,
    };
    let status = match &error {
        PageError::Path(_) => {
            let message = "not found; / lists the available pages\n";
            return Reply::text(StatusCode::NOT_FOUND, message);
        }
        PageError::Query(_) => StatusCode::BAD_REQUEST,
        PageError::Missing(_) => StatusCode::NOT_FOUND,
        PageError::Busy(_) => StatusCode::TOO_MANY_REQUESTS,
        PageError::Shard(_) => StatusCode::SERVICE_UNAVAILABLE,
    };
    Reply::text(status, format!("{error}\n"))
}

async fn health(shard: &Rc<Shard>) -> Reply {
    for other in shard.all_shards() {
        let asked = async { shard.ask(other, Message::Ping).await.is_ok() };
        let timeout = async {
            sleep(HEALTH_TIMEOUT).await;
            false
        };
        if !or(asked, timeout).await {
            return unavailable(format!("shard {other} does not answer"));
        }
    }
    Reply::text(StatusCode::OK, "alive\n")
}

fn unavailable(message: String) -> Reply {
    Reply::text(StatusCode::SERVICE_UNAVAILABLE, message + "\n")
}
