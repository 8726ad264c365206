//! The console's HTTP API, specified in `docs/api.md`.
//!
//! | file | purpose |
//! | --- | --- |
//! | `guards` | rejects requests from foreign pages |
//! | `session` | authentication, login and logout |
//! | `cluster` | the cluster, its problems and recent changes |
//! | `access` | users and access rules |
//! | `topics` | topics, their settings and partitions |
//! | `records` | record listings, single records and their values |
//! | `search` | streams of search results and of new records |
//! | `timeline` | record counts over time |
//! | `groups` | consumer groups and their lag |
//! | `latency` | batch latency and CPU usage |
//! | `changes` | changes to topics, records and groups |
//! | `problem` | JSON error responses |
//!
//! Handlers only translate requests. [`millrace_operations::operations`] implements their semantics and
//! authorization.

mod access;
mod changes;
mod cluster;
mod groups;
mod guards;
mod latency;
mod problem;
mod records;
mod search;
mod session;
mod timeline;
mod topics;

use std::rc::Rc;

use hyper::StatusCode;
use millrace_console::address::{Query, parts};
use millrace_console::answers::Understood;
use millrace_console::query;
use millrace_model::ErrorCode;
use millrace_net::http::{HttpRequest, Reply};
use millrace_operations::operations::Caller;
use millrace_shard::shard::Shard;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::console::Console;
use super::visitors::HttpClient;
pub(super) use groups::SeenGroups;
pub(super) use guards::{check_host, check_origin};
use problem::Problem;

/// The path prefix of the API.
pub(super) const ROOT: &str = "/api/v1/";

/// Default number of rows in a list.
const DEFAULT_LIMIT: usize = 100;

/// Maximum number of rows in a list.
const MAX_LIMIT: usize = 500;

type Answer = Result<Reply, Problem>;

/// An API request together with its client's identity.
struct Request<'a> {
    console: &'a Rc<Console>,
    shard: &'a Rc<Shard>,
    visitor: &'a HttpClient,
    asked: &'a HttpRequest,
    query: Query,
}

impl Request<'_> {
    fn caller(&self) -> Caller<'_> {
        self.visitor.caller(self.shard)
    }

    /// Returns the requested number of rows, clamped to the allowed range.
    fn limit(&self) -> Result<usize, Problem> {
        let limit = self.query.number("limit").map_err(Problem::query)?;
        Ok(limit.unwrap_or(DEFAULT_LIMIT).clamp(1, MAX_LIMIT))
    }
}

/// Builds the error response for a request that could not be read completely.
pub(super) fn refusal(status: StatusCode, message: String) -> Reply {
    Problem::new(status, ErrorCode::InvalidRequest, message).into()
}

/// Handles a request under [`ROOT`].
pub(super) async fn answer(console: &Rc<Console>, asked: HttpRequest) -> Reply {
    let reply = match respond(console, &asked).await {
        Ok(reply) => reply,
        Err(problem) => problem.into(),
    };
    reply
        .with("cache-control", "no-store")
        .with("x-content-type-options", "nosniff")
}

async fn respond(console: &Rc<Console>, asked: &HttpRequest) -> Answer {
    let shard = &console.shard;
    guards::check(shard, asked)?;
    let path = parts(&asked.path[ROOT.len()..]);
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    let visitor = session::visitor(console, asked).await?;
    let request = Request {
        console,
        shard,
        visitor: &visitor,
        asked,
        query: Query::parse(&asked.query),
    };
    let method = match asked.method.as_str() {
        "HEAD" => "GET",
        method => method,
    };
    match (method, path.as_slice()) {
        ("GET", ["session"]) => return Ok(session::told(&request)),
        ("POST", ["session"]) => return session::begin(&request).await,
        ("DELETE", ["session"]) => return Ok(session::end(&request)),
        ("GET", ["query"]) => return Ok(json(&understood(&request))),
        _ => session::check_login(&request)?,
    }
    if method != "GET" {
        session::check_may_change(&request)?;
    }
    match (method, path.as_slice()) {
        ("GET", ["cluster"]) => cluster::answer(&request).await,
        ("GET", ["access"]) => access::answer(&request).await,
        ("GET", ["changes"]) => cluster::changes(&request).await,
        ("GET", ["topics"]) => topics::list(&request).await,
        ("GET", ["topics", name]) => topics::one(&request, name).await,
        ("GET", ["topics", name, "partitions"]) => topics::partitions(&request, name).await,
        ("GET", ["topics", name, "records"]) => records::list(&request, name).await,
        ("GET", ["topics", name, "records", partition, offset]) => {
            records::one(&request, name, partition, offset).await
        }
        ("GET", ["topics", name, "records", partition, offset, "value"]) => {
            records::value(&request, name, partition, offset).await
        }
        ("GET", ["topics", name, "timeline"]) => timeline::answer(&request, name).await,
        ("GET", ["topics", name, "search"]) => search::search(&request, name).await,
        ("GET", ["topics", name, "follow"]) => search::follow(&request, name).await,
        ("GET", ["groups"]) => groups::list(&request).await,
        ("GET", ["group"]) => groups::one(&request).await,
        ("GET", ["latency"]) => latency::latency(&request).await,
        ("GET", ["slow"]) => latency::passed_on(&request, "/slow?format=json", "batches").await,
        ("GET", ["connections"]) => {
            latency::passed_on(&request, "/connections?format=json", "connections").await
        }
        ("GET", ["cores"]) => latency::cores(&request).await,
        ("POST", ["topics"]) => changes::create(&request).await,
        ("PATCH", ["topics", name]) => changes::alter(&request, name).await,
        ("DELETE", ["topics", name]) => changes::delete(&request, name).await,
        ("POST", ["topics", name, "records"]) => changes::produce(&request, name).await,
        ("POST", ["group", "reset"]) => changes::reset(&request).await,
        ("DELETE", ["group"]) => changes::delete_group(&request).await,
        (method, path) => Err(Problem::not_served(method, path)),
    }
}

/// Parses the search query and returns its terms or its syntax error.
fn understood(request: &Request<'_>) -> Understood {
    match query::Query::parse(request.query.value("q").unwrap_or_default()) {
        Ok(query) => Understood {
            terms: query.terms(),
            error: None,
        },
        Err(fault) => Understood {
            terms: Vec::new(),
            error: Some(fault),
        },
    }
}

fn json(value: &impl Serialize) -> Reply {
    json_with(StatusCode::OK, value)
}

fn json_with(status: StatusCode, value: &impl Serialize) -> Reply {
    let text = serde_json::to_string(value).expect("all map keys are strings");
    Reply::new(status, "application/json", text)
}

/// Parses the request body as JSON.
fn body<T: DeserializeOwned>(request: &Request<'_>) -> Result<T, Problem> {
    serde_json::from_slice(&request.asked.body)
        .map_err(|error| Problem::query(format!("invalid request body: {error}")))
}
