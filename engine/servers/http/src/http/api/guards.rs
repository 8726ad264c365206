//! Protection against cross-site request forgery and DNS rebinding.
//!
//! A foreign page can make a browser send requests here but cannot read the responses, because no
//! CORS header allows it. Reads therefore need only a `Host` check, which stops a foreign name that
//! resolves to this host from making its pages same-origin. Mutating requests also need a custom
//! header and a content type that a foreign page cannot send without a preflight, and an `Origin`
//! that matches this broker.

use hyper::{Method, StatusCode};
use millrace_model::ErrorCode;
use millrace_net::http::HttpRequest;
use millrace_shard::shard::Shard;

use super::problem::Problem;
use crate::http::locality::{self, is_address, without_port};

/// The header required on mutating requests.
const CSRF_HEADER: &str = "x-millrace";

/// Rejects requests that may come from a foreign page.
pub(super) fn check(shard: &Shard, request: &HttpRequest) -> Result<(), Problem> {
    check_host(shard, request)?;
    if [Method::GET, Method::HEAD].contains(&request.method) {
        return Ok(());
    }
    let content_type = request.header("content-type").unwrap_or_default();
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    if !media_type.eq_ignore_ascii_case("application/json") {
        let message = "a change requires the header `Content-Type: application/json`";
        return Err(rejected(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
    }
    if request.header(CSRF_HEADER) != Some("1") {
        let message = "a change requires the header `X-Millrace: 1`";
        return Err(rejected(StatusCode::FORBIDDEN, message));
    }
    check_origin(shard, request)
}

/// Rejects cross-origin browser requests.
///
/// # Errors
/// `Origin` is present and is not this broker.
pub(in crate::http) fn check_origin(shard: &Shard, request: &HttpRequest) -> Result<(), Problem> {
    if request.has_header("origin") && !is_own_origin(shard, request) {
        let message = "cross-origin requests are not allowed";
        return Err(rejected(StatusCode::FORBIDDEN, message));
    }
    Ok(())
}

/// Rejects host names that are not known to belong to this broker.
///
/// # Errors
/// `Host` is not an IP address, `localhost`, a name in `console.hosts` or, over TLS, a name in the
/// broker's certificate.
pub(in crate::http) fn check_host(shard: &Shard, request: &HttpRequest) -> Result<(), Problem> {
    let host = locality::host(request);
    let is_certified = || {
        let identity = shard.certificates().of_http();
        request.is_encrypted && identity.is_some_and(|identity| identity.matches_host(host))
    };
    match is_address(host) || is_known_host(shard, host) || is_certified() {
        true => Ok(()),
        false => {
            let message = format!("`{host}` is not a known name of this broker");
            let problem = rejected(StatusCode::MISDIRECTED_REQUEST, message);
            Err(problem.with_hint("if it is, start the broker with the name in `console.hosts`"))
        }
    }
}

fn rejected(status: StatusCode, message: impl Into<String>) -> Problem {
    Problem::new(status, ErrorCode::InvalidRequest, message)
}

fn is_own_origin(shard: &Shard, request: &HttpRequest) -> bool {
    let origin = request.header("origin").unwrap_or_default();
    let Some((scheme, authority)) = origin.split_once("://") else {
        return false;
    };
    // The reverse is allowed, because a proxy may terminate TLS.
    if request.is_encrypted && !scheme.eq_ignore_ascii_case("https") {
        return false;
    }
    // A proxy may rewrite `Host`, in which case the origin must be in `console.hosts`.
    request
        .header("host")
        .is_some_and(|host| host.eq_ignore_ascii_case(authority))
        || is_known_host(shard, without_port(authority))
}

fn is_known_host(shard: &Shard, host: &str) -> bool {
    let config = shard.config();
    let mut names = config.http_hosts.0.iter();
    names.any(|name| name.eq_ignore_ascii_case(host))
}
