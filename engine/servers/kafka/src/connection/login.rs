//! Authenticates the client of a connection and restricts it until then.
//!
//! If authentication is required ([`millrace_shard::shard::access`]), an unauthenticated client has limited
//! time, and may send only short frames of the three APIs needed to log in. The timeout starts with
//! the first byte. A silent connection may stay open, because brokers use such connections to check
//! that other brokers are alive.
//!
//! | listener | identity |
//! | --- | --- |
//! | PLAINTEXT | anonymous |
//! | SSL | the client certificate, or else anonymous |
//! | SASL_PLAINTEXT, SASL_SSL | the SASL login; a client certificate is no identity |
//! | the default port | the SASL login, or else the client certificate, or else anonymous |

use std::io;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::or;
use millrace_config::config::ListenerProtocol;
use millrace_kafka::{
    ApiKey, Request, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};
use millrace_model::ErrorCode;
use millrace_net::tls::ClientAuth;
use millrace_operations::operations::Protocol;
use millrace_operations::operations::delegation_tokens::LoginKind;
use millrace_operations::operations::logins::{CERTIFICATE, DELEGATION_TOKEN, Logins};
use millrace_replication::cluster::Cluster;
use millrace_runtime::sleep;
use millrace_security::sasl::{
    Admission, AuthenticateResponse, CloseReason, HandshakeResponse, LoginFailure, Mechanism,
    Progress, Session, TokenLogin,
};
use millrace_security::{Now, Principal};
use millrace_shard::audit::Attempt;
use millrace_shard::clock;
use millrace_shard::metrics::Counter;
use millrace_shard::shard::Shard;

use super::frames::{Frame, Frames, ReadEnd, Sender};
use super::{Connection, StopReason};
use crate::context::RequestContext;
use crate::dispatch::{self, Decoded};
use crate::logins;

/// Time allowed from a client's first byte to the end of its login.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The authentication state of a connection. It moves with the connection.
pub(super) struct Login {
    /// `None` if no login was required and the client has not started one.
    session: Option<Session>,
    /// The TLS server name (SNI), if any. The outer option is `None` before the first request over
    /// TLS.
    tls: Option<Option<Arc<str>>>,
    /// The user name that the client claims during login.
    claimed: String,
    /// When the first bytes arrived from a client that must log in.
    first_bytes_at: Option<Instant>,
    /// The origin of the session's monotonic clock.
    started_at: Instant,
}

impl Default for Login {
    fn default() -> Self {
        Self {
            session: None,
            tls: None,
            claimed: String::new(),
            first_bytes_at: None,
            started_at: millrace_runtime::now(),
        }
    }
}

impl Login {
    /// Returns the authenticated principal.
    pub(super) fn user(&self) -> Option<&Principal> {
        self.session.as_ref()?.principal()
    }

    pub(super) fn kind(&self) -> LoginKind {
        self.token()
            .map_or(LoginKind::Direct, |_| LoginKind::Delegated)
    }

    fn token(&self) -> Option<&TokenLogin> {
        self.session.as_ref()?.delegation()
    }

    /// Returns the TLS server name that the client connected to.
    pub(super) fn server_name(&self) -> Option<Arc<str>> {
        self.tls.clone().flatten()
    }

    /// Returns whether the next frame is a SASL message without a request header.
    fn expects_unframed(&self) -> bool {
        self.session.as_ref().is_some_and(Session::expects_unframed)
    }

    /// Decides from a request's first bytes whether it is served. `requires_login` is whether
    /// authentication is required; `starts_login` is whether the request is a SaslHandshake that may
    /// start a login.
    fn admit(
        &mut self,
        frame: &[u8],
        at: Instant,
        requires_login: bool,
        starts_login: bool,
    ) -> Admission {
        if self.expects_unframed() {
            return Admission::Login;
        }
        let [k0, k1, v0, v1, ..] = *frame else {
            // Too short for a request: decoding rejects it.
            return Admission::Serve;
        };
        let (key, version) = (i16::from_be_bytes([k0, k1]), i16::from_be_bytes([v0, v1]));
        // A SASL login replaces the identity from the client certificate.
        let is_by_certificate =
            |session: &mut Session| session.mechanism().is_none() && session.principal().is_some();
        if starts_login {
            self.session.take_if(is_by_certificate);
        }
        if self.session.is_none() && !requires_login && !starts_login {
            return Admission::Serve;
        }
        let now = self.now(at);
        let session = self.session.get_or_insert_default();
        session.admit(now, key, version)
    }

