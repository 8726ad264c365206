//! Delegation tokens (KIP-48).
//!
//! The metadata holds no secret: a broker computes a token's HMAC from its ID. Commands carry the
//! proposer's time, so every broker applies them with the same result.
//!
//! **Invariant:** a repeated command changes nothing, because a proposal may be retried.

use std::sync::Arc;

use millrace_model::{ErrorCode, SharedMap};

use super::{Applied, Changed, Cluster, QUEUES, reject};
use crate::metadata::Rejection;

/// Maximum number of tokens, which take a few MB in each snapshot.
const MAX_TOKENS: usize = 10_000;

/// Maximum number of tokens of one owner, because creating a token requires no permission.
const MAX_TOKENS_PER_OWNER: usize = 1_000;

/// Maximum number of renewers of a token.
const MAX_RENEWERS: usize = 16;

/// Maximum total bytes of a token's ID and user names.
const MAX_TEXT_LEN: usize = 1_024;

/// The tokens by ID.
pub(super) type Tokens = SharedMap<Arc<str>, Arc<DelegationToken>>;

/// A delegation token. Users are named without the principal type, and times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct DelegationToken {
    /// The random ID, which is the user name in a login.
    pub id: String,
    /// The user whose permissions and quotas apply.
    pub owner: String,
    /// The user who created the token.
    pub requester: String,
    /// The users who may renew and expire the token, in addition to the owner.
    pub renewers: Vec<String>,
    /// When the token was created.
    pub issued_ms: i64,
    /// When the token expires unless it is renewed.
    pub expiry_ms: i64,
    /// The latest possible expiry.
    pub max_ms: i64,
}

/// A change to a delegation token.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum TokenChange {
    /// Adds a token, and removes those that had expired when it was issued.
    Create(DelegationToken),
    /// Changes the expiry of a token that has not expired.
    SetExpiry {
        /// The token ID.
        id: String,
        /// The proposer's time.
        now_ms: i64,
        /// The new expiry.
        expiry_ms: i64,
    },
    /// Removes a token if it exists.
    Remove {
        /// The token ID.
        id: String,
    },
}

impl DelegationToken {
    /// Returns whether the token has expired at `now_ms`.
    #[must_use]
    pub const fn has_expired(&self, now_ms: i64) -> bool {
        self.expiry_ms <= now_ms
    }

    /// Returns whether `user` is the owner or a renewer.
    #[must_use]
    pub fn is_renewable_by(&self, user: &str) -> bool {
        self.owner == user || self.renewers.iter().any(|renewer| renewer == user)
    }

    /// Returns the owner, the requester and the renewers.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        let users = [&self.owner, &self.requester].into_iter();
        users.chain(&self.renewers).map(String::as_str)
    }

    /// Validates the token.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if a name is empty or a limit is exceeded.
    pub fn check(&self) -> Result<(), Rejection> {
        let texts = || self.users().chain([self.id.as_str()]);
        if self.renewers.len() > MAX_RENEWERS
            || texts().any(str::is_empty)
            || texts().map(str::len).sum::<usize>() > MAX_TEXT_LEN
        {
            let message = format!(
                "a delegation token may have at most {MAX_RENEWERS} renewers, {MAX_TEXT_LEN} bytes of names and no empty name"
            );
            return reject(ErrorCode::InvalidRequest, message);
        }
        Ok(())
    }
}

impl Cluster {
    /// Returns the delegation tokens, ordered by ID. Some may have expired.
    pub fn tokens(&self) -> impl ExactSizeIterator<Item = &Arc<DelegationToken>> {
        self.tokens.values()
    }

    /// Returns a delegation token, which may have expired.
    #[must_use]
    pub fn token(&self, id: &str) -> Option<&DelegationToken> {
        self.tokens.get(id).map(|token| &**token)
    }

    pub(super) fn alter_token(&mut self, change: &TokenChange) -> Result<Applied, Rejection> {
        if self.feature_level < QUEUES {
            let message = format!("delegation tokens need feature level {QUEUES}");
            return reject(ErrorCode::InvalidRequest, message);
        }
        match change {
            TokenChange::Create(token) if self.token(&token.id).is_some() => {}
            TokenChange::Create(token) => self.create_token(token)?,
            TokenChange::SetExpiry {
                id,
                now_ms,
                expiry_ms,
            } => {
                let Some(token) = self.tokens.get_mut(id.as_str()) else {
                    return reject(
                        ErrorCode::DelegationTokenNotFound,
                        "the token does not exist",
                    );
                };
                if token.has_expired(*now_ms) && token.expiry_ms != *expiry_ms {
                    return reject(ErrorCode::DelegationTokenExpired, "the token has expired");
                }
                let token = Arc::make_mut(token);
                token.expiry_ms = token.max_ms.min(*expiry_ms);
            }
            TokenChange::Remove { id } => drop(self.tokens.remove(id.as_str())),
        }
        Ok(Applied::done(vec![Changed::Tokens]))
    }

