//! The authentication state of a connection, and the requests that each state allows.
//!
//! | state | accepted | any other request |
//! | --- | --- | --- |
//! | new | ApiVersions once, or again after an unsupported version; SaslHandshake | closed without a response |
//! | after SaslHandshake | SaslAuthenticate, as often as the mechanism needs | `ILLEGAL_SASL_STATE`, then closed |
//! | after SaslHandshake version 0 | the mechanism's messages, with a length but no header | |
//! | authenticated | all non-SASL requests | `ILLEGAL_SASL_STATE`; the connection stays open |
//! | authenticated, with an expiry | also SaslHandshake to re-authenticate, at most once a second | the same |
//! | expired | SaslHandshake | closed without a response |

use millrace_kafka::ApiKey;
use millrace_model::ErrorCode;
use millrace_replication::cluster::Cluster;

use super::exchange::{Authenticated, Exchange, Outcome, UserSource};
use super::{
    CheckedPassword, ClientFirst, Decoy, DelegationVerifier, JaasUsers, LoginFailure, Mechanism,
    NONCE_LEN, PasswordCache, PasswordCheck, PlainMessage, SaslSettings, TokenLogin,
};
use crate::token::TokenVerifier;
use crate::{Now, Principal};

/// Minimum time between two logins on one connection.
const LOGIN_INTERVAL_MS: u64 = 1_000;

/// The data needed to verify a login.
#[derive(Debug)]
pub struct Verifiers<'a> {
    /// The listener's settings, for the session lifetime.
    pub settings: &'a SaslSettings,
    /// The metadata with the users' credentials.
    pub users: &'a Cluster,
    /// The users in the listener's JAAS configuration.
    pub jaas_users: &'a JaasUsers,
    /// The cache of verified passwords.
    pub passwords: &'a mut PasswordCache,
    /// The source of fake credentials for unknown users.
    pub decoy: &'a Decoy,
    /// The token verifier, if an issuer is configured.
    pub tokens: Option<&'a TokenVerifier>,
    /// The verifier of delegation tokens, if they are enabled.
    pub delegation: Option<&'a DelegationVerifier>,
}

/// The authentication state of a connection.
#[derive(Debug)]
pub struct Session {
    state: State,
    /// Whether the last accepted SaslHandshake had version 0.
    is_unframed: bool,
}

#[derive(Debug)]
enum State {
    Authenticating {
        has_versions: bool,
    },
    LoggingIn {
        mechanism: Mechanism,
        exchange: Exchange,
        /// The previous login, during re-authentication.
        previous: Option<Login>,
    },
    Open(Login),
    Failed,
}

#[derive(Clone, Debug)]
struct Login {
    principal: Principal,
    /// `None` if the client did not authenticate by SASL.
    mechanism: Option<Mechanism>,
    source: UserSource,
    started_ms: u64,
    expires_ms: Option<u64>,
}

/// How a request is handled, decided from its API key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Serve the request.
    Serve,
    /// Pass it to [`Session::handshake`] or [`Session::authenticate`].
    Login,
    /// Respond with `ILLEGAL_SASL_STATE`, if the API's response has an error field.
    IllegalState {
        /// Whether to close the connection afterwards.
        closes: bool,
    },
    /// Close the connection without a response.
    Close(CloseReason),
}

/// The reason for closing a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// The client did not log in.
    NoLogin,
    /// The session expired, and the client did not re-authenticate.
    Expired,
}

/// The fields of a SaslHandshake response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandshakeResponse {
    /// The Kafka error code.
    pub code: ErrorCode,
    /// The offered mechanisms.
    pub mechanisms: Vec<&'static str>,
    /// Whether to close the connection afterwards.
    pub closes: bool,
}