    fn now(&self, at: Instant) -> Now {
        let monotonic_ms = at.saturating_duration_since(self.started_at).as_millis();
        Now {
            monotonic_ms: u64::try_from(monotonic_ms).unwrap_or(u64::MAX),
            unix_ms: clock::timestamp().0,
        }
    }
}

impl Connection {
    /// Reads the next request, enforcing the login timeout.
    pub(super) async fn next_frame(
        &self,
        frames: &mut Frames<'_>,
    ) -> Result<Option<Frame>, ReadEnd> {
        if !self.is_unauthenticated() {
            return frames.next(Sender::Admitted).await;
        }
        let first_bytes_at = self.handoff.borrow().login.first_bytes_at;
        let first_bytes_at = match first_bytes_at {
            Some(first_bytes_at) => first_bytes_at,
            None => {
                frames.first_bytes().await?;
                let now = millrace_runtime::now();
                self.handoff.borrow_mut().login.first_bytes_at = Some(now);
                now
            }
        };
        let remaining = LOGIN_TIMEOUT.saturating_sub(millrace_runtime::elapsed(first_bytes_at));
        let timeout = async {
            sleep(remaining).await;
            Err(ReadEnd::LoginTimeout)
        };
        or(frames.next(Sender::Unauthenticated), timeout).await
    }

    /// Returns whether the client must still authenticate.
    pub(super) fn is_unauthenticated(&self) -> bool {
        self.requires_login() && self.handoff.borrow().login.user().is_none()
    }

    /// Returns whether the connection must be closed: its user or token has been removed, or logins have
    /// become mandatory while a Fetch of an anonymous client is waiting.
    pub(crate) fn is_revoked(&self, users: &Cluster) -> bool {
        if self.fetches.get() > 0 && self.is_unauthenticated() {
            return true;
        }
        let listener = self.listener();
        let is_jaas_user = |name: &str| listener.plain_users.contains_key(name);
        let handoff = self.handoff.borrow();
        if let Some(token) = handoff.login.token() {
            return token.is_revoked(users, self.shard.config().delegation_key.as_ref());
        }
        let session = handoff.login.session.as_ref();
        session.is_some_and(|session| session.is_revoked(users, is_jaas_user))
    }

    /// Decides whether a request received at `received_at` is served. Call this before decoding it.
    pub(super) fn admit(&self, frame: &[u8], received_at: Instant) -> Admission {
        let is_new_tls = self.handoff.borrow().login.tls.is_none() && self.socket.has_tls();
        if is_new_tls && self.accept_tls().is_break() {
            return Admission::Close(CloseReason::NoLogin);
        }
        let requires_login = self.requires_login();
        let is_handshake = frame.starts_with(&ApiKey::SaslHandshake.key().to_be_bytes());
        let starts_login = is_handshake && self.accepts_sasl();
        let login = &mut self.handoff.borrow_mut().login;
        login.admit(frame, received_at, requires_login, starts_login)
    }

    fn requires_login(&self) -> bool {
        let access = self.shard.access();
        access.requires_logins() && access.requires_login_on(&self.listener())
    }

    /// Returns whether a SaslHandshake may start a login.
    fn accepts_sasl(&self) -> bool {
        let setup = self.shard.access().setup();
        match self.listener().protocol {
            ListenerProtocol::Adaptive => {
                setup.has_users
                    || setup.has_issuer
                    || setup.has_jaas_users
                    || self.shard.config().delegation_key.is_some()
            }
            protocol => protocol.requires_sasl(),
        }
    }

    /// Records the results of the TLS handshake, and logs the client in by its certificate. Breaks
    /// if the listener needs a principal from the certificate and gets none.
    fn accept_tls(&self) -> ControlFlow<()> {
        let listener = self.listener();
        let login = &mut self.handoff.borrow_mut().login;
        login.tls = Some(self.socket.server_name().map(Into::into));
        if login.session.is_some() || listener.protocol.requires_sasl() {
            return ControlFlow::Continue(());
        }
        let is_required = listener.tls.client_auth == ClientAuth::Required;
        let user = match self.socket.client_certificate() {
            Some(der) => logins::map_certificate(&der, &listener.principal_mapping),
            None if is_required => Err("a broker's certificate identifies no client".to_owned()),
            None => return ControlFlow::Continue(()),
        };
        match user {
            Ok(user) => {
                let attempt = self.attempt(Some(user.name()), CERTIFICATE);
                self.shard.audit().record_login(attempt);
                login.session = Some(Session::preauthenticated(user));
                ControlFlow::Continue(())
            }
            Err(reason) => {
                let attempt = self.attempt(None, CERTIFICATE);
                self.shard.audit().record_failed_login(attempt, &reason);
                // On the default port, the client can still log in by SASL.
                match listener.protocol {
                    ListenerProtocol::Adaptive
                        if !is_required || self.shard.access().requires_logins() =>
                    {
                        ControlFlow::Continue(())
                    }
                    _ => ControlFlow::Break(()),
                }
            }
        }
    }

