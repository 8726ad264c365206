//! `session`: the client's identity, login and logout.

use hyper::StatusCode;
use millrace_console::responses::Session;
use millrace_model::ErrorCode;
use millrace_net::http::Reply;
use millrace_replication::cluster::Operation;
use millrace_security::Secret;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;
use serde::Deserialize;

use super::problem::Problem;
use super::{ApiResult, Request, body, json};
use crate::http::identity::{HttpClient, is_restricted};
use crate::http::logins::Login;
use crate::http::sessions;

/// The mechanism name logged for console logins.
const MECHANISM: &str = "Console";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LoginForm {
    user: Option<String>,
    password: Option<String>,
    token: Option<String>,
}

/// Rejects clients that are not allowed to make any changes.
pub(super) fn check_may_change(request: &Request<'_>) -> Result<(), Problem> {
    match denial_reason(request.shard, request.client) {
        None => Ok(()),
        Some(reason) => {
            let code = ErrorCode::ClusterAuthorizationFailed;
            Err(Problem::new(StatusCode::FORBIDDEN, code, reason).with_hint("log in"))
        }
    }
}

fn denial_reason(shard: &Shard, client: &HttpClient) -> Option<&'static str> {
    match client.login {
        Some(_) => None,
        None if is_restricted(shard) => Some("you must log in to make changes"),
        None if client.is_local => None,
        None => {
            Some("without authentication, changes are allowed only from the broker's own machine")
        }
    }
}

/// `GET session`.
pub(super) fn describe(request: &Request<'_>) -> Reply {
    json(&session(request.shard, request.client))
}

fn session(shard: &Shard, client: &HttpClient) -> Session {
    let denial = denial_reason(shard, client);
    let is_admitted = client.login.is_some() || !shard.access().requires_logins();
    Session {
        user: client.user().map(|user| user.name().to_owned()),
        may_change: denial.is_none(),
        why_not: denial.map(str::to_owned),
        logins: is_restricted(shard),
        tokens: shard.access().setup().has_issuer,
        sees_all: is_admitted
            && client
                .caller(shard)
                .can(Operation::Describe, Resource::CLUSTER),
    }
}

/// `POST session`.
pub(super) async fn log_in(request: &Request<'_>) -> ApiResult {
    let (console, shard) = (request.console, request.shard);
    let form: LoginForm = body(request)?;
    let address = request.client.address;
    let login = match (
        form.user,
        form.password.map(Secret::from),
        form.token.map(Secret::from),
    ) {
        (Some(user), Some(password), None) => {
            Login::by_password(console, address, &user, &password, MECHANISM).await?
        }
        (None, None, Some(token)) => Login::by_token(shard, request.http, address, &token).await?,
        _ => {
            return Err(Problem::bad_request(
                "send `user` and `password`, or `token`",
            ));
        }
    };
    // The password may have changed while it was being checked.
    login.check(console)?;
    let credential = login
        .credential()
        .expect("the form has a password or a token");
    let token = console
        .sessions
        .create(login.user.clone(), credential.clone());
    let token = token.map_err(|error| {
        let code = ErrorCode::UnknownServerError;
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, code, error.to_string())
    })?;
    let client = HttpClient {
        login: Some(login),
        ..request.client.clone()
    };
    let cookie = sessions::cookie(shard, request.http, &token);
    Ok(json(&session(shard, &client)).with("set-cookie", cookie))
}

/// `DELETE session`.
pub(super) fn log_out(request: &Request<'_>) -> Reply {
    let (shard, http_request) = (request.shard, request.http);
    let anonymous = HttpClient {
        login: None,
        ..request.client.clone()
    };
    let reply = json(&session(shard, &anonymous));
    // The cookie's name contains a part of the cluster ID, which anonymous clients must not learn.
    let Some(token) = sessions::token(shard, http_request) else {
        return reply;
    };
    request.console.sessions.end(token);
    let cookie = format!("{}; Max-Age=0", sessions::cookie(shard, http_request, ""));
    reply.with("set-cookie", cookie)
}
