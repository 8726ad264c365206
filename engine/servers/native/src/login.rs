//! Native protocol authentication: SCRAM in two requests, bound to the connection.
//!
//! The connection then acts as that user until the login expires ([`logins::lifetime`]) or the
//! user is removed from the cluster or the JAAS configuration. The broker then closes it, and the client reconnects.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Instant;

use millrace_model::ErrorCode;
use millrace_net::transport::Connection;
use millrace_operations::operations::Protocol;
use millrace_operations::operations::logins::{self, LoginError, Logins};
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_security::Principal;
use millrace_security::sasl::{BoundLogin, BoundUser, LoginFailure, Mechanism};
use millrace_shard::audit::Attempt;
use millrace_shard::shard::Shard;
use millrace_wire::{LOGIN_KEY_LABEL, LOGIN_KEY_LEN, LoginAnswer, LoginMessage, Response};

/// The login state of a connection.
#[derive(Default)]
pub(super) struct Login(RefCell<State>);

#[derive(Default)]
enum State {
    /// No login has been attempted.
    #[default]
    Initial,
    /// The challenge with the salt has been sent.
    Challenged(Box<BoundLogin>),
    Authenticated {
        user: Principal,
        source: UserSource,
        expires_at: Option<Instant>,
    },
    /// The login failed. Each connection has only one attempt.
    Rejected,
}

/// Where a user is defined.
#[derive(Clone, Copy)]
enum UserSource {
    Cluster,
    Jaas,
}

impl UserSource {
    fn has(self, shard: &Shard, name: &str) -> bool {
        match self {
            Self::Cluster => !shard.metadata().cluster().credentials(name).is_empty(),
            Self::Jaas => shard.access().jaas_users().contains(name),
        }
    }
}

impl Login {
    /// Returns the authenticated user.
    pub(super) fn user(&self) -> Option<Principal> {
        match &*self.0.borrow() {
            State::Authenticated { user, .. } => Some(user.clone()),
            _ => None,
        }
    }

    /// Returns whether the user's credentials have been removed.
    pub(super) fn is_revoked(&self, shard: &Shard) -> bool {
        let state = self.0.borrow();
        let State::Authenticated { user, source, .. } = &*state else {
            return false;
        };
        !source.has(shard, user.name())
    }

