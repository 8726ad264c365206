//! SCRAM logins with a delegation token (KIP-48).
//!
//! The salt is the decoy's, and the proof is verified before the token is looked up. A client
//! without the HMAC therefore cannot learn whether a token exists.

use std::cell::RefCell;
use std::collections::BTreeMap;

use millrace_replication::cluster::{Cluster, ScramCredential};

use super::check::Check;
use super::exchange::{Authenticated, Outcome, UserSource};
use super::scram::PendingProof;
use super::{LoginFailure, PasswordCheck, Verifiers};
use crate::Now;
use crate::delegation::DelegationKey;

/// Maximum number of cached credentials. Each takes a few hundred bytes on every shard.
const MAX_CACHED: usize = 1_024;

/// Verifies token logins, and caches the SCRAM credentials of successful ones.
#[derive(Debug)]
pub struct DelegationVerifier {
    key: DelegationKey,
    /// By salt, which is specific to a token and a mechanism.
    credentials: RefCell<BTreeMap<Vec<u8>, ScramCredential>>,
}

/// The token of an open session, as it was at the login.
#[derive(Clone, Debug)]
pub struct TokenLogin {
    id: String,
    expiry_ms: i64,
    key: DelegationKey,
}

/// A proof whose credential has not been derived yet.
#[derive(Debug)]
pub(super) struct TokenCheck {
    pending: PendingProof,
    message: Vec<u8>,
    key: DelegationKey,
}

/// A valid proof for a token that has not been looked up yet.
#[derive(Debug)]
pub(super) struct TokenProof {
    pub(super) pending: PendingProof,
    response: Vec<u8>,
    key: DelegationKey,
}

impl DelegationVerifier {
    /// Creates a verifier with an empty cache.
    #[must_use]
    pub fn new(key: DelegationKey) -> Self {
        Self {
            key,
            credentials: RefCell::default(),
        }
    }
}

impl TokenLogin {
    /// Returns whether the key has changed, or the token was removed or now expires earlier.
    #[must_use]
    pub fn is_revoked(&self, cluster: &Cluster, key: Option<&DelegationKey>) -> bool {
        let token = cluster.token(&self.id);
        key != Some(&self.key) || token.is_none_or(|token| token.expiry_ms < self.expiry_ms)
    }
}

/// Handles the final message of a token login.
pub(super) fn finish(
    now: Now,
    pending: PendingProof,
    message: &[u8],
    verifiers: &Verifiers<'_>,
) -> Result<Outcome, LoginFailure> {
    let verifier = verifiers
        .delegation
        .ok_or(LoginFailure::DelegationDisabled)?;
    let key = verifier.key.clone();
    let cached = verifier
        .credentials
        .borrow()
        .get(&pending.credential().salt)
        .cloned();
    if let Some(pending) = cached.map(|cached| pending.with_credential(cached))
        && let Ok(response) = pending.finish(message)
    {
        let proof = TokenProof {
            pending,
            response,
            key,
        };
        return proof.verdict(now, verifiers).map(Outcome::Authenticated);
    }
    let message = message.to_vec();
    let check = Box::new(TokenCheck {
        pending,
        message,
        key,
    });
    Ok(Outcome::Check(PasswordCheck(Check::Token(check))))
}

impl TokenCheck {
    /// Runs PBKDF2 and verifies the proof.
    pub(super) fn run(self) -> Result<TokenProof, LoginFailure> {
        let Self {
            pending,
            message,
            key,
        } = self;
        let pending = pending.with_password(Some(&key.password(pending.user())));
        let response = pending.finish(&message)?;
        Ok(TokenProof {
            pending,
            response,
            key,
        })
    }
}

impl TokenProof {
    /// Returns the owner if the token is valid.
    pub(super) fn verdict(
        self,
        now: Now,
        verifiers: &Verifiers<'_>,
    ) -> Result<Authenticated, LoginFailure> {
        // A reload may have replaced the key during the check.
        let verifier = verifiers
            .delegation
            .filter(|verifier| verifier.key == self.key);
        let verifier = verifier.ok_or(LoginFailure::WrongPassword)?;
        let token = verifiers.users.token(self.pending.user());
        let token = token.filter(|token| !token.has_expired(now.unix_ms));
        let token = token.ok_or(LoginFailure::DelegationExpired)?;
        let (mut cache, credential) =
            (verifier.credentials.borrow_mut(), self.pending.credential());
        cache.insert(credential.salt.clone(), credential.clone());
        if cache.len() > MAX_CACHED {
            cache.clear();
        }
        Ok(Authenticated {
            user: token.owner.clone(),
            response: self.response,
            remaining_ms: Some(token.expiry_ms.abs_diff(now.unix_ms)),
            source: UserSource::Delegation(Box::new(TokenLogin {
                id: token.id.clone(),
                expiry_ms: token.expiry_ms,
                key: self.key,
            })),
        })
    }
}
