//! One SASL exchange, from the client's first message to the result.

use super::check::{Check, JaasCheck, PasswordCheck};
use super::delegated::{self, TokenLogin};
use super::oauth_bearer::{REJECTION, SEPARATOR};
use super::password::PlainCheck;
use super::scram::{AwaitsProof, NONCE_LEN};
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
    OtherAuthorized,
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
    OtherConnection,
    /// A native client sent a delegation token.
    #[error("the native protocol does not accept delegation tokens")]
    DelegationToken,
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
    OtherUser,
    /// Re-authentication must not change the mechanism.
    #[error("the client re-authenticated with another mechanism")]
    OtherMechanism,
}

/// The state of an exchange.
#[derive(Debug)]
pub(super) enum Exchange {
    /// No message has been received yet.
    Fresh,
    /// The SCRAM challenge has been sent.
    Scram(Box<AwaitsProof>),
    /// The SCRAM challenge for a delegation token has been sent.
    Delegation(Box<AwaitsProof>),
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
    pub(super) left_ms: Option<u64>,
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
    pub(super) const fn wrong(exists: bool) -> Self {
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
            left_ms: None,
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
        by: &Verifiers<'_>,
    ) -> Result<Outcome, LoginFailure> {
        match (self, mechanism) {
            (Self::Fresh, Mechanism::Plain) => plain(PlainMessage::parse(message)?, by),
            (Self::Fresh, Mechanism::Scram(scram)) => {
                let first = ClientFirst::parse(message)?;
                if first.is_token() {
                    let awaits = AwaitsProof::for_token(scram, &first, by.decoy, nonce)?;
                    let challenge = awaits.challenge().to_vec();
                    return Ok(Outcome::Continue(
                        Self::Delegation(Box::new(awaits)),
                        challenge,
                    ));
                }
                let known = |user: &str| by.users.credential(user, scram);
                let awaits = AwaitsProof::begin(scram, &first, known, by.decoy, nonce)?;
                let challenge = awaits.challenge().to_vec();
                Ok(Outcome::Continue(Self::Scram(Box::new(awaits)), challenge))
            }
            (Self::Fresh, Mechanism::OauthBearer) => Ok(match token(now, message, by) {
                Ok(proven) => Outcome::Authenticated(proven),
                Err(failure) => Outcome::Continue(Self::TokenRejected(failure), REJECTION.to_vec()),
            }),
            (Self::Scram(awaits), _) => proof(&awaits, message, by),
            (Self::Delegation(awaits), _) => delegated::finish(now, *awaits, message, by),
            (Self::TokenRejected(failure), _) if message == [SEPARATOR] => Err(failure),
            (Self::TokenRejected(_), _) => Err(LoginFailure::Malformed("one ^A")),
            (Self::Password, _) => Err(LoginFailure::Malformed("waited for the password check")),
        }
    }
}

fn plain(message: PlainMessage, by: &Verifiers<'_>) -> Result<Outcome, LoginFailure> {
    let accepted = |user, source| Outcome::Authenticated(Authenticated::by_password(user, source));
    if by.jaas_users.accepts(&message.user, &message.password) {
        return Ok(accepted(message.user, UserSource::Jaas));
    }
    if by.jaas_users.is_exclusive() {
        return Err(LoginFailure::wrong(by.jaas_users.contains(&message.user)));
    }
    let check = PlainCheck::new(message, by.users, by.decoy);
    Ok(match check.is_cached(by.passwords) {
        true => accepted(check.user().to_owned(), UserSource::Cluster),
        false => Outcome::Check(PasswordCheck(Check::Plain(check))),
    })
}

fn proof(
    awaits: &AwaitsProof,
    message: &[u8],
    by: &Verifiers<'_>,
) -> Result<Outcome, LoginFailure> {
    match awaits.finish(message) {
        Ok(response) => {
            awaits.check_still_known(by.users)?;
            Ok(Outcome::Authenticated(Authenticated {
                response,
                ..Authenticated::by_password(awaits.user().to_owned(), UserSource::Cluster)
            }))
        }
        Err(failure) => {
            let check = JaasCheck::after(failure, awaits, message, by.jaas_users)?;
            Ok(Outcome::Check(PasswordCheck(Check::Jaas(Box::new(check)))))
        }
    }
}

fn token(now: Now, message: &[u8], by: &Verifiers<'_>) -> Result<Authenticated, LoginFailure> {
    let BearerMessage { authorized, token } = BearerMessage::parse(message)?;
    let verifier = by.tokens.ok_or(LoginFailure::NoIssuer)?;
    let verified = verifier.verify(&token, now.unix_ms)?;
    if authorized.is_some_and(|named| named != verified.subject) {
        return Err(LoginFailure::OtherAuthorized);
    }
    Ok(Authenticated {
        user: verified.subject,
        response: Vec::new(),
        left_ms: Some(verified.left_ms),
        source: UserSource::External,
    })
}
