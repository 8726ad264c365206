//! Native protocol authentication: a client certificate, SCRAM bound to the connection, or an
//! OAUTHBEARER token. `millrace_wire` describes the messages.
//!
//! The connection then acts as that user until the session expires, or until the user or the
//! delegation token is removed. The broker then closes it, and the client reconnects. A client can
//! extend its session by logging in again as the same user, which does not disturb its streams.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_model::ErrorCode;
use millrace_net::transport::Connection;
use millrace_operations::operations::Protocol;
use millrace_operations::operations::logins::{self, CERTIFICATE, DELEGATION_TOKEN, Logins};
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_security::Principal;
use millrace_security::sasl::{AuthenticateResponse, BoundLogin, LoginFailure, Mechanism, Session};
use millrace_shard::audit::Attempt;
use millrace_shard::shard::Shard;
use millrace_wire::{
    LOGIN_DELEGATED, LOGIN_EXTERNAL, LOGIN_KEY_LABEL, LOGIN_KEY_LEN, LOGIN_LIFETIME, LOGIN_REAUTH,
    LOGIN_WRONG_PASSWORD, LoginAnswer, LoginMessage, Response,
};

use super::certificates::{self, CertificateFailure};
use super::stream::application_code;

/// Minimum time between two logins on one connection. An earlier one waits.
const LOGIN_INTERVAL: Duration = Duration::from_millis(100);

/// The separator in OAUTHBEARER messages, which end with two. On its own, it acknowledges a rejection.
const BEARER_SEPARATOR: u8 = 1;

/// The login state of a connection.
#[derive(Default)]
pub(super) struct Login {
    session: RefCell<Option<Session>>,
    /// `None` if the session does not expire.
    timer: RefCell<Option<ExpiryTimer>>,
    exchange: RefCell<Exchange>,
    /// Whether the client has presented a trusted certificate that matches no mapping rule.
    is_unmapped: Cell<bool>,
}

#[derive(Default)]
enum Exchange {
    /// No login is in progress.
    #[default]
    Idle,
    /// The challenge with the salt has been sent.
    Challenged {
        login: Box<BoundLogin>,
        reports_lifetime: bool,
    },
    /// A message is being verified, or a login has failed. A connection may fail only once.
    Blocked,
}

/// The task that closes the connection when the session expires. Dropping this stops it.
struct ExpiryTimer {
    started_at: Instant,
    _running: flume::Sender<()>,
}

/// One login message being handled.
struct Step<'a> {
    login: &'a Login,
    shard: &'a Rc<Shard>,
    connection: &'a Connection,
    message: &'a [u8],
}

impl Login {
    /// Returns the authenticated user.
    pub(super) fn user(&self) -> Option<Principal> {
        self.session.borrow().as_ref()?.principal().cloned()
    }

    /// Returns whether the user's credentials have been removed.
    pub(super) fn is_revoked(&self, shard: &Shard) -> bool {
        let session = self.session.borrow();
        let Some(session) = session.as_ref() else {
            return false;
        };
        let cluster = shard.metadata().cluster();
        match session.delegation() {
            Some(token) => token.is_revoked(&cluster, shard.config().delegation_key.as_ref()),
            None => session.is_revoked(&cluster, |name| shard.access().jaas_users().contains(name)),
        }
    }

    /// Logs a new connection in by its certificate, or closes it if the certificate is untrusted.
    pub(super) fn identify(&self, shard: &Shard, connection: &Connection) {
        let record_failure = |reason: &dyn fmt::Display| {
            let attempt = attempt(connection, None, CERTIFICATE);
            shard.audit().record_failed_login(attempt, reason);
        };
        match certificates::user(shard, connection) {
            None => {}
            Some(Ok(user)) => {
                let attempt = attempt(connection, Some(user.name()), CERTIFICATE);
                shard.audit().record_login(attempt);
                self.session.replace(Some(Session::preauthenticated(user)));
            }
            Some(Err(CertificateFailure::Unmapped(reason))) => {
                record_failure(&reason);
                self.is_unmapped.set(true);
            }
            Some(Err(CertificateFailure::Untrusted(reason))) => {
                let reason = format!("the client certificate was rejected: {reason}");
                record_failure(&reason);
                let code = application_code(ErrorCode::ClusterAuthorizationFailed);
                connection.close(code, reason.as_bytes());
            }
        }
    }