    /// Handles a request that is part of a login or precedes it.
    pub(super) async fn log_in(
        &self,
        admission: Admission,
        frame: Bytes,
    ) -> ControlFlow<StopReason> {
        if let Admission::Close(reason) = admission {
            let peer = self.socket.peer();
            millrace_log::debug!(%peer, why = ?reason, "closed a Kafka connection before authentication");
            self.shard.metrics().count(Counter::KafkaConnectionsRefused);
            return ControlFlow::Break(StopReason::Close);
        }
        if self.handoff.borrow().login.expects_unframed() {
            return self.authenticate_unframed(&frame).await;
        }
        let (header, request) = match dispatch::decode(frame) {
            Decoded::Request(header, request) => (header, request),
            _ => return ControlFlow::Break(StopReason::Close),
        };
        let (response, closes) = match request {
            Request::SaslHandshake(request) => {
                let reply = self.handshake(header.version, &request);
                let closes = reply.closes;
                (handshake_response(reply).into(), closes)
            }
            Request::SaslAuthenticate(request) => {
                let reply = self.authenticate(request.auth_bytes.expose()).await?;
                let closes = reply.code != ErrorCode::None;
                (authenticate_response(reply).into(), closes)
            }
            // No other request is allowed during a SASL exchange.
            _ => return ControlFlow::Break(StopReason::Close),
        };
        self.arrivals.record_non_fetch();
        self.respond_immediately(header.version, header.correlation_id, &response)?;
        match closes {
            true => {
                // Some clients, including kafka-python, drop a response that arrives together with
                // the close.
                sleep(logins::REJECTION_DELAY).await;
                ControlFlow::Break(StopReason::CloseAfterError)
            }
            false => ControlFlow::Continue(()),
        }
    }

    fn handshake(&self, version: i16, request: &SaslHandshakeRequest) -> HandshakeResponse {
        let is_local = self.socket.peer().ip().to_canonical().is_loopback();
        let is_private = is_local || self.socket.has_tls();
        let has_issuer = self.shard.access().setup().has_issuer;
        let offered = logins::offered_mechanisms(&self.listener(), has_issuer, is_private);
        let session = &mut self.handoff.borrow_mut().login.session;
        let session = session.get_or_insert_default();
        session.handshake(version, &request.mechanism, &offered)
    }

    /// Handles a message that follows SaslHandshake version 0. The reply has a length and no header,
    /// so it cannot carry an error code, and a failure only closes the connection.
    async fn authenticate_unframed(&self, message: &[u8]) -> ControlFlow<StopReason> {
        let response = self.authenticate(message).await?;
        if response.code != ErrorCode::None {
            return ControlFlow::Break(StopReason::CloseAfterError);
        }
        let len = u32::try_from(response.auth_bytes.len()).expect("a SASL reply is short");
        let reply = [&len.to_be_bytes()[..], &response.auth_bytes[..]].concat();
        self.arrivals.record_non_fetch();
        self.put(self.responses.reserve(), vec![reply.into()], false);
        ControlFlow::Continue(())
    }

    /// Handles a message of the mechanism. Breaks if the credentials cannot be verified now,
    /// because clients treat every error code of a login as final.
    async fn authenticate(&self, message: &[u8]) -> ControlFlow<StopReason, AuthenticateResponse> {
        let logins = self.shard.service::<Logins>();
        if self.attempted_mechanism() == Some(Mechanism::OauthBearer)
            && !logins.wait_for_keys(&self.shard).await
        {
            let peer = self.socket.peer();
            millrace_log::debug!(%peer, "closed a Kafka connection because the token issuer's keys are not loaded");
            return ControlFlow::Break(StopReason::Close);
        }
        match self.verify(message).await {
            Ok(response) => ControlFlow::Continue(response),
            Err(error) => {
                millrace_log::error!(%error, "cannot process an authentication request");
                ControlFlow::Break(StopReason::Close)
            }
        }
    }

