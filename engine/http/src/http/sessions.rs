//! Console login sessions. The browser holds a random token, which the broker maps to a user in
//! memory.

use std::cell::RefCell;
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use millrace_model::text::hex;
use millrace_replication::cluster::UserCredential;
use millrace_runtime::collections::HashMap;
use millrace_runtime::random_bits;
use millrace_security::Principal;
use millrace_shard::shard::Shard;

/// Idle timeout of a session.
const IDLE: Duration = Duration::from_secs(30 * 60);

/// Maximum lifetime of a session.
const LONGEST: Duration = Duration::from_secs(12 * 60 * 60);

/// Maximum number of sessions. A new one evicts the least recently used.
const MAX_SESSIONS: usize = 200;

/// Failed logins allowed per address and minute.
const WRONG_A_MINUTE: u32 = 5;

const MINUTE: Duration = Duration::from_secs(60);

/// Maximum number of addresses whose failed logins are tracked.
const MAX_WRONG: usize = 1_000;

/// The active sessions and the recent failed logins.
#[derive(Default)]
pub(super) struct Sessions {
    known: RefCell<HashMap<String, Session>>,
    wrong: RefCell<HashMap<IpAddr, (Instant, u32)>>,
}

struct Session {
    user: Principal,
    name: String,
    /// The user's credentials at login. A password change ends the session.
    credentials: Vec<UserCredential>,
    begun: Instant,
    used: Instant,
}

impl Sessions {
    /// Returns whether an address is blocked after too many failed logins.
    pub(super) fn has_to_wait(&self, address: IpAddr) -> bool {
        let wrong = self.wrong.borrow();
        let tried = wrong.get(&address);
        tried.is_some_and(|(since, count)| {
            millrace_runtime::elapsed(*since) < MINUTE && *count >= WRONG_A_MINUTE
        })
    }

    /// Records a failed login.
    pub(super) fn was_wrong(&self, address: IpAddr) {
        let mut wrong = self.wrong.borrow_mut();
        wrong.retain(|_, (since, _)| millrace_runtime::elapsed(*since) < MINUTE);
        if wrong.len() < MAX_WRONG {
            let tried = wrong.entry(address);
            tried.or_insert((millrace_runtime::now(), 0)).1 += 1;
        }
    }

    /// Creates a session and returns its token.
    ///
    /// # Errors
    /// The operating system failed to provide random bytes.
    pub(super) fn begin(&self, shard: &Shard, name: &str, user: Principal) -> io::Result<String> {
        let token = hex(&[random_bits()?, random_bits()?].concat());
        let now = millrace_runtime::now();
        let session = Session {
            user,
            name: name.to_owned(),
            credentials: shard.metadata().cluster().credentials(name).to_vec(),
            begun: now,
            used: now,
        };
        let mut known = self.known.borrow_mut();
        known.retain(|_, session| session.is_alive());
        if known.len() >= MAX_SESSIONS {
            let idle = known.iter().min_by_key(|(_, session)| session.used);
            let idle = idle.map(|(token, _)| token.clone());
            idle.map(|token| known.remove(&token));
        }
        known.insert(token.clone(), session);
        Ok(token)
    }

    /// Returns the user of a valid session and resets its idle timeout.
    pub(super) fn user(&self, shard: &Shard, token: &str) -> Option<Principal> {
        let mut known = self.known.borrow_mut();
        let session = known.get_mut(token)?;
        let cluster = shard.metadata().cluster();
        if !session.is_alive() || cluster.credentials(&session.name) != session.credentials {
            known.remove(token);
            return None;
        }
        session.used = millrace_runtime::now();
        Some(session.user.clone())
    }

    pub(super) fn end(&self, token: &str) {
        self.known.borrow_mut().remove(token);
    }
}

impl Session {
    fn is_alive(&self) -> bool {
        millrace_runtime::elapsed(self.used) < IDLE
            && millrace_runtime::elapsed(self.begun) < LONGEST
    }
}