    /// Processes the client's next login message.
    ///
    /// # Errors
    /// Authentication fails, or no login is expected.
    pub(super) async fn step(
        &self,
        shard: &Rc<Shard>,
        connection: &Connection,
        LoginMessage(message): &LoginMessage,
    ) -> Result<Response, Rejection> {
        let step = Step {
            login: self,
            shard,
            connection,
            message,
        };
        let answer = match message == LOGIN_EXTERNAL.as_bytes() {
            true => self.confirm_certificate(),
            false => Box::pin(step.run()).await,
        };
        answer.map(|answer| Response::Login(Box::new(answer)))
    }

    fn confirm_certificate(&self) -> Result<LoginAnswer, Rejection> {
        if self
            .session
            .borrow()
            .as_ref()
            .is_some_and(is_by_certificate)
        {
            let (mechanism, message) = (0, Vec::new());
            return Ok(LoginAnswer { mechanism, message });
        }
        Err(match self.is_unmapped.get() {
            true => Rejection::new(
                ErrorCode::SaslAuthenticationFailed,
                "no rule in ssl.principal.mapping.rules matches the client certificate",
            ),
            false => Rejection::new(
                ErrorCode::UnsupportedSaslMechanism,
                "the client certificate identifies no user: the broker needs \
                 native.client.certificates with tls.client.ca.file or ssl.client.auth, and the \
                 certificate must not be a broker's",
            ),
        })
    }
}

