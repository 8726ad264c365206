//! The console's HTTP API, specified in `docs/api.md`.
//!
//! | file | purpose |
//! | --- | --- |
//! | `routes` | the routing table |
//! | `guards` | rejects requests from foreign pages |
//! | `session` | login and logout |
//! | `doctor` | the cluster's bottlenecks |
//! | `cluster` | the cluster, its disks, settings and recent changes |
//! | `cluster_problems` | the problems on the overview page |
//! | `transactions` | open transactions and the partitions that they block |
//! | `connectors` | the connectors of a Kafka Connect cluster |
//! | `access` | users and access rules |
//! | `topics` | topics, their settings and partitions |
//! | `records` | record listings and single records |
//! | `download` | the raw value of a record |
//! | `search`, `follow` | streams of search results and of new records |
//! | `timeline` | record counts over time |
//! | `groups` | consumer groups and their lag |
//! | `queues` | share groups, dead letters and delayed records |
//! | `mirrors` | mirrors of other clusters |
//! | `restore` | restores from an object store |
//! | `latency` | batch latency and CPU usage |
//! | `changes` | changes to topics, records and groups |
//! | `problem` | JSON error responses |
//!
//! Handlers only translate requests. [`millrace_operations::operations`] implements their semantics and
//! authorization.

mod access;
mod changes;
mod cluster;
mod cluster_problems;
mod connectors;
mod doctor;
mod download;
mod follow;
mod groups;
mod guards;
mod latency;
mod mirrors;
mod problem;
mod queues;
mod records;
mod restore;
mod routes;
mod search;
mod session;
mod timeline;
mod topics;
mod transactions;

use std::rc::Rc;

use hyper::StatusCode;
use millrace_console::address::{Query, segments};
use millrace_console::query;
use millrace_console::responses::QueryResponse;
use millrace_model::ErrorCode;
use millrace_net::http::{HttpRequest, Reply};
use millrace_operations::operations::Caller;
use millrace_shard::shard::Shard;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::console::Console;
use super::identity::HttpClient;
pub(super) use connectors::ConnectWorker;
pub(super) use groups::GroupCache;
pub(super) use guards::{check_host, check_origin};
pub(super) use problem::Problem;
use routes::Endpoint;
pub(super) use routes::routes;

/// The path prefix of the API.
pub(super) const ROOT: &str = "/api/v1/";

/// Default number of rows in a list.
const DEFAULT_LIMIT: usize = 100;

/// Maximum number of rows in a list.
const MAX_LIMIT: usize = 500;

type ApiResult = Result<Reply, Problem>;

/// An API request together with its client's identity.
struct Request<'a> {
    console: &'a Rc<Console>,
    shard: &'a Rc<Shard>,
    client: &'a HttpClient,
    http: &'a HttpRequest,
    query: Query,
}

impl Request<'_> {
    fn caller(&self) -> Caller<'_> {
        self.client.caller(self.shard)
    }

    /// Returns the requested number of rows, clamped to the allowed range.
    fn limit(&self) -> Result<usize, Problem> {
        let limit = self.query.number("limit").map_err(Problem::bad_request)?;
        Ok(limit.unwrap_or(DEFAULT_LIMIT).clamp(1, MAX_LIMIT))
    }
}

/// Builds the error response for a request that could not be read completely.
pub(super) fn rejection(status: StatusCode, message: String) -> Reply {
    Problem::new(status, ErrorCode::InvalidRequest, message).into()
}

/// Handles a request under [`ROOT`].
pub(super) async fn handle_request(console: &Rc<Console>, http_request: HttpRequest) -> Reply {
    let reply = match respond(console, &http_request).await {
        Ok(reply) => reply,
        Err(problem) => problem.into(),
    };
    reply
        .with("cache-control", "no-store")
        .with("x-content-type-options", "nosniff")
}

async fn respond(console: &Rc<Console>, http_request: &HttpRequest) -> ApiResult {
    let shard = &console.shard;
    guards::check(shard, http_request)?;
    let path = segments(&http_request.path[ROOT.len()..]);
    let client = HttpClient::identify(console, http_request).await?;
    let request = Request {
        console,
        shard,
        client: &client,
        http: http_request,
        query: Query::parse(&http_request.query),
    };
    let method = match http_request.method.as_str() {
        "HEAD" => "GET",
        method => method,
    };
    let endpoint = Endpoint::resolve(method, &path);
    if !endpoint.as_ref().is_ok_and(|it| it.is_public()) {
        client.check_login(shard)?;
        if method != "GET" {
            session::check_may_change(&request)?;
        }
    }
    dispatch(&request, endpoint?, &path).await
}