    /// Returns when the login expires.
    fn expires_at(&self) -> Option<Instant> {
        match &*self.0.borrow() {
            State::Authenticated { expires_at, .. } => *expires_at,
            _ => None,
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
        let setup = shard.access().setup();
        if !setup.has_users && (setup.has_bootstrap_user || !setup.has_jaas_users) {
            // A starting broker may not know its users yet.
            super::callers::check_secured(shard).await?;
            let setup = shard.access().setup();
            if !setup.has_users && !setup.has_jaas_users && !shard.access().requires_logins() {
                return Err(unexpected_message(
                    "this broker does not require authentication",
                ));
            }
        }
        let before = self.0.replace(State::Rejected);
        let (claimed, mechanism, result) = match before {
            State::Initial => {
                let result = self.begin(shard, connection, message)?;
                (None, "SCRAM", result)
            }
            State::Challenged(login) => {
                let mechanism = Mechanism::Scram(login.mechanism()).name();
                let result = self.finish(shard, &login, message).await?;
                (Some(login.claimed_user().to_owned()), mechanism, result)
            }
            before => {
                self.0.replace(before);
                return Err(unexpected_message(
                    "this connection has already attempted authentication",
                ));
            }
        };
        let attempt = Attempt {
            user: claimed.as_deref(),
            address: connection.remote_address().ip(),
            protocol: Protocol::Native.name(),
            mechanism,
        };
        match result {
            Ok(response) => {
                if self.user().is_some() {
                    shard.audit().record_login(attempt);
                    self.close_on_expiry(shard, connection);
                }
                Ok(Response::Login(Box::new(response)))
            }
            Err(failure) => {
                shard.audit().record_failed_login(attempt, &failure);
                sleep(logins::REJECTION_DELAY).await;
                let message = "invalid user name or password";
                Err(Rejection::new(ErrorCode::SaslAuthenticationFailed, message))
            }
        }
    }

    fn begin(
        &self,
        shard: &Shard,
        connection: &Connection,
        message: &[u8],
    ) -> Result<Result<LoginAnswer, LoginFailure>, Rejection> {
        let mut key = [0; LOGIN_KEY_LEN];
        let exported = connection.export_keying_material(&mut key, LOGIN_KEY_LABEL, b"");
        exported.map_err(|_| unexpected_message("this connection has no TLS"))?;
        let result = shard.service::<Logins>().begin_bound(shard, message, &key);
        let result = result.map_err(|error| unverifiable(&error))?;
        Ok(result.map(|login| {
            let response = LoginAnswer {
                mechanism: login.mechanism().number(),
                message: login.challenge().to_vec(),
            };
            self.0.replace(State::Challenged(Box::new(login)));
            response
        }))
    }

    async fn finish(
        &self,
        shard: &Shard,
        login: &BoundLogin,
        message: &[u8],
    ) -> Result<Result<LoginAnswer, LoginFailure>, Rejection> {
        let (user, source) = match verify(shard, login, message).await {
            Ok(verified) => verified,
            Err(LoginError::Rejected(failure)) => return Ok(Err(failure)),
            Err(LoginError::Unverified(error)) => return Err(unverifiable(&error)),
        };
        let lifetime = logins::lifetime(&shard.config());
        self.0.replace(State::Authenticated {
            user: Principal::user(&user.name),
            source,
            expires_at: lifetime.map(|lifetime| millrace_runtime::now() + lifetime),
        });
        Ok(Ok(LoginAnswer {
            mechanism: login.mechanism().number(),
            message: user.response,
        }))
    }

    /// Closes the connection when the login expires.
    fn close_on_expiry(&self, shard: &Shard, connection: &Connection) {
        let Some(expires_at) = self.expires_at() else {
            return;
        };
        let connection = connection.clone();
        shard.spawn(async move {
            let remaining = expires_at.saturating_duration_since(millrace_runtime::now());
            let expiry = async {
                sleep(remaining).await;
                close(&connection, b"the authenticated session has expired");
            };
            let closed = async {
                connection.closed().await;
            };
            futures_lite::future::or(expiry, closed).await;
        });
    }
}

/// Verifies the final message against the cluster's users, and then against the JAAS users.
async fn verify(
    shard: &Shard,
    login: &BoundLogin,
    message: &[u8],
) -> Result<(BoundUser, UserSource), LoginError> {
    let stored = login.finish(message, &shard.metadata().cluster());
    let check = match stored {
        Ok(user) => return Ok((user, UserSource::Cluster)),
        Err(failure) => login.check_jaas(message, failure, &shard.access().jaas_users())?,
    };
    let user = shard.service::<Logins>().check_jaas(check).await?;
    // A reload during the check may have removed the user.
    match UserSource::Jaas.has(shard, &user.name) {
        true => Ok((user, UserSource::Jaas)),
        false => Err(LoginFailure::UnknownUser.into()),
    }
}

fn unverifiable(error: &io::Error) -> Rejection {
    millrace_log::error!(%error, "credentials cannot be verified");
    let message = "the credentials cannot be verified";
    Rejection::new(ErrorCode::UnknownServerError, message)
}

/// Closes a connection whose client must log in again.
pub(super) fn close(connection: &Connection, reason: &[u8]) {
    let code = super::stream::application_code(ErrorCode::SaslAuthenticationFailed);
    connection.close(code, reason);
}

fn unexpected_message(message: &str) -> Rejection {
    Rejection::new(ErrorCode::IllegalSaslState, message)
}
