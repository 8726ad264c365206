//! Per-shard authentication: users and passwords, the token issuer, and the limit on concurrent
//! password checks.
//!
//! Checking a plaintext password takes a few milliseconds. The checks run on blocking threads, a
//! few at a time, so that wrong passwords do not slow down other clients.

use std::cell::{OnceCell, RefCell};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use millrace_config::config::Config;
use millrace_model::ErrorCode;
use millrace_replication::cluster::{Cluster, ConfigOwner, FOUNDING_SETTING, ScramMechanism};
use millrace_runtime::{blocking, random_bits};
pub use millrace_security::credentials::SALT_LEN;
use millrace_security::sasl::{
    BoundLogin, CheckedPassword, Decoy, GoodPasswords, LoginFailure, Mechanism, NONCE_LEN,
    PasswordCheck, Progress, SaslSettings, Session, Verifiers,
};
use millrace_security::token::TokenVerifier;
use millrace_security::{Now, Principal, Secret};
use millrace_shard::budget::{BudgetError, MemoryBudget};
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::Service;
use millrace_wire::LOGIN_KEY_LEN;

/// Delay after a failed login, because clients with an outdated password retry immediately and
/// forever (KIP-306).
pub const REFUSAL_DELAY: Duration = Duration::from_millis(100);

const _: () = assert!(
    SALT_LEN == NONCE_LEN,
    "salts and nonces share one generator"
);

/// Concurrent password checks per shard.
const CHECKS_AT_A_TIME: usize = 1;

/// Maximum clients waiting for a password check. Further ones are disconnected.
const MAX_WAITING_CHECKS: usize = 1_000;

/// The setting that limits the lifetime of a login.
const MAX_REAUTH: &str = "connections.max.reauth.ms";

/// Minimum login lifetime. With less, clients would reauthenticate before every request.
const LEAST_LIFETIME_MS: u64 = 60_000;

/// The password mechanisms, most secure first.
const MECHANISMS: [Mechanism; 3] = [
    Mechanism::Scram(ScramMechanism::Sha512),
    Mechanism::Scram(ScramMechanism::Sha256),
    Mechanism::Plain,
];

/// A shard's authentication state: password cache, check limit and token verifier.
pub struct Logins {
    passwords: OnceCell<RefCell<GoodPasswords>>,
    checks: MemoryBudget,
    /// `None` while tokens are not accepted.
    tokens: RefCell<Option<Arc<TokenVerifier>>>,
}

impl Default for Logins {
    fn default() -> Self {
        Self {
            passwords: OnceCell::new(),
            checks: MemoryBudget::new(CHECKS_AT_A_TIME, MAX_WAITING_CHECKS),
            tokens: RefCell::default(),
        }
    }
}

impl Service for Logins {}

