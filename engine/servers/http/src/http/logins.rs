//! Authentication of HTTP requests.
//!
//! A request is identified by the first of these that it has: an `Authorization` header with a
//! password (RFC 7617) or a token (RFC 6750), a session cookie, or a client certificate. An invalid
//! header is rejected; it does not fall back to the others.

use std::net::IpAddr;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use hyper::StatusCode;
use millrace_model::ErrorCode;
use millrace_net::http::HttpRequest;
use millrace_operations::operations::Protocol;
use millrace_operations::operations::logins::{LoginError, Logins, REJECTION_DELAY};
use millrace_runtime::sleep;
use millrace_security::{Principal, Secret};
use millrace_shard::audit::Attempt;
use millrace_shard::shard::Shard;

use super::api::Problem;
use super::console::Console;
use super::sessions::{self, Credential, PasswordSnapshot};

/// The challenge after a rejected token.
const INVALID_TOKEN: &str = "Bearer realm=\"Millrace\", error=\"invalid_token\"";

/// An authenticated user.
#[derive(Clone)]
pub(super) struct Login {
    pub(super) user: Principal,
    proof: Proof,
}

/// What a login depends on. Streams check it again while they run.
#[derive(Clone)]
enum Proof {
    Credential(Credential),
    /// The token of a console session.
    Session(String),
    Certificate(Bytes),
}

/// The content of an `Authorization` header.
#[derive(Debug, PartialEq, Eq)]
enum Authorization {
    Basic { name: String, password: Secret },
    Bearer(Secret),
}

impl Login {
    /// Authenticates a request. Returns `None` if it has no credentials.
    pub(super) async fn authenticate(
        console: &Console,
        request: &HttpRequest,
        address: IpAddr,
    ) -> Result<Option<Self>, Problem> {
        let shard = &console.shard;
        let login = match request.authorization.as_ref().map(Authorization::parse) {
            Some(Some(Authorization::Basic { name, password })) => {
                Self::by_password(console, address, &name, &password, "Basic").await?
            }
            Some(Some(Authorization::Bearer(token))) => {
                Self::by_token(shard, request, address, &token).await?
            }
            Some(None) => {
                return Err(unauthenticated(
                    "HTTP Basic or Bearer authentication is required",
                ));
            }
            None => match (Self::by_session(console, request), &request.certificate) {
                (None, Some(certificate)) => Self::by_certificate(shard, address, certificate)?,
                (login, _) => return Ok(login),
            },
        };
        Ok(Some(login))
    }

    /// Authenticates a user by name and password. All ways to send a password share one limit of
    /// failures.
    pub(super) async fn by_password(
        console: &Console,
        address: IpAddr,
        name: &str,
        password: &Secret,
        mechanism: &'static str,
    ) -> Result<Self, Problem> {
        let shard = &console.shard;
        check_failures(console, address)?;
        // Read first, so that a change during the check ends the login.
        let passwords = PasswordSnapshot::of(shard, name);
        let outcome = shard
            .service::<Logins>()
            .log_in(shard, name, password)
            .await;
        // Concurrent requests may have reached the limit in the meantime.
        check_failures(console, address)?;
        let attempt = attempt(Some(name), address, mechanism);
        match outcome {
            Ok(user) => {
                shard.audit().record_login(attempt);
                let proof = Proof::Credential(Credential::Password(passwords));
                Ok(Self { user, proof })
            }
            Err(LoginError::Rejected(failure)) => {
                shard.audit().record_failed_login(attempt, &failure);
                console.sessions.record_failure(address);
                sleep(REJECTION_DELAY).await;
                Err(unauthenticated("invalid user name or password"))
            }
            Err(LoginError::Unverified(error)) => {
                millrace_log::warn!(%error, "a password cannot be checked now");
                Err(unavailable("the password cannot be checked now"))
            }
        }
    }

    /// Authenticates a user by an OAuth token of the configured issuer.
    pub(super) async fn by_token(
        shard: &Shard,
        request: &HttpRequest,
        address: IpAddr,
        token: &Secret,
    ) -> Result<Self, Problem> {
        const MECHANISM: &str = "OAUTHBEARER";
        if !request.is_encrypted && !address.is_loopback() {
            let reason = "tokens are accepted only over HTTPS or from the broker's own machine";
            return Err(unauthenticated(reason));
        }
        let token = std::str::from_utf8(token.expose()).unwrap_or_default();
        match shard.service::<Logins>().log_in_by_token(shard, token) {
            Ok((user, expires_ms)) => {
                let attempt = attempt(Some(user.name()), address, MECHANISM);
                shard.audit().record_login(attempt);
                let proof = Proof::Credential(Credential::Token { expires_ms });
                Ok(Self { user, proof })
            }
            Err(LoginError::Rejected(failure)) => {
                let attempt = attempt(None, address, MECHANISM);
                shard.audit().record_failed_login(attempt, &failure);
                sleep(REJECTION_DELAY).await;
                Err(unauthenticated("invalid token").with_challenge(INVALID_TOKEN))
            }
            Err(LoginError::Unverified(_)) => Err(unavailable("the token cannot be checked now")),
        }
    }