    /// Removes the tokens that match, and returns whether there were any.
    pub(super) fn remove_tokens(&mut self, matches: impl Fn(&DelegationToken) -> bool) -> bool {
        let before = self.tokens.clone();
        for token in before.values().filter(|token| matches(token)) {
            self.tokens.remove(token.id.as_str());
        }
        self.tokens.len() < before.len()
    }

    /// Validates and stores a token.
    pub(super) fn insert_token(&mut self, token: DelegationToken) -> Result<(), Rejection> {
        token.check()?;
        self.tokens
            .insert(token.id.as_str().into(), Arc::new(token));
        Ok(())
    }

    fn create_token(&mut self, token: &DelegationToken) -> Result<(), Rejection> {
        let valid = || self.tokens().filter(|it| !it.has_expired(token.issued_ms));
        let owner_count = valid().filter(|it| it.owner == token.owner).count();
        if valid().count() >= MAX_TOKENS || owner_count >= MAX_TOKENS_PER_OWNER {
            let message = format!(
                "a cluster may have at most {MAX_TOKENS} delegation tokens, and {MAX_TOKENS_PER_OWNER} per owner; expire unused ones"
            );
            return reject(ErrorCode::PolicyViolation, message);
        }
        self.insert_token(token.clone())?;
        self.remove_tokens(|it| it.has_expired(token.issued_ms));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use millrace_model::ClusterId;

    use super::super::Command;
    use super::*;

    fn founded(level: u16) -> Cluster {
        let (mut state, cluster) = (Cluster::default(), ClusterId([1; 16]));
        state
            .apply(
                state.applied.next(),
                &Command::CreateCluster { cluster, level },
            )
            .unwrap();
        state
    }

    fn apply(state: &mut Cluster, change: TokenChange) -> ErrorCode {
        let bytes = Command::AlterToken(Box::new(change)).to_bytes_at(QUEUES);
        let applied = state.apply(state.applied.next(), &Command::from_bytes(&bytes).unwrap());
        applied.map_or_else(|rejection| rejection.code, |_| ErrorCode::None)
    }

    fn create(id: usize, owner: &str, issued_ms: i64) -> TokenChange {
        TokenChange::Create(DelegationToken {
            id: id.to_string(),
            owner: owner.to_owned(),
            requester: "requester".to_owned(),
            renewers: vec!["renewer".to_owned()],
            issued_ms,
            expiry_ms: issued_ms + 10,
            max_ms: issued_ms + 100,
        })
    }

    #[test]
    fn tokens_need_the_feature_level_and_survive_a_snapshot() {
        assert_eq!(
            apply(&mut founded(QUEUES - 1), create(0, "a", 0)),
            ErrorCode::InvalidRequest
        );
        let mut state = founded(QUEUES);
        assert_eq!(apply(&mut state, create(0, "a", 0)), ErrorCode::None);
        let restored = Cluster::from_snapshot(&state.to_snapshot()).unwrap();
        assert_eq!(restored.token("0").unwrap().owner, "a");
        assert_eq!(restored, state);
        assert_eq!(founded(QUEUES).changes_to(&restored), [Changed::Tokens]);
    }

    #[test]
    fn a_late_renewal_does_not_restore_a_token() {
        let mut state = founded(QUEUES);
        let set = |now_ms, expiry_ms| TokenChange::SetExpiry {
            id: "0".to_owned(),
            now_ms,
            expiry_ms,
        };
        assert_eq!(
            apply(&mut state, set(0, 5)),
            ErrorCode::DelegationTokenNotFound
        );
        for change in [create(0, "a", 0), set(5, 5), set(5, 5), create(0, "a", 0)] {
            assert_eq!(apply(&mut state, change), ErrorCode::None);
        }
        assert_eq!(
            apply(&mut state, set(6, 50)),
            ErrorCode::DelegationTokenExpired
        );
    }

    #[test]
    fn only_valid_tokens_count_towards_the_limit() {
        let (mut state, max) = (founded(QUEUES), MAX_TOKENS_PER_OWNER);
        for id in 0..max {
            assert_eq!(apply(&mut state, create(id, "a", 0)), ErrorCode::None);
        }
        assert_eq!(
            apply(&mut state, create(max, "a", 9)),
            ErrorCode::PolicyViolation
        );
        assert_eq!(apply(&mut state, create(max, "b", 9)), ErrorCode::None);
        assert_eq!(apply(&mut state, create(max + 1, "a", 10)), ErrorCode::None);
        assert_eq!(state.tokens().len(), 2);
    }
}
