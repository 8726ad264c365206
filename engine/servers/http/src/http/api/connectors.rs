//! `GET connectors`: the states of the connectors and tasks of a Kafka Connect cluster.
//!
//! **Invariant:** only the fields of [`Connector`] are passed on. Configurations contain
//! credentials, and stack traces may quote them.
//! **Invariant:** one download runs at a time, on its own thread.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::StatusCode;
use millrace_model::ErrorCode;
use millrace_net::http::Reply;
use millrace_replication::cluster::Operation;
use millrace_runtime::{elapsed, now};
use millrace_security::rules::Resource;
use millrace_services::tls_client::{HttpClient, detached};
use millrace_shard::notice::Notify;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{ApiResult, Problem, Request};
use crate::http::console::Console;

/// Timeout of a request to the worker.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum size of the worker's response, which has a stack trace for each failed task.
const MAX_RESPONSE_LEN: usize = 16 << 20;

/// Time for which all users share a result, including a failure.
const MAX_AGE: Duration = Duration::from_secs(2);

/// The body of the API's response, or the reason for a failure.
type Listing = Result<String, String>;

/// The latest result from the configured worker.
#[derive(Default)]
pub(in crate::http) struct ConnectWorker {
    latest: RefCell<Option<(Instant, Listing)>>,
    is_downloading: Cell<bool>,
    downloaded: Notify,
}

#[derive(Deserialize)]
struct Expanded {
    status: Connector,
}

#[derive(Deserialize, Serialize)]
struct Connector {
    name: String,
    r#type: Option<String>,
    connector: Instance,
    tasks: Vec<Task>,
}

#[derive(Deserialize, Serialize)]
struct Instance {
    state: String,
    worker_id: Option<String>,
}

#[derive(Deserialize, Serialize)]
struct Task {
    id: u32,
    state: String,
    worker_id: Option<String>,
}

pub(super) async fn respond(request: &Request<'_>) -> ApiResult {
    request
        .caller()
        .authorize(Operation::Describe, Resource::CLUSTER)?;
    let Some(url) = request.shard.config().connect_url.0.clone() else {
        return Ok(super::json(&json!({"configured": false, "connectors": []})));
    };
    let body = listing(request.console, &url).await.map_err(|reason| {
        let message = format!("Kafka Connect is unavailable: {reason}");
        Problem::new(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::UnknownServerError,
            message,
        )
        .with_hint("check the worker and console.connect.url")
    })?;
    Ok(Reply::new(StatusCode::OK, "application/json", body))
}

async fn listing(console: &Rc<Console>, url: &str) -> Listing {
    let worker = &console.connect;
    loop {
        if let Some((since, listing)) = &*worker.latest.borrow()
            && elapsed(*since) < MAX_AGE
        {
            return listing.clone();
        }
        let downloaded = worker.downloaded.notified();
        if !worker.is_downloading.replace(true) {
            // A separate task, because the client may disconnect.
            console
                .shard
                .spawn(download(Rc::clone(console), url.to_owned()));
        }
        downloaded.await;
    }
}

async fn download(console: Rc<Console>, url: String) {
    let url = format!("{}/connectors?expand=status", url.trim_end_matches('/'));
    let listing = detached(move || {
        let body = HttpClient::new(TIMEOUT).get(&url, MAX_RESPONSE_LEN);
        translate(&body.map_err(|error| error.to_string())?)
    })
    .await;
    let listing = listing.unwrap_or_else(|error| Err(error.to_string()));
    let worker = &console.connect;
    worker.latest.replace(Some((now(), listing)));
    worker.is_downloading.set(false);
    worker.downloaded.notify();
}

fn translate(body: &[u8]) -> Listing {
    // The parser's message could disclose the response of a server that is not a worker.
    let by_name: BTreeMap<String, Expanded> =
        serde_json::from_slice(body).map_err(|_| "the response is not a list of connectors")?;
    let connectors: Vec<_> = by_name.into_values().map(|it| it.status).collect();
    Ok(json!({"configured": true, "connectors": connectors}).to_string())
}