async fn dispatch(request: &Request<'_>, endpoint: Endpoint, path: &[String]) -> ApiResult {
    // The positions in `topics/{topic}/records/{partition}/{offset}`.
    let [topic, partition, offset] =
        [1, 3, 4].map(|at: usize| path.get(at).map_or("", String::as_str));
    match endpoint {
        Endpoint::Session => Ok(session::describe(request)),
        Endpoint::LogIn => session::log_in(request).await,
        Endpoint::LogOut => Ok(session::log_out(request)),
        Endpoint::Query => Ok(json(&parse_query(request))),
        Endpoint::Cluster => cluster::respond(request).await,
        Endpoint::Doctor => doctor::respond(request).await,
        Endpoint::Access => access::respond(request).await,
        Endpoint::CreateUser => access::create_user(request).await,
        Endpoint::ChangePassword => access::change_password(request).await,
        Endpoint::DeleteUser => access::delete_user(request).await,
        Endpoint::AddAcl => access::add_acl(request).await,
        Endpoint::RemoveAcl => access::remove_acl(request).await,
        Endpoint::Transactions => transactions::respond(request).await,
        Endpoint::Connectors => connectors::respond(request).await,
        Endpoint::Mirrors => mirrors::list(request).await,
        Endpoint::Mirror => mirrors::describe(request).await,
        Endpoint::Disks => cluster::disks(request).await,
        Endpoint::Settings => cluster::settings(request).await,
        Endpoint::Changes => cluster::changes(request).await,
        Endpoint::Topics => topics::list(request).await,
        Endpoint::CreateTopic => changes::create(request).await,
        Endpoint::Topic => topics::describe(request, topic).await,
        Endpoint::AlterTopic => changes::alter(request, topic).await,
        Endpoint::DeleteTopic => changes::delete(request, topic).await,
        Endpoint::Partitions => topics::partitions(request, topic).await,
        Endpoint::Records => records::list(request, topic).await,
        Endpoint::Produce => changes::produce(request, topic).await,
        Endpoint::Record => records::describe(request, topic, partition, offset).await,
        Endpoint::Value => download::value(request, topic, partition, offset).await,
        Endpoint::Timeline => timeline::respond(request, topic).await,
        Endpoint::Search => search::search(request, topic).await,
        Endpoint::Follow => follow::follow(request, topic).await,
        Endpoint::Groups => groups::list(request).await,
        Endpoint::Group => groups::describe(request).await,
        Endpoint::DeleteGroup => changes::delete_group(request).await,
        Endpoint::ResetGroup => changes::reset(request).await,
        Endpoint::Queues => queues::list(request).await,
        Endpoint::Queue => queues::describe(request).await,
        Endpoint::ResetQueue => queues::reset(request).await,
        Endpoint::DeadLetters => queues::dead_letters(request).await,
        Endpoint::Redrive => queues::redrive(request).await,
        Endpoint::Delays => queues::delays(request).await,
        Endpoint::StoredTopics => restore::topics(request).await,
        Endpoint::RestoreTopic => restore::topic(request).await,
        Endpoint::RestoreCluster => restore::cluster(request).await,
        Endpoint::Restore => restore::report(request).await,
        Endpoint::Latency => latency::latency(request).await,
        Endpoint::History => latency::history(request).await,
        Endpoint::Lag => latency::lag(request).await,
        Endpoint::Slow => {
            latency::merge_from_brokers(request, "/slow?format=json", "batches").await
        }
        Endpoint::Connections => {
            latency::merge_from_brokers(request, "/connections?format=json", "connections").await
        }
        Endpoint::Cores => latency::cores(request).await,
    }
}

/// Parses the search query and returns its terms or its syntax error.
fn parse_query(request: &Request<'_>) -> QueryResponse {
    match query::Query::parse(request.query.value("q").unwrap_or_default()) {
        Ok(query) => QueryResponse {
            terms: query.terms(),
            error: None,
        },
        Err(error) => QueryResponse {
            terms: Vec::new(),
            error: Some(error),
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
    serde_json::from_slice(&request.http.body)
        .map_err(|error| Problem::bad_request(format!("invalid request body: {error}")))
}