impl Logins {
    /// Runs `judge` with verifiers for the current users.
    ///
    /// # Errors
    /// The system cannot provide random bytes.
    pub fn judge<T>(
        &self,
        shard: &Shard,
        judge: impl FnOnce(&mut Verifiers<'_>) -> T,
    ) -> io::Result<T> {
        let cluster = shard.metadata().cluster();
        let mut passwords = self.passwords()?.borrow_mut();
        Ok(judge(&mut Verifiers {
            settings: &self.settings(&shard.config()),
            users: &cluster,
            passwords: &mut passwords,
            decoy: &decoy(&cluster),
            tokens: self.tokens.borrow().as_deref(),
        }))
    }

    /// Checks a password on a blocking thread.
    ///
    /// # Errors
    /// Too many checks are waiting.
    pub async fn check(&self, check: PasswordCheck) -> Result<CheckedPassword, BudgetError> {
        let _turn = self.checks.acquire(1).await?;
        Ok(blocking(move || check.run()).await)
    }

    /// Sets the token verifier. `None` disables token logins.
    pub fn take_tokens_of(&self, issuer: Option<Arc<TokenVerifier>>) {
        self.tokens.replace(issuer);
    }

    /// Returns whether token logins are enabled.
    pub fn take_tokens(&self) -> bool {
        self.tokens.borrow().is_some()
    }

    /// Returns the mechanisms offered on a connection. If it can be eavesdropped, only those that
    /// send no secret are offered.
    pub fn offered(&self, config: &Config, is_private: bool) -> Vec<Mechanism> {
        self.settings(config).offered(is_private).collect()
    }

    fn settings(&self, config: &Config) -> SaslSettings {
        let lifetime = lifetime(config).unwrap_or_default().as_millis();
        let lifetime_ms = u64::try_from(lifetime).unwrap_or(u64::MAX);
        let by_token = self.take_tokens().then_some(Mechanism::OauthBearer);
        let mechanisms = MECHANISMS.into_iter().chain(by_token).collect();
        SaslSettings::new(mechanisms, lifetime_ms)
            .expect("there are mechanisms, and no lifetime is too short")
    }

    /// Starts a login that is bound to its connection by this key.
    ///
    /// # Errors
    /// The system cannot provide random bytes.
    pub fn begin_bound(
        &self,
        shard: &Shard,
        message: &[u8],
        key: &[u8; LOGIN_KEY_LEN],
    ) -> io::Result<Result<BoundLogin, LoginFailure>> {
        let (cluster, nonce) = (shard.metadata().cluster(), nonce()?);
        let decoy = decoy(&cluster);
        Ok(BoundLogin::begin(message, key, &cluster, &decoy, nonce))
    }

    /// Authenticates a user, for protocols that carry only a name and a password.
    ///
    /// # Errors
    /// The credentials are wrong, or cannot be checked now.
    pub async fn log_in(
        &self,
        shard: &Shard,
        user: &str,
        password: &Secret,
    ) -> Result<Principal, NoLogin> {
        // The time is irrelevant: this login lasts for one request only.
        let now = Now {
            steady_ms: 0,
            unix_ms: 0,
        };
        let mut session = Session::new();
        session.handshake(1, Mechanism::Plain.name(), &[Mechanism::Plain]);
        let message = [b"\0", user.as_bytes(), b"\0", password.expose()].concat();
        let message = Secret::new(message);
        let progress = self.judge(shard, |by| {
            session.authenticate(now, message.expose(), [0; NONCE_LEN], by)
        })?;
        let answer = match progress {
            Progress::Answer(answer) => answer,
            Progress::Check(check) => {
                let checked = self.check(check).await.map_err(io::Error::other)?;
                self.judge(shard, |by| session.password_checked(now, checked, by))?
            }
        };
        match (answer.failure, session.principal()) {
            (None, Some(user)) if answer.code == ErrorCode::None => Ok(user.clone()),
            (failure, _) => Err(NoLogin::Refused(
                failure.unwrap_or(LoginFailure::UnknownUser),
            )),
        }
    }

    fn passwords(&self) -> io::Result<&RefCell<GoodPasswords>> {
        if let Some(known) = self.passwords.get() {
            return Ok(known);
        }
        let key = Secret::new([random_bits()?, random_bits()?].concat());
        let new = || RefCell::new(GoodPasswords::new(&key));
        Ok(self.passwords.get_or_init(new))
    }
}

/// The reason for a failed login.
#[derive(Debug, thiserror::Error)]
pub enum NoLogin {
    /// The credentials were rejected. The reason is for the log, not for the client.
    #[error(transparent)]
    Refused(#[from] LoginFailure),
    /// Too many passwords are being checked, or the system has no random bytes.
    #[error(transparent)]
    Unjudged(#[from] io::Error),
}

/// Generates the broker's part of a nonce.
///
/// # Errors
/// The system cannot provide random bytes.
pub fn nonce() -> io::Result<[u8; NONCE_LEN]> {
    let drawn = [random_bits()?, random_bits()?].concat();
    let mut nonce = [0; NONCE_LEN];
    nonce.copy_from_slice(&drawn[..NONCE_LEN]);
    Ok(nonce)
}

/// Returns the lifetime of a login, or `None` if it lasts as long as the connection.
pub fn lifetime(config: &Config) -> Option<Duration> {
    let stated = config.settings_of_kafka.get(MAX_REAUTH);
    let lifetime_ms: u64 = stated.and_then(|text| text.parse().ok()).unwrap_or(0);
    (lifetime_ms > 0).then(|| Duration::from_millis(lifetime_ms.max(LEAST_LIFETIME_MS)))
}

/// Derives the decoy from a secret that all brokers share and never disclose to unauthenticated
/// clients.
fn decoy(cluster: &Cluster) -> Decoy {
    let settings = cluster.configs(ConfigOwner::AllBrokers).iter();
    let mut founding = settings.filter(|entry| entry.name == FOUNDING_SETTING);
    let secret = founding
        .next()
        .map_or_else(String::new, |entry| entry.value.clone());
    Decoy::new(&Secret::from(secret))
}
