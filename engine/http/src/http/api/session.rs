//! Identifies API clients by session cookie, by Basic authentication, or as anonymous.

use hyper::StatusCode;
use millrace_console::answers::Session;
use millrace_model::ErrorCode;
use millrace_net::http::{HttpRequest, Reply};
use millrace_replication::cluster::Operation;
use millrace_security::Secret;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;
use serde::Deserialize;

use super::problem::Problem;
use super::{Answer, Request, body, json};
use crate::http::console::Console;
use crate::http::visitors::{self, AuthFailure, HttpClient};

/// The mechanism name logged for console logins.
const MECHANISM: &str = "Console";

/// Number of characters of the cluster ID in the cookie name.
const ID_LETTERS: usize = 8;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Login {
    user: String,
    password: String,
}

/// Identifies the client of a request.
pub(super) async fn visitor(console: &Console, asked: &HttpRequest) -> Result<HttpClient, Problem> {
    let shard = &console.shard;
    let Some(address) = asked.from else {
        return Err(stranger(AuthFailure::Refused("the connection has ended")));
    };
    let user = match &asked.authorization {
        Some(authorization) => {
            let user = visitors::by_password(shard, address, authorization).await;
            Some(user.map_err(stranger)?)
        }
        None => token(shard, asked).and_then(|token| console.sessions.user(shard, token)),
    };
    let ended = || stranger(AuthFailure::Refused("the connection has ended"));
    HttpClient::of(shard, asked, user).ok_or_else(ended)
}

fn stranger(stranger: AuthFailure) -> Problem {
    match stranger {
        AuthFailure::Refused(why) => Problem::new(
            StatusCode::UNAUTHORIZED,
            ErrorCode::SaslAuthenticationFailed,
            why,
        ),
        AuthFailure::Unjudged => {
            let message = "the password cannot be checked now";
            let code = ErrorCode::SaslAuthenticationFailed;
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, code, message)
        }
    }
}

/// Rejects anonymous clients while access rules are enforced.
pub(super) fn check_login(request: &Request<'_>) -> Result<(), Problem> {
    let visitor = request.visitor;
    match visitor.rules.is_some() && visitor.user.is_none() {
        true => Err(stranger(AuthFailure::Refused("log in first"))),
        false => Ok(()),
    }
}

/// Rejects clients that are not allowed to make any changes.
pub(super) fn check_may_change(request: &Request<'_>) -> Result<(), Problem> {
    match why_not(request.visitor) {
        None => Ok(()),
        Some(why) => {
            let code = ErrorCode::ClusterAuthorizationFailed;
            Err(Problem::new(StatusCode::FORBIDDEN, code, why).hinting("log in"))
        }
    }
}

fn why_not(visitor: &HttpClient) -> Option<&'static str> {
    match (&visitor.user, &visitor.rules) {
        (Some(_), _) => None,
        (None, Some(_)) => Some("you must log in to make changes"),
        (None, None) if visitor.is_near => None,
        (None, None) => {
            Some("without authentication, changes are allowed only from the broker's own machine")
        }
    }
}

/// `GET session`.
pub(super) fn told(request: &Request<'_>) -> Reply {
    json(&session(request.shard, request.visitor))
}

fn session(shard: &Shard, visitor: &HttpClient) -> Session {
    let why_not = why_not(visitor);
    let user = visitor.user.as_ref().map(|user| {
        let user = user.as_str();
        user.strip_prefix("User:").unwrap_or(user).to_owned()
    });
    Session {
        user,
        may_change: why_not.is_none(),
        why_not: why_not.map(str::to_owned),
        logins: visitor.rules.is_some(),
        sees_all: visitor
            .caller(shard)
            .can(Operation::Describe, Resource::CLUSTER),
    }
}

/// `POST session`.
pub(super) async fn begin(request: &Request<'_>) -> Answer {
    let (console, shard) = (request.console, request.shard);
    let login: Login = body(request)?;
    let address = request.visitor.address;
    if console.sessions.has_to_wait(address) {
        let message = "too many wrong passwords came from this address";
        let code = ErrorCode::SaslAuthenticationFailed;
        let problem = Problem::new(StatusCode::TOO_MANY_REQUESTS, code, message);
        return Err(problem.hinting("try again in a minute"));
    }
    let password = Secret::from(login.password);
    let user = match visitors::log_in(shard, address, &login.user, &password, MECHANISM).await {
        Ok(user) => user,
        Err(why) => {
            if matches!(why, AuthFailure::Refused(_)) {
                console.sessions.was_wrong(address);
            }
            return Err(stranger(why));
        }
    };
    let token = console.sessions.begin(shard, &login.user, user.clone());
    let token = token.map_err(|error| {
        let code = ErrorCode::UnknownServerError;
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, code, error.to_string())
    })?;
    let visitor = HttpClient::of(shard, request.asked, Some(user));
    let visitor = visitor.ok_or_else(|| Problem::query("the connection has ended"))?;
    let cookie = cookie(request, &token);
    Ok(json(&session(shard, &visitor)).with("set-cookie", cookie))
}

/// `DELETE session`.
pub(super) fn end(request: &Request<'_>) -> Reply {
    if let Some(token) = token(request.shard, request.asked) {
        request.console.sessions.end(token);
    }
    let anonymous = HttpClient {
        user: None,
        address: request.visitor.address,
        rules: request.visitor.rules.clone(),
        is_near: request.visitor.is_near,
    };
    let cookie = format!("{}; Max-Age=0", cookie(request, ""));
    json(&session(request.shard, &anonymous)).with("set-cookie", cookie)
}

/// Returns the cookie name. It identifies this broker because browsers send cookies to every port
/// of a host.
fn cookie_name(shard: &Shard) -> String {
    let id = shard.cluster_id().chars();
    let id: String = id
        .filter(char::is_ascii_alphanumeric)
        .take(ID_LETTERS)
        .collect();
    format!("millrace-{id}-{}", shard.broker())
}

/// Builds the session cookie. It has no `Path`, so that it applies to the API under any proxy
/// prefix.
fn cookie(request: &Request<'_>, token: &str) -> String {
    let name = cookie_name(request.shard);
    let is_private = request.asked.header("x-forwarded-proto") == Some("https");
    let secure = if is_private { "; Secure" } else { "" };
    format!("{name}={token}; HttpOnly; SameSite=Strict{secure}")
}

fn token<'a>(shard: &Shard, asked: &'a HttpRequest) -> Option<&'a str> {
    let name = cookie_name(shard);
    let cookies = asked.header("cookie")?.split(';');
    let mut pairs = cookies.filter_map(|cookie| cookie.trim().split_once('='));
    pairs.find_map(|(known, token)| (known == name).then_some(token))
}
