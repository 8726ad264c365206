//! Per-shard authentication: users and passwords, the token issuer, and the limit on concurrent
//! password checks.
//!
//! Checking a plaintext password takes a few milliseconds. The checks run on blocking threads, a
//! few at a time, so that wrong passwords do not slow down other clients.

use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_config::config::{Config, KafkaListener, ListenerProtocol};
use millrace_macros::boxed;
use millrace_model::{ErrorCode, ShardId};
use millrace_replication::cluster::{
    Changed, Cluster, ConfigOwner, FOUNDING_SETTING, ScramMechanism,
};
use millrace_runtime::{blocking, random_bits, sleep};
use millrace_security::certificate::{self, PrincipalMapping};
pub use millrace_security::credentials::SALT_LEN;
use millrace_security::sasl::{
    AuthenticateResponse, BoundLogin, CheckedPassword, Decoy, DelegationVerifier, JaasUsers,
    LoginFailure, Mechanism, NONCE_LEN, PasswordCache, PasswordCheck, Progress, SaslSettings,
    Session, Verifiers,
};
use millrace_security::token::{TokenError, TokenVerifier};
use millrace_security::{Now, Principal, Secret};
use millrace_shard::budget::{BudgetError, MemoryBudget};
use millrace_shard::clock;
use millrace_shard::notice::{Notified, Notify};
use millrace_shard::shard::Shard;
use millrace_shard::shard::access::jaas_users_of;
use millrace_shard::shard::services::Service;
use millrace_wire::LOGIN_KEY_LEN;

/// Delay after a failed login, because clients with an outdated password retry immediately and
/// forever (KIP-306).
pub const REJECTION_DELAY: Duration = Duration::from_millis(100);

const _: () = assert!(
    SALT_LEN == NONCE_LEN,
    "salts and nonces share one generator"
);

/// Time for a new delegation token to reach this broker. Clients do not retry a failed login.
const NEW_TOKEN_WAIT: Duration = Duration::from_secs(2);

/// How long a token login waits for the issuer's keys, which are missing only after a reload has
/// added the issuer.
const KEYS_TIMEOUT: Duration = Duration::from_secs(5);

/// The mechanism name logged for certificate authentication.
pub const CERTIFICATE: &str = "certificate";

/// The mechanism name logged for a successful login with a delegation token.
pub const DELEGATION_TOKEN: &str = "delegation-token";

/// Concurrent password checks per shard.
const MAX_CONCURRENT_CHECKS: usize = 1;

/// Maximum clients waiting for a password check. Further ones are disconnected.
const MAX_WAITING_CHECKS: usize = 1_000;

/// The setting that limits the lifetime of a login.
const MAX_REAUTH: &str = "connections.max.reauth.ms";

/// The setting that maps certificate subjects to user names.
const MAPPING_RULES: &str = "ssl.principal.mapping.rules";

/// The password mechanisms, most secure first.
const MECHANISMS: [Mechanism; 3] = [
    Mechanism::Scram(ScramMechanism::Sha512),
    Mechanism::Scram(ScramMechanism::Sha256),
    Mechanism::Plain,
];

/// A shard's authentication state: password cache, check limit and token verifier.
pub struct Logins {
    passwords: OnceCell<RefCell<PasswordCache>>,
    checks: MemoryBudget,
    /// `None` while tokens are not accepted.
    tokens: RefCell<Option<Arc<TokenVerifier>>>,
    keys_changed: Notify,
    /// Notified on shard 0, which fetches the issuer's keys.
    key_is_missing: Notify,
    /// Created at the first login after a reload, if delegation tokens are enabled.
    delegation: RefCell<Option<DelegationVerifier>>,
    metadata_changed: Notify,
    /// The parsed mapping rules for certificates outside Kafka listeners, until the next reload.
    mapping: RefCell<Option<PrincipalMapping>>,
    /// See [`super::is_secured`].
    pub(super) is_secured: Cell<bool>,
}