impl Step<'_> {
    async fn run(&self) -> Result<LoginAnswer, Rejection> {
        let is_bearer = self.message.ends_with(&[BEARER_SEPARATOR; 2]);
        if matches!(*self.login.exchange.borrow(), Exchange::Idle) {
            self.check_method(is_bearer).await?;
        }
        match self.login.exchange.replace(Exchange::Blocked) {
            Exchange::Idle => {
                self.admit().await?;
                match is_bearer {
                    true => self.verify_token().await,
                    false => self.challenge().await,
                }
            }
            Exchange::Challenged {
                login,
                reports_lifetime,
            } => self.verify_proof(*login, reports_lifetime).await,
            Exchange::Blocked => Err(repeated_login()),
        }
    }

    /// Checks that the broker can verify the kind of credentials in a first message.
    async fn check_method(&self, is_bearer: bool) -> Result<(), Rejection> {
        let shard = self.shard;
        let unsupported =
            |message| Err(Rejection::new(ErrorCode::UnsupportedSaslMechanism, message));
        let setup = shard.access().setup();
        if is_bearer {
            if !setup.has_issuer {
                return unsupported(
                    "the broker has no token issuer (sasl.oauthbearer.jwks.endpoint.url)",
                );
            }
            if !shard.service::<Logins>().wait_for_keys(shard).await {
                let message = "the token issuer's keys are not loaded yet; retry later";
                return Err(Rejection::new(ErrorCode::NotLeaderOrFollower, message));
            }
        } else if self.has_extension(LOGIN_DELEGATED) {
            if shard.config().delegation_key.is_none() {
                return unsupported(
                    "the broker has no key for delegation tokens (delegation.token.secret.key)",
                );
            }
            super::callers::check_secured(shard).await?;
        } else if !setup.has_users && (setup.has_bootstrap_user || !setup.has_jaas_users) {
            // A starting broker may not know its users yet.
            super::callers::check_secured(shard).await?;
            let setup = shard.access().setup();
            if !setup.has_users && !setup.has_jaas_users && !shard.access().requires_logins() {
                return Err(unexpected_message(
                    "this broker does not require authentication",
                ));
            }
        }
        Ok(())
    }

    /// Lets a login begin. It replaces the identity of a certificate, or extends a session.
    async fn admit(&self) -> Result<(), Rejection> {
        let Login { session, timer, .. } = self.login;
        session.borrow_mut().take_if(|it| is_by_certificate(it));
        let started_at = timer.borrow().as_ref().map(|timer| timer.started_at);
        match started_at {
            Some(at) => {
                sleep(LOGIN_INTERVAL.saturating_sub(millrace_runtime::elapsed(at))).await;
            }
            None if session.borrow().is_some() => return Err(repeated_login()),
            None => {}
        }
        Ok(())
    }

    async fn challenge(&self) -> Result<LoginAnswer, Rejection> {
        let mut key = [0; LOGIN_KEY_LEN];
        let connection = self.connection;
        let exported = connection.export_keying_material(&mut key, LOGIN_KEY_LABEL, b"");
        exported.map_err(|_| unexpected_message("this connection has no TLS"))?;
        let logins = self.shard.service::<Logins>();
        let begun = logins.begin_bound(self.shard, self.message, &key);
        let login = match begun.map_err(|error| unverifiable(&error))? {
            Ok(login) => Box::new(login),
            Err(failure) => {
                let attempt = attempt(connection, None, "SCRAM");
                return Err(self.reject(attempt, &failure, LOGIN_WRONG_PASSWORD).await);
            }
        };
        let answer = LoginAnswer {
            mechanism: login.mechanism().number(),
            message: login.challenge().to_vec(),
        };
        self.login.exchange.replace(Exchange::Challenged {
            login,
            reports_lifetime: self.has_extension(LOGIN_REAUTH),
        });
        Ok(answer)
    }

    async fn verify_proof(
        &self,
        login: BoundLogin,
        reports_lifetime: bool,
    ) -> Result<LoginAnswer, Rejection> {
        let (claimed, mechanism) = (login.claimed_user().to_owned(), login.mechanism());
        let rejection = match login.is_token() {
            true => "the delegation token is invalid or has expired",
            false => LOGIN_WRONG_PASSWORD,
        };
        let opened = match login.into_session(self.message) {
            Ok(mut session) => {
                let response = self.authenticate(&mut session, self.message).await?;
                self.open(session, response)
            }
            Err(failure) => Err(failure),
        };
        match opened {
            Ok(response) => {
                let lifetime = lifetime_attribute(&response).filter(|_| reports_lifetime);
                let lifetime = lifetime.map_or_else(String::new, |it| format!(",{it}"));
                Ok(LoginAnswer {
                    mechanism: mechanism.number(),
                    message: [&response.auth_bytes[..], lifetime.as_bytes()].concat(),
                })
            }
            Err(failure) => {
                let name = Mechanism::Scram(mechanism).name();
                let attempt = attempt(self.connection, Some(&claimed), name);
                Err(self.reject(attempt, &failure, rejection).await)
            }
        }
    }

    async fn verify_token(&self) -> Result<LoginAnswer, Rejection> {
        const MECHANISM: Mechanism = Mechanism::OauthBearer;
        let mut session = Session::new();
        session.handshake(1, MECHANISM.name(), &[MECHANISM]);
        let mut response = self.authenticate(&mut session, self.message).await?;
        if session.attempted_mechanism().is_some() {
            // The session reports the reason for a rejection only after its acknowledgement.
            response = self.authenticate(&mut session, &[BEARER_SEPARATOR]).await?;
        }
        match self.open(session, response) {
            Ok(response) => Ok(LoginAnswer {
                mechanism: 0,
                message: lifetime_attribute(&response)
                    .unwrap_or_default()
                    .into_bytes(),
            }),
            Err(failure) => {
                logins::report_missing_key(self.shard, &failure);
                let attempt = attempt(self.connection, None, MECHANISM.name());
                let message =
                    "the token is invalid or has expired; the broker's log has the reason";
                Err(self.reject(attempt, &failure, message).await)
            }
        }
    }

    async fn authenticate(
        &self,
        session: &mut Session,
        message: &[u8],
    ) -> Result<AuthenticateResponse, Rejection> {
        let logins = self.shard.service::<Logins>();
        let response = logins.authenticate(self.shard, session, message).await;
        response.map_err(|error| unverifiable(&error))
    }

    /// Makes a session that has ended its exchange the session of the connection.
    fn open(
        &self,
        session: Session,
        response: AuthenticateResponse,
    ) -> Result<AuthenticateResponse, LoginFailure> {
        let Some((user, mechanism)) = session.principal().zip(session.mechanism()) else {
            return Err(response.failure.unwrap_or(LoginFailure::UnknownUser));
        };
        if self.login.user().is_some_and(|previous| previous != *user) {
            return Err(LoginFailure::UserChanged);
        }
        let delegated = session.delegation().map(|_| DELEGATION_TOKEN);
        let mechanism = delegated.unwrap_or(mechanism.name());
        let attempt = attempt(self.connection, Some(user.name()), mechanism);
        self.shard.audit().record_login(attempt);
        let timer = lifetime(&response).map(|lifetime| self.close_after(lifetime));
        self.login.timer.replace(timer);
        self.login.session.replace(Some(session));
        self.login.exchange.replace(Exchange::Idle);
        Ok(response)
    }

    fn close_after(&self, lifetime: Duration) -> ExpiryTimer {
        let (running, stopped) = flume::bounded(0);
        let connection = self.connection.clone();
        self.shard.spawn(async move {
            let stopped = async {
                // The only result is the error that follows the drop of the sender.
                let _ = stopped.recv_async().await;
            };
            let expiry = async {
                sleep(lifetime).await;
                close(&connection, b"the authenticated session has expired");
            };
            or(stopped, expiry).await;
        });
        ExpiryTimer {
            started_at: millrace_runtime::now(),
            _running: running,
        }
    }

    /// Records a failed login, and returns the client's error after a delay.
    async fn reject(
        &self,
        attempt: Attempt<'_>,
        failure: &LoginFailure,
        message: &str,
    ) -> Rejection {
        self.shard.audit().record_failed_login(attempt, failure);
        sleep(logins::REJECTION_DELAY).await;
        Rejection::new(ErrorCode::SaslAuthenticationFailed, message)
    }

    /// Returns whether a first SCRAM message has this extension.
    fn has_extension(&self, extension: &str) -> bool {
        let mut attributes = self.message.split(|byte| *byte == b',');
        attributes.any(|attribute| attribute == extension.as_bytes())
    }
}