/// The fields of a SaslAuthenticate response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthenticateResponse {
    /// The Kafka error code.
    pub code: ErrorCode,
    /// A user-facing error message.
    pub message: Option<String>,
    /// The mechanism's bytes for the client.
    pub auth_bytes: Vec<u8>,
    /// The session lifetime, or 0 if it is unlimited.
    pub session_lifetime_ms: i64,
    /// The reason for a failure, for logging. The connection is then closed after a delay, because
    /// clients with outdated passwords retry immediately (KIP-306).
    pub failure: Option<LoginFailure>,
}

/// The result of a SaslAuthenticate request.
#[derive(Debug)]
pub enum Progress {
    /// Send this response.
    Response(AuthenticateResponse),
    /// Run this check off the shard, then get the response from [`Session::password_checked`]. The
    /// connection must not be read meanwhile.
    Check(PasswordCheck),
}

impl Session {
    /// Creates a session that must authenticate.
    #[must_use]
    pub const fn new() -> Self {
        let state = State::Authenticating {
            has_versions: false,
        };
        Self {
            state,
            is_unframed: false,
        }
    }

    /// Creates a session that needs no SASL, because it has a client certificate or authentication
    /// is not required.
    #[must_use]
    pub const fn preauthenticated(principal: Principal) -> Self {
        Self {
            state: State::Open(Login {
                principal,
                mechanism: None,
                source: UserSource::External,
                started_ms: 0,
                expires_ms: None,
            }),
            is_unframed: false,
        }
    }

    /// Creates a session whose login has begun outside the Kafka protocol.
    pub(super) const fn continuing(mechanism: Mechanism, exchange: Exchange) -> Self {
        Self {
            state: State::LoggingIn {
                mechanism,
                exchange,
                previous: None,
            },
            is_unframed: false,
        }
    }

    /// Decides how to handle a request with this API key and version. Call it before decoding, so
    /// that only three APIs are ever decoded for unauthenticated clients.
    pub fn admit(&mut self, now: Now, key: i16, version: i16) -> Admission {
        let api = ApiKey::from_key(key);
        match &mut self.state {
            State::Authenticating { has_versions } => match api {
                Some(ApiKey::SaslHandshake) => Admission::Login,
                Some(api @ ApiKey::ApiVersions) if !*has_versions => {
                    *has_versions = api.has_version(version);
                    Admission::Serve
                }
                _ => Admission::Close(CloseReason::NoLogin),
            },
            State::LoggingIn { .. } => match api {
                Some(ApiKey::SaslAuthenticate) => Admission::Login,
                _ => {
                    self.state = State::Failed;
                    Admission::IllegalState { closes: true }
                }
            },
            State::Open(login) => match api {
                Some(ApiKey::SaslHandshake) if login.may_reauthenticate(now) => Admission::Login,
                _ if login.is_expired(now) => Admission::Close(CloseReason::Expired),
                Some(ApiKey::SaslHandshake | ApiKey::SaslAuthenticate) => {
                    Admission::IllegalState { closes: false }
                }
                _ => Admission::Serve,
            },
            State::Failed => Admission::Close(CloseReason::NoLogin),
        }
    }

    /// Handles SaslHandshake, given the mechanisms offered on this connection. After an unsupported
    /// mechanism, the client may try another.
    pub fn handshake(
        &mut self,
        version: i16,
        mechanism: &str,
        offered: &[Mechanism],
    ) -> HandshakeResponse {
        let mechanisms = offered.iter().map(|mechanism| mechanism.name()).collect();
        let chosen = Mechanism::from_name(mechanism).filter(|chosen| offered.contains(chosen));
        let previous = match &self.state {
            State::Authenticating { .. } => None,
            State::Open(login) => Some(login.clone()),
            State::LoggingIn { .. } | State::Failed => {
                return HandshakeResponse {
                    code: ErrorCode::IllegalSaslState,
                    mechanisms,
                    closes: true,
                };
            }
        };
        let (code, closes) = match chosen {
            // Re-authentication needs SaslAuthenticate (KIP-368).
            _ if version < 1 && previous.is_some() => (ErrorCode::UnsupportedVersion, true),
            None => (ErrorCode::UnsupportedSaslMechanism, false),
            Some(mechanism) => {
                self.state = State::LoggingIn {
                    mechanism,
                    exchange: Exchange::Initial,
                    previous,
                };
                self.is_unframed = version < 1;
                (ErrorCode::None, false)
            }
        };
        HandshakeResponse {
            code,
            mechanisms,
            closes,
        }
    }

