//! Verifies signed JWTs (RFC 7515, RFC 7519) from an OpenID provider with the provider's keys.
//!
//! A [`TokenVerifier`] always checks the signature. It also checks the issuer and the audience,
//! unless [`IssuerSettings`] explicitly waive them. The algorithm must be on an allowlist and match
//! the key; the token's header alone is never trusted (RFC 8725).
//!
//! This module does not fetch keys. [`TokenError::UnknownKey`] indicates that newer keys may help,
//! and [`KeyRefresh`] schedules the fetch.

mod claims;
mod keys;
mod refresh;
mod settings;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;

use crate::Secret;
use claims::Claims;

pub use keys::{Algorithm, KeySet, KeySetError, MAX_KEYS};
pub use refresh::{KeyRefresh, RefreshIntervals};
pub use settings::{IssuerSettingError, IssuerSettings, KeySetSource};

/// The claims that a token must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenRules {
    /// The required `iss`, compared exactly. Empty only if [`IssuerSettings`] waive the check.
    pub issuer: String,
    /// The accepted audiences, one of which must be in `aud`. Empty only if [`IssuerSettings`]
    /// waive the check.
    pub audiences: Vec<String>,
    /// The claim with the user name, by default `sub`.
    pub subject_claim: String,
    /// The allowed clock skew between the provider and the broker.
    pub clock_skew_ms: i64,
}

/// Verifies tokens.
#[derive(Clone, Debug)]
pub struct TokenVerifier {
    rules: TokenRules,
    keys: KeySet,
}

/// A verified token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedToken {
    /// The user name.
    pub subject: String,
    /// The remaining lifetime.
    pub remaining_ms: u64,
}

/// The reason why a token was rejected. The message is logged and contains nothing from the token
/// except its key id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token is not a signed JWT.
    #[error("it is not a signed JWT")]
    Malformed,
    /// The token is unsigned or uses an unsupported algorithm.
    #[error("its signature algorithm is not supported")]
    Algorithm,
    /// The key is unknown. The issuer may have newer keys.
    #[error("its key {0:?} is not known")]
    UnknownKey(String),
    /// The signature is invalid.
    #[error("its signature is wrong")]
    Signature,
    /// A required claim is missing or has the wrong type.
    #[error("it has no usable claim `{0}`")]
    Claim(&'static str),
    /// The issuer does not match.
    #[error("it is from another issuer")]
    Issuer,
    /// No audience matches.
    #[error("it is for another audience")]
    Audience,
    /// The token has expired.
    #[error("it has expired")]
    Expired,
    /// The token is not valid yet.
    #[error("it is not valid yet")]
    NotYetValid,
}

/// The token rules are incomplete.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("tokens need an issuer, an audience and a claim that names the user")]
pub struct RulesError;

impl TokenVerifier {
    /// Creates a verifier with the issuer's current keys.
    ///
    /// # Errors
    /// The issuer, an audience or the subject claim is missing or empty.
    pub fn new(rules: TokenRules, keys: KeySet) -> Result<Self, RulesError> {
        let is_strict = !rules.issuer.is_empty()
            && !rules.subject_claim.is_empty()
            && !rules.audiences.is_empty()
            && rules.audiences.iter().all(|audience| !audience.is_empty());
        is_strict.then_some(Self { rules, keys }).ok_or(RulesError)
    }

    /// Verifies a token at the given time.
    ///
    /// # Errors
    /// The token is not signed by the issuer for an accepted audience, or is not currently valid.
    pub fn verify(&self, token: &Secret, unix_ms: i64) -> Result<VerifiedToken, TokenError> {
        let token = token.expose();
        let (signed, signature) = split_last(token).ok_or(TokenError::Malformed)?;
        let (header, payload) = split_last(signed).ok_or(TokenError::Malformed)?;
        let header = claims::Header::parse(&decode(header)?)?;
        let key = self.keys.find(&header)?;
        if !key.verifies(header.algorithm, signed, &decode(signature)?) {
            return Err(TokenError::Signature);
        }
        let claims = Claims::parse(&decode(payload)?, &self.rules.subject_claim)?;
        if !self.rules.issuer.is_empty()
            && claims.issuer.as_ref().ok_or(TokenError::Claim("iss"))? != &self.rules.issuer
        {
            return Err(TokenError::Issuer);
        }
        let is_expected = |audience: &String| self.rules.audiences.contains(audience);
        if !self.rules.audiences.is_empty() && !claims.audiences.iter().any(is_expected) {
            return Err(TokenError::Audience);
        }
        let remaining_ms = claims.remaining_ms(unix_ms, self.rules.clock_skew_ms)?;
        Ok(VerifiedToken {
            subject: claims.subject,
            remaining_ms,
        })
    }
}

fn split_last(token: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = token.iter().rposition(|byte| *byte == b'.')?;
    Some((&token[..at], &token[at + 1..]))
}

fn decode(part: &[u8]) -> Result<Vec<u8>, TokenError> {
    let decoded = BASE64_URL_SAFE_NO_PAD.decode(part);
    decoded.map_err(|_| TokenError::Malformed)
}
