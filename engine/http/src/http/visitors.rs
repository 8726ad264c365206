//! Authentication and authorization of HTTP pages.
//!
//! `/healthz`, `/readyz` and the index are public. The other pages expose topic and client names.
//! If clients must authenticate, these pages require Basic authentication (RFC 7617) and the
//! Describe permission on the cluster. Loopback clients are exempt unless `security = required`.

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hyper::StatusCode;
use millrace_config::config::Security;
use millrace_net::http::{HttpRequest, Reply};
use millrace_operations::operations::logins::{self, Logins, NoLogin};
use millrace_operations::operations::{Caller, CallerIdentity, Protocol, Rights};
use millrace_replication::cluster::Operation;
use millrace_runtime::sleep;
use millrace_security::rules::{Resource, Rules};
use millrace_security::{Principal, Secret};
use millrace_shard::audit::Attempt;
use millrace_shard::shard::Shard;

use super::assets::CONSOLE;

/// Public pages, which expose no topic or client names. The console's static files are public too.
const FOR_EVERYBODY: [&str; 4] = ["/", "/ui", "/healthz", "/readyz"];

/// The listener name used in the log.
const LISTENER: &str = "HTTP";

/// Headers added by proxies. A request with one of them is not considered local.
const FORWARDED: [&str; 4] = ["forwarded", "x-forwarded-for", "x-real-ip", "via"];

/// An HTTP client.
#[derive(Clone)]
pub(super) struct HttpClient {
    /// The authenticated user, if any.
    pub(super) user: Option<Principal>,
    pub(super) address: IpAddr,
    /// The access rules, if they are enforced.
    pub(super) rules: Option<Arc<Rules>>,
    /// Whether the client connects from loopback and not through a proxy.
    pub(super) is_near: bool,
}

impl HttpClient {
    pub(super) fn of(shard: &Shard, asked: &HttpRequest, user: Option<Principal>) -> Option<Self> {
        let address = asked.from?;
        let is_forwarded = FORWARDED.iter().any(|name| asked.has_header(name));
        Some(Self {
            user,
            address,
            rules: shard.access().rules(),
            is_near: address.is_loopback() && !is_forwarded,
        })
    }

    pub(super) fn caller<'a>(&'a self, shard: &'a Shard) -> Caller<'a> {
        Caller {
            who: match &self.user {
                Some(user) => CallerIdentity::User(user),
                None => CallerIdentity::Anonymous,
            },
            client_id: None,
            address: self.address,
            protocol: Protocol::Http,
            listener: LISTENER,
            rights: self.rules.as_deref().map(Rights::of),
            audit: shard.audit(),
        }
    }
}

/// Checks that the client may access the requested page.
///
/// # Errors
/// Access is denied. The error is the response to send.
pub(super) async fn admit(shard: &Shard, asked: &HttpRequest) -> Result<(), Reply> {
    if shard.access().rules().is_none() {
        return Ok(());
    }
    if FOR_EVERYBODY.contains(&asked.path.as_str()) || asked.path.starts_with(CONSOLE) {
        return Ok(());
    }
    let Some(address) = asked.from else {
        return Err(unknown("the connection has ended"));
    };
    let Some(authorization) = &asked.authorization else {
        let is_trusted = address.is_loopback() && shard.config().security != Security::Required;
        let anonymous = HttpClient::of(shard, asked, None);
        let may_be_anonymous = !shard.access().asks_for_logins()
            && anonymous.is_some_and(|visitor| {
                let caller = visitor.caller(shard);
                caller.can(Operation::Describe, Resource::CLUSTER)
            });
        return match is_trusted || may_be_anonymous {
            true => Ok(()),
            false => Err(unknown(
                "this page is for users who may describe the cluster",
            )),
        };
    };
    let user = by_password(shard, address, authorization).await;
    let user = user.map_err(|stranger| match stranger {
        AuthFailure::Refused(why) => unknown(why),
        AuthFailure::Unjudged => {
            let message = "the password cannot be checked now\n";
            Reply::text(StatusCode::SERVICE_UNAVAILABLE, message)
        }
    })?;
    let Some(visitor) = HttpClient::of(shard, asked, Some(user)) else {
        return Err(unknown("the connection has ended"));
    };
    let may = visitor
        .caller(shard)
        .may(Operation::Describe, Resource::CLUSTER);
    may.map_err(|refusal| Reply::text(StatusCode::FORBIDDEN, refusal.message + "\n"))
}

/// The reason authentication failed.
pub(super) enum AuthFailure {
    /// The credentials were rejected.
    Refused(&'static str),
    /// The credentials cannot be checked at the moment.
    Unjudged,
}

/// Authenticates the credentials in an `Authorization` header (RFC 7617).
pub(super) async fn by_password(
    shard: &Shard,
    address: IpAddr,
    authorization: &Secret,
) -> Result<Principal, AuthFailure> {
    let Some((name, password)) = credentials(authorization) else {
        let why = "HTTP Basic authentication is required";
        return Err(AuthFailure::Refused(why));
    };
    log_in(shard, address, &name, &password, "Basic").await
}

/// Authenticates a user by name and password.
pub(super) async fn log_in(
    shard: &Shard,
    address: IpAddr,
    name: &str,
    password: &Secret,
    mechanism: &'static str,
) -> Result<Principal, AuthFailure> {
    let attempt = Attempt {
        user: Some(name),
        address,
        protocol: Protocol::Http.name(),
        mechanism,
    };
    let logins = shard.service::<Logins>();
    match logins.log_in(shard, name, password).await {
        Ok(user) => {
            shard.audit().logged_in(attempt);
            Ok(user)
        }
        Err(NoLogin::Refused(failure)) => {
            shard.audit().login_refused(attempt, &failure);
            sleep(logins::REFUSAL_DELAY).await;
            let why = "invalid user name or password";
            Err(AuthFailure::Refused(why))
        }
        Err(NoLogin::Unjudged(error)) => {
            millrace_log::warn!(%error, "a password cannot be checked now");
            Err(AuthFailure::Unjudged)
        }
    }
}

fn unknown(message: &str) -> Reply {
    Reply::text(StatusCode::UNAUTHORIZED, format!("{message}\n"))
}

/// Parses `Basic` followed by `user:password` in base64.
fn credentials(authorization: &Secret) -> Option<(String, Secret)> {
    let (scheme, encoded) = authorization.expose().split_at_checked(6)?;
    if !scheme.eq_ignore_ascii_case(b"basic ") {
        return None;
    }
    let decoded = BASE64_STANDARD.decode(encoded.trim_ascii()).ok()?;
    Secret::new(decoded).name_and_password()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_and_a_password_are_read() {
        let read = |text: &str| credentials(&Secret::from(text.to_owned()));
        let secret = |text: &str| Secret::from(text.to_owned());
        // Decodes to `alice:a:b`. Only the first colon is a separator.
        let expected = Some(("alice".to_owned(), secret("a:b")));
        assert_eq!(read("Basic YWxpY2U6YTpi"), expected);
        assert_eq!(read("basic  YWxpY2U6YTpi"), expected);
        for wrong in [
            "",
            "Basic",
            "Basic YWxpY2U=",
            "Basic !",
            "Bearer YWxpY2U6YTpi",
        ] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }
}