    /// Returns whether the next frame is a message of the mechanism instead of a request, as after
    /// SaslHandshake version 0. Pass such a frame to [`Self::authenticate`], not to [`Self::admit`].
    #[must_use]
    pub const fn expects_unframed(&self) -> bool {
        self.is_unframed && matches!(self.state, State::LoggingIn { .. })
    }

    /// Returns the mechanism of the login in progress, if any.
    #[must_use]
    pub const fn attempted_mechanism(&self) -> Option<Mechanism> {
        match &self.state {
            State::LoggingIn { mechanism, .. } => Some(*mechanism),
            State::Authenticating { .. } | State::Open(_) | State::Failed => None,
        }
    }

    /// Returns the user name in a login's first message, for logging. Returns `None` for a token,
    /// and for a malformed message, because any part of that could be the password.
    #[must_use]
    pub fn claimed_user(&self, message: &[u8]) -> Option<String> {
        let State::LoggingIn {
            mechanism,
            exchange: Exchange::Initial,
            ..
        } = &self.state
        else {
            return None;
        };
        match mechanism {
            Mechanism::Plain => PlainMessage::claimed_user(message),
            Mechanism::Scram(_) => ClientFirst::parse(message).ok().map(|first| first.user),
            Mechanism::OauthBearer => None,
        }
    }

    /// Handles SaslAuthenticate. `nonce` must be freshly random for each call.
    pub fn authenticate(
        &mut self,
        now: Now,
        message: &[u8],
        nonce: [u8; NONCE_LEN],
        verifiers: &Verifiers<'_>,
    ) -> Progress {
        let state = std::mem::replace(&mut self.state, State::Failed);
        let State::LoggingIn {
            mechanism,
            exchange,
            previous,
        } = state
        else {
            self.state = state;
            return Progress::Response(AuthenticateResponse::illegal_state());
        };
        let is_same_mechanism = previous
            .as_ref()
            .is_none_or(|it| it.mechanism == Some(mechanism));
        let result = match is_same_mechanism {
            true => exchange.handle_message(now, mechanism, message, nonce, verifiers),
            false => Err(LoginFailure::MechanismChanged),
        };
        let (exchange, progress) = match result {
            Err(failure) => {
                return Progress::Response(AuthenticateResponse::rejection(mechanism, failure));
            }
            Ok(Outcome::Authenticated(authenticated)) => {
                let response =
                    self.open(now, mechanism, previous, authenticated, verifiers.settings);
                return Progress::Response(response);
            }
            Ok(Outcome::Continue(exchange, challenge)) => {
                let response = AuthenticateResponse::success(challenge, None);
                (exchange, Progress::Response(response))
            }
            Ok(Outcome::Check(check)) => (Exchange::Password, Progress::Check(check)),
        };
        self.state = State::LoggingIn {
            mechanism,
            exchange,
            previous,
        };
        progress
    }

    /// Completes a SaslAuthenticate after its password check.
    pub fn password_checked(
        &mut self,
        now: Now,
        password: CheckedPassword,
        verifiers: &mut Verifiers<'_>,
    ) -> AuthenticateResponse {
        match std::mem::replace(&mut self.state, State::Failed) {
            State::LoggingIn {
                mechanism,
                exchange: Exchange::Password,
                previous,
            } => match password.verdict(now, verifiers) {
                Ok(authenticated) => {
                    self.open(now, mechanism, previous, authenticated, verifiers.settings)
                }
                Err(failure) => AuthenticateResponse::rejection(mechanism, failure),
            },
            _ => AuthenticateResponse::illegal_state(),
        }
    }

