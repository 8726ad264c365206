//! The mirrors and their progress.

use hyper::StatusCode;
use millrace_console::mirror::{MirrorAction, MirrorRequest};
use millrace_net::http::Reply;
use millrace_operations::mirror;

use super::{ApiResult, Request};

/// `GET mirrors`.
pub(super) async fn list(request: &Request<'_>) -> ApiResult {
    let names = send(request, "", MirrorAction::List).await?;
    Ok(reply(format!("{{\"mirrors\":{names}}}")))
}

/// `GET mirror`.
pub(super) async fn describe(request: &Request<'_>) -> ApiResult {
    let name = request.query.value("name").unwrap_or_default();
    let after = request.query.value("after").map(str::to_owned);
    send(request, name, MirrorAction::Status { after })
        .await
        .map(reply)
}

async fn send(
    request: &Request<'_>,
    name: &str,
    action: MirrorAction,
) -> Result<String, super::Problem> {
    let (mirror, topics) = (name.to_owned(), None);
    let text = serde_json::to_string(&MirrorRequest {
        mirror,
        topics,
        action,
    })
    .expect("the value has no maps");
    Ok(mirror::handle_request(request.shard, &request.caller(), &text).await?)
}

fn reply(json: String) -> Reply {
    Reply::new(StatusCode::OK, "application/json", json)
}