impl Default for Logins {
    fn default() -> Self {
        Self {
            passwords: OnceCell::new(),
            checks: MemoryBudget::new(MAX_CONCURRENT_CHECKS, MAX_WAITING_CHECKS),
            tokens: RefCell::default(),
            keys_changed: Notify::default(),
            key_is_missing: Notify::default(),
            delegation: RefCell::default(),
            metadata_changed: Notify::default(),
            mapping: RefCell::default(),
            is_secured: Cell::new(false),
        }
    }
}

impl Service for Logins {
    fn cluster_changed(&self, shard: &Rc<Shard>, _: &[Changed]) {
        // Record the state now, because the bootstrap user can be deleted later.
        super::is_secured(shard);
        self.metadata_changed.notify();
    }

    fn config_reloaded(&self, _: &Rc<Shard>) {
        self.mapping.take();
        self.delegation.take();
    }
}

impl Logins {
    /// Runs `verify` with verifiers for the current users of a Kafka listener. Without a listener,
    /// the JAAS users of all listeners are accepted.
    ///
    /// # Errors
    /// The system cannot provide random bytes.
    pub fn with_verifiers<T>(
        &self,
        shard: &Shard,
        listener: Option<&KafkaListener>,
        verify: impl FnOnce(&mut Verifiers<'_>) -> T,
    ) -> io::Result<T> {
        let cluster = shard.metadata().cluster();
        let mut passwords = self.passwords()?.borrow_mut();
        let jaas_users = match listener {
            Some(listener) => Rc::new(jaas_users_on(listener)),
            None => shard.access().jaas_users(),
        };
        let mut delegation = self.delegation.borrow_mut();
        if delegation.is_none() {
            *delegation = shard
                .config()
                .delegation_key
                .clone()
                .map(DelegationVerifier::new);
        }
        Ok(verify(&mut Verifiers {
            delegation: delegation.as_ref(),
            settings: &settings(&shard.config(), listener),
            users: &cluster,
            jaas_users: &jaas_users,
            passwords: &mut passwords,
            decoy: &decoy(&cluster),
            tokens: self.tokens.borrow().as_deref(),
        }))
    }

    /// Checks a password on a blocking thread.
    ///
    /// # Errors
    /// Too many checks are waiting.
    #[boxed]
    pub async fn check(&self, check: PasswordCheck) -> Result<CheckedPassword, BudgetError> {
        let _permit = self.checks.acquire(1).await?;
        Ok(blocking(move || check.run()).await)
    }

    /// Waits briefly for a delegation token that another broker may just have created.
    #[boxed]
    pub async fn await_token(&self, shard: &Shard, id: &str) {
        let arrived = async {
            while shard.metadata().cluster().token(id).is_none() {
                self.metadata_changed.notified().await;
            }
        };
        or(arrived, sleep(NEW_TOKEN_WAIT)).await;
    }

    /// Sets the token verifier. `None` disables token logins.
    pub fn set_token_verifier(&self, verifier: Option<Arc<TokenVerifier>>) {
        self.tokens.replace(verifier);
        self.keys_changed.notify();
    }

    /// Returns whether the issuer's keys are loaded.
    pub fn accepts_tokens(&self) -> bool {
        self.tokens.borrow().is_some()
    }

    /// Resolves at the next call of [`Self::set_token_verifier`].
    pub fn keys_changed(&self) -> Notified<'_> {
        self.keys_changed.notified()
    }

    /// Waits briefly for the keys of the configured issuer. Returns whether a token can be verified.
    pub async fn wait_for_keys(&self, shard: &Shard) -> bool {
        let can_verify = || self.accepts_tokens() || !shard.access().setup().has_issuer;
        if !can_verify() {
            or(self.keys_changed(), sleep(KEYS_TIMEOUT)).await;
        }
        can_verify()
    }