    /// Returns the authenticated principal. During re-authentication this is the previous one.
    #[must_use]
    pub fn principal(&self) -> Option<&Principal> {
        self.login().map(|login| &login.principal)
    }

    /// Returns the SASL mechanism of the login, if any.
    #[must_use]
    pub fn mechanism(&self) -> Option<Mechanism> {
        self.login()?.mechanism
    }

    /// Returns whether the client logged in by password, and its user has since been removed from
    /// the cluster or from the JAAS configuration. The connection must then be closed.
    #[must_use]
    pub fn is_revoked(&self, users: &Cluster, is_jaas_user: impl FnOnce(&str) -> bool) -> bool {
        self.login().is_some_and(|login| match login.source {
            UserSource::Cluster => users.credentials(login.principal.name()).is_empty(),
            UserSource::Jaas => !is_jaas_user(login.principal.name()),
            UserSource::External | UserSource::Delegation(_) => false,
        })
    }

    /// Returns the delegation token with which the client logged in, if any.
    #[must_use]
    pub fn delegation(&self) -> Option<&TokenLogin> {
        match &self.login()?.source {
            UserSource::Delegation(token) => Some(token),
            _ => None,
        }
    }

    fn login(&self) -> Option<&Login> {
        match &self.state {
            State::Open(login) => Some(login),
            State::LoggingIn { previous, .. } => previous.as_ref(),
            State::Authenticating { .. } | State::Failed => None,
        }
    }

    fn open(
        &mut self,
        now: Now,
        mechanism: Mechanism,
        previous: Option<Login>,
        authenticated: Authenticated,
        settings: &SaslSettings,
    ) -> AuthenticateResponse {
        let principal = Principal::user(&authenticated.user);
        if previous.is_some_and(|previous| previous.principal != principal) {
            return AuthenticateResponse::rejection(mechanism, LoginFailure::UserChanged);
        }
        let lifetime_ms = settings.lifetime_ms(authenticated.remaining_ms);
        self.state = State::Open(Login {
            principal,
            mechanism: Some(mechanism),
            source: authenticated.source,
            started_ms: now.monotonic_ms,
            expires_ms: lifetime_ms.map(|lifetime| now.monotonic_ms.saturating_add(lifetime)),
        });
        AuthenticateResponse::success(authenticated.response, lifetime_ms)
    }
}

impl Default for Session {
    fn default() -> Self {
        Self::new()
    }
}

impl Login {
    fn may_reauthenticate(&self, now: Now) -> bool {
        let has_interval_elapsed =
            now.monotonic_ms.saturating_sub(self.started_ms) >= LOGIN_INTERVAL_MS;
        self.expires_ms.is_some() && (has_interval_elapsed || self.is_expired(now))
    }

    fn is_expired(&self, now: Now) -> bool {
        self.expires_ms
            .is_some_and(|expires_ms| now.monotonic_ms >= expires_ms)
    }
}

impl AuthenticateResponse {
    fn success(auth_bytes: Vec<u8>, lifetime_ms: Option<u64>) -> Self {
        let lifetime_ms = lifetime_ms.map(|lifetime| i64::try_from(lifetime).unwrap_or(i64::MAX));
        Self {
            code: ErrorCode::None,
            message: None,
            auth_bytes,
            session_lifetime_ms: lifetime_ms.unwrap_or_default(),
            failure: None,
        }
    }

    fn rejection(mechanism: Mechanism, failure: LoginFailure) -> Self {
        let message =
            format!("authentication by {mechanism} failed: the credentials are not valid");
        Self {
            code: ErrorCode::SaslAuthenticationFailed,
            message: Some(message),
            failure: Some(failure),
            ..Self::success(Vec::new(), None)
        }
    }

    fn illegal_state() -> Self {
        Self {
            code: ErrorCode::IllegalSaslState,
            message: Some("SaslAuthenticate must follow SaslHandshake".to_owned()),
            ..Self::success(Vec::new(), None)
        }
    }
}
