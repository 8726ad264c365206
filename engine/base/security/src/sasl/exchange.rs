//! One SASL exchange, from the client's first message to the result.

use super::check::{Check, JaasCheck, PasswordCheck};
use super::delegated::{self, TokenLogin};
use super::oauth_bearer::{REJECTION, SEPARATOR};
use super::password::PlainCheck;
use super::scram::{NONCE_LEN, PendingProof};
use super::{BearerMessage, ClientFirst, Mechanism, PlainMessage, Verifiers};
use crate::Now;
use crate::token::TokenError;

/// The reason why a login failed. It is logged but never sent to the client, because it would
/// reveal which users exist.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginFailure {
    /// The message is not valid for the mechanism.
    #[error("the message is malformed: it should have {0}")]
    Malformed(&'static str),
    /// The authorization id names another user.
    #[error("the client tried to act as another user")]
    AuthzidMismatch,
    /// The user does not exist.
    #[error("there is no such user")]
    UnknownUser,
    /// The password is wrong.
    #[error("the password is wrong")]
    WrongPassword,
    /// The nonce of the final message does not match.
    #[error("the nonce does not match")]
    Nonce,
    /// The final message is bound to another connection.
    #[error(
        "the login is bound to another TLS connection: the connection to this broker may have been intercepted"
    )]
    ChannelBindingMismatch,
    /// The broker has no key for delegation tokens.
    #[error("delegation.token.secret.key is not set")]
    DelegationDisabled,
    /// The HMAC is correct, but the delegation token is no longer valid.
    #[error("the delegation token has expired or was removed")]
    DelegationExpired,
    /// The token was rejected.
    #[error("the token was rejected: {0}")]
    Token(#[from] TokenError),
    /// No issuer is configured.
    #[error("no token issuer is configured")]
    NoIssuer,
    /// Re-authentication must not change the user.
    #[error("the client re-authenticated as another user")]
    UserChanged,
    /// Re-authentication must not change the mechanism.
    #[error("the client re-authenticated with another mechanism")]
    MechanismChanged,
}

/// The state of an exchange.
#[derive(Debug)]
pub(super) enum Exchange {
    /// No message has been received yet.
    Initial,
    /// The SCRAM challenge has been sent.
    Scram(Box<PendingProof>),
    /// The SCRAM challenge for a delegation token has been sent.
    Delegation(Box<PendingProof>),
    /// A password is being checked on another thread.
    Password,
    /// The token was rejected, and the client must acknowledge the error.
    TokenRejected(LoginFailure),
}

/// The result of one message.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The exchange continues with this challenge.
    Continue(Exchange, Vec<u8>),
    /// A password must be checked first.
    Check(PasswordCheck),
    /// The client is authenticated.
    Authenticated(Authenticated),
}

/// An authenticated user.
#[derive(Debug)]
pub(super) struct Authenticated {
    pub(super) user: String,
    pub(super) response: Vec<u8>,
    /// The credential's remaining lifetime, if it expires.
    pub(super) remaining_ms: Option<u64>,
    pub(super) source: UserSource,
}

/// Where a user is defined, which decides what revokes a login.
#[derive(Clone, Debug)]
pub(super) enum UserSource {
    /// The cluster stores the user.
    Cluster,
    /// A JAAS configuration lists the user.
    Jaas,
    /// A token or a certificate names the user.
    External,
    /// The user owns this delegation token.
    Delegation(Box<TokenLogin>),
}

impl LoginFailure {
    /// Returns the failure for a wrong password or proof, depending on whether the user exists.
    pub(super) const fn invalid_credentials(exists: bool) -> Self {
        match exists {
            true => Self::WrongPassword,
            false => Self::UnknownUser,
        }
    }
}

impl Authenticated {
    pub(super) fn by_password(user: String, source: UserSource) -> Self {
        Self {
            user,
            response: Vec::new(),
            remaining_ms: None,
            source,
        }
    }
}