fn is_by_certificate(session: &Session) -> bool {
    session.mechanism().is_none()
}

fn lifetime(response: &AuthenticateResponse) -> Option<Duration> {
    let lifetime_ms = u64::try_from(response.session_lifetime_ms).ok()?;
    (lifetime_ms > 0).then(|| Duration::from_millis(lifetime_ms))
}

fn lifetime_attribute(response: &AuthenticateResponse) -> Option<String> {
    lifetime(response).map(|lifetime| format!("{LOGIN_LIFETIME}{}", lifetime.as_millis()))
}

fn attempt<'a>(
    connection: &Connection,
    user: Option<&'a str>,
    mechanism: &'static str,
) -> Attempt<'a> {
    Attempt {
        user,
        address: connection.remote_address().ip(),
        protocol: Protocol::Native.name(),
        mechanism,
    }
}

fn unverifiable(error: &io::Error) -> Rejection {
    millrace_log::error!(%error, "credentials cannot be verified");
    let message = "the credentials cannot be verified";
    Rejection::new(ErrorCode::UnknownServerError, message)
}

/// Closes a connection whose client must log in again.
pub(super) fn close(connection: &Connection, reason: &[u8]) {
    let code = application_code(ErrorCode::SaslAuthenticationFailed);
    connection.close(code, reason);
}

fn repeated_login() -> Rejection {
    unexpected_message("this connection has already attempted authentication")
}

fn unexpected_message(message: &str) -> Rejection {
    Rejection::new(ErrorCode::IllegalSaslState, message)
}