    /// Resolves on shard 0 at the next call of [`report_missing_key`] for an unknown key.
    pub fn key_is_missing(&self) -> Notified<'_> {
        self.key_is_missing.notified()
    }

    /// Authenticates a bearer token. Returns its user, and its expiry in Unix milliseconds.
    ///
    /// # Errors
    /// The token is invalid, or the issuer's keys are not loaded yet.
    pub fn log_in_by_token(
        &self,
        shard: &Shard,
        token: &str,
    ) -> Result<(Principal, u64), LoginError> {
        let tokens = self.tokens.borrow();
        let Some(verifier) = tokens.as_deref() else {
            return Err(match shard.access().setup().has_issuer {
                true => io::Error::other("the token issuer's keys are not loaded yet").into(),
                false => LoginFailure::NoIssuer.into(),
            });
        };
        let now_ms = clock::timestamp().0;
        let verified = verifier.verify(&Secret::from(token.to_owned()), now_ms);
        let verified = verified.map_err(LoginFailure::from)?;
        let now_ms = u64::try_from(now_ms).unwrap_or(0);
        let expiry_ms = now_ms.saturating_add(verified.remaining_ms);
        Ok((Principal::user(&verified.subject), expiry_ms))
    }

    /// Maps a client certificate that TLS has verified to a principal, by the broker-wide
    /// `ssl.principal.mapping.rules`. Returns `None` if no rule matches.
    pub fn principal_of_certificate(&self, shard: &Shard, der: &[u8]) -> Option<Principal> {
        let mut mapping = self.mapping.borrow_mut();
        if mapping.is_none() {
            let config = shard.config();
            let rules = config.settings_of_kafka.get(MAPPING_RULES);
            // Invalid rules are rejected with the configuration.
            *mapping = PrincipalMapping::parse(rules.map_or("", String::as_str)).ok();
        }
        map_certificate(der, mapping.as_ref()?).ok()
    }

    /// Returns whether a user who logged in with [`Self::log_in`] no longer exists. It does not
    /// apply to tokens and certificates, whose users the broker does not store.
    pub fn is_revoked(&self, shard: &Shard, user: &Principal) -> bool {
        let cluster = shard.metadata().cluster();
        cluster.credentials(user.name()).is_empty()
            && !shard.access().jaas_users().contains(user.name())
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
    #[boxed]
    pub async fn log_in(
        &self,
        shard: &Shard,
        user: &str,
        password: &Secret,
    ) -> Result<Principal, LoginError> {
        let mut session = Session::new();
        session.handshake(1, Mechanism::Plain.name(), &[Mechanism::Plain]);
        let message = [b"\0", user.as_bytes(), b"\0", password.expose()].concat();
        let message = Secret::new(message);
        let response = self.authenticate(shard, &mut session, message.expose());
        let response = response.await?;
        match (response.failure, session.principal()) {
            (None, Some(user)) if response.code == ErrorCode::None => Ok(user.clone()),
            (failure, _) => Err(LoginError::Rejected(
                failure.unwrap_or(LoginFailure::UnknownUser),
            )),
        }
    }

    /// Verifies the last message of a login outside Kafka listeners. The caller enforces the
    /// lifetime in the response.
    ///
    /// # Errors
    /// The credentials cannot be checked now.
    #[boxed]
    pub async fn authenticate(
        &self,
        shard: &Shard,
        session: &mut Session,
        message: &[u8],
    ) -> io::Result<AuthenticateResponse> {
        let now = || Now {
            monotonic_ms: 0,
            unix_ms: clock::timestamp().0,
        };
        // Only the first message of SCRAM needs a nonce.
        let progress = self.with_verifiers(shard, None, |verifiers| {
            session.authenticate(now(), message, [0; NONCE_LEN], verifiers)
        })?;
        let checked = match progress {
            Progress::Response(response) => return Ok(response),
            Progress::Check(check) => self.check(check).await.map_err(io::Error::other)?,
        };
        if let Some(id) = checked.proven_token() {
            self.await_token(shard, id).await;
        }
        self.with_verifiers(shard, None, |verifiers| {
            session.password_checked(now(), checked, verifiers)
        })
    }

    fn passwords(&self) -> io::Result<&RefCell<PasswordCache>> {
        if let Some(cached) = self.passwords.get() {
            return Ok(cached);
        }
        let key = Secret::new([random_bits()?, random_bits()?].concat());
        let new = || RefCell::new(PasswordCache::new(&key));
        Ok(self.passwords.get_or_init(new))
    }
}