impl Exchange {
    /// Handles a message from the client. `nonce` must be random.
    pub(super) fn handle_message(
        self,
        now: Now,
        mechanism: Mechanism,
        message: &[u8],
        nonce: [u8; NONCE_LEN],
        verifiers: &Verifiers<'_>,
    ) -> Result<Outcome, LoginFailure> {
        match (self, mechanism) {
            (Self::Initial, Mechanism::Plain) => plain(PlainMessage::parse(message)?, verifiers),
            (Self::Initial, Mechanism::Scram(scram)) => {
                let first = ClientFirst::parse(message)?;
                if first.is_token() {
                    let pending = PendingProof::for_token(scram, &first, verifiers.decoy, nonce)?;
                    let challenge = pending.challenge().to_vec();
                    return Ok(Outcome::Continue(
                        Self::Delegation(Box::new(pending)),
                        challenge,
                    ));
                }
                let lookup = |user: &str| verifiers.users.credential(user, scram);
                let pending = PendingProof::begin(scram, &first, lookup, verifiers.decoy, nonce)?;
                let challenge = pending.challenge().to_vec();
                Ok(Outcome::Continue(Self::Scram(Box::new(pending)), challenge))
            }
            (Self::Initial, Mechanism::OauthBearer) => Ok(match token(now, message, verifiers) {
                Ok(authenticated) => Outcome::Authenticated(authenticated),
                Err(failure) => Outcome::Continue(Self::TokenRejected(failure), REJECTION.to_vec()),
            }),
            (Self::Scram(pending), _) => proof(&pending, message, verifiers),
            (Self::Delegation(pending), _) => delegated::finish(now, *pending, message, verifiers),
            (Self::TokenRejected(failure), _) if message == [SEPARATOR] => Err(failure),
            (Self::TokenRejected(_), _) => Err(LoginFailure::Malformed("one ^A")),
            (Self::Password, _) => Err(LoginFailure::Malformed("waited for the password check")),
        }
    }
}

fn plain(message: PlainMessage, verifiers: &Verifiers<'_>) -> Result<Outcome, LoginFailure> {
    let accepted = |user, source| Outcome::Authenticated(Authenticated::by_password(user, source));
    if verifiers
        .jaas_users
        .accepts(&message.user, &message.password)
    {
        return Ok(accepted(message.user, UserSource::Jaas));
    }
    if verifiers.jaas_users.is_exclusive() {
        return Err(LoginFailure::invalid_credentials(
            verifiers.jaas_users.contains(&message.user),
        ));
    }
    let check = PlainCheck::new(message, verifiers.users, verifiers.decoy);
    Ok(match check.is_cached(verifiers.passwords) {
        true => accepted(check.user().to_owned(), UserSource::Cluster),
        false => Outcome::Check(PasswordCheck(Check::Plain(check))),
    })
}

fn proof(
    pending: &PendingProof,
    message: &[u8],
    verifiers: &Verifiers<'_>,
) -> Result<Outcome, LoginFailure> {
    match pending.finish(message) {
        Ok(response) => {
            pending.check_still_valid(verifiers.users)?;
            Ok(Outcome::Authenticated(Authenticated {
                response,
                ..Authenticated::by_password(pending.user().to_owned(), UserSource::Cluster)
            }))
        }
        Err(failure) => {
            let check = JaasCheck::after_failure(failure, pending, message, verifiers.jaas_users)?;
            Ok(Outcome::Check(PasswordCheck(Check::Jaas(Box::new(check)))))
        }
    }
}

fn token(
    now: Now,
    message: &[u8],
    verifiers: &Verifiers<'_>,
) -> Result<Authenticated, LoginFailure> {
    let BearerMessage {
        authorization_id: authorized,
        token,
    } = BearerMessage::parse(message)?;
    let verifier = verifiers.tokens.ok_or(LoginFailure::NoIssuer)?;
    let verified = verifier.verify(&token, now.unix_ms)?;
    if authorized.is_some_and(|authzid| authzid != verified.subject) {
        return Err(LoginFailure::AuthzidMismatch);
    }
    Ok(Authenticated {
        user: verified.subject,
        response: Vec::new(),
        remaining_ms: Some(verified.remaining_ms),
        source: UserSource::External,
    })
}