    async fn verify(&self, message: &[u8]) -> io::Result<AuthenticateResponse> {
        let logins = self.shard.service::<Logins>();
        let nonce = logins::nonce()?;
        let mechanism = self.attempted_mechanism();
        let progress =
            logins.with_verifiers(&self.shard, Some(&*self.listener()), |verifiers| {
                let login = &mut self.handoff.borrow_mut().login;
                let now = login.now(millrace_runtime::now());
                let session = login.session.get_or_insert_default();
                if let Some(claimed) = session.claimed_user(message) {
                    login.claimed = claimed;
                }
                session.authenticate(now, message, nonce, verifiers)
            })?;
        let response = match progress {
            Progress::Response(response) => response,
            Progress::Check(check) => {
                let checked = logins.check(check).await.map_err(io::Error::other)?;
                if let Some(id) = checked.proven_token() {
                    logins.await_token(&self.shard, id).await;
                }
                logins.with_verifiers(&self.shard, Some(&*self.listener()), |verifiers| {
                    let login = &mut self.handoff.borrow_mut().login;
                    let now = login.now(millrace_runtime::now());
                    let session = login.session.get_or_insert_default();
                    session.password_checked(now, checked, verifiers)
                })?
            }
        };
        let mechanism = mechanism.map_or("none", Mechanism::name);
        if let Some(failure) = &response.failure {
            self.record_rejected_login(mechanism, failure);
            sleep(logins::REJECTION_DELAY).await;
        } else if response.code == ErrorCode::None && self.attempted_mechanism().is_none() {
            let handoff = self.handoff.borrow();
            let user = handoff.login.user().map(Principal::name);
            let mechanism = handoff
                .login
                .token()
                .map_or(mechanism, |_| DELEGATION_TOKEN);
            let attempt = self.attempt(user, mechanism);
            self.shard.audit().record_login(attempt);
        }
        // The cached permissions and quotas belong to the previous user.
        self.permissions.take();
        self.throttle.clear_cached_quotas();
        Ok(response)
    }

    /// Returns the mechanism of the login in progress.
    fn attempted_mechanism(&self) -> Option<Mechanism> {
        self.handoff
            .borrow()
            .login
            .session
            .as_ref()?
            .attempted_mechanism()
    }

    fn attempt<'a>(&self, user: Option<&'a str>, mechanism: &'static str) -> Attempt<'a> {
        Attempt {
            user: user.filter(|user| !user.is_empty()),
            address: self.socket.peer().ip(),
            protocol: Protocol::Kafka.name(),
            mechanism,
        }
    }

    fn record_rejected_login(&self, mechanism: &'static str, failure: &LoginFailure) {
        let claimed = self.handoff.borrow().login.claimed.clone();
        let attempt = self.attempt(Some(&claimed), mechanism);
        self.shard.audit().record_failed_login(attempt, failure);
        logins::report_missing_key(&self.shard, failure);
    }
}

fn handshake_response(response: HandshakeResponse) -> SaslHandshakeResponse {
    let mechanisms = response.mechanisms.into_iter();
    SaslHandshakeResponse {
        error_code: response.code as i16,
        mechanisms: mechanisms.map(str::to_owned).collect(),
    }
}

fn authenticate_response(response: AuthenticateResponse) -> SaslAuthenticateResponse {
    SaslAuthenticateResponse {
        error_code: response.code as i16,
        error_message: response.message,
        auth_bytes: response.auth_bytes.into(),
        session_lifetime_ms: response.session_lifetime_ms,
    }
}

/// Returns the response to an unexpected SaslHandshake: the listener has no SASL, no login is
/// required, or it is already complete.
pub(crate) async fn unexpected_handshake(
    _: &Rc<Shard>,
    _: &RequestContext,
    _: SaslHandshakeRequest,
) -> SaslHandshakeResponse {
    SaslHandshakeResponse {
        error_code: ErrorCode::IllegalSaslState as i16,
        mechanisms: Vec::new(),
    }
}

/// Returns the response to an unexpected SaslAuthenticate.
pub(crate) async fn unexpected_authentication(
    _: &Rc<Shard>,
    _: &RequestContext,
    _: SaslAuthenticateRequest,
) -> SaslAuthenticateResponse {
    SaslAuthenticateResponse {
        error_code: ErrorCode::IllegalSaslState as i16,
        error_message: Some("authentication is not required or is already complete".to_owned()),
        ..SaslAuthenticateResponse::default()
    }
}
