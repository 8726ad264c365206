//! Authenticates a connection, and logs in again before its session expires (as in KIP-368).
//!
//! If a renewal fails, the broker closes the connection when the session ends, and the next
//! connection reports the error.

use std::sync::Arc;
use std::time::Duration;

use millrace_model::ErrorCode;
use millrace_wire::{LOGIN_EXTERNAL, reset_error};
use quinn::{Connection, ConnectionError, TransportErrorCode};
use rustls::RootCertStore;
use tokio::sync::oneshot;

use crate::ClientError;
use crate::client_certificate::ClientCertificate;
use crate::link::Remote;
use crate::login::{self, parse_lifetime, send_login, unsupported_by_older_broker};
use crate::runtime::race;
use crate::tokens::Tokens;

/// The fraction of a session's lifetime after which it is renewed.
pub(crate) const RENEWAL_FRACTION: f64 = 0.8;

/// Delay after a renewal that may succeed later.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The settings that only [`crate::ClientBuilder`] has.
#[derive(Debug, Default)]
pub(crate) struct Security {
    /// If set, these CAs replace [`crate::ConnectOptions::trust`].
    pub(crate) system_roots: Option<Arc<RootCertStore>>,
    pub(crate) certificate: Option<ClientCertificate>,
    pub(crate) tokens: Option<Tokens>,
}

/// A guard that renews the session of a connection until it is dropped.
#[derive(Debug)]
pub(crate) struct Session {
    _renewed: oneshot::Sender<()>,
}

/// The reason for a login.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Connect,
    Renew,
}

impl Session {
    /// Authenticates a new connection.
    pub(crate) async fn open(
        remote: &Arc<Remote>,
        connection: &Connection,
    ) -> Result<Self, ClientError> {
        let lifetime = log_in(remote, connection, Purpose::Connect).await;
        let lifetime =
            lifetime.map_err(|error| rejected_certificate(connection).unwrap_or(error))?;
        let (renewed, dropped) = oneshot::channel::<()>();
        if let Some(lifetime) = lifetime {
            let (task_remote, connection) = (Arc::clone(remote), connection.clone());
            remote.runtime.spawn(async move {
                let ended = race(dropped, connection.closed());
                race(ended, renew(&task_remote, &connection, lifetime)).await;
            });
        }
        Ok(Self { _renewed: renewed })
    }
}

async fn renew(remote: &Arc<Remote>, connection: &Connection, lifetime: Duration) {
    let mut delay = lifetime.mul_f64(RENEWAL_FRACTION);
    loop {
        remote.runtime.sleep(delay).await;
        delay = match log_in(remote, connection, Purpose::Renew).await {
            Ok(Some(lifetime)) => lifetime.mul_f64(RENEWAL_FRACTION),
            Ok(None) => return,
            Err(error) => {
                tracing::warn!(broker = %connection.remote_address(), %error, "cannot renew the session");
                // After a rejection, the broker accepts no further login on this connection.
                if !error.is_retriable() {
                    return;
                }
                RETRY_BACKOFF
            }
        };
    }
}

/// Returns the lifetime of the new session, if the broker reports one.
async fn log_in(
    remote: &Arc<Remote>,
    connection: &Connection,
    purpose: Purpose,
) -> Result<Option<Duration>, ClientError> {
    if let Some(credentials) = &remote.options.credentials {
        return login::log_in(remote, connection, credentials).await;
    }
    if let Some(tokens) = &remote.security.tokens {
        return send_token(remote, connection, tokens, purpose).await;
    }
    if remote.security.certificate.is_some() {
        // Without this, a broker that ignores the certificate would serve an anonymous client.
        let confirmed = send_login(remote, connection, LOGIN_EXTERNAL.into()).await;
        confirmed.map_err(unsupported_by_older_broker("client certificates"))?;
    }
    Ok(None)
}

async fn send_token(
    remote: &Arc<Remote>,
    connection: &Connection,
    tokens: &Tokens,
    purpose: Purpose,
) -> Result<Option<Duration>, ClientError> {
    let retriable = |reason: String| ClientError::Connect {
        broker: connection.remote_address(),
        reason,
    };
    let token = tokens.current(remote).await;
    let token = token.map_err(|reason| retriable(format!("cannot get a token: {reason}")))?;
    let message = [b"n,,\x01auth=Bearer ", token.value.expose(), b"\x01\x01"].concat();
    let answer = send_login(remote, connection, message).await;
    match answer.map_err(unsupported_by_older_broker("OAuth tokens")) {
        Ok(answer) => {
            let lifetime = parse_lifetime(&answer.message)?;
            if let Some(lifetime) = lifetime {
                tokens.accepted(&token, remote.runtime.now(), lifetime);
            }
            Ok(lifetime)
        }
        Err(error) if error.code() == ErrorCode::SaslAuthenticationFailed => {
            tokens.rejected(&token);
            // The issuer may have replaced its key, so a new connection tries a new token.
            Err(match purpose == Purpose::Connect && token.was_accepted() {
                true => retriable(error.to_string()),
                false => error,
            })
        }
        Err(error) => Err(error),
    }
}

/// Returns the error if the broker has closed the connection because of the client's certificate.
/// In TLS 1.3 that happens after the client has completed its handshake.
fn rejected_certificate(connection: &Connection) -> Option<ClientError> {
    let is_alert = |code| (0..=u8::MAX).any(|alert| TransportErrorCode::crypto(alert) == code);
    let message = match connection.close_reason()? {
        ConnectionError::ApplicationClosed(close)
            if reset_error(close.error_code.into_inner())
                == ErrorCode::ClusterAuthorizationFailed =>
        {
            String::from_utf8_lossy(&close.reason).into_owned()
        }
        ConnectionError::ConnectionClosed(close) if is_alert(close.error_code) => format!(
            "the client certificate was rejected in the handshake ({}); the broker may be of an \
             earlier release or lack tls.client.ca.file, or the key may not be the certificate's",
            String::from_utf8_lossy(&close.reason)
        ),
        _ => return None,
    };
    let code = ErrorCode::SaslAuthenticationFailed;
    Some(ClientError::Broker { code, message })
}