/// The reason for a failed login.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    /// The credentials were rejected. The reason is for the log, not for the client.
    #[error(transparent)]
    Rejected(#[from] LoginFailure),
    /// Too many passwords are being checked, or the system has no random bytes.
    #[error(transparent)]
    Unverified(#[from] io::Error),
}

/// Requests a refresh of the issuer's keys if a login failed because its token names an unknown key.
pub fn report_missing_key(shard: &Rc<Shard>, failure: &LoginFailure) {
    if !matches!(failure, LoginFailure::Token(TokenError::UnknownKey(_))) {
        return;
    }
    let task_shard = Rc::clone(shard);
    let notify = async move |shard: Rc<Shard>| shard.service::<Logins>().key_is_missing.notify();
    shard.spawn(async move {
        // A shard that has ended needs no keys.
        let _ = task_shard.on(ShardId(0), notify).await;
    });
}

/// Generates the broker's part of a nonce.
///
/// # Errors
/// The system cannot provide random bytes.
pub fn nonce() -> io::Result<[u8; NONCE_LEN]> {
    let random_bytes = [random_bits()?, random_bits()?].concat();
    let mut nonce = [0; NONCE_LEN];
    nonce.copy_from_slice(&random_bytes[..NONCE_LEN]);
    Ok(nonce)
}

/// Returns the SASL mechanisms that a listener offers. `is_private` is whether the connection is
/// encrypted or local. If it is not, mechanisms that send a secret are offered only where a named
/// listener enables them explicitly.
pub fn offered_mechanisms(
    listener: &KafkaListener,
    has_issuer: bool,
    is_private: bool,
) -> Vec<Mechanism> {
    let by_token = has_issuer.then_some(Mechanism::OauthBearer);
    let mut offered = match (listener.protocol, &listener.mechanisms) {
        (ListenerProtocol::Plaintext | ListenerProtocol::Ssl, _) => return Vec::new(),
        (ListenerProtocol::Adaptive, Some(enabled)) => enabled.clone(),
        (_, Some(enabled)) => return enabled.clone(),
        (_, None) => MECHANISMS.into_iter().chain(by_token).collect(),
    };
    offered.retain(|mechanism| is_private || !mechanism.sends_secret());
    offered
}

/// Maps a client certificate to a principal.
///
/// # Errors
/// The subject is unreadable or matches no rule. The message is for the log.
pub fn map_certificate(der: &[u8], mapping: &PrincipalMapping) -> Result<Principal, String> {
    let subject = certificate::subject(der).map_err(|error| error.to_string())?;
    let user = mapping.principal(&subject);
    user.ok_or_else(|| format!("no rule in {MAPPING_RULES} matches `{subject}`"))
}

/// Returns the lifetime of a login, or 0 if it is unlimited.
fn lifetime_ms(config: &Config, listener: Option<&KafkaListener>) -> u64 {
    let broker_default = || config.settings_of_kafka.get(MAX_REAUTH)?.parse().ok();
    listener
        .and_then(|it| it.max_reauth_ms)
        .or_else(broker_default)
        .unwrap_or(0)
}

fn settings(config: &Config, listener: Option<&KafkaListener>) -> SaslSettings {
    SaslSettings::new(lifetime_ms(config, listener))
}

/// Returns a listener's JAAS users. On a named listener they replace the cluster's users for PLAIN.
fn jaas_users_on(listener: &KafkaListener) -> JaasUsers {
    let users = jaas_users_of(std::slice::from_ref(listener));
    match listener.protocol {
        ListenerProtocol::Adaptive => users,
        _ => users.exclusive(),
    }
}

/// Derives the decoy from a secret that all brokers share and never disclose to unauthenticated
/// clients.
fn decoy(cluster: &Cluster) -> Decoy {
    let settings = cluster.configs(ConfigOwner::AllBrokers).iter();
    let mut founding_id = settings.filter(|entry| entry.name == FOUNDING_SETTING);
    let secret = founding_id
        .next()
        .map_or_else(String::new, |entry| entry.value.clone());
    Decoy::new(&Secret::from(secret))
}
