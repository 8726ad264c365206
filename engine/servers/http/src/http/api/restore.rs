//! Lists and restores the topics in an object store.

use millrace_console::restore::{RestoreRequest, RestoreTarget};
use millrace_operations::backup;
use millrace_operations::operations::Intent;
use serde::de::DeserializeOwned;

use super::changes::intent;
use super::{ApiResult, Problem, Request, body, json};

/// `GET storage/topics`.
pub(super) async fn topics(request: &Request<'_>) -> ApiResult {
    let [source, after] =
        ["source", "after"].map(|name| request.query.value(name).map(str::to_owned));
    respond(request, RestoreRequest::Topics { source, after }).await
}

/// `POST storage/restore-topic`.
pub(super) async fn topic(request: &Request<'_>) -> ApiResult {
    respond(request, start(request, RestoreTarget::Topic)?).await
}

/// `POST storage/restore-cluster`.
pub(super) async fn cluster(request: &Request<'_>) -> ApiResult {
    respond(request, start(request, RestoreTarget::Cluster)?).await
}

/// `GET storage/restore`.
pub(super) async fn report(request: &Request<'_>) -> ApiResult {
    backup::authorize(&request.caller())?;
    let job = request.query.number("job").map_err(Problem::bad_request)?;
    let job = job.ok_or_else(|| Problem::bad_request("`job` is required".to_owned()))?;
    let from = request
        .query
        .number("from")
        .map_err(Problem::bad_request)?
        .unwrap_or(0);
    respond(request, RestoreRequest::Report { job, from }).await
}

fn start<T: DeserializeOwned>(
    request: &Request<'_>,
    target: fn(T) -> RestoreTarget,
) -> Result<RestoreRequest, Problem> {
    backup::authorize(&request.caller())?;
    Ok(RestoreRequest::Start {
        target: target(body(request)?),
        preview: intent(request) == Intent::ValidateOnly,
    })
}

async fn respond(request: &Request<'_>, restore: RestoreRequest) -> ApiResult {
    Ok(json(
        &backup::handle_request(request.shard, &request.caller(), restore).await?,
    ))
}
