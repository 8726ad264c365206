//! Checks clear-text passwords, from PLAIN or any other source.
//!
//! They are checked against the SCRAM credential, which takes a few milliseconds of PBKDF2. To
//! spare clients that reconnect often, verified passwords are cached as an HMAC under a per-process
//! key.

use std::collections::HashMap;
use std::fmt;
use std::num::NonZeroU32;

use millrace_replication::cluster::{Cluster, ScramCredential, ScramMechanism};
use ring::hmac;
use subtle::{Choice, ConstantTimeEq};

use super::scram::Decoy;
use super::{LoginFailure, PlainMessage};
use crate::Secret;
use crate::credentials::from_password;

/// Maximum users in the cache, at roughly a hundred bytes each.
const MAX_CACHED: usize = 10_000;

/// The HMAC of a verified password.
type PasswordTag = [u8; 32];

/// A cache of verified passwords. Each shard has its own.
///
/// **Invariant:** an entry covers the stored credential, so it becomes invalid when the password
/// changes or the user is deleted.
pub struct PasswordCache {
    key: hmac::Key,
    tags: HashMap<String, PasswordTag>,
}

/// A pending check of a clear-text password against a stored credential.
#[derive(Debug)]
pub(super) struct PlainCheck {
    message: PlainMessage,
    mechanism: ScramMechanism,
    credential: ScramCredential,
    exists: bool,
}

/// The result of a [`PlainCheck`].
#[derive(Debug)]
pub(super) struct CheckedPlain {
    check: PlainCheck,
    is_valid: bool,
}

impl PasswordCache {
    /// Creates an empty cache. `key` is generated randomly when the process starts.
    #[must_use]
    pub fn new(key: &Secret) -> Self {
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, key.expose()),
            tags: HashMap::new(),
        }
    }

    fn contains(&self, check: &PlainCheck) -> bool {
        let cached = self.tags.get(&check.message.user);
        cached.is_some_and(|cached| cached.ct_eq(&self.tag(check)).into())
    }

    fn insert(&mut self, check: &PlainCheck) {
        if self.tags.len() >= MAX_CACHED {
            self.tags.clear();
        }
        let tag = self.tag(check);
        self.tags.insert(check.message.user.clone(), tag);
    }

    fn tag(&self, check: &PlainCheck) -> PasswordTag {
        let mut context = hmac::Context::with_key(&self.key);
        let PlainMessage { user, password } = &check.message;
        for part in [
            user.as_bytes(),
            &check.credential.stored_key,
            password.expose(),
        ] {
            context.update(&(part.len() as u64).to_be_bytes());
            context.update(part);
        }
        let tag = context.sign();
        tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }
}

impl fmt::Debug for PasswordCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PasswordCache({})", self.tags.len())
    }
}

impl PlainCheck {
    pub(super) fn new(message: PlainMessage, users: &Cluster, decoy: &Decoy) -> Self {
        let user = &message.user;
        let stored = ScramMechanism::ALL.into_iter().find_map(|mechanism| {
            let credential = users.credential(user, mechanism)?;
            Some((mechanism, credential.clone()))
        });
        let exists = stored.is_some();
        let fake = decoy.credential(user, ScramMechanism::Sha256);
        let (mechanism, credential) = stored.unwrap_or((ScramMechanism::Sha256, fake));
        Self {
            message,
            mechanism,
            credential,
            exists,
        }
    }

    /// Returns whether the password is cached and the user's credential is unchanged.
    pub(super) fn is_cached(&self, passwords: &PasswordCache) -> bool {
        passwords.contains(self) && self.exists
    }

    pub(super) fn user(&self) -> &str {
        &self.message.user
    }

    /// Runs the check, which takes a few milliseconds. Call it off the shards, with limited
    /// concurrency. An unknown user takes as long as a real one.
    pub(super) fn run(self) -> CheckedPlain {
        let Self {
            message,
            mechanism,
            credential,
            exists,
        } = &self;
        let rounds = NonZeroU32::new(credential.iterations).unwrap_or(NonZeroU32::MIN);
        let derived = from_password(*mechanism, &message.password, &credential.salt, rounds);
        let is_same = derived.stored_key.ct_eq(&credential.stored_key);
        let is_valid = (is_same & Choice::from(u8::from(*exists))).into();
        CheckedPlain {
            check: self,
            is_valid,
        }
    }
}

impl CheckedPlain {
    pub(super) fn user(&self) -> &str {
        self.check.user()
    }

    /// Returns the user if the password matched and the credential is still current, and caches the
    /// password.
    pub(super) fn verdict(
        self,
        users: &Cluster,
        passwords: &mut PasswordCache,
    ) -> Result<String, LoginFailure> {
        let PlainCheck {
            message,
            mechanism,
            credential,
            exists,
        } = &self.check;
        let is_known = users.credential(&message.user, *mechanism) == Some(credential);
        if !self.is_valid || !is_known {
            return Err(LoginFailure::invalid_credentials(*exists));
        }
        passwords.insert(&self.check);
        Ok(self.check.message.user)
    }
}