    fn by_session(console: &Console, request: &HttpRequest) -> Option<Self> {
        let token = sessions::token(&console.shard, request)?;
        let user = console.sessions.user(&console.shard, token)?;
        let proof = Proof::Session(token.to_owned());
        Some(Self { user, proof })
    }

    fn by_certificate(shard: &Shard, address: IpAddr, der: &Bytes) -> Result<Self, Problem> {
        let user = shard
            .service::<Logins>()
            .principal_of_certificate(shard, der);
        let attempt = attempt(user.as_ref().map(Principal::name), address, "certificate");
        let reason = "no rule in ssl.principal.mapping.rules matches the client certificate";
        match user {
            Some(_) => shard.audit().record_login(attempt),
            None => shard.audit().record_failed_login(attempt, &reason),
        }
        let user = user.ok_or_else(|| unauthenticated(reason))?;
        let proof = Proof::Certificate(der.clone());
        Ok(Self { user, proof })
    }

    /// Returns the password or token that the user presented, if any.
    pub(super) const fn credential(&self) -> Option<&Credential> {
        match &self.proof {
            Proof::Credential(credential) => Some(credential),
            Proof::Session(_) | Proof::Certificate(_) => None,
        }
    }

    /// Checks that the login is still valid.
    pub(super) fn check(&self, console: &Console) -> Result<(), Problem> {
        let shard = &console.shard;
        let (is_valid, reason) = match &self.proof {
            Proof::Credential(password @ Credential::Password(_)) => (
                password.is_valid(shard),
                "the user was deleted or the password was changed",
            ),
            Proof::Session(token) => (
                console.sessions.is_valid(shard, token),
                "the session has ended",
            ),
            Proof::Credential(token @ Credential::Token { .. }) => {
                (token.is_valid(shard), "the token has expired")
            }
            Proof::Certificate(der) => {
                let user = shard
                    .service::<Logins>()
                    .principal_of_certificate(shard, der);
                (
                    user.as_ref() == Some(&self.user),
                    "the client certificate no longer maps to this user",
                )
            }
        };
        is_valid
            .then_some(())
            .ok_or_else(|| unauthenticated(reason))
    }
}

impl Authorization {
    fn parse(header: &Secret) -> Option<Self> {
        let header = header.expose();
        let (scheme, rest) = header.split_at(header.iter().position(|byte| *byte == b' ')?);
        let rest = rest.trim_ascii();
        if scheme.eq_ignore_ascii_case(b"bearer") {
            return Some(Self::Bearer(Secret::new(rest.to_vec())));
        }
        if !scheme.eq_ignore_ascii_case(b"basic") {
            return None;
        }
        let decoded = Secret::new(BASE64_STANDARD.decode(rest).ok()?);
        let (name, password) = decoded.name_and_password()?;
        Some(Self::Basic { name, password })
    }
}

fn check_failures(console: &Console, address: IpAddr) -> Result<(), Problem> {
    if !console.sessions.is_blocked(address) {
        return Ok(());
    }
    let message = "too many wrong passwords came from this address";
    let code = ErrorCode::SaslAuthenticationFailed;
    let problem = Problem::new(StatusCode::TOO_MANY_REQUESTS, code, message);
    Err(problem.with_hint("try again in a minute"))
}

fn attempt<'a>(user: Option<&'a str>, address: IpAddr, mechanism: &'static str) -> Attempt<'a> {
    Attempt {
        user,
        address,
        protocol: Protocol::Http.name(),
        mechanism,
    }
}

/// Builds a 401 error.
pub(super) fn unauthenticated(reason: &'static str) -> Problem {
    Problem::new(
        StatusCode::UNAUTHORIZED,
        ErrorCode::SaslAuthenticationFailed,
        reason,
    )
}

fn unavailable(reason: &'static str) -> Problem {
    Problem::new(
        StatusCode::SERVICE_UNAVAILABLE,
        ErrorCode::SaslAuthenticationFailed,
        reason,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(text: &str) -> Secret {
        Secret::from(text.to_owned())
    }

    #[test]
    fn passwords_and_tokens_are_parsed() {
        let parse = |text: &str| Authorization::parse(&secret(text));
        // Decodes to `alice:a:b`. Only the first colon is a separator.
        let basic = Some(Authorization::Basic {
            name: "alice".to_owned(),
            password: secret("a:b"),
        });
        assert_eq!(parse("Basic YWxpY2U6YTpi"), basic);
        assert_eq!(parse("basic  YWxpY2U6YTpi"), basic);
        assert_eq!(
            parse("BEARER  a.b.c "),
            Some(Authorization::Bearer(secret("a.b.c")))
        );
        for invalid in [
            "",
            " ",
            "Basic",
            "Bearer",
            "Basic YWxpY2U=",
            "Basic !",
            "Digest YWxpY2U6YTpi",
        ] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn no_changed_byte_causes_a_panic_or_passes_as_another_scheme() {
        let header = b"Basic YWxpY2U6YTpi";
        for at in 0..header.len() {
            for byte in 0..=u8::MAX {
                let mut changed = header.to_vec();
                changed[at] = byte;
                let is_basic = changed[..6].eq_ignore_ascii_case(b"basic ");
                let parsed = Authorization::parse(&Secret::new(changed));
                assert!(is_basic || parsed.is_none(), "{byte} at {at}");
            }
        }
    }
}
