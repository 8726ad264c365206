//! Console login sessions. The browser holds a random token, which the broker maps to a user in
//! memory.

use std::cell::RefCell;
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use millrace_model::text::hex;
use millrace_net::http::HttpRequest;
use millrace_net::tls::Password;
use millrace_replication::cluster::UserCredential;
use millrace_runtime::collections::HashMap;
use millrace_runtime::random_bits;
use millrace_security::Principal;
use millrace_shard::clock;
use millrace_shard::shard::Shard;

/// Idle timeout of a session.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Maximum lifetime of a session.
const MAX_LIFETIME: Duration = Duration::from_secs(12 * 60 * 60);

/// Maximum number of sessions. A new one evicts the least recently used.
const MAX_SESSIONS: usize = 200;

/// Failed logins allowed per address and minute.
const FAILURES_PER_MINUTE: u32 = 5;

const MINUTE: Duration = Duration::from_secs(60);

/// Maximum number of addresses whose failed logins are tracked.
const MAX_TRACKED_ADDRESSES: usize = 1_000;

/// Number of characters of the cluster ID in the cookie name.
const CLUSTER_ID_CHARS: usize = 8;

/// The active sessions and the recent failed logins.
#[derive(Default)]
pub(super) struct Sessions {
    sessions: RefCell<HashMap<String, Session>>,
    failures: RefCell<HashMap<IpAddr, (Instant, u32)>>,
}

struct Session {
    user: Principal,
    credential: Credential,
    started_at: Instant,
    last_used_at: Instant,
}

/// What a user logged in with. A session does not outlast it.
#[derive(Clone)]
pub(super) enum Credential {
    Password(PasswordSnapshot),
    Token { expires_ms: u64 },
}

impl Credential {
    pub(super) fn is_valid(&self, shard: &Shard) -> bool {
        match self {
            Self::Password(passwords) => passwords.are_current(shard),
            Self::Token { expires_ms } => {
                u64::try_from(clock::timestamp().0).is_ok_and(|now| now < *expires_ms)
            }
        }
    }
}

/// A user's passwords at the time of a login. The login ends when they change.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct PasswordSnapshot {
    name: String,
    /// The SCRAM credentials in the cluster's metadata.
    stored: Vec<UserCredential>,
    /// The passwords in the JAAS configurations of the listeners.
    configured: Vec<Password>,
}

impl PasswordSnapshot {
    pub(super) fn of(shard: &Shard, name: &str) -> Self {
        let listeners = shard.config().kafka_listeners();
        let configured = listeners.iter().filter_map(|it| it.plain_users.get(name));
        Self {
            name: name.to_owned(),
            stored: shard.metadata().cluster().credentials(name).to_vec(),
            configured: configured.cloned().collect(),
        }
    }

    fn are_current(&self, shard: &Shard) -> bool {
        match self.configured.is_empty() {
            true => shard.metadata().cluster().credentials(&self.name) == self.stored,
            false => *self == Self::of(shard, &self.name),
        }
    }
}

impl Sessions {
    /// Returns whether an address is blocked after too many failed logins.
    pub(super) fn is_blocked(&self, address: IpAddr) -> bool {
        let failures = self.failures.borrow();
        let entry = failures.get(&address);
        entry.is_some_and(|(since, count)| {
            millrace_runtime::elapsed(*since) < MINUTE && *count >= FAILURES_PER_MINUTE
        })
    }

    /// Records a failed login.
    pub(super) fn record_failure(&self, address: IpAddr) {
        let mut failures = self.failures.borrow_mut();
        failures.retain(|_, (since, _)| millrace_runtime::elapsed(*since) < MINUTE);
        if failures.len() < MAX_TRACKED_ADDRESSES {
            let entry = failures.entry(address);
            entry.or_insert((millrace_runtime::now(), 0)).1 += 1;
        }
    }

    /// Creates a session and returns its token.
    ///
    /// # Errors
    /// The operating system failed to provide random bytes.
    pub(super) fn create(&self, user: Principal, credential: Credential) -> io::Result<String> {
        let token = hex(&[random_bits()?, random_bits()?].concat());
        let now = millrace_runtime::now();
        let session = Session {
            user,
            credential,
            started_at: now,
            last_used_at: now,
        };
        let mut sessions = self.sessions.borrow_mut();
        sessions.retain(|_, session| session.is_alive());
        if sessions.len() >= MAX_SESSIONS {
            let least_recently_used = sessions
                .iter()
                .min_by_key(|(_, session)| session.last_used_at);
            let least_recently_used = least_recently_used.map(|(token, _)| token.clone());
            least_recently_used.map(|token| sessions.remove(&token));
        }
        sessions.insert(token.clone(), session);
        Ok(token)
    }

    /// Returns the user of a valid session and resets its idle timeout.
    pub(super) fn user(&self, shard: &Shard, token: &str) -> Option<Principal> {
        let mut sessions = self.sessions.borrow_mut();
        let session = sessions.get_mut(token)?;
        if !session.is_valid(shard) {
            sessions.remove(token);
            return None;
        }
        session.last_used_at = millrace_runtime::now();
        Some(session.user.clone())
    }

    /// Returns whether a session is valid, without resetting its idle timeout.
    pub(super) fn is_valid(&self, shard: &Shard, token: &str) -> bool {
        let sessions = self.sessions.borrow();
        sessions.get(token).is_some_and(|it| it.is_valid(shard))
    }

    pub(super) fn end(&self, token: &str) {
        self.sessions.borrow_mut().remove(token);
    }
}

impl Session {
    fn is_valid(&self, shard: &Shard) -> bool {
        self.is_alive() && self.credential.is_valid(shard)
    }

    fn is_alive(&self) -> bool {
        millrace_runtime::elapsed(self.last_used_at) < IDLE_TIMEOUT
            && millrace_runtime::elapsed(self.started_at) < MAX_LIFETIME
    }
}

/// Returns the cookie name. It identifies this broker because browsers send cookies to every port
/// of a host.
fn cookie_name(shard: &Shard) -> String {
    let id = shard.cluster_id().chars();
    let id: String = id
        .filter(char::is_ascii_alphanumeric)
        .take(CLUSTER_ID_CHARS)
        .collect();
    format!("millrace-{id}-{}", shard.broker())
}

/// Builds the session cookie. It has no `Path`, so that it applies to the API under any proxy
/// prefix.
pub(super) fn cookie(shard: &Shard, request: &HttpRequest, token: &str) -> String {
    let name = cookie_name(shard);
    let is_https = request.is_encrypted || request.header("x-forwarded-proto") == Some("https");
    let secure = if is_https { "; Secure" } else { "" };
    format!("{name}={token}; HttpOnly; SameSite=Strict{secure}")
}

/// Returns the session token in a request's cookies.
pub(super) fn token<'a>(shard: &Shard, request: &'a HttpRequest) -> Option<&'a str> {
    let name = cookie_name(shard);
    let cookies = request.header("cookie")?.split(';');
    let mut pairs = cookies.filter_map(|cookie| cookie.trim().split_once('='));
    pairs.find_map(|(key, token)| (key == name).then_some(token))
}
